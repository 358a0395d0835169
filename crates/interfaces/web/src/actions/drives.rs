//! Formatting and replacing the servers' physical drives.

use protocol::drives::{Drive, ServerDrives, unique_name};
use protocol::op::{DriveFormat, DriveReplace, OpId};
use protocol::operation::Operation::Job;

use crate::client::{Client, Error};
use crate::forms::choices::Choices;
use crate::forms::definition::Kind::{Hidden, Listed};
use crate::forms::definition::{ACTION, ARGUMENT, Action, Field, Kind, bound};
use crate::forms::parameter::fixed;
use crate::i18n::t;
use crate::values::Values;

const ON_DRIVE: Action =
    Action { is_dangerous: true, arguments: "{node} {drive} {options}", back: "/ui/drives", ..ACTION };
const FORMAT: Action = Action { operation: Job(OpId::DriveFormat), ..ON_DRIVE };

const FREE: Kind = Listed(|api, values| Box::pin(free_drives(api, values)));
const NODE: Field = bound!("node", "", Hidden, DriveFormat.node_name);
const DRIVE: Field = bound!("drive", "Drive", FREE, DriveFormat.drive);
const SECOND: Field = bound!("second", "Mirror it on a second drive (RAID1)", FREE, DriveFormat.second_drive)
    .option(ARGUMENT)
    .optional("None");

const fn confirming(field: Field) -> Field {
    field.hint("A drive with data is erased only if you type its serial number here.").optional("Separated by commas")
}

const ERASE: Field = confirming(bound!("erase", "Erase the data on", DriveFormat.erase));

pub(super) const ALL: &[Action] = &[
    Action {
        id: "drive-pool",
        label: "Format for a pool",
        effect: "Erases the drives, and gives them to a pool on {node}. If they replace a failed drive, its replicas are copied from the other servers.",
        fields: &[
            NODE,
            DRIVE,
            SECOND,
            bound!("pool", "Pool", DriveFormat.pool).hint("A new name, or a pool that lacks a drive on this server."),
            ERASE,
        ],
        ..FORMAT
    },
    Action {
        id: "drive-backup",
        label: "Format for backups",
        effect: "Erases the drives, and makes a backup disk on {node}. Afterwards, add it as a backup target from the list of drives.",
        arguments: "--backup {node} {drive} {options}",
        fixed: &[fixed!(DriveFormat.backup = true)],
        fields: &[NODE, DRIVE, SECOND, ERASE],
        ..FORMAT
    },
    Action {
        id: "drive-replace",
        label: "Replace the failed drive",
        effect: "Erases a drive of {node}, and puts it in the place of the failed member of {array}, and of the other arrays that it was in. Guests keep running.",
        operation: Job(OpId::DriveReplace),
        fields: &[
            bound!("node", "", Hidden, DriveReplace.node_name),
            bound!("array", "", Hidden, DriveReplace.array),
            bound!("drive", "New drive", FREE, DriveReplace.drive),
            confirming(bound!("erase", "Erase the data on", DriveReplace.erase)),
        ],
        ..ON_DRIVE
    },
];

async fn free_drives(api: &Client, values: &Values) -> Result<Choices, Error> {
    let servers: Vec<ServerDrives> = api.get("/2/drives").await?;
    let server = servers.into_iter().find(|server| server.node == values.get("node")).unwrap_or_default();
    let choice = |drive: &Drive| {
        let contents = if drive.is_empty() { t("Empty").to_owned() } else { drive.summary() };
        (unique_name(&server.drives, drive).to_owned(), format!("{drive}: {contents}"))
    };
    Ok(server.drives.iter().filter(|drive| drive.used_by.is_none()).map(choice).collect())
}
