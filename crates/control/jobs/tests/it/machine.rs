//! A simulated node agent with disks and guests. It implements the RPCs, and asserts that the master never sends an
//! unsafe one.

use std::collections::{BTreeMap, BTreeSet};

use model::{DiskId, DiskTemplate, InstanceId, NodeId, RunId, State};
use protocol::Failure;
use protocol::agent::{
    Call, CopySource, DiskRef, EXPORTS, Facts, FailedHook, FenceAction, FilePart, ImageTask, InstanceSpec,
    LiveInstance, OsScript, Output, Problem, Reply, Stopped, Variables,
};

use crate::migration::{Moving, Phase};
use crate::replicas::Replicas;

/// A disk that was made.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredDisk {
    pub id: DiskId,
    /// What was written to it; empty: it reads as zeroes.
    pub content: String,
}

/// A guest that runs.
#[derive(Clone, Debug, PartialEq)]
pub struct Guest {
    pub id: InstanceId,
    pub name: String,
    pub paused: bool,
    /// Number of resets within its process.
    pub resets: u32,
    pub phase: Phase,
    /// The run in which it was booted, which identifies its memory contents.
    pub booted: RunId,
    /// Disk sizes that it was notified of, in MiB by disk index.
    pub sizes: BTreeMap<usize, u64>,
    /// The duration of its freeze in seconds; 0 once it is thawed.
    pub frozen_s: Option<u32>,
}

impl Guest {
    pub fn new(spec: &InstanceSpec, paused: bool, phase: Phase, booted: RunId) -> Self {
        Self {
            id: spec.id,
            name: spec.name.clone(),
            paused,
            resets: 0,
            phase,
            booted,
            sizes: BTreeMap::new(),
            frozen_s: None,
        }
    }
}

/// A node.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub id: NodeId,
    /// By instance and index, as in a path.
    pub disks: BTreeMap<(String, usize), StoredDisk>,
    pub mirrored: Replicas,
    pub moving: Moving,
    pub updates: crate::updates::Updates,
    pub captures: crate::snapshots::Captures,
    /// How many more times a copy task answers that it is running.
    pub copy_polls: u64,
    /// It is switched off.
    pub down: bool,
    /// Whether the attached disks are open.
    pub busy: bool,
    pub guests: BTreeMap<RunId, Guest>,
    /// Runs that have ended.
    pub ended: BTreeSet<RunId>,
    /// Total memory; 0 means not reported, so that only free memory counts.
    pub memory_total_mib: u64,
    pub memory_free_mib: u64,
    pub disk_free_mib: u64,
    pub mirror_free_mib: u64,
    pub pools: crate::pools::Pools,
    /// Whether it lacks every bridge.
    pub lacks_bridges: bool,
    /// Whether it lacks virt-v2v.
    pub lacks_converter: bool,
    /// Whether it answers only on the secondary network.
    pub lacks_uplink: bool,
    /// Whether guests ignore shutdown requests.
    pub ignores_shutdown: bool,
    /// What a drill's canary reports here.
    pub canary: Option<protocol::drill::CanaryReport>,
    /// Its answer to `CheckFt`.
    pub ft_support: protocol::agent::FtSupport,
    /// What a verification finds.
    pub problems: Vec<Problem>,
    /// Highest master term seen.
    pub term: u64,
    /// Whether it was notified of its removal.
    pub left: bool,
    /// Files by path, in base64.
    pub files: BTreeMap<String, String>,
    /// Symbolic links, with their targets.
    pub links: BTreeMap<String, String>,
    /// What the last OS script was given.
    pub osparams: model::Params,
    /// Configuration of exported instances.
    pub exports: BTreeMap<String, String>,
    pub repository: crate::backups::Stored,
    /// The IDs of its receipts.
    pub receipts: crate::backups::Receipts,
    /// Whether another process has locked it.
    pub is_repository_busy: bool,
    /// Whether a guest shows no sign of its boot but writes.
    pub only_writes: bool,
    /// What a backup on this machine finds changed although nothing was written: disks' names and bytes.
    pub backup_differences: Vec<(String, u64)>,
    /// Whether a backup needs data again that it has released.
    pub needs_released_data: bool,
    /// Why its guests can't be frozen.
    pub freeze_error: Option<String>,
    /// The date of new backups; by default the job's number, in seconds.
    pub backup_time: Option<model::Timestamp>,
    /// The fence agent actions that it ran.
    pub fenced: Vec<String>,
    /// The machines that answer ARP on its bridges.
    pub neighbours: protocol::agent::AddressHolders,
    pub drives: crate::drives::Drives,
    /// Its installed certificate.
    pub certificate: String,
    /// A hook that fails on this node, such as `instance-add-pre.d/check`.
    pub failing_hook: Option<&'static str>,
    /// The hooks that it was asked to run, such as `pre global instance-add`, with their environments.
    pub hooks: Vec<(String, Variables)>,
}

impl Machine {
    pub fn new(id: NodeId) -> Self {
        Self { id, memory_free_mib: 4096, disk_free_mib: 100_000, mirror_free_mib: 100_000, ..Self::default() }
    }

    pub fn kill_guests(&mut self) {
        self.ended.extend(std::mem::take(&mut self.guests).into_keys());
    }

    pub fn has_disks(&self, disks: &[DiskRef]) -> Result<(), Failure> {
        let missing = |disk: &&DiskRef| self.disks.get(&place(disk)).is_none_or(|stored| stored.id != disk.disk.id);
        match disks.iter().find(missing) {
            Some(disk) => Err(Failure::failed(format!("disk {} of '{}' does not exist", disk.index, disk.instance))),
            None => Ok(()),
        }
    }

    /// A file, or a disk that is shown as one.
    fn file(&mut self, path: &str) -> Option<&mut String> {
        if let Some((name, index)) = path.strip_prefix("/disks/").and_then(|disk| disk.rsplit_once('/')) {
            let place = (name.to_owned(), index.parse().ok()?);
            return self.disks.get_mut(&place).map(|stored| &mut stored.content);
        }
        self.files.get_mut(path)
    }

    pub fn runs(&self, instance: &str) -> bool {
        let instance =
            instance.trim_start_matches("sharedfile:").trim_start_matches("plain:").trim_start_matches("rbd:");
        self.guests.values().any(|guest| guest.name == instance)
    }

    /// Executes an RPC, asserting that the committed `state` permits it.
    pub fn execute(&mut self, call: &Call, state: &State) -> Result<Reply, Failure> {
        match call {
            Call::Ping | Call::CaughtUp { .. } | Call::Delay { .. } | Call::AddressDown { .. } => {}
            Call::CheckFt { .. } => return Ok(Reply::FtSupport(self.ft_support.clone())),
            Call::ApplyFirewall => {}
            Call::CheckNetwork { .. } => return Ok(Reply::Mtu(1450)),
            Call::ProbeAddresses { addresses, .. } => {
                let asked = self.neighbours.iter().filter(|(address, _)| addresses.contains(address));
                return Ok(Reply::Holders(asked.map(|(address, macs)| (*address, macs.clone())).collect()));
            }
            Call::Facts { survey: Some(survey), .. } => {
                let why = |need: &placement::Need| match need {
                    placement::Need::Bridge { .. } if self.lacks_bridges => Some("no such bridge"),
                    placement::Need::Converter { .. } if self.lacks_converter => Some("no virt-v2v"),
                    _ => None,
                };
                let unmet = survey.needs.iter().filter_map(|need| Some((need.clone(), why(need)?.into()))).collect();
                let inventory = Some(placement::Inventory { unmet, ..Default::default() });
                return Ok(Reply::Facts(Box::new(Facts { inventory, ..self.facts(state) })));
            }
            Call::Facts { .. } => return Ok(Reply::Facts(Box::new(self.facts(state)))),
            Call::Verify(_) => return Ok(Reply::Problems(self.problems.clone())),
            Call::ResolvePaths { paths } => {
                let resolved =
                    |path: &String| self.links.iter().fold(path.clone(), |path, (link, to)| path.replace(link, to));
                return Ok(Reply::Paths(paths.iter().map(resolved).collect()));
            }
            Call::CheckPool(_)
            | Call::PreparePool(_)
            | Call::ReleasePool(_)
            | Call::MoveReplica { .. }
            | Call::EndReplicaMove(_) => return Ok(self.pools.execute(call, state)),
            Call::ListDrives | Call::FormatDrives { .. } | Call::PlanReplacement { .. } | Call::ReplaceDrive { .. } => {
                return Ok(self.drives.execute(call));
            }
            Call::CheckCeph { .. } => return Ok(self.check_ceph(state)),
            Call::RollBackImage { disk, run, .. } => return self.roll_back_image(disk, *run, state),
            Call::ListOs => return Ok(Reply::Systems(Vec::new())),
            Call::CheckInstance { spec, install, .. } => {
                if *install && !spec.os.is_empty() && !spec.os.starts_with("busybox") {
                    return Err(Failure::failed(format!("OS '{}' not in supported OS list", spec.os)));
                }
            }
            Call::CreateDisk(disk) if disk.template == DiskTemplate::Drbd => self.create_replica(disk)?,
            Call::CreateDisk(disk) => {
                let place = place(disk);
                let new = StoredDisk { id: disk.disk.id, content: String::new() };
                let stored = self.disks.entry(place).or_insert(new);
                if stored.id != disk.disk.id {
                    return Err(Failure::failed(format!("disk {} of '{}' exists already", disk.index, disk.instance)));
                }
            }
            Call::RemoveDisk(disk) => {
                let is_attached = disk.disk.role != Some(model::DiskRole::FillMap);
                assert!(!is_attached || !self.runs(&place(disk).0), "a disk is removed under a running guest");
                if disk.template == DiskTemplate::Drbd {
                    self.remove_replica(disk, state);
                    return Ok(Reply::Done);
                }
                let place = place(disk);
                if self.disks.get(&place).is_some_and(|stored| stored.id == disk.disk.id) {
                    self.disks.remove(&place);
                }
            }
            Call::GrowDisk { disk, size_mib } => self.grow(disk, *size_mib)?,
            Call::MeasureDisk(disk) => return Ok(Reply::Mib(disk.disk.size_mib)),
            Call::ZeroVolume { .. } => return Ok(Reply::Mib(0)),
            Call::CheckReflinks { .. } => return Err(Failure::failed("its file system has no reflinks")),
            Call::NotifyResize { run, disk, .. } => {
                if disk.template == DiskTemplate::Drbd {
                    let grown = self.replica(&disk.disk)?.size_mib >= disk.disk.size_mib;
                    assert!(grown, "a guest is notified of a size before its disk has grown");
                }
                let Some(guest) = self.guests.get_mut(run) else {
                    return Err(Failure::failed(format!("instance '{}' is not running", disk.instance)));
                };
                guest.sizes.insert(disk.index, disk.disk.size_mib);
            }
            Call::AttachDisks { disks, run } => return self.attach(disks, *run, state),
            Call::DetachDisks { disks, run, force } => self.detach(disks, *run, *force)?,
            Call::Replicas { disks } => return Ok(Reply::Replicas(self.reports(disks, state))),
            Call::VerifyDisk { disk, repair } => self.compare(*disk, *repair)?,
            Call::RepairDisk { disk, .. } => self.compare(*disk, true)?,
            Call::SelfRepairDisk { disk, nodes } => self.self_repair(*disk, nodes)?,
            Call::StoredReplicas { .. } => return Ok(self.mirrored.listing()),
            Call::RemoveOrphan(orphan) => drop(self.mirrored.stored.remove(&orphan.replica)),
            Call::DigestDisk(disk) => return self.digests(disk),
            Call::RunOsScript { script, spec, run } => {
                assert!(!self.runs(&spec.name), "an OS is installed under a running guest");
                self.osparams.clone_from(&spec.osparams);
                self.attach(&spec.disks, *run, state)?;
                if let Some(disk) = spec.disks.first() {
                    let content = self.content(disk)?;
                    *content = match script {
                        OsScript::Create => format!("{} of {}", spec.os, spec.name),
                        OsScript::Reinstall => format!("{} of {} again", spec.os, spec.name),
                        OsScript::Rename { old } => content.replace(old, &spec.name),
                    };
                }
            }
            Call::RenameDisk { disk, to } => {
                assert!(!self.runs(&disk.instance), "a disk is renamed under a running guest");
                let to = &stored_name(disk.template, to);
                if let Some(stored) = self.disks.remove(&place(disk)) {
                    self.disks.insert((to.clone(), disk.index), stored);
                }
                let stored = self.disks.get(&(to.clone(), disk.index));
                assert_eq!(stored.map(|stored| stored.id), Some(disk.disk.id), "a disk that is renamed is gone");
            }
            Call::RunHooks { names, phase, variables } => {
                self.hooks.push((format!("{} {}", phase.word(), names.join(" ")), variables.clone()));
                let runs =
                    |script: &&str| names.iter().any(|name| script.starts_with(&format!("{name}-{}.d/", phase.word())));
                let failed = self.failing_hook.filter(|script| runs(script)).map(str::to_owned);
                return Ok(Reply::Hooks(
                    failed.map(|script| FailedHook { script, output: "no".into() }).into_iter().collect(),
                ));
            }
            Call::QueryNetworkDefaults { address } => {
                // Every node is in 10.0.0.0/22.
                let is_local = address.is_some_and(|address| address.to_bits() >> 10 == 10 << 14);
                return Ok(Reply::NetworkDefaults(protocol::agent::NetworkDefaults {
                    prefix_length: is_local.then_some(22),
                    gateway: is_local.then_some([10, 0, 0, 1].into()),
                    nameservers: vec![[10, 0, 0, 2].into()],
                    search_domains: Vec::new(),
                }));
            }
            Call::RequestCertificate => return Ok(Reply::Request("key".into())),
            Call::InstallCertificate { certificate } => self.certificate.clone_from(certificate),
            Call::Trust { authority, only } => {
                let trusted = self.files.entry("/ca".into()).or_default();
                *trusted = if *only { authority.clone() } else { format!("{trusted}+{authority}") };
            }
            Call::InstallApiCertificate { file } => {
                self.files.extend(file.clone().map(|file| ("/api".into(), file.data)))
            }
            Call::QueryPackages | Call::CephDegradations | Call::RunApt { .. } | Call::RebootNode { .. } => {
                return crate::updates::execute(self, call);
            }
            Call::RunRestricted { command } | Call::RunCommand { command } => {
                return Ok(Reply::Output(Output { code: Some(0), text: command.clone() }));
            }
            Call::ReadFile { path, offset } => {
                let content = self.file(path).ok_or_else(|| Failure::failed(format!("{path} is missing")))?;
                // In base64, four characters encode three bytes.
                let begin = *offset as usize / 3 * 4;
                let data = content[begin..content.len().min(begin + 8)].to_owned();
                let size = content.len() as u64 / 4 * 3;
                return Ok(Reply::File(FilePart { at: *offset, data, size, mode: 0o644, uid: 0, gid: 0 }));
            }
            Call::WriteFile { path, part, .. } => {
                if self.file(path).is_none() {
                    self.files.insert(path.clone(), String::new());
                }
                let content = self.file(path).unwrap();
                content.truncate(part.at as usize / 3 * 4);
                content.push_str(&part.data);
            }
            Call::FinishExport { name, config, keep } => {
                let of = format!("export:{name}");
                self.disks.retain(|(instance, _), stored| *instance != of || keep.contains(&stored.id));
                self.exports.insert(name.clone(), config.clone());
            }
            Call::ReadExport { name } => return Ok(Reply::Export(self.exports.get(name).cloned())),
            Call::RemoveExport { name } => {
                let of = format!("export:{name}");
                self.disks.retain(|(instance, _), _| *instance != of);
                return Ok(Reply::Removed(self.exports.remove(name).is_some()));
            }
            Call::CheckConverter { .. } => {}
            Call::CheckSourceFiles { source } => return Ok(Reply::SourceFiles(source.clone())),
            Call::PinImages { .. } => {
                return Ok(Reply::SourceFiles(Box::new(model::fill::SourceFiles { server: None, files: Vec::new() })));
            }
            Call::InspectImage { source, .. } => return self.image_task(&ImageTask::Open(source.clone()), state),
            Call::RunImageTask { task, .. } => return self.image_task(task, state),
            Call::ListBackups { .. }
            | Call::AuditBackups { .. }
            | Call::MeasureBackupTarget { .. }
            | Call::AdoptBackups { .. }
            | Call::SetStandIn { .. }
            | Call::FindBackup { .. }
            | Call::ReadBackupManifest { .. }
            | Call::ReadInstanceLists { .. }
            | Call::WriteInstanceList { .. }
            | Call::ListPromotions { .. }
            | Call::MarkPromotions { .. }
            | Call::ForgetBackups { .. }
            | Call::MountBackup { .. }
            | Call::UnmountBackups { .. }
            | Call::AttachBackup { .. }
            | Call::DetachBackup { .. }
            | Call::QueryBoot { .. }
            | Call::RunBackupTask { .. } => return self.repository_call(call, state),
            Call::Exports => return Ok(Reply::Names(self.exports.keys().cloned().collect())),
            Call::Fence { fence, action } => {
                let power = format!("{:?} {}", action, fence.agent);
                self.fenced.push(power);
                return Ok(Reply::Powered(*action != FenceAction::PowerOff));
            }
            Call::Start { spec, run, paused } => {
                let instance = &state.instances[&spec.id];
                assert_eq!(instance.run, Some(*run), "a guest is started in another run than the committed one");
                let owner = instance.owner.map(|owner| owner.node);
                assert_eq!(owner, Some(self.id), "a guest is started on a node that does not own it");
                assert!(!self.ended.contains(run), "a run that has ended is started again");
                for disk in &spec.disks {
                    let attached = self.mirrored.attached.contains_key(&disk.disk.id);
                    assert!(!attached, "a guest is started on disks that the host has attached");
                    match disk.template {
                        DiskTemplate::Drbd => self.serve(&disk.disk, *run, state)?,
                        _ => self.has_disks(std::slice::from_ref(disk))?,
                    }
                }
                assert!(self.guests.contains_key(run) || !self.runs(&spec.name), "a second guest of one instance");
                self.guests.entry(*run).or_insert_with(|| Guest::new(spec, *paused, Phase::Resident, *run)).paused &=
                    *paused;
            }
            Call::Stop { run, only_cleanly: true, .. } if self.ignores_shutdown && self.guests.contains_key(run) => {
                return Err(Failure::failed("the guest did not shut down"));
            }
            Call::Stop { run, id, timeout, disks, release, .. } => {
                let ran = self.guests.remove(run).is_some();
                // Stopping a run removes the instance's resources, so no other run may be using them.
                assert!(self.guests.values().all(|guest| guest.id != *id), "an old run is ended under a new one");
                self.ended.insert(*run);
                self.forget_run(*id, *run, disks);
                self.end_run(disks, *run, *release, state);
                return Ok(Reply::Stopped(match ran {
                    false => Stopped::NotRunning,
                    true if *timeout == 0 || self.ignores_shutdown => Stopped::Forced,
                    true => Stopped::Clean,
                }));
            }
            Call::Reset { run, instance, .. } => match self.guests.get_mut(run) {
                Some(guest) => guest.resets += 1,
                None => return Err(Failure::failed(format!("instance '{instance}' is not running"))),
            },
            Call::Freeze { run, seconds } => {
                self.guests.get_mut(run).ok_or_else(|| Failure::failed("it does not run"))?.frozen_s = Some(*seconds);
            }
            Call::Thaw { run } => {
                let guest = self.guests.get_mut(run).ok_or_else(|| Failure::failed("it does not run"))?;
                guest.frozen_s = guest.frozen_s.map(|_| 0);
                return Ok(Reply::Thawed(guest.frozen_s.is_some()));
            }
            Call::CutSnapshot { .. }
            | Call::BeginCapture { .. }
            | Call::OpenCapture { .. }
            | Call::EndCapture { .. }
            | Call::SnapshotSpace
            | Call::MapSnapshot { .. }
            | Call::DigestSnapshot { .. }
            | Call::QueryRollback { .. } => return self.capture(call, state),
            Call::InstallCanary(it) | Call::AwaitPromotion(it) => self.serve(&it.disk.disk, it.run, state)?,
            Call::ReadCanary(_) => return Ok(Reply::Canary(self.canary)),
            Call::Leave => self.left = true,
            Call::Hotplug { spec, run, .. } => {
                assert_eq!(spec.nics.len(), state.instances[&spec.id].nics.len(), "plugged before it is committed");
                self.guests.get(run).ok_or_else(|| Failure::failed("it does not run"))?;
            }
            other => return self.move_guest(other, state),
        }
        Ok(Reply::Done)
    }

    pub fn facts(&self, state: &State) -> Facts {
        let live = |(run, guest): (&RunId, &Guest)| LiveInstance {
            qemu_outdated: None,
            checkpoint_age_ms: None,
            guest: None,
            balloon_mib: 0,
            instance: guest.name.clone(),
            run: *run,
            memory_mib: state.instance_by_name(&guest.name).map_or(128, |it| state.memory_mib(it)),
            vcpus: 1,
            state: if guest.paused { "paused".into() } else { "running".into() },
        };
        let mut pools = self.pools.states.clone();
        let excluded = state.pools.values().filter(|pool| pool.excluded.contains(&self.id));
        pools.extend(excluded.map(|pool| (pool.id, Err("the node is excluded from it".to_owned()))));
        Facts {
            cpus_of_node: 4,
            cpu_nodes: 1,
            cpu_sockets: 1,
            memory_total_mib: self.memory_total_mib,
            memory_free_mib: self.memory_free_mib,
            disk_free_mib: self.disk_free_mib,
            mirror_free_mib: self.mirror_free_mib,
            pools,
            volumes_free_mib: self.disk_free_mib,
            cpus: 8,
            instances: self.guests.iter().map(live).collect(),
            ..Facts::default()
        }
    }
}

/// Returns the storage key of a file disk. An export's disks have their own keys.
pub fn place(disk: &DiskRef) -> (String, usize) {
    let exported = if disk.file_storage_dir == EXPORTS { "export:" } else { "" };
    (format!("{exported}{}", stored_name(disk.template, &disk.instance)), disk.index)
}

/// Returns the name under which an instance's disks of a template are stored.
pub fn stored_name(template: DiskTemplate, instance: &str) -> String {
    match template {
        DiskTemplate::SharedFile | DiskTemplate::Plain | DiskTemplate::Rbd => format!("{template}:{instance}"),
        _ => instance.to_owned(),
    }
}

/// Makes the shared files and RBD images of all machines those of `node`.
pub fn share_files(machines: &mut BTreeMap<NodeId, Machine>, node: NodeId) {
    let is_shared = |(name, _): &(String, usize)| name.starts_with("sharedfile:") || name.starts_with("rbd:");
    let mut shared = machines[&node].disks.clone();
    shared.retain(|place, _| is_shared(place));
    for machine in machines.values_mut() {
        machine.disks.retain(|place, _| !is_shared(place));
        machine.disks.extend(shared.clone());
    }
}

/// Describes an RPC for fault prefixes and the journal, such as `create_disk vm1/0`.
pub fn describe_call(call: &Call) -> String {
    let instance = |disks: &[DiskRef]| disks.first().map(|disk| disk.instance.clone()).unwrap_or_default();
    match call {
        Call::Ping => "ping".into(),
        Call::Facts { .. } => "facts".into(),
        Call::Verify(_) => "verify".into(),
        Call::ListOs => "systems".into(),
        Call::CheckInstance { spec, .. } => format!("check {}", spec.name),
        Call::CreateDisk(disk) => format!("create_disk {}/{}", disk.instance, disk.index),
        Call::RemoveDisk(disk) => format!("remove_disk {}/{}", disk.instance, disk.index),
        Call::GrowDisk { disk, size_mib } => format!("grow_disk {}/{} {size_mib}", disk.instance, disk.index),
        Call::NotifyResize { disk, .. } => format!("show_size {}/{}", disk.instance, disk.index),
        Call::AttachDisks { disks, .. } => format!("attach {}", instance(disks)),
        Call::DetachDisks { disks, .. } => format!("detach {}", instance(disks)),
        Call::RunCopyTask { task, .. } => match &task.source {
            CopySource::Disk(disk) => format!("copy {}/{}", disk.instance, disk.index),
            CopySource::Capture { .. } => "read_capture".into(),
            CopySource::Export { disk, .. } => format!("fetch_export {}/{}", disk.instance, disk.index),
        },
        Call::Replicas { .. } => "replicas".into(),
        Call::VerifyDisk { .. } => "compare".into(),
        Call::DigestDisk(disk) => format!("digest {}/{}", disk.instance, disk.index),
        Call::RunOsScript { spec, .. } => format!("install {}", spec.name),
        Call::RenameDisk { disk, to } => format!("rename_disk {}/{} {to}", disk.instance, disk.index),
        Call::RunHooks { names, phase, .. } => format!("hooks {} {}", phase.word(), names.join(" ")),
        Call::RunCommand { command } => format!("run {command}"),
        Call::ReadFile { path, offset } => format!("read {path} {offset}"),
        Call::WriteFile { path, offset, .. } => format!("write {path} {offset}"),
        Call::Start { spec, run, .. } => format!("start {} {run}", spec.name),
        Call::Stop { instance, run, .. } => format!("stop {instance} {run}"),
        Call::Reset { instance, run, .. } => format!("reset {instance} {run}"),
        Call::CaughtUp { .. } => "caught_up".into(),
        Call::Delay { millis } => format!("delay {millis}"),
        Call::RunImageTask { task, .. } if matches!(**task, ImageTask::Write { .. }) => "write_image".into(),
        Call::RunBackupTask { .. } => "backup_task".into(),
        Call::QueryBoot { .. } => "query_boot".into(),
        Call::Leave => "leave".into(),
        Call::QueryRun { run, .. } => format!("look_at_run {run}"),
        Call::Receive { spec, run, .. } => format!("receive {} {run}", spec.name),
        Call::Send { instance, run, .. } => format!("send {instance} {run}"),
        Call::QueryTransfer { run, .. } => format!("look_at_sending {run}"),
        Call::Quiesce { .. } => "quiesce".into(),
        Call::RedirectFrames { .. } => "take_frames".into(),
        Call::ResumeOnTarget { instance, run, .. } => format!("continue {instance} {run}"),
        Call::ResumeOnSource { instance, run, .. } => format!("stay {instance} {run}"),
        other => format!("{other:?}"),
    }
}
