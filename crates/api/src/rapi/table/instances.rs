//! The endpoints for instances.

use super::Action::{Console, List, Show, Tags};
use super::Kind::{Flag, Numbers, Text};
use super::Method::{Delete, Get, Post, Put};
use super::cluster::BULK;
use super::{Argument, Collection, Endpoint, argument, change_tags, get, job, op};
use crate::rapi::shapes;
use crate::rapi::users::Role::{Admin, Operate, Read};

const INSTANCES: Collection = Collection {
    resource: "instance",
    kind: "Instance",
    path: "/2/instances",
    key: "name",
    id: "id",
    fields: &[
        "name",
        "admin_state",
        "os",
        "pnode",
        "snodes",
        "disk_template",
        "nic.ips",
        "nic.macs",
        "nic.modes",
        "nic.uuids",
        "nic.names",
        "nic.links",
        "nic.networks",
        "nic.networks.names",
        "nic.bridges",
        "network_port",
        "disk.sizes",
        "disk.spindles",
        "disk_usage",
        "disk.uuids",
        "disk.names",
        "beparams",
        "hvparams",
        "oper_state",
        "oper_ram",
        "oper_vcpus",
        "status",
        "custom_hvparams",
        "custom_beparams",
        "custom_nicparams",
        "custom_osparams",
        "ctime",
        "mtime",
        "uuid",
        "serial_no",
        "tags",
    ],
};

const INSTANCE: &[&str] = &["instance_name"];
const KIND: &[(&str, &str)] = &[("kind", "instance")];
const NO_REMEMBER: Argument = argument("no_remember", Flag);

pub(super) const ALL: &[Endpoint] = &[
    get("/2/instances", "Lists all instances", List(&INSTANCES)).with(BULK),
    job(
        Post,
        "/2/instances",
        Admin,
        "Creates an instance",
        op("OP_INSTANCE_CREATE").renamed(&[("name", "instance_name"), ("os", "os_type")]).shape(shapes::creation),
    ),
    job(
        Post,
        "/2/instances-multi-alloc",
        Admin,
        "Creates several instances, placing each on nodes with enough capacity",
        op("OP_INSTANCE_MULTI_ALLOC").shape(shapes::creations),
    ),
    get("/2/instances/{instance}", "Returns an instance", Show(&INSTANCES)),
    job(
        Delete,
        "/2/instances/{instance}",
        Admin,
        "Removes an instance and its disks",
        op("OP_INSTANCE_REMOVE").on(INSTANCE),
    ),
    job(
        Get,
        "/2/instances/{instance}/info",
        Read,
        "Submits a job that collects detailed information about an instance",
        op("OP_INSTANCE_QUERY_DATA").on(&["instances"]).shape(shapes::listed_instance),
    )
    .with(&[argument("static", Flag)]),
    get("/2/instances/{instance}/console", "Returns how to reach an instance's console", Console),
    get("/2/instances/{instance}/tags", "Lists an instance's tags", Tags(&INSTANCES)),
    change_tags(Put, "/2/instances/{instance}/tags", "Adds tags to an instance", &["name"], KIND),
    change_tags(Delete, "/2/instances/{instance}/tags", "Removes tags from an instance", &["name"], KIND),
    job(Put, "/2/instances/{instance}/startup", Operate, "Starts an instance", op("OP_INSTANCE_STARTUP").on(INSTANCE))
        .with(&[NO_REMEMBER, argument("force", Flag)]),
    job(Put, "/2/instances/{instance}/shutdown", Operate, "Stops an instance", op("OP_INSTANCE_SHUTDOWN").on(INSTANCE))
        .with(&[NO_REMEMBER]),
    job(
        Put,
        "/2/instances/{instance}/freeze",
        Operate,
        "Freezes a guest's file systems for a limited time",
        op("OP_INSTANCE_FREEZE").on(INSTANCE),
    ),
    job(
        Put,
        "/2/instances/{instance}/thaw",
        Operate,
        "Thaws a guest's file systems",
        op("OP_INSTANCE_THAW").on(INSTANCE),
    ),
    job(Post, "/2/instances/{instance}/reboot", Operate, "Reboots an instance", op("OP_INSTANCE_REBOOT").on(INSTANCE))
        .with(&[Argument { name: "type", parameter: "reboot_type", kind: Text }, argument("ignore_secondaries", Flag)]),
    job(
        Put,
        "/2/instances/{instance}/migrate",
        Operate,
        "Migrates a running instance to a secondary node",
        op("OP_INSTANCE_MIGRATE").on(INSTANCE),
    ),
    job(
        Put,
        "/2/instances/{instance}/failover",
        Operate,
        "Moves an instance to a secondary node by stopping it and starting it there",
        op("OP_INSTANCE_FAILOVER").on(INSTANCE),
    ),
    job(
        Put,
        "/2/instances/{instance}/activate-disks",
        Operate,
        "Makes a stopped instance's disks accessible on its primary node",
        op("OP_INSTANCE_ACTIVATE_DISKS").on(INSTANCE),
    )
    .with(&[argument("ignore_size", Flag)]),
    job(
        Put,
        "/2/instances/{instance}/deactivate-disks",
        Operate,
        "Deactivates a stopped instance's disks",
        op("OP_INSTANCE_DEACTIVATE_DISKS").on(INSTANCE),
    )
    .with(&[argument("force", Flag)]),
    job(
        Put,
        "/2/instances/{instance}/modify",
        Admin,
        "Changes an instance's parameters",
        op("OP_INSTANCE_SET_PARAMS")
            .on(INSTANCE)
            .renamed(&[("custom_beparams", "beparams"), ("custom_hvparams", "hvparams")]),
    ),
    job(Put, "/2/instances/{instance}/rename", Admin, "Renames an instance", op("OP_INSTANCE_RENAME").on(INSTANCE)),
    job(
        Post,
        "/2/instances/{instance}/reinstall",
        Admin,
        "Stops an instance, reinstalls its operating system and starts it",
        op("OP_INSTANCE_REINSTALL").on(INSTANCE).renamed(&[("os", "os_type")]).shape(shapes::reinstallation),
    )
    .with(&[Argument { name: "os", parameter: "os_type", kind: Text }, argument("nostartup", Flag)]),
    job(
        Post,
        "/2/instances/{instance}/replace-disks",
        Admin,
        "Changes a mirrored instance's secondary node, or recreates its replicas on one node",
        op("OP_INSTANCE_REPLACE_DISKS").on(INSTANCE),
    )
    .with(&[
        argument("mode", Text),
        argument("disks", Numbers),
        argument("remote_node", Text),
        argument("iallocator", Text),
        argument("early_release", Flag),
    ]),
    job(
        Post,
        "/2/instances/{instance}/recreate-disks",
        Admin,
        "Recreates a stopped instance's disks, empty",
        op("OP_INSTANCE_RECREATE_DISKS").on(INSTANCE),
    ),
    job(
        Post,
        "/2/instances/{instance}/disk/{disk}/grow",
        Admin,
        "Grows a disk",
        op("OP_INSTANCE_GROW_DISK").on(&["instance_name", "disk"]).shape(shapes::numbered_disk),
    ),
    job(
        Put,
        "/2/instances/{instance}/prepare-export",
        Admin,
        "Prepares the export of an instance",
        op("OP_BACKUP_PREPARE").on(INSTANCE).shape(shapes::export),
    )
    .with(&[argument("mode", Text)]),
    job(
        Put,
        "/2/instances/{instance}/export",
        Admin,
        "Exports an instance",
        op("OP_BACKUP_EXPORT").on(INSTANCE).renamed(&[("destination", "target_node")]).shape(shapes::export),
    ),
];
