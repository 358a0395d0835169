//! I14: however often a job is interrupted and resumed, by whichever masters, it starts one run at the most, moves a guest
//! once, and resets it once.

use std::mem::discriminant;

use model::{JobId, RunId};

use crate::cluster::world::World;

/// What a guest notices of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deed {
    /// It runs in this run, from its boot.
    Started(RunId),
    /// It goes on in this run, with the memory of another.
    Migrated(RunId),
    /// It was restarted in its process.
    Reset,
}

pub fn check(world: &mut World, job: JobId, deed: Deed) -> Option<String> {
    let done = world.deeds.entry(job).or_default();
    let earlier = done.iter().copied().find(|earlier| discriminant(earlier) == discriminant(&deed));
    done.push(deed);
    // An order that names its run finds it done.
    let earlier = earlier.filter(|earlier| *earlier != deed || deed == Deed::Reset)?;
    Some(format!("I14: job {job} had its effect twice: {earlier:?}, {deed:?}"))
}
