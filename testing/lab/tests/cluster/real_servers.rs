//! Conditions of real servers: a full file system, a bridge with STP, and switches that must learn MAC addresses.

use crate::support::*;

#[test]
fn a_guest_that_is_paused_for_a_full_disk_is_shown_so_and_resumes() {
    let cluster = formed(1, false);
    let on_node = |line: &str| cluster.ok("node01", line);
    on_node("mount -t tmpfs -o size=160m none /srv/ganeti/file-storage");
    let add = ADD.replace("1g", "128m");
    on_node(&format!("{add} -H kvm:disk_cache=writeback --net 0:ip=10.0.0.10 -n node01 vm1"));
    let guest = cluster.probe(1);

    let console = "/var/log/cardume/instances/vm1.console";
    on_node(&format!("head -c 3M /dev/zero >>{console}"));
    eventually("the console's log is rotated", || cluster.run("node01", &format!("test -s {console}.1")).code() == 0);
    let fill = "(until ping -c1 -W1 10.0.0.99; do :; done; dd if=/dev/urandom of=/x bs=1M count=8; sync) >/dev/null &";
    cluster.in_console("node01", "vm1", fill, "null &");
    let size: u64 = on_node(&format!("stat -c %s {console}")).trim().parse().unwrap();
    assert!((1..1 << 20).contains(&size), "QEMU continues at the start of the log, not at {size}");

    on_node("cat /dev/zero >/srv/ganeti/file-storage/ballast; ip address add 10.0.0.99/32 dev br0");
    // Each attempt to resume lets the guest run briefly, so poll.
    for (line, words) in [
        ("gnt-instance list", "ERROR_ioerror"),
        ("gnt-instance info vm1", "up (io-error"),
        ("cardume why vm1", "after an I/O error"),
        ("cardume instance uptime", "io_error"),
        ("gnt-cluster verify", "ERROR: instance vm1: is paused after an I/O error"),
    ] {
        eventually(&format!("'{line}' says '{words}'"), || cluster.run("node01", line).stdout.contains(words));
    }
    on_node("rm /srv/ganeti/file-storage/ballast");
    // QEMU can report an error after the guest has resumed, which the next attempt corrects.
    eventually("the guest runs and answers", || {
        guest.wait(10, WAIT_TIMEOUT).unwrap();
        cluster.status_of("node01", "vm1").as_deref() == Some("running")
    });
    assert_eq!(guest.finish().violation(), None);
}

#[test]
fn under_stp_a_guest_migrates_and_is_announced_after_a_takeover() {
    let cluster = formed(2, true);
    let add =
        "gnt-instance add -t drbd -s 16m -B memory=128 --no-install --no-name-check -H kvm:kernel_path=,initrd_path=";
    cluster
        .ok("node01", &format!("{add} --net 0:mac=aa:00:00:12:34:56 -n node01:node02 vm1 && gnt-instance startup vm1"));
    for node in ["node01", "node02"] {
        cluster.ok(node, "ip link set br0 type bridge forward_delay 200 stp_state 1");
    }
    let verify = cluster.ok("node01", "gnt-cluster verify");
    assert!(verify.contains("WARNING: node node02: bridge br0 runs STP: a guest has no network for 4 s"), "{verify}");
    cluster.ok("node01", "gnt-instance migrate -f vm1");
    assert_eq!(cluster.nodes_running("vm1"), ["node02"]);

    // A guest without an OS sends no RARP itself.
    cluster.wait_for_sync("node01");
    cluster.kill("node02").unwrap();
    let listen = "import socket; \
                  s = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(0x8035)); \
                  print('heard', s.recv(99)[6:12].hex())";
    let mut client = cluster.client().unwrap().command(["/usr/bin/python3", "-c", listen]).pty().unwrap();
    client.read_until("heard aa0000123456", WAIT_TIMEOUT).unwrap();
    assert_eq!(cluster.nodes_running("vm1"), ["node01"]);
}

mod long {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::os::unix::net::UnixStream;

    use super::*;

    /// With an I/O thread for a file, QEMU loses an interrupt in about one of 2,000 pauses on a busy host.
    #[test]
    fn no_disk_hangs_when_its_guest_is_paused_during_writes() {
        let cluster = formed(2, false);
        for add in [format!("{ADD} -H kvm:disk_cache=writeback -n node01"), format!("{ADD_MIRRORED} -n node01:node02")]
        {
            cluster.ok("node01", &format!("{add} --net 0:ip=10.0.0.10 vm1"));
            let writers = [(); 6].map(|()| cluster.probe(1));
            let daemon = cluster.at("node01").pid_of(&lab::Part::Daemon).unwrap().unwrap();
            let socket = cluster.ok("node01", "ls /run/cardume/kvm/*/qmp2.sock");
            let qmp = UnixStream::connect(format!("/proc/{daemon}/root{}", socket.trim())).unwrap();
            let mut lines = BufReader::new(&qmp).lines().map(Result::unwrap);
            let mut execute = |command: &str| {
                writeln!(&qmp, r#"{{"execute": "{command}"}}"#).unwrap();
                lines.find(|line| line.starts_with(r#"{"return""#)).unwrap();
            };
            execute("qmp_capabilities");
            for _ in 0..100 {
                for _ in 0..100 {
                    execute("stop");
                    execute("cont");
                    std::thread::sleep(std::time::Duration::from_millis(2));
                }
                writers[0].wait(2, WAIT_TIMEOUT).unwrap();
            }
            cluster.ok("node01", "gnt-instance remove -f vm1");
        }
    }
}
