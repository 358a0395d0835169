//! I5: every difference between a member and a non-member replica is recorded: in the member's bitmap if that is usable
//! (S5), in one of the two windows, or in the activity logs. This also holds after daemon restarts and power failures.

use mirror::engine::MarkRecord;
use mirror::wire::Range;
use model::Version;

use crate::device::UNIT;
use crate::disk::log::{node_id, rid};
use crate::disk::node::Node;
use crate::disk::world::World;

pub fn check(world: &World) -> Option<String> {
    let mirror = world.log.mirror();
    let members = (0..world.nodes.len()).filter(|node| mirror.is_member_on(node_id(*node)));
    for member in members {
        for other in (0..world.nodes.len()).filter(|node| !mirror.is_member_on(node_id(*node))) {
            // A diverged replica is preserved, not resynchronised. No bitmap covers a restored one.
            if world.forked.contains(&other) || world.restored == Some(other) {
                continue;
            }
            let left = mirror.replicas.get(&rid(other)).map(|replica| replica.left).unwrap_or_default();
            let (ours, theirs) = (&world.nodes[member], &world.nodes[other]);
            let slot = other as u8;
            // A replica that lost power and has not been reconciled since is not a source.
            let Some(record) = ours.boot_record.as_ref().filter(|record| record.valid) else { continue };
            let reported = reported_ranges(theirs);
            let after_restart = || {
                let marks = usable(record.marks.get(&slot), other, left)?;
                let window = record.window.values().map(|entry| entry.range);
                first_uncovered(&ours.backing.cache, theirs, marks, window.chain(reported.iter().copied()).collect())
            };
            let after_power_loss = || {
                let marks = usable(ours.saved_marks.get(&slot), other, left)?;
                let known: Vec<Range> = active(ours).into_iter().chain(reported.iter().copied()).collect();
                first_uncovered(&ours.backing.cache, theirs, marks, known.clone())
                    .or_else(|| first_uncovered(&ours.backing.durable, theirs, marks, known))
            };
            if let Some(unit) = after_restart() {
                return Some(format!(
                    "I5: unit {unit} differs on member {member} and replica {other}, and is not marked"
                ));
            }
            if let Some(unit) = after_power_loss() {
                return Some(format!(
                    "I5: unit {unit} differs on member {member} and replica {other}, and is not marked durably"
                ));
            }
        }
    }
    None
}

fn usable(marks: Option<&MarkRecord>, other: usize, left: Version) -> Option<&MarkRecord> {
    marks.filter(|marks| marks.rid == rid(other) && marks.since <= left)
}

/// Returns the ranges that a replica would report as uncertain.
fn reported_ranges(node: &Node) -> Vec<Range> {
    match &node.boot_record {
        Some(record) => record.window.values().map(|entry| entry.range).collect(),
        None if node.superblock.clean => {
            node.superblock.left_window.iter().map(|(at, len)| Range::new(*at, *len)).collect()
        }
        None => active(node),
    }
}

fn active(node: &Node) -> Vec<Range> {
    node.activity.ranges(node.superblock.size)
}

/// Returns the first differing unit that is not recorded anywhere.
fn first_uncovered(content: &[u64], theirs: &Node, marks: &MarkRecord, known: Vec<Range>) -> Option<usize> {
    let differs = |unit: &usize| content[*unit] != theirs.backing.cache[*unit];
    (0..content.len()).filter(differs).find(|unit| {
        let at = Range::new(*unit as u64 * UNIT, UNIT);
        !marks.bits.touches(at) && !known.iter().any(|range| range.overlaps(at))
    })
}
