//! Modules whose tests all belong to `make test-long`.

mod limits;
mod losses;
mod slow_volumes;
pub mod systems;
mod third;
mod torture;
mod unfenced;
mod upgrade;
