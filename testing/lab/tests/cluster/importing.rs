//! `cardume instance import`, with disks that `qemu-img` made.

use std::fs;

use serde_json::{Value, json};

use crate::support::*;

const VSPHERE: &str = include_str!("../../../../crates/vm-import/tests/descriptors/vsphere.ovf");
const ESXI: &str = include_str!("../../../../crates/vm-import/tests/descriptors/esxi.vmx");
const PROXMOX: &str = include_str!("../../../../crates/vm-import/tests/descriptors/100.conf");

/// Makes two disks with data between holes, and stores them as each product does. The OVA's second disk is compressed
/// and in chunks. The raw volume of Proxmox VE begins like a qcow2 image, and must be copied as it is.
const MAKE_FILES: &str = r#"set -e
    truncate -s 16m system.raw && head -c 1m /dev/urandom | dd of=system.raw bs=1M seek=3 conv=notrunc status=none
    head -c 1m /dev/urandom > data.raw && truncate -s 8m data.raw
    for disk in system data; do qemu-img convert -f raw -O vmdk -o subformat=streamOptimized $disk.raw $disk.vmdk; done
    gzip -c data.vmdk | split -b 400000 -d -a 9 - data.vmdk.
    sed -i 's/ovf:href="data.vmdk"/& ovf:compression="gzip" ovf:chunkSize="400000"/' web.ovf
    { sha512sum --tag web.ovf; sha1sum --tag system.vmdk; sha256sum --tag data.vmdk.0*; } > web.mf
    tar -cf web.ova --format=ustar web.ovf web.mf system.vmdk data.vmdk.0*
    printf x >> data.vmdk.000000001
    tar -cf damaged.ova --format=ustar web.ovf web.mf system.vmdk data.vmdk.0*
    qemu-img convert -f raw -O vmdk -o subformat=twoGbMaxExtentSparse system.raw db_1.vmdk
    qemu-img convert -f raw -O vmdk -o subformat=monolithicFlat data.raw db.vmdk
    qemu-img convert -f raw -O qcow2 data.raw vm-100-disk-2.qcow2
    cp vm-100-disk-2.qcow2 vm-100-disk-1 && truncate -s 16m vm-100-disk-1"#;

#[test]
fn machines_arrive_with_their_data_and_their_hardware() {
    let cluster = formed(2, false);
    let files = tempfile::tempdir_in("/var/tmp").unwrap();
    for (name, text) in [("web.ovf", VSPHERE), ("db.vmx", ESXI), ("100.conf", PROXMOX)] {
        fs::write(files.path().join(name), text).unwrap();
    }
    let in_directory = |line: &str| format!("cd {} && {line}", files.path().display());
    let ok = |line: &str| cluster.ok("node01", &in_directory(line));
    ok(MAKE_FILES);
    let import = "cardume instance import --no-start";

    assert!(ok(&format!("{import} --dry-run -t drbd web.ova")).contains("BitLocker"));
    cluster.fails(&in_directory(&format!("{import} -t file -n node01 damaged.ova")), &["its checksum is"]);
    assert_eq!(cluster.table("node01", "instance", "name"), Vec::<Vec<String>>::new());

    ok(&format!("{import} -t drbd -n node01:node02 web.ova web1"));
    ok(&format!("{import} -t file -n node01 -B memory=128 db.vmx"));
    ok(&format!("{import} -t file -n node01 100.conf"));
    for (instance, sources, fields) in [
        (
            "web1",
            ["system.raw", "data.raw"],
            json!({
                "be/vcpus": 4, "be/maxmem": 256, "disk.sizes": [16, 8, 32], "nic.macs": ["00:50:56:ab:cd:01"],
                "hv/cpu_cores": 2, "hv/firmware": "uefi", "hv/secure_boot": true, "hv/tpm": true,
                "hv/guest_os": "windows", "hv/disk_type": "sata", "hv/nic_type": "vmxnet3", "hv/kernel_path": "",
            }),
        ),
        (
            "cafe-db",
            ["system.raw", "data.raw"],
            json!({
                "be/vcpus": 6, "be/maxmem": 128, "nic.macs": ["00:0c:29:ab:cd:05", "00:50:56:00:00:06"],
                "hv/firmware": "bios", "hv/disk_type": "scsi-hd", "hv/scsi_controller_type": "pvscsi",
            }),
        ),
        (
            "web.example.com",
            ["vm-100-disk-1", "data.raw"],
            json!({
                "be/vcpus": 4, "nic.macs": ["bc:24:11:ab:cd:07"], "hv/chipset": "q35", "hv/disk_iops": 500,
                "hv/scsi_controller_type": "virtio-scsi-pci", "hv/nic_type": "paravirtual",
            }),
        ),
    ] {
        let names: Vec<&str> = fields.as_object().unwrap().keys().map(String::as_str).collect();
        let listed = ok(&format!("cardume instance list --json -o {} {instance}", names.join(",")));
        assert_eq!(serde_json::from_str::<Value>(&listed).unwrap(), json!([fields]));
        let activated = ok(&format!("cardume instance activate-disks {instance}"));
        let paths: Vec<&str> = activated.lines().filter_map(|line| Some(line.rsplit_once(":/")?.1)).collect();
        for (index, source) in sources.iter().enumerate() {
            ok(&format!("cmp {source} /{}", paths[index]));
        }
        ok(&format!("cardume instance deactivate-disks {instance}"));
        // QEMU accepts the combination of devices.
        ok(&format!(
            "cardume instance startup --paused {instance} && cardume instance shutdown --timeout=0 {instance}"
        ));
    }
    cluster.wait_for_sync("node01");
    assert!(ok("cardume disk verify web1").contains("identical"));
}
