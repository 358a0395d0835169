//! The cluster's settings as JSON, with the names of Ganeti's `/2/info`.

use std::collections::BTreeMap;

use model::{OsSettings, Params, State};
use protocol::wire::timestamp;
use serde_json::{Value, json};

use crate::fixed;

/// Version of the OS script interface.
const OS_API: u32 = 20;

/// Version of the interface between nodes and of the configuration, in Ganeti's manner: 10000 is 0.1.0. Feature levels
/// track their changes instead.
pub const INTERFACE: u32 = 10_000;

/// Returns all settings, with defaults filled in; `null` without a cluster.
pub fn of_cluster(state: &State) -> Value {
    let Some(cluster) = &state.cluster else { return Value::Null };
    let none = Params::new();
    let os = |chosen: fn(&OsSettings) -> bool| -> Vec<&String> {
        cluster.os.iter().filter(|(_, settings)| chosen(settings)).map(|(name, _)| name).collect()
    };
    let hvparams: BTreeMap<_, _> =
        cluster.hypervisors.iter().map(|name| (name, state.filled_hvparams(name, &none))).collect();
    let diskparams: BTreeMap<_, _> = cluster
        .disk_templates
        .iter()
        .map(|template| (template.name(), state.filled_diskparams(*template, None)))
        .collect();
    let osparams: BTreeMap<_, _> = cluster.os.iter().map(|(name, settings)| (name, &settings.osparams)).collect();
    let os_hvp: BTreeMap<_, _> =
        cluster.os.iter().filter(|(_, os)| !os.hvparams.is_empty()).map(|(name, os)| (name, &os.hvparams)).collect();
    let mut settings = json!({
        "name": cluster.name,
        "uuid": cluster.uuid,
        "ctime": timestamp(cluster.ctime),
        "mtime": timestamp(cluster.mtime),
        "serial_no": cluster.serial_no,
        "master": state.master_term.map(|it| state.node_name(it.node)),
        "software_version": protocol::VERSION,
        "os_api_version": OS_API,
        "architecture": [format!("{}bit", usize::BITS), std::env::consts::ARCH],
        "tags": cluster.tags,
        "default_hypervisor": cluster.hypervisors.first(),
        "enabled_hypervisors": cluster.hypervisors,
        "enabled_disk_templates": cluster.disk_templates,
        "hvparams": hvparams,
        "beparams": { "default": state.filled_beparams(&none) },
        "nicparams": { "default": state.filled_nicparams(&none) },
        "diskparams": diskparams,
        "ndparams": fixed::with_ndparams(state.filled_ndparams(None, &none)),
        "osparams": osparams,
        "os_hvp": os_hvp,
        "hidden_os": os(|settings| settings.hidden),
        "blacklisted_os": os(|settings| settings.blacklisted),
    });
    let volume_group = Some(&cluster.volume_group).filter(|group| !group.is_empty());
    let more = json!({
        "protocol_version": INTERFACE,
        "config_version": INTERFACE,
        "export_version": 0,
        "vcs_version": format!("(cardume) version {}", protocol::VERSION),
        // The master knows the progress of every running job.
        "max_tracked_jobs": cluster.max_running_jobs,
        "candidate_pool_size": cluster.candidate_pool_size,
        "max_running_jobs": cluster.max_running_jobs,
        "automatic_failover": cluster.ha,
        "lease_ms": cluster.lease_ms,
        "enabled_user_shutdown": cluster.user_shutdown,
        "allowed_paths": state.allowed_paths,
        "mac_prefix": cluster.mac_prefix,
        "uid_pool": cluster.uid_pool,
        "master_ip": cluster.address,
        "master_netdev": cluster.netdev,
        "master_netmask": cluster.netmask,
        "ipolicy": state.policy(None),
        "file_storage_dir": cluster.file_storage_dir,
        "shared_file_storage_dir": cluster.shared_file_storage_dir,
        "volume_group_name": volume_group,
        "vg_name": volume_group,
    });
    if let (Value::Object(settings), Value::Object(more)) = (&mut settings, more) {
        settings.extend(more);
        settings.extend(model::settings::ALL.iter().map(|own| (own.name.to_owned(), own.value(&cluster.settings))));
        settings.extend(fixed::settings());
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::list::testing;

    #[test]
    fn settings_are_filled_and_have_no_secrets() {
        let settings = of_cluster(&testing::cluster());
        assert_eq!(settings["name"], "cluster01");
        assert_eq!(settings["master"], "node01");
        assert_eq!(settings["beparams"]["default"]["maxmem"], 128);
        assert_eq!(settings["mac_prefix"], "aa:00:00");
        assert_eq!(settings["ipolicy"]["vcpu-ratio"], 4.0);
        let text = settings.to_string();
        assert!(!text.contains("the key") && !text.contains("the certificate"), "{text}");
        assert_eq!(of_cluster(&State::default()), Value::Null);
    }
}
