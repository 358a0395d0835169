//! A simulated master: the lab as its job runner sees it, with interruption points.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jobs::{CallError, ProposeError, Runner, World};
use model::{Applied, Command, JobId, NodeId, State, Timestamp, Uuid};
use protocol::Failure;
use protocol::agent::{Call, Reply};

use crate::lab::{Fault, Lab, Stop};
use crate::machine::describe_call;
use crate::transcript::{self, Event};

/// What happens at an interruption point.
enum PointOutcome {
    Proceed,
    UnknownOutcome,
}

/// A master term. Dropping it stops all its jobs where they are.
pub struct MasterTerm {
    lab: Arc<Lab>,
    term: u64,
    runtime: tokio::runtime::Runtime,
}

impl MasterTerm {
    /// Starts a job runner for a term that has been committed.
    pub fn new(lab: &Arc<Lab>, term: u64) -> Self {
        let parked = Arc::clone(lab);
        let runtime =
            tokio::runtime::Builder::new_current_thread().on_thread_park(move || parked.on_idle()).build().unwrap();
        runtime.spawn(Runner::new(Arc::new(Master { lab: Arc::clone(lab), term })).run());
        Self { lab: Arc::clone(lab), term, runtime }
    }

    /// Returns what its jobs see of the cluster.
    pub fn world(&self) -> impl World + use<> {
        Master { lab: Arc::clone(&self.lab), term: self.term }
    }

    /// Runs until the cluster is idle or the master is stopped. Returns `false` if it was stopped.
    pub fn settle(&self) -> bool {
        if !transcript::replay(&self.lab, &Master { lab: Arc::clone(&self.lab), term: self.term }) {
            self.runtime.block_on(self.lab.idle.notified());
        }
        let uuids = self.lab.inner().uuids;
        self.lab.inner().transcript.record(|| Event::Settled { uuids: uuids as u64 });
        !self.lab.inner().halted
    }
}

struct Master {
    lab: Arc<Lab>,
    term: u64,
}

impl Master {
    /// One of the points at which the master may be stopped.
    async fn point(&self) -> PointOutcome {
        tokio::task::yield_now().await;
        self.lab.crash_if_due();
        let halted = {
            let mut inner = self.lab.inner();
            inner.points += 1;
            match inner.stop {
                Some((at, Stop::Death)) if at == inner.points => {
                    inner.halted = true;
                    self.lab.idle.notify_one();
                }
                Some((at, Stop::UnknownOutcome)) if at == inner.points => return PointOutcome::UnknownOutcome,
                _ => {}
            }
            inner.halted
        };
        if halted {
            std::future::pending::<()>().await;
        }
        PointOutcome::Proceed
    }

    fn fault(&self, call: &str) -> Option<Fault> {
        let mut inner = self.lab.inner();
        let (_, times, fault) =
            inner.faults.iter_mut().find(|(prefix, times, _)| *times > 0 && call.starts_with(prefix.as_str()))?;
        *times -= 1;
        Some(fault.clone())
    }

    fn execute(&self, node: NodeId, call: &Call) -> Result<Reply, CallError> {
        let mut inner = self.lab.inner();
        let state = Arc::clone(&inner.state);
        assert!(call.since() <= state.level, "a node at level {} may not know {call:?}", state.level);
        let name = state.node_name(node);
        let Some(machine) = inner.machines.get_mut(&node) else {
            return Err(CallError::Unreachable("no route to host".into()));
        };
        if self.term < machine.term {
            return Err(CallError::Deposed);
        }
        if machine.down {
            return Err(CallError::Unreachable("no route to host".into()));
        }
        machine.term = self.term;
        let outcome = match call {
            Call::RunCopyTask { owner, task } => crate::copying::poll(&mut inner, node, *owner, task),
            _ => machine.execute(call, &state),
        };
        crate::machine::share_files(&mut inner.machines, node);
        crate::replicas::replicate(&mut inner.machines, &state);
        crate::migration::deliver(&mut inner.machines);
        crate::migration::check_running(&inner.machines, &state);
        // Leave these out of the journal: every operation runs hooks, and no machine has reflinks.
        if !matches!(call, Call::RunHooks { .. } | Call::CheckReflinks { .. }) {
            inner.journal.push(format!("{name} {}", describe_call(call)));
        }
        outcome.map_err(CallError::Failed)
    }
}

#[async_trait]
impl World for Master {
    fn state(&self) -> Arc<State> {
        self.lab.state()
    }

    fn without_uplink(&self) -> std::collections::BTreeSet<NodeId> {
        self.lab.inner().machines.values().filter(|it| it.lacks_uplink).map(|it| it.id).collect()
    }

    fn hosts(&self) -> std::collections::BTreeMap<NodeId, placement::Host> {
        let (state, inner) = (self.state(), self.lab.inner());
        let servers = inner.machines.values().filter(|it| state.nodes.get(&it.id).is_some_and(|node| node.vm_capable));
        servers.filter(|it| it.memory_total_mib > 0).map(|it| (it.id, it.facts(&state).host())).collect()
    }

    async fn changed(&self, seen: &Arc<State>) -> Arc<State> {
        let mut states = self.lab.states.subscribe();
        states.wait_for(|state| !Arc::ptr_eq(state, seen)).await.unwrap().clone()
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Applied>, ProposeError> {
        if let PointOutcome::UnknownOutcome = self.point().await {
            return Err(ProposeError::Interrupted);
        }
        self.lab.inner().transcript.record(|| Event::Proposed(commands.clone()));
        let outcome = self.lab.propose(self.term, commands);
        if let PointOutcome::UnknownOutcome = self.point().await {
            return Err(ProposeError::Interrupted);
        }
        outcome.map_err(ProposeError::Rejected)
    }

    async fn call(
        &self,
        node: NodeId,
        call: Call,
        job: Option<JobId>,
        _deadline: Duration,
    ) -> Result<Reply, CallError> {
        let lost = || CallError::Unreachable("connection refused".into());
        if let PointOutcome::UnknownOutcome = self.point().await {
            return Err(lost());
        }
        self.lab.inner().transcript.record(|| Event::Called(node, Box::new(call.clone())));
        let answer = match self.fault(&describe_call(&call)) {
            None => self.execute(node, &call),
            Some(Fault::Refused) => Err(CallError::Failed(Failure::failed("no such luck"))),
            Some(Fault::Failed) => {
                let _ = self.execute(node, &call);
                Err(CallError::Failed(Failure::failed("no such luck")))
            }
            Some(Fault::Aborted) => Err(CallError::Failed(protocol::agent::killed(job.unwrap()))),
            Some(Fault::Unreachable) => Err(lost()),
            Some(Fault::AnswerLost) => {
                let _ = self.execute(node, &call);
                Err(lost())
            }
            Some(Fault::Gate) => {
                self.lab.gate.notified().await;
                self.execute(node, &call)
            }
        };
        if let PointOutcome::UnknownOutcome = self.point().await {
            return Err(lost());
        }
        answer
    }

    async fn enrol(&self, node: NodeId) -> Result<(), String> {
        self.point().await;
        self.lab.inner().transcript.record(|| Event::Enrolled(node));
        if self.fault("enrol").is_some() {
            return Err("its disk is full".into());
        }
        self.lab.inner().members.insert(node);
        self.point().await;
        Ok(())
    }

    async fn expel(&self, node: NodeId, _address: Ipv4Addr) -> Result<Option<String>, String> {
        self.point().await;
        self.lab.inner().transcript.record(|| Event::Expelled(node));
        if let Some(fault) = self.fault("expel") {
            return match fault {
                Fault::Refused => Err("it is still a member after 20 s".into()),
                _ => {
                    self.lab.inner().members.remove(&node);
                    Ok(Some("connection refused".into()))
                }
            };
        }
        let had_left = {
            let mut inner = self.lab.inner();
            inner.members.remove(&node);
            inner.machines.get_mut(&node).map(|machine| std::mem::replace(&mut machine.left, true))
        };
        self.point().await;
        Ok(match had_left {
            Some(false) => None,
            // A node that has left no longer answers.
            _ => Some("connection refused".into()),
        })
    }

    async fn resolve(&self, name: &str) -> Result<Ipv4Addr, String> {
        match name.trim_start_matches(|c: char| c.is_ascii_alphabetic()).parse::<u8>() {
            Ok(number) => Ok(Ipv4Addr::new(10, 0, 0, 100 + number)),
            Err(_) => Err("Name or service not known".into()),
        }
    }

    fn applied_index(&self) -> u64 {
        self.lab.inner().index
    }

    fn check_certificates(&self) -> Vec<String> {
        Vec::new()
    }

    fn encrypt(&self, text: &str) -> Result<model::Secret, protocol::Failure> {
        Ok(model::Secret(text.into()))
    }

    fn reveal(&self, secret: &model::Secret) -> Result<String, protocol::Failure> {
        Ok(secret.0.clone())
    }

    async fn new_key(&self) -> Result<model::Uuid, protocol::Failure> {
        Ok(model::Uuid::from_u128(2))
    }

    fn new_authority(&self) -> Result<jobs::Authority, protocol::Failure> {
        let key = model::Secret("new key".into());
        Ok(jobs::Authority { certificate: "new CA".into(), key, public_key: "new".into() })
    }

    async fn reencrypt(&self) -> Result<(), protocol::Failure> {
        Ok(())
    }

    fn certify(&self, node: NodeId, request: &str) -> Result<String, String> {
        let cluster = self.lab.state().cluster.as_ref().map(|cluster| cluster.name.clone()).unwrap();
        Ok(format!("{request} signed for {} of {cluster}", self.lab.state().node_name(node)))
    }

    async fn answers(&self, _address: Ipv4Addr, _port: u16) -> bool {
        false
    }

    fn new_token(&self) -> Result<(String, String), String> {
        Ok(("word".into(), "digest".into()))
    }

    async fn problems(&self) -> Vec<model::health::Problem> {
        self.lab.inner().problems.clone()
    }

    async fn survey(&self) -> (Vec<model::health::Problem>, Vec<protocol::agent::Problem>) {
        let inner = self.lab.inner();
        (inner.problems.clone(), inner.findings.clone())
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.lab.inner().clock)
    }

    async fn sleep(&self, duration: Duration) {
        let _ = self.lab.sleep_until(self.now().0 + duration.as_micros() as u64).await;
    }

    fn new_uuid(&self) -> Uuid {
        let mut inner = self.lab.inner();
        inner.uuids += 1;
        // Vary the first bytes too, because MAC addresses are derived from them.
        Uuid::from_u128((inner.uuids << 104) | inner.uuids)
    }
}

impl Lab {
    /// Sets the one problem that `cardume status` reports.
    pub fn set_problem(&self, code: protocol::health::Code, name: &str) {
        self.inner().problems = vec![model::health::Problem {
            code: code.as_str().into(),
            severity: model::health::Severity::Critical,
            kind: code.kind(),
            name: name.into(),
            since: model::Timestamp(0),
            text: String::new(),
            advice: String::new(),
        }];
    }
}
