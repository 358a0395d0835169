//! The operations: what each opcode does, as steps that can be resumed.

mod backup;
mod cluster;
mod common;
pub(crate) mod confirmation;
mod disk;
mod drives;
mod dry_run;
mod export;
mod group;
mod image;
mod instance;
mod names;
mod network;
pub(crate) mod node;
mod plan;
mod pool;
pub mod preview;
pub(crate) mod project;
pub mod protection;
mod snapshot;

pub use self::backup::inventory::warnings as backup_warnings;
pub use self::backup::repository::{Selection as BackupSelection, describe as describe_backup};
pub(crate) use self::backup::retrieval::recipient as backup_recipient;
pub use self::backup::tally::Census as BackupCensus;
pub use self::cluster::drill::{REMOVAL_TIMEOUT, canary_removal};
pub use self::cluster::paths::in_use as paths_in_use;
pub use self::cluster::shutdown::{by_priority, evacuations};
pub use self::cluster::verify::inspect;
pub(crate) use self::common::host_disks::has_obtained;
pub use self::common::mirrors::nodes_of;
pub use self::common::private::check_submitted;
pub use self::common::spec::spec;
pub use self::confirmation::{bind, bound_instance};
pub use self::disk::replicas::expand_opcode;
pub use self::image::{conceal_urls, separate_credentials};
pub use self::instance::create::planned;
pub use self::instance::migrate::unsettled;
pub use self::instance::nics::resolve_automatic_addresses;
pub use self::instance::{current_run, omitted, stop_call, stop_margin};
pub use self::names::resolve_names;
pub use self::node::encrypted_join_token;
pub use self::plan::config_plan;

use model::{Command, NodeId, Proposal, Rejection, State};
use protocol::op::reply_of;
use protocol::{ErrorCode, Failure, Opcode, op};
use serde::Serialize;
use serde_json::{Value, json};

use crate::context::{Context, Halt};
use crate::locks::{Lock, LockSet, Mode};

/// Returns the locks that an opcode needs in the given state. [`crate::guests`] adds those of the guests.
pub fn locks(opcode: &Opcode, state: &State) -> LockSet {
    let mut wants = LockSet::from([(Lock::Cluster, Mode::Shared)]);
    wants.extend(image::locks(opcode, state));
    let node = |name: &str| state.node_by_name(name).map(|(id, _)| Lock::Node(id));
    let instance = |name: &str| Lock::Instance(name.to_owned());
    // Lock all nodes of an instance, so that none is removed from the cluster meanwhile.
    let instance_nodes = |name: &str| -> LockSet {
        let nodes = state.instance_by_name(name).into_iter().flat_map(common::mirrors::nodes_of);
        nodes.map(|id| (Lock::Node(id), Mode::Shared)).collect()
    };
    // An instance, its nodes, and the nodes that get new replicas or disks.
    let with_nodes = |name: &str, new: &[String]| -> LockSet {
        let new = new.iter().filter_map(|name| node(name)).map(|lock| (lock, Mode::Shared));
        instance_nodes(name).into_iter().chain(new).chain([(instance(name), Mode::Exclusive)]).collect()
    };
    match opcode {
        // No job may be creating a disk in the old directory.
        Opcode::ClusterSetParams(op) if op.file_storage_dir.is_some() || op.shared_file_storage_dir.is_some() => {
            wants.insert(Lock::Cluster, Mode::Exclusive);
        }
        // No node is to join or return with a certificate of the old CA meanwhile.
        Opcode::ClusterRenewCrypto(op) if op.cluster_certificate || op.cluster_key => {
            wants.insert(Lock::Cluster, Mode::Exclusive);
        }
        Opcode::ClusterVerify(_)
        | Opcode::ClusterVerifyConfig(_)
        | Opcode::ClusterVerifyGroup(_)
        | Opcode::ClusterSetParams(_)
        | Opcode::ClusterSetAllowedPaths(_)
        | Opcode::ClusterScheduleDrill(_)
        | Opcode::ClusterSetRule(_)
        | Opcode::ClusterRemoveRule(_)
        | Opcode::ClusterScheduleBalance(_)
        | Opcode::ClusterRedistConf(_)
        | Opcode::ClusterRenewCrypto(_)
        | Opcode::InstanceMultiAlloc(_)
        | Opcode::ClusterRunCommand(_)
        | Opcode::ClusterCopyFile(_)
        | Opcode::NodeQueryStorage(_)
        | Opcode::BackupPrepare(_)
        | Opcode::NodeQueryVols(_)
        | Opcode::InstanceQueryData(_)
        | Opcode::QueueSetDrainFlag(_)
        | Opcode::QueueChangePriority(_)
        | Opcode::QueueReplaceFilter(_)
        | Opcode::QueueDeleteFilter(_)
        | Opcode::WatcherSetPause(_) => {}
        // A frozen guest must not wait for another job.
        Opcode::InstanceThaw(_) => {}
        // Each change of tags is one command.
        Opcode::TagsGet(_) | Opcode::TagsSearch(_) | Opcode::TagsSet(_) | Opcode::TagsDel(_) => {}
        Opcode::ClusterRename(_) => {
            wants.insert(Lock::Cluster, Mode::Exclusive);
        }
        // It may wait for name servers for many minutes, and changes nothing that another job uses.
        Opcode::CertificateRenew(_) => wants = LockSet::from([(Lock::Certificate, Mode::Exclusive)]),
        Opcode::ClusterDrill(_) => {
            wants.insert(instance(model::drill::CANARY_NAME), Mode::Exclusive);
        }
        // It waits for the jobs that it submits, which must not queue behind a job that waits for a lock of this one.
        Opcode::ClusterUpgrade(_) => wants.clear(),
        // The power may be about to fail, so wait for no other job.
        Opcode::ClusterShutdown(_) => wants.clear(),
        Opcode::NodeMaintenance(op::NodeMaintenance { node_name, .. })
        | Opcode::NodePowercycle(op::NodePowercycle { node_name, .. })
        | Opcode::NodeModifyStorage(op::NodeModifyStorage { node_name, .. })
        | Opcode::RepairNodeStorage(op::RepairNodeStorage { node_name, .. })
        | Opcode::NodeMigrate(op::NodeMigrate { node_name, .. })
        | Opcode::NodeEvacuate(op::NodeEvacuate { node_name, .. })
        | Opcode::NodeRemoveOrphans(op::NodeRemoveOrphans { node_name }) => {
            wants.extend(node(node_name).map(|lock| (lock, Mode::Shared)));
        }
        Opcode::OobCommand(op) => {
            wants.extend(op.node_names.iter().filter_map(|name| node(name)).map(|lock| (lock, Mode::Shared)));
        }
        Opcode::RestrictedCommand(op) => {
            let named = op.nodes.iter().filter(|_| op.use_locking).filter_map(|name| node(name));
            wants.extend(named.map(|lock| (lock, Mode::Exclusive)));
        }
        Opcode::GroupAdd(op::GroupAdd { group_name, .. })
        | Opcode::GroupSetParams(op::GroupSetParams { group_name, .. })
        | Opcode::GroupRemove(op::GroupRemove { group_name })
        | Opcode::GroupAssignNodes(op::GroupAssignNodes { group_name, .. }) => {
            wants.insert(Lock::Group(group_name.clone()), Mode::Exclusive);
        }
        Opcode::GroupEvacuate(op) => {
            wants.insert(Lock::Group(op.group_name.clone()), Mode::Shared);
        }
        Opcode::GroupRename(op) => {
            wants.extend([&op.group_name, &op.new_name].map(|name| (Lock::Group(name.clone()), Mode::Exclusive)));
        }
        Opcode::NetworkAdd(op::NetworkAdd { network_name, .. })
        | Opcode::NetworkSetParams(op::NetworkSetParams { network_name, .. })
        | Opcode::NetworkRemove(op::NetworkRemove { network_name })
        | Opcode::NetworkConnect(op::NetworkConnect { network_name, .. })
        | Opcode::NetworkDisconnect(op::NetworkDisconnect { network_name, .. }) => {
            wants.insert(Lock::Network(network_name.clone()), Mode::Exclusive);
        }
        Opcode::ServiceAdd(op::ServiceAdd { service_name, .. })
        | Opcode::ServiceSetParams(op::ServiceSetParams { service_name, .. })
        | Opcode::ServiceRemove(op::ServiceRemove { service_name }) => {
            wants.insert(Lock::Service(service_name.clone()), Mode::Exclusive);
        }
        Opcode::FirewallAdd(op::FirewallAdd { set_name, .. })
        | Opcode::FirewallRemove(op::FirewallRemove { set_name, .. }) => {
            wants.insert(Lock::RuleSet(set_name.clone()), Mode::Exclusive);
        }
        Opcode::FirewallSetParams(op) => {
            wants.insert(Lock::RuleSet(op.set_name.clone()), Mode::Exclusive);
        }
        Opcode::PoolAdd(_) | Opcode::PoolSetParams(_) | Opcode::PoolRemove(_) | Opcode::PoolRebuild(_) => {
            wants.insert(Lock::Pools, Mode::Exclusive);
        }
        // Two jobs must not both find a drive free.
        Opcode::DriveFormat(op::DriveFormat { node_name, .. })
        | Opcode::DriveReplace(op::DriveReplace { node_name, .. }) => {
            wants.insert(Lock::Pools, Mode::Exclusive);
            wants.extend(node(node_name).map(|lock| (lock, Mode::Shared)));
        }
        Opcode::ImageAdd(op::ImageAdd { image_name, .. }) | Opcode::ImageRemove(op::ImageRemove { image_name }) => {
            wants.insert(Lock::Image(image_name.clone()), Mode::Exclusive);
        }
        Opcode::NetworkRename(op) => {
            wants.extend([&op.network_name, &op.new_name].map(|name| (Lock::Network(name.clone()), Mode::Exclusive)));
        }
        Opcode::InstanceRename(op) => {
            wants.insert(instance(&op.instance_name), Mode::Exclusive);
            wants.insert(instance(&op.new_name), Mode::Exclusive);
            wants.extend(instance_nodes(&op.instance_name));
        }
        Opcode::InstanceRecreateDisks(op) => wants.extend(with_nodes(&op.instance_name, &op.nodes)),
        Opcode::InstanceReplaceDisks(op) => wants.extend(with_nodes(&op.instance_name, op.remote_node.as_slice())),
        Opcode::BackupExport(op) if export::online::is_requested(op) => wants.extend(export::online::locks(op)),
        Opcode::BackupExport(op) => {
            wants.extend(with_nodes(&op.instance_name, std::slice::from_ref(&op.target_node)));
            wants.insert(Lock::Export(op.instance_name.clone()), Mode::Exclusive);
        }
        Opcode::InstanceAddReplica(op::InstanceReplica { instance_name: name, node_name: target, .. })
        | Opcode::InstanceMove(op::InstanceMove { instance_name: name, target_node: target, .. }) => {
            wants.extend(with_nodes(name, std::slice::from_ref(target)));
        }
        // Like a takeover, it relies on the checks of the state machine for everything but the guest.
        Opcode::InstanceRestart(op) => {
            wants = LockSet::from([(Lock::Guest(op.instance_name.clone()), Mode::Exclusive)]);
        }
        // These take hours, for which a job that needs the cluster's lock would have to wait.
        Opcode::BackupRun(op) => wants = snapshot::capture::locks(&op.instance_name),
        Opcode::BackupVerify(_) | Opcode::BackupForget(_) | Opcode::BackupPrune(_) => wants.clear(),
        Opcode::BackupRestoreConfig(_) => {}
        // They wait for the jobs that they submit, like an upgrade.
        Opcode::BackupRestoreSite(_) | Opcode::StandbyFollow(_) => wants.clear(),
        Opcode::StandbyUnfollow(_) => {}
        Opcode::BackupMount(_) | Opcode::BackupUnmount(_) => wants.clear(),
        Opcode::BackupAttach(op) => wants.extend(with_nodes(&backup::retrieval::recipient(state, op), &[])),
        Opcode::BackupDetach(op) => wants.extend(with_nodes(&op.instance_name, &[])),
        Opcode::BackupFinishRestore(op::BackupFinishRestore { instance_name: name, .. })
        | Opcode::BackupCancelRestore(op::BackupCancelRestore { instance_name: name }) => {
            wants.extend(with_nodes(name, &[]));
        }
        Opcode::ImageInspect(_) | Opcode::ImagePlanImport(_) => {}
        Opcode::InstanceTestBoot(op) => wants.extend(instance::boot_test::locks(op, state)),
        Opcode::BackupVerifyBoot(op) => {
            wants.extend(with_nodes(&backup::boot_test::temporary_name(&op.instance_name), &[]))
        }
        Opcode::BackupRestore(op) => {
            let nodes: Vec<String> = op.pnode.iter().chain(&op.snode).cloned().collect();
            wants.extend(with_nodes(op.new_name.as_ref().unwrap_or(&op.instance_name), &nodes));
        }
        Opcode::StandbyAdd(_)
        | Opcode::StandbyUpdate(_)
        | Opcode::StandbyTest(_)
        | Opcode::StandbyPromote(_)
        | Opcode::StandbyHandover(_) => {
            for name in opcode.standby_names() {
                // A backup or a clone that is in progress holds only the capture's lock.
                wants.extend(with_nodes(name, &[]).into_iter().chain(snapshot::capture::locks(name)));
            }
        }
        // Excludes a concurrent export.
        Opcode::BackupRemove(op) => {
            wants.insert(instance(&op.instance_name), Mode::Exclusive);
            wants.insert(Lock::Export(op.instance_name.clone()), Mode::Exclusive);
        }
        // It only submits other jobs.
        Opcode::InstanceChangeGroup(op) => {
            wants.insert(instance(&op.instance_name), Mode::Shared);
        }
        Opcode::NodeAdd(op) => {
            wants.insert(Lock::NodeName(op.node_name.clone()), Mode::Exclusive);
        }
        // Lock the name too: a node that is still being added already has an ID.
        Opcode::NodeSetParams(op) => {
            wants.insert(Lock::NodeName(op.node_name.clone()), Mode::Exclusive);
            wants.extend(node(&op.node_name).map(|lock| (lock, self::node::lock_mode(state, op))));
        }
        Opcode::NodeRemove(op::NodeRemove { node_name }) => {
            wants.insert(Lock::NodeName(node_name.clone()), Mode::Exclusive);
            wants.extend(node(node_name).map(|lock| (lock, Mode::Exclusive)));
        }
        Opcode::InstanceCreate(op) => {
            wants.insert(instance(&op.instance_name), Mode::Exclusive);
            let nodes = [op.pnode.as_deref(), op.snode.as_deref()];
            wants.extend(nodes.into_iter().flatten().filter_map(node).map(|lock| (lock, Mode::Shared)));
        }
        Opcode::InstanceStartup(op::InstanceStartup { instance_name: name, .. })
        | Opcode::InstanceShutdown(op::InstanceShutdown { instance_name: name, .. })
        | Opcode::InstanceReboot(op::InstanceReboot { instance_name: name, .. })
        | Opcode::InstanceFreeze(op::InstanceFreeze { instance_name: name, .. })
        | Opcode::InstanceRemove(op::InstanceRemove { instance_name: name, .. })
        | Opcode::InstanceMigrate(op::InstanceMigrate { instance_name: name, .. })
        | Opcode::InstanceFailover(op::InstanceFailover { instance_name: name, .. })
        | Opcode::InstanceEvacuate(op::InstanceEvacuate { instance_name: name, .. })
        | Opcode::InstanceReturn(op::InstanceReturn { instance_name: name, .. })
        | Opcode::InstanceReinstall(op::InstanceReinstall { instance_name: name, .. })
        | Opcode::InstanceRemoveReplica(op::InstanceReplica { instance_name: name, .. })
        | Opcode::InstanceMoveDisk(op::InstanceMoveDisk { instance_name: name, .. })
        | Opcode::InstanceGrowDisk(op::InstanceGrowDisk { instance_name: name, .. })
        | Opcode::InstanceActivateDisks(op::InstanceActivateDisks { instance_name: name, .. })
        | Opcode::InstanceDeactivateDisks(op::InstanceDeactivateDisks { instance_name: name, .. }) => {
            wants.extend(with_nodes(name, &[]));
        }
        Opcode::SnapshotCreate(op::SnapshotCreate { instance_name: name, .. })
        | Opcode::SnapshotRemove(op::SnapshotRemove { instance_name: name, .. })
        | Opcode::SnapshotRollback(op::SnapshotRollback { instance_name: name, .. })
        | Opcode::SnapshotAbortRollback(op::SnapshotAbortRollback { instance_name: name })
        | Opcode::SnapshotRemoveBaseline(op::SnapshotRemoveBaseline { instance_name: name, .. }) => {
            wants.extend(with_nodes(name, &[]));
        }
        Opcode::SnapshotQueryExports(_) => {}
        Opcode::InstanceClone(op) => wants.extend(snapshot::clone::locks(op, state)),
        Opcode::ProjectCreateInstance(op) => wants.extend(snapshot::clone::locks(&project::cloning(op), state)),
        // They wait for the jobs that they submit.
        Opcode::InstanceCloneMany(_) | Opcode::ProjectReset(_) | Opcode::ProjectRemove(_) => wants.clear(),
        // The lock of its own network stands for the project.
        Opcode::ProjectAdd(op) | Opcode::ProjectSetParams(op) => {
            let own = model::project::own_name(&op.project_name);
            wants.extend([Lock::Network(own.clone()), Lock::RuleSet(own)].map(|lock| (lock, Mode::Exclusive)));
        }
        Opcode::ProjectAssign(op) => {
            wants.insert(instance(&op.instance_name), Mode::Exclusive);
        }
        Opcode::InstanceVerifyDisks(op) => {
            let found = state.instance_by_name(&op.instance_name);
            // Online verification needs no lock.
            if found.is_none_or(|found| instance::current_run(state, found).is_none()) {
                wants.extend(with_nodes(&op.instance_name, &[]));
            }
        }
        Opcode::InstanceSetParams(op) => {
            wants.insert(instance(&op.instance_name), Mode::Exclusive);
            let may_add_state_disk = model::FIRMWARE_PARAMS.iter().any(|name| op.hvparams.contains_key(*name));
            if op.disk_template.is_some() || !op.disks.is_empty() || may_add_state_disk {
                wants.extend(instance_nodes(&op.instance_name));
                wants.extend(op.remote_node.as_deref().and_then(node).map(|lock| (lock, Mode::Shared)));
            }
        }
        Opcode::TestDelay(op) if op.no_locks => {}
        Opcode::TestDelay(op) => {
            wants.extend(op.on_nodes.iter().filter_map(|name| node(name)).map(|lock| (lock, Mode::Exclusive)));
        }
    }
    wants
}

/// Makes each arm of a match over the opcodes return the reply type of its row, and turns that into the job's result.
macro_rules! with_replies {
    (match $opcode:ident { $(Opcode::$variant:ident($op:pat) => $outcome:expr,)* }) => {
        match $opcode { $(Opcode::$variant($op) => to_result::<reply_of::$variant>($outcome),)* }
    };
}

fn to_result<Reply: Serialize>(outcome: Result<Reply, Halt>) -> Result<Value, Halt> {
    outcome.map(|reply| json!(reply))
}

pub async fn execute(ctx: &Context, opcode: Opcode) -> Result<Value, Halt> {
    check_access(ctx, &opcode)?;
    cluster::paths::check(ctx, &opcode).await?;
    backup::standby::restrictions::check(ctx, &opcode)?;
    instance::deletion_protection::check(ctx, &opcode)?;
    backup::restore::restrictions::check(ctx, &opcode).await?;
    with_replies!(match opcode {
        Opcode::ClusterVerify(op) => cluster::verify::submit(ctx, op).await,
        Opcode::ClusterVerifyConfig(op) => cluster::verify::config(ctx, op).await,
        Opcode::ClusterVerifyGroup(op) => cluster::verify::group(ctx, op).await,
        Opcode::ClusterSetParams(op) => cluster::set_params(ctx, *op).await,
        Opcode::ClusterSetAllowedPaths(op) => cluster::paths::set(ctx, op).await,
        Opcode::ClusterRedistConf(_) => cluster::redistribute(ctx).await,
        Opcode::ClusterDrill(op) => Box::pin(cluster::drill::drill(ctx, op)).await,
        Opcode::ClusterUpgrade(op) => Box::pin(cluster::upgrade::run(ctx, op)).await,
        Opcode::ClusterScheduleDrill(op) => cluster::drill::schedule(ctx, op).await,
        Opcode::ClusterSetRule(op) => cluster::rules::set(ctx, op).await,
        Opcode::ClusterRemoveRule(op) => cluster::rules::remove(ctx, op).await,
        Opcode::ClusterScheduleBalance(op) => cluster::rules::schedule(ctx, op).await,
        Opcode::NodeAdd(op) => node::add(ctx, op).await,
        Opcode::NodeSetParams(op) => node::set_params(ctx, op).await,
        Opcode::NodeRemove(op) => node::remove(ctx, &op.node_name).await,
        Opcode::InstanceCreate(op) => instance::create::create(ctx, *op).await,
        Opcode::InstanceStartup(op) => instance::startup(ctx, op).await,
        Opcode::InstanceShutdown(op) => instance::shutdown(ctx, op).await,
        Opcode::InstanceReboot(op) => instance::reboot(ctx, op).await,
        Opcode::InstanceFreeze(op) => instance::freeze::freeze(ctx, op).await,
        Opcode::InstanceThaw(op) => instance::freeze::thaw(ctx, op).await,
        Opcode::InstanceClone(op) => Box::pin(snapshot::clone::clone(ctx, op)).await,
        Opcode::InstanceCloneMany(op) => Box::pin(project::class::clone_many(ctx, op)).await,
        Opcode::ProjectAdd(op) => Box::pin(project::settings::add(ctx, *op)).await,
        Opcode::ProjectSetParams(op) => project::settings::set_params(ctx, *op).await,
        Opcode::ProjectRemove(op) => Box::pin(project::class::remove(ctx, op)).await,
        Opcode::ProjectReset(op) => Box::pin(project::class::reset(ctx, op)).await,
        Opcode::ProjectAssign(op) => project::assign(ctx, op).await,
        Opcode::ProjectCreateInstance(op) => Box::pin(project::create_instance(ctx, op)).await,
        Opcode::SnapshotCreate(op) => snapshot::create(ctx, op).await,
        Opcode::SnapshotRemove(op) => snapshot::remove(ctx, op).await,
        Opcode::SnapshotRollback(op) => snapshot::rollback::rollback(ctx, op).await,
        Opcode::SnapshotAbortRollback(op) => snapshot::rollback::abort(ctx, op).await,
        Opcode::SnapshotRemoveBaseline(op) => snapshot::remove_baseline(ctx, op).await,
        Opcode::SnapshotQueryExports(op) => snapshot::exports(ctx, op).await,
        Opcode::InstanceRemove(op) => instance::remove(ctx, op).await,
        Opcode::InstanceSetParams(op) => instance::modify::set_params(ctx, *op).await,
        Opcode::InstanceMigrate(op) => instance::migrate::migrate(ctx, op).await,
        Opcode::InstanceFailover(op) => instance::failover::failover(ctx, op).await,
        Opcode::InstanceRestart(op) => instance::restart::restart(ctx, op).await,
        Opcode::InstanceReplaceDisks(op) => disk::replicas::replace(ctx, op).await,
        Opcode::InstanceAddReplica(op) => disk::replicas::add(ctx, op).await,
        Opcode::InstanceRemoveReplica(op) => disk::replicas::remove(ctx, op).await,
        Opcode::InstanceGrowDisk(op) => disk::grow(ctx, op).await,
        Opcode::InstanceActivateDisks(op) => disk::activate(ctx, op).await,
        Opcode::InstanceDeactivateDisks(op) => disk::deactivate(ctx, op).await,
        Opcode::InstanceVerifyDisks(op) => disk::compare::verify(ctx, op).await,
        Opcode::NodeMigrate(op) => node::evacuate::migrate(ctx, op).await,
        Opcode::NodeEvacuate(op) => node::evacuate::evacuate(ctx, op).await,
        Opcode::NodeMaintenance(op) => node::maintenance::switch(ctx, op).await,
        Opcode::InstanceEvacuate(op) => cluster::shutdown::evacuate(ctx, op).await,
        Opcode::InstanceReturn(op) => node::maintenance::return_instance(ctx, op).await,
        Opcode::ClusterShutdown(op) => cluster::shutdown::cluster(ctx, op).await,
        Opcode::NodeRemoveOrphans(op) => node::orphans::remove(ctx, &op.node_name).await,
        Opcode::ClusterRename(op) => cluster::rename(ctx, op).await,
        Opcode::ClusterRenewCrypto(op) => cluster::crypto::renew(ctx, op).await,
        Opcode::CertificateRenew(_) => cluster::certificate::renew(ctx).await,
        Opcode::ClusterRunCommand(op) => cluster::remote::command(ctx, op).await,
        Opcode::ClusterCopyFile(op) => cluster::remote::copy(ctx, op).await,
        Opcode::NodeQueryStorage(op) => node::storage::storage(ctx, op).await,
        Opcode::InstanceQueryData(op) => instance::describe::instances(ctx, op).await,
        Opcode::NodeModifyStorage(op) => node::storage::modify(ctx, op).await,
        Opcode::RepairNodeStorage(op) => node::storage::repair(ctx, op).await,
        Opcode::BackupPrepare(op) => Ok(instance::find(&ctx.state(), &op.instance_name).map(drop)?),
        Opcode::NodeQueryVols(op) => node::storage::volumes(ctx, op).await,
        Opcode::RestrictedCommand(op) => cluster::remote::restricted(ctx, op).await,
        Opcode::NodePowercycle(op) => node::power::powercycle(ctx, op).await,
        Opcode::OobCommand(op) => node::power::oob(ctx, op).await,
        Opcode::GroupAdd(op) => group::add(ctx, op).await,
        Opcode::GroupSetParams(op) => group::set_params(ctx, op).await,
        Opcode::GroupRemove(op) => group::remove(ctx, &op.group_name).await,
        Opcode::GroupRename(op) => group::rename(ctx, op).await,
        Opcode::GroupAssignNodes(op) => group::assign_nodes(ctx, op).await,
        Opcode::GroupEvacuate(op) => group::change_group::evacuate(ctx, op).await,
        Opcode::NetworkAdd(op) => network::add(ctx, op).await,
        Opcode::NetworkSetParams(op) => network::set_params(ctx, op).await,
        Opcode::NetworkRemove(op) => network::remove(ctx, &op.network_name).await,
        Opcode::NetworkRename(op) => network::rename(ctx, op).await,
        Opcode::NetworkConnect(op) => network::connect(ctx, op).await,
        Opcode::NetworkDisconnect(op) => network::disconnect(ctx, op).await,
        Opcode::ServiceAdd(op) => network::service::add(ctx, op).await,
        Opcode::ServiceSetParams(op) => network::service::set_params(ctx, op).await,
        Opcode::ServiceRemove(op) => network::service::remove(ctx, op).await,
        Opcode::FirewallAdd(op) => network::firewall::add(ctx, op).await,
        Opcode::FirewallSetParams(op) => network::firewall::set_params(ctx, *op).await,
        Opcode::FirewallRemove(op) => network::firewall::remove(ctx, op).await,
        Opcode::PoolAdd(op) => pool::add(ctx, op).await,
        Opcode::PoolSetParams(op) => pool::modify(ctx, op).await,
        Opcode::PoolRemove(op) => pool::remove(ctx, op).await,
        Opcode::PoolRebuild(op) => pool::rebuild::run(ctx, op).await,
        Opcode::DriveFormat(op) => Box::pin(drives::format(ctx, op)).await,
        Opcode::DriveReplace(op) => Box::pin(drives::replace(ctx, op)).await,
        Opcode::InstanceMoveDisk(op) => pool::move_disk::run(ctx, op).await,
        Opcode::BackupExport(op) => Box::pin(export::export(ctx, op)).await,
        Opcode::ImagePlanImport(op) => Box::pin(image::import::plan(ctx, op)).await,
        Opcode::ImageInspect(op) => Box::pin(image::guest::inspect(ctx, op)).await,
        Opcode::InstanceTestBoot(op) => Box::pin(instance::boot_test::run(ctx, op)).await,
        Opcode::ImageAdd(op) => image::add(ctx, op).await,
        Opcode::ImageRemove(op) => image::remove(ctx, op).await,
        Opcode::BackupRemove(op) => export::remove(ctx, op).await,
        Opcode::BackupRun(op) => Box::pin(backup::run::run(ctx, op)).await,
        Opcode::BackupRestore(op) => Box::pin(backup::restore::restore(ctx, op)).await,
        Opcode::BackupFinishRestore(op) => Box::pin(backup::restore::fill::finish(ctx, op)).await,
        Opcode::BackupCancelRestore(op) => Box::pin(backup::restore::fill::cancel(ctx, op)).await,
        Opcode::BackupRestoreConfig(op) => Box::pin(backup::restore::config::restore(ctx, op)).await,
        Opcode::BackupRestoreSite(op) => Box::pin(backup::site::restore::run(ctx, op)).await,
        Opcode::BackupVerify(op) => backup::maintenance::verify(ctx, op).await,
        Opcode::BackupForget(op) => backup::forget::forget(ctx, op).await,
        Opcode::BackupPrune(op) => backup::maintenance::prune(ctx, op).await,
        Opcode::BackupVerifyBoot(op) => Box::pin(backup::boot_test::verify(ctx, op)).await,
        Opcode::BackupMount(op) => backup::retrieval::mount(ctx, op).await,
        Opcode::BackupUnmount(op) => backup::retrieval::unmount(ctx, op).await,
        Opcode::BackupAttach(op) => backup::retrieval::attach(ctx, op).await,
        Opcode::BackupDetach(op) => backup::retrieval::detach(ctx, op).await,
        Opcode::StandbyAdd(op) => Box::pin(backup::standby::add::run(ctx, op)).await,
        Opcode::StandbyFollow(op) => Box::pin(backup::site::follow::follow(ctx, op)).await,
        Opcode::StandbyUnfollow(op) => backup::site::follow::unfollow(ctx, op).await,
        Opcode::StandbyUpdate(op) => Box::pin(backup::standby::update::run(ctx, op)).await,
        Opcode::StandbyTest(op) => Box::pin(backup::standby::boot_test::run(ctx, op)).await,
        Opcode::StandbyPromote(op) => Box::pin(backup::standby::promote::run(ctx, op)).await,
        Opcode::StandbyHandover(op) => Box::pin(backup::standby::handover::run(ctx, op)).await,
        Opcode::InstanceMultiAlloc(op) => node::evacuate::create_all(ctx, op.instances).await,
        Opcode::InstanceRename(op) => instance::rename::rename(ctx, op).await,
        Opcode::InstanceReinstall(op) => instance::reinstall::reinstall(ctx, op).await,
        Opcode::InstanceRecreateDisks(op) => disk::recreate::recreate(ctx, op).await,
        Opcode::InstanceMove(op) => Box::pin(instance::relocate::relocate(ctx, op)).await,
        Opcode::InstanceChangeGroup(op) => group::change_group::change(ctx, op).await,
        Opcode::QueueSetDrainFlag(op) => cluster::queue::drain(ctx, op.drain_flag).await,
        Opcode::QueueChangePriority(op) => cluster::queue::change_priority(ctx, op).await,
        Opcode::QueueReplaceFilter(op) => cluster::queue::replace_filter(ctx, op).await,
        Opcode::QueueDeleteFilter(op) => cluster::queue::delete_filter(ctx, op.uuid).await,
        Opcode::WatcherSetPause(op) => cluster::queue::pause_watcher(ctx, op).await,
        Opcode::TagsGet(op) => cluster::tags::get(ctx, &op),
        Opcode::TagsSearch(op) => cluster::tags::search(ctx, &op),
        Opcode::TagsSet(op) => cluster::tags::set(ctx, op).await,
        Opcode::TagsDel(op) => cluster::tags::delete(ctx, op).await,
        Opcode::TestDelay(op) => cluster::delay::delay(ctx, op).await,
    })
}

/// Refuses other users what only root may do. The roles of the remote API are checked before a job is submitted.
fn check_access(ctx: &Context, opcode: &Opcode) -> Result<(), Failure> {
    // As in release 0.8.0, these are open to a daemon's own user: the only local one besides root who can submit jobs.
    if ctx.user().starts_with("uid:")
        && matches!(opcode, Opcode::ClusterRenewCrypto(_) | Opcode::RestrictedCommand(_) | Opcode::OobCommand(_))
    {
        return Ok(());
    }
    if matches!(opcode, Opcode::CertificateRenew(_)) && ctx.user() == model::SystemUser::Schedule.name() {
        return Ok(());
    }
    // Their routes are for owners, but a daemon's own user may submit them too.
    let is_for_owners = model::caller::remote_user(&ctx.user()).is_some()
        && matches!(opcode, Opcode::NodeAdd(_) | Opcode::NodeRemove(_) | Opcode::ClusterUpgrade(_));
    let reserved = if opcode.definition().access == op::Access::Root || is_for_owners {
        Some(opcode.id())
    } else {
        opcode.parameter_requiring(op::Access::Root)
    };
    if let Some(what) = reserved
        && !model::caller::has_root_rights(&ctx.user())
    {
        return Err(wrong_state(format!(
            "User '{}' may not use '{what}': only root on a node can, or an owner",
            ctx.user()
        )));
    }
    Ok(())
}

/// Looks up a node by its stored name.
pub fn find_node(state: &State, name: &str) -> Result<NodeId, Failure> {
    state.node_by_name(name).map(|(id, _)| id).ok_or_else(|| state.node_names().unknown(name).into())
}

/// Returns the state that would result from a command, without proposing it.
fn preview_command(ctx: &Context, state: &State, command: Command) -> Result<State, Rejection> {
    after_commands(state, ctx.now(), vec![command])
}

fn after_commands(state: &State, at: model::Timestamp, commands: Vec<Command>) -> Result<State, Rejection> {
    let master_term = state.master_term.map(|master_term| master_term.term);
    let proposal = Proposal { incarnation: state.incarnation, master_term, at, commands };
    let mut next = State::clone(state);
    next.apply(&proposal).map(|_| next)
}

/// Creates an error for an invalid request.
fn wrong_input(text: impl Into<String>) -> Failure {
    Failure::refused(ErrorCode::WrongInput, text)
}

/// Creates an error for a request that the object's state does not allow.
fn wrong_state(text: impl Into<String>) -> Failure {
    Failure::refused(ErrorCode::WrongState, text)
}
