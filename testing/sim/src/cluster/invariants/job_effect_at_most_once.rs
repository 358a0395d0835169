//! I14: however often a job is interrupted and resumed by any master, it starts, migrates and resets a guest at most
//! once each.

use std::mem::discriminant;

use model::{JobId, RunId};

use crate::cluster::world::World;

/// An effect of a job that a guest can observe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobEffect {
    /// The guest booted in this run.
    Started(RunId),
    /// The guest continued in this run with the memory of another.
    Migrated(RunId),
    /// The guest was reset within its process.
    Reset,
}

pub fn check(world: &mut World, job: JobId, effect: JobEffect) -> Option<String> {
    let done = world.job_effects.entry(job).or_default();
    let earlier = done.iter().copied().find(|earlier| discriminant(earlier) == discriminant(&effect));
    done.push(effect);
    // Repeating an RPC that names its run is idempotent.
    let earlier = earlier.filter(|earlier| *earlier != effect || effect == JobEffect::Reset)?;
    Some(format!("I14: job {job} had its effect twice: {earlier:?}, {effect:?}"))
}
