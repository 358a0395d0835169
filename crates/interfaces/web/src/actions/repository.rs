//! Actions on the backups that a target holds, other than restoring an instance.

use protocol::op::{BackupAttach, BackupForget, OpId};
use protocol::operation::Operation::{Job, Request};
use protocol::wire::RequestId;

use super::backups::{BACKUP, INSTANCE, OF_TARGET};
use super::instances::ON_INSTANCE;
use crate::forms::definition::Kind::{Hidden, Object};
use crate::forms::definition::{ACTION, Action, Owner, Source, bound};

const ON_HISTORY: Action = Action { back: "/ui/backups/{target}", ..ACTION };
/// For the requests that take a list of backups.
const BY_ID: Action =
    Action { fields: &[OF_TARGET, bound!("id", "", Hidden, BackupForget.backup_ids[0]).option("--id")], ..ON_HISTORY };

pub(super) const ALL: &[Action] = &[
    Action {
        id: "backup-forget",
        label: "Delete backup",
        effect: "Deletes this backup of {name}. This cannot be undone. Its space is freed by the next prune.",
        is_dangerous: true,
        has_preview: true,
        operation: Job(OpId::BackupForget),
        arguments: "-f {options}",
        ..BY_ID
    },
    Action {
        id: "backup-prune",
        label: "Prune",
        effect: "Frees the space on {name} that no backup needs any more. No backup is lost.",
        operation: Job(OpId::BackupPrune),
        arguments: "--target {name}",
        back: "/ui/backups/{name}",
        ..ACTION
    },
    Action {
        id: "backup-protect",
        label: "Protect",
        effect: "Keeps this backup of {name} from being deleted, also by its schedule. An admin cannot undo this.",
        operation: Request(RequestId::ProtectBackups),
        arguments: "{options}",
        ..BY_ID
    },
    Action {
        id: "backup-unprotect",
        label: "End protection",
        effect: "Allows this backup of {name} to be deleted again, also by its schedule.",
        is_dangerous: true,
        operation: Request(RequestId::UnprotectBackups),
        arguments: "{options}",
        ..BY_ID
    },
    Action {
        id: "backup-verify-boot",
        label: "Check that it boots",
        effect: "Boots this backup without a network, and discards the changes. {name} is not changed.",
        operation: Job(OpId::BackupVerifyBoot),
        arguments: "--boot {options} {name}",
        fields: &[INSTANCE, OF_TARGET, BACKUP],
        ..ON_HISTORY
    },
    Action {
        id: "backup-attach",
        label: "Attach to a guest",
        effect: "Gives a running guest the disks of this backup, read-only. It cannot migrate meanwhile. Detach them before it reboots, or it may boot from them.",
        operation: Job(OpId::BackupAttach),
        fields: &[
            INSTANCE,
            OF_TARGET,
            BACKUP,
            bound!("instance", "Instance", Object(Source::Instances), BackupAttach.to_instance),
        ],
        back: "/ui/instances/{instance}",
        ..ACTION
    },
    Action {
        id: "backup-detach",
        label: "Detach backup",
        effect: "Unplugs the disks of a backup from {name}. First unmount them in the guest.",
        operation: Job(OpId::BackupDetach),
        ..ON_INSTANCE
    },
    Action {
        id: "backup-restore-config",
        owner: Owner::Preferred,
        label: "Restore the cluster's settings",
        effect: "Adds the networks, schedules and other settings in this backup that the cluster lacks. Nothing is changed or removed.",
        operation: Job(OpId::BackupRestoreConfig),
        arguments: "-f {options}",
        fields: &[OF_TARGET, BACKUP],
        ..ON_HISTORY
    },
];
