//! What a worker does for each request.

pub(crate) mod backup;
mod doubts;
pub(crate) mod examine;
pub(crate) mod instance_lists;
pub(crate) mod marks;
pub(crate) mod prune;
pub(crate) mod repair;
pub(crate) mod restore;
pub(crate) mod retention;
pub(crate) mod serve;
mod usage;
pub(crate) mod verify;
