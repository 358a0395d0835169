//! Compares an instance's configuration with the hardware that its guest has.
//!
//! Nothing is recorded when a change is made, so the result is also right after a failed hotplug, a change of the
//! cluster's defaults, a start with one-time parameters, and a change that was undone.

use std::collections::{BTreeMap, BTreeSet};

use model::params::UsbId;
use model::{DiskAccess, DiskIdentity, Instance, ParamValue, Params, State, hv_key};
use protocol::agent::{Hardware, LiveInstance, Slot};
use protocol::pending::PendingChange;

/// The hypervisor parameters that are no part of a machine: they are read from the configuration whenever they are used.
const IMMEDIATE: [&str; 15] = [
    hv_key!(ft),
    hv_key!(ft_interval),
    hv_key!(ft_written),
    hv_key!(guest_freeze),
    hv_key!(health_boot_timeout),
    hv_key!(health_check),
    hv_key!(health_restart),
    hv_key!(migration_bandwidth),
    hv_key!(migration_caps),
    hv_key!(migration_cross_vendor),
    hv_key!(migration_downtime),
    hv_key!(migration_max_downtime),
    hv_key!(migration_throttle),
    hv_key!(network_watch),
    hv_key!(user_shutdown),
];

/// The value of each [`PendingChange::setting`].
type Settings = BTreeMap<String, String>;

/// Returns what would be different if the guest were started again.
pub fn changes(state: &State, instance: &Instance, run: &LiveInstance, hardware: &Hardware) -> Vec<PendingChange> {
    let (running, configured) = (running(run, hardware), configured(state, instance, hardware));
    let change = |setting: &String| PendingChange {
        setting: setting.clone(),
        running: running.get(setting).cloned().unwrap_or_default(),
        configured: configured.get(setting).cloned().unwrap_or_default(),
    };
    let settings = BTreeSet::from_iter(running.keys().chain(configured.keys()));
    let all = settings.into_iter().map(change).chain([cloud_init(state, instance, hardware)]);
    all.filter(|change| change.running != change.configured).collect()
}

fn running(run: &LiveInstance, hardware: &Hardware) -> Settings {
    let mut settings = machine(run.vcpus.into(), run.memory_mib, &hardware.hvparams);
    for disk in &hardware.disks {
        settings.insert(format!("disk/{}", disk.id), describe_disk(disk.access, &disk.identity));
    }
    for nic in &hardware.nics {
        settings.insert(format!("nic/{}", nic.uuid), describe_nic(&nic.mac, nic.ip.as_deref(), &nic.params));
    }
    // The record lacks a device whose hotplug did not complete, but the guest may have it.
    let unsure = hardware.unsure.map(|slot| match slot {
        Slot::Nic(slot) => format!("nic/slot-{slot}"),
        Slot::Disk(_, id) => format!("disk/{id}"),
        Slot::Cpu(_) => "be/vcpus".to_owned(),
    });
    settings.extend(unsure.map(|setting| (setting, "incomplete hotplug".to_owned())));
    settings
}

fn configured(state: &State, instance: &Instance, hardware: &Hardware) -> Settings {
    let mut hvparams = state.hvparams_of(instance, &instance.hvparams);
    // The built-in default of a parameter that an upgrade has introduced is no change that anybody waits for.
    for definition in model::params::hypervisor(&instance.hypervisor).unwrap_or_default() {
        let name = definition.name;
        if !hardware.hvparams.contains_key(name) && hvparams.get(name) == Some(&definition.default_value()) {
            hvparams.remove(name);
        }
    }
    let mut settings = machine(state.size_of(instance).cpus, state.memory_mib(instance), &hvparams);
    for disk in instance.guest_disks() {
        settings.insert(format!("disk/{}", disk.id), describe_disk(disk.access, &disk.identity));
    }
    for nic in &instance.nics {
        let params = state.nicparams_of(instance, nic);
        settings.insert(format!("nic/{}", nic.uuid), describe_nic(&nic.mac, nic.ip.as_deref(), &params));
    }
    settings
}

fn machine(vcpus: u64, memory_mib: u64, hvparams: &Params) -> Settings {
    let mut settings =
        Settings::from([("be/vcpus".into(), vcpus.to_string()), ("be/maxmem".into(), memory_mib.to_string())]);
    for (name, value) in hvparams.iter().filter(|(name, _)| !IMMEDIATE.contains(&name.as_str())) {
        let mut value = value.to_string();
        // The node records the devices in a spelling of its own.
        if name == hv_key!(usb_devices) {
            let devices = BTreeSet::from_iter(UsbId::parse_list(&value).unwrap_or_default());
            value = Vec::from_iter(devices.iter().map(UsbId::to_string)).join(" ");
        }
        settings.insert(format!("hv/{name}"), value);
    }
    settings
}

fn describe_disk(access: DiskAccess, identity: &DiskIdentity) -> String {
    let mut parts = vec![if access == DiskAccess::Ro { "mode=ro" } else { "mode=rw" }.to_owned()];
    parts.extend(identity.parts().map(|(name, value)| format!("{name}={value}")));
    parts.join(" ")
}

fn describe_nic(mac: &str, ip: Option<&str>, params: &Params) -> String {
    let param = |name: &str| params.get(name).and_then(ParamValue::as_text).filter(|text| !text.is_empty());
    // Only the connection of a routed NIC depends on its address.
    let route = if param("mode") == Some("routed") { ip } else { None };
    let parts = [("mac", Some(mac)), ("link", param("link")), ("vlan", param("vlan")), ("route", route)];
    Vec::from_iter(parts.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)))).join(" ")
}

fn cloud_init(state: &State, instance: &Instance, hardware: &Hardware) -> PendingChange {
    let addresses = instance.nics.iter().filter_map(|nic| nic.ip.as_deref());
    let revision = state.cloud_init.get(&instance.id).map(|settings| settings.revision(addresses));
    let configured = match (&revision, &hardware.seed_revision) {
        (None, _) => "",
        (Some(now), Some(booted)) if now != booted => "changed",
        (Some(_), _) => "enabled",
    };
    let running = if hardware.has_seed { "enabled" } else { "" };
    PendingChange { setting: "cloud_init".into(), running: running.into(), configured: configured.into() }
}

#[cfg(test)]
mod tests {
    use model::cloud_init::CloudInit;
    use protocol::agent::NicRef;

    use super::*;
    use crate::list::{ObservedState, Runs, testing};

    /// Returns what is pending for a freshly started `vm1` after `change`, without UUIDs.
    fn pending(change: impl FnOnce(&mut Instance, &mut Hardware, &mut State)) -> Vec<String> {
        let mut state = testing::cluster();
        let (live, mut vm1) = (testing::live(&state), state.instance_by_name("vm1").unwrap().clone());
        let ObservedState::Running(run) = Runs::new(&live).observe(&state, &live, &vm1) else { panic!("it is down") };
        let nic = NicRef {
            slot: 0,
            mac: vm1.nics[0].mac.clone(),
            ip: None,
            params: state.nicparams_of(&vm1, &vm1.nics[0]),
            uuid: vm1.nics[0].uuid.to_string(),
            name: None,
            network: Default::default(),
            mtu: None,
        };
        let disks = protocol::agent::disks(&state, &vm1).iter().map(Into::into).collect();
        let hvparams = state.hvparams_of(&vm1, &vm1.hvparams);
        let mut hardware = Hardware { hvparams, nics: vec![nic], disks, ..Hardware::default() };
        change(&mut vm1, &mut hardware, &mut state);
        let describe = |change: PendingChange| {
            format!("{}: {} -> {}", change.setting.split("/0").next().unwrap(), change.running, change.configured)
        };
        changes(&state, &vm1, run, &hardware).into_iter().map(describe).collect()
    }

    fn set(params: &mut Params, name: &str, text: &str) {
        params.insert(name.into(), ParamValue::Text(text.into()));
    }

    #[test]
    fn each_difference_from_the_guest_is_pending() {
        assert_eq!(
            pending(|vm1, _, _| _ = vm1.beparams.insert("vcpus".into(), ParamValue::Int(2))),
            ["be/vcpus: 1 -> 2"]
        );
        assert_eq!(pending(|vm1, _, _| vm1.beparams.clear()), ["be/maxmem: 256 -> 128"]);
        assert_eq!(
            pending(|vm1, _, _| set(&mut vm1.hvparams, "boot_order", "cdrom")),
            ["hv/boot_order: disk -> cdrom"]
        );
        assert_eq!(pending(|_, hardware, _| hardware.disks.clear()), ["disk:  -> mode=rw"]);
        assert_eq!(pending(|vm1, _, _| vm1.nics.clear()), ["nic: mac=aa:00:00:00:00:01 link=br0 -> "]);
        assert!(pending(|vm1, _, _| set(&mut vm1.nics[0].params, "vlan", "7"))[0].ends_with("vlan=7"));
        assert_eq!(
            pending(|_, hardware, _| hardware.unsure = Some(Slot::Nic(1))),
            ["nic/slot-1: incomplete hotplug -> "]
        );
        let reseeded = pending(|vm1, hardware, state| {
            (hardware.has_seed, hardware.seed_revision) = (true, Some(CloudInit::default().revision([].into_iter())));
            state.cloud_init.insert(vm1.id, CloudInit { id: vm1.id.0, ..CloudInit::default() });
        });
        assert_eq!(reseeded, ["cloud_init: enabled -> changed"]);
    }

    #[test]
    fn what_needs_no_start_is_not_pending() {
        let found = pending(|vm1, hardware, state| {
            state.level = model::Level::MAX;
            set(&mut vm1.hvparams, "migration_caps", "auto-converge");
            set(&mut vm1.hvparams, "usb_devices", "host:0529:000A,0403:6001");
            set(&mut hardware.hvparams, "usb_devices", "0529:000a 0403:6001");
            vm1.nics[0].name = Some("lan".into());
            hardware.hvparams.remove("acpi");
            set(&mut hardware.hvparams, "security_model", "auto");
        });
        assert_eq!(found, [""; 0]);
    }

    #[test]
    fn a_guest_that_still_shares_its_uid_after_the_upgrade_says_so() {
        assert_eq!(pending(|_, _, state| state.level = model::Level::OWN_UIDS), ["hv/security_model: none -> auto"]);
    }
}
