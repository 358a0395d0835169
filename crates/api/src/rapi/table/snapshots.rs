//! The endpoints for snapshots and clones, which Ganeti does not have.

use super::Action::Snapshots;
use super::Kind::Text;
use super::Method::{Delete, Get, Post};
use super::{Argument, Endpoint, argument, get, job, op};
use crate::rapi::users::Role::{Admin, Operate};

const SNAPSHOT: &[&str] = &["instance_name", "snapshot_name"];

pub(super) const ALL: &[Endpoint] = &[
    get("/2/instances/{instance}/snapshots", "Lists an instance's snapshots", Snapshots),
    job(
        Post,
        "/2/instances/{instance}/snapshots",
        Operate,
        "Takes a snapshot",
        op("OP_SNAPSHOT_CREATE").on(&["instance_name"]).renamed(&[("name", "snapshot_name")]),
    ),
    job(
        Delete,
        "/2/instances/{instance}/snapshots/{snapshot}",
        Admin,
        "Removes a snapshot",
        op("OP_SNAPSHOT_REMOVE").on(SNAPSHOT),
    )
    .with(&[argument("baseline", Text)]),
    job(
        Post,
        "/2/instances/{instance}/snapshots/{snapshot}/rollback",
        Admin,
        "Returns the disks of a stopped instance to a snapshot",
        op("OP_SNAPSHOT_ROLLBACK").on(SNAPSHOT),
    ),
    job(
        Get,
        "/2/instances/{instance}/snapshots/{snapshot}/nbd",
        Admin,
        "Submits a job that returns the NBD URIs of a snapshot's disks",
        op("OP_SNAPSHOT_QUERY_EXPORTS").on(SNAPSHOT),
    )
    .with(&[argument("since", Text), Argument { name: "node", parameter: "node_name", kind: Text }]),
    job(
        Delete,
        "/2/instances/{instance}/rollback",
        Admin,
        "Aborts an unfinished rollback",
        op("OP_SNAPSHOT_ABORT_ROLLBACK").on(&["instance_name"]),
    ),
    job(
        Delete,
        "/2/instances/{instance}/baselines/{baseline}",
        Admin,
        "Stops tracking the changes since a baseline",
        op("OP_SNAPSHOT_REMOVE_BASELINE").on(&["instance_name", "baseline"]),
    ),
    job(
        Post,
        "/2/instances/{instance}/clone",
        Admin,
        "Creates a copy of an instance, or of one of its snapshots",
        op("OP_INSTANCE_CLONE").on(&["source_name"]).renamed(&[("name", "instance_name")]),
    ),
];
