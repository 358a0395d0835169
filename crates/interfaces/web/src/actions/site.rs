//! Actions on all instances of another cluster.

use protocol::op::{BackupRestoreSite, OpId, StandbyFollow, StandbyUnfollow};
use protocol::operation::Operation::Job;

use super::backups::{OF_TARGET, TARGET};
use super::pools::POOL;
use super::standby::{MAX_AGE, NETWORKS, map_networks};
use crate::forms::definition::Kind::{Hidden, Repeated};
use crate::forms::definition::{ACTION, ARGUMENT, Action, bound};
use crate::forms::draft::{Draft, Invalid};
use crate::values::Values;

pub(super) const ALL: &[Action] = &[
    Action {
        id: "backup-restore-site",
        label: "Restore a lost site",
        effect: "Restores the instances of a cluster, each in the state that it had. No instance that exists here is replaced.",
        has_preview: true,
        operation: Job(OpId::BackupRestoreSite),
        arguments: "-f {options}",
        fields: &[
            OF_TARGET,
            bound!("cluster", "Cluster", BackupRestoreSite.cluster).option("--cluster").optional("The only other one"),
            bound!("tags", "Tags", Repeated, BackupRestoreSite.tags).option("--tag").optional("All instances"),
            bound!("is_off", "That cluster is off: start the guests that ran", BackupRestoreSite.source_is_off)
                .option("--source-is-off")
                .hint("If it is not, they run twice."),
            bound!("start_now", "Start at once, and copy the data while it runs", BackupRestoreSite.start_now)
                .option("--start-now"),
            POOL.optional("As in the backup").advanced(),
        ],
        finish: all_unless_tagged,
        back: "/ui/instances",
        ..ACTION
    },
    Action {
        id: "standby-follow-site",
        label: "Follow a whole site",
        effect: "Keeps standby copies of another cluster's instances, also of those that it gets later, with their networks and services.",
        operation: Job(OpId::StandbyFollow),
        arguments: "{options}",
        fields: &[
            TARGET,
            bound!("cluster", "Cluster", StandbyFollow.cluster).option("--cluster").optional("The only other one"),
            bound!("tags", "Tags", Repeated, StandbyFollow.tags).option("--tag").optional("All instances"),
            MAX_AGE,
            NETWORKS.advanced(),
            POOL.optional("As in the backup").advanced(),
        ],
        finish: |values, draft| map_networks(values, draft).and_then(|()| all_unless_tagged(values, draft)),
        back: "/ui/standby",
        ..ACTION
    },
    Action {
        id: "standby-unfollow",
        label: "Stop following",
        effect: "New instances of that cluster get no copies any more. The present copies stay, and are still updated.",
        operation: Job(OpId::StandbyUnfollow),
        arguments: "{options}",
        fields: &[OF_TARGET, bound!("cluster", "", Hidden, StandbyUnfollow.cluster).option("--cluster")],
        back: "/ui/standby",
        ..ACTION
    },
];

/// Without tags the API takes all instances, whereas the command wants to be told.
fn all_unless_tagged(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    if values.get("tags").trim().is_empty() {
        draft.option(ARGUMENT, "--all".into());
    }
    Ok(())
}
