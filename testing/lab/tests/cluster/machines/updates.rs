//! `cardume cluster upgrade run` with a real systemd and a real reboot.

use crate::long::updates::{BUILDER, SCRIPT, publish_kernel, subscribe};
use crate::support::*;

#[test]
fn the_master_installs_a_new_package_of_cardume_and_is_rebooted() {
    std::env::var("CARDUME_PACKAGE").expect("scripts/test-emulated.sh builds the package");
    let cluster = emulated(false);
    // The lab can't reach Debian's servers.
    cluster.ok("node01", "rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*");
    subscribe(&cluster, &["node01"]);
    let update = || {
        let update = cluster.at("witness").command("cardume cluster upgrade run --force --node node01".split(' '));
        let output = update.timeout(6 * WAIT_TIMEOUT).output().unwrap();
        println!("{}", output.stdout);
        assert_eq!(output.code(), 0, "{}", output.stderr);
    };
    let boot = || cluster.ok("node01", "cat /proc/sys/kernel/random/boot_id");
    let before = boot();
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 vm1"));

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
    assert_ne!(boot(), before);
    assert_eq!(cluster.table("witness", "instance", "pnode,status"), [["node01", "running"]]);
    assert_eq!(cluster.master("witness"), "node02");
}
