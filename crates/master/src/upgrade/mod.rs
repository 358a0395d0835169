//! Rolling upgrades: the cluster's feature level, and the comparison of the members' states (protocol, section 15).
//!
//! Both rest on one question that any member may put to any other, answered by a [`agent::report::Report`].

pub mod compare;
pub mod finish;
pub mod status;
