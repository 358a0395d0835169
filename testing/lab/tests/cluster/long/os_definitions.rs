//! Installs guests with Debian's packaged OS definitions for Ganeti, which know nothing of Cardume.

use std::path::Path;

use lab::Node;

use crate::support::*;

/// The last file that `scripts/debootstrap.sh` creates.
const PREPARED_MARKER: &str = "/var/cache/cardume/debootstrap/recipe";

/// Mounts the prepared settings and cache of the `debootstrap` definition over the host's.
const MOUNT_CACHE: &str = "mount --bind /var/cache/cardume/debootstrap/defaults /etc/default/ganeti-instance-debootstrap && \
                      mount --bind /var/cache/cardume/debootstrap/cache /var/cache/ganeti-instance-debootstrap";

/// Memory and disk for a small Debian guest. The definition requires 512 MB of disk.
pub const SIZE: &str = "-s 512m -B memory=192";

/// Logs in to a guest and returns the output of a command, which must be short because the shell wraps its echo.
pub fn log_in(node: &Node, instance: &str, command: &str) -> String {
    let mut console = node.command(["gnt-instance", "console", instance]).pty().unwrap();
    console.read_until("Connected to the console", WAIT_TIMEOUT).unwrap();
    console.read_until(&format!("{instance} login: "), WAIT_TIMEOUT).unwrap();
    console.write(b"root\n").unwrap();
    console.read_until(&format!("root@{instance}:~# "), WAIT_TIMEOUT).unwrap();
    console.write(format!("{command}; echo end=$?\n").as_bytes()).unwrap();
    console.read_until("end=$?", WAIT_TIMEOUT).unwrap();
    let output = console.read_until("end=0", WAIT_TIMEOUT).unwrap();
    console.write(b"exit\n\x1d").unwrap();
    assert!(console.finish(WAIT_TIMEOUT).unwrap().0.success());
    output
}

/// Returns the host name that is configured on a disk on node01.
fn host_name(cluster: &Cluster, disk: &str) -> String {
    cluster.ok("node01", &format!("debugfs -R 'cat /etc/hostname' {disk} 2>/dev/null")).trim().to_owned()
}

#[test]
fn debians_own_definitions_install_what_boots() {
    assert!(
        Path::new(PREPARED_MARKER).exists(),
        "Debian's definitions are not prepared: scripts/debootstrap.sh does it"
    );
    let cluster = formed(2, true);
    for node in ["node01", "node02"] {
        cluster.ok(node, MOUNT_CACHE);
    }
    let known = cluster.ok("node01", "gnt-os list --no-headers");
    for os in ["debootstrap+default", "noop"] {
        assert!(known.lines().any(|line| line == os), "{os} is missing: {known}");
    }

    // On a mirrored disk, the guest boots to a login prompt and responds at the address that an OS hook configured.
    let add = "gnt-instance add -o debootstrap+default";
    cluster.ok("node01", &format!("{add} -t drbd {SIZE} --net 0:ip=10.0.0.10 -n node01:node02 vm1"));
    let output = log_in(&cluster.at("node01"), "vm1", "cat /etc/hostname /etc/debian_version");
    assert!(output.contains("vm1\r\n12."), "{output}");
    let client = cluster.client().unwrap();
    let ping = client.exec(["ping", "-c", "1", "-w", "20", "10.0.0.10"]).unwrap();
    assert!(ping.status.success(), "{}", ping.stdout);

    // The guest reacts to the power button, and a rename updates its host name.
    let stopped = cluster.ok("node01", "gnt-instance shutdown vm1");
    assert!(!stopped.contains("did not shut down"), "{stopped}");
    let renamed = cluster.ok("node01", "gnt-instance rename --no-ip-check vm1 vm2");
    assert!(!renamed.contains("WARNING"), "{renamed}");
    let shown = cluster.ok("node01", "gnt-instance activate-disks vm2");
    let path = shown.trim().rsplit(':').next().unwrap();
    assert_eq!(host_name(&cluster, path), "vm2");
    let output = cluster.ok("node01", "cardume disk verify vm2 && gnt-instance deactivate-disks vm2");
    assert!(output.contains("identical"), "{output}");

    // On a file disk, with an OS parameter.
    let on_file = format!("{add} -t file {SIZE} --no-start --no-name-check -n node01");
    cluster.ok("node01", &format!("{on_file} -O filesystem=ext3 vm3"));
    let disk = "/srv/ganeti/file-storage/vm3/*.disk0";
    assert_eq!(cluster.ok("node01", &format!("blkid -o value -s TYPE {disk}")), "ext3\n");
    assert_eq!(host_name(&cluster, disk), "vm3");

    // A failure of the definition is reported with its message and the path of its log.
    cluster.fails(&format!("{on_file} -O filesystem=ntfs vm4"), &["Invalid value 'ntfs'"]);
    cluster.fails(&format!("{on_file} -O filesytem=ext4 vm4"), &["it has filesystem"]);
    let small = format!("{add} -t file -s 64m --no-start --no-name-check -n node01 vm4");
    let log = "/var/log/cardume/os/add-debootstrap+default-vm4-";
    cluster.fails(&small, &["on node 'node01'", "Device size is too small (64 MB)", log]);
    cluster.ok("node01", &format!("grep 'too small' {log}*.log"));

    // Reinstalling with `noop` leaves the disk unchanged. Its API version has no parameters, so it ignores them.
    cluster.fails("gnt-instance modify -O filesytem=ext4 vm3", &["has no parameter filesytem"]);
    cluster.ok("node01", "gnt-instance modify -o noop vm3 && gnt-instance reinstall -f vm3");
    assert_eq!(host_name(&cluster, disk), "vm3");
    cluster.ok("node01", "gnt-instance add -t file -s 16m -o noop --no-start --no-name-check -n node01 vm5");
    assert_eq!(cluster.ok("node01", "tr -d '\\0' </srv/ganeti/file-storage/vm5/*.disk0 | wc -c"), "0\n");

    // No loop device is left attached, after success or failure.
    assert_eq!(
        cluster.ok("node01", "losetup --noheadings --associated $(echo /srv/ganeti/file-storage/vm3/*.disk0)"),
        ""
    );
    cluster.assert_healthy("node01");
}
