//! `cardume cluster upgrade run` with a real systemd and a real reboot.

use crate::long::updates::{publish_kernel, subscribe};
use crate::support::*;

#[test]
fn apt_outlives_a_restart_of_the_service_and_systemd_reboots_the_master() {
    let cluster = emulated(false);
    // The lab can't reach Debian's servers.
    cluster.ok("node01", "rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*");
    subscribe(&cluster, &["node01"]);
    // The second unit runs the guard where the package is not installed.
    publish_kernel(&cluster, "systemctl restart cardume || systemctl restart lab-guard");
    let boot = || cluster.ok("node01", "cat /proc/sys/kernel/random/boot_id");
    let before = boot();

    let update = cluster.at("witness").command("cardume cluster upgrade run --force --node node01".split(' '));
    let output = update.timeout(6 * WAIT_TIMEOUT).output().unwrap();
    println!("{}", output.stdout);
    assert_eq!(output.code(), 0, "{}", output.stderr);
    assert_ne!(boot(), before);
    assert_eq!(cluster.ok("node01", "dpkg-query -W -f '${Version} ${db:Status-Status}' base"), "9 installed");
    assert_eq!(cluster.master("witness"), "node02");
}
