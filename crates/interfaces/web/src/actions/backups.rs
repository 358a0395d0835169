//! Backups and restores.

use protocol::op::{BackupFinishRestore, BackupRestore, BackupRun, OpId};
use protocol::operation::Operation::Job;

use super::instances::ON_INSTANCE;
use crate::forms::definition::Kind::{Hidden, Object};
use crate::forms::definition::{ACTION, Action, Field, Source, bound};
use crate::forms::parameter::fixed;

pub(super) const ON_BACKUPS: Action = Action { back: "/ui/backups", ..ACTION };
pub(super) const TARGET: Field =
    bound!("target", "Target", Object(Source::BackupTargets), BackupRun.target).option("--target");
pub(super) const OF_TARGET: Field = Field { label: "", kind: Hidden, ..TARGET };
pub(super) const BACKUP: Field = bound!("id", "", Hidden, BackupRestore.backup_id).option("--id");
pub(super) const INSTANCE: Field = bound!("name", "", Hidden, BackupRestore.instance_name);
const START: Field = bound!("start", "Start it when it is ready", BackupRestore.start);
const START_NOW: Field = bound!("start_now", "Start at once, and copy the data while it runs", BackupRestore.start_now);

pub(super) const ALL: &[Action] = &[
    Action {
        id: "backup-run",
        label: "Back up",
        effect: "Copies the disks and the settings of {name} to a backup target. A guest keeps running.",
        operation: Job(OpId::BackupRun),
        fields: &[TARGET],
        ..ON_INSTANCE
    },
    Action {
        id: "backup-restore",
        label: "Restore",
        effect: "Replaces the disks of {name} with this backup, or recreates the instance. Everything written since the backup is lost.",
        is_dangerous: true,
        has_preview: true,
        operation: Job(OpId::BackupRestore),
        fixed: &[fixed!(BackupRestore.replace = true)],
        arguments: "-f {options} {name}",
        fields: &[
            INSTANCE,
            OF_TARGET,
            BACKUP,
            Field { label: "Start it even if it was not running", ..START },
            START_NOW,
            bound!("is_off", "Its former cluster is off: keep that from starting it", BackupRestore.source_is_off)
                .advanced(),
        ],
        ..ON_INSTANCE
    },
    Action {
        id: "backup-restore-copy",
        label: "Restore as a copy",
        effect: "Creates a new instance from this backup. {name} is not changed.",
        has_preview: true,
        operation: Job(OpId::BackupRestore),
        fields: &[
            INSTANCE,
            OF_TARGET,
            BACKUP,
            bound!("instance", "Name of the copy", BackupRestore.new_name).new_name(),
            bound!("isolated", "Without a network", BackupRestore.no_nics),
            START,
            START_NOW,
            super::pools::POOL.optional("As in the backup").advanced(),
        ],
        back: "/ui/instances/{instance}",
        ..ACTION
    },
    Action {
        id: "backup-cancel-restore",
        label: "Cancel the restore",
        effect: "Discards all that {name} has written since the restore. It gets its former disks back, or is removed if it is new.",
        is_dangerous: true,
        has_preview: true,
        operation: Job(OpId::BackupCancelRestore),
        arguments: "-f {name}",
        back: "/ui/instances",
        ..ON_INSTANCE
    },
    Action {
        id: "import-continue",
        label: "Continue the import",
        effect: "Goes on copying the original disks of {name}. Do this only if nothing was written to them.",
        is_dangerous: true,
        has_preview: true,
        operation: Job(OpId::BackupFinishRestore),
        fixed: &[fixed!(BackupFinishRestore.source_is_unchanged = true)],
        arguments: "-f --source-is-unchanged {name}",
        ..ON_INSTANCE
    },
    Action {
        id: "backup-finish-restore",
        label: "Accept the gaps",
        effect: "Ends the restore of {name} with zeroes where its backup is damaged.",
        is_dangerous: true,
        has_preview: true,
        operation: Job(OpId::BackupFinishRestore),
        fixed: &[fixed!(BackupFinishRestore.allow_gaps = true)],
        arguments: "-f --allow-gaps {name}",
        ..ON_INSTANCE
    },
    Action {
        id: "backup-verify",
        label: "Verify",
        effect: "Reads the backups on {name}, and checks that they are intact.",
        operation: Job(OpId::BackupVerify),
        arguments: "--target {name}",
        ..ON_BACKUPS
    },
];
