//! I18: a resumed memory descends from every frame that has left, and has every write of a final cut. The disks of a
//! booted guest have what it had flushed before those frames.

use model::ft::Session;

use crate::cluster::ft::{Disks, History, first_older};
use crate::cluster::world::World;

pub fn check(history: &History) -> Option<String> {
    revoked_frame(history).or_else(|| revoked_cut(history))
}

fn revoked_frame(history: &History) -> Option<String> {
    history.resumed.iter().find_map(|(run, memory)| {
        let sent = &history.last_frames.get(run)?.memory;
        (!history.descends(memory, sent)).then(|| {
            format!("I18: run {run} sent a frame at step {}, and was resumed from step {}", sent.steps, memory.steps)
        })
    })
}

fn revoked_cut(history: &History) -> Option<String> {
    history.final_cuts.iter().find_map(|(disk, content)| {
        content.iter().enumerate().find_map(|(unit, stamp)| {
            let run = history.writes.get(&(*disk, *stamp))?.run;
            let kept = history.resumed.get(&run)?.written[*disk][unit];
            (kept < *stamp).then(|| {
                format!("I18: a cut has {stamp:#x} in unit {unit} of disk {disk}, but run {run} resumed with {kept:#x}")
            })
        })
    })
}

/// A late frame of a dead node would turn the switches away from the resumed guest.
pub fn released(world: &World, session: &Session) -> Option<String> {
    let is_late = world.history.resumed.contains_key(&session.run) && world.raft.state.has_ended(session.primary);
    is_late.then(|| format!("I18: a frame of run {} left its dead node after the guest had resumed", session.run))
}

pub fn booted(history: &History, disks: &Disks) -> Option<String> {
    history.last_frames.iter().find_map(|(run, frame)| {
        let lost = first_older(disks, &frame.memory.flushed)?;
        Some(format!("I18: the guest boots without a write that run {run} had flushed before a frame: {lost}"))
    })
}
