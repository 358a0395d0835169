//! Runs the operations of a plan in a [scratch world](Scratch), so that their own checks refuse a file before its first
//! change.
//!
//! An operation stops where it needs a server, and the scratch state then lacks its effect. A refusal that may be due
//! to such a gap is dropped: each operation checks again when it runs, but a wrong refusal would bar a good file.

use std::collections::BTreeSet;
use std::sync::Arc;

use configuration::Operation;
use futures::FutureExt as _;
use model::capabilities::StorageKind;
use model::{AdminState, Instance, Job, JobId, JobStatus, Op, State};
use protocol::config::{Action, Change};
use protocol::wire::Request;
use protocol::{ErrorCode, Failure, FailureExt, Opcode};
use serde_json::{Value, json};

use super::CommandsOf;
use super::scratch::Scratch;
use crate::context::{Context, Halt};
use crate::ops::instance::create;
use crate::ops::{dry_run, protection};
use crate::world::World;

/// The job that holds the step records. No real job has this number.
const JOB: JobId = JobId(u64::MAX);

pub(super) struct Rehearsal<'a> {
    world: &'a dyn World,
    caller: &'a str,
    commands_of: CommandsOf<'a>,
    scratch: Arc<Scratch>,
    /// The [words] in the names of the objects whose changes the scratch state lacks.
    unsettled: BTreeSet<String>,
    /// The new instances, which the scratch state has without their disks and NICs.
    stand_ins: BTreeSet<String>,
    lacks_pool: bool,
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
            lacks_pool: false,
        }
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
        let commands = (self.commands_of)(&self.scratch.state(), request.clone());
        let apply = |commands| self.scratch.apply(commands).map_err(Failure::from);
        let refusal = match commands.map(|commands| commands.and_then(apply)) {
            Some(Ok(_)) => return Ok(()),
            Some(Err(failure)) if !self.depends_on_gap(change, &words(&json!(request).to_string())) => Err(failure),
            Some(Err(_)) | None => Ok(()),
        };
        self.unsettled.extend(words(&change.name));
        refusal
    }

    fn check_opcode(&mut self, change: &Change, opcode: &Opcode) -> Result<(), Failure> {
        // Guests start after all other changes.
        if matches!(opcode, Opcode::InstanceStartup(_))
            || matches!(opcode, Opcode::InstanceSetParams(op) if self.stand_ins.contains(&op.instance_name))
        {
            return Ok(());
        }
        let refusal = match self.run(opcode) {
            Some(Ok(())) => return Ok(()),
            Some(Err(failure)) if !self.is_doubtful(change, opcode, &failure) => Err(failure),
            Some(Err(_)) | None => Ok(()),
        };
        // Also after a refusal, so that one mistake is reported once.
        if !self.assume(opcode) {
            self.unsettled.extend(words(&change.name));
        }
        refusal
    }

    /// Returns the outcome of an opcode, or `None` if it has stopped before that.
    fn run(&self, opcode: &Opcode) -> Option<Result<(), Failure>> {
        self.scratch.edit(|state| state.jobs.insert(JOB, self.job(opcode)));
        let ctx = Context::new(self.scratch.clone(), JOB, 0, Arc::default(), Arc::default());
        let outcome = dry_run::execute(ctx, opcode.clone()).now_or_never();
        self.scratch.edit(|state| state.jobs.remove(&JOB));
        match (self.scratch.take_gave_up(), outcome?) {
            (true, _) | (_, Err(Halt::Interrupted)) => None,
            (false, Ok(_)) => Some(Ok(())),
            (false, Err(Halt::Failed(failure))) => Some(Err(failure)),
        }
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

    /// Returns whether a refusal may be due to what the rehearsal lacks: an earlier change, or the value of a secret.
    fn is_doubtful(&self, change: &Change, opcode: &Opcode, failure: &Failure) -> bool {
        let input = json!(opcode);
        let parameter = failure.cause.parameter.as_deref().and_then(|path| input.get(path.split('/').next()?));
        let blamed = parameter.unwrap_or(&input).to_string();
        if change.references.iter().any(|reference| blamed.contains(&json!(reference).to_string())) {
            return true;
        }
        // A creation also uses the default pool and the default image, which it does not name.
        if let Opcode::InstanceCreate(op) = opcode {
            let template = create::plan::template(&self.scratch.state(), op);
            if self.lacks_pool && (template.is_in_ceph() || template.is_stored_in(StorageKind::Volumes))
                || !self.unsettled.is_empty() && failure.code == Some(ErrorCode::UnknownEntity)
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
        let named = words(&input.to_string());
        self.depends_on_gap(change, &named) || !suits_stand_ins && !named.is_disjoint(&self.stand_ins)
    }

    /// Returns whether an operation with these words may depend on a change that the scratch state lacks. A removal
    /// depends on whatever has used its object.
    fn depends_on_gap(&self, change: &Change, named: &BTreeSet<String>) -> bool {
        !named.is_disjoint(&self.unsettled) || change.action == Action::Remove && !self.unsettled.is_empty()
    }

    /// Gives the scratch state the effect of an opcode that has not run to its end. Returns `false` if that is unknown.
    fn assume(&mut self, opcode: &Opcode) -> bool {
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

/// Splits a text so that a name in it has the same words as that name alone, also within a rule or a list.
fn words(text: &str) -> BTreeSet<String> {
    let words = text.split(|character: char| !character.is_alphanumeric() && !"-._".contains(character));
    words.filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
}
