//! I2: every member of the in-sync set has all acknowledged writes (G2), and has all flushed writes durably (G1).

use crate::disk::log::node_id;
use crate::disk::world::World;

pub fn check(world: &World) -> Option<String> {
    let oracle = &world.oracle;
    for (index, node) in world.nodes.iter().enumerate() {
        if !world.log.mirror().is_member_on(node_id(index)) || world.restored == Some(index) {
            continue;
        }
        for unit in 0..oracle.units() {
            let (holds, kept) = (node.backing.cache[unit], node.backing.durable[unit]);
            if !oracle.allows_durable(unit, kept) {
                let durable = oracle.allowed_durable(unit);
                return Some(format!(
                    "I2: unit {unit} of member {index} durably holds {kept:#x}, of flushed writes {durable:x?}"
                ));
            }
            // A member that lost power may lack unflushed writes.
            let is_allowed = if node.relaxed { oracle.allows_durable(unit, holds) } else { oracle.allows(unit, holds) };
            if !is_allowed {
                let allowed = if node.relaxed { oracle.allowed_durable(unit) } else { oracle.allowed(unit) };
                return Some(format!("I2: unit {unit} of member {index} holds {holds:#x}, of writes {allowed:x?}"));
            }
        }
    }
    None
}
