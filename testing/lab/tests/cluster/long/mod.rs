//! Modules whose tests all belong to `make test-long`.

mod arm64;
mod beowulf;
mod breadth;
pub mod cloud_image;
mod control;
mod copies;
mod field_cases;
mod full_site;
mod installer;
mod large_migration;
mod limits;
mod losses;
pub mod os_definitions;
mod overhead;
mod power_recipes;
mod quiet;
mod slow_volumes;
mod third_replica;
mod torture;
mod unfenced;
pub mod updates;
mod upgrade;
mod user_shutdown;
