//! Tests of replica managers with real files, TLS over loopback, NBD and an in-memory log. The replicas must stay equal
//! through restarts, losses, planned failovers and handovers.
//!
//! `MIRROR_SEED=n` repeats the random choices of a run, but not its timing.

pub mod devices;
mod fault_tolerance;
mod guest;
mod lab;
mod migration;
mod pacing;
mod provisioning;
mod relocation;
mod rewind;
mod scripted_vm;
mod scripted_xl;
mod seccomp;
mod self_repair;
mod snapshots;
mod threads;
mod unknown_hosts;

use std::process::Stdio;
use std::sync::Arc;

use bytes::Bytes;
use guest::{Guest, assert_same, seeded_rng};
use lab::{HANG_TIMEOUT, Lab, TestDisk, identity, prompt_outdating, relaxed_timeouts};
use mirror::engine::Config;
use mirror::manager::{Connection, DiskState, Export, NewReplica, ReplicaManagerError, Role};
use mirror::wire::Frame;
use model::{Applied, Command, DiskId, Evidence, MirrorMode, NodeId, ReplicaId, RunId, State, Uuid, Version};
use nbd::device::{Device, IoRefusal};
use rpc::ClusterCa;
use seeded::Rng;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

/// Waits until a manager has given up opening its replica of a disk.
async fn until_unusable(manager: &mirror::manager::ReplicaManager, disk: &TestDisk) {
    while manager.watch(disk.disk).is_none() {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    let mut progress = manager.watch(disk.disk).unwrap();
    timeout(2 * HANG_TIMEOUT, progress.wait_for(|progress| progress.unusable)).await.unwrap().unwrap();
}

fn uri(export: &Export) -> String {
    format!("nbd+unix:///{}?socket={}", export.name, export.socket.display())
}

/// Runs `qemu-io` commands on an export.
async fn qemu_io(export: &Export, commands: &[&str]) -> String {
    let uri = uri(export);
    let mut qemu = tokio::process::Command::new("qemu-io");
    qemu.arg("-f").arg("raw").arg(uri).stdin(Stdio::null()).kill_on_drop(true);
    for command in commands {
        qemu.arg("-c").arg(command);
    }
    let output = timeout(HANG_TIMEOUT, qemu.output()).await.expect("qemu-io hangs").unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !text.contains("failed"), "{text}");
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_disk_is_in_sync_and_what_a_hypervisor_writes_is_on_both_nodes() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let (disk, run, export) = lab.served_disk().await;
    assert_eq!(export.name, format!("{}-{run}", disk.disk));

    qemu_io(&export, &["write -P 0xa5 1M 64k", "write -P 0x5a 3584 1024", "flush", "read -P 0xa5 1M 64k"]).await;
    let (one, two) = (lab.content(1, &disk), lab.content(2, &disk));
    assert_same(&one, &two, 0);
    assert!(one[1 << 20..(1 << 20) + 65536].iter().all(|byte| *byte == 0xa5));
    assert!(one[3584..4608].iter().all(|byte| *byte == 0x5a) && one[4608] == 0);

    // Ranges that were never written are reported as holes.
    let map = tokio::process::Command::new("nbdinfo").arg("--map").arg(uri(&export)).output().await.unwrap();
    let map = String::from_utf8(map.stdout).unwrap();
    let parts: Vec<Vec<&str>> = map.lines().map(|line| line.split_whitespace().collect()).collect();
    assert!(parts.contains(&vec!["1048576", "65536", "0", "data"]), "{map}");
    assert_eq!(parts.last().unwrap()[2..], ["3", "hole,zero"], "{map}");

    let status = lab.status(1, &disk).await;
    assert_eq!((status.role, status.state), (Role::Primary, DiskState::UpToDate));
    let peer = &status.peers[0];
    assert_eq!((peer.connection, peer.role, peer.disk), (Connection::Connected, Role::Secondary, DiskState::UpToDate));
    let status = lab.status(2, &disk).await;
    assert_eq!((status.role, status.state), (Role::Secondary, DiskState::UpToDate));
    assert_eq!((status.peers[0].connection, status.peers[0].role), (Connection::Connected, Role::Primary));
    assert!(status.counters.written >= 65536 + 1024);
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_strict_disk_answers_nothing_without_a_lease() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let disk = lab.add_disk(&[1, 2], 16).await;
    assert_eq!(disk.mirror(&lab.log.state()).mode, MirrorMode::Strict);
    let (run, _) = lab.own(&disk, 1).await;
    let device = lab.device(1, &disk, run);
    device.write(0, Bytes::from_static(&[7; 4096]), false).await.unwrap();

    lab.lease(1, false);
    let mut read = device.read(0, 4096);
    let mut write = device.write(4096, Bytes::from_static(&[8; 4096]), false);
    assert_held(&lab, &disk, &mut read).await;
    assert_held(&lab, &disk, &mut write).await;
    lab.lease(1, true);
    assert_eq!(timeout(HANG_TIMEOUT, read).await.unwrap().unwrap(), [7; 4096][..]);
    timeout(HANG_TIMEOUT, write).await.unwrap().unwrap();
    lab.end().await;
}

/// Asserts that the replica on node 1 has processed a request and is holding it.
async fn assert_held<T>(lab: &Lab, disk: &TestDisk, request: &mut (impl Future<Output = T> + Unpin)) {
    assert!(futures::poll!(&mut *request).is_pending());
    // The replica handles messages in order, so it has seen the request by now.
    assert!(lab.manager(1).status().await.iter().any(|status| status.disk == disk.disk));
    assert!(futures::poll!(request).is_pending(), "it is answered without a lease");
}

/// No other node could take the guest over, so its node resumes it after rejoining.
#[tokio::test(flavor = "multi_thread")]
async fn a_hypervisor_whose_node_was_declared_dead_is_served_in_its_next_generation() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let disk = lab.add_disk(&[1, 2], 16).await;
    let (run, export) = lab.own(&disk, 2).await;

    // Start a write that waits for both the peer and the log.
    lab.cut_log(2, true);
    lab.kill(1).await;
    let server = format!("server.type=unix,server.path={}", export.socket.display());
    let image = format!("driver=nbd,{server},export={},reconnect-delay=600", export.name);
    let mut qemu = tokio::process::Command::new("qemu-io");
    qemu.arg("--image-opts").arg(image).args(["-c", "write -P 0xa5 1M 64k"]).stdin(Stdio::null()).kill_on_drop(true);
    let written = tokio::spawn(async move { qemu.output().await.unwrap() });
    lab.unanswered(2, 1).await;

    let (node, state) = (NodeId(2), lab.log.state());
    let (previous, boot) = (state.nodes[&node].generation, state.nodes[&node].boot.clone());
    lab.log.run(vec![Command::NodeDead { node, generation: previous, evidence: Evidence::AssertedOff }]);
    lab.log.run(vec![Command::JoinNode { node, boot, previous, runs: vec![run] }]);
    lab.cut_log(2, false);
    lab.start(1).await;

    let output = timeout(HANG_TIMEOUT, written).await.expect("the write is never answered").unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    lab.in_sync(&disk).await;
    assert!(lab.content(2, &disk)[1 << 20..(1 << 20) + 65536].iter().all(|byte| *byte == 0xa5));
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_strict_mode_overrides_the_replicated_state() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let disk = lab.add_disk(&[1, 2], 16).await;
    lab.log.run(vec![Command::Disarm { node: NodeId(2) }]);
    assert_eq!(disk.mirror(&lab.log.state()).mode, MirrorMode::Manual);
    let (run, _) = lab.own(&disk, 1).await;
    let device = lab.device(1, &disk, run);
    lab.lease(1, false);
    timeout(HANG_TIMEOUT, device.read(0, 4096)).await.unwrap().unwrap();

    for node in [1, 2] {
        lab.strict(node, true);
        lab.manager(node).wait_all_strict(HANG_TIMEOUT).await.unwrap();
    }
    let mut read = device.read(0, 4096);
    assert_held(&lab, &disk, &mut read).await;
    // Strict mode is durable, so a restarted daemon knows it from the start.
    lab.kill(2).await;
    lab.start(2).await;
    lab.in_sync(&disk).await;
    lab.manager(2).wait_all_strict(HANG_TIMEOUT).await.unwrap();

    lab.strict(1, false);
    timeout(HANG_TIMEOUT, read).await.unwrap().unwrap();
    lab.end().await;
}

/// Sets up a disk served on node 1, with a replica on node 2 and an active guest.
async fn start_busy_disk(lab: &Lab, rng: &mut Rng) -> (TestDisk, RunId, Guest) {
    let (disk, run, _) = lab.served_disk().await;
    let guest = Guest::new(rng);
    guest.attach(lab.device(1, &disk, run));
    guest.wait_for_progress(50).await;
    (disk, run, guest)
}

/// Pauses the guest and compares the expected content with what it reads and what every replica holds.
async fn compare(lab: &Lab, disk: &TestDisk, guest: &mut Guest, device: &Arc<dyn Device>, nodes: &[usize]) {
    guest.pause().await;
    guest.verify(device).await;
    for node in nodes {
        let content = lab.content(*node, disk);
        let expected = guest.expected();
        assert_same(&content[..expected.len()], &expected, 0);
        assert!(content[expected.len()..] == vec![0; content.len() - expected.len()]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_daemon_comes_back_and_nothing_acknowledged_is_lost() {
    let mut rng = seeded_rng("killed");
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let (disk, run, mut guest) = start_busy_disk(&lab, &mut rng).await;

    for _ in 0..3 {
        lab.kill(1).await;
        lab.start(1).await;
        // The run is unchanged and its hypervisor reconnects. The manager has promoted the replica by itself.
        lab.serving(&disk, 1, run).await;
        guest.attach(lab.device(1, &disk, run));
        guest.wait_for_progress(50).await;
    }
    for _ in 0..3 {
        // The primary waits for this node's acknowledgements, and it stays a member throughout.
        let ver = disk.mirror(&lab.log.state()).ver;
        lab.kill(2).await;
        lab.start(2).await;
        guest.wait_for_progress(50).await;
        lab.in_sync(&disk).await;
        assert_eq!(disk.mirror(&lab.log.state()).ver, ver, "no replica was outdated");
    }
    compare(&lab, &disk, &mut guest, &lab.device(1, &disk, run), &[1, 2]).await;
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_primary_continues_degraded_and_resyncs_only_new_writes() {
    let mut rng = seeded_rng("away");
    let lab = Lab::new(2, prompt_outdating()).await;
    let disk = lab.add_disk(&[1, 2], 64).await;
    let (run, _) = lab.own_in_sync(&disk, 1).await;
    let device = lab.device(1, &disk, run);
    for mib in 32..64 {
        device.write(mib << 20, Bytes::from(vec![mib as u8; 1 << 20]), false).await.unwrap();
    }
    device.flush().await.unwrap();
    let mut guest = Guest::new(&mut rng);
    guest.attach(device.clone());
    guest.wait_for_progress(20).await;

    // The peer either shuts down cleanly or is killed.
    for cleanly in [true, false] {
        match cleanly {
            true => lab.stop(2).await,
            false => lab.kill(2).await,
        }
        lab.log.until("the peer is outdated", |state| disk.members(state) == 1).await;
        guest.wait_for_progress(50).await;
        guest.pause().await;
        let peer = lab.status(1, &disk).await.peers.remove(0);
        assert_eq!((peer.connection, peer.disk), (Connection::WFConnection, DiskState::Outdated));
        assert!(peer.out_of_sync > 0 && peer.out_of_sync < 16 << 20, "{} bytes", peer.out_of_sync);

        lab.start(2).await;
        lab.in_sync(&disk).await;
        // Allow for the writes that were in flight when it was lost.
        let copied = lab.status(2, &disk).await.counters.written;
        assert!(copied < peer.out_of_sync + (1 << 20), "{copied} bytes copied for {}", peer.out_of_sync);
        guest.verify(&device).await;
        assert_same(&lab.content(1, &disk), &lab.content(2, &disk), 0);
        assert!(lab.content(2, &disk)[63 << 20..].iter().all(|byte| *byte == 63));
        guest.resume(&mut rng);
        guest.wait_for_progress(50).await;
    }
    guest.pause().await;
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_boot_of_the_secondary_is_outdated_and_brought_in_sync_again() {
    let mut rng = seeded_rng("boot");
    let lab = Lab::new(2, prompt_outdating()).await;
    let (disk, run, mut guest) = start_busy_disk(&lab, &mut rng).await;
    lab.kill(2).await;
    lab.boot(2).await;
    let outdated = |state: &State| disk.mirror(state).replicas[&disk.replica(2)].left > Version { n: 1, v: 0 };
    lab.log.until("the rebooted replica is outdated", outdated).await;
    lab.in_sync(&disk).await;
    guest.wait_for_progress(50).await;
    compare(&lab, &disk, &mut guest, &lab.device(1, &disk, run), &[1, 2]).await;
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn planned_failovers_back_and_forth_under_load() {
    fail_over(12).await;
}

async fn fail_over(rounds: usize) {
    let mut rng = seeded_rng("failover");
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let (disk, mut run, mut guest) = start_busy_disk(&lab, &mut rng).await;
    let (mut primary, mut secondary) = (1, 2);
    for round in 0..rounds {
        guest.wait_for_progress(5).await;
        guest.pause().await;
        guest.detach();
        lab.disown(&disk, primary, run).await;
        (run, _) = lab.own(&disk, secondary).await;
        (primary, secondary) = (secondary, primary);
        let device = lab.device(primary, &disk, run);
        // The guest's own reads check only part of the disk.
        if round % 10 == 0 {
            guest.verify(&device).await;
        }
        guest.attach(device);
        guest.resume(&mut rng);
    }
    assert_eq!(disk.members(&lab.log.state()), 2);
    compare(&lab, &disk, &mut guest, &lab.device(primary, &disk, run), &[1, 2]).await;
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hypervisor_that_is_connected_does_not_notice_a_restart_of_the_daemon() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let (disk, run, export) = lab.served_disk().await;
    let json = format!(
        r#"json:{{"driver":"raw","file":{{"driver":"nbd","server":{{"type":"unix","path":"{}"}},"export":"{}","reconnect-delay":60}}}}"#,
        export.socket.display(),
        export.name
    );
    let mut qemu = tokio::process::Command::new("qemu-io")
        .arg(&json)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let (mut stdin, out) = (qemu.stdin.take().unwrap(), qemu.stdout.take().unwrap());
    let mut lines = BufReader::new(out).lines();
    let mut write = async |command: &str| {
        stdin.write_all(command.as_bytes()).await.unwrap();
        loop {
            let line = timeout(HANG_TIMEOUT, lines.next_line()).await.expect("qemu-io hangs").unwrap();
            let line = line.expect("qemu-io ended");
            assert!(!line.contains("failed") && !line.contains("error"), "{line}");
            if line.contains("wrote 65536/65536") {
                return;
            }
        }
    };
    write("write -P 1 0 64k\n").await;
    lab.kill(1).await;
    lab.start(1).await;
    write("write -P 2 64k 64k\n").await;
    lab.stop(1).await;
    lab.start(1).await;
    write("write -P 3 128k 64k\n").await;
    drop(stdin);
    assert!(timeout(HANG_TIMEOUT, qemu.wait()).await.expect("qemu-io hangs").unwrap().success());
    lab.serving(&disk, 1, run).await;
    for node in [1, 2] {
        let content = lab.content(node, &disk);
        for (number, piece) in content[..3 << 16].chunks(1 << 16).enumerate() {
            assert!(piece.iter().all(|byte| usize::from(*byte) == number + 1), "node {node}, piece {number}");
        }
    }
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_the_wrong_certificate_is_no_peer() {
    let lab = Lab::new(3, prompt_outdating()).await;
    let disk = lab.add_disk(&[1, 2], 16).await;
    lab.stop(2).await;

    // Node 3 runs at node 2's address with its files, and the primary rejects it.
    let imposter = identity(&lab.ca, lab.cluster, 3);
    lab.start_as(2, Arc::new(imposter)).await;
    let (run, _) = lab.own(&disk, 1).await;
    assert_eq!(disk.members(&lab.log.state()), 1, "it was outdated as unreachable");
    let device = lab.device(1, &disk, run);
    device.write(0, Bytes::from(vec![7; 4096]), true).await.unwrap();
    assert!(lab.content(2, &disk)[..4096].iter().all(|byte| *byte == 0));
    lab.stop(2).await;

    // Node 3, and a node of another cluster with node 1's number, both claim to be node 1's replica.
    lab.start(2).await;
    lab.in_sync(&disk).await;
    let other_ca = ClusterCa::generate("other").unwrap();
    for presented in [identity(&lab.ca, lab.cluster, 3), identity(&other_ca, lab.cluster, 1)] {
        let answer = timeout(HANG_TIMEOUT, lab.send_hello(&disk, 1, 2, &presented)).await.expect("it hangs");
        assert!(answer.is_none(), "{answer:?}");
    }
    // With node 1's certificate the same Hello is answered, so the certificate was the reason.
    let answer = timeout(HANG_TIMEOUT, lab.send_hello(&disk, 1, 2, &identity(&lab.ca, lab.cluster, 1))).await;
    assert!(matches!(answer.expect("it hangs"), Some(Frame::State(_))));
    // That Hello claimed a later link, so the real primary is refused until node 2 restarts.
    lab.kill(2).await;
    lab.start(2).await;
    device.write(4096, Bytes::from(vec![8; 4096]), true).await.unwrap();
    lab.in_sync(&disk).await;
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_replicas_through_random_restarts() {
    let mut rng = seeded_rng("restarts");
    let lab = Lab::new(3, Config { t_out_strict_ms: 150, t_flap_ms: 0, ..relaxed_timeouts() }).await;
    let disk = lab.add_disk(&[1, 2, 3], 16).await;
    let (mut run, _) = lab.own(&disk, 1).await;
    let mut primary = 1;
    let mut guest = Guest::new(&mut rng);
    guest.attach(lab.device(1, &disk, run));
    for step in 0..12 {
        guest.wait_for_progress(1 + rng.range(0, 40)).await;
        let node = 1 + rng.range(0, 3) as usize;
        let what = rng.range(0, 6);
        println!("step {step}: {what} on node {node}, served by {primary}");
        match what {
            0..3 => {
                lab.kill(node).await;
                if rng.range(0, 2) == 0 && node != primary {
                    lab.log.until("it is outdated", |state| !disk.mirror(state).is_member(disk.replica(node))).await;
                }
                lab.start(node).await;
            }
            3 => {
                lab.stop(node).await;
                lab.start(node).await;
            }
            4 if node != primary => {
                lab.kill(node).await;
                lab.boot(node).await;
            }
            _ => {
                guest.pause().await;
                guest.detach();
                lab.in_sync(&disk).await;
                lab.disown(&disk, primary, run).await;
                primary = node;
                (run, _) = lab.own(&disk, primary).await;
                guest.resume(&mut rng);
            }
        }
        lab.serving(&disk, primary, run).await;
        guest.attach(lab.device(primary, &disk, run));
    }
    lab.in_sync(&disk).await;
    compare(&lab, &disk, &mut guest, &lab.device(primary, &disk, run), &[1, 2, 3]).await;
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_peer_and_log_a_strict_primary_acknowledges_nothing() {
    let lab = Lab::new(2, prompt_outdating()).await;
    let (disk, run, _) = lab.served_disk().await;
    let device = lab.device(1, &disk, run);
    lab.cut_log(1, true);
    lab.kill(2).await;
    let write = tokio::spawn({
        let device = device.clone();
        async move { device.write(0, Bytes::from(vec![7; 4096]), false).await }
    });
    lab.unanswered(1, 3).await;
    assert!(!write.is_finished());
    assert!(lab.status(1, &disk).await.holding);
    lab.cut_log(1, false);
    write.await.unwrap().unwrap();
    assert_eq!(disk.members(&lab.log.state()), 1);
    lab.end().await;
}

mod long {
    #[tokio::test(flavor = "multi_thread")]
    async fn a_hundred_planned_failovers_under_load() {
        super::fail_over(100).await;
    }
}
