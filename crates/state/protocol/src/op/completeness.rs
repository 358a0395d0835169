//! Checks that the opcode table accounts for every parameter of free text. The types can't: a name, a path and a
//! secret are all strings.
//!
//! A nested parameter is written with its parent's name, as in `image.path`.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::table::DECLARED;
use super::{DEFINITIONS, Definition, OpId, Secrets};

/// The parameters that are redacted under [`Secrets::Parameters`].
const SECRETS: &str = "ceph_guest_key ceph_key images.url
    cloud_init.user_data image.url osparams_private osparams_private_cluster osparams_secret source.url";

/// Each variant of [`Paths`](super::Paths), with the parameters that are checked for its opcodes.
const PATHS: [(&str, &str); 9] = [
    ("Cluster", "file_storage_dir hvparams ndparams os_hvp osparams shared_file_storage_dir"),
    ("Creations", "disks.adopt hvparams image.path image.url osparams parents.path src_path"),
    ("Group", "ndparams"),
    ("Image", "image.path image.url osparams parents.path source.path source.url"),
    ("Images", "images.path images.url parents.path"),
    ("Instance", "hvparams osparams"),
    ("Node", "ndparams"),
    ("RootOnly", "add ceph_monitors command directory file.filename filename remove"),
    ("Startup", "hvparams"),
];

/// The names that are visited if the column `names` has the parameter that contains them.
const NESTED_NAMES: &str = "file.source image.name image.node nic.network nics.network source.name source.node
    images.name images.node";

/// What is no secret, no path, and no name that the master resolves. A word that could be one in another opcode has
/// its own opcode in front.
const PLAIN: &str = "
    action add_reserved_ips address after backends backup_id backup_ids baseline beparams blacklisted_os check
    cloud_init.gateway cloud_init.nameservers cloud_init.search_domains cloud_init.ssh_keys cloud_init.users disk.name
    disk.vg diskparams disks.index disks.name disks.vg enabled_hypervisors gateway gateway6 hidden_os hypervisor
    ignore_errors image.checksum image.format image.member mac_prefix nameservers network6 network_link network_mode
    network_vlan nic.ip nic.link nic.mac nic.mode nic.name nic.vlan nicparams nics.index nics.ip nics.link nics.mac
    nics.mode nics.name nics.vlan os_name os_type output_fields parents.checksum parents.member pattern predicates
    primary_ip reason_trail remove_reserved_ips schedule secondary_ip since source.checksum source.format source.member
    array drive drives erase second_drive
    notes_revision storage_type tag tags uuid vg_name disk.pool disks.pool only_disks pool pool_name volume_group
    add_rules cluster extra_addresses master_ip remove_rules rules
    project project_name member members groups templates pools ends prefix
    OP_PROJECT_CREATE_INSTANCE:network
    disk.device_id disk.serial disk.wwn disks.device_id disks.serial disks.wwn
    images.checksum images.format images.member uefi_variables.loader notes add_usb remove_usb OP_IMAGE_PLAN_IMPORT:system
    OP_CLUSTER_RENAME:name OP_NETWORK_ADD:network OP_NODE_MODIFY_STORAGE:name OP_NODE_QUERY_STORAGE:name
    OP_REPAIR_NODE_STORAGE:name OP_INSTANCE_MOVE_DISK:disk ceph_guest_user ceph_user rbd network_map";

fn lists(list: &str, parameter: &str) -> bool {
    list.split_whitespace().any(|word| word == parameter)
}

/// Returns the place of each value in a schema that can be any string.
fn free_texts<'a>(schema: &'a Value, place: &[&'a str]) -> BTreeSet<Vec<&'a str>> {
    if *schema == false {
        return BTreeSet::new();
    }
    let mut parts = Vec::new();
    for part in ["oneOf", "anyOf", "allOf", "items", "additionalProperties"].iter().filter_map(|key| schema.get(key)) {
        parts.extend(part.as_array().map_or(std::slice::from_ref(part), Vec::as_slice));
    }
    let mut found = BTreeSet::from_iter(parts.iter().flat_map(|part| free_texts(part, place)));
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        found.extend(free_texts(property, &[place, &[name.as_str()]].concat()));
    }
    let is_untyped = schema["type"].is_null() && parts.is_empty();
    if schema["enum"].is_null() && (schema["type"] == "string" || is_untyped) {
        found.insert(place.to_vec());
    }
    found
}

/// Returns the parameters in `schema` that the opcode's entry does not account for.
fn forgotten(id: OpId, schema: &Value) -> Vec<String> {
    let (Definition { id: opcode, secrets, .. }, (paths, names)) = (id.definition(), DECLARED[id as usize]);
    let is_accounted_for = |place: &[&str]| {
        let parameter = &place[place.len().saturating_sub(2)..].join(".");
        let checks = Vec::from_iter(PATHS.iter().filter(|(_, list)| lists(list, parameter)).map(|(check, _)| *check));
        let (is_secret, is_path) = (lists(SECRETS, parameter), !checks.is_empty());
        if is_secret || is_path {
            return (!is_secret || *secrets == Secrets::Parameters) && (!is_path || checks.contains(&paths));
        }
        // The table names a flattened parameter with the field that holds it.
        let is_visited = names.iter().any(|fields| fields.last() == place.first());
        is_visited && (place.len() == 1 || lists(NESTED_NAMES, parameter))
            || lists(PLAIN, parameter)
            || lists(PLAIN, &format!("{opcode}:{parameter}"))
    };
    let places = free_texts(schema, &[]).into_iter().filter(|place| !is_accounted_for(place));
    places.map(|place| format!("{opcode}: {}", place.join("."))).collect()
}

#[test]
fn every_parameter_of_free_text_is_accounted_for() {
    let mut missing = Vec::new();
    for definition in DEFINITIONS {
        let (id, mut schema) = (OpId::parse(definition.id).unwrap(), definition.schema());
        if id == OpId::InstanceMultiAlloc {
            assert_eq!((definition.secrets, DECLARED[id as usize].0), (Secrets::Parameters, "Creations"));
            let creations = schema["properties"].as_object_mut().unwrap().remove("instances").unwrap();
            missing.extend(forgotten(OpId::InstanceCreate, &creations));
        }
        missing.extend(forgotten(id, &schema));
    }
    assert!(missing.is_empty(), "declare these in the opcode table, or list them in this file: {missing:#?}");
}

#[test]
fn a_new_name_path_or_secret_is_noticed() {
    for parameter in ["target_node", "hvparams", "osparams_secret", "key_file"] {
        let mut schema = OpId::InstanceShutdown.definition().schema();
        schema["properties"][parameter] = json!({"type": "array", "items": {"type": "string"}});
        assert_eq!(forgotten(OpId::InstanceShutdown, &schema), [format!("OP_INSTANCE_SHUTDOWN: {parameter}")]);
    }
}

/// Returns each opcode with each of its free texts, as JSON that has only `text` in that place.
fn with_text(text: &str) -> Vec<(String, Value)> {
    let mut all = Vec::new();
    for definition in DEFINITIONS {
        for place in free_texts(&definition.schema(), &[]) {
            let input = place.iter().rev().fold(json!(text), |inner, key| json!({ *key: inner }));
            all.push((place[place.len().saturating_sub(2)..].join("."), input));
        }
    }
    all
}

#[test]
fn every_free_text_has_a_length_and_only_secrets_may_have_control_characters() {
    for (parameter, input) in with_text(&"x".repeat(model::limits::TEXT_SIZE.value + 1)) {
        assert!(crate::texts::check(&input).is_err(), "{parameter}");
    }
    for (parameter, input) in with_text("\u{1b}") {
        let is_secret = lists(SECRETS, &parameter) || lists(SECRETS, parameter.trim_start_matches("instances."));
        assert_eq!(crate::texts::check(&input).is_ok(), is_secret && !parameter.ends_with(".url"), "{parameter}");
    }
}

#[test]
fn the_url_of_every_image_is_found_for_encryption() {
    let mut urls = with_text("https://ana:hush@example.com/a");
    urls.retain(|(parameter, _)| parameter.ends_with(".url"));
    assert!(urls.len() > 3);
    for (_, mut input) in urls {
        assert_eq!(model::private_params::url_sources(&mut input).len(), 1, "{input}");
    }
}
