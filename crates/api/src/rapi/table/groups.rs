//! The endpoints for node groups and IP networks.

use super::Action::{List, Show, Tags};
use super::Kind::Flag;
use super::Method::{Delete, Post, Put};
use super::cluster::BULK;
use super::{Collection, Endpoint, argument, change_tags, get, job, op};
use crate::rapi::users::Role::Admin;

const GROUPS: Collection = Collection {
    resource: "group",
    kind: "Group",
    path: "/2/groups",
    key: "name",
    id: "name",
    fields: &[
        "name",
        "alloc_policy",
        "node_cnt",
        "node_list",
        "ipolicy",
        "custom_ipolicy",
        "diskparams",
        "custom_diskparams",
        "ndparams",
        "custom_ndparams",
        "ctime",
        "mtime",
        "uuid",
        "serial_no",
        "tags",
    ],
};

const NETWORKS: Collection = Collection {
    resource: "network",
    kind: "Network",
    path: "/2/networks",
    key: "name",
    id: "name",
    fields: &[
        "name",
        "network",
        "gateway",
        "network6",
        "gateway6",
        "mac_prefix",
        "free_count",
        "reserved_count",
        "map",
        "group_list",
        "inst_list",
        "external_reservations",
        "private",
        "dhcp",
        "nameservers",
        "domain",
        "mtu",
        "gateway_node",
        "ctime",
        "mtime",
        "uuid",
        "serial_no",
        "tags",
    ],
};

const GROUP: &[&str] = &["group_name"];
const NETWORK: &[&str] = &["network_name"];
const GROUP_KIND: &[(&str, &str)] = &[("kind", "nodegroup")];
const NETWORK_KIND: &[(&str, &str)] = &[("kind", "network")];

pub(super) const ALL: &[Endpoint] = &[
    get("/2/groups", "Lists all node groups", List(&GROUPS)).with(BULK),
    job(Post, "/2/groups", Admin, "Creates a node group", op("OP_GROUP_ADD").renamed(&[("name", "group_name")])),
    get("/2/groups/{group}", "Returns a node group", Show(&GROUPS)),
    job(Delete, "/2/groups/{group}", Admin, "Removes an empty node group", op("OP_GROUP_REMOVE").on(GROUP)),
    job(
        Put,
        "/2/groups/{group}/modify",
        Admin,
        "Changes a node group's parameters",
        op("OP_GROUP_SET_PARAMS").on(GROUP).renamed(&[
            ("custom_diskparams", "diskparams"),
            ("custom_ipolicy", "ipolicy"),
            ("custom_ndparams", "ndparams"),
        ]),
    ),
    job(Put, "/2/groups/{group}/rename", Admin, "Renames a node group", op("OP_GROUP_RENAME").on(GROUP)),
    job(
        Put,
        "/2/groups/{group}/assign-nodes",
        Admin,
        "Assigns nodes to a node group",
        op("OP_GROUP_ASSIGN_NODES").on(GROUP),
    )
    .with(&[argument("force", Flag)]),
    get("/2/groups/{group}/tags", "Lists a node group's tags", Tags(&GROUPS)),
    change_tags(Put, "/2/groups/{group}/tags", "Adds tags to a node group", &["name"], GROUP_KIND),
    change_tags(Delete, "/2/groups/{group}/tags", "Removes tags from a node group", &["name"], GROUP_KIND),
    get("/2/networks", "Lists all IP networks", List(&NETWORKS)).with(BULK),
    job(Post, "/2/networks", Admin, "Creates an IP network", op("OP_NETWORK_ADD").renamed(&[("name", "network_name")])),
    get("/2/networks/{network}", "Returns an IP network", Show(&NETWORKS)),
    job(Delete, "/2/networks/{network}", Admin, "Removes an IP network", op("OP_NETWORK_REMOVE").on(NETWORK))
        .with(&[argument("force", Flag)]),
    job(
        Put,
        "/2/networks/{network}/connect",
        Admin,
        "Connects an IP network to a node group, so that the group's instances can use it",
        op("OP_NETWORK_CONNECT").on(NETWORK),
    ),
    job(
        Put,
        "/2/networks/{network}/disconnect",
        Admin,
        "Disconnects an IP network from a node group",
        op("OP_NETWORK_DISCONNECT").on(NETWORK),
    ),
    job(Put, "/2/networks/{network}/rename", Admin, "Renames an IP network", op("OP_NETWORK_RENAME").on(NETWORK)),
    job(
        Put,
        "/2/networks/{network}/modify",
        Admin,
        "Changes an IP network's parameters",
        op("OP_NETWORK_SET_PARAMS").on(NETWORK),
    ),
    get("/2/networks/{network}/tags", "Lists an IP network's tags", Tags(&NETWORKS)),
    change_tags(Put, "/2/networks/{network}/tags", "Adds tags to an IP network", &["name"], NETWORK_KIND),
    change_tags(Delete, "/2/networks/{network}/tags", "Removes tags from an IP network", &["name"], NETWORK_KIND),
];
