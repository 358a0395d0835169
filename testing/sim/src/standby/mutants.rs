//! Removes one rule at a time, mostly by withholding from the production code the fact that the rule depends on.

use std::sync::Arc;

use model::standby::{LastBackup, StandbyChange};
use model::testing::INSTANCE;
use model::{Applied, Command, Proposal, Rejection, State, Timestamp};
use protocol::backups::BackupEntry;

use super::world::cluster_id;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Mutant {
    /// Y1: `apply` lets a copy be marked online.
    AcceptsAnyAdminState,
    /// Y1: other operations take a copy for an ordinary instance.
    AllowsOtherWriters,
    /// Y2: the UUID of a backup's instance is not compared.
    TakesAnyInstance,
    /// Y2: the UUID of a backup's cluster is not compared.
    TakesAnyCluster,
    /// Y2: any backup counts as later than one that has expired.
    TakesOlderBackup,
    /// Y2: a copy may go back to before its own site's promotion.
    IgnoresOwnPromotion,
    /// Y2: the backup of Y6 has no label.
    TakesSuperseded,
    /// Y2, Y5 and Y8: jobs disregard the other site's promotions.
    IgnoresMarks,
    /// Y3: the record does not name the snapshot.
    ForgetsSnapshot,
    /// Y3: jobs do not roll back, and `apply` accepts the promotion. Either rule alone keeps the copy from starting.
    SkipsRollback,
    /// Y4: a promotion leaves the record of the copy.
    KeepsRecord,
    /// Y4: the master does not store a missing mark.
    MarksOnlyOnce,
    /// Y5: a backup has the label of a handover before its instance is a copy.
    AnyBackupIsLast,
    /// Y5: a guest that does not shut down is killed.
    HandoverKillsGuest,
    /// Y6: an earlier backup stands for the disks that will be overwritten.
    SkipsLastBackup,
    /// Y6: the first update relies on this site's last backup.
    TrustsOwnBackup,
    /// Y7: the numbers of marks have no limit.
    BelievesAnyNumber,
    /// Y8: a start does not wait for the first reading of the marks.
    StartsBeforeReadingMarks,
    /// Y9: the master does not store the list after a change.
    ListsOnlyWithBackups,
    /// Y9: an older list stands in for a damaged one.
    UsesOlderList,
    /// Y10: a repetition does not know that the guest has run here.
    ForgetsEarlierRun,
    /// Y11: a subscription does not know what was removed.
    ForgetsRemoval,
    /// Y12: jobs take a restored instance for this site's own.
    RestoreLeavesNoMark,
}

/// Returns the state as jobs see it.
pub(super) fn view(mutant: Option<Mutant>, state: &Arc<State>) -> Arc<State> {
    let Some(mutant) = mutant else { return Arc::clone(state) };
    let mut view = State::clone(state);
    let sites = &mut view.sites;
    if let Some(copy) = sites.copies.get_mut(&INSTANCE) {
        match (mutant, &mut copy.content, &copy.settings.source) {
            (Mutant::SkipsRollback, ..) => copy.undo = None,
            (Mutant::TakesOlderBackup, Some(held), _) => held.time = Timestamp(0),
            (Mutant::TrustsOwnBackup, Some(held), Some(source)) => held.made_by = source.id,
            _ => {}
        }
    }
    match mutant {
        Mutant::AllowsOtherWriters => sites.copies.remove(&INSTANCE),
        Mutant::IgnoresOwnPromotion => sites.promoted.remove(&INSTANCE),
        Mutant::RestoreLeavesNoMark => sites.restored.remove(&INSTANCE),
        Mutant::ForgetsRemoval => sites.subscriptions.iter_mut().for_each(|it| it.removed.clear()),
        Mutant::IgnoresMarks => sites.elsewhere.remove(&INSTANCE),
        _ => {}
    }
    Arc::new(view)
}

/// Returns the target's backups as a site sees them.
pub(super) fn listing(mutant: Option<Mutant>, site: usize, mut all: Vec<BackupEntry>) -> Vec<BackupEntry> {
    for backup in &mut all {
        match mutant {
            Some(Mutant::TakesAnyInstance) => backup.instance_id = INSTANCE,
            Some(Mutant::TakesAnyCluster) => backup.cluster_id = Some(cluster_id(1 - site)),
            Some(Mutant::TakesSuperseded) => backup.site.last = None,
            Some(Mutant::AnyBackupIsLast) => backup.site.last = Some(LastBackup::Handover),
            _ => {}
        }
    }
    all
}

pub(super) fn apply(mutant: Option<Mutant>, state: &mut State, proposal: &Proposal) -> Result<Vec<Applied>, Rejection> {
    let promotes = |command: &Command| matches!(command, Command::Standby { change: StandbyChange::Promote(_), .. });
    if mutant == Some(Mutant::SkipsRollback)
        && proposal.commands.iter().any(promotes)
        && let Some(copy) = state.sites.copies.get_mut(&INSTANCE)
    {
        copy.undo = None;
    }
    // These end with the record of the copy as it was before.
    let is_affected = |command: &Command| {
        matches!(
            (mutant, command),
            (Some(Mutant::AcceptsAnyAdminState), Command::ModifyInstance { .. })
                | (Some(Mutant::ForgetsSnapshot), Command::Standby { change: StandbyChange::Begin { .. }, .. })
                | (Some(Mutant::KeepsRecord), Command::Standby { change: StandbyChange::Promote(_), .. })
        )
    };
    if !proposal.commands.iter().any(is_affected) {
        return state.apply(proposal);
    }
    let before = state.sites.copies.clone();
    if mutant == Some(Mutant::AcceptsAnyAdminState) {
        state.sites.copies.remove(&INSTANCE);
    }
    let outcome = state.apply(proposal);
    state.sites.copies = before;
    outcome
}

#[cfg(test)]
mod tests {
    use super::Mutant::{self, *};
    use crate::standby::scenarios::*;
    use crate::standby::steps::{Script, Simulation};

    fn outcome(scenario: &Script, mutant: Option<Mutant>) -> Result<(), String> {
        let mut simulation = Simulation::new(crate::testing::trace());
        simulation.play(SET_UP).unwrap();
        simulation.world.lock().mutant = mutant;
        simulation.play(scenario)?;
        simulation.recover().map(drop)
    }

    #[test]
    fn each_scenario_passes_without_a_mutant() {
        for scenario in ALL.iter().chain(WHOLE_SITES) {
            assert_eq!(outcome(scenario, None), Ok(()), "{scenario:?}");
        }
    }

    #[test]
    fn each_mutant_violates_the_invariant_of_its_rule() {
        let mut missed = Vec::new();
        for (mutant, scenario, invariant) in [
            (AcceptsAnyAdminState, OTHER_WRITERS, "copy_stays_stopped"),
            (AllowsOtherWriters, OTHER_WRITERS, "copy_is_one_backup"),
            (TakesAnyInstance, NAMESAKES, "copy_moves_forward"),
            (TakesAnyCluster, NAMESAKES, "copy_moves_forward"),
            (TakesOlderBackup, OLDER_BACKUP, "copy_moves_forward"),
            (IgnoresOwnPromotion, OVERTAKEN_SOURCE, "copy_moves_forward"),
            (TakesSuperseded, EQUAL_NUMBERS, "copy_moves_forward"),
            (IgnoresMarks, CALLED_OFF_EARLY, "copy_moves_forward"),
            (IgnoresMarks, CALLED_OFF_LATE, "planned_move_loses_nothing"),
            (ForgetsSnapshot, TORN_UPDATE, "copy_is_one_backup"),
            (SkipsRollback, TORN_UPDATE, "copy_is_one_backup"),
            (SkipsRollback, INTERRUPTED_TEST, "copy_is_one_backup"),
            (KeepsRecord, LATE_MARK, "copy_stays_stopped"),
            (MarksOnlyOnce, LATE_MARK, "conflict_is_reported"),
            (AnyBackupIsLast, PLANNED_MOVE, "planned_move_loses_nothing"),
            (HandoverKillsGuest, PLANNED_MOVE, "own_data_is_saved"),
            (SkipsLastBackup, WAY_BACK, "own_data_is_saved"),
            (TrustsOwnBackup, DAMAGE_AT_REST, "copy_is_one_backup"),
            (BelievesAnyNumber, FORGED_MARK, "conflict_is_reported"),
            (StartsBeforeReadingMarks, RETURNING_SITE, "overruled_site_starts_nothing"),
            (IgnoresMarks, RETURN_WITHOUT_TARGET, "overruled_site_starts_nothing"),
            (ListsOnlyWithBackups, REMOVED_AT_SOURCE, "recovery_restores_what_existed"),
            (UsesOlderList, DAMAGED_LIST, "recovery_starts_only_what_ran"),
            (ForgetsEarlierRun, REPEATED_RECOVERY, "recovery_starts_only_what_ran"),
            (ForgetsRemoval, REMOVED_COPY, "removed_copy_stays_removed"),
            (RestoreLeavesNoMark, RECOVERED_SITE_RETURNS, "restored_guest_is_marked"),
            (RestoreLeavesNoMark, TRIAL_AND_RESTORE, "restored_guest_is_marked"),
        ] {
            let outcome = outcome(scenario, Some(mutant));
            if !outcome.as_ref().is_err_and(|violation| violation.starts_with(invariant)) {
                missed.push((mutant, outcome));
            }
        }
        assert!(missed.is_empty(), "{missed:?}");
    }
}
