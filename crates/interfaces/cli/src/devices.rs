//! Parsing of disk and NIC options: `--disk 0:size=4g`, `--net 0:ip=10.0.0.10,mac=auto`.

use base::spelling;
use model::DiskAccess;
use model::params::fixed;
use protocol::Failure;
use protocol::op::{DeviceId, DiskChange, DiskRequest, DiskUpdate, ListAction, NicChange, NicRequest};

use crate::error::invalid_input;
use crate::options;
use crate::parameters::{Named, Setting, Settings};

/// Above any hypervisor's limit. Keeps a mistyped index from exhausting memory.
const MAX_DEVICES: usize = 64;

/// Orders the settings by index. The highest index determines the length of the list.
fn by_index<'a>(kind: &str, given: &'a [Named]) -> Result<Vec<Option<&'a Settings>>, Failure> {
    let mut list: Vec<Option<&Settings>> = Vec::new();
    for Named { name, settings } in given {
        let index = name.parse::<usize>().ok().filter(|index| *index < MAX_DEVICES).ok_or_else(|| {
            invalid_input(format!("Invalid {kind} index '{name}': write a number from 0, as in 0:parameter=value"))
        })?;
        if list.len() <= index {
            list.resize(index + 1, None);
        }
        if list[index].replace(settings).is_some() {
            return Err(invalid_input(format!("The {kind} with index {index} is given twice")));
        }
    }
    Ok(list)
}

/// Parses the disks of a new instance.
pub(crate) fn disks(given: &[Named]) -> Result<Vec<DiskRequest>, Failure> {
    by_index("disk", given)?
        .into_iter()
        .enumerate()
        .map(|(index, settings)| {
            let missing = || invalid_input(format!("Missing size for disk {index}"));
            let settings = settings.ok_or_else(missing)?;
            let mut disk = DiskRequest::default();
            let checksum = settings.0.get("checksum").and_then(text);
            for (key, setting) in &settings.0 {
                let value = text(setting);
                match (key.as_str(), value) {
                    ("size", Some(value)) => {
                        disk.size = options::size(value)
                            .map_err(|why| invalid_input(format!("Invalid size '{value}' for disk {index}: {why}")))?;
                    }
                    ("mode", Some("rw")) => disk.mode = DiskAccess::Rw,
                    ("mode", Some("ro")) => disk.mode = DiskAccess::Ro,
                    ("mode", _) => return Err(invalid_input(format!("Invalid mode for disk {index}: write rw or ro"))),
                    ("name", Some("none")) => {}
                    ("name", Some(value)) => disk.name = Some(value.into()),
                    ("pool", Some(value)) => disk.pool = Some(value.into()),
                    ("vg", Some(value)) => disk.vg = Some(value.into()),
                    ("serial", Some(value)) => disk.identity.serial = Some(value.into()),
                    ("device_id", Some(value)) => disk.identity.device_id = Some(value.into()),
                    ("wwn", Some(value)) => disk.identity.wwn = Some(value.into()),
                    ("adopt", Some(value)) => disk.adopt = Some(value.into()),
                    ("image", Some(value)) => {
                        disk.image = Some(crate::image_source::source(value, checksum.map(Into::into))?)
                    }
                    ("checksum", Some(_)) if settings.0.contains_key("image") => {}
                    ("checksum", Some(_)) => {
                        return Err(invalid_input(format!("Disk {index} has a checksum, but no image")));
                    }
                    (
                        "size" | "name" | "pool" | "vg" | "serial" | "device_id" | "wwn" | "adopt" | "image"
                        | "checksum",
                        None,
                    ) => {
                        return Err(invalid_input(format!("Missing {key} for disk {index}")));
                    }
                    (_, value) if fixed::is_implied(key, &value.into()) => {}
                    _ => {
                        return Err(unsupported(
                            "Disk",
                            key,
                            "adopt checksum device_id image mode name pool serial size vg wwn",
                        ));
                    }
                }
            }
            match (disk.size, &disk.adopt) {
                (0, None) if disk.image.is_none() => Err(missing()),
                (0, Some(_)) | (_, None) => Ok(disk),
                (_, Some(_)) => {
                    Err(invalid_input(format!("Disk {index} adopts a volume that has its own size: omit 'size'")))
                }
            }
        })
        .collect()
}

/// Parses the NICs of a new instance. Without any `--net` it gets one NIC with the cluster's defaults.
pub(crate) fn nics(given: &[Named]) -> Result<Vec<NicRequest>, Failure> {
    if given.is_empty() {
        return Ok(NicRequest::implied());
    }
    let none_to_absent = |value: Option<String>| value.filter(|text| text != "none");
    by_index("network interface", given)?
        .into_iter()
        .map(|settings| {
            let mut nic = settings.map(nic).transpose()?.unwrap_or_default();
            nic.ip = none_to_absent(nic.ip);
            nic.name = none_to_absent(nic.name);
            Ok(nic)
        })
        .collect()
}

/// Changes of an instance's network interfaces: `add:ip=…`, `1:add,ip=…`, `-1:remove`, `0:link=br1`.
pub(crate) fn nic_changes(given: &[Named]) -> Result<Vec<NicChange>, Failure> {
    let read = |given: &Named| {
        let (action, index, settings) = list_change("network interface", given)?;
        Ok(NicChange { action, index, nic: nic(&settings)? })
    };
    given.iter().map(read).collect()
}

/// Changes of an instance's disks: `add:size=4g`, `0:add,size=4g`, `-1:remove`, `0:name=data,mode=ro`.
pub(crate) fn disk_changes(given: &[Named]) -> Result<Vec<DiskChange>, Failure> {
    let read = |given: &Named| {
        let (action, index, settings) = list_change("disk", given)?;
        let mut disk = DiskUpdate::default();
        for (key, setting) in &settings.0 {
            match (key.as_str(), text(setting)) {
                ("size", Some(value)) => {
                    let size = options::size(value)
                        .map_err(|why| invalid_input(format!("Invalid size '{value}' for a disk: {why}")))?;
                    disk.size = Some(size);
                }
                ("mode", Some("rw")) => disk.mode = Some(DiskAccess::Rw),
                ("mode", Some("ro")) => disk.mode = Some(DiskAccess::Ro),
                ("mode", _) => return Err(invalid_input("Invalid mode for a disk: write rw or ro")),
                ("name", Some(value)) => disk.name = Some(value.into()),
                ("pool", Some(value)) => disk.pool = Some(value.into()),
                ("vg", Some(value)) => disk.vg = Some(value.into()),
                ("serial", Some(value)) => disk.identity.serial = Some(value.into()),
                ("device_id", Some(value)) => disk.identity.device_id = Some(value.into()),
                ("wwn", Some(value)) => disk.identity.wwn = Some(value.into()),
                ("size" | "name" | "pool" | "vg" | "serial" | "device_id" | "wwn", None) => {
                    return Err(invalid_input(format!("Missing {key} for a disk")));
                }
                (_, value) if fixed::is_implied(key, &value.into()) => {}
                _ => return Err(unsupported("Disk", key, "device_id mode name pool serial size vg wwn")),
            }
        }
        if action == ListAction::Add && disk.size.is_none() {
            return Err(invalid_input("Missing size for a disk that is added"));
        }
        Ok(DiskChange { action, index, disk })
    };
    given.iter().map(read).collect()
}

/// Splits a device change into its action, its device (index −1 for the last) and its remaining settings.
fn list_change(kind: &str, given: &Named) -> Result<(ListAction, DeviceId, Settings), Failure> {
    let mut settings = given.settings.clone();
    let mut word = |word: &str| settings.0.remove(word).is_some();
    let typed = given.name.as_str();
    let (action, index) = match typed {
        "add" => (ListAction::Add, DeviceId::Index(-1)),
        "remove" => (ListAction::Remove, DeviceId::Index(-1)),
        _ => match (word("add"), word("remove"), word("modify")) {
            (true, false, false) => (ListAction::Add, typed.into()),
            (false, true, false) => (ListAction::Remove, typed.into()),
            (false, false, _) => (ListAction::Modify, typed.into()),
            _ => {
                return Err(invalid_input(format!("Only one of add, remove and modify can be done to {kind} {typed}")));
            }
        },
    };
    if matches!((action, &index), (_, DeviceId::Index(..-1)) | (ListAction::Add, DeviceId::Name(_))) {
        return Err(invalid_input(format!(
            "Invalid {kind} index '{typed}': write a number from 0, or -1 for the last"
        )));
    }
    if action == ListAction::Remove && !settings.0.is_empty() {
        return Err(invalid_input(format!("A {kind} that is removed takes no parameters")));
    }
    if action == ListAction::Modify && settings.0.is_empty() {
        return Err(invalid_input(format!("No change is given for {kind} {typed}")));
    }
    Ok((action, index, settings))
}

fn nic(settings: &Settings) -> Result<NicRequest, Failure> {
    let mut nic = NicRequest::default();
    for (key, setting) in &settings.0 {
        let place = match key.as_str() {
            "mac" => &mut nic.mac,
            "ip" => &mut nic.ip,
            "mode" => &mut nic.mode,
            "link" | "bridge" => &mut nic.link,
            "vlan" => &mut nic.vlan,
            "name" => &mut nic.name,
            "network" => &mut nic.network,
            _ => return Err(unsupported("Network interface", key, "ip link mac mode name network vlan")),
        };
        match setting {
            Setting::Value(value) if !value.is_empty() => *place = Some(value.clone()),
            Setting::Default => {}
            _ => return Err(invalid_input(format!("Missing value for '{key}' of a network interface"))),
        }
    }
    Ok(nic)
}

fn text(setting: &Setting) -> Option<&str> {
    match setting {
        Setting::Value(value) => Some(value),
        Setting::Switch(_) | Setting::Default => None,
    }
}

/// Returns the error for a parameter that is not among the words of `known`.
fn unsupported(kind: &str, key: &str, known: &str) -> Failure {
    let hint = match spelling::suggestion(key, known.split(' ')) {
        nearest if !nearest.is_empty() => nearest,
        _ => format!("; the parameters are {}", known.replace(' ', ", ")),
    };
    invalid_input(format!("{kind} parameter '{key}' is not supported{hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parameters::named;

    fn parsed(texts: &[&str]) -> Vec<Named> {
        texts.iter().map(|text| named(text).unwrap()).collect()
    }

    #[test]
    fn disks_are_read() {
        let disks = disks(&parsed(&["1:size=512m,mode=ro,name=data", "0:size=10g"])).unwrap();
        assert_eq!(disks[0], DiskRequest { size: 10240, ..DiskRequest::default() });
        assert_eq!(
            disks[1],
            DiskRequest { size: 512, mode: DiskAccess::Ro, name: Some("data".into()), ..DiskRequest::default() }
        );
    }

    #[test]
    fn invalid_disks_are_refused() {
        for (text, part) in [
            ("x:size=1g", "Invalid disk index 'x'"),
            ("-1:size=1g", "Invalid disk index '-1'"),
            ("99999999999:size=1g", "Invalid disk index"),
            ("0:size=huge", "Invalid size 'huge' for disk 0"),
            ("0:size=0", "zero"),
            ("0:size", "Missing size for disk 0"),
            ("0", "Missing size for disk 0"),
            ("1:size=1g", "Missing size for disk 0"),
            ("0:size=1g,mode=wo", "Invalid mode"),
            ("0:size=1g,adopt=old", "a volume that has its own size"),
            ("0:size=1g,metavg=xenvg", "'metavg' is not supported"),
        ] {
            let failure = disks(&parsed(&[text])).unwrap_err();
            assert!(failure.text.contains(part), "{text}: {}", failure.text);
            assert_eq!(failure.code, Some(protocol::ErrorCode::WrongInput));
        }
        assert!(disks(&parsed(&["0:size=1g", "0:size=2g"])).is_err());
    }

    #[test]
    fn interfaces_are_read() {
        let given = nics(&parsed(&["0:ip=10.0.0.10,mac=auto", "1:link=br1,vlan=7,ip=none"])).unwrap();
        assert_eq!(given[0].ip.as_deref(), Some("10.0.0.10"));
        assert_eq!(given[0].mac.as_deref(), Some("auto"));
        assert_eq!(given[1].link.as_deref(), Some("br1"));
        assert_eq!(given[1].ip, None);
        assert_eq!(nics(&[]).unwrap(), [NicRequest::default()]);
        assert_eq!(nics(&parsed(&["1:mac=auto"])).unwrap().len(), 2);
        assert_eq!(nics(&parsed(&["0:ip=pool,network=net1"])).unwrap()[0].network.as_deref(), Some("net1"));
        assert!(nics(&parsed(&["0:bridge_name=br0"])).unwrap_err().text.contains("not supported"));
        assert!(nics(&parsed(&["0:mac"])).is_err());
    }

    #[test]
    fn changes_of_interfaces_are_read() {
        let changes = nic_changes(&parsed(&[
            "add:ip=10.0.0.9",
            "-1:add,link=br1",
            "0:remove",
            "remove",
            "1:ip=none",
            "lan:remove",
        ]))
        .unwrap();
        let said: Vec<_> = changes.iter().map(|change| (change.action, change.index.clone())).collect();
        use ListAction::{Add, Modify, Remove};
        let expected = [(Add, "-1"), (Add, "-1"), (Remove, "0"), (Remove, "-1"), (Modify, "1"), (Remove, "lan")];
        assert_eq!(said, expected.map(|(action, id)| (action, id.into())));
        assert_eq!(changes[4].nic.ip.as_deref(), Some("none"));
        for text in ["x:add", "-2:remove", "0", "0:add,remove", "0:remove,ip=1.2.3.4"] {
            assert!(nic_changes(&parsed(&[text])).is_err(), "{text}");
        }
    }

    #[test]
    fn changes_of_disks_are_read() {
        let changes = disk_changes(&parsed(&["add:size=1g,mode=ro", "data:remove", "0:name=data"])).unwrap();
        use ListAction::{Add, Modify, Remove};
        let said: Vec<_> = changes.iter().map(|change| (change.action, change.index.clone())).collect();
        assert_eq!(
            said,
            [(Add, DeviceId::Index(-1)), (Remove, DeviceId::Name("data".into())), (Modify, DeviceId::Index(0))]
        );
        assert_eq!((changes[0].disk.size, changes[0].disk.mode), (Some(1024), Some(DiskAccess::Ro)));
        assert_eq!(changes[2].disk.name.as_deref(), Some("data"));
        for text in ["add", "add:size=0", "0:mode=wo", "0:remove,size=1g", "0:adopt=old", "x:add,size=1g"] {
            assert!(disk_changes(&parsed(&[text])).is_err(), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn reading_devices_never_panics(text in "[-0-9a-z:,=. ]{0,40}", other in ".{0,20}") {
            let given: Vec<Named> = [text.as_str(), other.as_str()].into_iter().filter_map(|text| named(text).ok()).collect();
            let _ = (disks(&given), nics(&given), nic_changes(&given), disk_changes(&given));
        }
    }
}
