//! The schemas of Ganeti's objects, which are built from query fields and have no type of their own.

use protocol::wire::{FieldKind, Resource};
use query::fields;
use serde_json::{Map, Value, json};

pub(super) fn of_type(kind: &str) -> Value {
    json!({ "type": kind })
}

pub(super) fn list(items: Value) -> Value {
    json!({ "type": "array", "items": items })
}

pub(super) fn texts() -> Value {
    list(of_type("string"))
}

pub(super) fn object<'a>(properties: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
    let properties: Map<_, _> = properties.into_iter().map(|(name, schema)| (name.to_owned(), schema)).collect();
    json!({ "type": "object", "properties": properties })
}

pub(super) fn nullable(mut schema: Value) -> Value {
    if schema.get("type").is_some() {
        schema["nullable"] = true.into();
    }
    schema
}

/// Ganeti's time: seconds and microseconds.
fn time() -> Value {
    list(of_type("integer"))
}

/// Returns the schema of a field. Any field is null if its node does not answer, or if it does not apply.
pub(super) fn field(what: Resource, name: &str) -> Value {
    let field = fields::definition(what, name);
    let mut schema = match field.as_ref().map(|field| field.kind) {
        _ if what == Resource::Job => job_field(name),
        Some(FieldKind::Text) => of_type("string"),
        Some(FieldKind::Bool) => of_type("boolean"),
        Some(FieldKind::Number | FieldKind::Unit | FieldKind::Timestamp) => of_type("number"),
        Some(FieldKind::Other) => compound(name),
        Some(FieldKind::Unknown) | None => json!({ "description": "A field of Ganeti that is always null" }),
    };
    if let Some(field) = field {
        schema["description"] = field.doc.into();
    }
    nullable(schema)
}

/// Returns the schema of a field that Ganeti's kinds call only "other".
fn compound(name: &str) -> Value {
    match name {
        "network_port" => of_type("integer"),
        "gateway" | "mac_prefix" => of_type("string"),
        "disk.sizes" | "disk.spindles" | "disk.allocated" => list(nullable(of_type("number"))),
        "custom_nicparams" => list(of_type("object")),
        "group_list" => list(list(nullable(of_type("string")))),
        "tags" | "snodes" | "nodes" | "missing" | "backends" | "up" | "down" | "unknown" | "instances"
        | "applies_to" | "nameservers" | "notes" | "guest_ips" | "firewall" => texts(),
        _ if name.ends_with("_list") => texts(),
        _ if name.starts_with("nic.") || name.starts_with("disk.") => list(nullable(of_type("string"))),
        _ if name.ends_with("params") || name.ends_with("ipolicy") => of_type("object"),
        _ => json!({}),
    }
}

/// Each list has an item for each of the job's opcodes.
fn job_field(name: &str) -> Value {
    match name {
        "id" => of_type("integer"),
        "status" | "user" => of_type("string"),
        "summary" | "opstatus" => texts(),
        "ops" | "opcause" => list(of_type("object")),
        "opwarnings" => list(of_type("integer")),
        "oplog" => list(log()),
        "received_ts" | "start_ts" | "end_ts" => time(),
        _ => list(json!({})),
    }
}

/// Each entry has its serial number, its time, its type and its text.
pub(super) fn log() -> Value {
    list(list(json!({ "anyOf": [of_type("integer"), time(), of_type("string")] })))
}

/// The keys of the cluster's settings, by their type. A test compares them with a real reply.
const SETTINGS: &[(&str, &str)] = &[
    (
        "string",
        "default_hypervisor default_iallocator drbd_helper drbd_usermode_helper file_storage_dir \
         gluster_storage_dir install_image instance_communication_network mac_prefix master master_ip master_netdev \
         name shared_file_storage_dir software_version ssh_key_type uuid vcs_version vg_name volume_group_name \
         zeroing_image",
    ),
    (
        "integer",
        "candidate_pool_size config_version export_version lease_ms master_netmask max_running_jobs \
         max_tracked_jobs os_api_version primary_ip_version protocol_version serial_no ssh_key_bits",
    ),
    ("number", "ctime mtime"),
    (
        "boolean",
        "automatic_failover enabled_user_shutdown maintain_node_health modify_ssh_setup \
         prealloc_wipe_disks use_external_mip_script",
    ),
    ("texts", "allowed_paths architecture blacklisted_os enabled_disk_templates enabled_hypervisors hidden_os tags"),
    ("array", "compression_tools reserved_lvs uid_pool"),
    (
        "object",
        "beparams data_collector_interval default_iallocator_params diskparams enabled_data_collectors hvparams \
         ipolicy ndparams nicparams os_hvp osparams",
    ),
];

/// Returns the schema of the cluster's settings.
pub(super) fn settings() -> Value {
    let described = SETTINGS.iter().flat_map(|(kind, names)| {
        let schema = match *kind {
            "array" => list(json!({})),
            "texts" => texts(),
            kind => of_type(kind),
        };
        names.split_whitespace().map(move |name| (name, nullable(schema.clone())))
    });
    let declared = model::settings::ALL.iter().map(|setting| {
        let kind = if (setting.default)().is_boolean() { "boolean" } else { "integer" };
        (setting.name, nullable(of_type(kind)))
    });
    object(described.chain(declared))
}
