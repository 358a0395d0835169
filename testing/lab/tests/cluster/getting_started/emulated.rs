//! The page on three plain Debian machines, with the answers that it shows.
//!
//! These things differ from the page. The package is built and copied already. The NAS and the webhook are on the
//! lab's client. And because the machines are emulated, the lease is long, KVM's speed is not measured, and the image
//! holds the lab's small guest; `long::cloud_image` runs the same command with Debian's.

use std::fs;
use std::process::Command;

use super::{block_lines, commands, pasted_lines, set_up_backups, trials};
use crate::setup::{SLOW_TIMEOUT, converse, reboot, wait_for_ping};
use crate::support::*;

const NODES: [&str; 3] = ["node01", "node02", "witness"];
const PASSWORD: &str = "correct horse";

/// Appends each request's body to `/run/alerts`.
const WEBHOOK: &str = "
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
class Hook(BaseHTTPRequestHandler):
    def do_POST(self):
        with open('/run/alerts', 'ab') as log:
            log.write(self.rfile.read(int(self.headers['Content-Length'])))
        self.send_response(204)
        self.end_headers()
ThreadingTCPServer(('10.0.0.100', 8000), Hook).serve_forever()";

fn install(cluster: &Cluster) {
    std::thread::scope(|scope| {
        for (node, line) in NODES.into_iter().zip(commands("apt install")) {
            let copy = if node == "node01" { "ln -s /lab cardume" } else { "ln -s /lab/target/*.deb ." };
            scope.spawn(move || converse(cluster, node, &format!("{copy} && {line}"), &[]));
        }
    });
    NODES.into_iter().for_each(|node| cluster.wait_for_daemon(node).unwrap());
}

fn set_up_cluster(cluster: &Cluster) {
    let (consent, keep) = (("Continue? y/[n]:", "y"), ("Keep it?", "y"));
    let mut dialogue = Vec::from_iter(block_lines("text").into_iter().map(|line| line.split_once(':').unwrap()));
    dialogue.extend([consent, ("Password of 'admin':", PASSWORD), ("Once more:", PASSWORD), keep]);
    let line = format!("{} -- --lease=30000", commands("cardume setup")[0]);
    let output = converse(cluster, "node01", &line, &dialogue);
    assert!(output.contains("https://10.0.0.20:5080/"), "{output}");
    let [server, witness] = pasted_lines(&output);
    converse(cluster, "node02", server, &[("[eno2]:", ""), consent, keep]);
    converse(cluster, "witness", witness, &[consent]);
    wait_for_cluster(cluster);
}

fn wait_for_cluster(cluster: &Cluster) {
    cluster.wait_for_failover_readiness();
    cluster.wait_for_jobs("node01");
}

fn create_guest(cluster: &Cluster) {
    let dir = tempfile::tempdir().unwrap();
    let build = format!(
        "truncate -s 64M raw && DISK_COUNT=1 DISK_0_PATH=raw INSTANCE_NAME=web1 NIC_COUNT=1 NIC_0_IP={VM1} \
         /var/cache/cardume/os/busybox/create && qemu-img convert -O qcow2 raw image"
    );
    assert!(Command::new("sh").args(["-c", &build]).current_dir(&dir).status().unwrap().success());
    let copy = cluster.at("node01").command(["sh", "-c", "cat >debian12.qcow2"]);
    assert!(copy.input(fs::read(dir.path().join("image")).unwrap()).output().unwrap().status.success());
    // The small guest has no boot loader.
    let kernel = lab::Guests::find().unwrap().parameters();
    let small = format!("-s 128m -B memory=128 --wait 0 -H '{kernel}'");
    let line = commands("cardume instance add")[0].replace("-s 20g -B memory=2g", &small);
    converse(cluster, "node01", &line, &[]);
    cluster.wait_for_sync("node01");
}

#[test]
fn the_page_leads_to_a_protected_guest_and_all_of_it_survives_a_reboot_of_each_machine() {
    let cluster = plain_machines(2, true);
    let _webhook = cluster.client().unwrap().command(["/usr/bin/python3", "-c", WEBHOOK]).spawn().unwrap();
    let run = |line: &str| converse(&cluster, "node01", line, &[]);
    for node in ["node01", "node02"] {
        select_kvm(&cluster, node);
    }
    install(&cluster);
    set_up_cluster(&cluster);
    create_guest(&cluster);
    // The guest's boot takes all of the emulated CPU, which the repository's key derivation needs too.
    drop(cluster.probe(3));
    set_up_backups(&cluster);
    run(&commands("cardume alert")[0].replace("https://chat.example.com", "http://10.0.0.100:8000"));
    run(&trials());

    // A shell variable lasts only as long as the guest's memory.
    let in_guest =
        |line: &str| cluster.in_console("node01", "web1", &format!("{line}; echo done-$((6*7)) $KEPT"), "done-42");
    in_guest("KEPT=remembered");
    for node in NODES {
        reboot(&cluster, node);
        wait_for_cluster(&cluster);
        cluster.wait_for_sync("node01");
        drop(cluster.probe(3));
        assert!(converse(&cluster, node, "cardume setup -f", &[]).contains("nothing to change"));
    }
    assert!(in_guest("sync").contains("remembered"));

    wait_for_ping(&cluster, "node01", "-I eno2 10.1.0.6");
    let login = format!("curl -fsS --cacert /var/lib/cardume/identity/ca.crt -u 'admin:{PASSWORD}'");
    assert!(cluster.ok("witness", &format!("{login} https://10.0.0.20:5080/2/instances")).contains("web1"));
    run("cardume alert test chat");
    assert!(cluster.ok("client", "cat /run/alerts").contains("cluster01"));
    assert!(run("cardume backup schedule list").contains("02:00"));
    run("cardume backup run web1");
    assert!(run("cardume backup history").contains("web1"));
    run("cardume disk verify web1");
    eventually_within(SLOW_TIMEOUT, "verify finds no error", || {
        cluster.run("node01", "cardume cluster verify").status.success()
    });
}
