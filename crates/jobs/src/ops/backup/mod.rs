//! Backups in a repository: making, verifying, restoring and removing them.

pub mod forget;
mod gaps;
pub mod inventory;
pub mod maintenance;
mod manifest;
mod protection;
pub mod repository;
pub mod restore;
mod retention;
pub mod retrieval;
pub mod run;
mod selection;
pub mod standby;
pub mod verify_boot;
mod writing;
