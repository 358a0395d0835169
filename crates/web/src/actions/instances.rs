//! Actions on existing instances.

use model::ErrorReason;
use model::user::UserRole::Operate;
use serde_json::json;

use crate::forms::definition::Kind::{Hidden, Lines, Number, Object, Size, Text};
use crate::forms::definition::{ACTION, ARGUMENT, Action, Field, Source, field};

pub(super) const ON_INSTANCE: Action = Action { back: "/ui/instances/{name}", ..ACTION };
const MODIFY: Action =
    Action { request: "PUT /2/instances/{name}/modify", command: "instance modify {options} {name}", ..ON_INSTANCE };

const DESTINATION: Field =
    field("node", "Destination", Object(Source::Destinations)).sets("target_node", "-n").optional("Automatic");
const TAG: Field = field("tag", "Tag", Text);

pub(super) const ALL: &[Action] = &[
    Action {
        id: "instance-start",
        label: "Start",
        effect: "Boots {name}. From then on the cluster restarts a guest that fails.",
        role: Operate,
        request: "PUT /2/instances/{name}/startup",
        command: "instance start {name}",
        ..ON_INSTANCE
    },
    Action {
        id: "instance-stop",
        label: "Shut down",
        effect: "Asks {name} to shut down. A guest that is still running after the timeout is powered off.",
        role: Operate,
        request: "PUT /2/instances/{name}/shutdown",
        command: "instance shutdown {options} {name}",
        fields: &[field("timeout", "Timeout (seconds)", Number).sets("timeout", "--timeout").default("120")],
        ..ON_INSTANCE
    },
    Action {
        id: "instance-reboot",
        label: "Reboot",
        effect: "Shuts {name} down and boots again. Changed settings then take effect.",
        role: Operate,
        request: "POST /2/instances/{name}/reboot",
        command: "instance reboot {name}",
        ..ON_INSTANCE
    },
    Action {
        id: "instance-migrate",
        label: "Migrate",
        effect: "Moves {name} to another server. A guest keeps running, and pauses only for a moment.",
        role: Operate,
        request: "PUT /2/instances/{name}/migrate",
        command: "instance migrate -f {options} {name}",
        fields: &[DESTINATION],
        ..ON_INSTANCE
    },
    Action {
        id: "instance-failover",
        label: "Fail over",
        effect: "Moves {name} to another server. A running guest is shut down first, and boots there.",
        role: Operate,
        request: "PUT /2/instances/{name}/failover",
        command: "instance failover -f {options} {name}",
        fields: &[DESTINATION],
        ..ON_INSTANCE
    },
    Action {
        id: "instance-resize",
        label: "Resize",
        effect: "Changes the vCPUs and the memory of {name}. What a running guest cannot take at once waits for its next start.",
        fields: &[
            field("vcpus", "vCPUs", Number).sets("beparams/vcpus", "-B vcpus").current("be/vcpus"),
            field("memory", "Memory (GiB)", Size)
                .sets("beparams/memory", "-B memory")
                .current("be/maxmem")
                .reasons(&[ErrorReason::NotEnoughMemory]),
        ],
        ..MODIFY
    },
    Action {
        id: "instance-ft-on",
        label: "Turn fault tolerance on",
        effect: "Experimental. If its server fails, {name} continues on the other one, with its memory and connections. It runs and replies more slowly, and needs its memory on both servers.",
        body: r#"{"hvparams": {"ft": true}}"#,
        command: "instance modify -H ft=on {name}",
        ..MODIFY
    },
    Action {
        id: "instance-ft-off",
        label: "Turn fault tolerance off",
        effect: "Stops the checkpoints of {name}. If its server fails, it boots on the other one.",
        body: r#"{"hvparams": {"ft": false}}"#,
        command: "instance modify -H ft=off {name}",
        ..MODIFY
    },
    Action {
        id: "instance-grow",
        label: "Grow",
        effect: "Enlarges disk {disk} of {name}. A disk cannot shrink again. Afterwards, grow the file system in the guest.",
        request: "POST /2/instances/{name}/disk/{disk}/grow",
        body: r#"{"absolute": true}"#,
        command: "instance grow-disk --absolute {name} {disk} {options}",
        fields: &[
            field("disk", "", Hidden),
            field("size", "New size (GiB)", Size).sets("amount", ARGUMENT).reasons(&[ErrorReason::NotEnoughDiskSpace]),
        ],
        ..ON_INSTANCE
    },
    Action {
        id: "instance-add-disk",
        label: "Add disk",
        effect: "Adds an empty disk to {name}.",
        body: r#"{"disks": [{"action": "add", "index": -1}]}"#,
        fields: &[field("size", "Disk (GiB)", Size)
            .sets("disks/0/disk/size", "--disk add:size")
            .default("10")
            .reasons(&[ErrorReason::NotEnoughDiskSpace])],
        ..MODIFY
    },
    Action {
        id: "instance-add-nic",
        label: "Add NIC",
        effect: "Adds a network interface to {name}.",
        body: r#"{"nics": [{"action": "add", "index": -1}]}"#,
        fields: &[field("network", "Network", Object(Source::Networks))
            .sets("nics/0/nic/network", "--net add:network")
            .optional("Default bridge, with DHCP")],
        finish: |values, draft| {
            if values.get("network").is_empty() {
                draft.option("--net", "add".into());
            } else {
                draft.set("nics/0/nic/ip", json!("pool"));
                draft.option("--net ip", "pool".into());
            }
            Ok(())
        },
        ..MODIFY
    },
    Action {
        id: "instance-cdrom",
        label: "Change CD",
        effect: "Changes the CD in the first drive of {name}.",
        fields: &[field("image", "CD", Object(Source::Cdroms)).optional("No CD")],
        finish: |values, draft| {
            let path = Some(values.get("image")).filter(|it| !it.is_empty()).map(|name| format!("image:{name}"));
            draft.set("hvparams/cdrom_image_path", json!(path.as_deref().unwrap_or_default()));
            draft.option("-H cdrom_image_path", path.unwrap_or_default());
            Ok(())
        },
        ..MODIFY
    },
    Action {
        id: "instance-keys",
        label: "Set SSH keys",
        effect: "Gives {name} these keys at its next start. cloud-init then repeats the first boot, with the user data and new SSH host keys.",
        fields: &[field("keys", "SSH public keys", Lines).sets("cloud_init/ssh_keys", "--ssh-key")],
        ..MODIFY
    },
    Action {
        id: "instance-tag",
        label: "Add tag",
        effect: "Adds a tag to {name}.",
        request: "PUT /2/instances/{name}/tags?tag={tag}",
        command: "instance add-tags {name} {tag}",
        fields: &[TAG],
        ..ON_INSTANCE
    },
    Action {
        id: "instance-untag",
        label: "Remove tag",
        effect: "Removes a tag from {name}.",
        request: "DELETE /2/instances/{name}/tags?tag={tag}",
        command: "instance remove-tags {name} {tag}",
        fields: &[TAG],
        ..ON_INSTANCE
    },
    Action {
        id: "instance-remove",
        label: "Remove",
        effect: "Shuts {name} down and deletes all disks and snapshots. This cannot be undone. Backups are kept.",
        is_dangerous: true,
        has_preview: true,
        request: "DELETE /2/instances/{name}",
        command: "instance remove -f {name}",
        back: "/ui/instances",
        ..ACTION
    },
];
