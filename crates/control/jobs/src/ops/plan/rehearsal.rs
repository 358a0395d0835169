//! Runs the operations of a plan in a [scratch world](Scratch), so that their own checks refuse a file before its first
//! change.
//!
//! The servers there have room for everything. An operation stops where it needs more of one, and its plan is then
//! applied in its place. Without a plan, the scratch state lacks its effect. A refusal that may be due to such a gap only
//! marks its change as untried: each operation checks again when it runs, but a wrong refusal would bar a good file.

use std::collections::BTreeSet;
use std::sync::Arc;

use configuration::{Operation, text};
use futures::FutureExt as _;
use model::capabilities::StorageKind;
use model::policy::Spec;
use model::{
    AdminState, Command, ErrorReason, Group, Instance, InstanceChange, Job, JobStatus, Op, Provision, Secret, State,
};
use protocol::config::{Action, Change};
use protocol::op::{InstanceCreate, PoolAdd, PoolSetParams};
use protocol::wire::Request;
use protocol::{ErrorCode, Failure, FailureExt, Opcode};
use serde_json::{Value, json};

use super::CommandsOf;
use super::scratch::{JOB, Scratch, UNKNOWN_TO_PLAN};
use crate::context::{Context, Halt};
use crate::ops::common::mirrors;
use crate::ops::instance::{create, modify};
use crate::ops::pool::move_disk;
use crate::ops::{check_submitted, dry_run, protection, resolve_names};
use crate::world::World;

/// How far an opcode has got.
#[derive(Default)]
struct Attempt {
    /// `None` if it has stopped before its end.
    outcome: Option<Result<(), Failure>>,
    /// Whether it has ended in checks that read no secret.
    is_without_secrets: bool,
    /// The instance that it has planned to create.
    planned: Option<Instance>,
    /// What any other opcode has planned and not yet committed.
    uncommitted: Option<Vec<Command>>,
}

pub(super) struct Rehearsal<'a> {
    world: &'a dyn World,
    caller: &'a str,
    commands_of: CommandsOf<'a>,
    scratch: Arc<Scratch>,
    /// The [words] in the names of the objects whose changes the scratch state lacks.
    unsettled: BTreeSet<String>,
    /// The new instances whose checks have not ended, which the scratch state has without their disks and NICs.
    stand_ins: BTreeSet<String>,
    /// Whether one of those changes may have ended the use of another object.
    lacks_release: bool,
    lacks_pool: bool,
    /// Whether an address may have been given up that the scratch state still has in use.
    lacks_nics: bool,
    /// Whether the allocator has placed an instance, which the real one may put elsewhere.
    has_allocated: bool,
    /// Whether a refusal counts even if it may be due to a gap.
    is_strict: bool,
    /// The titles of the changes whose checks a gap has cut short.
    pub untried: BTreeSet<String>,
}

impl<'a> Rehearsal<'a> {
    pub fn new(state: &State, world: &'a dyn World, caller: &'a str, commands_of: CommandsOf<'a>) -> Self {
        let scratch = Arc::new(Scratch::new(state, world));
        Self {
            world,
            caller,
            commands_of,
            scratch,
            unsettled: BTreeSet::new(),
            stand_ins: BTreeSet::new(),
            lacks_release: false,
            lacks_pool: false,
            lacks_nics: false,
            has_allocated: false,
            is_strict: false,
            untried: BTreeSet::new(),
        }
    }

    pub fn strict(self, is_strict: bool) -> Self {
        Self { is_strict, ..self }
    }

    /// Fails if an operation is sure to be refused after those that were checked before it.
    pub fn check(&mut self, change: &Change, operation: &Operation) -> Result<(), Failure> {
        match operation {
            Operation::Job(opcode) => self.check_opcode(change, opcode),
            Operation::Request(request) => self.check_request(change, request),
        }
    }

    fn check_request(&mut self, change: &Change, request: &Request) -> Result<(), Failure> {
        if matches!(request, Request::HaSwitch { on: false }) {
            return protection::check_disarming(&self.scratch.state()).at("armed");
        }
        request.check_limits()?;
        let commands = (self.commands_of)(&self.scratch.state(), request.clone());
        let apply = |commands| self.scratch.apply(commands).map_err(Failure::from);
        let refusal = match commands.map(|commands| commands.and_then(apply)) {
            Some(Ok(_)) => return Ok(()),
            Some(Err(failure))
                if self.is_strict || !self.depends_on_gap(change, &words(&json!(request).to_string())) =>
            {
                Err(failure)
            }
            Some(Err(_)) | None => {
                self.untried.insert(text::title(change));
                Ok(())
            }
        };
        self.leave_gap(change);
        refusal
    }

    fn leave_gap(&mut self, change: &Change) {
        self.unsettled.extend(words(&change.name));
        self.lacks_release |= change.action != Action::Add;
    }

    fn check_opcode(&mut self, change: &Change, opcode: &Opcode) -> Result<(), Failure> {
        if matches!(opcode, Opcode::InstanceSetParams(op) if self.stand_ins.contains(&op.instance_name)) {
            self.untried.insert(text::title(change));
            return Ok(());
        }
        let mut attempt = self.attempt(change, opcode);
        let mut refusal = self.refusal(change, opcode, &attempt);
        if refusal.is_none() && attempt.planned.is_none() {
            let sizes = least_disk_sizes(&self.scratch.state());
            for blank in sizes.into_iter().filter_map(|size_mib| with_stand_ins(opcode, size_mib)) {
                attempt = self.attempt(change, &blank);
                refusal = self.refusal(change, &blank, &attempt);
                if refusal.is_none() {
                    break;
                }
            }
        }
        if refusal.is_none() && matches!(attempt.outcome, Some(Err(_))) && change.references.is_empty() {
            self.untried.insert(text::title(change));
        }
        self.has_allocated |= matches!(opcode, Opcode::InstanceCreate(op) if op.pnode.is_none());
        // Also after a refusal, so that one mistake is reported once.
        if !matches!(attempt.outcome, Some(Ok(()))) && !self.assume(opcode, attempt) {
            self.leave_gap(change);
        }
        refusal.map_or(Ok(()), Err)
    }

    fn attempt(&self, change: &Change, opcode: &Opcode) -> Attempt {
        let opcode = match self.submitted(change, opcode) {
            Ok(opcode) => opcode,
            Err(failure) => return Attempt { outcome: Some(Err(failure)), ..Attempt::default() },
        };
        let asks_for_room = asks_for_room(&self.scratch.state(), &opcode);
        self.scratch.set_asks_for_room(asks_for_room);
        self.scratch.edit(|state| state.jobs.insert(JOB, self.job(&opcode)));
        let ctx = Context::new(self.scratch.clone(), JOB, 0, Arc::default(), Arc::default());
        let outcome = dry_run::execute(ctx.clone(), opcode.clone()).now_or_never();
        let outcome = match (self.scratch.take_gave_up(), outcome) {
            (true, _) | (_, None | Some(Err(Halt::Interrupted))) => None,
            (false, Some(Ok(_))) => Some(Ok(())),
            (false, Some(Err(Halt::Failed(failure)))) => Some(Err(failure)),
        };
        let (planned, uncommitted) = match opcode {
            Opcode::InstanceCreate(_) => (create::planned(&ctx).ok().flatten(), None),
            Opcode::InstanceSetParams(_) => (None, modify::uncommitted(&ctx)),
            Opcode::InstanceMoveDisk(_) => (None, move_disk::uncommitted(&ctx)),
            // It then only waits for the servers' access.
            Opcode::PoolAdd(_) | Opcode::PoolSetParams(_) if ctx.is_done("commit") => {
                self.scratch.open_ceph();
                (None, Some(Vec::new()))
            }
            _ => (None, None),
        };
        let is_without_secrets = self.scratch.is_checking_room();
        self.scratch.edit(|state| state.jobs.remove(&JOB));
        Attempt { outcome, is_without_secrets, planned, uncommitted }
    }

    /// Returns an opcode as the queue would have it.
    fn submitted(&self, change: &Change, opcode: &Opcode) -> Result<Opcode, Failure> {
        let (state, mut ops) = (self.scratch.state(), vec![opcode.clone()]);
        // It reads the values of secrets.
        if change.references.is_empty() {
            check_submitted(&state, &ops)?;
        }
        resolve_names(&state, &mut ops)?;
        Ok(ops.swap_remove(0))
    }

    /// Returns why an attempt has failed, if the real operation is sure to fail too.
    fn refusal(&self, change: &Change, opcode: &Opcode, attempt: &Attempt) -> Option<Failure> {
        let failure = attempt.outcome.as_ref()?.as_ref().err()?;
        let is_doubtful = !attempt.is_without_secrets && may_be_due_to_secret(change, opcode, failure)
            || !self.is_strict && self.may_be_due_to_gap(change, opcode, failure);
        (!is_doubtful).then(|| failure.clone())
    }

    /// It is not submitted, because a drained or full queue says nothing about the file.
    fn job(&self, opcode: &Opcode) -> Job {
        let (now, status) = (self.world.now(), JobStatus::Running);
        let op = Op {
            input: json!(opcode),
            summary: opcode.summary(),
            status,
            log: Default::default(),
            steps: Default::default(),
            result: Value::Null,
            cause: Default::default(),
            start: Some(now),
            exec: Some(now),
            end: None,
        };
        Job {
            id: JOB,
            ops: std::iter::once(op).collect(),
            status,
            priority: 0,
            depends: Vec::new(),
            user: self.caller.to_owned(),
            received: now,
            start: Some(now),
            end: None,
            cancel: false,
            log_serial: 0,
        }
    }

    /// Returns whether a refusal may be due to an earlier change that the rehearsal lacks, or to its choice of nodes.
    fn may_be_due_to_gap(&self, change: &Change, opcode: &Opcode, failure: &Failure) -> bool {
        let parameter = failure.cause.parameter.as_deref().and_then(|path| path.split('/').next());
        // A full network, or an address that a service has, is only a wrong state.
        let may_be_taken = matches!(
            failure.code,
            Some(ErrorCode::ResourceNotUnique | ErrorCode::AlreadyExists | ErrorCode::WrongState)
        );
        if self.lacks_nics && may_be_taken {
            return true;
        }
        if let Opcode::InstanceCreate(op) = opcode {
            let (state, has_gap) = (self.scratch.state(), !self.unsettled.is_empty());
            let template = create::plan::template(&state, op);
            let drivers = BTreeSet::from_iter(state.nodes.keys().map(|node| mirrors::in_kernel(&state, &[*node])));
            let may_fit = self.has_allocated && servers_for(&state, op) > usize::from(template.is_mirrored());
            // A creation also uses the default pool and the default image, which it does not name.
            if self.lacks_pool && (template.is_in_ceph() || template.is_stored_in(StorageKind::Volumes))
                || has_gap && failure.code == Some(ErrorCode::UnknownEntity)
                || (has_gap || may_fit) && failure.cause.reason == Some(ErrorReason::NoCapacity)
                // Which storage a mirrored disk needs depends on its group's driver.
                || op.pnode.is_none() && template.is_mirrored() && drivers.len() > 1 && parameter.is_none()
            {
                return true;
            }
        }
        // These are checked against no more than an instance's name and tags.
        let suits_stand_ins = matches!(
            opcode,
            Opcode::InstanceCreate(_)
                | Opcode::FirewallAdd(_)
                | Opcode::FirewallSetParams(_)
                | Opcode::ServiceAdd(_)
                | Opcode::ServiceSetParams(_)
        );
        let named = words(&json!(opcode).to_string());
        self.depends_on_gap(change, &named) || !suits_stand_ins && !named.is_disjoint(&self.stand_ins)
    }

    /// Returns whether an operation with these words may depend on a change that the scratch state lacks. A removal
    /// depends on whatever has used its object.
    fn depends_on_gap(&self, change: &Change, named: &BTreeSet<String>) -> bool {
        !named.is_disjoint(&self.unsettled) || change.action == Action::Remove && self.lacks_release
    }

    /// Gives the scratch state the effect of an opcode that has not run to its end. Returns `false` if that is unknown.
    fn assume(&mut self, opcode: &Opcode, attempt: Attempt) -> bool {
        if attempt.uncommitted.is_some_and(|commands| commands.is_empty() || self.scratch.apply(commands).is_ok()) {
            return true;
        }
        if let Some(new) = attempt.planned {
            let change = Box::new(InstanceChange { provision: Some(Provision::Ready), ..InstanceChange::default() });
            let ready = Command::ModifyInstance { instance: new.id, change };
            if self.scratch.apply(vec![Command::AddInstance(Box::new(new)), ready]).is_ok() {
                return true;
            }
        }
        let state = self.scratch.state();
        let instance = match opcode {
            Opcode::InstanceCreate(op) if state.instance_by_name(&op.instance_name).is_none() => {
                self.stand_ins.insert(op.instance_name.clone());
                protection::stand_in(&state, op)
            }
            Opcode::InstanceShutdown(op) => state.instance_by_name(&op.instance_name).map(|old| Instance {
                want: AdminState::Down,
                owner: None,
                run: None,
                ..old.clone()
            }),
            Opcode::InstanceStartup(op) => {
                state.instance_by_name(&op.instance_name).map(|old| Instance { want: AdminState::Up, ..old.clone() })
            }
            Opcode::InstanceRemove(op) => {
                let Some(old) = state.instance_by_name(&op.instance_name) else { return false };
                let (id, stopped) = (old.id, Instance { owner: None, run: None, ..old.clone() });
                drop(state);
                self.scratch.edit(|state| state.instances.insert(id, stopped));
                return self.scratch.apply(vec![Command::RemoveInstance { instance: id }]).is_ok();
            }
            Opcode::InstanceGrowDisk(op) if op.absolute => {
                let disk = state.instance_by_name(&op.instance_name).and_then(|old| old.disks.get(op.disk));
                let Some(disk) = disk else { return false };
                let ver = disk.mirror.as_ref().map(|mirror| mirror.ver).unwrap_or_default();
                let command = Command::Grow { disk: disk.id, ver, size_mib: op.amount };
                drop(state);
                return self.scratch.apply(vec![command]).is_ok();
            }
            Opcode::InstanceSetParams(op) => {
                self.lacks_nics |= !op.nics.is_empty();
                None
            }
            Opcode::PoolAdd(_) | Opcode::PoolSetParams(_) => {
                self.lacks_pool = true;
                None
            }
            _ => {
                let commands = protection::commands(&state, opcode);
                return commands.is_some_and(|commands| self.scratch.apply(commands).is_ok());
            }
        };
        // Otherwise the edit would copy it.
        drop(state);
        let Some(instance) = instance else { return false };
        self.scratch.edit(|state| state.instances.insert(instance.id, instance));
        true
    }
}

/// Counts the servers that the allocator may consider for a new instance.
fn servers_for(state: &State, op: &InstanceCreate) -> usize {
    let is_wanted = |group: &Group| op.group_name.as_ref().is_none_or(|name| *name == group.name);
    let open = state.nodes.values().filter(|node| node.vm_capable && !node.offline && !node.drained);
    open.filter(|node| state.groups.get(&node.group).is_some_and(is_wanted)).count()
}

/// Returns whether an opcode's checks ask a server only whether it has room and agrees, and not what runs there.
fn asks_for_room(state: &State, opcode: &Opcode) -> bool {
    // Otherwise the run may be a guest's, or one that only has the disks open.
    let is_clear = |it: &Instance| it.run.is_none() || it.want == AdminState::Up && it.owner.is_some();
    let is_known = |name: &str| state.instance_by_name(name).is_some_and(is_clear);
    match opcode {
        Opcode::InstanceCreate(_)
        | Opcode::ClusterSetParams(_)
        | Opcode::FirewallAdd(_)
        | Opcode::FirewallSetParams(_) => true,
        Opcode::InstanceSetParams(op) => is_known(&op.instance_name),
        Opcode::InstanceGrowDisk(op) => is_known(&op.instance_name),
        Opcode::InstanceMoveDisk(op) => is_known(&op.instance_name),
        _ => false,
    }
}

/// Returns the smallest disk of each range of each policy. If any size is allowed, one of these is.
fn least_disk_sizes(state: &State) -> BTreeSet<u64> {
    let ranges = state.groups.keys().flat_map(|group| state.policy(Some(*group)).minmax);
    let least = ranges.map(|bounds| bounds.min.get(&Spec::DiskSize).copied().unwrap_or_default().max(1));
    Some(BTreeSet::from_iter(least)).filter(|sizes| !sizes.is_empty()).unwrap_or([1].into())
}

/// Returns the opcode without what only a server can read or judge: images, adopted volumes and the keys of Ceph. `None`
/// if it has none of these. A disk whose size is not given gets `size_mib`.
fn with_stand_ins(opcode: &Opcode, size_mib: u64) -> Option<Opcode> {
    let mut blank = opcode.clone();
    match &mut blank {
        Opcode::InstanceCreate(op) => {
            let InstanceCreate { disks, no_install, .. } = &mut **op;
            for disk in disks.iter_mut().filter(|disk| disk.image.is_some() || disk.adopt.is_some()) {
                (disk.image, disk.adopt, *no_install) = (None, None, true);
                if disk.size == 0 {
                    disk.size = size_mib;
                }
            }
        }
        Opcode::PoolAdd(PoolAdd { ceph, .. }) | Opcode::PoolSetParams(PoolSetParams { ceph, .. }) => {
            for key in [&mut ceph.ceph_key, &mut ceph.ceph_guest_key].into_iter().flatten() {
                *key = Secret::new(UNKNOWN_TO_PLAN.into());
            }
        }
        _ => {}
    }
    (blank != *opcode).then_some(blank)
}

/// Returns whether a refusal may concern a reference that stands in for a secret.
fn may_be_due_to_secret(change: &Change, opcode: &Opcode, failure: &Failure) -> bool {
    let input = json!(opcode);
    let parameter = failure.cause.parameter.as_deref();
    let blamed = parameter.and_then(|path| input.pointer(&format!("/{path}")).or(input.get(path.split('/').next()?)));
    let blamed = blamed.unwrap_or(&input).to_string();
    change.references.iter().any(|reference| blamed.contains(&json!(reference).to_string()))
}

/// Splits a text so that a name in it has the same words as that name alone, also within a rule or a list.
fn words(text: &str) -> BTreeSet<String> {
    let words = text.split(|character: char| !character.is_alphanumeric() && !"-._".contains(character));
    words.filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
}
