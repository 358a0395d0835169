//! Debian's installer, from a CD in the image library.

use crate::support::*;

fn wait_for_first_screen(cluster: &Cluster, node: &str) {
    let mut console = cluster.at(node).command(["cardume", "instance", "console", "vm1"]).pty().unwrap();
    console.read_until("Select a language", 2 * WAIT_TIMEOUT).unwrap();
}

#[test]
fn an_installer_shows_its_first_screen_also_after_a_takeover() {
    let cluster = formed(2, true);
    let cd = test_image("netboot.iso");
    let add = "cardume instance add -t drbd -s 1g -B memory=1g -H kvm:kernel_path=,initrd_path= -n node01:node02";
    // The file is in node01's private /tmp, so node02 depends on the library's copy.
    cluster.ok("node01", &format!("cp {cd} /tmp && {add} --cdrom /tmp/netboot.iso vm1 && rm /tmp/netboot.iso"));
    wait_for_first_screen(&cluster, "node01");

    cluster.kill("node01").unwrap();
    eventually("the guest is taken over", || {
        cluster.status_of("node02", "vm1").is_some_and(|status| status == "running")
    });
    wait_for_first_screen(&cluster, "node02");
}
