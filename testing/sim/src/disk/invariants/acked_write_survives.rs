//! I2: every member of the in-sync set has all acknowledged writes (G2), and has all flushed writes durably (G1).

use crate::disk::log::node_id;
use crate::disk::world::World;

pub fn check(world: &World) -> Option<String> {
    for (index, node) in world.nodes.iter().enumerate() {
        if !world.log.mirror().is_member_on(node_id(index)) || world.restored == Some(index) {
            continue;
        }
        for unit in 0..world.oracle.units() {
            let durable = world.oracle.allowed_durable(unit);
            if !durable.contains(&node.backing.durable[unit]) {
                let holds = node.backing.durable[unit];
                return Some(format!(
                    "I2: unit {unit} of member {index} durably holds {holds:#x}, of flushed writes {durable:x?}"
                ));
            }
            // A member that lost power may lack unflushed writes.
            let allowed = if node.relaxed { durable } else { world.oracle.allowed(unit) };
            if !allowed.contains(&node.backing.cache[unit]) {
                let holds = node.backing.cache[unit];
                return Some(format!("I2: unit {unit} of member {index} holds {holds:#x}, of writes {allowed:x?}"));
            }
        }
    }
    None
}
