//! `gnt-instance info`.

use model::{Comparison, Disk, DiskAccess, Instance, Mirror, MirrorMode, MirrorReplica, Nic, NodeId, State};
use protocol::Failure;
use protocol::agent::{GuestInfo, LiveInstance};
use protocol::format::{Units, size};
use protocol::pending::PendingChange;
use protocol::usage::GuestFileSystem;
use protocol::wire::{MIRROR_PORT, Tree};

use super::{entry, inherited, line_or_none, subtree, time};
use crate::format::quoted;
use crate::list::{self, Live, ObservedState, Runs};

/// Builds the output of `gnt-instance info` for the named instances, in that order; for all without names. With
/// `is_static`, only the configuration is shown.
pub fn instance_info(state: &State, live: &Live, names: &[String], is_static: bool) -> Result<Tree, Failure> {
    let names = (!names.is_empty()).then_some(names);
    let runs = Runs::new(live);
    let chosen = list::select("Instance", names, list::instances(state))?;
    let shown = chosen.into_iter().map(|instance| {
        let observed = (!is_static).then(|| runs.observe(state, live, instance));
        instance_tree(state, live, instance, observed)
    });
    Ok(Tree::List(shown.collect()))
}

fn instance_tree(state: &State, live: &Live, instance: &Instance, observed: Option<ObservedState<'_>>) -> Tree {
    let nics = instance.nics.iter().enumerate().map(|(index, it)| nic(state, instance, index, it));
    let disks = instance.disks.iter().enumerate();
    let disks = disks.map(|(index, it)| disk(state, instance, index, it, observed.map(|_| live)));
    let mut entries = vec![
        entry("Instance name", &instance.name),
        entry("UUID", instance.id),
        entry("Serial number", instance.serial_no),
        entry("Creation time", time(instance.ctime)),
        entry("Modification time", time(instance.mtime)),
        entry("State", run_state(state, instance, observed)),
        subtree("Nodes", nodes(state, instance)),
        entry("Operating system", &instance.os),
        subtree("Operating system parameters", osparams(state, instance)),
        entry("Allocated network port", instance.network_port.map_or("None".into(), |port| port.to_string())),
        entry("Hypervisor", &instance.hypervisor),
        subtree(
            "Hypervisor parameters",
            inherited(&instance.hvparams, &state.hvparams_of(instance, &instance.hvparams)),
        ),
        subtree("Back-end parameters", inherited(&instance.beparams, &list::instance::beparams(state, instance))),
        subtree("NICs", Tree::List(nics.collect())),
        entry("Disk template", instance.disk_template),
        subtree("Disks", Tree::List(disks.collect())),
    ];
    let rule_sets = Vec::from_iter(state.firewall.sets_of(instance).map(|(name, _)| name.as_str()));
    if !rule_sets.is_empty() {
        entries.push(entry("Firewall", rule_sets.join(", ")));
    }
    entries.extend(state.cloud_init.get(&instance.id).map(|it| subtree("cloud-init", super::cloud_init::tree(it))));
    if let Some(ObservedState::Running(LiveInstance { guest: Some(guest), run, .. })) = observed {
        entries.push(subtree("Guest agent", guest_agent(guest, live.file_systems.get(run).map(Vec::as_slice))));
    }
    entries.extend(
        (!instance.notes.is_empty())
            .then(|| subtree("Notes", Tree::List(instance.notes.lines().map(Tree::text).collect()))),
    );
    if let Some(ObservedState::Running(run)) = observed
        && let Some(hardware) = live.hardware.get(&run.run)
    {
        entries.extend(list::instance::attached_backup(hardware).map(|id| entry("Attached backup", id)));
        let changes = crate::pending::changes(state, instance, run, hardware);
        entries.extend((!changes.is_empty()).then(|| subtree("Pending changes", pending(instance, &changes))));
    }
    entries.extend(super::ft::tree(state, live, instance, observed).map(|tree| subtree("Fault tolerance", tree)));
    Tree::Map(entries)
}

fn pending(instance: &Instance, changes: &[PendingChange]) -> Tree {
    let or_none = |value: &str| if value.is_empty() { "None".to_owned() } else { value.to_owned() };
    let values = |change: &PendingChange| {
        Tree::Map(vec![entry("running", or_none(&change.running)), entry("configured", or_none(&change.configured))])
    };
    let advice = entry("to apply them", format_args!("cardume instance reboot {}", instance.name));
    Tree::Map(changes.iter().map(|change| subtree(&change.setting, values(change))).chain([advice]).collect())
}

fn guest_agent(guest: &GuestInfo, file_systems: Option<&[GuestFileSystem]>) -> Tree {
    let ips: Vec<String> = guest.ips.iter().map(ToString::to_string).collect();
    Tree::Map(vec![
        entry("state", &guest.agent),
        entry("operating system", guest.os_name.as_deref().unwrap_or("None")),
        entry("IP addresses", line_or_none(ips.iter().map(String::as_str))),
        match file_systems {
            None => entry("file systems", "unknown"),
            Some(all) => subtree("file systems", Tree::List(all.iter().map(file_system).collect())),
        },
    ])
}

fn file_system(file_system: &GuestFileSystem) -> Tree {
    let [used, total] = [file_system.used_bytes, file_system.total_bytes]
        .map(|bytes| size(bytes as f64 / f64::from(1 << 20), Units::Human));
    Tree::Map(vec![
        entry("mount point", &file_system.mount_point),
        entry("type", &file_system.kind),
        entry("used", format_args!("{used} of {total} ({} %)", file_system.used_percent())),
    ])
}

/// Describes the space that a disk takes on each of its nodes.
fn allocation(state: &State, live: &Live, instance: &Instance, disk: &Disk) -> String {
    let on = |node| live.allocated_mib(node, disk.id).map_or("unknown".into(), |mib| size(mib as f64, Units::Human));
    if disk.mirror.is_none() {
        return on(instance.primary);
    }
    let nodes = list::instance::possible_hosts(instance);
    Vec::from_iter(nodes.map(|node| format!("{} on {}", on(node), state.node_name(node)))).join(", ")
}

fn run_state(state: &State, instance: &Instance, observed: Option<ObservedState<'_>>) -> String {
    let origin = if instance.want == model::AdminState::UserDown { " (the guest powered itself off)" } else { "" };
    let configured = format!("configured to be {}{origin}", instance.want.as_str());
    let actual = match observed {
        // As Ganeti does for an offline node, show only the configured state.
        None | Some(ObservedState::Offline) => return configured,
        Some(ObservedState::Running(run)) if run.state == "running" => "up".to_owned(),
        Some(ObservedState::Running(run)) if run.has_io_error() => {
            "up (io-error: paused until its disk works)".to_owned()
        }
        Some(ObservedState::Running(run)) => format!("up ({})", run.state),
        Some(ObservedState::Elsewhere(node, _)) => format!("up on node {}, not its primary", state.node_name(node)),
        Some(ObservedState::NotRunning) => "down".to_owned(),
        Some(ObservedState::NoAnswer) => {
            format!("unknown (node {} does not answer)", state.node_name(instance.primary))
        }
    };
    let backup = state.ft.standby(instance.id).map(|session| session.backup.node);
    let tolerance = match observed {
        Some(ObservedState::Running(run)) if state.has_ft(instance) => match backup.zip(run.checkpoint_age_ms) {
            Some((node, age)) => format!(", with a checkpoint of {age} ms ago on {}", state.node_name(node)),
            None => ", without a checkpoint".to_owned(),
        },
        _ => String::new(),
    };
    format!("{configured}, actual state is {actual}{tolerance}")
}

fn nodes(state: &State, instance: &Instance) -> Tree {
    let group = |id: NodeId| {
        let node = state.nodes.get(&id)?;
        Some((state.groups.get(&node.group)?.name.as_str(), node.group))
    };
    let primary = group(instance.primary).map_or_else(String::new, |(name, uuid)| format!("{name} (UUID {uuid})"));
    let secondary = |id: &NodeId| match group(*id) {
        Some((name, uuid)) => format!("{} (group {name}, group UUID {uuid})", state.node_name(*id)),
        None => state.node_name(*id),
    };
    let secondaries: Vec<String> = instance.secondaries.iter().map(secondary).collect();
    Tree::List(vec![
        Tree::Map(vec![entry("primary", state.node_name(instance.primary)), entry("group", primary)]),
        Tree::Map(vec![entry("secondaries", secondaries.join(", "))]),
    ])
}

fn osparams(state: &State, instance: &Instance) -> Tree {
    let (mut own, mut filled) = (instance.osparams.clone(), state.osparams_of(instance));
    own.extend(state.private_osparams.instances.get(&instance.id).into_iter().flat_map(super::redacted));
    filled.extend(super::redacted(&state.private_osparams.inherited(instance)));
    filled.extend(own.clone());
    inherited(&own, &filled)
}

fn nic(state: &State, instance: &Instance, index: usize, nic: &Nic) -> Tree {
    let filled = state.nicparams_of(instance, nic);
    let network = nic.network.and_then(|id| state.networks.get(&id)).map(|network| network.name.clone());
    let param = |name: &str| filled.get(name).map_or_else(String::new, ToString::to_string);
    let or_none = |text: &Option<String>| text.clone().unwrap_or_else(|| "None".to_owned());
    Tree::Map(vec![
        entry(&format!("nic/{index}"), ""),
        entry("MAC", &nic.mac),
        entry("IP", or_none(&nic.ip)),
        entry("mode", param("mode")),
        entry("link", param("link")),
        entry("vlan", param("vlan")),
        entry("network", or_none(&network)),
        entry("UUID", nic.uuid),
        entry("name", or_none(&nic.name)),
    ])
}

fn disk(state: &State, instance: &Instance, index: usize, disk: &Disk, live: Option<&Live>) -> Tree {
    let access = match disk.access {
        DiskAccess::Rw => "rw",
        DiskAccess::Ro => "ro",
    };
    let size = size(disk.size_mib as f64, Units::Human);
    let mut entries = vec![
        entry(&format!("disk/{index}"), format_args!("{}, size {size}", instance.disk_template)),
        entry("access mode", access),
    ];
    entries.extend(live.map(|live| entry("allocated", allocation(state, live, instance, disk))));
    entries.extend(disk.role.map(|role| entry("state disk for", role.content())));
    entries.extend(state.pools.get(&disk.pool).map(|pool| entry("pool", &pool.name)));
    entries.extend(disk.identity.parts().map(|(name, value)| entry(name, value)));
    match &disk.mirror {
        Some(mirror) => entries.extend(mirrored(state, instance, mirror, live.is_some())),
        None if instance.disk_template.is_in_ceph() => {
            let image = model::ceph::image_name(disk.id);
            entries.push(entry("logical_id", format_args!("['rbd', {}]", quoted(&image))));
        }
        None => {
            let dir = state.storage_dir(instance.disk_template, disk);
            let path = match &disk.volume_group {
                Some(group) => {
                    entries.push(entry("logical_id", format_args!("{group}/{}.disk", disk.id)));
                    format!("/dev/{group}/{}.disk", disk.id)
                }
                None => {
                    let path = format!("{dir}/{}/{}.file.disk{index}", instance.name, disk.id);
                    entries.push(entry("logical_id", format_args!("['file', {}]", quoted(&path))));
                    path
                }
            };
            if live.is_some() {
                // A file has no device number.
                entries.push(entry("on primary", format_args!("{path} (N/A:N/A)")));
            }
        }
    }
    entries.push(entry("name", disk.name.as_deref().unwrap_or("None")));
    entries.push(entry("UUID", disk.id));
    if disk.mirror.is_some() {
        let backing = if disk.volume_group.is_some() { "plain" } else { "file" };
        let child = Tree::Map(vec![entry("child 0", format_args!("{backing}, size {size}"))]);
        entries.push(subtree("child devices", Tree::List(vec![child])));
    }
    Tree::Map(entries)
}

/// Returns the committed state of a mirrored disk. Resync progress needs the nodes: see `cardume disk status`.
fn mirrored(state: &State, instance: &Instance, mirror: &Mirror, live: bool) -> Vec<(String, Tree)> {
    let mut replicas: Vec<&MirrorReplica> = mirror.replicas.values().collect();
    replicas.sort_by_key(|replica| (replica.node != instance.primary, replica.slot));
    // Only kernel DRBD has a device and a port for each disk.
    let minor = mirror.kernel.as_ref().map_or("N/A".to_owned(), |kernel| kernel.minor.to_string());
    let port = mirror.kernel.as_ref().map_or(MIRROR_PORT, |kernel| kernel.port);
    let mut entries: Vec<_> = ["nodeA", "nodeB", "nodeC"]
        .iter()
        .zip(&replicas)
        .map(|(key, replica)| {
            entry(key, format_args!("{}, slot={}, minor={minor}", state.node_name(replica.node), replica.slot))
        })
        .collect();
    let mode = match mirror.mode {
        MirrorMode::Strict => "strict",
        MirrorMode::Manual => "manual",
    };
    let members: Vec<String> =
        replicas.iter().filter(|it| it.member.is_some()).map(|it| state.node_name(it.node)).collect();
    entries.push(entry("port", port));
    entries.push(entry("mode", mode));
    entries.push(entry("epoch", mirror.epoch));
    entries.push(entry("version", mirror.ver));
    entries.push(entry("in sync", line_or_none(members.iter().map(String::as_str))));
    entries.push(entry("compared", last_comparison(mirror)));
    if live {
        for replica in replicas {
            let key = if replica.node == instance.primary { "on primary" } else { "on secondary" };
            let active = if mirror.primary.is_some() { "active" } else { "not active" };
            let status = match replica.member {
                Some(_) => "in sync, status ok",
                None => "not in sync, status *DEGRADED*",
            };
            entries.push(entry(key, format_args!("{active}, {status}")));
        }
    }
    entries
}

/// Describes when the replicas were last compared, and the result.
fn last_comparison(mirror: &Mirror) -> String {
    match mirror.compared {
        None => "never".to_owned(),
        Some(Comparison { at, differing: 0 }) => format!("{}, equal", time(at)),
        Some(Comparison { at, differing }) => format!("{}, {} KiB *DIFFERENT*", time(at), differing.div_ceil(1024)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::yaml;
    use super::*;
    use crate::format::tree;
    use crate::list::Asked;
    use crate::list::testing::{self, CREATED_AT};
    use model::AdminState;

    fn shown(state: &State, live: &Live, names: &[&str], is_static: bool) -> Result<String, Failure> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        instance_info(state, live, &names, is_static).map(|info| tree(&info))
    }

    #[test]
    fn an_instance_is_shown_as_in_ganeti() {
        let state = testing::cluster();
        let text = shown(&state, &testing::live(&state), &["vm1"], false).unwrap();
        yaml::check(&text);
        let made = time(CREATED_AT);
        let path = "/srv/ganeti/file-storage/vm1/00000000-0000-0002-0000-000000000001.file.disk0";
        assert_eq!(
            text,
            [
                "- Instance name: vm1",
                "  UUID: 00000000-0000-0001-0000-000000000001",
                "  Serial number: 2",
                &format!("  Creation time: {made}"),
                &format!("  Modification time: {made}"),
                "  State: configured to be up, actual state is up",
                "  Nodes: ",
                "    - primary: node01",
                "      group: default (UUID 00000000-0000-0000-0000-000000000009)",
                "    - secondaries: ",
                "  Operating system: busybox+default",
                "  Operating system parameters: ",
                "  Allocated network port: 5900",
                "  Hypervisor: kvm",
                "  Hypervisor parameters: ",
                "    acpi: default (True)",
                "    boot_order: default (disk)",
                "    cdrom2_image_path: default ()",
                "    cdrom_image_path: default ()",
                "    chipset: default ()",
                "    cpu_cores: default (0)",
                "    cpu_mask: default (all)",
                "    cpu_max: default (0)",
                "    cpu_sockets: default (0)",
                "    cpu_threads: default (0)",
                "    cpu_type: default ()",
                "    disk_aio: default (threads)",
                "    disk_bandwidth: default (0)",
                "    disk_cache: default (default)",
                "    disk_iops: default (0)",
                "    disk_iothread: default (True)",
                "    disk_type: default (paravirtual)",
                "    firmware: default (bios)",
                "    ft: default (False)",
                "    generation_id: default ()",
                "    graphical_console: default (True)",
                "    guest_os: default (linux)",
                "    health_boot_timeout: default (300)",
                "    health_check: default ()",
                "    health_restart: default (0)",
                "    hpet: default (True)",
                "    hyperv: default (False)",
                "    initrd_path: default ()",
                "    kernel_args: default (ro)",
                "    kernel_path: /boot/vmlinuz-guest",
                "    keymap: default ()",
                "    kvm_extra: default ()",
                "    machine_version: default ()",
                "    migration_bandwidth: default (0)",
                "    migration_caps: default ()",
                "    migration_cross_vendor: default (warn)",
                "    migration_downtime: default (20)",
                "    migration_max_downtime: default (2000)",
                "    migration_throttle: default (True)",
                "    net_bandwidth_in: default (0)",
                "    net_bandwidth_out: default (0)",
                "    nic_type: default (paravirtual)",
                "    pvpanic: default (True)",
                "    reboot_behavior: default (reboot)",
                "    root_path: default (/dev/vda1)",
                "    rtc_driftfix: default (False)",
                "    scsi_controller_type: default (virtio-scsi-pci)",
                "    secure_boot: default (False)",
                "    security_domain: default ()",
                "    security_model: default (none)",
                "    serial_console: default (True)",
                "    smbios_uuid: default ()",
                "    tpm: default (False)",
                "    uefi_firmware_path: default ()",
                "    usb_devices: default ()",
                "    usb_mouse: default ()",
                "    use_guest_agent: default (True)",
                "    use_localtime: default (False)",
                "    user_shutdown: default (False)",
                "    vga: default ()",
                "    vhost_net: default (True)",
                "    virtio_net_queues: default (1)",
                "    virtio_net_uso: default (False)",
                "    virtio_rng: default (True)",
                "    vnc_bind_address: default ()",
                "    vnc_password_file: default ()",
                "    vnc_tls: default (False)",
                "    vnc_x509_path: default ()",
                "    vnc_x509_verify: default (False)",
                "    watchdog: default (False)",
                "  Back-end parameters: ",
                "    always_failover: default (False)",
                "    auto_balance: default (True)",
                "    ha_priority: default (5)",
                "    ha_unfenced: default (False)",
                "    maxmem: 256",
                "    memory: default (256)",
                "    minmem: 256",
                "    spindle_use: default (1)",
                "    vcpus: default (1)",
                "  NICs: ",
                "    - nic/0: ",
                "      MAC: aa:00:00:00:00:01",
                "      IP: None",
                "      mode: bridged",
                "      link: br0",
                "      vlan: ",
                "      network: None",
                "      UUID: 00000000-0000-0003-0000-000000000001",
                "      name: None",
                "  Disk template: file",
                "  Disks: ",
                "    - disk/0: file, size 10.0G",
                "      access mode: rw",
                "      allocated: unknown",
                &format!("      logical_id: ['file', '{path}']"),
                &format!("      on primary: {path} (N/A:N/A)"),
                "      name: None",
                "      UUID: 00000000-0000-0002-0000-000000000001",
                "",
            ]
            .join("\n")
        );
    }

    #[test]
    fn a_mirrored_disk_shows_its_committed_state() {
        let mut state = testing::cluster();
        let disk = |state: &State, is_static: bool| {
            let text = shown(state, &testing::live(state), &["vm5"], is_static).unwrap();
            yaml::check(&text);
            assert!(text.contains("    - secondaries: node02 (group default, group UUID "), "{text}");
            text.split_once("  Disks: \n").unwrap().1.to_owned()
        };
        let healthy = [
            "    - disk/0: drbd, size 4.0G",
            "      access mode: rw",
            "      allocated: unknown on node01, unknown on node02",
            "      nodeA: node01, slot=0, minor=N/A",
            "      nodeB: node02, slot=1, minor=N/A",
            "      port: 5082",
            "      mode: strict",
            "      epoch: 1.0",
            "      version: 1.1",
            "      in sync: node01, node02",
            "      compared: never",
            "      on primary: not active, in sync, status ok",
            "      on secondary: not active, in sync, status ok",
            "      name: None",
            "      UUID: 00000000-0000-0002-0000-000000000005",
            "      child devices: ",
            "        - child 0: file, size 4.0G",
            "",
        ];
        assert_eq!(disk(&state, false), healthy.join("\n"));
        assert!(!disk(&state, true).contains("on primary"));
        let id = state.instance_by_name("vm5").unwrap().id;
        let instance = state.instances.get_mut(&id).unwrap();
        let mirror = instance.disks[0].mirror.as_mut().unwrap();
        mirror.primary = Some(model::NodeGeneration { node: NodeId(1), generation: model::Generation(1) });
        mirror.replicas.get_mut(&testing::replica(2)).unwrap().member = None;
        mirror.compared = Some(Comparison { at: CREATED_AT, differing: 4096 });
        let text = disk(&state, false);
        let compared = format!("      compared: {}, 4 KiB *DIFFERENT*\n", time(CREATED_AT));
        let lines = format!("      in sync: node01\n{compared}      on primary: active, in sync, status ok\n");
        assert!(text.contains(&lines), "{text}");
        assert!(text.contains("      on secondary: active, not in sync, status *DEGRADED*\n"), "{text}");
    }

    #[test]
    fn the_space_of_disks_and_the_guests_file_systems_are_shown_as_text() {
        let state = testing::cluster();
        let (mut live, vm1) = (testing::live(&state), state.instance_by_name("vm1").unwrap());
        let Some(Asked::Answer(facts)) = live.facts.get_mut(&NodeId(1)) else { panic!() };
        facts.instances[0].guest = Some(GuestInfo { agent: "running".into(), ips: Vec::new(), os_name: None });
        let (mount_point, kind) = ("/a: #b".into(), "ext4".into());
        let data = GuestFileSystem { mount_point, kind, used_bytes: 1 << 29, total_bytes: 1 << 31 };
        live.file_systems.insert(vm1.run.unwrap(), vec![data]);
        live.allocations.insert(NodeId(1), [(vm1.disks[0].id, 684 << 20)].into());
        let text = shown(&state, &live, &["vm1"], false).unwrap();
        yaml::check(&text);
        for line in ["allocated: 684M\n", "- mount point: \"/a: #b\"\n", "used: 512M of 2.0G (25 %)\n"] {
            assert!(text.contains(line), "{text}");
        }
    }

    #[test]
    fn static_information_has_no_live_data() {
        let state = testing::cluster();
        let text = shown(&state, &Live::default(), &["vm1"], true).unwrap();
        yaml::check(&text);
        assert!(text.contains("\n  State: configured to be up\n") && !text.contains("on primary"));
    }

    #[test]
    fn the_state_line_shows_the_observed_state() {
        let mut state = testing::cluster();
        let line = |state: &State, live: &Live| {
            let text = shown(state, live, &["vm1"], false).unwrap();
            yaml::check(&text);
            text.lines().find_map(|line| line.strip_prefix("  State: ")).unwrap().to_owned()
        };
        let mut live = testing::live(&state);
        let Some(Asked::Answer(mut facts)) = live.facts.remove(&NodeId(1)) else { panic!() };
        assert_eq!(line(&state, &live), "configured to be up, actual state is unknown (node node01 does not answer)");
        facts.instances[0].state = "paused".into();
        live.facts.insert(NodeId(1), Asked::Answer(facts.clone()));
        assert_eq!(line(&state, &live), "configured to be up, actual state is up (paused)");
        let run = facts.instances.remove(0);
        live.facts.insert(NodeId(1), Asked::Answer(facts));
        assert_eq!(line(&state, &live), "configured to be up, actual state is down");
        let Some(Asked::Answer(other)) = live.facts.get_mut(&NodeId(2)) else { panic!() };
        other.instances.push(run);
        assert_eq!(line(&state, &live), "configured to be up, actual state is up on node node02, not its primary");
        let id = state.instance_by_name("vm1").unwrap().id;
        state.instances.get_mut(&id).unwrap().want = AdminState::Down;
        state.nodes.get_mut(&NodeId(1)).unwrap().offline = true;
        assert_eq!(line(&state, &live), "configured to be down");
    }

    #[test]
    fn a_diskless_instance_has_an_empty_disk_list() {
        let state = testing::cluster();
        let text = shown(&state, &Live::default(), &["vm3"], true).unwrap();
        yaml::check(&text);
        assert!(text.ends_with("  Disk template: diskless\n  Disks: \n"));
    }

    #[test]
    fn without_names_all_are_shown_and_an_unknown_one_is_refused() {
        let state = testing::cluster();
        let text = shown(&state, &Live::default(), &[], true).unwrap();
        let names: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("- Instance name: ")).collect();
        assert_eq!(names, ["vm1", "vm2", "vm3", "vm5", "vm10"]);
        let unknown = shown(&state, &Live::default(), &["vm9"], true);
        assert_eq!(unknown.unwrap_err().text, "Instance 'vm9' not known. Did you mean 'vm1'?");
    }
}
