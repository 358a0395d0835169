//! `gnt-cluster info`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use model::{Cluster, DiskTemplate, NodeId, OsSettings, Params, State};
use protocol::wire::Tree;

use super::{entry, line, line_or_none, python_bool, subtree, time, values};
use crate::fixed;
use crate::format::policy;

/// Builds the output of `gnt-cluster info`; empty without a cluster. `voters` are the current Raft voters, and
/// `os_search_path` the directories in which this node looks for OS definitions.
pub fn cluster_info(state: &State, voters: &BTreeSet<NodeId>, os_search_path: &[PathBuf]) -> Tree {
    let Some(cluster) = &state.cluster else {
        return Tree::Map(Vec::new());
    };
    let master = state.master_term.map_or_else(|| "(none)".to_owned(), |it| state.node_name(it.node));
    let os_names = |chosen: fn(&OsSettings) -> bool| {
        line(cluster.os.iter().filter(|(_, settings)| chosen(settings)).map(|(name, _)| name.as_str()))
    };
    let of_hypervisors = |settings: &OsSettings| {
        Tree::map(settings.hvparams.iter().map(|(name, params)| (name.as_str(), values(params))))
    };
    let os_hvp = cluster.os.iter().filter(|(_, settings)| !settings.hvparams.is_empty());
    let mut osparams: std::collections::BTreeMap<_, _> =
        cluster.os.iter().map(|(name, settings)| (name, settings.osparams.clone())).collect();
    for (name, private) in state.private_osparams.systems.iter() {
        osparams.entry(name).or_default().extend(super::redacted(private));
    }
    let osparams = osparams.iter().filter(|(_, params)| !params.is_empty());
    Tree::Map(vec![
        entry("Cluster name", &cluster.name),
        entry("Cluster UUID", cluster.uuid),
        entry("Creation time", time(cluster.ctime)),
        entry("Modification time", time(cluster.mtime)),
        entry("Master node", master),
        entry("Architecture (this node)", format_args!("{}bits ({})", usize::BITS, std::env::consts::ARCH)),
        entry("Tags", line_or_none(cluster.tags.iter().map(String::as_str))),
        entry("Default hypervisor", cluster.hypervisors.first().map_or("", String::as_str)),
        entry("Enabled hypervisors", line(cluster.hypervisors.iter().map(String::as_str))),
        subtree("Hypervisor parameters", hypervisors(state, cluster)),
        subtree(
            "OS-specific hypervisor parameters",
            Tree::map(os_hvp.map(|(name, settings)| (name.as_str(), of_hypervisors(settings)))),
        ),
        subtree("OS parameters", Tree::map(osparams.map(|(name, params)| (name.as_str(), values(params))))),
        entry("Hidden OSes", os_names(|settings| settings.hidden)),
        entry("Blacklisted OSes", os_names(|settings| settings.blacklisted)),
        subtree("Cluster parameters", parameters(cluster, os_search_path)),
        subtree("Default node parameters", values(&fixed::with_ndparams(state.filled_ndparams(None, &Params::new())))),
        subtree("Default instance parameters", by_default(&state.filled_beparams(&Params::new()))),
        subtree("Default nic parameters", by_default(&state.filled_nicparams(&Params::new()))),
        subtree("Default disk parameters", disks(state, cluster)),
        subtree("Instance policy - limits for instances", policy(&state.policy(None), None)),
        entry("Data collectors", ""),
        subtree("High availability", availability(state, voters)),
    ])
}

fn hypervisors(state: &State, cluster: &Cluster) -> Tree {
    let mut names: Vec<&str> = cluster.hypervisors.iter().map(String::as_str).collect();
    names.sort_unstable();
    Tree::map(names.into_iter().map(|name| (name, values(&state.filled_hvparams(name, &Params::new())))))
}

/// Returns the disk parameters of the enabled templates that have any.
fn disks(state: &State, cluster: &Cluster) -> Tree {
    let filled =
        cluster.disk_templates.iter().map(|template| (template.name(), state.filled_diskparams(*template, None)));
    Tree::map(filled.filter(|(_, params)| !params.is_empty()).map(|(name, params)| (name, values(&params))))
}

fn parameters(cluster: &Cluster, os_search_path: &[PathBuf]) -> Tree {
    let dirs: Vec<_> = os_search_path.iter().map(|dir| dir.display().to_string()).collect();
    let mut entries = vec![
        entry("candidate pool size", cluster.candidate_pool_size),
        entry("maximal number of jobs running simultaneously", cluster.max_running_jobs),
        entry("maximal number of jobs simultaneously tracked by the scheduler", cluster.max_running_jobs),
        entry("lease", format!("{} ms", cluster.lease_ms)),
        entry("user shutdown", if cluster.user_shutdown { "True" } else { "False" }),
    ];
    entries.extend(model::settings::ALL.iter().map(|setting| match setting.value(&cluster.settings) {
        serde_json::Value::Bool(is_on) => entry(setting.label, python_bool(is_on)),
        value => entry(setting.label, value),
    }));
    entries.extend([
        entry("mac prefix", &cluster.mac_prefix),
        entry("master ip", cluster.address),
        entry("master netdev", &cluster.netdev),
        entry("master netmask", cluster.netmask),
        entry("use external master IP address setup script", "False"),
        entry("lvm volume group", if cluster.volume_group.is_empty() { "None" } else { &cluster.volume_group }),
        entry("lvm reserved volumes", "(none)"),
        entry("drbd usermode helper", "None"),
        entry("file storage path", &cluster.file_storage_dir),
        entry("shared file storage path", &cluster.shared_file_storage_dir),
        entry("gluster storage path", ""),
        entry("maintenance of node health", "True"),
        entry("uid pool", &cluster.uid_pool),
        entry("default instance allocator", fixed::ALLOCATOR),
        entry("default instance allocator parameters", ""),
        entry("primary ip version", 4),
        entry("preallocation wipe disks", "False"),
        entry("OS search path", dirs.join(", ")),
        entry("ExtStorage Providers search path", ""),
        entry("enabled disk templates", line(cluster.disk_templates.iter().copied().map(DiskTemplate::name))),
        entry("install image", ""),
        entry("instance communication network", ""),
        entry("zeroing image", ""),
        entry("compression tools", ""),
        entry("enabled user shutdown", python_bool(cluster.user_shutdown)),
        entry("modify ssh setup", "False"),
        entry("ssh_key_type", ""),
        entry("ssh_key_bits", "0"),
    ]);
    Tree::Map(entries)
}

/// Wraps parameters in Ganeti's named parameter set, of which only `default` exists.
fn by_default(filled: &Params) -> Tree {
    Tree::Map(vec![subtree("default", values(filled))])
}

fn availability(state: &State, voters: &BTreeSet<NodeId>) -> Tree {
    let voting: Vec<String> = voters.iter().map(|id| state.node_name(*id)).collect();
    let witnesses = state.nodes.values().filter(|node| node.is_witness()).map(|node| node.name.as_str());
    let owner = state.address_owner.map_or_else(|| "(none)".to_owned(), |id| state.node_name(id));
    let failover = match ha_rules::failover_warning(state) {
        Some(why) => format!("no; {why}"),
        None if voters.len() < 3 => "no; fewer than three nodes vote".to_owned(),
        None => "yes".to_owned(),
    };
    Tree::Map(vec![
        entry("automatic failover", failover),
        entry("voters", line_or_none(voting.iter().map(String::as_str))),
        entry("witness", line_or_none(witnesses)),
        entry("incarnation", state.incarnation.n),
        entry("term of office", state.master_term.map_or(0, |it| it.term)),
        entry("address owner", owner),
    ])
}

#[cfg(test)]
mod tests {
    use super::super::yaml;
    use super::*;
    use crate::format::tree;
    use crate::list::testing::{self, CREATED_AT};
    use model::ParamValue;

    fn shown(state: &State) -> String {
        let path = ["/srv/ganeti/os", "/usr/share/cardume/os"].map(PathBuf::from);
        tree(&cluster_info(state, &[1, 2, 3].map(NodeId).into(), &path))
    }

    #[test]
    fn the_cluster_is_shown_as_in_ganeti_with_extensions_last() {
        let text = shown(&testing::cluster());
        yaml::check(&text);
        let made = time(CREATED_AT);
        let bits = format!("{}bits ({})", usize::BITS, std::env::consts::ARCH);
        assert_eq!(
            text,
            [
                "Cluster name: cluster01",
                "Cluster UUID: 00000000-0000-0000-0000-0000000000c1",
                &format!("Creation time: {made}"),
                &format!("Modification time: {made}"),
                "Master node: node01",
                &format!("Architecture (this node): {bits}"),
                "Tags: (none)",
                "Default hypervisor: kvm",
                "Enabled hypervisors: kvm",
                "Hypervisor parameters: ",
                "  kvm: ",
                "    acpi: True",
                "    boot_order: disk",
                "    cdrom2_image_path: ",
                "    cdrom_image_path: ",
                "    chipset: ",
                "    cpu_cores: 0",
                "    cpu_mask: all",
                "    cpu_max: 0",
                "    cpu_sockets: 0",
                "    cpu_threads: 0",
                "    cpu_type: ",
                "    disk_aio: threads",
                "    disk_bandwidth: 0",
                "    disk_cache: default",
                "    disk_iops: 0",
                "    disk_iothread: True",
                "    disk_type: paravirtual",
                "    firmware: bios",
                "    ft: False",
                "    generation_id: ",
                "    graphical_console: True",
                "    guest_os: linux",
                "    health_boot_timeout: 300",
                "    health_check: ",
                "    health_restart: 0",
                "    hpet: True",
                "    hyperv: False",
                "    initrd_path: ",
                "    kernel_args: ro",
                "    kernel_path: ",
                "    keymap: ",
                "    kvm_extra: ",
                "    machine_version: ",
                "    migration_bandwidth: 0",
                "    migration_caps: ",
                "    migration_cross_vendor: warn",
                "    migration_downtime: 20",
                "    migration_max_downtime: 2000",
                "    migration_throttle: True",
                "    net_bandwidth_in: 0",
                "    net_bandwidth_out: 0",
                "    nic_type: paravirtual",
                "    pvpanic: True",
                "    reboot_behavior: reboot",
                "    root_path: /dev/vda1",
                "    rtc_driftfix: False",
                "    scsi_controller_type: virtio-scsi-pci",
                "    secure_boot: False",
                "    security_domain: ",
                "    security_model: none",
                "    serial_console: True",
                "    smbios_uuid: ",
                "    tpm: False",
                "    uefi_firmware_path: ",
                "    usb_devices: ",
                "    usb_mouse: ",
                "    use_guest_agent: True",
                "    use_localtime: False",
                "    user_shutdown: False",
                "    vga: ",
                "    vhost_net: True",
                "    virtio_net_queues: 1",
                "    virtio_net_uso: False",
                "    virtio_rng: True",
                "    vnc_bind_address: ",
                "    vnc_password_file: ",
                "    vnc_tls: False",
                "    vnc_x509_path: ",
                "    vnc_x509_verify: False",
                "    watchdog: False",
                "OS-specific hypervisor parameters: ",
                "OS parameters: ",
                "Hidden OSes: ",
                "Blacklisted OSes: ",
                "Cluster parameters: ",
                "  candidate pool size: 10",
                "  maximal number of jobs running simultaneously: 20",
                "  maximal number of jobs simultaneously tracked by the scheduler: 20",
                "  lease: 1300 ms",
                "  user shutdown: False",
                "  keep protection: False",
                "  audit trail days: 365",
                "  audit trail to syslog: False",
                "  mac prefix: aa:00:00",
                "  master ip: 10.0.0.20",
                "  master netdev: br0",
                "  master netmask: 32",
                "  use external master IP address setup script: False",
                "  lvm volume group: None",
                "  lvm reserved volumes: (none)",
                "  drbd usermode helper: None",
                "  file storage path: /srv/ganeti/file-storage",
                "  shared file storage path: ",
                "  gluster storage path: ",
                "  maintenance of node health: True",
                "  uid pool: ",
                "  default instance allocator: builtin",
                "  default instance allocator parameters: ",
                "  primary ip version: 4",
                "  preallocation wipe disks: False",
                "  OS search path: /srv/ganeti/os, /usr/share/cardume/os",
                "  ExtStorage Providers search path: ",
                "  enabled disk templates: file, diskless",
                "  install image: ",
                "  instance communication network: ",
                "  zeroing image: ",
                "  compression tools: ",
                "  enabled user shutdown: False",
                "  modify ssh setup: False",
                "  ssh_key_type: ",
                "  ssh_key_bits: 0",
                "Default node parameters: ",
                "  cpu_speed: 1",
                "  exclusive_storage: False",
                "  extra_drives: ",
                "  memory_percent: 100",
                "  oob_program: ",
                "  ovs: False",
                "  ovs_link: ",
                "  ovs_name: ",
                "  spindle_count: 1",
                "  ssh_port: 22",
                "Default instance parameters: ",
                "  default: ",
                "    always_failover: False",
                "    auto_balance: True",
                "    ha_priority: 5",
                "    ha_unfenced: False",
                "    maxmem: 128",
                "    minmem: 128",
                "    spindle_use: 1",
                "    vcpus: 1",
                "Default nic parameters: ",
                "  default: ",
                "    link: br0",
                "    mode: bridged",
                "    vlan: ",
                "Default disk parameters: ",
                "Instance policy - limits for instances: ",
                "  bounds specs: ",
                "    - max/0: ",
                "        cpu-count: 8",
                "        disk-count: 16",
                "        disk-size: 1048576",
                "        memory-size: 32768",
                "        nic-count: 8",
                "        spindle-use: 12",
                "      min/0: ",
                "        cpu-count: 1",
                "        disk-count: 0",
                "        disk-size: 1",
                "        memory-size: 1",
                "        nic-count: 0",
                "        spindle-use: 1",
                "  std: ",
                "    cpu-count: 1",
                "    disk-count: 1",
                "    disk-size: 1024",
                "    memory-size: 128",
                "    nic-count: 1",
                "    spindle-use: 1",
                "  allowed disk templates: file, diskless",
                "  spindle-ratio: 32",
                "  vcpu-ratio: 4",
                "Data collectors: ",
                "High availability: ",
                "  automatic failover: yes",
                "  voters: node01, node02, node03",
                "  witness: node03",
                "  incarnation: 1",
                "  term of office: 7",
                "  address owner: node01",
                "",
            ]
            .join("\n")
        );
    }

    #[test]
    fn operating_systems_with_settings_of_their_own_are_named() {
        let mut state = testing::cluster();
        let cluster = state.cluster.as_mut().unwrap();
        cluster.tags.extend(["blue".to_owned(), "green".to_owned()]);
        let osparams = Params::from([("filesystem".to_owned(), ParamValue::Text("ext4".into()))]);
        cluster.os.insert("busybox".into(), OsSettings { osparams, hidden: true, ..OsSettings::default() });
        cluster.os.insert("debian".into(), OsSettings { blacklisted: true, ..OsSettings::default() });
        let text = shown(&state);
        yaml::check(&text);
        assert!(text.contains("\nTags: blue, green\n"));
        assert!(text.contains(
            "\nOS parameters: \n  busybox: \n    filesystem: ext4\nHidden OSes: busybox\nBlacklisted OSes: debian\n"
        ));
    }

    #[test]
    fn secrets_of_the_cluster_are_not_shown() {
        let text = shown(&testing::cluster());
        assert!(!text.contains("the key") && !text.contains("the certificate"));
    }

    #[test]
    fn a_node_without_a_cluster_has_nothing_to_show() {
        assert_eq!(cluster_info(&State::default(), &BTreeSet::new(), &[]), Tree::Map(Vec::new()));
    }
}
