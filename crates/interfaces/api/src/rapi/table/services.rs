//! The endpoints for virtual services, which Ganeti does not have.

use protocol::op::OpId;

use super::Action::{List, Show};
use super::cluster::BULK;
use super::{Collection, Endpoint, get, job, op};

const SERVICES: Collection = Collection {
    resource: "service",
    kind: "Service",
    path: "/2/services",
    key: "name",
    id: "name",
    fields: &[
        "name",
        "address",
        "protocol",
        "node",
        "tag",
        "backends",
        "backend_port",
        "weights",
        "sticky",
        "check",
        "up",
        "down",
        "unknown",
    ],
};

pub(super) const ALL: &[Endpoint] = &[
    get("/2/services", "Lists the virtual services", List(&SERVICES)).with(BULK),
    job(op(OpId::ServiceAdd).renamed(&[("name", "service_name")])),
    get("/2/services/{service}", "Returns a service, with the health of its backends", Show(&SERVICES)),
];
