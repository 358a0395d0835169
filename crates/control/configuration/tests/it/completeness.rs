//! Every stored field is exported, or is listed with the reason why it is not.

use std::collections::BTreeSet;

use model::{
    alert, backup, ceph, cloud_init, drill, firewall, network, pool, private_params, rules, service, standby, user,
};
use serde::de::value::Error;
use serde::de::{DeserializeOwned, Error as _, Visitor};

use super::*;

/// Fails with the names of a struct's fields, which include those that its JSON omits.
struct FieldNames;

impl<'de> serde::Deserializer<'de> for FieldNames {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("this is no struct"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        Err(Error::custom(fields.join(" ")))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct
        seq tuple tuple_struct map enum identifier ignored_any
    }
}

const RECORD: &str = "the cluster writes it by itself";
const HEADING: &str = "it is the name or the UUID of the section's object";
const BELOW: &str = "its type has a row of its own";
const MACHINE: &str = "it belongs to these machines, and is set when they become a cluster";
const TEMPORARY: &str = "it is set for a while, and a file must not undo or prolong that";
const CREDENTIAL: &str = "it is a credential that the cluster or its user generates";
const PLACEMENT: &str = "where an instance and its replicas are is the cluster's decision";

/// Returns what is wrong with the row of a type. `exported` has `FIELD`, or `FIELD=KEY` if the key in `section` has
/// another name; a key of another section is `SECTION.KEY`.
fn row<T: DeserializeOwned>(section: &str, exported: &str, others: &[(&str, &str)]) -> Vec<String> {
    let (schema, name) = (configuration::schema(), std::any::type_name::<T>());
    let (mut listed, mut faults) = (BTreeSet::new(), Vec::new());
    for entry in exported.split_whitespace() {
        let (field, key) = entry.split_once('=').unwrap_or((entry, entry));
        let (section, key) = key.split_once('.').unwrap_or((section, key));
        let section = &schema["properties"][section];
        if section["properties"][key].is_null() && section["additionalProperties"]["properties"][key].is_null() {
            faults.push(format!("{name}: no key exports {entry}"));
        }
        listed.insert(field);
    }
    listed.extend(others.iter().flat_map(|(fields, _reason)| fields.split_whitespace()));
    let stored = T::deserialize(FieldNames).err().unwrap().to_string();
    let stored = BTreeSet::from_iter(stored.split(' '));
    faults
        .extend(stored.difference(&listed).map(|field| format!("{name}: export '{field}', or list it with a reason")));
    faults.extend(listed.difference(&stored).map(|field| format!("{name} has no field '{field}'")));
    faults
}

#[test]
fn every_stored_field_is_exported_or_has_a_reason() {
    let stamps = ("ctime mtime serial_no", RECORD);
    let faults = [
        row::<State>(
            "cluster",
            "allowed_paths witness_commands images=images.source",
            &[
                (
                    "cluster groups nodes networks services firewall pools ceph instances private_osparams cloud_init \
                     accounts alerts drills placement backups sites ha_settings",
                    BELOW,
                ),
                (
                    "incarnation lineage old_lease address_owner rewound replica_starts joined preferred_gateway \
                     damage jobs last_node last_job last_life last_run history events availability timelines problems \
                     exemptions ft signed level",
                    RECORD,
                ),
                ("office", RECORD),
                ("acme", BELOW),
                ("tokens keys", CREDENTIAL),
                ("watcher_pause watcher_paused_at", TEMPORARY),
                ("snapshots", "they are data"),
                ("filters", "they tune the queue for scripts, and each depends on the job before which it was added"),
            ],
        ),
        row::<model::Cluster>(
            "cluster",
            "mac_prefix hypervisors=enabled_hypervisors hvparams beparams nicparams diskparams ndparams ipolicy \
             disk_templates=enabled_disk_templates file_storage_dir shared_file_storage_dir volume_group=vg_name \
             candidate_pool_size max_running_jobs uid_pool tags ha=ha.armed lease_ms \
             user_shutdown=enabled_user_shutdown",
            &[
                stamps,
                ("os settings", BELOW),
                ("name uuid address netmask netdev", MACHINE),
                ("drained", TEMPORARY),
                ("ca_certificate ca_key", CREDENTIAL),
            ],
        ),
        row::<model::settings::Settings>(
            "cluster",
            &Vec::from_iter(model::settings::ALL.iter().map(|setting| setting.name)).join(" "),
            &[],
        ),
        row::<model::OsSettings>(
            "cluster",
            "hidden=hidden_os blacklisted=blacklisted_os osparams hvparams=os_hvp",
            &[],
        ),
        row::<private_params::PrivateOsParams>(
            "instances",
            "instances=osparams_private systems=cluster.osparams_private_cluster",
            &[],
        ),
        row::<model::certificate::Acme>(
            "",
            "",
            &[("settings", BELOW), ("revision certificate failure", RECORD), ("account", CREDENTIAL)],
        ),
        row::<model::certificate::AcmeSettings>(
            "certificate",
            "directory accept_terms email ca domain names challenge external_account",
            &[],
        ),
        row::<model::HaSettings>("ha", "grace_s exempt_after_s", &[]),
        row::<drill::Drills>("ha", "schedule=drill_interval_s", &[("results stopped leftovers", RECORD)]),
        row::<rules::Placement>("ha", "balance_interval_s", &[("rules", BELOW)]),
        row::<rules::Rule>("rules", "affinity after delay_s=delay timeout_s=timeout", &[]),
        row::<model::Group>("groups", "alloc_policy ndparams diskparams ipolicy tags", &[stamps, ("name", HEADING)]),
        row::<model::Node>(
            "nodes",
            "group ndparams tags fence",
            &[
                stamps,
                ("name uuid", HEADING),
                ("primary_ip secondary_ip master_capable vm_capable", MACHINE),
                ("offline drained powered maintenance", TEMPORARY),
                (
                    "master_candidate life boot dead armed disarmings off watchdog_s watchdog_after stopping left halted",
                    RECORD,
                ),
            ],
        ),
        row::<pool::Pool>("pools", "storage=directory excluded=exclude drives", &[("id name", HEADING)]),
        row::<ceph::Ceph>(
            "pools",
            "",
            &[("connection", BELOW), ("clients serial baselines untracked rollbacks", RECORD)],
        ),
        row::<ceph::Connection>(
            "pools",
            "monitors=ceph_monitors manager=ceph_user guest=ceph_guest_user",
            &[("fsid", RECORD)],
        ),
        row::<network::Network>(
            "networks",
            "subnet=network groups=connections tags",
            &[stamps, ("name", HEADING), ("settings", BELOW)],
        ),
        row::<network::NetworkSettings>(
            "networks",
            "gateway network6 gateway6 mac_prefix reserved=reserved_ips private dhcp nameservers",
            &[],
        ),
        row::<model::project::Projects>("projects", "instances", &[("all", BELOW)]),
        row::<model::project::Project>(
            "projects",
            "members groups templates networks pools quota=max_instances member_quota=member_instances ends",
            &[("has_ended", RECORD)],
        ),
        row::<model::project::Assignment>(
            "projects",
            "project=instances member=instances",
            &[("template starts", RECORD)],
        ),
        row::<service::Service>("services", "address udp backends backend_port weights sticky check", &[]),
        row::<firewall::Firewall>("firewall", "attached=instances", &[("sets", BELOW), ("followed", RECORD)]),
        row::<firewall::RuleSet>("firewall", "rules incoming outgoing anti_spoofing extra_addresses tags", &[]),
        row::<model::Instance>(
            "instances",
            "want=state hypervisor os=os_type hvparams beparams osparams disk_template disks nics tags notes",
            &[
                stamps,
                ("id name", HEADING),
                ("primary secondaries", PLACEMENT),
                ("provision owner run migration standby network_port", RECORD),
            ],
        ),
        row::<model::Disk>(
            "instances",
            "name=disks size_mib=disks access=disks volume_group=disks pool=disks identity=disks role=hvparams",
            &[("id ctime", RECORD), ("mirror", PLACEMENT)],
        ),
        row::<model::Nic>(
            "instances",
            "name=nics mac=nics ip=nics network=nics params=nics",
            &[("uuid skipped", RECORD)],
        ),
        row::<cloud_init::CloudInit>(
            "instances",
            "users=cloud_init ssh_keys=cloud_init user_data=cloud_init nameservers=cloud_init search_domains=cloud_init \
             prefix_length=cloud_init gateway=cloud_init",
            &[("id removed_keys access_changes", RECORD)],
        ),
        row::<backup::Backups>(
            "",
            "",
            &[("targets schedules protections", BELOW), ("records starts_set uptime fills", RECORD)],
        ),
        row::<backup::Target>(
            "",
            "",
            &[("repository", BELOW), ("id repository_id trusted ctime prune_queued failures health", RECORD)],
        ),
        row::<backup::Repository>("backup_targets", "location access bandwidth_mbit key", &[]),
        row::<backup::Protection>("backup_targets", "access min_age_s", &[("protected", "it names single backups")]),
        row::<backup::Schedule>(
            "backup_schedules",
            "target alternates instances tags interval_s start=at keep verify_days time_zone \
             boot_test=boot_test_interval_s",
            &[],
        ),
        row::<backup::BootSchedule>(
            "backup_schedules",
            "interval_s=boot_test_interval_s timeout_s=boot_test_timeout_s",
            &[],
        ),
        row::<standby::Sites>(
            "",
            "",
            &[
                ("subscriptions", BELOW),
                ("promoted elsewhere restored", RECORD),
                ("copies", "each is made from another site's backup"),
            ],
        ),
        row::<standby::Subscription>(
            "standby",
            "tags disk_template pool",
            &[("settings", BELOW), ("removed failure", RECORD)],
        ),
        row::<standby::CopySettings>(
            "standby",
            "max_age_s networks=network_map",
            &[("target source", HEADING), ("with_networks", "a subscription always has it")],
        ),
        row::<alert::Alerts>("", "", &[("targets", BELOW), ("last_target", RECORD), ("silences", TEMPORARY)]),
        row::<alert::Target>(
            "alerts",
            "channel",
            &[("name", HEADING), ("destination ctime cursor open failure", RECORD)],
        ),
        row::<user::Accounts>(
            "users",
            "grants",
            &[
                ("users groups directories projects", BELOW),
                ("tokens sessions", CREDENTIAL),
                ("removed expired_until", RECORD),
            ],
        ),
        row::<model::user_group::UserGroup>(
            "user_groups",
            "role members directory_groups grants",
            &[("ctime", RECORD)],
        ),
        row::<model::directory::Directory>(
            "directories",
            "kind urls account secret=password base filter name_attribute groups_claim ca_certificate=ca fingerprints \
             recheck_s lifetime_s",
            &[],
        ),
        row::<user::User>(
            "users",
            "role password_hash=password expires",
            &[
                ("ctime mtime external", RECORD),
                ("totp", CREDENTIAL),
                ("owner", "only root on a node makes an owner, who types a new password"),
            ],
        ),
    ];
    assert_eq!(faults.concat(), [""; 0]);
}

/// A new parameter of an opcode is a new key. Unless it is exported, it would differ after every `apply`.
#[test]
fn every_key_of_the_schema_is_exported_or_has_a_reason() {
    let not_in_this_export = [
        ("renamed_from pnode snode group_name no_install", "it says how to find or create the object"),
        (
            "hvparams beparams nicparams diskparams ndparams ipolicy osparams os_hvp notes directory volume_group \
             mount_point drives network6 gateway6 mac_prefix backends weights time_zone verify_days \
             boot_test_interval_s boot_test_timeout_s",
            "the site does not set it",
        ),
    ];
    let (schema, export) = (configuration::schema(), json!(configuration::export(&site(), "root")));
    let mut missing = Vec::new();
    for section in configuration::sections() {
        let (schema, objects) = match &schema["properties"][section] {
            single if single["properties"].is_object() => (single, vec![&export[section]]),
            named => (&named["additionalProperties"], export[section].as_object().unwrap().values().collect()),
        };
        for key in schema["properties"].as_object().unwrap().keys() {
            let has_reason =
                not_in_this_export.iter().any(|(keys, _)| keys.split_whitespace().any(|listed| listed == key));
            if !has_reason && !objects.is_empty() && objects.iter().all(|object| object[key].is_null()) {
                missing.push(format!("{section}.{key}"));
            }
        }
    }
    assert_eq!(missing, [""; 0]);
}
