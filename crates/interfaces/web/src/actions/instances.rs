//! Actions on existing instances.

use model::params::DELETION_PROTECTION;
use model::{ErrorReason, ParamValue, hv_key};
use protocol::op::{
    InstanceMigrate, InstanceReboot, InstanceRemove, InstanceRename, InstanceSetParams, InstanceShutdown, OpId,
};
use protocol::operation::Operation::Job;

use crate::forms::current::is_unchanged;
use crate::forms::definition::Kind::{Hidden, Number, Object, Paragraphs, Size};
use crate::forms::definition::{ACTION, Action, Field, Source, bound};
use crate::forms::draft::Invalid;
use crate::forms::parameter::fixed;
use crate::i18n::t;

pub(super) const ON_INSTANCE: Action = Action { back: "/ui/instances/{name}", ..ACTION };
pub(super) const MODIFY: Action = Action { operation: Job(OpId::InstanceSetParams), ..ON_INSTANCE };

const DESTINATION: Field =
    bound!("node", "Destination", Object(Source::Destinations), InstanceMigrate.target_node).optional("Automatic");

pub(super) const ALL: &[Action] = &[
    Action {
        id: "instance-start",
        label: "Start",
        effect: "Boots {name}. From then on the cluster restarts a guest that fails.",
        operation: Job(OpId::InstanceStartup),
        command: "instance start",
        ..ON_INSTANCE
    },
    Action {
        id: "instance-stop",
        label: "Shut down",
        effect: "Asks {name} to shut down. A guest that is still running after the timeout is powered off.",
        operation: Job(OpId::InstanceShutdown),
        fields: &[bound!("timeout", "Timeout (seconds)", InstanceShutdown.timeout)],
        ..ON_INSTANCE
    },
    Action {
        id: "instance-reboot",
        label: "Reboot",
        effect: "Shuts {name} down and boots again. Changed settings then take effect.",
        operation: Job(OpId::InstanceReboot),
        ..ON_INSTANCE
    },
    Action {
        id: "instance-migrate",
        label: "Migrate",
        effect: "Moves {name} to another server. A guest keeps running, and pauses only for a moment.",
        operation: Job(OpId::InstanceMigrate),
        arguments: "-f {options} {name}",
        fields: &[DESTINATION],
        ..ON_INSTANCE
    },
    Action {
        id: "instance-failover",
        label: "Fail over",
        effect: "Moves {name} to another server. A running guest is shut down first, and boots there.",
        operation: Job(OpId::InstanceFailover),
        arguments: "-f {options} {name}",
        fields: &[DESTINATION],
        ..ON_INSTANCE
    },
    Action {
        id: "instance-resize",
        label: "Resize",
        effect: "Changes the vCPUs and the memory of {name}. What a running guest cannot take at once waits for its next start.",
        fields: &[
            bound!("vcpus", "vCPUs", Number, InstanceSetParams.beparams["vcpus"]).current("be/vcpus"),
            bound!("memory", "Memory (GiB)", Size, InstanceSetParams.beparams["memory"])
                .current("be/maxmem")
                .reasons(&[ErrorReason::NotEnoughMemory]),
        ],
        sends_changes_only: true,
        ..MODIFY
    },
    Action {
        id: "instance-ft-on",
        label: "Turn fault tolerance on",
        effect: "Experimental. If its server fails, {name} continues on the other one, with its memory and connections. It runs and replies more slowly, and needs its memory on both servers.",
        fixed: &[fixed!(InstanceSetParams.hvparams[hv_key!(ft)] = Some(ParamValue::Bool(true)))],
        arguments: "-H ft=on {name}",
        ..MODIFY
    },
    Action {
        id: "instance-ft-off",
        label: "Turn fault tolerance off",
        effect: "Stops the checkpoints of {name}. If its server fails, it boots on the other one.",
        fixed: &[fixed!(InstanceSetParams.hvparams[hv_key!(ft)] = Some(ParamValue::Bool(false)))],
        arguments: "-H ft=off {name}",
        ..MODIFY
    },
    Action {
        id: "instance-protect",
        label: "Protect from deletion",
        effect: "Afterwards {name} cannot be removed, reinstalled, rolled back or restored in place, and cannot lose a disk.",
        fixed: &[fixed!(InstanceSetParams.beparams[DELETION_PROTECTION] = Some(ParamValue::Bool(true)))],
        arguments: "-B deletion_protection=yes {name}",
        ..MODIFY
    },
    Action {
        id: "instance-unprotect",
        label: "Allow deletion",
        effect: "Afterwards {name} can be removed, reinstalled, rolled back or restored in place.",
        fixed: &[fixed!(InstanceSetParams.beparams[DELETION_PROTECTION] = Some(ParamValue::Bool(false)))],
        arguments: "-B deletion_protection=no {name}",
        ..MODIFY
    },
    Action {
        id: "instance-apply",
        label: "Reboot to apply",
        effect: "Shuts {name} down and boots it with its pending changes. A guest that is still running after the timeout is powered off.",
        operation: Job(OpId::InstanceReboot),
        fields: &[bound!("timeout", "Timeout (seconds)", InstanceReboot.shutdown_timeout)],
        ..ON_INSTANCE
    },
    Action {
        id: "instance-rename",
        label: "Rename",
        effect: "Gives {name} another name, for which it must be stopped. Its existing backups keep the old name.",
        operation: Job(OpId::InstanceRename),
        fixed: &[fixed!(InstanceRename.name_check = false)],
        arguments: "--no-name-check {options} {name} {instance}",
        fields: &[
            bound!("instance", "New name", InstanceRename.new_name).current("name").new_name(),
            bound!("restart", "Shut it down, and start it again", InstanceRename.restart),
        ],
        sends_changes_only: true,
        finish: |values, _| match is_unchanged(values, "instance") {
            true => Err(Invalid { field: "instance", text: t("Enter another name.").into() }),
            false => Ok(()),
        },
        back: "/ui/instances/{instance}",
        ..ACTION
    },
    Action {
        id: "instance-notes",
        label: "Edit notes",
        effect: "Everybody who can see {name} can read its notes, so they are no place for passwords.",
        fields: &[
            bound!("notes", "Notes", Paragraphs, InstanceSetParams.notes)
                .current("notes")
                .clears(r#""""#, "")
                .optional(""),
            bound!("notes_revision", "", Hidden, InstanceSetParams.notes_revision)
                .option("")
                .current("notes_revision")
                .optional(""),
        ],
        sends_changes_only: true,
        ..MODIFY
    },
    Action {
        id: "instance-test-boot",
        label: "Test boot",
        effect: "Boots a temporary clone of {name} without NICs, and removes it again. The instance is not changed.",
        operation: Job(OpId::InstanceTestBoot),
        ..ON_INSTANCE
    },
    Action {
        id: "instance-remove",
        label: "Remove",
        effect: "Shuts {name} down and deletes all disks and snapshots. This cannot be undone. Backups are kept.",
        is_dangerous: true,
        has_preview: true,
        operation: Job(OpId::InstanceRemove),
        arguments: "-f {options} {name}",
        fields: &[bound!(
            "ignore_failures",
            "Remove it even if a server does not answer",
            InstanceRemove.ignore_failures
        )
        .hint("Its disks then stay on that server.")
        .advanced()],
        back: "/ui/instances",
        ..ACTION
    },
];
