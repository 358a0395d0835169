//! Tests of the QEMU driver with a real QEMU and a guest that fits in a boot sector (`boot_sector.s`).
//!
//! They need root, because QEMU runs as another user.
#![allow(clippy::unwrap_used, clippy::expect_used)] // Clippy does not recognize test helpers as tests.

mod adoption;
mod capture;
mod lab;
mod migration;
mod power_off;
mod sleep;
mod trial;
mod usage;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hypervisor::{
    Aio, DiskSource, DiskSpec, EventKind, Hypervisor, LiveState, MachineSpec, NicModel, NicPort, NicSpec, Qemu,
    QemuConfig, RebootBehavior, Running, Shutdown, StopReason,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use lab::{
    Counter, HANG_TIMEOUT, Lab, NOBODY, exists, next_event, pid, process, status, stop_reason, tap, with_timeout,
};

#[tokio::test]
async fn a_start_that_hangs_is_aborted_by_destroy() {
    let lab = Lab::new();
    let driver = Qemu::new(lab.config());
    let pipe = lab.disk().with_file_name("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IROTH).unwrap();
    let spec = MachineSpec { extra_args: vec!["-readconfig".into(), pipe.display().to_string()], ..lab.spec() };
    // The start is polled first, so it claims the run.
    let (started, destroyed) = tokio::join!(biased; driver.start(&spec), driver.destroy("run-1"));
    destroyed.unwrap();
    let error = started.unwrap_err().to_string();
    assert!(error.contains("SIGKILL"), "{error}");
    assert_eq!(driver.list().await, []);
    with_timeout("another start", driver.start(&lab.spec())).await.unwrap();
    driver.destroy("run-1").await.unwrap();
}

#[tokio::test]
async fn runs_with_files_in_their_extra_arguments_have_their_own_uid() {
    use std::os::unix::fs::{MetadataExt as _, chown};

    let lab = Lab::new();
    let files = tempfile::tempdir_in("/var/tmp").unwrap();
    chown(files.path(), Some(NOBODY), Some(NOBODY)).unwrap();
    let (log, socket) = (files.path().join("log"), files.path().join("socket"));
    let mut spec = lab.spec();
    spec.qemu.user = hypervisor::QemuUser::Auto;
    spec.extra_args = vec![
        "-chardev".into(),
        format!("file,id=extra-log,path={}", log.display()),
        "-chardev".into(),
        format!("socket,id=extra-socket,path={},server=on,wait=off", socket.display()),
    ];
    // The second run finds what the first has created.
    for run in ["run-1", "run-2"] {
        spec.run = run.into();
        let (driver, running) = lab.start(&spec).await;
        let uid: u32 = status(pid(&running), "Uid").split_whitespace().next().unwrap().parse().unwrap();
        assert!(uid >= 1_900_000_000, "{uid}");
        assert_eq!([&log, &socket].map(|path| fs::metadata(path).unwrap().uid()), [NOBODY; 2]);
        driver.destroy(run).await.unwrap();
    }
}

#[tokio::test]
async fn a_guest_starts_paused_runs_pauses_and_is_destroyed() {
    let lab = Lab::new();
    let driver = Qemu::new(lab.config());
    let mut events = driver.events();
    assert_eq!(driver.verify().await, Vec::<String>::new());

    let running = with_timeout("the start", driver.start(&lab.spec())).await.unwrap();
    assert_eq!(next_event(&mut events).await, EventKind::Started);
    assert_eq!((running.state, running.memory_mib, running.vcpus), (LiveState::Paused, 32, 1));
    assert!(running.machine.starts_with("pc-i440fx-"), "{}", running.machine);
    let again = driver.start(&lab.spec()).await.unwrap();
    assert_eq!(again, running, "a second start of the same run finds it");
    let other = driver.start(&MachineSpec { run: "run-2".into(), ..lab.spec() }).await.unwrap_err();
    assert!(other.to_string().contains("vm1 already runs"), "{other}");

    let (mut one, mut two) = (Counter::attach(&driver, "run-1").await, Counter::attach(&driver, "run-1").await);
    driver.resume("run-1").await.unwrap();
    assert_eq!(next_event(&mut events).await, EventKind::Resumed);
    assert_eq!(driver.list().await[0].state, LiveState::Running);
    assert_eq!(one.next().await, Some(0), "nothing ran before it was resumed");
    assert_eq!(two.next().await, Some(0), "both consoles see all of it");
    one.passes(5).await;
    two.passes(5).await;

    driver.pause("run-1").await.unwrap();
    assert_eq!(next_event(&mut events).await, EventKind::Paused);
    assert_eq!(driver.list().await[0].state, LiveState::Paused);
    // All output from before the pause is in the log by now, and a second pause adds none.
    let log = lab.config().log_dir.join("vm1.console");
    let before = fs::read(&log).unwrap();
    driver.pause("run-1").await.unwrap();
    assert_eq!(fs::read(&log).unwrap(), before);
    driver.resume("run-1").await.unwrap();
    assert_eq!(next_event(&mut events).await, EventKind::Resumed);

    let mut late = Counter::attach(&driver, "run-1").await;
    assert_eq!(late.next().await, Some(0), "a late client sees the earlier output");
    late.passes(20).await;

    driver.destroy("run-1").await.unwrap();
    assert!(!exists(pid(&running)), "the process is gone when destroy returns");
    assert_eq!(stop_reason(&mut events).await, StopReason::Killed);
    assert!(driver.list().await.is_empty());
    assert!(!lab.config().run_dir.join("run-1").exists());
    driver.destroy("run-1").await.unwrap();
    assert!(driver.resume("run-1").await.is_err());
    while late.next().await.is_some() {}
}

#[tokio::test]
async fn qemu_is_unprivileged_and_sandboxed_and_has_only_its_own_descriptors() {
    let lab = Lab::new();
    // Simulate a descriptor that a library left inheritable.
    let leaked = File::open("/etc/passwd").unwrap();
    nix::fcntl::fcntl(&leaked, nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::empty())).unwrap();
    let (driver, running) = lab.start(&lab.spec()).await;
    let pid = pid(&running);
    let nobody = vec![NOBODY.to_string(); 4].join("\t");
    assert_eq!(status(pid, "Uid"), nobody);
    assert_eq!(status(pid, "Gid"), nobody);
    assert_eq!(status(pid, "CapEff"), "0000000000000000");
    assert_eq!(status(pid, "Seccomp"), "2");
    let session = nix::unistd::getsid(Some(Pid::from_raw(pid))).unwrap();
    assert_eq!(session.as_raw(), pid, "a session of its own");
    for fd in fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten() {
        let target = fs::read_link(fd.path()).unwrap();
        assert_ne!(target, PathBuf::from("/etc/passwd"));
    }
    driver.destroy("run-1").await.unwrap();
}

#[tokio::test]
async fn a_guest_outlives_its_daemon_and_is_adopted() {
    let lab = Lab::new();
    let (first, running) = lab.start(&lab.spec()).await;
    first.resume("run-1").await.unwrap();
    let seen = Counter::attach(&first, "run-1").await.passes(3).await;
    drop(first);

    let second = Qemu::new(lab.config());
    let mut events = second.events();
    let adopted = with_timeout("adoption", second.adopt()).await.unwrap();
    assert!(adopted.gone.is_empty());
    let want = Running { state: LiveState::Running, ..running.clone() };
    assert_eq!(adopted.running, [want]);
    assert_eq!(second.list().await, adopted.running);
    assert_eq!(next_event(&mut events).await, EventKind::Started);
    let mut counter = Counter::attach(&second, "run-1").await;
    assert!(counter.next().await.unwrap() <= seen, "the console remembers what was before");
    counter.passes(seen + 5).await;
    // The adopted guest accepts commands and console input.
    second.pause("run-1").await.unwrap();
    second.resume("run-1").await.unwrap();
    counter.console.write_all(b"q").await.unwrap();
    assert_eq!(stop_reason(&mut events).await, StopReason::GuestShutdown);
    assert!(second.list().await.is_empty());
}

#[tokio::test]
async fn a_guest_that_was_stopped_by_a_signal_is_adopted_too() {
    let lab = Lab::new();
    let (first, running) = lab.start(&lab.spec()).await;
    first.resume("run-1").await.unwrap();
    kill(Pid::from_raw(pid(&running)), Signal::SIGSTOP).unwrap();
    // The signal takes a moment.
    with_timeout("the stop", async {
        while !process(&running).is_stopped() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    drop(first);

    let second = Qemu::new(lab.config());
    let begun = Instant::now();
    let adopted = with_timeout("adoption", second.adopt()).await.unwrap();
    assert_eq!(adopted.running.len(), 1);
    // Adoption does not wait for it: that would take 3 s, which may exceed a lease.
    assert!(begun.elapsed() < Duration::from_secs(3), "{:?}", begun.elapsed());
    let mut counter = Counter::attach(&second, "run-1").await;
    kill(Pid::from_raw(pid(&running)), Signal::SIGCONT).unwrap();
    counter.passes(3).await;
    // QEMU answers the pending state query before this command.
    second.resume("run-1").await.unwrap();
    assert_eq!(second.list().await[0].state, LiveState::Running);
    second.destroy("run-1").await.unwrap();
}

#[tokio::test]
async fn what_ended_unwatched_is_reported_gone_and_cleared_away() {
    let lab = Lab::new();
    let (first, running) = lab.start(&lab.spec()).await;
    let pidfd = process(&running).open().unwrap().unwrap();
    let dir = lab.config().run_dir.join("run-1");
    drop(first);
    // A start interrupted before the PID was recorded, whose QEMU has exited.
    pidfd.signal(Signal::SIGKILL).unwrap();
    with_timeout("QEMU's end", pidfd.exited()).await.unwrap();
    fs::remove_file(dir.join("pid")).unwrap();
    // A run whose PID has been reused.
    let stale = lab.config().run_dir.join("run-0");
    fs::create_dir(&stale).unwrap();
    let record = fs::read_to_string(dir.join("spec.json")).unwrap().replace("run-1", "run-0");
    fs::write(stale.join("spec.json"), record).unwrap();
    fs::write(stale.join("pid"), format!("{} 1 {}\n", std::process::id(), process(&running).boot_id)).unwrap();

    let second = Qemu::new(lab.config());
    let adopted = with_timeout("adoption", second.adopt()).await.unwrap();
    assert!(adopted.running.is_empty());
    let gone: Vec<_> = adopted.gone.iter().map(|gone| gone.run.as_str()).collect();
    assert_eq!(gone, ["run-0", "run-1"]);
    assert!(!stale.exists() && !dir.exists());
    assert_eq!(second.verify().await, Vec::<String>::new());
}

#[tokio::test]
async fn a_corrupt_record_without_a_process_is_cleared_away() {
    let lab = Lab::new();
    let broken = lab.config().run_dir.join("run-9");
    fs::create_dir_all(&broken).unwrap();
    fs::write(broken.join("spec.json"), "{").unwrap();
    let driver = Qemu::new(lab.config());
    assert!(driver.adopt().await.unwrap().running.is_empty());
    assert!(!broken.exists());
    with_timeout("the start", driver.start(&lab.spec())).await.unwrap();
    driver.destroy("run-1").await.unwrap();
}

#[tokio::test]
async fn a_crash_is_an_event() {
    let lab = Lab::new();
    let (driver, running) = lab.start(&lab.spec()).await;
    let mut events = driver.events();
    kill(Pid::from_raw(pid(&running)), Signal::SIGKILL).unwrap();
    let reason = stop_reason(&mut events).await;
    assert_eq!(reason, StopReason::Crashed { how: "QEMU died of SIGKILL".into() });
    assert!(driver.list().await.is_empty());
    // The instance can be started again, under a new run.
    let second = MachineSpec { run: "run-2".into(), ..lab.spec() };
    with_timeout("the start", driver.start(&second)).await.unwrap();
    driver.destroy("run-2").await.unwrap();
}

#[tokio::test]
async fn the_power_button_stops_a_running_guest_and_times_out_on_a_paused_one() {
    let lab = Lab::new();
    let (driver, _) = lab.start(&lab.spec()).await;
    let mut events = driver.events();
    let deaf = driver.shutdown("run-1", Duration::from_millis(50)).await.unwrap();
    assert_eq!(deaf, Shutdown::TimedOut, "a paused guest can't react");
    driver.resume("run-1").await.unwrap();
    Counter::attach(&driver, "run-1").await.passes(0).await;
    assert_eq!(driver.shutdown("run-1", HANG_TIMEOUT).await.unwrap(), Shutdown::Clean);
    assert_eq!(stop_reason(&mut events).await, StopReason::GuestShutdown);
}

#[tokio::test]
async fn a_reboot_resets_or_ends_as_the_instance_says() {
    let lab = Lab::new();
    let (driver, _) = lab.start(&lab.spec()).await;
    let mut events = driver.events();
    driver.resume("run-1").await.unwrap();
    let mut counter = Counter::attach(&driver, "run-1").await;
    counter.passes(2).await;
    driver.reset("run-1").await.unwrap();
    while counter.next().await.unwrap() != 0 {}
    counter.console.write_all(b"r").await.unwrap();
    while counter.next().await.unwrap() != 0 {}
    driver.destroy("run-1").await.unwrap();
    let mut kinds = Vec::new();
    while kinds.last() != Some(&EventKind::Stopped(StopReason::Killed)) {
        kinds.push(next_event(&mut events).await);
    }
    let resets = kinds.iter().filter_map(|kind| match kind {
        EventKind::Reset { by_guest } => Some(*by_guest),
        _ => None,
    });
    let resets: Vec<bool> = resets.collect();
    // The firmware may add resets of its own to the guest's.
    assert!(resets.len() >= 2 && !resets[0] && resets[1..].iter().all(|by_guest| *by_guest), "{kinds:?}");

    let exits = MachineSpec { reboot: RebootBehavior::Exit, ..lab.spec() };
    with_timeout("the start", driver.start(&exits)).await.unwrap();
    driver.resume("run-1").await.unwrap();
    let mut counter = Counter::attach(&driver, "run-1").await;
    counter.passes(2).await;
    counter.console.write_all(b"r").await.unwrap();
    assert_eq!(stop_reason(&mut events).await, StopReason::GuestReset);
}

#[tokio::test]
async fn a_failed_start_quotes_qemu_and_leaves_nothing() {
    let lab = Lab::new();
    let driver = Qemu::new(lab.config());
    let spec = MachineSpec { machine: Some("pc-of-tomorrow".into()), ..lab.spec() };
    let message = with_timeout("the refusal", driver.start(&spec)).await.unwrap_err().to_string();
    assert!(message.contains("vm1 did not start") && message.contains("unsupported machine type"), "{message}");
    assert!(!lab.config().run_dir.join("run-1").exists());

    let mut spec = lab.spec();
    let none = DiskSource::File { path: lab.dir.path().join("none"), direct: true, aio: Aio::Threads };
    spec.disks[0].source = none;
    let message = with_timeout("the refusal", driver.start(&spec)).await.unwrap_err().to_string();
    assert!(message.contains("open disk0 of instance vm1"), "{message}");
    assert!(!lab.config().run_dir.join("run-1").exists());
    assert!(driver.list().await.is_empty());

    let binary = PathBuf::from("/nonexistent/qemu-system-x86_64");
    let driver = Qemu::new(QemuConfig { binary, ..lab.config() });
    let message = driver.start(&lab.spec()).await.unwrap_err().to_string();
    assert!(message.contains("install the package qemu-system-x86"), "{message}");
    assert!(driver.verify().await[0].contains("qemu-system-x86"));
}

#[tokio::test]
async fn a_guest_boots_over_nbd_with_a_nic_and_a_read_only_disk() {
    let lab = Lab::new();
    let (_server, nbd) = lab.serve_disk();
    let second = lab.dir.path().join("disk1.raw");
    File::create(&second).unwrap().set_len(1 << 20).unwrap();
    let file = DiskSource::File { path: second, direct: false, aio: Aio::Threads };
    let spec = MachineSpec {
        disks: vec![
            DiskSpec { id: "disk0".into(), slot: 0, source: nbd, read_only: false, labels: Default::default() },
            DiskSpec { id: "disk1".into(), slot: 1, source: file, read_only: true, labels: Default::default() },
        ],
        nics: vec![NicSpec {
            id: "nic0".into(),
            slot: 0,
            mtu: None,
            mac: "aa:00:00:fa:3a:3f".into(),
            port: NicPort::Tap(Arc::new([tap()])),
            model: NicModel::Virtio,
        }],
        uuid: Some("9f9c4b0e-3a55-4bd5-8a3c-0b0f7c2b4d11".into()),
        ..lab.spec()
    };
    let (driver, _) = lab.start(&spec).await;
    driver.resume("run-1").await.unwrap();
    Counter::attach(&driver, "run-1").await.passes(2).await;
    driver.destroy("run-1").await.unwrap();
}

#[tokio::test]
async fn a_guest_is_shown_that_its_disks_have_grown_while_it_runs() {
    let lab = Lab::new();
    let (server, nbd) = lab.serve_disk();
    let mut servers = vec![server];
    let second = lab.dir.path().join("disk1.raw");
    let size = |path: &Path, mib: u64| {
        File::options().write(true).create(true).truncate(false).open(path).unwrap().set_len(mib << 20).unwrap()
    };
    size(&second, 1);
    let file = DiskSource::File { path: second.clone(), direct: true, aio: Aio::Threads };
    let disk = |slot, source| DiskSpec {
        id: format!("disk{slot}"),
        slot,
        source,
        read_only: false,
        labels: Default::default(),
    };
    let spec = MachineSpec { disks: vec![disk(0, nbd), disk(1, file.clone())], ..lab.spec() };
    let (driver, _) = lab.start(&spec).await;
    driver.resume("run-1").await.unwrap();
    let mut counter = Counter::attach(&driver, "run-1").await;
    let count = counter.passes(2).await;
    for mib in [2, 3] {
        size(&lab.disk(), mib);
        size(&second, mib);
        // qemu-nbd serves only the size that the disk had when it started.
        let (server, nbd) = lab.serve_disk_at(&format!("nbd{mib}.sock"));
        servers.push(server);
        for disk in [disk(0, nbd), disk(1, file.clone())] {
            // A resize can be repeated after a lost reply.
            for _ in 0..2 {
                with_timeout("the new size", driver.resize_disk("run-1", &disk, mib << 20)).await.unwrap();
            }
        }
        assert_eq!(disk_sizes(&lab).await, [mib << 20; 2]);
    }
    counter.passes(count).await;
    driver.destroy("run-1").await.unwrap();
}

/// Returns the sizes of the guest's block devices in bytes.
async fn disk_sizes(lab: &Lab) -> Vec<u64> {
    let path = lab.config().run_dir.join("run-1").join("qmp2.sock");
    let mut stream = BufReader::new(tokio::net::UnixStream::connect(path).await.unwrap());
    for command in ["qmp_capabilities", "query-block"] {
        stream.write_all(format!("{{\"execute\": \"{command}\", \"id\": \"{command}\"}}").as_bytes()).await.unwrap();
    }
    loop {
        let mut line = String::new();
        with_timeout("an answer", stream.read_line(&mut line)).await.unwrap();
        let answer: serde_json::Value = serde_json::from_str(&line).unwrap();
        if answer["id"] == "query-block" {
            let devices = answer["return"].as_array().unwrap().iter();
            return devices.map(|device| device["inserted"]["image"]["virtual-size"].as_u64().unwrap()).collect();
        }
    }
}

#[tokio::test]
async fn a_second_qmp_socket_is_free_for_others() {
    let lab = Lab::new();
    let (driver, _) = lab.start(&lab.spec()).await;
    let path = lab.config().run_dir.join("run-1").join("qmp2.sock");
    let mut stream = tokio::net::UnixStream::connect(path).await.unwrap();
    let mut greeting = [0; 6];
    with_timeout("a greeting", stream.read_exact(&mut greeting)).await.unwrap();
    assert_eq!(&greeting, b"{\"QMP\"");
    driver.destroy("run-1").await.unwrap();
}

#[tokio::test]
async fn the_node_reports_its_resources() {
    let lab = Lab::new();
    // Without a cached accelerator.
    let driver = Qemu::new(QemuConfig { run_dir: lab.dir.path().join("empty"), ..lab.config() });
    let info = driver.node_info().await.unwrap();
    assert!(info.memory_total_mib > info.memory_free_mib && info.cpus > 0);
    assert!(!info.accelerator.why.is_empty());
    let version = driver.version().await.unwrap();
    assert!(version.starts_with(|c: char| c.is_ascii_digit()), "{version}");
}
