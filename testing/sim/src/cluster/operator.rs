//! A simulated administrator who keeps submitting jobs during faults. Nothing is ever forced, so no data may be lost.

use model::{ClusterChange, Command, NewJob};
use serde_json::{Value, json};

use crate::cluster::daemon::Token;
use crate::cluster::members::{index, name};
use crate::cluster::world::{Ev, World};

/// Returns a job with one opcode for an instance.
pub fn job(disk: usize, mut op: Value) -> Command {
    op["instance_name"] = name(disk).into();
    Command::SubmitJob(NewJob { ops: vec![(op, String::new())], priority: 0, depends: Vec::new(), user: "root".into() })
}

/// Submits a random command and schedules the next one.
pub fn act(world: &mut World) {
    if !world.faults {
        return;
    }
    let next = world.rng.range(100_000, 3_000_000);
    world.after(next, Ev::Operator);
    if world.raft.state.master_term.is_none() {
        return;
    }
    let manual = world.raft.state.cluster.as_ref().is_some_and(|cluster| !cluster.ha);
    let disk = world.rng.range(0, world.plan.instances() as u64) as usize;
    let command = match world.rng.range(0, 10) {
        0..3 if manual => Command::ModifyCluster(ClusterChange { ha: Some(true), ..ClusterChange::default() }),
        0..3 if world.plan.ft => return world.threaten_primary(),
        _ if world.plan.ft && world.rng.chance(60) => {
            job(disk, json!({"OP_ID": "OP_SNAPSHOT_CREATE", "snapshot_name": world.now.to_string()}))
        }
        0..5 => job(disk, json!({"OP_ID": "OP_INSTANCE_MIGRATE"})),
        5..8 => job(disk, json!({"OP_ID": "OP_INSTANCE_FAILOVER"})),
        8 => job(disk, json!({"OP_ID": "OP_INSTANCE_REBOOT", "reboot_type": "hard"})),
        _ => job(disk, json!({"OP_ID": "OP_INSTANCE_REBOOT", "reboot_type": "soft"})),
    };
    submit(world, command);
}

/// Proposes a command through the master, if there is one.
pub fn submit(world: &mut World, command: Command) {
    let Some(master) = world.raft.state.master_term else { return };
    world.forward_proposal(index(master.node), vec![command], Some(master.term), Token::Master);
}
