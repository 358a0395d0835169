//! Backups and their targets.

use super::instances::ON_INSTANCE;
use crate::forms::definition::Kind::{Duration, Flag, Hidden, Object, Secret, Text};
use crate::forms::definition::{ACTION, Action, Field, Source, field};
use crate::forms::draft::{Draft, Invalid};
use crate::i18n::t;
use crate::values::Values;

pub(super) const ON_BACKUPS: Action = Action { back: "/ui/backups", ..ACTION };
const ADD_TARGET: Action = Action {
    effect: "Creates an encrypted repository there, or opens the one that exists. Root must have allowed the place with 'cardume allowed-path add'. Backups on a target that is added here may omit users and alert targets.",
    request: "POST /2/backups/targets",
    body: r#"{"no_replace": true}"#,
    finish: confirm_key,
    ..ON_BACKUPS
};

/// The cluster uses its own copy of the key, so a typing error would show only when the cluster is lost.
fn confirm_key(values: &Values, _: &mut Draft) -> Result<(), Invalid> {
    if values.get(KEY.name) != values.get(KEY_AGAIN.name) {
        return Err(Invalid { field: KEY_AGAIN.name, text: t("The two keys differ.").into() });
    }
    Ok(())
}

const NAME: Field = field("target", "Name", Text).sets("name", "").new_name();
const KEY: Field = field("key_file", "Encryption key", Secret)
    .sets("repository/key", "--key-file")
    .hint("Keep a copy outside the cluster. Without it, no backup can be restored.");
const KEY_AGAIN: Field = field("key_again", "Repeat the key", Secret).hint("Take it from your copy.");
const MIN_AGE: Field = field("min_age", "Minimum age", Duration)
    .sets("min_age_s", "--min-age")
    .hint("Keeps younger backups; 14d is recommended. It stops an admin only once root has removed the directory from the allowed paths.")
    .optional("None");
pub(super) const TARGET: Field = field("target", "Target", Object(Source::BackupTargets)).sets("target", "--target");
pub(super) const OF_TARGET: Field = field("target", "", Hidden).sets("", "--target");
pub(super) const BACKUP: Field = field("id", "", Hidden).sets("backup_id", "--id");
pub(super) const INSTANCE: Field = field("name", "", Hidden).sets("instance_name", "");
const START: Field = field("start", "Start it when it is ready", Flag).sets("start", "--start");

pub(super) const ALL: &[Action] = &[
    Action {
        id: "backup-run",
        label: "Back up",
        effect: "Copies the disks and the settings of {name} to a backup target. A guest keeps running.",
        request: "POST /2/instances/{name}/backup",
        command: "backup run {options} {name}",
        fields: &[TARGET],
        ..ON_INSTANCE
    },
    Action {
        id: "backup-restore",
        label: "Restore",
        effect: "Replaces the disks of {name} with this backup, or recreates the instance. Everything written since the backup is lost.",
        is_dangerous: true,
        has_preview: true,
        request: "POST /2/backups/targets/{target}/restore",
        body: r#"{"replace": true}"#,
        command: "backup restore -f {options} {name}",
        fields: &[INSTANCE, OF_TARGET, BACKUP, Field { label: "Start it even if it was not running", ..START }],
        ..ON_INSTANCE
    },
    Action {
        id: "backup-restore-copy",
        label: "Restore as a copy",
        effect: "Creates a new instance from this backup. {name} is not changed.",
        request: "POST /2/backups/targets/{target}/restore",
        command: "backup restore {options} {name}",
        fields: &[
            INSTANCE,
            OF_TARGET,
            BACKUP,
            field("instance", "Name of the copy", Text).sets("new_name", "--as").new_name(),
            field("isolated", "Without a network", Flag).sets("no_nics", "--no-nics"),
            START,
            super::storage::POOL.optional("As in the backup").advanced(),
        ],
        back: "/ui/instances/{instance}",
        ..ACTION
    },
    Action {
        id: "backup-verify",
        label: "Verify",
        effect: "Reads the backups on {name}, and checks that they are intact.",
        request: "POST /2/backups/targets/{name}/verify",
        command: "backup verify --target {name}",
        ..ON_BACKUPS
    },
    Action {
        id: "target-directory",
        label: "Add directory",
        command: "backup target add --no-replace {options} {target} {directory}",
        fields: &[
            NAME,
            field("directory", "Directory", Text)
                .sets("repository/location/directory", "")
                .hint("The same storage must be mounted there on all servers."),
            KEY,
            KEY_AGAIN,
            MIN_AGE,
        ],
        ..ADD_TARGET
    },
    Action {
        id: "target-s3",
        label: "Add S3 bucket",
        command: "backup target add --no-replace {options} --s3-credentials-file FILE {target} s3://{bucket}",
        fields: &[
            NAME,
            field("endpoint", "URL", Text).sets("repository/location/s3/endpoint", "--s3-endpoint"),
            field("bucket", "Bucket", Text).sets("repository/location/s3/bucket", ""),
            field("region", "Region", Text).sets("repository/location/s3/region", "--s3-region").default("us-east-1"),
            field("access", "Access key", Secret).sets("repository/location/s3/access_key", ""),
            field("secret", "Secret key", Secret).sets("repository/location/s3/secret_key", ""),
            KEY,
            KEY_AGAIN,
            MIN_AGE,
        ],
        ..ADD_TARGET
    },
    Action {
        id: "target-remove",
        label: "Remove",
        effect: "Makes the cluster forget the target {name} and its key. The backups stay where they are.",
        is_dangerous: true,
        request: "DELETE /2/backups/targets/{name}",
        command: "backup target remove -f {name}",
        ..ON_BACKUPS
    },
];
