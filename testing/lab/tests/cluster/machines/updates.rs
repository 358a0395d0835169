//! `cardume cluster upgrade run` with a real systemd and a real reboot.

use crate::long::updates::{BUILDER, SCRIPT, publish_kernel, subscribe};
use crate::support::*;

const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

#[test]
fn the_master_installs_a_new_package_of_cardume_and_is_rebooted() {
    std::env::var("CARDUME_PACKAGE").expect("scripts/test-emulated.sh builds the package");
    let cluster = emulated(false);
    // The lab can't reach Debian's servers.
    cluster.ok("node01", "rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*");
    subscribe(&cluster, &["node01"]);
    let follow = |line: &str| {
        let output = cluster.at("witness").command(line.split(' ')).timeout(6 * WAIT_TIMEOUT).output().unwrap();
        println!("{}{}", output.stdout, output.stderr);
        output
    };
    let update = || {
        let mut output = follow("cardume cluster upgrade run --force --node node01");
        // The command waits a minute for a new master, which may be only two leases here.
        if let Some((_, advice)) = output.stderr.split_once("follow it with '") {
            cluster.wait_for_master("witness");
            output = follow(advice.split_once('\'').unwrap().0);
        }
        assert_eq!(output.code(), 0, "{}", output.stderr);
    };
    let boot = || cluster.ok("node01", BOOT_ID);
    let before = boot();
    // These nodes lack the OS definition `noop`.
    let add = "cardume instance add -H fake -o none --no-install --no-nics -t drbd -s 16m -n node01:node02";
    cluster.ok("node01", &format!("{add} vm1 && cardume instance startup vm1"));
    cluster.wait_for_sync("witness");

    let revise = "dpkg-deb --raw-extract \"$CARDUME_PACKAGE\" next; sed -i '/^Version:/s/$/+1/' next/DEBIAN/control";
    cluster
        .ok("client", &format!("{BUILDER}; {revise}; dpkg-deb -Znone --build next; {SCRIPT} www/repository next.deb"));
    update();
    assert!(cluster.ok("node01", "dpkg-query -W -f '${Version}' cardume").ends_with("+1"));
    let programs = cluster.ok("node01", "readlink /proc/[0-9]*/exe | grep cardume");
    assert!(!programs.contains("(deleted)"), "{programs}");
    assert_eq!(boot(), before);

    publish_kernel(&cluster);
    update();
    // The lab's shared SSH connection has ended with the reboot, and a new one may time out.
    eventually("node01 has a new boot ID", || {
        let output = cluster.run("node01", BOOT_ID);
        output.status.success() && output.stdout != before
    });
    assert_eq!(cluster.table("witness", "instance", "pnode,status"), [["node01", "running"]]);
    assert_eq!(cluster.master("witness"), "node02");
}
