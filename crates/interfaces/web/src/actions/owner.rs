//! What only an owner can do: adding, removing and updating nodes, and allowing paths.

use protocol::op::{ClusterSetAllowedPaths, ClusterUpgrade, NodeAdd, OpId, RebootPolicy};
use protocol::operation::Operation::{Job, Request};
use protocol::upgrade::{Choices, Safeguard};
use protocol::wire::RequestId;
use protocol::wire::requests::AdmitMachine;
use serde_json::json;

use crate::forms::definition::Kind::{Choice, Hidden, Key, Object};
use crate::forms::definition::{ACTION, Action, Field, Source, bound, field};
use crate::forms::draft::{Draft, Invalid};
use crate::forms::parameter::{fixed, parameter};
use crate::values::Values;

const ON_NODES: Action = Action { back: "/ui/nodes", ..ACTION };
const ADD_NODE: Action = Action {
    effect: "Shows a line to run on the machine within an hour. It needs Debian and Cardume's package.",
    operation: Job(OpId::NodeAdd),
    ..ON_NODES
};
const UPDATE: Action = Action { operation: Job(OpId::ClusterUpgrade), back: "/ui/updates", ..ACTION };
const ON_PATHS: Action = Action { operation: Job(OpId::ClusterSetAllowedPaths), back: "/ui/allowed-paths", ..ACTION };

const NEW_NODE: Field = bound!("node", "Host name", NodeAdd.node_name).new_name();
const ADDRESS: Field = bound!("address", "Address", NodeAdd.primary_ip).optional("That of its name");
const LINK: Field = bound!("link", "Replication address", NodeAdd.secondary_ip)
    .hint("Without one, replication with this server uses the primary network.")
    .optional("None");
const NODE: Field = bound!("name", "", Hidden, ClusterUpgrade.node_names[0]);
const POLICIES: &[(&str, &str)] = &[("needed", "Where needed"), ("always", "Always"), ("never", "Never")];
const REBOOT: Field = bound!("reboot", "Reboot", Choice(POLICIES), ClusterUpgrade.reboot);
const STOP_GUESTS: Field = bound!(
    "stop_guests",
    "Restart elsewhere or shut down the guests that cannot be migrated",
    ClusterUpgrade.stop_guests
);
const FINISH: Action = Action {
    id: "update-finish",
    label: "Finish upgrade",
    effect: "Turns on the features of the new version. No node can go back to the old one afterwards.",
    is_dangerous: true,
    operation: Request(RequestId::UpgradeFinish),
    arguments: "finish {options}",
    ..UPDATE
};

/// A field whose name is that of a [`Safeguard`].
const fn safeguard(name: &'static str, label: &'static str) -> Field {
    field(name, label, Choice(&[("accept", "Tighten"), ("keep", "Keep as it is")]))
}

fn add_choices(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    for (choice, parameter) in [("accept", parameter!(Choices.accept)), ("keep", parameter!(Choices.keep))] {
        let all = Safeguard::all().iter().map(Safeguard::to_string);
        let names = Vec::from_iter(all.filter(|name| values.get(name) == choice));
        if !names.is_empty() {
            draft.put(parameter, json!(names), &names.join(","));
        }
    }
    Ok(())
}

pub(super) const ALL: &[Action] = &[
    Action {
        id: "node-create",
        label: "Add server",
        fixed: &[fixed!(NodeAdd.join_minutes = Some(60))],
        arguments: "--join-minutes 60 {options} {node}",
        fields: &[
            NEW_NODE,
            ADDRESS,
            LINK,
            bound!("group", "Node group", Object(Source::Groups), NodeAdd.group).advanced(),
        ],
        ..ADD_NODE
    },
    Action {
        id: "node-add-witness",
        label: "Add witness",
        fixed: &[
            fixed!(NodeAdd.join_minutes = Some(60)),
            fixed!(NodeAdd.vm_capable = false),
            fixed!(NodeAdd.master_capable = false),
        ],
        arguments: "--join-minutes 60 --vm-capable=no --master-capable=no {options} {node}",
        fields: &[NEW_NODE, ADDRESS],
        ..ADD_NODE
    },
    Action {
        id: "node-admit",
        label: "Add by code",
        effect: "Adds the machine that shows this code. A server is root on all nodes, so enter only a code that you have read on your own machine.",
        operation: Request(RequestId::AdmitMachine),
        arguments: "{address}",
        fields: &[
            bound!("address", "Address", AdmitMachine.address),
            // A link must not be able to fill it in.
            bound!("code", "Code", Key, AdmitMachine.code).hint("A machine shows both after 'cardume setup --wait'."),
        ],
        ..ON_NODES
    },
    Action {
        id: "node-readd",
        label: "Return to service",
        effect: "Brings the offline node {name} back. If it was reinstalled, the job shows a line to run on it.",
        fixed: &[fixed!(NodeAdd.join_minutes = Some(60)), fixed!(NodeAdd.readd = true)],
        arguments: "--join-minutes 60 --readd {options} {name}",
        fields: &[
            bound!("name", "", Hidden, NodeAdd.node_name),
            ADDRESS.current("pip"),
            bound!("reinstalled", "It was reinstalled, and needs new replicas", NodeAdd.reinstalled),
        ],
        ..ADD_NODE
    },
    Action {
        id: "node-remove",
        label: "Remove",
        effect: "Removes {name} from the cluster. It must have no instances. Automatic failover needs three nodes.",
        is_dangerous: true,
        operation: Job(OpId::NodeRemove),
        ..ON_NODES
    },
    Action {
        id: "update-all",
        label: "Update all nodes",
        effect: "Installs all updates, on one node at a time. Guests are migrated away before a reboot.",
        arguments: "run {options}",
        fields: &[REBOOT, STOP_GUESTS],
        ..UPDATE
    },
    Action {
        id: "node-update",
        label: "Update",
        effect: "Installs all updates on {name}. Guests are migrated away before a reboot.",
        arguments: "run {options}",
        fields: &[NODE, REBOOT, STOP_GUESTS],
        ..UPDATE
    },
    Action {
        id: "node-reboot",
        label: "Reboot",
        effect: "Migrates the guests away, reboots {name}, and brings them back. No updates are installed.",
        fixed: &[fixed!(ClusterUpgrade.reboot = RebootPolicy::Always), fixed!(ClusterUpgrade.no_install = true)],
        arguments: "run --no-install --reboot always {options}",
        fields: &[NODE, STOP_GUESTS],
        ..UPDATE
    },
    FINISH,
    Action {
        id: "update-finish-choosing",
        fields: &[
            safeguard("witness-commands", "Commands on the witness").optional("Not listed"),
            safeguard("new-ca", "The cluster CA").optional("Not listed"),
            safeguard("windows-vnc", "VNC ports of Windows instances").optional("Not listed"),
            safeguard("standby-rules", "Rule sets of standby copies").optional("Not listed"),
            safeguard("allowed-paths", "Allowed paths").optional("Not listed"),
            safeguard("cross-vendor", "Migrations between Intel and AMD").optional("Default"),
        ],
        finish: add_choices,
        ..FINISH
    },
    Action {
        id: "path-create",
        label: "Allow",
        effect: "All admins and their API tokens can then use it. Allowing / makes them equal to root.",
        arguments: "{path}",
        fields: &[bound!("path", "Directory, server or device", ClusterSetAllowedPaths.add[0])
            .hint("Such as /srv/iso, https://HOST, sftp://HOST, UUID=UUID or USB=VENDOR:PRODUCT.")],
        ..ON_PATHS
    },
    Action {
        id: "path-remove",
        label: "Remove",
        effect: "Admins can no longer name {name}. Settings that already do so stay.",
        command: "allowed-path remove",
        fields: &[bound!("name", "", Hidden, ClusterSetAllowedPaths.remove[0])],
        ..ON_PATHS
    },
];
