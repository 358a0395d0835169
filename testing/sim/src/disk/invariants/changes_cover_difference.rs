//! I16: a unit that differs from a cut counts as changed, also after a crash.

use crate::disk::world::{UNITS, World};

pub fn check(world: &World) -> Option<String> {
    world.cuts.tracked.iter().filter(|(_, tracked)| tracked.is_held).find_map(|(index, tracked)| {
        let now = &world.nodes[*index].backing.cache;
        let unit = (0..UNITS).find(|unit| now[*unit] != tracked.content[*unit] && !tracked.changed.contains(unit))?;
        Some(format!("I16: unit {unit} of node {index} has changed since its cut, but does not count as changed"))
    })
}
