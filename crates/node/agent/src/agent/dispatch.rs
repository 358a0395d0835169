//! Validates the master's RPCs against the state, and hands each to the part that executes it.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::{NodeId, State};
use protocol::Failure;
use protocol::agent::{Call, CallError, Facts, ImageTask, NodeRpc as _, Reply, calls};
use rpc::{Envelope, FaultKind, Lane};

use super::Agent;
use super::kill::is_abortable;
use crate::capture::{Begin, freeze_policy};
use crate::disks::{exports, physical_volumes};
use crate::drives::formatting;
use crate::host::{fencing, packages, paths, programs, remote};
use crate::hypervisors::run_name;
use crate::machines::cloud_init;
use crate::member::{AGENT_PATH, Member};
use crate::migration::SendRequest;
use crate::{drill, to_failure};

/// Timeout for the Raft log entry that assigns a run to arrive.
const RUN_ENTRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for catching up to a Raft log index. The caller gives up earlier.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

impl Agent {
    /// Sends an RPC to a node's agent under a master term. This node's own agent is called directly.
    pub async fn ask(
        self: &Arc<Self>,
        member: &Arc<Member>,
        node: NodeId,
        address: SocketAddr,
        mut request: Envelope<Call>,
        within: Duration,
    ) -> Result<Reply, CallError> {
        let allowed =
            member.state().require(request.payload.since(), format_args!("The call '{}'", request.payload.name()));
        allowed.map_err(|rejection| CallError::Failed(rejection.into()))?;
        if let Call::Fence { fence, .. } = &mut request.payload {
            if !member.state().trusts(node) {
                return Err(CallError::Failed(Failure::failed("a witness does not run fence agents")));
            }
            for value in fence.secrets_mut() {
                *value = member.decrypt(value).map_err(CallError::Failed)?;
            }
        }
        if let Some(user_data) = request.payload.user_data_mut() {
            user_data.0 = member.decrypt(&user_data.0).map_err(CallError::Failed)?;
        }
        if node == member.id {
            member.check_term(&request).map_err(|_| CallError::Deposed)?;
            return match tokio::time::timeout(within, self.execute_locally(member, request)).await {
                Ok(outcome) => outcome.map_err(CallError::Failed),
                Err(_) => Err(CallError::Unreachable(format!("no answer within {} s", within.as_secs()))),
            };
        }
        let answer: Result<Result<Reply, Failure>, rpc::CallError> =
            member.client.call_json(node.0, address, Lane::Control, AGENT_PATH, &request, within).await;
        match answer {
            Ok(outcome) => outcome.map_err(CallError::Failed),
            Err(rpc::CallError::Refused { fault, .. }) if fault.kind == FaultKind::Stale => Err(CallError::Deposed),
            Err(error) => Err(CallError::Unreachable(crate::chain(&error))),
        }
    }

    /// Executes a call of this node. Unless it is abortable, it outlives its caller as another node's RPC does: dropping
    /// it would release its locks while a process that it has started goes on.
    async fn execute_locally(
        self: &Arc<Self>,
        member: &Arc<Member>,
        request: Envelope<Call>,
    ) -> Result<Reply, Failure> {
        if is_abortable(&request.payload) {
            return self.execute_for_job(member, request.job, request.payload).await;
        }
        let (agent, member) = (Arc::clone(self), Arc::clone(member));
        tokio::spawn(async move { agent.execute(&member, request.payload).await }).await.map_err(to_failure)?
    }

    pub(super) async fn execute(&self, member: &Arc<Member>, call: Call) -> Result<Reply, Failure> {
        let (dir, name) = (member.config.fault_points.as_ref(), call.name());
        crate::fault::point(dir, || format!("node.{name}.before")).await;
        let outcome = self.dispatch(member, call).await;
        crate::fault::point(dir, || format!("node.{name}.after")).await;
        outcome
    }

    /// Erases the future's type. Otherwise the compiler proves every handler `Send` again for each caller of
    /// [`Self::ask`], which takes minutes.
    pub(super) fn dispatch<'a>(&'a self, member: &'a Arc<Member>, call: Call) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(self.handle_call(member, call))
    }

    async fn handle_call(&self, member: &Arc<Member>, call: Call) -> Result<Reply, Failure> {
        self.disks.ceph().wait_until_joined(member).await;
        check_run(member, &call).await?;
        may_release(member, &call).await?;
        if let Call::Start { spec, .. } | Call::Receive { spec, .. } | Call::StandBy { spec, .. } = &call {
            self.ft.remove_unused_standbys(member, spec.id).await?;
            self.guests.kill_stale_runs(member, &spec.name).await?;
            self.machines.reserve_backup_disks(&member.state());
        }
        let _suspension = self.ft.suspend_for(member, &call).await?;
        protocol::respond! {
            match call {
                Leave => {
                    // Durable before the response, because the RPC is not repeated.
                    member.state_dir.mark_removed().map_err(|error| Failure::failed(crate::chain(&error)))?;
                    member.request_leave();
                    Ok(())
                },
                Probe { node } => member.probe(node).await,
                RequestCertificate => member.certificates.request(&member.name()),
                InstallCertificate { certificate } => member.certificates.install_signed(&certificate),
                Trust { authority, only } => member.certificates.trust(&authority, only),
                InstallApiCertificate { file } => member.certificates.set_api_certificate(file.as_ref()),
                AnswerChallenges { answers } => member.certificates.answer_challenges(member.config.listen, answers).await,
                CaughtUp { index } => {
                    let mut view = member.log.watch();
                    match tokio::time::timeout(CATCH_UP_TIMEOUT, view.wait_for(|view| view.index >= index)).await {
                        Ok(Ok(_)) => Ok(()),
                        Ok(Err(_)) => Err(Failure::failed("the Raft log was closed meanwhile")),
                        Err(_) => Err(Failure::failed(format!(
                            "it did not receive the newest configuration within {} s",
                            CATCH_UP_TIMEOUT.as_secs()
                        ))),
                    }
                },

                Reset { hypervisor, run, .. } => {
                    self.hypervisors.get(&hypervisor)?.reset(&run_name(run)).await.map_err(to_failure)
                },
                Freeze { run, seconds } => self.hypervisors.freeze(run, seconds).await,
                Thaw { run } => self.hypervisors.thaw(run).await,
                Balloon { hypervisor, run, memory_mib } => {
                    self.hypervisors.get(&hypervisor)?.balloon(&run_name(run), memory_mib).await.map_err(to_failure)
                },
                QueryBoot { hypervisor, run } => self.hypervisors.boot_signs(&hypervisor, run).await,

                MeasureVolume { volumes, name } => {
                    storage::lvm::adoptable(Path::new(&volumes), &name).await.map_err(to_failure)
                },
                MeasureDisk(disk) => self.disks.measure(&disk).await,
                CreateDisk(disk) => self.disks.create(&disk).await,
                RemoveDisk(disk) => self.disks.remove(&disk).await,
                DiskAllocations { instances } => Ok(self.disks.allocations(member, &instances).await),
                StoredReplicas { volumes } => self.disks.stored_replicas(&member.state(), &volumes).await,
                RemoveOrphan(orphan) => self.disks.remove_orphan(&orphan).await,
                CheckPool(pool) => crate::disks::pools::check(&pool, &member.name()).await.map_err(Failure::failed),
                PreparePool(pool) => crate::disks::pools::prepare(&pool, &member.name()).await.map_err(Failure::failed),
                ReleasePool(pool) => self.disks.release_pool(&pool, &member.name()).await,
                ListDrives => formatting::list(member).await,
                FormatDrives { drives, file_system, label } => {
                    formatting::format(member, drives, file_system, label).await
                },
                PlanReplacement { drive, array } => formatting::plan(member, drive, array).await,
                ReplaceDrive { plan, table } => formatting::replace(member, plan, table).await,
                CheckCeph { connection, pool } => self.disks.ceph().check(*connection, &pool).await,
                CephDegradations => self.disks.ceph().degradations().await,
                RollBackImage { owner, disk, run } => {
                    self.disks.ceph().poll_rollback(member, owner, disk.disk, run).await
                },
                PoolSnapshotSpace(pool) => self.disks.snapshot_space_mib(Some(&pool)).await,
                MoveReplica { disk, to, finish } => self.disks.move_replica(&disk, &to, finish).await,
                EndReplicaMove(disk) => self.disks.end_replica_move(&disk).await,
                RenameDisk { disk, to } => self.disks.rename(&disk, &to).await,
                PhysicalVolumes { group } => physical_volumes(&group).await,
                SetAllocatable { device, allocatable } => {
                    storage::lvm::set_allocatable(&device, allocatable).await.map_err(to_failure)
                },
                RepairGroup { group } => storage::lvm::repair(&group).await.map_err(to_failure),
                SnapshotUsage => self.disks.snapshot_usage(None).await,
                SnapshotUsageOf { instance } => self.disks.snapshot_usage(Some(instance)).await,
                SnapshotSpace => self.disks.snapshot_space_mib(None).await,
                MapSnapshot { snapshot, disk, range, changed } => {
                    self.disks.map_snapshot(snapshot, disk, range, changed).await
                },
                DigestSnapshot { snapshot, disk, ranges } => self.disks.digest_snapshot(snapshot, disk, ranges).await,
                QueryRollback { disks } => self.disks.rollback_left_mib(&disks).await,
                DiscardDiverged { disks } => self.disks.discard_diverged(disks).await,
                GrowDisk { disk, size_mib } => self.disks.grow(&disk, size_mib).await,
                ZeroVolume { disk, size_mib } => self.disks.zero_volume(&disk, size_mib).await,
                AttachDisks { disks, run } => self.disks.attach(&disks, run).await,
                DetachDisks { disks, run, force } => self.disks.detach(&disks, run, force).await,
                Replicas { disks } => self.disks.replicas(&disks).await,
                VerifyDisk { disk, repair } => {
                    self.disks.replica_manager()?.verify(disk, repair).await.map_err(to_failure)
                },
                RepairDisk { disk, from } => {
                    self.disks.replica_manager()?.repair_from(disk, from).await.map_err(to_failure)
                },
                SelfRepairDisk { disk, nodes } => {
                    self.disks.replica_manager()?.self_repair(disk, nodes).await.map_err(to_failure)
                },
                DigestDisk(disk) => self.disks.digest(&disk).await,

                CheckReflinks { disk } => self.disks.check_reflinks(&member.state(), &disk).await,
                LinkCapture { capture, from, to, done_mib } => {
                    self.disks.link_capture(&member.state(), capture, from, &to, done_mib).await
                },
                RunCopyTask { owner, task } => self.copier.poll_task(member, owner, *task).await,

                FinishExport { name, config, keep } => {
                    exports::run(move |root| exports::finish(root, &name, &config, &keep)).await
                },
                ReadExport { name } => exports::run(move |root| exports::read(root, &name)).await,
                RemoveExport { name } => exports::run(move |root| exports::remove(root, &name)).await,
                Exports => exports::run(exports::names).await,

                Arm => self.lease.arm().await,
                Disarm => self.lease.disarm().await,

                CheckNetwork { feature } => crate::networks::check(member, feature).await,
                ProbeAddresses { bridge, vlan, addresses } => {
                    crate::networks::probe_addresses(&network::arp::Lan { interface: bridge, vlan }, &addresses).await
                },
                QueryNetworkDefaults { address } => Ok(cloud_init::defaults::read(address).await),
                AddressDown { address, netmask, netdev } => {
                    self.networks.master_ip().down(address, netmask, &netdev).await
                },

                InspectImage { owner, source } => self.library.poll_task(member, owner, ImageTask::Open(source)).await,
                RunImageTask { owner, task } => self.library.poll_task(member, owner, *task).await,
                PinImages { owner, sources } => self.library.pin_images(member, owner, sources).await,
                CheckSourceFiles { source } => crate::backups::sources::check_files(member, &source).await,
                CheckConverter { is_windows } => crate::image::check_converter(member, is_windows).await,
                Images => self.library.held_images(member).await,

                GuestLoads => Ok(self.observer.load().present()),
                GuestFileSystems { runs } => {
                    let known = |run| Some((run, self.hypervisors.guest_file_systems(run)?));
                    Ok(runs.into_iter().filter_map(known).collect())
                },
                ListOs => self.machines.systems().await,
                CheckInstance { spec, install, force_variant } => {
                    self.machines.check_instance(&spec, install, force_variant).await
                },
                RunOsScript { script, spec, run } => self.machines.run_script(script, &spec, run).await,
                ApplyFirewall => self.firewall.apply(member).await,
                FirewallCounts => self.firewall.counts(member).await,
                RedirectFrames { id, run } => self.machines.redirect_traffic(id, run).await,

                Start { spec, run, paused } => {
                    self.ft.prepare_start(member, &spec, run).await?;
                    self.guests.start(&spec, run, paused).await
                },
                StandBy { spec, run } => self.guests.stand_by(&spec, run).await,
                Stop { hypervisor, instance, id, run, timeout, disks, release, only_cleanly } => {
                    let request = calls::Stop { hypervisor, instance, id, run, timeout, disks, release, only_cleanly };
                    self.guests.stop(request, member.state().level).await
                },
                Hotplug { spec, run, devices } => self.guests.hotplug(&spec, run, &devices).await,
                NotifyResize { hypervisor, run, disk } => self.guests.notify_disk_size(&hypervisor, run, &disk).await,
                Receive { spec, run, machine, .. } => {
                    self.guests.receive(&spec, run, machine).await?;
                    self.firewall.fetch_flows(member, spec.id).await;
                    Ok(())
                },

                CheckFt { hypervisor } => self.ft.support(&hypervisor, None).await,

                Send { hypervisor, instance, run, migration, to, to_run, mode } => {
                    let send_request = SendRequest { hypervisor, instance, run, migration, to, to_run, mode };
                    self.migrations.send(member, send_request).await
                },
                Quiesce { migration, disks } => self.migrations.quiesce(migration, &disks).await,
                QueryHardware { runs } => Ok(self.machines.hardware_of(runs).await),
                UsbDevices => Ok(crate::machines::usb::list().await),
                QueryRun { hypervisor, run } => self.migrations.query_run(&hypervisor, run).await,
                QueryTransfer { hypervisor, run, migration, wait_ms } => {
                    self.migrations.query_sending(&hypervisor, run, migration, wait_ms).await
                },
                ResumeOnTarget { hypervisor, run, disks, paused, .. } => {
                    self.migrations.resume_on_target(&hypervisor, run, &disks, paused).await
                },
                ResumeOnSource { hypervisor, run, migration, disks, .. } => {
                    self.migrations.resume_on_source(&hypervisor, run, migration, &disks).await
                },

                CutSnapshot { snapshot, disks, run, freeze } => {
                    let freeze = freeze_policy(&member.state(), Some(run), freeze);
                    self.captures.cut_snapshot(snapshot, disks, run, freeze).await
                },
                BeginCapture { id, owner, disks, run, store_dir, freeze } => {
                    let freeze = freeze_policy(&member.state(), run, freeze);
                    self.captures.begin(Begin { id, owner, disks, run, store_dir, freeze }).await
                },
                OpenCapture { capture, disks } => self.captures.open(capture, &disks).await,
                EndCapture { id } => self.captures.end(id, None).await,

                AbsentBackupDisks => Ok(crate::backups::absent_disks(member)),
                UnmountedDisks => crate::backups::unmounted::list().await,
                OpenRepository { repository, create } => self.repositories.init(member, &repository, create).await,
                ListBackups { repository, damage_of, poll, must_be_complete } => {
                    self.repositories.list_backups(member, &repository, damage_of, poll, must_be_complete).await
                },
                AuditBackups { repository } => crate::backups::receipts::audit(member, &repository).await,
                MeasureBackupTarget { repository } => crate::backups::measure(member, &repository).await,
                AdoptBackups { repository, accepts_loss } => {
                    crate::backups::receipts::adopt(member, &repository, accepts_loss).await
                },
                SetStandIn { repository, is_needed } => {
                    crate::backups::receipts::set_stand_in(member, &repository, is_needed).await
                },
                ReadInstanceLists { repository, until } => {
                    crate::backups::read_instance_lists(member, &repository, until).await
                },
                WriteInstanceList { repository, list } => {
                    crate::backups::write_instance_list(member, &repository, *list).await
                },
                ListPromotions { repository } => self.repositories.list_promotions(member, &repository).await,
                MarkPromotions { repository, promotions } => {
                    self.repositories.mark_promotions(member, &repository, promotions).await
                },
                FindBackup { repository, backup } => crate::backups::find_backup(member, &repository, backup).await,
                ReadBackupManifest { repository, backup } => {
                    self.repositories.read_backup_manifest(member, &repository, backup).await
                },
                ForgetBackups { repository, expiry } => {
                    self.repositories.forget_backups(member, &repository, expiry).await
                },
                RunBackupTask { owner, repository, task } => {
                    self.repositories.poll_task(member, owner, &repository, task).await
                },
                SavePicture { instance, job, run } => self.repositories.save_picture(member, instance, job, run).await,
                ReadPicture { instance, job } => {
                    crate::backups::Repositories::read_picture(member, instance, job).await
                },
                MountBackup { repository, backup } => self.repositories.mount_backup(member, &repository, backup).await,
                AttachBackup { repository, backup, disks, run } => {
                    self.repositories.attach_backup(member, &repository, backup, &disks, run).await
                },
                UnmountBackups { prefix } => self.repositories.unmount_backups(&prefix).await,
                DetachBackup { run } => self.repositories.detach_backup(run).await,

                Verify(request) => {
                    let images = self.library.missing_images(member).await?;
                    let problems = self.inspector.verify(&request, member.state().level, &self.probes).await?;
                    Ok([problems, images].concat())
                },
                Facts { file_storage_dir, volumes, pools, soon, survey } => {
                    let inventory = async { Some(self.machines.inventory(survey.as_ref()?, soon).await) };
                    // A witness has no volume group, and need not have LVM.
                    let is_witness = member.state().nodes.get(&member.id).is_some_and(|own| !own.vm_capable);
                    let volumes = if is_witness { "" } else { &volumes };
                    let facts = self.inspector.facts(Path::new(&file_storage_dir), volumes, soon);
                    let added = self.inspector.pool_states(pools, member.id, soon);
                    let (facts, added, inventory) = tokio::join!(facts, added, inventory);
                    // The shared directory is measured only in the background.
                    let (facts, mut pools) = (facts?, self.probes.lock().pools.clone());
                    pools.extend(facts.pools.into_iter().chain(added));
                    let drives = self.probes.lock().drives.clone();
                    let trials = self.probes.lock().start_trial.clone().unwrap_or_default().hypervisors;
                    let inventory = inventory.map(|inventory| placement::Inventory { trials, ..inventory });
                    Ok(Box::new(Facts { inventory, pools, drives, ..facts }))
                },

                InstallCanary(canary) => drill::install(&self.disks, &canary).await,
                AwaitPromotion(canary) => drill::await_promotion(&self.disks, &canary).await,
                ReadCanary(canary) => drill::read_report(&self.config, &canary).await,

                ResolvePaths { paths } => paths::resolve(paths).await,
                RunHooks { names, phase, variables } => {
                    programs::hooks(&self.config, &names, phase, &variables).await
                },
                RunRestricted { command } => programs::restricted(&self.config, &command).await,
                OutOfBand { program, command, node, timeout } => {
                    programs::out_of_band(program.as_ref(), [&command, &node], timeout).await
                },
                QueryPackages => packages::query(&self.config).await.map(Box::new),
                RunApt { task, action, boot } => packages::run_apt(&self.config, task, action, &boot).await,
                RebootNode { boot } => packages::reboot(&self.config, &boot).await,
                RunCommand { command } => remote::command(&command).await,
                ReadFile { path, offset } => remote::read(path.into(), offset).await,
                WriteFile { path, copy, offset, part } => remote::write(path.into(), copy, offset, part).await,
                Delay { millis } => {
                    tokio::time::sleep(Duration::from_millis(millis)).await;
                    Ok(())
                },
                Fence { fence, action } => fencing::run(&fence, action).await,
            }
            // No wildcard, so that an RPC without a handler does not compile.
            else Call::Ping => Ok(calls::Ping::encode(()))
        }
    }
}

/// Refuses to create a VM for a run that the state does not assign to this node. The run was committed before the
/// RPC was sent, but may have ended by the time a late RPC arrives.
async fn check_run(member: &Member, call: &Call) -> Result<(), Failure> {
    let (Call::Start { spec, run, .. } | Call::Receive { spec, run, .. } | Call::StandBy { spec, run }) = call else {
        return Ok(());
    };
    let run = *run;
    // A standby VM's run exists long before the takeover that assigns it.
    let is_decided = |state: &State| {
        state.last_run >= run.0 && !(matches!(call, Call::Start { .. }) && is_reserved(state, spec.id, run))
    };
    let mut views = member.log.watch();
    let waiting = tokio::time::timeout(RUN_ENTRY_TIMEOUT, views.wait_for(|view| is_decided(&view.state)));
    let known = matches!(waiting.await, Ok(Ok(_)));
    let state = member.state();
    let given = state.instances.get(&spec.id).is_some_and(|instance| match call {
        Call::Receive { migration, .. } => {
            let here = member.generation();
            let coming = |it: model::Migration| it.id == *migration && it.run == run && here == Some(it.to);
            instance.migration.is_some_and(coming)
        }
        Call::StandBy { .. } => {
            let here = member.generation();
            instance.standby.is_some_and(|it| it.run == run && here == Some(it.to))
        }
        _ => instance.run == Some(run) && instance.owner.is_some() && instance.owner == member.generation(),
    });
    if known && given && !member.shutdown.refuses_guests() {
        return Ok(());
    }
    let (node, instance) = (member.name(), &spec.name);
    Err(Failure::failed(format!("node '{node}' is not, or no longer, assigned run {run} of instance '{instance}'")))
}

fn is_reserved(state: &State, id: model::InstanceId, run: model::RunId) -> bool {
    let standby = state.instances.get(&id).and_then(|instance| instance.standby);
    standby.is_some_and(|standby| standby.run == run) || state.ft.standby(id).is_some_and(|session| session.id == run)
}

/// Waits until this node can tell whether a run's disks were released cleanly: it must know the run, and the state
/// its boot. Otherwise a freshly restarted node could claim that for disks it had served alone (protocol, 7.2).
async fn may_release(member: &Member, call: &Call) -> Result<(), Failure> {
    let (Call::Stop { run, release: true, .. } | Call::DetachDisks { run: Some(run), .. }) = call else {
        return Ok(());
    };
    let knows = |state: &State| {
        state.last_run >= run.0 && state.nodes.get(&member.id).is_some_and(|own| own.boot == member.config.boot)
    };
    match tokio::time::timeout(RUN_ENTRY_TIMEOUT, member.log.watch().wait_for(|view| knows(&view.state))).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(Failure::failed(format!("node '{}' has not caught up with the cluster yet", member.name()))),
    }
}
