//! The stages from the first boot on. Because the machines are emulated, the lease is long, and the guest is the lab's.

use std::fs::{self, File};
use std::path::PathBuf;

use super::installation::{node01_installed, node02_installed, witness_installed};
use super::machine::{Machine, Model};
use super::site::{CLIENT, Process, Site, eventually, stage, succeed};
use super::{NODE01, NODE02, PASSWORD, WITNESS};

const GUEST: &str = "10.0.0.10";
/// What `make guest` builds.
const GUEST_KERNEL: &str = "/var/cache/cardume/guest";
const GUEST_OS: &str = "/var/cache/cardume/os/busybox";

/// Appends each request's body to the file `alerts`.
const WEBHOOK: &str = "
import sys
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
class Hook(BaseHTTPRequestHandler):
    def do_POST(self):
        with open('alerts', 'ab') as log:
            log.write(self.rfile.read(int(self.headers['Content-Length'])))
        self.send_response(204)
        self.end_headers()
ThreadingTCPServer((sys.argv[1], 8000), Hook).serve_forever()";

fn first_server() -> PathBuf {
    stage("first-server", &[node01_installed], |site| {
        let mut node01 = NODE01.start(site, None);
        node01.expect("node01 is a member of cluster01.");
        node01.expect("Web interface:  https://10.0.0.20:5080/");
        let served = site.sh("openssl s_client -connect 10.0.0.20:5080 | openssl x509 -noout -fingerprint -sha256");
        let (first_line, second_line) = served.trim().split_once('=').unwrap().1.split_at(48);
        node01.expect(first_line);
        node01.expect(second_line);
        node01.converse(&[("node01 login: ", "root"), ("Password: ", PASSWORD), ("# ", "echo $((6 * 7))x")]);
        node01.expect("42x");
        node01.picture("console");
        node01.run("test ! -e /var/lib/cardume-installer/setup.json; cardume user list | grep admin");
        assert_eq!(node01.run("systemctl --failed --no-legend; dpkg --audit"), "");
        node01.shut_down();
    })
}

#[test]
fn the_first_boot_creates_the_cluster_and_the_console_shows_its_address() {
    first_server();
}

#[test]
fn each_disk_of_a_raid1_is_pulled_and_replaced() {
    stage("disks-replaced", &[first_server], |site| {
        // The second start is from the first replacement, and the last from the second.
        for disks in [&["NEW-A", "SATA-B"], &["NEW-A", "NEW-B"]] {
            let new = disks.iter().find(|serial| !site.path(format!("{serial}.qcow2")).exists()).unwrap();
            let node01 = Model { disks, ..NODE01 }.start(site, None);
            node01.await_success("cardume status --json | grep raid_degraded");
            node01.run(&format!("cardume drive replace node01 {new}"));
            node01.await_success("test $(grep -c '\\[UU\\]' /proc/mdstat) = 2");
            node01.shut_down();
        }
        let node01 = Model { disks: &["NEW-B"], ..NODE01 }.start(site, None);
        node01.await_success("findmnt /var/lib/cardume/disks; cardume node list | grep node01");
    });
}

fn cluster() -> PathBuf {
    stage("cluster", &[first_server, node02_installed, witness_installed], |site| {
        let (node01, mut node02) = (NODE01.start(site, None), NODE02.start(site, None));
        node01.await_success("cardume node list");
        node02.converse(&[("y/[n]:", "y")]);
        node02.expect("Code:");
        let code = node02.expect("\n");
        node01.run(&format!("echo {} | cardume node admit {}", code.trim(), NODE02.address));
        node02.expect("Web interface:");

        let mut witness = WITNESS.start(site, None);
        witness.await_success("grep -q 'y/.n.' /dev/vcs1");
        // The key of 'y' on its German keyboard.
        witness.type_line("z");
        let code = witness.await_success("grep -oP 'Code: +\\K\\S+' /dev/vcs1");
        witness.picture("code");
        node01.run(&format!("echo {} | cardume node admit {}", code.trim(), WITNESS.address));
        witness.await_success("grep -q 'Web interface:' /dev/vcs1");
        witness.picture("witness");
        let keys =
            [&node01, &node02, &witness].map(|node| node.run("cat /etc/ssh/ssh_host_ed25519_key.pub | cut -d' ' -f2"));
        assert!(keys[0] != keys[1] && keys[1] != keys[2], "{keys:?}");
        [node02, node01, witness].into_iter().for_each(Machine::shut_down);
    })
}

#[test]
fn two_machines_join_by_their_codes() {
    cluster();
}

/// Serves the directory `share` to the user root.
fn serve_share(site: &Site) -> Process {
    let dir = site.path("").display().to_string();
    let places =
        ["private dir", "lock directory", "state directory", "cache directory", "pid directory", "ncalrpc dir"];
    // The stage's own path is too long for Samba's sockets.
    let places = places.map(|place| format!("{place} = /run/samba-test\n")).concat();
    let share = format!("[backups]\npath = {dir}share\nread only = no\n");
    fs::write(site.path("smb.conf"), format!("[global]\n{places}log file = {dir}samba.log\n{share}")).unwrap();
    let script = format!(
        "mount -t tmpfs run /run; mkdir /run/samba-test share
         printf '%s\\n' '{PASSWORD}' '{PASSWORD}' | smbpasswd -c smb.conf -s -a root
         exec smbd --foreground -s {dir}smb.conf"
    );
    // Its children end with it, and `ip netns exec` has given it mounts of its own.
    site.serve(&["unshare", "--pid", "--fork", "--kill-child", "sh", "-ec", &script])
}

fn create_guest(site: &Site, servers: [&Machine<'_>; 2]) {
    for (server, name) in servers.into_iter().flat_map(|server| [(server, "vmlinuz"), (server, "initrd.img")]) {
        let file = File::open(format!("{GUEST_KERNEL}/{name}")).unwrap();
        succeed(server.ssh(&format!("mkdir -p /srv/guest; cat >/srv/guest/{name}; sync")).stdin(file));
    }
    site.sh(&format!(
        "truncate -s 64M raw; DISK_COUNT=1 DISK_0_PATH=raw INSTANCE_NAME=web1 NIC_COUNT=1 NIC_0_IP={GUEST} {GUEST_OS}/create
         qemu-img convert -O qcow2 raw guest"
    ));
    succeed(servers[0].ssh("cat >guest").stdin(File::open(site.path("guest")).unwrap()));
    let kernel = "kvm:kernel_path=/srv/guest/vmlinuz,initrd_path=/srv/guest/initrd.img,root_path=/dev/vda,\
                  kernel_args=ro quiet mitigations=off cryptomgr.notests no_timer_check";
    servers[0].run(&format!(
        "cardume instance add -t drbd -n node02:node01 --image ./guest -B memory=128 --wait 0 -H '{kernel}' web1"
    ));
}

fn await_guest(site: &Site) {
    eventually("the guest's answer", || {
        let ping = site.command("ping").args(["-c1", "-W5", GUEST]).output().unwrap();
        if ping.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&ping.stdout).into_owned()) }
    });
}

#[test]
fn a_guest_is_backed_up_to_a_share_and_survives_the_loss_of_its_server() {
    stage("protected-guest", &[cluster], |site| {
        let (_share, _webhook) = (serve_share(site), site.serve(&["/usr/bin/python3", "-c", WEBHOOK, CLIENT]));
        let [node01, node02, _witness] = [NODE01, NODE02, WITNESS].map(|model| model.start(site, None));
        node02.await_success("cardume node list");
        node01.await_success("cardume node list");
        node01.run(&format!(
            "echo '{PASSWORD}' >password
             cardume backup target add --generate-key --key-file backup.key --smb-password-file password \
                nas smb://root@{CLIENT}/backups
             cardume backup schedule set --every 1d --at 02:00 --keep-daily 14 nightly
             cardume alert add --webhook http://{CLIENT}:8000/ chat"
        ));
        create_guest(site, [&node01, &node02]);
        await_guest(site);
        node01.await_success("cardume status | grep 'web1.*automatic'");
        node01.run("cardume backup run web1");
        assert_ne!(site.sh("ls share/cardume/snapshots"), "");

        drop(node02);
        node01.await_success("cardume instance list -o pnode,status web1 | grep 'node01 *running'");
        await_guest(site);
        eventually("an alert", || {
            let alerts = fs::read_to_string(site.path("alerts")).unwrap_or_default();
            if alerts.contains("node02") { Ok(()) } else { Err(alerts) }
        });
    });
}
