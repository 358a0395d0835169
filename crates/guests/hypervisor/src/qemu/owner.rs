//! Maps a process to its run. It reads the run directories, so it also covers the guests of a previous daemon.

use std::fs::File;
use std::io;
use std::path::Path;

use nix::fcntl::{Flock, FlockArg};
use vm_handle::ProcessId;

use super::rundir::RunDir;

/// Locks the directory of the runs. The daemon holds a shared lock from spawning a QEMU until its PID file is written,
/// and the disk process waits for that.
pub(super) fn lock_runs(run_dir: &Path, how: FlockArg) -> io::Result<Flock<File>> {
    Flock::lock(File::open(run_dir)?, how).map_err(|(_, error)| error.into())
}

/// Returns the run in `run_dir` whose QEMU or firmware helper has this PID now. A process that has reused the PID of an
/// exited one belongs to no run. Blocks.
pub fn run_of_process(run_dir: &Path, pid: i32) -> Option<String> {
    let process = ProcessId::of(pid).ok()?;
    let find = || {
        let is_its = |dir: &RunDir| {
            dir.read_process().is_ok_and(|found| found.as_ref() == Some(&process))
                || super::firmware::process_of(dir).as_ref() == Some(&process)
        };
        let dir = RunDir::all(run_dir).ok()?.into_iter().find(is_its)?;
        Some(dir.path().file_name()?.to_str()?.to_owned())
    };
    find().or_else(|| {
        // QEMU may connect to its disks before its pid is written.
        drop(lock_runs(run_dir, FlockArg::LockExclusive));
        find()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn me() -> ProcessId {
        ProcessId::of(std::process::id() as i32).unwrap()
    }

    fn note(run_dir: &Path, run: &str, process: &ProcessId) {
        let dir = RunDir::of(run_dir, run);
        dir.create().unwrap();
        dir.write_process(process).unwrap();
    }

    #[test]
    fn a_reused_pid_does_not_inherit_a_run() {
        let runs = tempfile::tempdir().unwrap();
        note(runs.path(), "run-1", &ProcessId { start_time: me().start_time - 1, ..me() });
        RunDir::of(runs.path(), "run-2").create().unwrap();
        assert_eq!(run_of_process(runs.path(), me().pid), None);
        note(runs.path(), "run-3", &me());
        assert_eq!(run_of_process(runs.path(), me().pid).as_deref(), Some("run-3"));
    }

    #[test]
    fn a_process_whose_pid_is_being_written_is_waited_for() {
        let runs = tempfile::tempdir().unwrap();
        std::thread::scope(|scope| {
            let launching = lock_runs(runs.path(), FlockArg::LockShared).unwrap();
            let asking = scope.spawn(|| run_of_process(runs.path(), me().pid));
            let is_ours = |line: &str| line.contains("-> FLOCK") && line.contains(&format!(" {} ", me().pid));
            let waits = || std::fs::read_to_string("/proc/locks").unwrap().lines().any(is_ours);
            while !asking.is_finished() && !waits() {
                std::thread::yield_now();
            }
            note(runs.path(), "run-1", &me());
            drop(launching);
            assert_eq!(asking.join().unwrap().as_deref(), Some("run-1"));
        });
    }
}
