//! I6: when a node is declared dead for silence, its lease for that generation has expired on its own clock.

use model::Generation;

use crate::cluster::world::World;

pub fn check(world: &World, node: usize, generation: Generation) -> Option<String> {
    let until = world.leases.get(&(node, generation)).copied().unwrap_or_default();
    let now = world.machines[node].clock.read_at(world.now);
    (now < until).then(|| {
        format!(
            "I6: node {node} was declared dead in generation {generation}, but its lease lasts another {:?}",
            until - now
        )
    })
}
