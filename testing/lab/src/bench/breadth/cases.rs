//! What `cardume bench breadth` times. A new feature adds its rows here, and its objects in [`super::site`].

use serde::Serialize;

use self::Work::{All, One};

/// What an operation has to deal with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Work {
    /// One object or a fixed number, so its cost should not depend on the size of the cluster.
    One,
    /// All objects of a kind, so its cost may grow as their number does.
    All,
}

/// Creates the mirrored instance `new$run`.
pub(super) const CREATE: &str =
    "cardume instance add -t drbd -s 16m -o noop -B memory=1m -n node01:node02 --no-name-check new$run";
pub(super) const REMOVE: &str = "cardume instance remove -f new$run";

/// Shell lines, in which `$run` is the number of the run. All runs of a line precede the next line, and together the
/// lines leave the cluster's objects as they were, except for the backups.
pub(super) const COMMANDS: &[(Work, &str)] = &[
    (All, "cardume status"),
    (All, "cardume cluster verify"),
    (All, "cardume ha plan"),
    (All, "cardume balance"),
    (All, "cardume node list"),
    (All, "cardume instance list"),
    (All, "cardume instance top"),
    (All, "cardume disk status"),
    (All, "cardume snapshot list"),
    (All, "cardume backup status"),
    (All, "cardume backup history"),
    (All, "cardume firewall list"),
    (All, "cardume user list"),
    (All, "cardume user-group list"),
    (All, "cardume project info class"),
    (All, "cardume job list"),
    (All, "cardume audit --since 1d"),
    (All, "cardume audit --object guest1"),
    (One, "cardume audit"),
    (One, "cardume events"),
    (One, "cardume instance info guest1"),
    (One, "cardume why guest1"),
    (One, "cardume disk status guest1"),
    (All, "cardume config export >export.toml"),
    (All, "cardume config diff export.toml"),
    (All, "cardume config diff planned.toml; [ $? = 4 ]"),
    (One, "cardume debug delay 0"),
    (One, CREATE),
    (One, "cardume instance migrate -f new$run"),
    (One, "cardume instance add-tags new$run team0"),
    (One, "cardume project assign new$run class"),
    (One, "cardume snapshot create new$run first"),
    (One, "cardume snapshot remove -f new$run first"),
    (One, "cardume disk verify new$run"),
    (One, "cardume backup run new$run"),
    (One, "cardume instance stop new$run"),
    (One, "cardume instance modify -B vcpus=2 new$run"),
    (One, "cardume instance grow-disk new$run 0 4m"),
    (One, "cardume instance start new$run"),
    (One, REMOVE),
    (One, "cardume firewall add --tags team0 --rule 'in allow icmp' new$run"),
    (One, "cardume firewall remove -f new$run"),
    (One, "cardume user add --no-password new$run"),
    (One, "cardume user-group modify --add-member new$run team0"),
    (One, "cardume user remove new$run"),
];

/// Paths of the remote API and of the pages, which an admin gets.
pub(super) const PATHS: &[(Work, &str)] = &[
    (One, "/version"),
    (All, "/metrics"),
    (All, "/2/health"),
    (All, "/2/instances?bulk=1"),
    (One, "/2/instances/guest1"),
    (All, "/2/jobs?bulk=1"),
    (All, "/2/backups"),
    (All, "/2/firewall"),
    (All, "/2/users"),
    (All, "/2/user-groups"),
    (All, "/2/projects"),
    (All, "/2/config"),
    (One, "/2/audit"),
    (All, "/ui/"),
    (All, "/ui/instances"),
    (One, "/ui/instances/guest1"),
    (All, "/ui/nodes/node01"),
    (All, "/ui/placement"),
    (All, "/ui/storage"),
    (All, "/ui/backups"),
    (All, "/ui/backups/nas"),
    (All, "/ui/firewall"),
    (All, "/ui/jobs"),
    (All, "/ui/users"),
    (All, "/ui/users/groups"),
    (All, "/ui/projects/class"),
    (One, "/ui/audit"),
];

/// Paths that a member of the project gets, who has rights on a fixed number of instances.
pub(super) const MEMBER_PATHS: &[(Work, &str)] = &[(One, "/2/instances?bulk=1"), (One, "/ui/projects")];
