//! A real libvirt, which needs seconds to probe its QEMU; and guests that start before their disks are copied.

use super::*;

/// An external snapshot on top of a file, and volumes of the same name in two pools.
const DEFINE: &str = r#"cd /var/lib
for pool in one two; do mkdir $pool; done
cp /data.raw one/data; cp /system.raw two/data
for pool in one two; do virsh pool-create-as $pool dir --target /var/lib/$pool; done
mkdir -p libvirt/images; qemu-img convert -O qcow2 /system.raw libvirt/images/web.qcow2
cat >/web.xml <<XML
<domain type='qemu'><name>Old web</name><memory unit='MiB'>128</memory><os><type arch='x86_64'>hvm</type></os>
<features><acpi/></features><devices>
<disk type='file'><driver name='qemu' type='qcow2'/><source file='/var/lib/libvirt/images/web.qcow2'/><target dev='vda'/></disk>
<disk type='volume' snapshot='no'><source pool='one' volume='data'/><target dev='vdb'/></disk>
<disk type='volume' snapshot='no'><source pool='two' volume='data'/><target dev='vdc'/></disk>
</devices></domain>
XML
virsh define /web.xml
virsh snapshot-create-as 'Old web' later --disk-only --no-metadata
qemu-io -c 'write -P 7 1m 64k' libvirt/images/web.later; qemu-img convert -O raw libvirt/images/web.later /current.raw
virsh start 'Old web'"#;

#[test]
fn a_domain_of_libvirt_is_copied_once_it_is_shut_off() {
    let cluster = &formed(1, false);
    let host = Host::start(cluster, &[], "");
    host.ok(&host.on_host(DEFINE));
    let listed = host.ok(&host.import(""));
    assert!(listed.contains("Old web  running"), "{listed}");
    let options = "-t file -n node01 --system 'Old web'";
    host.refuses(options, &["is running"]);
    host.ok(&host.on_host("virsh managedsave 'Old web'"));
    host.refuses(options, &["is suspended"]);
    host.ok(&host.on_host("virsh managedsave-remove 'Old web'"));

    let files = "find var/lib/one var/lib/two var/lib/libvirt/images etc/libvirt -printf '%p %T@ %C@\\n'";
    let before = host.ok(files);
    host.ok(&host.import(options));
    host.compare("old-web", &["current.raw", "data.raw", "system.raw"]);
    assert_eq!(host.ok(files), before);

    let error = host.interrupt("node01", "'Old web'", &host.on_host("virsh start 'Old web'"));
    assert!(error.contains("'Old web' is running"), "{error}");
    host.wait_for_disconnection();
}

#[test]
fn a_guest_starts_at_once_from_raw_disks_and_gets_nothing_of_one_that_has_changed() {
    let cluster = &formed(2, false);
    // The copy of this volume outlasts the test.
    let enlarge = "truncate -s 8G volumes/vm-100-disk-0; qemu-io -f raw -c 'write -P 5 8000M 4k' volumes/vm-100-disk-0";
    let host =
        Host::start(cluster, &[("qm", QM), ("pvesm", PVESM)], &format!("{MAKE_PROXMOX}; cd ../../..; {enlarge}"));
    let import = |options: &str| {
        host.import(&format!("--start-now -t drbd -n node02:node01 {options}")).replace(" --no-start", "")
    };
    cluster.fails(&host.in_root(&import("--system web")), &["has to be converted"]);

    host.ok(&import("--system db --disk 1:remove"));
    lab::wait_until_restored(&cluster.at("node01"), "db", 1, WAIT_TIMEOUT).unwrap();
    host.ok("cardume instance shutdown --timeout=0 db && cardume instance failover -f db");
    host.compare("db", &["data.raw"]);

    host.ok(&import("--system web --disk 1:remove"));
    let read = |what: &str| cluster.run("node02", &format!("qemu-io -r -f raw -c '{what}' {}", lab::first_disk("web")));
    assert_eq!(read("read -P 5 8000M 4k").code(), 0);
    assert_eq!(host.ok("grep -rlF \"$(sed -n 3p user_key)\" /var/lib/cardume/raft.redb || true"), "");
    host.ok(&host.on_host("dd if=/dev/zero of=/dev/pve/vm-100-disk-0 count=1 conv=fsync"));
    assert!(read("read 7000M 4k").stdout.contains("Input/output error"));
    assert_eq!(read("read -P 5 8000M 4k").code(), 0);
    eventually("the status names the change", || {
        cluster.run("node01", "cardume status --json").stdout.contains("when the original was changed")
    });
    host.ok("cardume backup finish-restore -f --source-is-unchanged web");
    eventually("the source is served again", || read("read -P 0 7000M 4k").code() == 0);
    host.ok("cardume backup cancel-restore -f web");
    host.wait_for_disconnection();
}
