//! On Debian's full kernel, which has USB, AppArmor and the driver for `mptsas1068`.

use super::{add_drivers, guest};
use crate::support::*;

/// The nodes' own kernel, and an initramfs for it.
const KERNEL: &str = "/var/cache/cardume/guest/xen";

#[test]
fn a_guest_has_a_usb_stick_to_itself_and_is_taken_over_without_it() {
    let cluster = &emulated_with_kvm();
    let ok = |command: &str| cluster.ok("node01", &format!("cardume {command} 2>&1"));
    let modules = r"$(modprobe -aD sd_mod mptsas xhci-pci usb-storage | sed -n 's,.*/\(.*\)\.ko.*,\1,p')";
    for node in ["node01", "node02"] {
        add_drivers(cluster, node, &format!("{KERNEL}/initrd.img /lib/modules/ {modules}"));
    }
    cluster.ok("node02", include_str!("usb-stick.sh"));
    eventually("the node has the stick", || cluster.run("node02", "mount -r /dev/sda /mnt").status.success());
    ok("instance add -t diskless --no-install --no-nics -B memory=64 -H kvm:usb_devices=1d6b:0104 -n node02 vm2");
    let without = "started without the USB device 1d6b:0104";
    let assert_is_taken = || {
        assert!(ok("instance startup --paused vm2").contains(without));
        ok("instance shutdown --timeout=0 vm2");
    };
    assert_is_taken();
    cluster.ok("node02", "umount /mnt");

    let boot = format!("kernel_path={KERNEL}/vmlinux,initrd_path=/run/initrd.img,root_path=/dev/sda");
    let devices = "usb_devices=1d6b:0104,disk_type=scsi-hd,scsi_controller_type=mptsas1068";
    let disk = "size=64m,serial=S1,device_id=drive-scsi0,wwn=5000c500a1b2c3d4";
    let add = "instance add -t drbd -o busybox+default -B memory=192 --no-nics -n node02:node01";
    ok(&format!("{add} --disk 0:{disk} -H kvm:{boot},{devices} vm1"));
    let ask = |line| guest(cluster, "node01", "vm1", line);
    assert_eq!(
        ask("mkdir /tmp/m; until mount -r -t ext4 /dev/sdb /tmp/m; do sleep 1; done; cat /tmp/m/licence"),
        "valid"
    );
    let labels = "cd /sys/block/sda/device; cat wwid; tail -c 2 vpd_pg80; echo; strings vpd_pg83 | grep -o drive-scsi0";
    assert_eq!(ask(labels), "naa.5000c500a1b2c3d4 S1 drive-scsi0");
    assert_is_taken();
    cluster.wait_for_sync("node01");
    cluster.fails("cardume instance migrate -f vm1", &["uses the USB device 1d6b:0104"]);
    // A node that answers late is judged by its previous report.
    eventually("the plan names the loss", || {
        cluster.run("node01", "cardume ha plan node02").stdout.contains("without the USB device")
    });

    let is_reported = || cluster.run("node01", "cardume status").stdout.contains("unplugged from node02: 1d6b:0104");
    assert!(!is_reported());
    cluster.ok("node02", "cd /sys/kernel/config/usb_gadget/stick; echo >UDC; echo dummy_udc.0 >UDC");
    eventually("the loss of the stick is reported", is_reported);
    ok("instance reboot --shutdown-timeout=0 vm1");
    eventually("the reboot has ended the problem", || !is_reported());

    cluster.wait_for_sync("node01");
    cluster.kill("node02").unwrap();
    eventually("it is taken over", || cluster.run("node01", "cardume why vm1").stdout.contains(without));
    assert_eq!(ask("ls /dev/sd?"), "/dev/sda");
}

#[test]
fn doctor_notices_a_profile_that_blocks_swtpm_and_its_remedy_works() {
    let cluster = form(machines(1, false), &["--lease=30000"]);
    let ok = |line: &str| cluster.ok("node01", line);
    let doctor = || ok("cardume doctor | grep -A1 ' tpm '");
    ok("mountpoint -q /sys/kernel/security || mount -t securityfs none /sys/kernel/security");
    // Like Ubuntu's, it allows only libvirt's directories.
    let profile = "include <tunables/global>\nprofile swtpm /usr/bin/swtpm {\ninclude <abstractions/base>\n\
        include <abstractions/openssl>\ninclude if exists <local/usr.bin.swtpm>\n/usr/bin/swtpm rm,\n\
        owner /var/lib/libvirt/swtpm/** rwk,\n}";
    ok(&format!("cd /etc/apparmor.d && echo '{profile}' >usr.bin.swtpm && apparmor_parser -r usr.bin.swtpm"));
    let finding = doctor();
    assert!(finding.starts_with("warning") && finding.contains("AppArmor"), "{finding}");
    ok("cardume instance add -t file -s 1m --no-install --no-nics -B memory=64 -H kvm:tpm=true -n node01 vm1");
    cluster.fails("cardume instance startup --paused vm1", &["TPM"]);
    ok("cardume instance shutdown --timeout=0 vm1");

    let quoted = Vec::from_iter(finding.lines().last().unwrap().split('\''));
    ok(&format!("echo '{}' >/etc/apparmor.d/local/usr.bin.swtpm && {}", quoted[1], quoted[3]));
    assert!(doctor().starts_with("ok"));
    ok("cardume instance startup --paused vm1");
}
