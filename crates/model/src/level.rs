//! The cluster's feature level: what every member is known to understand (protocol, section 15).
//!
//! Nodes are upgraded one by one, so a build must be able to behave as any older one did. Whatever an older build would
//! misread (a command, a field, a parameter, a file format, a change of [`State::apply`]) belongs to a new level, and is
//! used only once [`State::level`] has reached it.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::alert::AlertChange;
use crate::availability::RunChange;
use crate::command::{Command, Proposal, Rejection};
use crate::history::HistoryEvent;
use crate::params::{self, ParamDef, ParamValue, Params};
use crate::snapshot::SnapshotChange;
use crate::state::State;
use crate::{ClusterChange, JobChange, NodeId};

/// A feature level.
///
/// | level | adds |
/// |---|---|
/// | 1 | the first release |
/// | 2 | [`State::level`]; members must state their level; store format 2; [`HistoryEvent::StateRepaired`] |
/// | 3 | exemptions; planned leaves and maintenance; changes of the lease and of addresses; promised memory; see `docs/operating/upgrade.md` |
/// | 4 | encrypted secrets; authenticated entries; users and API tokens; a state that is bounded in bytes |
/// | 5 | the image library; cloud-init; the guest agent; UEFI variables and TPMs; `USER_down`; more virtual hardware |
/// | 6 | open problems; the event log; alerts; availability records; drills |
/// | 7 | snapshots; changed-block tracking; backups |
/// | 8 | private networks; DHCP; virtual services; placement rules; start order; balancing |
/// | 9 | not released; `docs/operating/upgrade.md` lists what it adds |
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(pub u32);

impl Level {
    /// The level of the first release, which predates levels. Assumed for a state or peer that states none.
    pub const FIRST: Self = Self(1);
    /// The level of version 0.3.0.
    pub const THIRD: Self = Self(3);
    /// The level of version 0.4.0.
    pub const FOURTH: Self = Self(4);
    /// The level of version 0.5.0.
    pub const FIFTH: Self = Self(5);
    /// The level of version 0.6.0.
    pub const SIXTH: Self = Self(6);
    /// The level of version 0.7.0.
    pub const SEVENTH: Self = Self(7);
    /// The level of version 0.8.0.
    pub const EIGHTH: Self = Self(8);
    /// The level of the next release.
    pub const NINTH: Self = Self(9);
    /// Copies of disks as tasks, straight from node to node.
    pub const COPY_TASK: Self = Self(9);
    /// Guests of the hypervisor `fake` can be frozen.
    pub const FAKE_GUEST_AGENT: Self = Self(9);
    /// Jobs, nodes and the history state as data what only their texts said before.
    pub const STRUCTURED_ERRORS: Self = Self(9);
    /// The highest level that this build supports.
    pub const MAX: Self = Self::NINTH;

    /// For `skip_serializing_if`: at the first level a state is written exactly as the first release wrote it.
    pub(crate) fn is_first(&self) -> bool {
        *self == Self::FIRST
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl State {
    /// Returns the commands that finish an upgrade. They belong in one Raft entry, so that no crash separates them.
    pub fn raise_level(&self, level: Level, stamped: BTreeSet<NodeId>) -> Vec<Command> {
        let mut commands = vec![Command::SetLevel { level, stamped }];
        // Level 4 restricts witnesses, where scripts may run. How `SetLevel` is applied is released, so it can't do this.
        if self.level < Level::FOURTH && level >= Level::FOURTH {
            commands.push(Command::ModifyCluster(ClusterChange { witness_commands: Some(true), ..Default::default() }));
        }
        commands
    }

    /// Checks that the cluster's level allows `feature`, which was introduced with level `needed`.
    pub fn require(&self, needed: Level, feature: impl fmt::Display) -> Result<(), Rejection> {
        if needed <= self.level {
            return Ok(());
        }
        Err(Rejection::State(format!(
            "{feature} needs feature level {needed}, and the cluster is at level {}. Nothing was changed; finish the \
             upgrade first ('cardume cluster upgrade status' shows what is left to do)",
            self.level
        )))
    }

    /// Checks that the cluster's level allows these parameters of a hypervisor, for values that no proposal contains.
    pub fn require_hvparams(&self, hypervisor: &str, given: &Params) -> Result<(), Rejection> {
        let defs = params::hypervisor(hypervisor).unwrap_or_default().iter();
        defs.filter(|def| given.contains_key(def.name))
            .try_for_each(|def| self.require_parameter(def, given.get(def.name)))
    }

    /// Checks that the cluster's level allows a parameter, and its value if one is given.
    pub fn require_parameter(&self, def: &ParamDef, value: Option<&ParamValue>) -> Result<(), Rejection> {
        self.require(def.since, format_args!("Parameter '{}'", def.name))?;
        value.map_or(Ok(()), |value| self.require(def.level_of(value), format_args!("{}={value}", def.name)))
    }
}

impl Proposal {
    /// Checks that every member will apply this proposal in the same way. Called before it is appended to the log: a check
    /// in `apply` would come too late for a member that can't even parse it.
    pub fn check_level(&self, state: &State) -> Result<(), Rejection> {
        let mut level = state.level;
        self.commands.iter().try_for_each(|command| {
            // Every member has stamped its store before this is proposed, so it understands the rest of the batch.
            if let Command::SetLevel { level: raised, .. } = command {
                level = *raised;
            }
            if command.since() > level {
                state.require(command.since(), "This change")?;
            }
            let mut parameters = command.parameters(state).into_iter();
            parameters.try_for_each(|(def, value)| state.require_parameter(def, value.as_ref()))
        })
    }
}

impl JobChange {
    fn since(&self) -> Level {
        match self {
            JobChange::Cause { .. } | JobChange::Log { severity: Some(_), .. } => Level::STRUCTURED_ERRORS,
            JobChange::Waiting { .. }
            | JobChange::Running { .. }
            | JobChange::Log { severity: None, .. }
            | JobChange::StepBegun { .. }
            | JobChange::StepDone { .. }
            | JobChange::Committed { .. }
            | JobChange::Ended { .. } => Level::FIRST,
        }
    }
}

impl Command {
    /// The level that this command needs. A new field of an existing command is `skip_serializing_if` its default, and
    /// counts as the new level where it is set.
    fn since(&self) -> Level {
        match self {
            Command::Note(what) => what.since(),
            Command::RecordJob { changes, .. } => changes.iter().map(JobChange::since).max().unwrap_or_default(),
            Command::Drill(_) => Level::SIXTH,
            Command::Placement(_) => Level::EIGHTH,
            Command::Observe(report) if report.seen.iter().any(|seen| seen.what == RunChange::CheckFailed) => {
                Level::NINTH
            }
            Command::Alerts(AlertChange::Add { channel, .. }) => channel.since(),
            Command::Observe(_) => Level::SIXTH,
            Command::Backups(change) => change.since(),
            Command::RecordProblems(_) | Command::Alerts(_) => Level::SIXTH,
            Command::Snapshot(SnapshotChange::Judge { .. } | SnapshotChange::Repaired { .. }) => Level::NINTH,
            Command::Snapshot(_) | Command::ReportCut(_) => Level::SEVENTH,
            Command::AddImage { .. } | Command::RemoveImage { .. } => Level::FIFTH,
            Command::SetService { .. } | Command::MoveGateway { .. } => Level::EIGHTH,
            Command::AddNetwork { network, .. } => network.settings.since(),
            Command::ModifyNetwork { change, .. } => change.settings.as_ref().map_or(Level::FIRST, |it| it.since()),
            Command::AddInstance(instance) if instance.disks.iter().any(|disk| disk.role.is_some()) => Level::FIFTH,
            Command::ModifyInstance { change, .. }
                if change.storage.iter().flat_map(|storage| &storage.disks).any(|disk| disk.role.is_some()) =>
            {
                Level::FIFTH
            }
            Command::ModifyCluster(change) if change.user_shutdown.is_some() => Level::FIFTH,
            Command::ModifyInstance { change, .. } if change.want == Some(crate::AdminState::UserDown) => Level::FIFTH,
            Command::SetCloudInit { .. } => Level::FIFTH,
            Command::TransferDisks { .. } => Level::NINTH,
            Command::SetAllowedPaths { add, remove } if add.iter().chain(remove).any(|it| it.starts_with("http")) => {
                Level::FIFTH
            }
            Command::SetAllowedPaths { .. } | Command::SetPrivateOsParams { .. } => Level::FOURTH,
            Command::NodeStopping { .. }
            | Command::NodeLeft { .. }
            | Command::SetMaintenance { .. }
            | Command::Halt(_) => Level::THIRD,
            Command::ModifyNode { change, .. } if change.primary_ip.is_some() => Level::THIRD,
            Command::Exempt { .. }
            | Command::RevokeExemption { .. }
            | Command::EndExemption { .. }
            | Command::SetHa(_) => Level::THIRD,
            // The proposer has had every member stamp its store with the new level, which an older build cannot do.
            Command::SetLevel { .. } => Level::FIRST,
            Command::ModifyCluster(change) if change.witness_commands.is_some() => Level::FOURTH,
            Command::ModifyCluster(change) if change.lease_ms.is_some() => Level::THIRD,
            Command::ReportReplicas(_) | Command::Rewind(_) => Level::NINTH,
            Command::EndOldLease { .. } => Level::THIRD,
            Command::SetKeys(_)
            | Command::SetAuthority { .. }
            | Command::Reencrypt(_)
            | Command::SignSnapshot { .. } => Level::FOURTH,
            Command::ChangeUser { change, .. } if change.is_sign_in() => Level::SEVENTH,
            Command::ChangeUser { .. } => Level::FOURTH,
            Command::Init { .. }
            | Command::Destroy
            | Command::ModifyCluster(_)
            | Command::BeginMasterTerm { .. }
            | Command::SetAddressOwner(_)
            | Command::ForceRecovery { .. }
            | Command::AddToken { .. }
            | Command::DropToken { .. }
            | Command::AddNode { .. }
            | Command::ModifyNode { .. }
            | Command::RemoveNode { .. }
            | Command::JoinNode { .. }
            | Command::NodeDead { .. }
            | Command::NodeOff { .. }
            | Command::SetWatchdog { .. }
            | Command::SetFence { .. }
            | Command::Arm { .. }
            | Command::Disarm { .. }
            | Command::AddGroup { .. }
            | Command::ModifyGroup { .. }
            | Command::RemoveGroup { .. }
            | Command::RemoveNetwork { .. }
            | Command::AddInstance(_)
            | Command::ModifyInstance { .. }
            | Command::RemoveInstance { .. }
            | Command::Own { .. }
            | Command::Disown { .. }
            | Command::Takeover { .. }
            | Command::Outdate { .. }
            | Command::InSync { .. }
            | Command::Solo { .. }
            | Command::Prepare { .. }
            | Command::Handover { .. }
            | Command::Cancel { .. }
            | Command::StandBy { .. }
            | Command::StandDown { .. }
            | Command::AddReplica { .. }
            | Command::RemoveReplica { .. }
            | Command::Grow { .. }
            | Command::Compared { .. }
            | Command::Force { .. }
            | Command::SubmitJob(_)
            | Command::CancelJob { .. }
            | Command::KillJob { .. }
            | Command::ArchiveJob { .. }
            | Command::SetPriority { .. }
            | Command::SetFilter { .. }
            | Command::DropFilter { .. }
            | Command::PauseWatcher(_) => Level::FIRST,
        }
    }
}

impl HistoryEvent {
    /// The level that a record of this event needs.
    pub fn since(&self) -> Level {
        match self {
            HistoryEvent::Crashed { gave_up: true, .. } => Level::STRUCTURED_ERRORS,
            HistoryEvent::CdromMissing { .. } => Level::THIRD,
            HistoryEvent::PoweredOff { .. } => Level::FIFTH,
            HistoryEvent::UserChanged { .. } => Level::FOURTH,
            HistoryEvent::StateRepaired { .. } => Level(2),
            HistoryEvent::NodeLeft { .. }
            | HistoryEvent::Maintenance { .. }
            | HistoryEvent::Halted { .. }
            | HistoryEvent::ShutDown { .. } => Level::THIRD,
            HistoryEvent::Exempted { .. } | HistoryEvent::ExemptionEnded { .. } => Level::THIRD,
            HistoryEvent::NewMaster { .. }
            | HistoryEvent::NodeDead { .. }
            | HistoryEvent::NodeOff { .. }
            | HistoryEvent::NodeJoined { .. }
            | HistoryEvent::Armed { .. }
            | HistoryEvent::TakenOver { .. }
            | HistoryEvent::NotTakenOver { .. }
            | HistoryEvent::Started { .. }
            | HistoryEvent::NotStarted { .. }
            | HistoryEvent::Crashed { .. }
            | HistoryEvent::Moved { .. }
            | HistoryEvent::Forced { .. }
            | HistoryEvent::Outdated { .. }
            | HistoryEvent::InSync { .. }
            | HistoryEvent::ForcedRecovery { .. } => Level::FIRST,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::apply::testing::{cluster_of, run};
    use crate::{JobChange, JobEnd, JobId, NewJob, Timestamp};

    fn set_level(level: u32, stamped: &[u64]) -> Vec<Command> {
        vec![Command::SetLevel { level: Level(level), stamped: stamped.iter().copied().map(NodeId).collect() }]
    }

    #[test]
    fn the_first_level_is_not_written_and_a_later_one_is_kept() {
        let mut state = cluster_of("cc");
        assert_eq!(serde_json::to_value(&state).unwrap().get("level"), None);
        run(&mut state, set_level(2, &[1, 2])).unwrap();
        let read: State = serde_json::from_value(serde_json::to_value(&state).unwrap()).unwrap();
        assert_eq!(read.level, Level(2));
    }

    #[test]
    fn the_level_rises_only_when_every_node_has_stamped_its_store() {
        let mut state = cluster_of("ccw");
        let refusal = run(&mut state, set_level(2, &[1, 2])).unwrap_err().to_string();
        assert!(refusal.contains(&state.node_name(NodeId(3))), "{refusal}");
        assert_eq!(state.level, Level::FIRST);
    }

    #[test]
    fn an_upgrade_does_not_change_what_a_witness_may_do() {
        for (from, is_allowed) in [(1, true), (8, false)] {
            let mut state = cluster_of("cw");
            run(&mut state, set_level(from, &[1, 2])).unwrap();
            let commands = state.raise_level(Level::MAX, [NodeId(1), NodeId(2)].into());
            let proposal = Proposal { incarnation: state.incarnation, master_term: None, at: Timestamp(0), commands };
            proposal.check_level(&state).unwrap();
            run(&mut state, proposal.commands).unwrap();
            assert_eq!((state.level, state.witness_commands), (Level::MAX, is_allowed));
        }
    }

    #[test]
    fn the_level_may_skip_but_never_falls() {
        let mut state = cluster_of("c");
        run(&mut state, set_level(5, &[1])).unwrap();
        run(&mut state, set_level(5, &[1])).unwrap();
        run(&mut state, set_level(4, &[1])).unwrap_err();
        assert_eq!(state.level, Level(5));
    }

    #[test]
    fn a_job_runs_at_one_level_from_its_start_to_its_end() {
        let mut state = cluster_of("c");
        let job = NewJob { ops: vec![(json!({}), "OP".into())], priority: 0, depends: Vec::new(), user: "root".into() };
        run(&mut state, vec![Command::SubmitJob(job.clone()), Command::SubmitJob(job)]).unwrap();
        let record = |change| vec![Command::RecordJob { job: JobId(1), changes: vec![change] }];
        run(&mut state, record(JobChange::Running { op: 0 })).unwrap();
        let refusal = run(&mut state, set_level(2, &[1])).unwrap_err().to_string();
        assert!(refusal.contains("Job 1"), "{refusal}");

        // Job 2 is still queued: it has recorded no step.
        run(&mut state, record(JobChange::Ended { op: 0, end: JobEnd::Success(json!(null)) })).unwrap();
        run(&mut state, set_level(2, &[1])).unwrap();
    }

    #[test]
    fn new_parameters_and_new_values_wait_for_their_level() {
        let mut state = cluster_of("c");
        let check = |state: &State, hvparams: &serde_json::Value| {
            let command = serde_json::from_value(json!({"modify_cluster": {"hvparams": {"kvm": hvparams}}})).unwrap();
            Proposal { incarnation: state.incarnation, master_term: None, at: Timestamp(0), commands: vec![command] }
                .check_level(state)
        };
        let new = [json!({"disk_type": "sata"}), json!({"nic_type": "vmxnet3"}), json!({"virtio_rng": false})];
        run(&mut state, set_level(4, &[1])).unwrap();
        check(&state, &json!({"disk_type": "ide", "nic_type": null})).unwrap();
        for hvparams in &new {
            assert!(check(&state, hvparams).unwrap_err().to_string().contains("needs feature level 5"), "{hvparams}");
        }
        assert!(!state.filled_hvparams("kvm", &Params::new()).contains_key("virtio_rng"));
        run(&mut state, set_level(5, &[1])).unwrap();
        new.iter().for_each(|hvparams| check(&state, hvparams).unwrap());
        assert_eq!(state.filled_hvparams("kvm", &Params::new())["virtio_rng"], ParamValue::Bool(true));
    }

    #[test]
    fn a_feature_of_a_later_level_is_refused_until_the_upgrade_is_finished() {
        let mut state = cluster_of("c");
        let repaired = Command::Note(Box::new(HistoryEvent::StateRepaired { node: NodeId(1), index: 7 }));
        let commands = vec![Command::PauseWatcher(None), repaired];
        let proposal = Proposal { incarnation: state.incarnation, master_term: None, at: Timestamp(0), commands };
        let refusal = proposal.check_level(&state).unwrap_err().to_string();
        assert!(refusal.contains("needs feature level 2") && refusal.contains("finish the upgrade first"), "{refusal}");
        run(&mut state, set_level(2, &[1])).unwrap();
        proposal.check_level(&state).unwrap();
    }
}
