//! Rolling upgrades: the cluster's feature level, and the comparison of the members' states (protocol, section 15).
//!
//! Both rest on one question that any member may put to any other, answered by a [`report::Report`].

pub(crate) mod compare;
pub(crate) mod finish;
pub(crate) mod report;
pub(crate) mod status;
