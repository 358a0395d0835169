//! Modules whose tests all belong to `make test-long`.

mod limits;
mod losses;
pub mod os_definitions;
mod slow_volumes;
mod third_replica;
mod torture;
mod unfenced;
mod upgrade;
