//! I6: when a node is declared dead for silence, its lease for that generation has expired on its own clock.

use model::Life;

use crate::cluster::world::World;

pub fn check(world: &World, node: usize, life: Life) -> Option<String> {
    let until = world.leases.get(&(node, life)).copied().unwrap_or_default();
    let now = world.machines[node].clock.show(world.now);
    (now < until).then(|| {
        format!("I6: node {node} was declared dead in generation {life}, but its lease lasts another {:?}", until - now)
    })
}
