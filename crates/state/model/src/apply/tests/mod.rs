//! Tests of each command's preconditions and effects, and of the invariants of the state.

mod availability;
mod cluster;
mod exemptions;
mod generations;
mod grants;
mod instances;
mod jobs;
mod logins;
mod nodes;
mod people;
mod projects;
mod properties;
mod several_disks;
mod shutdown;

use super::testing::{cluster_of, new_disk, new_instance, new_node, run};
use crate::{
    AdminState, Command, DiskId, DiskTemplate, Generation, Instance, InstanceChange, InstanceId, JobChange, JobEnd,
    JobId, NewJob, Nic, NodeId, Provision, RunId, State, Timestamp, Uuid,
};
use serde_json::{Value, json};

const VM1: InstanceId = InstanceId(Uuid::from_u128(0xf1));
const VM2: InstanceId = InstanceId(Uuid::from_u128(0xf2));
const VM3: InstanceId = InstanceId(Uuid::from_u128(0xf3));
const UNKNOWN: InstanceId = InstanceId(Uuid::from_u128(0xff));
const TOKEN: Uuid = Uuid::from_u128(0x7001);
const EXPIRED: Uuid = Uuid::from_u128(0x7002);

fn instance(id: InstanceId, name: &str, primary: u64) -> Instance {
    let number = id.0.as_u128() as u8;
    let (mac, ip) = (format!("aa:00:00:00:00:{number:02x}"), Some(format!("10.0.0.{number}")));
    Instance {
        want: AdminState::Down,
        hypervisor: "fake".into(),
        os: "busybox+default".into(),
        disk_template: DiskTemplate::File,
        disks: vec![new_disk(DiskId(id.0), 1024, None)],
        nics: vec![Nic {
            uuid: id.0,
            name: None,
            mac,
            ip,
            skipped: [].into(),
            network: None,
            params: Default::default(),
        }],
        ..new_instance(id, name, NodeId(primary))
    }
}

fn join(node: u64, boot: &str, previous: u64, runs: &[u64]) -> Command {
    let runs = runs.iter().copied().map(RunId).collect();
    Command::JoinNode { node: NodeId(node), boot: boot.into(), previous: Generation(previous), runs }
}

fn submit(ops: usize) -> Command {
    let ops = (0..ops).map(|op| (json!({"OP_ID": "OP_TEST_DELAY", "duration": op}), format!("TEST_DELAY({op})")));
    Command::SubmitJob(NewJob { ops: ops.collect(), priority: 0, depends: Vec::new(), user: "root".into() })
}

fn record(job: u64, changes: Vec<JobChange>) -> Command {
    Command::RecordJob { job: JobId(job), changes }
}

fn ended(op: usize, end: JobEnd) -> JobChange {
    JobChange::Ended { op, end }
}

fn modify_instance(instance: InstanceId, change: InstanceChange) -> Command {
    Command::ModifyInstance { instance, change: Box::new(change) }
}

fn provision(instance: InstanceId, provision: Provision) -> Command {
    modify_instance(instance, InstanceChange { provision: Some(provision), ..InstanceChange::default() })
}

/// Returns a cluster with instances, jobs and tokens in various states.
///
/// node01 is the master, node02 a candidate, node03 a witness, and node04 a regular node without instances. All but
/// node04 have joined, in generations 1 to 3. vm1 runs on node01 in run 1, vm2 on node02 is stopped, and vm3 on node02
/// is being removed. Jobs 1 to 6 have two opcodes each and are queued, waiting, running, successful, failed and
/// cancelled. One join token is unused, another has expired.
fn busy() -> State {
    let mut state = cluster_of("ccwr");
    let token = |id, number, expires| Command::AddToken {
        id,
        secret_sha256: String::new(),
        node: new_node(number),
        expires: Timestamp(expires),
    };
    let success = || JobEnd::Success(Value::Null);
    let set_up = vec![
        join(1, "boot1", 0, &[]),
        join(2, "boot2", 0, &[]),
        join(3, "boot3", 0, &[]),
        Command::AddInstance(Box::new(instance(VM1, "vm1", 1))),
        Command::AddInstance(Box::new(instance(VM2, "vm2", 2))),
        Command::AddInstance(Box::new(instance(VM3, "vm3", 2))),
        Command::Own { instance: VM1, node: NodeId(1) },
        provision(VM3, Provision::Removing(JobId(3))),
        Command::SetAddressOwner(Some(NodeId(1))),
        token(TOKEN, 5, u64::MAX),
        token(EXPIRED, 6, 0),
        submit(2),
        submit(2),
        submit(2),
        submit(2),
        submit(2),
        submit(2),
        record(2, vec![JobChange::Waiting { op: 0 }]),
        record(3, vec![JobChange::Running { op: 0 }, JobChange::StepBegun { op: 0, step: "half".into() }]),
        record(4, vec![ended(0, success()), ended(1, success())]),
        record(5, vec![ended(0, JobEnd::Error(json!("no")))]),
        record(6, vec![ended(0, JobEnd::Canceled)]),
    ];
    run(&mut state, set_up).unwrap();
    state
}

/// Checks rows of (description, command, expected rejection) against the [busy] cluster. The state must not change,
/// whether the command is alone or follows valid commands in its batch.
fn check_refused(rows: Vec<(&str, Command, &str)>) {
    for (what, command, answer) in rows {
        for before in [vec![], vec![submit(1), Command::Own { instance: VM2, node: NodeId(2) }]] {
            let mut state = busy();
            let mut batch = before;
            batch.push(command.clone());
            let original = state.clone();
            let rejection = run(&mut state, batch).expect_err(what);
            assert_eq!(rejection.to_string(), answer, "{what}");
            assert_eq!(state, original, "{what}: a rejected proposal has changed the state");
        }
    }
}

/// Returns the busy cluster after applying commands that must be accepted.
fn after(commands: Vec<Command>) -> State {
    let mut state = busy();
    run(&mut state, commands).unwrap();
    state
}

fn want(state: AdminState) -> Box<InstanceChange> {
    Box::new(InstanceChange::want(state))
}

fn run_of(state: &State, id: InstanceId) -> Option<(u64, u64, u64)> {
    let instance = &state.instances[&id];
    let owner = instance.owner?;
    Some((owner.node.0, owner.generation.0, instance.run.unwrap_or(RunId(0)).0))
}
