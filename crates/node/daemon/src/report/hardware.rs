//! Describes the machine from `/sys` and `/proc`, which wakes no drive. Serial numbers are left out.

use std::fs;
use std::path::Path;

use serde_json::{Map, Value, json};

const MACHINE: &[&str] = &["sys_vendor", "product_name", "board_vendor", "board_name", "bios_version", "bios_date"];
/// The `size` is in units of 512 bytes.
const DRIVE: &[&str] = &[
    "device/vendor",
    "device/model",
    "device/rev",
    "device/firmware_rev",
    "size",
    "queue/rotational",
    "queue/physical_block_size",
    "queue/write_cache",
];
const NIC: &[&str] = &["device/vendor", "device/device", "operstate", "speed", "duplex", "mtu"];

/// Returns the models of the server, its CPUs, drives and NICs. What the kernel does not know is left out.
pub fn describe(root: &Path) -> Value {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let (cpus, memory) = (read("proc/cpuinfo"), read("proc/meminfo"));
    json!({
        "machine": attributes(&root.join("sys/class/dmi/id"), MACHINE),
        "cpu": fields(&cpus, "model name").next(),
        "cpus": fields(&cpus, "processor").count(),
        "memory": fields(&memory, "MemTotal").next(),
        "drives": devices(&root.join("sys/block"), DRIVE),
        "nics": devices(&root.join("sys/class/net"), NIC),
    })
}

fn fields<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let all = text.lines().filter_map(|line| line.split_once(':'));
    all.filter(move |(key, _)| key.trim() == name).map(|(_, value)| value.trim())
}

fn attributes(directory: &Path, names: &[&str]) -> Map<String, Value> {
    let read = |name: &str| fs::read_to_string(directory.join(name)).ok();
    names.iter().filter_map(|name| Some(((*name).to_owned(), Value::from(read(name)?.trim())))).collect()
}

/// Leaves out the virtual devices, such as bridges and logical volumes.
fn devices(class: &Path, names: &[&str]) -> Map<String, Value> {
    let all = fs::read_dir(class).into_iter().flatten().flatten();
    let describe = |entry: fs::DirEntry| {
        let mut found = attributes(&entry.path(), names);
        if let Ok(driver) = fs::read_link(entry.path().join("device/driver")) {
            found.insert("driver".into(), json!(driver.file_name().and_then(|name| name.to_str())));
        }
        (entry.file_name().to_string_lossy().into_owned(), Value::Object(found))
    };
    all.filter(|entry| entry.path().join("device").exists()).map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn physical_devices_are_described_without_serial_numbers() {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("proc/cpuinfo", "processor\t: 0\nmodel name\t: Xeon\n\nprocessor\t: 1\nmodel name\t: Xeon\n"),
            ("proc/meminfo", "MemTotal:    2048 kB\n"),
            ("sys/class/dmi/id/product_name", "R640\n"),
            ("sys/class/dmi/id/product_serial", "S1\n"),
            ("sys/block/sda/device/model", "PM893   \n"),
            ("sys/block/sda/device/serial", "S2\n"),
            ("sys/block/dm-0/size", "8\n"),
            ("sys/class/net/eno1/device/vendor", "0x8086\n"),
            ("sys/class/net/br0/mtu", "1500\n"),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        std::os::unix::fs::symlink("../drivers/igb", root.path().join("sys/class/net/eno1/device/driver")).unwrap();
        let expected = json!({
            "machine": {"product_name": "R640"}, "cpu": "Xeon", "cpus": 2, "memory": "2048 kB",
            "drives": {"sda": {"device/model": "PM893"}}, "nics": {"eno1": {"device/vendor": "0x8086", "driver": "igb"}},
        });
        assert_eq!(describe(root.path()), expected);
    }
}
