//! What an opcode adds to the [timelines](model::timeline) of its instances when it ends.
//!
//! The entries are part of the record that ends the opcode, so they are added exactly once.

use model::standby::Sites;
use model::timeline::EntryKind::{self, *};
use model::timeline::Timeline;
use model::{Instance, JobChange, ParamValue, State, SystemUser, image};
use protocol::op::names::{Kind, Meaning};
use protocol::op::{InstanceSetParams, ListAction};
use protocol::{Failure, FailureKind, Opcode};

use crate::context::Context;

type Entries = Vec<(EntryKind, Vec<String>)>;

/// An opcode that is about to run.
pub(crate) struct Recorder {
    opcode: Opcode,
    /// The names of its instances, each with its configuration at the start. A resumed opcode doesn't know that.
    subjects: Vec<(String, Option<Instance>)>,
    /// The standby copies at the start.
    sites: Option<Sites>,
}

impl Recorder {
    pub(crate) fn new(ctx: &Context, opcode: &Opcode) -> Self {
        let (state, mut opcode) = (ctx.state(), opcode.clone());
        let names = if ctx.is_dry_run() { Vec::new() } else { subjects(&state, &mut opcode) };
        let is_resumed = ctx.with_op(|op| !op.steps.is_empty()) == Some(true);
        let subjects = names.into_iter().map(|name| {
            let before = if is_resumed { None } else { state.instance_by_name(&name).cloned() };
            (name, before)
        });
        Self { opcode, subjects: subjects.collect(), sites: (!is_resumed).then(|| state.sites.clone()) }
    }

    /// Returns whether this is an update of a standby copy that has found no newer backup.
    fn is_empty_update(&self, state: &State, instance: &Instance) -> bool {
        let held = |sites: &Sites| Some(sites.copies.get(&instance.id)?.content.as_ref()?.backup.clone());
        matches!(self.opcode, Opcode::StandbyAdd(_) | Opcode::StandbyUpdate(_))
            && self.sites.as_ref().is_some_and(|before| held(before) == held(&state.sites))
    }

    /// Returns the changes that must precede the opcode's end.
    pub(crate) fn finish(&self, ctx: &Context, failure: Option<&Failure>) -> Vec<JobChange> {
        let (state, op) = (ctx.state(), ctx.op());
        let began = ctx.with_op(|op| op.exec).flatten();
        let mut changes = Vec::new();
        for (name, before) in &self.subjects {
            let Some(after) = state.instance_by_name(name) else { continue };
            let timeline = state.timelines.get(&after.id).into_iter().flat_map(Timeline::entries);
            let of_job = timeline.filter(|entry| entry.by.as_ref().is_some_and(|author| author.job == ctx.job()));
            let recorded = Vec::from_iter(of_job.filter(|entry| Some(entry.at) >= began).map(|entry| entry.kind));
            let entries = match failure.map(|failure| failure.kind) {
                None if self.is_empty_update(&state, after) => Vec::new(),
                None => succeeded(&state, &self.opcode, before.as_ref(), after, &recorded),
                // A refusal has changed nothing, and its user has seen it. Nobody sees that of a scheduled backup.
                Some(FailureKind::Prerequisite | FailureKind::Hooks) if ctx.user() != SystemUser::Schedule.name() => {
                    Vec::new()
                }
                Some(_) => vec![(failed(&self.opcode), Vec::new())],
            };
            let instance = after.id;
            changes.extend(entries.into_iter().map(|(kind, details)| JobChange::Timeline {
                op,
                instance,
                kind,
                details,
            }));
        }
        if let (Opcode::InstanceClone(request), None, [(source, _)]) = (&self.opcode, failure, self.subjects.as_slice())
            && let Some(clone) = state.instance_by_name(&request.instance_name)
        {
            changes.push(JobChange::Timeline {
                op,
                instance: clone.id,
                kind: ClonedFrom,
                details: vec![source.clone()],
            });
        }
        changes
    }
}

/// Returns the names of the instances in whose timelines an opcode belongs: by default, all that it names.
fn subjects(state: &State, opcode: &mut Opcode) -> Vec<String> {
    match opcode {
        Opcode::BackupRestore(op) => vec![op.new_name.as_ref().unwrap_or(&op.instance_name).clone()],
        Opcode::BackupAttach(op) => vec![crate::ops::backup_recipient(state, op)],
        Opcode::StandbyAdd(op) => vec![op.instance_name.clone()],
        // These leave the instance as it is, or only submit other jobs.
        Opcode::BackupMount(_)
        | Opcode::BackupPrepare(_)
        | Opcode::BackupRemove(_)
        | Opcode::BackupVerify(_)
        | Opcode::BackupVerifyBoot(_)
        | Opcode::InstanceActivateDisks(_)
        | Opcode::InstanceChangeGroup(_)
        | Opcode::InstanceDeactivateDisks(_)
        | Opcode::InstanceFreeze(_)
        | Opcode::InstanceQueryData(_)
        | Opcode::InstanceTestBoot(_)
        | Opcode::InstanceThaw(_)
        | Opcode::InstanceVerifyDisks(_)
        | Opcode::ServiceAdd(_)
        | Opcode::ServiceSetParams(_)
        | Opcode::SnapshotQueryExports(_)
        | Opcode::SnapshotRemoveBaseline(_)
        | Opcode::StandbyTest(_)
        | Opcode::TagsGet(_) => Vec::new(),
        other => {
            let mut names = Vec::new();
            other.visit_names(&mut |meaning, name| {
                if meaning == Meaning::Existing(Kind::Instance) {
                    names.push(name.clone());
                }
            });
            names
        }
    }
}

/// `recorded` is what the event log has already added for this opcode.
fn succeeded(
    state: &State,
    opcode: &Opcode,
    before: Option<&Instance>,
    after: &Instance,
    recorded: &[EntryKind],
) -> Entries {
    let plain = |kind| vec![(kind, Vec::new())];
    let with = |kind, detail: &str| vec![(kind, vec![detail.to_owned()])];
    match opcode {
        Opcode::InstanceStartup(_)
        | Opcode::InstanceShutdown(_)
        | Opcode::InstanceRestart(_)
        | Opcode::InstanceRename(_) => Vec::new(),
        Opcode::InstanceReboot(_) if recorded.contains(&Stopped) => Vec::new(),
        Opcode::InstanceReboot(_) => plain(Rebooted),
        // The event log has only the moves of running instances.
        _ if is_move(opcode) => match before {
            Some(before)
                if before.primary != after.primary
                    && ![Migrated, Moved, Forced, TakenOver].iter().any(|kind| recorded.contains(kind)) =>
            {
                vec![(Moved, vec![state.node_name(before.primary), state.node_name(after.primary)])]
            }
            _ => Vec::new(),
        },
        Opcode::InstanceSetParams(op) => modified(state, op, before, after),
        Opcode::InstanceGrowDisk(op) => Vec::from_iter(
            after.disks.get(op.disk).map(|disk| (DiskGrown, vec![op.disk.to_string(), size(disk.size_mib)])),
        ),
        Opcode::InstanceMoveDisk(op) => with(DiskMoved, &op.pool),
        Opcode::InstanceAddReplica(op) => with(CopyAdded, &op.node_name),
        Opcode::InstanceRemoveReplica(op) => with(CopyRemoved, &op.node_name),
        Opcode::InstanceReplaceDisks(op) if op.only_deferred => {
            with(CopyAdded, &Vec::from_iter(after.secondaries.iter().map(|node| state.node_name(*node))).join(", "))
        }
        Opcode::InstanceReplaceDisks(_) => plain(CopyReplaced),
        Opcode::InstanceRecreateDisks(_) => plain(DisksRecreated),
        Opcode::InstanceReinstall(_) => plain(Reinstalled),
        Opcode::InstanceClone(op) if state.level >= model::Level::TIMELINE_SUBJECTS => with(Cloned, &op.instance_name),
        Opcode::InstanceClone(_) => plain(Cloned),
        Opcode::ProjectCreateInstance(op) => with(Cloned, &op.instance_name),
        Opcode::ProjectAssign(_) => with(SettingsChanged, "project"),
        // The jobs that these submit have the entries.
        Opcode::InstanceCloneMany(_) | Opcode::ProjectReset(_) => Vec::new(),
        Opcode::FirewallAdd(_) | Opcode::FirewallSetParams(_) => with(SettingsChanged, "firewall"),
        Opcode::TagsSet(op) => with(TagsAdded, &Vec::from_iter(op.tags.iter().cloned()).join(", ")),
        Opcode::TagsDel(op) => with(TagsRemoved, &Vec::from_iter(op.tags.iter().cloned()).join(", ")),
        Opcode::SnapshotCreate(op) => with(SnapshotTaken, &op.snapshot_name),
        Opcode::SnapshotRemove(op) => with(SnapshotRemoved, &op.snapshot_name),
        Opcode::SnapshotRollback(op) => with(RolledBack, &op.snapshot_name),
        Opcode::BackupExport(op) => with(Exported, &op.target_node),
        Opcode::BackupRun(_) => plain(BackedUp),
        Opcode::BackupRestore(_) => plain(Restored),
        Opcode::BackupAttach(_) => plain(BackupAttached),
        Opcode::BackupDetach(_) => plain(BackupDetached),
        Opcode::StandbyAdd(_) | Opcode::StandbyUpdate(_) => plain(StandbyUpdated),
        Opcode::StandbyPromote(_) => plain(Promoted),
        Opcode::StandbyHandover(_) => plain(HandedOver),
        // An opcode that has no text of its own is still recorded.
        other => with(Operation, other.id().trim_start_matches("OP_")),
    }
}

fn is_move(opcode: &Opcode) -> bool {
    use Opcode::{InstanceEvacuate, InstanceFailover, InstanceMigrate, InstanceMove, InstanceReturn};
    matches!(
        opcode,
        InstanceMigrate(_) | InstanceFailover(_) | InstanceMove(_) | InstanceEvacuate(_) | InstanceReturn(_)
    )
}

fn failed(opcode: &Opcode) -> EntryKind {
    match opcode {
        Opcode::InstanceStartup(_) | Opcode::InstanceRestart(_) => StartFailed,
        Opcode::InstanceShutdown(_) => StopFailed,
        Opcode::SnapshotCreate(_) => SnapshotFailed,
        Opcode::BackupRun(_) => BackupFailed,
        Opcode::BackupRestore(_) | Opcode::SnapshotRollback(_) => RestoreFailed,
        _ if is_move(opcode) => MoveFailed,
        _ => OperationFailed,
    }
}

/// Leaves out the parameters that were set to the value that they had.
fn modified(state: &State, op: &InstanceSetParams, before: Option<&Instance>, after: &Instance) -> Entries {
    let (mut entries, mut settings) = (Entries::new(), Vec::new());
    let old = before.map(|before| state.filled_beparams(&before.beparams));
    let new = state.filled_beparams(&after.beparams);
    let has_changed = |name: &str| match &old {
        Some(old) => old.get(name) != new.get(name),
        None => op.beparams.contains_key(name) || (name == "maxmem" && op.beparams.contains_key("memory")),
    };
    for (name, value) in new.iter().filter(|(name, _)| has_changed(name)) {
        match (name.as_str(), value) {
            ("vcpus", ParamValue::Int(count)) => entries.push((VcpusSet, vec![count.to_string()])),
            ("maxmem", ParamValue::Int(mib)) => entries.push((MemorySet, vec![size(mib.unsigned_abs())])),
            ("minmem", _) if has_changed("maxmem") => {}
            (name, _) => settings.push(name),
        }
    }
    for name in op.hvparams.keys().map(String::as_str) {
        if before.is_some_and(|before| before.hvparams.get(name) == after.hvparams.get(name)) {
            continue;
        }
        if image::CDROMS.contains(&name) {
            entries.push((CdChanged, Vec::new()));
        } else {
            settings.push(name);
        }
    }
    let known = before.filter(|_| state.level >= model::Level::TIMELINE_SUBJECTS).unwrap_or(after);
    let [_, mut changed, mut removed] = differences(&known.disks, &after.disks, |disk| {
        (disk.id, (disk.name.clone(), disk.access, disk.identity.clone()), size(disk.size_mib))
    });
    entries.extend(op.disks.iter().map(|change| match change.action {
        ListAction::Add => (DiskAdded, vec![size(change.disk.size.unwrap_or_default())]),
        ListAction::Modify => (DiskChanged, changed.next().unwrap_or_default()),
        ListAction::Remove => (DiskRemoved, removed.next().unwrap_or_default()),
    }));
    let [mut added, mut changed, mut removed] =
        differences(&known.nics, &after.nics, |nic| (nic.uuid, nic.clone(), nic.mac.clone()));
    entries.extend(op.nics.iter().map(|change| match change.action {
        ListAction::Add => (NicAdded, added.next().unwrap_or_default()),
        ListAction::Modify => (NicChanged, changed.next().unwrap_or_default()),
        ListAction::Remove => (NicRemoved, removed.next().unwrap_or_default()),
    }));
    entries.extend(op.disk_template.map(|template| (DisksConverted, vec![template.to_string()])));
    entries.extend(op.notes.as_ref().map(|_| (NotesChanged, Vec::new())));
    let others = [
        ("cloud-init", op.cloud_init.is_some()),
        ("offline", op.offline.is_some()),
        ("os", op.os_name.is_some()),
        ("osparams", !op.osparams.is_empty() || !op.osparams_private.is_empty()),
        ("runtime-memory", op.runtime_mem.is_some()),
        (model::hv_key!(usb_devices), op.add_usb.is_some() || op.remove_usb.is_some()),
    ];
    settings.extend(others.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)));
    if !settings.is_empty() {
        entries.push((SettingsChanged, vec![settings.join(", ")]));
    }
    entries
}

/// Returns the index and the label of each device that was added, changed and removed. The request can't tell, since
/// each of its changes shifts the indexes of the next. `read` returns a device's identity, settings and label.
fn differences<T, I: PartialEq, S: PartialEq>(
    old: &[T],
    new: &[T],
    read: impl Fn(&T) -> (I, S, String),
) -> [std::vec::IntoIter<Vec<String>>; 3] {
    let [old, new] = [old, new].map(|devices| Vec::from_iter(devices.iter().map(&read)));
    let [mut added, mut changed, mut removed] = [Vec::new(), Vec::new(), Vec::new()];
    for (index, (id, settings, label)) in new.iter().enumerate() {
        match old.iter().find(|(other, ..)| other == id) {
            None => added.push(vec![format!("#{index}"), label.clone()]),
            Some((_, before, _)) if before != settings => changed.push(vec![format!("#{index}"), label.clone()]),
            Some(_) => {}
        }
    }
    for (index, (id, _, label)) in old.iter().enumerate() {
        if new.iter().all(|(other, ..)| other != id) {
            removed.push(vec![format!("#{index}"), label.clone()]);
        }
    }
    [added, changed, removed].map(Vec::into_iter)
}

/// Whole numbers read the same in every language.
fn size(mib: u64) -> String {
    if mib.is_multiple_of(1024) { format!("{} GiB", mib / 1024) } else { format!("{mib} MiB") }
}
