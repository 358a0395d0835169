//! Stands in for the cluster's agents, jobs and HA controller: starts the instance where it can run, fails it over,
//! migrates it, and takes it over from a partitioned node.

use mirror::engine::{Event, Notice, RoleStatus};
use model::{Applied, Command, NodeGeneration, RunId, Uuid};

use crate::disk::guest;
use crate::disk::log::{DISK, INSTANCE, boot_name, index, node_id};
use crate::disk::world::{Ev, World};

/// The operation in progress.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Operation {
    #[default]
    Nothing,
    /// The guest was stopped and its disk is being released. It is to start on `to`.
    Failover { run: RunId, to: usize },
    /// A live migration and its progress.
    Migration { id: Uuid, run: RunId, from: usize, to: usize, quiesced: bool, give_up_at: u64 },
    /// A running node was declared dead. It rejoins at `until`.
    Zombie { node: usize, run: Option<RunId>, until: u64 },
}

#[derive(Debug, Default)]
pub struct Agent {
    pub operation: Operation,
    migrations: u128,
    /// The node on which the instance is to start next.
    next_primary: Option<usize>,
    /// When the record is next sent to all nodes.
    pub next_view: u64,
    suspended_since: Option<u64>,
}

impl Agent {
    pub fn is_busy(&self) -> bool {
        self.operation != Operation::Nothing
    }
}

/// Handles the agent's timer: reconciles the instance and advances the current operation.
pub fn act(world: &mut World) {
    let pause = world.rng.range(5_000, 30_000);
    world.after(pause, Ev::Agent);
    if world.now >= world.agent.next_view {
        world.agent.next_view = world.now + 200_000;
        world.broadcast_view();
    }
    if !world.faults {
        for node in 0..world.nodes.len() {
            match world.nodes[node].up {
                true => world.start_daemon(node),
                false => world.after(0, Ev::Boot(node)),
            }
        }
    }
    give_up_suspended(world);
    advance(world);
    match world.owner() {
        None => assign_owner(world),
        Some(owner) if !world.nodes[owner].up => force(world),
        Some(owner) => serve(world, owner),
    }
}

/// Kills a guest that is suspended because the only in-sync replica has lost acknowledged writes, as an operator would.
/// It is then started on that replica's node.
fn give_up_suspended(world: &mut World) {
    let Some(owner) = world.owner() else { return };
    let suspended = world.nodes[owner].daemon.as_ref().is_some_and(|daemon| daemon.status().suspended);
    if !suspended {
        world.agent.suspended_since = None;
        return;
    }
    let since = *world.agent.suspended_since.get_or_insert(world.now);
    let Some(run) = world.log.instance().run.filter(|_| world.now - since > 3_000_000) else { return };
    world.note(|| format!("agent: run {run} is given up, its last member is lost"));
    guest::stop(world);
    world.agent.operation = Operation::Nothing;
    if world.log.apply(Command::Disown { instance: INSTANCE, run, want: None }).is_ok() {
        world.broadcast_view();
    }
}

/// Starts the instance when it has no owner.
fn assign_owner(world: &mut World) {
    if matches!(world.agent.operation, Operation::Failover { .. }) || world.faults && world.rng.chance(70) {
        return;
    }
    let log = &world.log;
    let can = |node: &usize| {
        let here = &world.nodes[*node];
        here.up
            && here.daemon.is_some()
            && log.boot(*node) == boot_name(*node, here.boot)
            && log.mirror().is_member_on(node_id(*node))
    };
    let mut candidates: Vec<usize> = (0..world.nodes.len()).filter(can).collect();
    let intact = |node: &usize| {
        let member = log.mirror().replica_on(node_id(*node)).and_then(|(_, replica)| replica.member.clone());
        member.as_deref() == Some(log.boot(*node))
    };
    if candidates.iter().any(intact) {
        candidates.retain(intact);
    }
    if candidates.is_empty() {
        return force(world);
    }
    let wish = world.agent.next_primary.take().filter(|wanted| candidates.contains(wanted));
    let Some(node) = wish.or_else(|| world.rng.pick(&candidates).copied()) else { return };
    // Nothing is left of the previous run.
    if let Ok(Applied::Run(run)) = world.log.apply(Command::Own { instance: INSTANCE, node: node_id(node) }) {
        begin(world, node, run);
    }
}

/// Occasionally forces a promotion while all in-sync replicas are on nodes that are off, as an impatient operator
/// would.
fn force(world: &mut World) {
    let mirror = world.log.mirror();
    let dead = (0..world.nodes.len()).all(|node| !world.nodes[node].up || !mirror.is_member_on(node_id(node)));
    let can = |node: &usize| {
        let here = &world.nodes[*node];
        let joined = world.log.boot(*node) == boot_name(*node, here.boot);
        here.daemon.is_some() && here.superblock.consistent && joined && !world.forked.contains(node)
    };
    let candidates: Vec<usize> = (0..world.nodes.len()).filter(can).collect();
    if !dead || !world.faults || world.agent.operation != Operation::Nothing || !world.rng.chance(10) {
        return;
    }
    let Some(node) = world.rng.pick(&candidates).copied() else { return };
    force_on(world, node);
}

/// Forces the promotion of a node's replica, and starts the instance there.
pub fn force_on(world: &mut World, node: usize) {
    let bases = vec![(DISK, world.nodes[node].superblock.hw.ver)];
    let force = Command::Force { instance: INSTANCE, node: node_id(node), bases, asserted_off: true };
    if let Ok(Applied::Run(run)) = world.log.apply(force) {
        world.note(|| format!("agent: run {run} is forced on node {node}"));
        world.tally.forced += 1;
        world.forced = true;
        begin(world, node, run);
    }
}

/// Starts the instance on the node that it was assigned to.
fn begin(world: &mut World, node: usize, run: RunId) {
    guest::begin(world, node, run);
    world.broadcast_view();
    let view = world.log.view();
    world.notify(node, Event::Promote(view));
}

/// Promotes the owner's replica, and releases the instance if its guest is gone.
fn serve(world: &mut World, owner: usize) {
    let Some(daemon) = &world.nodes[owner].daemon else { return };
    let epoch = world.log.mirror().epoch;
    let status = daemon.status();
    if status.role == RoleStatus::Secondary && !matches!(world.agent.operation, Operation::Failover { .. }) {
        let view = world.log.view();
        world.notify(owner, Event::Promote(view));
    }
    let run = world.log.instance().run;
    let is_alive = world.guest.alive && Some(world.guest.run) == run && world.guest.node == owner;
    if !is_alive && world.agent.operation == Operation::Nothing && status.epoch == epoch {
        fail_over(world, owner);
    }
}

/// Stops the guest and releases its disk. It is then started on a random node, possibly the same.
pub fn fail_over(world: &mut World, owner: usize) {
    let Some(run) = world.log.instance().run else { return };
    let to = world.rng.range(0, world.nodes.len() as u64) as usize;
    world.agent.operation = Operation::Failover { run, to };
    world.note(|| format!("agent: failover of run {run} from node {owner} to node {to}"));
    guest::stop(world);
    world.notify(owner, Event::EndRun(run));
    world.notify(owner, Event::Release);
}

/// Starts a live migration.
pub fn migrate(world: &mut World, from: usize, to: usize) {
    world.agent.migrations += 1;
    let id = Uuid::from_u128(0x3160_0000 + world.agent.migrations);
    let prepare = Command::Prepare { instance: INSTANCE, migration: id, to: node_id(to) };
    if let Ok(Applied::Run(run)) = world.log.apply(prepare) {
        world.note(|| format!("agent: migration {id} from node {from} to node {to} as run {run}"));
        let give_up_at = world.now + world.rng.range(20_000, 3_000_000);
        world.agent.operation = Operation::Migration { id, run, from, to, quiesced: false, give_up_at };
        world.broadcast_view();
        world.notify(to, Event::Standby(run));
        // The guest is paused for the whole migration.
        world.guest.paused = true;
    }
}

/// Declares a running node dead: its lease has expired and its guest is stopped.
pub fn take_over(world: &mut World, node: usize) {
    let run = world.log.instance().run;
    world.note(|| format!("agent: node {node} is declared dead"));
    world.notify(node, Event::Lease(false));
    guest::stop(world);
    let boot = format!("nowhere-{}", world.now);
    world.log.join(node, boot, Vec::new());
    world.broadcast_view();
    let until = world.now + world.rng.range(50_000, 2_000_000);
    world.agent.operation = Operation::Zombie { node, run, until };
}

/// Advances the operation in progress.
fn advance(world: &mut World) {
    match world.agent.operation.clone() {
        Operation::Nothing => {}
        Operation::Failover { run, to } => {
            if world.log.instance().run != Some(run) {
                world.agent.operation = Operation::Nothing;
                world.agent.next_primary = Some(to);
            } else if let Some(owner) = world.owner() {
                let view = world.log.view();
                let role = world.nodes[owner].daemon.as_ref().map(|daemon| daemon.status().role);
                // After a daemon restart, the disk must be promoted again before it can be released cleanly.
                if role == Some(RoleStatus::Secondary) {
                    world.notify(owner, Event::Promote(view));
                }
                world.notify(owner, Event::EndRun(run));
                world.notify(owner, Event::Release);
            } else {
                world.agent.operation = Operation::Nothing;
            }
        }
        Operation::Migration { id, run, from, to, quiesced, give_up_at } => {
            advance_migration(world, id, run, from, to, quiesced, give_up_at);
        }
        Operation::Zombie { node, run, until } => {
            if world.now >= until || !world.faults {
                let boot = boot_name(node, world.nodes[node].boot);
                if world.nodes[node].up && world.log.boot(node) != boot {
                    let generation = world.log.join(node, boot, Vec::new());
                    world.nodes[node].generation = generation;
                    world.broadcast_view();
                    world.notify(node, Event::Generation(generation));
                    world.notify(node, Event::Lease(true));
                    if let Some(run) = run {
                        world.notify(node, Event::EndRun(run));
                    }
                }
                world.agent.operation = Operation::Nothing;
            }
        }
    }
}

fn advance_migration(world: &mut World, id: Uuid, run: RunId, from: usize, to: usize, quiesced: bool, give_up_at: u64) {
    let instance = world.log.instance();
    let is_finished = instance.migration.is_none_or(|migration| migration.id != id);
    if is_finished {
        world.agent.operation = Operation::Nothing;
        let owner = instance.owner.map(|owner| index(owner.node));
        if world.log.handed_over.contains(&id) {
            if world.guest.alive && owner == Some(to) && world.nodes[to].up {
                guest::moved(world, to, run);
            } else {
                guest::stop(world);
            }
            let view = world.log.view();
            world.notify(to, Event::Promote(view));
        } else {
            // The migration was cancelled, or the source's generation has ended.
            world.guest.paused = false;
            world.notify(to, Event::EndRun(run));
            world.notify(from, Event::Resume(id));
        }
        return;
    }
    if world.now >= give_up_at {
        decide(world, Command::Cancel { migration: id });
    } else if quiesced {
        decide(world, Command::Handover { migration: id });
    } else if world.guest.is_quiet() {
        world.notify(from, Event::Quiesce(id));
    }
    // Occasionally both commands race: one from a job, and one from the next master that resumed it.
    if world.now >= give_up_at && world.rng.chance(30) {
        decide(world, Command::Handover { migration: id });
    }
}

fn decide(world: &mut World, command: Command) {
    if world.log_down && world.faults {
        return;
    }
    world.note(|| format!("agent: {command:?}"));
    if world.log.apply(command).is_ok() {
        world.broadcast_view();
    }
}

/// Handles a notice from an engine.
pub fn on_notice(world: &mut World, node: usize, notice: &Notice) {
    world.note(|| format!("node {node}: {notice:?}"));
    match (notice, world.agent.operation.clone()) {
        (Notice::Released, Operation::Failover { run, .. }) if world.owner() == Some(node) => {
            let by = NodeGeneration { node: node_id(node), generation: world.nodes[node].generation };
            if world.log.instance().owner == Some(by)
                && world.log.apply(Command::Disown { instance: INSTANCE, run, want: None }).is_ok()
            {
                world.broadcast_view();
            }
        }
        (Notice::BackingRecovered, _) => world.after(1_000, Ev::Reopen(node)),
        (Notice::Quiesced { migration, .. }, Operation::Migration { id, run, from, to, give_up_at, .. })
            if *migration == id && node == from =>
        {
            world.agent.operation = Operation::Migration { id, run, from, to, quiesced: true, give_up_at };
        }
        _ => {}
    }
}
