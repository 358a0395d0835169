//! Backups in a repository: making, verifying, restoring and removing them.

pub mod boot_test;
mod expiry;
pub mod forget;
mod gaps;
pub mod inventory;
pub mod maintenance;
mod manifest;
mod protection;
mod receipts;
pub mod repository;
pub mod restore;
mod retention;
pub mod retrieval;
pub mod run;
mod selection;
pub mod site;
mod space;
pub mod standby;
mod suspicions;
pub mod tally;
mod writing;
