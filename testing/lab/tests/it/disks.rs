//! Disk fault injection: unsynced writes lost on power failure, and other faults.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::Duration;

use lab::{Config, DiskFault, DiskFaults, Error, Lab};
use nix::fcntl::{FallocateFlags, fallocate};
use nix::unistd::{Whence, lseek};

use crate::support::*;

const PAGE_SIZE: usize = 4096;

fn with_disks() -> TestLab {
    up(Config { nodes: 1, faulty_disks: true, ..config() })
}

/// Returns the state directory as the node sees it, so that access goes through its fault-injecting disk.
fn disk(lab: &TestLab) -> PathBuf {
    format!("/proc/{}/root/var/lib/cardume", lab.node("node01").unwrap().pid().unwrap()).into()
}

#[test]
fn a_node_loses_with_its_power_what_it_had_not_synced() {
    let lab = with_disks();
    let dir = disk(&lab);
    let kept = "synced ".repeat(1000);
    let mut log = File::create(dir.join("log")).unwrap();
    log.write_all(kept.as_bytes()).unwrap();
    log.sync_data().unwrap();
    log.write_all(b"and more").unwrap();
    log.write_all_at(b"changed", 4000).unwrap();
    fs::create_dir(dir.join("dir")).unwrap();
    fs::write(dir.join("dir/new"), "never synced").unwrap();
    fs::write(dir.join("replaced"), "old").unwrap();
    File::open(dir.join("replaced")).unwrap().sync_all().unwrap();
    fs::write(dir.join("replaced"), "newer").unwrap();
    let mut durable = OpenOptions::new().write(true).create(true).custom_flags(libc::O_DSYNC).open(dir.join("durable"));
    durable.as_mut().unwrap().write_all(b"at once").unwrap();
    assert_eq!(fs::read(dir.join("replaced")).unwrap(), b"newer");
    drop((log, durable));

    lab.kill("node01").unwrap();
    lab.start("node01").unwrap();
    let read = |name: &str| fs::read_to_string(disk(&lab).join(name)).unwrap();
    assert!(read("log") == kept);
    assert_eq!((read("dir/new"), read("replaced"), read("durable")), ("".into(), "old".into(), "at once".into()));

    // A clean shutdown keeps unsynced writes.
    fs::write(disk(&lab).join("log"), "not synced").unwrap();
    lab.stop("node01").unwrap();
    lab.start("node01").unwrap();
    assert_eq!(read("log"), "not synced");
}

#[test]
fn a_disk_that_was_writing_is_torn_at_its_sectors() {
    let lab = with_disks();
    for (name, sector) in [("replica.data", PAGE_SIZE), ("replica.meta", 512)] {
        let file = File::create(disk(&lab).join(name)).unwrap();
        file.write_all_at(&[1; 64 * PAGE_SIZE], 0).unwrap();
        file.sync_all().unwrap();
        file.write_all_at(&[2; 64 * PAGE_SIZE], 0).unwrap();
        drop(file);
        lab.kill_torn("node01", 7).unwrap();
        lab.start("node01").unwrap();
        let torn = fs::read(disk(&lab).join(name)).unwrap();
        let sectors: Vec<u8> = torn.chunks(sector).map(|sector| sector[0]).collect();
        assert!(torn.chunks(sector).all(|sector| sector.iter().all(|byte| *byte == sector[0])), "{name}");
        assert!(sectors.contains(&1) && sectors.contains(&2), "{name}: {sectors:?}");
        if sector < PAGE_SIZE {
            assert!(torn.chunks(PAGE_SIZE).any(|page| page.iter().any(|byte| *byte != page[0])), "{name}: {sectors:?}");
        }
    }
}

#[test]
fn a_disk_does_what_replicas_and_the_log_need() {
    let lab = with_disks();
    let (dir, real) = (disk(&lab), lab.node("node01").unwrap().state_dir());
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true).custom_flags(libc::O_DIRECT).mode(0o600);
    let file = options.open(dir.join("a")).unwrap();
    assert_eq!(options.open(dir.join("a")).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    file.set_len(64 * PAGE_SIZE as u64).unwrap();
    // Allocate two pages, to get one that is aligned for direct I/O.
    let buffer = vec![7; 2 * PAGE_SIZE];
    let start = buffer.as_ptr().align_offset(PAGE_SIZE);
    file.write_all_at(&buffer[start..start + PAGE_SIZE], 8 * PAGE_SIZE as u64).unwrap();
    assert_eq!(fs::read(real.join("a")).unwrap()[8 * PAGE_SIZE..9 * PAGE_SIZE], buffer[..PAGE_SIZE]);

    // Data and holes.
    let seek = |from: usize, whence| lseek(&file, (from * PAGE_SIZE) as i64, whence).map(|at| at as usize / PAGE_SIZE);
    assert_eq!((seek(0, Whence::SeekData), seek(8, Whence::SeekHole)), (Ok(8), Ok(9)));
    let allocate = |mode, from: usize, pages: usize| {
        fallocate(&file, mode, (from * PAGE_SIZE) as i64, (pages * PAGE_SIZE) as i64).unwrap();
    };
    let keep_size = FallocateFlags::FALLOC_FL_KEEP_SIZE;
    allocate(FallocateFlags::FALLOC_FL_PUNCH_HOLE | keep_size, 8, 1);
    assert_eq!(seek(0, Whence::SeekData), Err(nix::errno::Errno::ENXIO));
    allocate(FallocateFlags::FALLOC_FL_ZERO_RANGE | keep_size, 10, 2);
    allocate(FallocateFlags::empty(), 60, 6);
    assert_eq!((seek(0, Whence::SeekData), seek(10, Whence::SeekHole)), (Ok(10), Ok(12)));
    assert_eq!(file.metadata().unwrap().len(), 66 * PAGE_SIZE as u64);
    assert!(fs::read(real.join("a")).unwrap().iter().all(|byte| *byte == 0));

    // Locks, names, space.
    file.try_lock().unwrap();
    assert!(File::open(dir.join("a")).unwrap().try_lock().is_err());
    drop(file);
    fs::hard_link(dir.join("a"), dir.join("b")).unwrap();
    assert_eq!(fs::hard_link(dir.join("a"), dir.join("b")).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    fs::rename(dir.join("b"), dir.join("c")).unwrap();
    fs::create_dir(dir.join("many")).unwrap();
    for number in 0..1000 {
        File::create(dir.join(format!("many/a-file-with-a-long-name-{number}"))).unwrap();
    }
    assert_eq!(fs::read_dir(dir.join("many")).unwrap().count(), 1000);
    fs::remove_dir_all(dir.join("many")).unwrap();
    let mut names: Vec<_> = fs::read_dir(&real).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["a", "c"]);
    assert!(nix::sys::statvfs::statvfs(&dir).unwrap().blocks_available() > 0);
}

#[test]
fn disk_faults_are_injected_and_cleared() {
    let lab = with_disks();
    let open =
        |name| OpenOptions::new().read(true).write(true).create(true).truncate(false).open(disk(&lab).join(name));
    let (log, replica) = (open("log").unwrap(), open("replica.data").unwrap());
    let errno = |result: io::Result<()>| result.err().and_then(|error| error.raw_os_error());
    let tried = |file: &File| {
        let read = file.read_at(&mut [0; 3], 0).map(drop);
        [read, file.write_all_at(b"abc", 0), file.sync_data()].map(errno)
    };
    assert_eq!(tried(&log), [None; 3]);
    let (good, fails) = (DiskFaults::default(), Some(DiskFault::Fails));
    let eio = Some(libc::EIO);
    for (faults, expected) in [
        (DiskFaults { read: fails, ..good }, [eio, None, None]),
        (DiskFaults { write: fails, ..good }, [None, eio, None]),
        (DiskFaults { sync: fails, ..good }, [None, None, eio]),
        (good, [None; 3]),
    ] {
        lab.set_disk("node01", faults).unwrap();
        assert_eq!(tried(&log), expected, "{faults:?}");
        lab.set_disk("node01", DiskFaults { only_replicas: true, ..faults }).unwrap();
        assert_eq!((tried(&log), tried(&replica)), ([None; 3], expected), "{faults:?}");
    }

    // Allocated ranges can still be written on a full disk.
    lab.set_disk("node01", DiskFaults { full: true, ..good }).unwrap();
    assert_eq!(errno(log.write_all_at(b"def", 0)), None);
    assert_eq!(errno(log.write_all_at(b"def", PAGE_SIZE as u64)), Some(libc::ENOSPC));
    assert_eq!(nix::sys::statvfs::statvfs(&disk(&lab)).unwrap().blocks_available(), 0);
    drop((log, replica));

    // The fault persists across a restart.
    lab.kill("node01").unwrap();
    lab.start("node01").unwrap();
    assert_eq!(errno(fs::write(disk(&lab).join("more"), "ghi")), Some(libc::ENOSPC));
    lab.set_disk("node01", good).unwrap();
    fs::write(disk(&lab).join("more"), "ghi").unwrap();
}

#[test]
fn a_lab_without_such_disks_says_how_to_get_them() {
    let lab = up(config());
    for error in [lab.set_disk("node01", DiskFaults::default()), lab.kill_torn("node01", 1)].map(Result::unwrap_err) {
        assert!(matches!(error, Error::NoFaultyDisks) && error.to_string().contains("--faulty-disks"), "{error}");
    }
    assert!(lab.node("node01").unwrap().exec(["true"]).unwrap().status.success());
}

mod alone {
    use super::*;

    #[test]
    fn a_hung_disk_blocks_neither_a_node_kill_nor_the_teardown() {
        let lock = exclusive();
        let before = HostState::now(&lock);
        let lab = Lab::up(Config { nodes: 1, faulty_disks: true, ..config_in(&lock) }).unwrap();
        let node = lab.node("node01").unwrap();
        let hang = |name: &str| {
            let faults =
                DiskFaults { write: Some(DiskFault::Slow(Duration::from_secs(100_000))), ..DiskFaults::default() };
            lab.set_disk("node01", faults).unwrap();
            let mut writing = node.command(["sh", "-c", &format!("echo x >/var/lib/cardume/{name}")]).spawn().unwrap();
            eventually("it writes", || node.state_dir().join(name).exists());
            assert!(!writing.has_exited());
            writing
        };
        // Clearing the fault releases a blocked write immediately.
        let writing = hang("a");
        lab.set_disk("node01", DiskFaults::default()).unwrap();
        assert!(writing.finish(Duration::from_secs(30)).unwrap().status.success());

        let writing = hang("b");
        lab.kill("node01").unwrap();
        drop(writing);
        lab.start("node01").unwrap();
        let writing = hang("c");
        drop(lab);
        drop(writing);
        assert_eq!(HostState::now(&lock), before);
    }
}
