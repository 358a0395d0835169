//! I12: the master IP is on at most one node, among those whose guard is able to enforce it. A new guard learns of the
//! address from its daemon.

use crate::cluster::world::World;

/// How long a resumed guard takes to notice that its lease has expired, in microseconds.
const ENFORCEMENT_MARGIN: u64 = 150_000;

pub fn check(world: &World) -> Option<String> {
    let counts = |node: &usize| {
        let machine = &world.machines[*node];
        let clock = machine.clock.read_at(world.now);
        let leased = machine.guard.as_ref().is_some_and(|process| process.inner.guard.holds(clock));
        let (guarded, since) = machine.guarded;
        let has_identity = machine.guard.is_some() && machine.guard_record.identity.is_some();
        leased || guarded && has_identity && world.now > since + ENFORCEMENT_MARGIN
    };
    let mut holders = (0..world.machines.len()).filter(|node| world.machines[*node].has_master_ip).filter(counts);
    let (one, other) = (holders.next()?, holders.next()?);
    Some(format!("I12: nodes {one} and {other} both have the master IP"))
}
