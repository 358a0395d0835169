//! Tests of the `cardume-lab` program.

mod handover;
mod simulation;
