//! Applying proposals: pure, deterministic and atomic.

/// Returns a [`Rejection`] of the given variant, with a formatted message.
macro_rules! reject {
    ($variant:ident, $($message:tt)+) => {
        return Err($crate::Rejection::$variant(format!($($message)+)))
    };
}

mod alerts;
mod availability;
mod backups;
mod ceph;
mod certificate;
mod cluster;
mod damage;
mod directories;
mod disk_owners;
mod disks;
mod drills;
mod exemptions;
mod fills;
mod findings;
mod firewall;
mod ft;
mod generations;
mod grants;
mod groups;
mod instances;
mod jobs;
mod migrations;
mod networks;
mod nodes;
mod pools;
mod projects;
mod restores;
mod reunion;
mod rewind;
mod rules;
mod secrets;
mod services;
mod sessions;
mod shutdown;
mod snapshots;
mod standby;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod timelines;
mod user_groups;
mod users;

use self::disks::Primary;
use crate::command::{Applied, Command, Proposal, Rejection};
use crate::ids::Timestamp;
use crate::state::State;

impl State {
    /// Applies a proposal. On rejection the state is as it was. Every node gives the same result.
    pub fn apply(&mut self, proposal: &Proposal) -> Result<Vec<Applied>, Rejection> {
        let position = self.timeline_position();
        let applied = self.apply_commands(proposal)?;
        self.extend_timelines(proposal, position);
        Ok(applied)
    }

    fn apply_commands(&mut self, proposal: &Proposal) -> Result<Vec<Applied>, Rejection> {
        // Every command validates before it mutates, so a single command needs no copy for rollback.
        if let [command] = proposal.commands.as_slice() {
            return self.apply_one(proposal, command, &[]).map(|applied| vec![applied]);
        }
        let mut next = self.clone();
        let mut applied = Vec::with_capacity(proposal.commands.len());
        for command in &proposal.commands {
            applied.push(next.apply_one(proposal, command, &applied)?);
        }
        *self = next;
        Ok(applied)
    }

    /// Applies one command. `before` holds the results of the earlier commands in the batch.
    fn apply_one(&mut self, proposal: &Proposal, command: &Command, before: &[Applied]) -> Result<Applied, Rejection> {
        self.admit(proposal, command)?;
        let applied = match self.charged_for(command) {
            None => self.dispatch(command, before, proposal.at)?,
            // A quota is checked here, on the outcome, so that no two jobs can both pass.
            Some(charged) => {
                let mut next = self.clone();
                let applied = next.dispatch(command, before, proposal.at)?;
                self.check_quotas(&next, &charged)?;
                *self = next;
                applied
            }
        };
        self.settle_ft();
        Ok(applied)
    }

    fn dispatch(&mut self, command: &Command, before: &[Applied], at: Timestamp) -> Result<Applied, Rejection> {
        match command {
            Command::Init { cluster, incarnation, group, node } => self.init(cluster, *incarnation, *group, node, at),
            Command::Destroy => self.destroy(),
            Command::ModifyCluster(change) => self.modify_cluster(change, at),
            Command::SetAllowedPaths { add, remove } => self.allowed_paths.change(add, remove),
            Command::EndOldLease { change } => self.end_old_lease(*change),
            Command::BeginMasterTerm { node, term } => self.begin_master_term(*node, *term, at),
            Command::SetAddressOwner(owner) => self.set_address_owner(*owner),
            Command::ForceRecovery { incarnation, fork_point, node, off } => {
                self.force_recovery(*incarnation, *fork_point, *node, off, at)
            }

            Command::SetKeys(keys) => self.set_keys(keys),
            Command::SetAuthority { certificate, key } => self.set_authority(certificate, key),
            Command::Reencrypt(replacements) => Ok(self.reencrypt(replacements)),
            Command::SignSnapshot { index, .. } => {
                self.signed.snapshot = *index;
                Ok(Applied::Done)
            }

            Command::AddToken { id, secret_sha256, node, expires } => {
                self.add_token(*id, secret_sha256, node, *expires)
            }
            Command::DropToken { id } => self.drop_token(*id),
            Command::AddNode { token } => self.add_node(*token, at),
            Command::ModifyNode { node, change } => self.modify_node(*node, change, at),
            Command::RemoveNode { node } => self.remove_node(*node, at),
            Command::JoinNode { node, boot, previous, runs } => self.join_node(*node, boot, *previous, runs, at),
            Command::NodeDead { node, generation, evidence } => self.node_dead(*node, *generation, evidence, at),
            Command::NodeOff { node, generation, evidence } => self.node_off(*node, *generation, evidence, at),
            Command::Rewind(change) => self.change_rewound(*change, at),
            Command::ReportReplicas(report) => self.report_replicas(report, at),
            Command::NodeStopping { by } => self.node_stopping(*by),
            Command::NodeLeft { by } => self.node_left(*by, at),
            Command::SetMaintenance { node, on } => self.set_maintenance(*node, *on, at),
            Command::Halt(on) => self.halt(*on, at),
            Command::SetWatchdog { node, seconds } => self.set_watchdog(*node, *seconds),
            Command::SetFence { node, fence } => self.set_fence(*node, fence.as_ref()),
            Command::Arm { node, generation } => self.arm(*node, *generation, at),
            Command::Disarm { node } => self.disarm(*node, at),
            Command::Exempt { node, absent } => self.exempt(*node, absent, at),
            Command::RevokeExemption { node } => self.revoke_exemption(*node),
            Command::EndExemption { by, serial } => self.end_exemption(*by, *serial, at),
            Command::SetHa(settings) => self.set_ha(*settings),
            Command::Note(what) => Ok(self.note(what, at)),
            Command::Observe(report) => self.observe(report, at),
            Command::Alerts(change) => self.change_alerts(change, at),
            Command::Backups(change) => self.change_backups(change, at),
            Command::Standby { instance, change } => self.change_standby(*instance, change, at),
            Command::Drill(change) => self.change_drills(change, at),
            Command::Acme(change) => self.change_acme(change, at),
            Command::Placement(change) => self.change_placement(change),
            Command::Project(change) => self.change_projects(change, at),
            Command::RecordProblems(changes) => self.record_problems(changes, at),

            Command::ChangeUser { user, change, by } => self.change_user(user, change, by, at),
            Command::ChangeUserGroup { group, change, by } => self.change_user_group(group, change, by, at),
            Command::ChangeDirectory { directory, change, by } => self.change_directory(directory, change, by, at),
            Command::ExpireAccess => {
                std::sync::Arc::make_mut(&mut self.accounts).expired_until = at;
                Ok(Applied::Done)
            }

            Command::AddGroup { id, group } => self.add_group(*id, group, at),
            Command::ModifyGroup { group, change } => self.modify_group(*group, change, at),
            Command::RemoveGroup { group } => self.remove_group(*group),
            Command::AddNetwork { id, network } => self.add_network(*id, network, at),
            Command::ModifyNetwork { network, change } => self.modify_network(*network, change, at),
            Command::RemoveNetwork { network } => self.remove_network(*network),
            Command::SetService { name, service } => self.set_service(name, service.as_deref()),
            Command::Firewall(change) => self.change_firewall(change),
            Command::MoveGateway { to } => self.move_gateway(*to),

            Command::AddImage { name, image } => self.add_image(name, image, at),
            Command::RemoveImage { name } => self.remove_image(name),
            Command::Pool(change) => self.change_pools(change),
            Command::Ceph(report) => self.report_ceph(report),

            Command::AddInstance(instance) => self.add_instance(instance, at),
            Command::ModifyInstance { instance, change } => self.modify_instance(*instance, change, at),
            Command::SetPrivateOsParams { scope, changes } => self.set_private_os_params(scope, changes),
            Command::SetCloudInit { instance, settings } => self.set_cloud_init(*instance, settings.as_deref()),
            Command::RemoveInstance { instance } => self.remove_instance(*instance, at),
            Command::TransferDisks { from, to } => self.transfer_disks(*from, *to, at),
            Command::Own { instance, node } => self.own(*instance, *node, at),
            Command::Disown { instance, run, want } => self.disown(*instance, *run, *want, at),

            Command::Takeover { instance, to, reason } => Ok(self.takeover(*instance, *to, reason, at)),

            Command::Outdate { disk, by, epoch, ver, replicas } => {
                self.outdate(Primary { disk: *disk, by: *by, epoch: *epoch, ver: *ver }, replicas, at)
            }
            Command::InSync { disk, by, epoch, ver, replica, generation } => {
                self.in_sync(Primary { disk: *disk, by: *by, epoch: *epoch, ver: *ver }, *replica, *generation, at)
            }
            Command::Solo { disk, by, epoch, ver, replicas } => {
                self.solo(Primary { disk: *disk, by: *by, epoch: *epoch, ver: *ver }, replicas, at)
            }
            Command::Prepare { instance, migration, to } => self.prepare(*instance, *migration, *to),
            Command::Handover { migration } => self.handover(*migration, at),
            Command::Cancel { migration } => self.cancel(*migration),
            Command::StandBy { instance, to } => Ok(self.stand_by(*instance, *to)),
            Command::Ft(report) => self.report_ft(report, at),
            Command::StandDown { instance } => self.stand_down(*instance),
            Command::Reunite { instance } => self.reunite(*instance, at),
            Command::AddReplica { disk, ver, replica, node, slot } => {
                self.add_replica(*disk, *ver, *replica, *node, *slot)
            }
            Command::RemoveReplica { disk, ver, replica } => self.remove_replica(*disk, *ver, *replica, at),
            Command::Grow { disk, ver, size_mib } => self.grow(*disk, *ver, *size_mib),
            Command::Compared { disk, differing } => self.compared(*disk, *differing, at),
            Command::Snapshot(change) => self.change_snapshots(change, at),
            Command::ReportCut(report) => self.report_cut(report, at),
            Command::Force { instance, node, bases, asserted_off } => {
                self.force(*instance, *node, bases, *asserted_off, at)
            }

            Command::SubmitJob(job) => self.submit_job(job, at),
            Command::RecordJob { job, changes } => self.record_job(*job, changes, before, at),
            Command::CancelJob { job } => self.cancel_job(*job, at),
            Command::KillJob { job } => self.kill_job(*job, at),
            Command::ArchiveJob { job } => self.archive_job(*job),
            Command::SetPriority { job, priority } => self.set_priority(*job, *priority),
            Command::SetFilter { id, filter } => Ok(self.set_filter(*id, filter)),
            Command::DropFilter { id } => self.drop_filter(*id),
            Command::SetLevel { level, stamped } => self.set_level(*level, stamped, at),
            Command::PauseWatcher(until) => {
                self.watcher_pause = *until;
                self.watcher_paused_at = (until.is_some() && self.level >= crate::replay::CLOCK_STEPS).then_some(at);
                Ok(Applied::Done)
            }
        }
    }

    /// Checks the proposal's incarnation and, where the command requires it, its master term.
    fn admit(&self, proposal: &Proposal, command: &Command) -> Result<(), Rejection> {
        match command {
            Command::Init { .. } if self.cluster.is_none() => return Ok(()),
            Command::Init { .. } => return Err(Rejection::AlreadyInitialised),
            Command::ForceRecovery { .. } => return Ok(()),
            _ if self.cluster.is_none() => return Err(Rejection::NoCluster),
            _ => {}
        }
        if proposal.incarnation != self.incarnation {
            return Err(Rejection::Incarnation { now: self.incarnation.n, then: proposal.incarnation.n });
        }
        // Nodes propose these themselves, even without a master. Their generation, epoch and version authorize them.
        let needs_master = !matches!(
            command,
            Command::BeginMasterTerm { .. }
                | Command::JoinNode { .. }
                | Command::NodeStopping { .. }
                | Command::NodeLeft { .. }
                | Command::Outdate { .. }
                | Command::InSync { .. }
                | Command::Solo { .. }
                | Command::ReportCut(_)
                | Command::ReportReplicas(_)
                | Command::Observe(_)
                | Command::Ft(_)
                | Command::Ceph(_)
        );
        let now = self.master_term.map_or(0, |master_term| master_term.term);
        if needs_master && proposal.master_term != Some(now) {
            return Err(Rejection::StaleTerm { now, then: proposal.master_term.unwrap_or(0) });
        }
        Ok(())
    }
}

/// Updates an object's serial number and modification time.
fn touch(serial_no: &mut u64, mtime: &mut Timestamp, at: Timestamp) {
    *serial_no += 1;
    *mtime = at;
}

fn unknown(kind: &str, name: impl std::fmt::Display) -> Rejection {
    Rejection::Unknown { kind: kind.to_owned(), name: name.to_string() }
}

fn exists(kind: &str, name: impl std::fmt::Display) -> Rejection {
    Rejection::Exists { kind: kind.to_owned(), name: name.to_string() }
}
