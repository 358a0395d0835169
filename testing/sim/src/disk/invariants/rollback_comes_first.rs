//! I17: no request of a guest is answered while its disk's rollback is unfinished.

use crate::disk::world::World;

pub fn reply(world: &World, node: usize) -> Option<String> {
    world.log.mirror().rollback.map(|_| format!("I17: node {node} answered the guest before the rollback had finished"))
}
