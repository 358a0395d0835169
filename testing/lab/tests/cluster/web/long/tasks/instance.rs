//! Creating, importing and changing instances.

use super::*;
use crate::cloud_init::KEY;
use crate::importing::{ESXI, MAKE_FILES, VSPHERE};

const VM1: &str = "instances/vm1";

/// Returns the arguments of an instance's QEMU on node01.
fn qemu_of(cluster: &Cluster, name: &str) -> String {
    let uuid = field_of(cluster, "uuid", name);
    cluster.ok("node01", &format!("ps -ww -eo args | grep '[q]emu-system.*{uuid}'"))
}

/// Runs a script on the primary node, with the first disk of a stopped instance as `$disk`.
fn with_disk(cluster: &Cluster, name: &str, script: &str) -> String {
    let open = format!("disk=$(cardume instance activate-disks {name} | grep :disk/0: | cut -d: -f3)");
    let close = format!("cardume instance deactivate-disks {name} >/dev/null");
    cluster.ok(&field_of(cluster, "pnode", name), &format!("{open} && {script} && {close}"))
}

/// Returns the ID of an action, limited to the button of one of vm1's devices, such as `nic.uuid/0`.
fn on_device(cluster: &Cluster, action: &str, field: &str) -> String {
    format!("{action}?{}", field_of(cluster, field, "vm1"))
}

/// Applies the pending changes of vm1, of which the page must list `expected`.
fn apply(cluster: &Cluster, browser: &mut Browser, expected: &str) -> Result<()> {
    visit(browser, VM1)?;
    shows(browser, "#pending tr", expected)?;
    perform(cluster, browser, VM1, "instance-apply", &[("timeout", "0")])?;
    assert_eq!(field_of(cluster, "pending", "vm1"), "");
    Ok(())
}

#[test]
fn linux_windows_and_cloud_machines_are_created_and_changed() -> Result<()> {
    let cluster = &formed(2, false);
    cluster.ok(
        "node01",
        "cd /tmp && echo hi >note && xorriso -as mkisofs -quiet -o cd.iso note && qemu-img create -f qcow2 c.qcow2 8M &&
         cardume image add --name installer cd.iso && cardume image add --name drivers cd.iso &&
         cardume image add --name cloud c.qcow2 && cardume allowed-path add USB=0529:0001 USB=0403:6001",
    );
    let browser = &mut signed_in(cluster)?;
    let create = |browser: &mut Browser, fields: &[(&str, &str)]| {
        let small = [("memory", "0.125"), ("disk", "0.03125"), ("template", "file"), ("node", "node01")];
        perform(cluster, browser, "instances", "instance-create", &[&small[..], fields].concat())
    };

    task(6);
    create(
        browser,
        &[("instance", "win"), ("system", "cdrom:installer"), ("guest", "windows"), ("drivers", "image:drivers")],
    )?;
    let qemu = qemu_of(cluster, "win");
    assert!(["q35", "tpm", "e1000e", "smm=on"].iter().all(|part| qemu.contains(part)), "{qemu}");
    assert_eq!(field_of(cluster, "hv/disk_type,hv/cdrom2_image_path,pending", "win"), "sata image:drivers");
    perform(cluster, browser, "instances/win", "instance-stop", &[("timeout", "0")])?;
    perform(cluster, browser, "instances/win", "instance-hardware", &[("nic_type", "paravirtual")])?;
    shows(browser, ".facts", "UEFI, Secure Boot, TPM 2.0Disk controllersataNIC modelvirtio")?;

    task(5);
    create(browser, &[("instance", "cloud"), ("system", "image:cloud"), ("password", "a password"), ("users", "ana")])?;
    assert_eq!(field_of(cluster, "status,pending", "cloud"), "running");
    perform(cluster, browser, "instances/cloud", "instance-cloud-init", &[("keys", &format!("{KEY} ana@laptop"))])?;
    shows(browser, "#pending tr", "Changed settings")?;
    look(browser, "instance-cloud")?;
    let info = cluster.ok("node01", "cardume instance info cloud");
    assert!(info.contains("users: ana") && info.contains("ana@laptop") && !info.contains("user data: None"), "{info}");
    perform(cluster, browser, "instances/cloud", "instance-no-cloud-init", &[])?;
    assert!(!cluster.ok("node01", "cardume instance info cloud").contains("ana@laptop"));

    task(4);
    create(browser, &[("instance", "vm1"), ("system", "cdrom:installer")])?;
    assert_eq!(field_of(cluster, "status,hv/cdrom_image_path,pending", "vm1"), "running image:installer");
    perform(cluster, browser, VM1, "instance-cdrom", &[("image", "image:drivers")])?;
    assert_eq!(field_of(cluster, "hv/cdrom_image_path,pending", "vm1"), "image:drivers");

    task(15);
    perform(cluster, browser, VM1, "instance-boot-order", &[("order", "network")])?;
    apply(cluster, browser, "Boots from")?;
    let qemu = qemu_of(cluster, "vm1");
    assert!(qemu.split(' ').any(|device| device.contains("virtio-net") && device.contains("bootindex")), "{qemu}");

    // The lab has no USB bus, so the start must report that it has looked for the device.
    task(35);
    for device in ["0403:6001", "0529:0001"] {
        perform(cluster, browser, VM1, "instance-add-usb", &[("device", device)])?;
    }
    perform(cluster, browser, VM1, "instance-remove-usb?0403", &[])?;
    assert_eq!(field_of(cluster, "hv/usb_devices,pending", "vm1"), "0529:0001 hv/usb_devices");
    look(browser, "instance-usb")?;
    submit(browser, "instance-apply", &[("timeout", "0")])?;
    shows(browser, ".log", "without the USB device 0529:0001")
}

#[test]
fn hardware_is_added_changed_and_removed() -> Result<()> {
    let cluster = &formed(2, false);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 vm1"));
    let browser = &mut signed_in(cluster)?;

    task(10);
    perform(cluster, browser, VM1, "instance-resize", &[("vcpus", "2"), ("memory", "0.25")])?;
    assert_eq!(field_of(cluster, "oper_vcpus,oper_ram", "vm1"), "1 128");
    apply(cluster, browser, "Memory128\u{a0}MiB256\u{a0}MiB")?;
    assert_eq!(field_of(cluster, "oper_vcpus,oper_ram", "vm1"), "2 256");

    task(13);
    submit(browser, "instance-add-nic", &[("vlan", "7")])?;
    shows(browser, ".notice.bad", "br0 does not filter VLANs")?;
    // Where the host's kernel can't filter VLANs, the NICs stay without. `volumes::vlans` tests them on emulated nodes.
    let filters = |node| cluster.run(node, "ip link set br0 type bridge vlan_filtering 1").status.success();
    let [first, second] = if ["node01", "node02"].into_iter().all(filters) { ["7", "8"] } else { [""; 2] };
    perform(cluster, browser, VM1, "instance-add-nic", &[("vlan", first)])?;
    assert_eq!(field_of(cluster, "nic.count,nic.vlan/0", "vm1"), format!("1 {first}").trim());
    apply(cluster, browser, "NIC 0")?;

    task(14);
    perform(cluster, browser, VM1, "instance-add-nic", &[])?;
    let edit = on_device(cluster, "instance-edit-nic", "nic.uuid/1");
    perform(cluster, browser, VM1, &edit, &[("vlan", second), ("mac", "aa:00:00:00:00:08")])?;
    assert_eq!(field_of(cluster, "nic.mac/1,nic.vlan/1", "vm1"), format!("aa:00:00:00:00:08 {second}").trim());
    look(browser, "instance-pending")?;
    apply(cluster, browser, "mac=aa:00:00:00:00:08")?;

    task(11);
    perform(cluster, browser, VM1, "instance-stop", &[])?;
    for size in ["8m", "4m", "2m"] {
        perform(cluster, browser, VM1, "instance-add-disk", &[("size", size)])?;
    }
    perform(cluster, browser, VM1, &on_device(cluster, "instance-grow", "disk.uuid/3"), &[("size", "12m")])?;
    let edit = on_device(cluster, "instance-edit-disk", "disk.uuid/3");
    perform(cluster, browser, VM1, &edit, &[("label", "data"), ("mode", "ro")])?;
    assert_eq!(field_of(cluster, "disk.sizes,disk.modes,disk.name/3", "vm1"), "16,8,4,12 rw,rw,rw,ro data");

    // While the form for the third disk is open, the fourth takes its position.
    task(12);
    open_form(browser, &on_device(cluster, "instance-remove-disk", "disk.uuid/2"))?;
    look(browser, "instance-remove-disk")?;
    cluster.ok("node01", "cardume instance modify -f --disk 1:remove vm1");
    send_form(cluster, browser, &[])?;
    finish(browser, VM1)?;
    perform(cluster, browser, VM1, &on_device(cluster, "instance-remove-nic", "nic.uuid/0"), &[])?;
    assert_eq!(field_of(cluster, "disk.sizes,nic.macs", "vm1"), "16,12 aa:00:00:00:00:08");
    Ok(())
}

#[test]
fn an_instance_is_described_renamed_rolled_back_and_cloned() -> Result<()> {
    let cluster = &formed(2, false);
    cluster.ok("node01", &format!("{ADD_FAKE} --no-start -t drbd -s 16m -n node01:node02 old"));
    let browser = &mut signed_in(cluster)?;

    task(16);
    let notes = "Ask <b>Zoë</b>\n\nbefore a reboot";
    perform(cluster, browser, "instances/old", "instance-notes", &[("notes", notes)])?;
    perform(cluster, browser, "instances/old", "instance-rename", &[("instance", "vm1")])?;
    visit(browser, VM1)?;
    submit(browser, "instance-notes", &[])?;
    shows(browser, FAILURE, "These are the current values")?;
    visit(browser, VM1)?;
    shows(browser, ".notes", notes)?;

    task(17);
    let write = |text: &str| with_disk(cluster, "vm1", &format!("printf {text} | dd of=$disk conv=notrunc,fsync"));
    write("first");
    perform(cluster, browser, VM1, "snapshot-take", &[("snapshot", "good")])?;
    write("later");
    perform(cluster, browser, VM1, "snapshot-rollback", &[])?;
    assert_eq!(with_disk(cluster, "vm1", "head -c5 $disk"), "first");

    task(18);
    perform(cluster, browser, VM1, "instance-clone", &[("instance", "vm2")])?;
    assert_eq!(with_disk(cluster, "vm2", "head -c5 $disk"), "first");
    visit(browser, "instances/vm2")?;
    shows(browser, ".notes", notes)
}

#[test]
fn disks_are_compared_copied_moved_and_reinstalled() -> Result<()> {
    let cluster = &formed(3, false);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -B vcpus=2 -n node01:node02 vm1"));
    cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 16m -n node01 vm2"));
    cluster.ok("node01", "cd /tmp && yes new | head -c 1M >new.raw && qemu-img convert -O qcow2 new.raw new.qcow2");
    cluster.ok("node01", "cardume image add --name new /tmp/new.qcow2");
    let browser = &mut signed_in(cluster)?;
    perform(cluster, browser, VM1, "instance-add-replica", &[])?;
    perform(cluster, browser, VM1, "instance-remove-replica", &[("node", "node02")])?;
    perform(cluster, browser, VM1, "instance-parameters", &[("beparams", "ha_priority=9")])?;
    assert_eq!(field_of(cluster, "snodes,custom_beparams", "vm1"), "node03 ha_priority=9");
    submit(browser, "instance-verify-disks", &[])?;
    shows(browser, ".log", "disk/0")?;

    perform(cluster, browser, "instances/vm2", "instance-move", &[("node", "node02")])?;
    assert_eq!(field_of(cluster, "pnode,status", "vm2"), "node02 running");
    perform(cluster, browser, "instances/vm2", "instance-export", &[("node", "node03")])?;
    perform(cluster, browser, "imports", "export-import", &[("instance", "vm3")])?;
    assert_eq!(field_of(cluster, "disk.sizes,status", "vm3"), "16 running");
    perform(cluster, browser, "imports", "export-remove", &[])?;
    cluster.ok("node03", "test ! -e /srv/ganeti/export/vm2");
    visit(browser, "instances/vm2")?;
    submit(browser, "instance-reinstall", &[("system", "image:new")])?;
    shows(browser, ".preview", "new")?;
    browser.follow(SUBMIT)?;
    finish(browser, "instances/vm2")?;
    assert_eq!(with_disk(cluster, "vm2", "head -c3 $disk"), "new");
    submit(browser, "instance-recreate-disks", &[])?;
    shows(browser, ".notice.bad", "is still there")
}

#[test]
fn machines_of_vmware_are_imported_from_a_node_and_from_an_upload() -> Result<()> {
    const BOTH_NICS: &str = "link=br0\nlink=br0";
    let cluster = &formed(2, false);
    let files = tempfile::tempdir_in("/var/tmp")?;
    let directory = files.path().display();
    std::fs::write(files.path().join("web.ovf"), VSPHERE)?;
    std::fs::write(files.path().join("db.vmx"), ESXI)?;
    cluster.ok("node01", &format!("cd {directory} && cp web.ovf plain.ovf && {MAKE_FILES}"));
    let browser = &mut signed_in(cluster)?;
    let import = |browser: &mut Browser, name: &str| -> Result<()> {
        open_form(browser, "instance-import")?;
        look(browser, "instance-import")?;
        let connections = if name == "db" { BOTH_NICS } else { "" };
        send_form(cluster, browser, &[("instance", name), ("start", ""), ("connections", connections)])?;
        finish(browser, "instances")?;
        with_disk(cluster, name, &format!("cmp $disk {directory}/system.raw"));
        Ok(())
    };

    task(7);
    let vmx = format!("{directory}/db.vmx");
    visit(browser, "imports")?;
    look(browser, "imports")?;
    submit(browser, "import-plan", &[("path", &vmx)])?;
    shows(browser, ".notice.bad", "allowed-path")?;
    cluster.ok("node01", &format!("cardume allowed-path add {directory}"));
    visit(browser, "imports")?;
    open_form(browser, "import-plan")?;
    look(browser, "import-plan")?;
    send_form(cluster, browser, &[("node", "node02"), ("path", &vmx)])?;
    shows(browser, "#plan .notice", "The guest may not boot")?;
    import(browser, "db")?;
    assert_eq!(field_of(cluster, "be/vcpus,nic.mac/0,hv/scsi_controller_type", "db"), "6 00:0c:29:ab:cd:05 pvscsi");

    let upload = |browser: &mut Browser, names: &[&str]| {
        visit(browser, "imports")?;
        choose_files(browser, &Vec::from_iter(names.iter().map(|name| format!("{directory}/{name}"))))?;
        browser.follow(SUBMIT)
    };
    visit(browser, "imports")?;
    choose_files(browser, &["db.vmx", "db_1.vmdk", "db_1-s001.vmdk"].map(|name| format!("{directory}/{name}")))?;
    browser.evaluate("document.querySelector('#upload button').click()")?;
    shows(browser, "#upload .notice", "split or has snapshots")?;
    upload(browser, &["db.vmx"])?;
    shows(browser, "#failure", "does not contain the machine's disks")?;
    upload(browser, &["plain.ovf", "system.vmdk", "data.vmdk"])?;
    shows(browser, "#plan .notice", "BitLocker")?;
    look(browser, "import-job")?;
    submit(browser, "import-replan", &[("omit", "2")])?;
    import(browser, "web")?;
    assert_eq!(field_of(cluster, "disk.sizes,hv/guest_os", "web"), "16,8 windows");
    eventually("the upload is deleted", || !cluster.ok("node01", "ls /var/lib/cardume/images").contains("partial"));

    // These disks have no system, so the test is aborted rather than awaited. The instance must not start.
    cluster.ok("node01", "cardume instance remove -f db");
    visit(browser, "imports")?;
    submit(browser, "import-plan", &[("path", &vmx)])?;
    submit(browser, "instance-import", &[("test", "on"), ("connections", BOTH_NICS)])?;
    shows(browser, ".log", "for a test")?;
    submit(browser, "job-kill", &[])?;
    cluster.wait_for_jobs("node01");
    assert_eq!(field_of(cluster, "name,status", ""), "cafe-db ADMIN_down\nweb ADMIN_down");
    Ok(())
}
