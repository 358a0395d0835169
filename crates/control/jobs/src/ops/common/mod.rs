//! Helpers that operations on several kinds of object share. None of them implements an opcode.

pub mod absent_members;
pub mod attachment;
pub mod copy;
pub mod damage;
pub mod deferred;
pub mod fit;
pub mod ft;
pub mod host_disks;
pub mod mirrors;
pub mod place;
pub mod policy;
pub mod pools;
pub mod private;
pub mod progress;
pub mod redundancy;
pub mod scripts;
pub mod spec;
pub mod swap;
pub mod target;
pub mod task;
pub mod thin;
pub mod unlike;
pub mod volumes;
