//! What is to be done with a device of the kernel's DRBD, by what the log says of its disk and what `/proc/drbd` shows. No
//! clock, no I/O: asked again and again, each time for one step.
//!
//! DRBD writes on both nodes before it answers, like the mirror, and stands still when it loses the other node. What it does
//! not know is who may go on. That is in the log:
//!
//! - Primary is who the log names. Both are only while a live migration is under way.
//! - A primary that has lost the other goes on when it is committed that the other is outdated. Who was deposed meanwhile
//!   gets no such entry, so what it has written since was never answered, and is discarded when it is back.
//! - Any other second history is kept until an operator gives it up.
//! - The other is in sync again when that is committed, after it was seen to be connected and up to date.

use mirror::keeper::{Connection, DiskState, Role};

use super::seen::Seen;

/// What the log says, as far as this node's replica is concerned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Known {
    /// This life of the node is the disk's primary.
    pub owns: bool,
    /// It serves the disk, or is to: its run is not over.
    pub serves: bool,
    /// A guest's memory is on its way to this node, or prepared to be.
    pub comes: bool,
    /// A live migration between the two nodes is not decided.
    pub moves: bool,
    /// This node's replica is in sync.
    pub own_in_sync: bool,
    /// The other one is.
    pub peer_in_sync: bool,
    /// The other node was started anew since that was committed.
    pub peer_shaken: bool,
    /// Writes were answered here that the other node has not, and the log does not know that.
    pub alone: bool,
    /// Such writes are no part of the disk's history: the other node was promoted by force without them.
    pub forked: bool,
    /// The disk is larger by now than the device.
    pub grown: bool,
    /// The log has made this node primary, and it was not seen to be an equal secondary since.
    pub served: bool,
    /// DRBD has found that the two replicas have different histories.
    pub split: bool,
}

impl Known {
    /// Whether somebody wrote to this replica of whom the log knows nothing.
    pub fn is_strange(self) -> bool {
        self.split && !self.served && !self.own_in_sync
    }
}

/// A step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Whether both nodes may be primary.
    AllowTwo(bool),
    /// Two new replicas are equal: nothing has to be copied.
    Begin,
    /// This node becomes primary. If the other one is away, DRBD asks whether it is outdated.
    Promote,
    /// The same though DRBD takes this node for the outdated one, which the log does not.
    PromoteOutdated,
    /// This node becomes secondary, as soon as nobody has the device open.
    Demote,
    /// The connection ends, without a word to the other one.
    Disconnect,
    /// The device gets its disk back.
    Attach,
    /// The nodes look for each other.
    Connect {
        /// If both have written, the other one is right.
        discard: bool,
    },
    /// It is committed that the other one is outdated; then the guest goes on.
    Fence,
    /// The device gets as large as both replicas allow.
    Grow,
    /// What stands still ends, and nobody sees how.
    LetGo,
    /// It is committed that the other one is in sync.
    CommitInSync,
    /// It is committed that this node's replica is not in sync: its medium has failed.
    CommitFailed,
    /// It is committed that this node has gone on without the other one.
    CommitAlone,
    /// What was answered here alone is on the other node, too.
    ForgetAlone,
    /// The two have one history again.
    ForgetSplit,
    /// Nothing is left of this node's time as a primary that the other one lacks.
    ForgetServed,
}

/// The next step, if there is one. `two`: whether both may be primary, if that is known.
pub fn next(known: Known, seen: &Seen, two: Option<bool>) -> Option<Step> {
    let primary = seen.role == Role::Primary;
    if known.owns && known.alone {
        return Some(Step::CommitAlone);
    }
    let both = primary && seen.peer_role == Role::Primary;
    if two != Some(known.moves) && (known.moves || !both) {
        return Some(Step::AllowTwo(known.moves));
    }
    if (known.serves || known.comes) && !primary {
        let empty = [seen.disk, seen.peer_disk] == [DiskState::Inconsistent; 2] && seen.is_connected();
        // DRBD has not noticed yet that the last primary is gone.
        let stale = seen.is_connected() && seen.peer_role == Role::Primary && !known.moves;
        let outdated = seen.disk == DiskState::Outdated && !seen.is_connected() && known.own_in_sync;
        return Some(match (empty && known.own_in_sync && known.peer_in_sync, stale) {
            (true, _) => Step::Begin,
            (_, true) => Step::Disconnect,
            _ if seen.disk == DiskState::Diskless => Step::Attach,
            _ if outdated && known.serves => Step::PromoteOutdated,
            _ => Step::Promote,
        });
    }
    if primary && !known.serves && !known.comes {
        return Some(match (seen.suspended, seen.connection) {
            (true, Connection::StandAlone) => Step::LetGo,
            (true, _) => Step::Disconnect,
            (false, _) => Step::Demote,
        });
    }
    if known.serves {
        if both && !known.moves && !known.peer_in_sync {
            // It died, or was deposed, while a migration was under way. What its kernel may still send is not the disk's.
            return Some(Step::Disconnect);
        }
        // Without data of its own this node can't go on without the other one.
        if !seen.is_connected() && seen.disk == DiskState::UpToDate && (seen.suspended || known.peer_in_sync) {
            return Some(Step::Fence);
        }
        let peer_has_all = seen.is_connected() && seen.peer_disk == DiskState::UpToDate;
        if peer_has_all && (!known.peer_in_sync || known.peer_shaken) {
            return Some(Step::CommitInSync);
        }
        if peer_has_all && known.grown && seen.disk == DiskState::UpToDate {
            return Some(Step::Grow);
        }
        if peer_has_all && known.own_in_sync && matches!(seen.disk, DiskState::Diskless | DiskState::Failed) {
            return Some(Step::CommitFailed);
        }
    }
    let equal = [seen.disk, seen.peer_disk] == [DiskState::UpToDate; 2] && seen.is_connected();
    if (known.alone || known.forked) && equal {
        return Some(Step::ForgetAlone);
    }
    if known.split && equal {
        return Some(Step::ForgetSplit);
    }
    if known.served && equal && !primary {
        return Some(Step::ForgetServed);
    }
    // What nobody but this node has is kept until an operator gives it up.
    let is_fork = (known.alone || known.forked || known.is_strange()) && !known.owns;
    // One that has failed while it was in use is asked again when the log knows that.
    if seen.disk == DiskState::Diskless && !(primary && known.own_in_sync) {
        return Some(Step::Attach);
    }
    let discard = known.served && !known.serves && !known.own_in_sync;
    (seen.connection == Connection::StandAlone && !is_fork).then_some(Step::Connect { discard })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seen;

    /// Each row: what the log says, as the initials of what is true in [`Known`]; a line of `/proc/drbd`; the steps one after
    /// the other, each of which has the effect that is in the next row.
    fn check(table: &str) {
        for row in table.lines().filter(|line| !line.trim().is_empty()) {
            let [known, two, state, step] = row.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
                panic!("{row}")
            };
            let has = |word: &str| known.split(' ').any(|it| it == word);
            let known = Known {
                owns: has("serves") || has("owns"),
                serves: has("serves"),
                comes: has("comes"),
                moves: has("moves"),
                own_in_sync: has("own"),
                peer_in_sync: has("peer") || has("shaken"),
                peer_shaken: has("shaken"),
                alone: has("alone"),
                forked: has("forked"),
                grown: has("grown"),
                served: has("served"),
                split: has("split"),
            };
            let two = match two {
                "two" => Some(true),
                "one" => Some(false),
                _ => None,
            };
            let seen = seen::find(&format!(" 0: cs:{state}\n"), 0).unwrap();
            let next = next(known, &seen, two).map_or("-".to_owned(), |step| format!("{step:?}"));
            assert_eq!(next, step, "{row}");
        }
    }

    #[test]
    fn new_disks_need_no_copy() {
        check(
            "
            serves own peer | ?   | Connected ro:Secondary/Secondary ds:Inconsistent/Inconsistent C r----- | AllowTwo(false)
            serves own peer | one | Connected ro:Secondary/Secondary ds:Inconsistent/Inconsistent C r----- | Begin
            serves own peer | one | Connected ro:Secondary/Secondary ds:UpToDate/UpToDate C r-----         | Promote
            serves own peer | one | Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----           | -
            own peer        | one | Connected ro:Secondary/Secondary ds:Inconsistent/Inconsistent C r----- | -
            own peer        | one | Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----           | Demote
            ",
        );
    }

    #[test]
    fn who_loses_the_other_goes_on_when_that_is_outdated_and_takes_it_back_when_it_has_everything() {
        check(
            "
            serves own peer | one | WFConnection ro:Primary/Unknown ds:UpToDate/DUnknown C s-----      | Fence
            serves own peer | one | WFConnection ro:Primary/Unknown ds:UpToDate/Outdated C r-----      | Fence
            serves own      | one | WFConnection ro:Primary/Unknown ds:UpToDate/Outdated C r-----      | -
            serves own      | one | SyncSource ro:Primary/Secondary ds:UpToDate/Inconsistent C r-----  | -
            serves own      | one | Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----       | CommitInSync
            serves own shaken | one | Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----     | CommitInSync
            serves own peer | one | Connected ro:Primary/Secondary ds:Diskless/UpToDate C r-----       | CommitFailed
            serves own peer grown | one | Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r----- | Grow
            serves own      | one | StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   r-----        | Connect { discard: false }
            ",
        );
    }

    #[test]
    fn a_survivor_gets_rid_of_the_dead_primary_first() {
        check(
            "
            serves own | one | Connected ro:Secondary/Primary ds:UpToDate/UpToDate C r-----      | Disconnect
            serves own | one | StandAlone ro:Secondary/Unknown ds:UpToDate/DUnknown   r-----     | Promote
            serves own | one | StandAlone ro:Primary/Unknown ds:UpToDate/Outdated   r-----       | Connect { discard: false }
            serves own | one | StandAlone ro:Secondary/Unknown ds:Outdated/DUnknown   r-----     | PromoteOutdated
            serves own | two | Connected ro:Primary/Primary ds:UpToDate/UpToDate C r-----        | Disconnect
            ",
        );
    }

    #[test]
    fn a_deposed_primary_gives_up_what_it_never_answered() {
        check(
            "
            peer | one | WFConnection ro:Primary/Unknown ds:UpToDate/DUnknown C s----- | Disconnect
            peer | one | StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   s-----   | LetGo
            peer | one | StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   r-----   | Demote
            peer served | one | StandAlone ro:Secondary/Unknown ds:UpToDate/DUnknown r----- | Connect { discard: true }
            ",
        );
    }

    #[test]
    fn a_split_brain_that_the_log_does_not_explain_waits_for_an_operator() {
        check(
            "
            peer                    | one | StandAlone ro:Secondary/Unknown ds:UpToDate/DUnknown   r----- | Connect { discard: false }
            peer split              | one | StandAlone ro:Secondary/Unknown ds:UpToDate/DUnknown   r----- | -
            serves own split served | one | StandAlone ro:Primary/Unknown ds:UpToDate/Outdated     r----- | Connect { discard: false }
            peer split served       | one | StandAlone ro:Secondary/Unknown ds:UpToDate/DUnknown   r----- | Connect { discard: true }
            own peer split served   | one | Connected ro:Secondary/Primary ds:UpToDate/UpToDate C  r----- | ForgetSplit
            own peer served         | one | Connected ro:Secondary/Primary ds:UpToDate/UpToDate C  r----- | ForgetServed
            ",
        );
    }

    #[test]
    fn a_disk_that_has_failed_is_asked_for_again_and_outdates_nobody() {
        check(
            "
            own peer        | one | Connected ro:Secondary/Primary ds:Diskless/UpToDate C r-----   | Attach
            serves own peer | one | WFConnection ro:Primary/Unknown ds:Diskless/DUnknown C s-----  | -
            serves peer     | one | Connected ro:Primary/Secondary ds:Diskless/UpToDate C r-----   | Attach
            ",
        );
    }

    #[test]
    fn what_was_answered_alone_is_told_or_kept() {
        check(
            "
            serves own peer alone | one | WFConnection ro:Primary/Unknown ds:UpToDate/Outdated C r-----    | CommitAlone
            peer alone            | one | StandAlone ro:Secondary/Unknown ds:UpToDate/DUnknown   r-----    | -
            owns own peer alone   | one | WFConnection ro:Primary/Unknown ds:UpToDate/Outdated C r-----    | CommitAlone
            forked                | one | StandAlone ro:Secondary/Unknown ds:UpToDate/DUnknown   r-----    | -
            own peer alone        | one | SyncSource ro:Secondary/Secondary ds:UpToDate/Inconsistent C r----- | -
            own peer alone        | one | Connected ro:Secondary/Secondary ds:UpToDate/UpToDate C r-----   | ForgetAlone
            ",
        );
    }

    #[test]
    fn both_are_primary_only_around_a_migration() {
        check(
            "
            serves moves own peer | one | Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r----- | AllowTwo(true)
            serves moves own peer | two | Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r----- | -
            comes moves own peer  | one | Connected ro:Secondary/Primary ds:UpToDate/UpToDate C r----- | AllowTwo(true)
            comes moves own peer  | two | Connected ro:Secondary/Primary ds:UpToDate/UpToDate C r----- | Promote
            serves own peer       | two | Connected ro:Primary/Primary ds:UpToDate/UpToDate C r-----   | -
            own peer              | two | Connected ro:Primary/Primary ds:UpToDate/UpToDate C r-----   | Demote
            own peer              | two | Connected ro:Secondary/Primary ds:UpToDate/UpToDate C r----- | AllowTwo(false)
            ",
        );
    }
}
