//! A real libvirt, which needs seconds to probe its QEMU.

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
