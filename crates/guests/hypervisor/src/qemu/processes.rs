//! Finds this driver's QEMU processes without their run directories, whose files a clean-up script may have deleted.
//!
//! Each QEMU holds the socket of its monitor for as long as it lives. The kernel lists that socket under the path that
//! it was bound to, also after the file is gone, and the path names the run. The command line has the rest.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use vm_handle::ProcessId;

use super::QemuConfig;
use super::rundir::{QMP, Record};
use crate::error::{Error, Result};
use crate::machine::is_name;

/// The flag of a listening socket in `/proc/net/unix`.
const LISTENING: &str = "00010000";

/// Returns the QEMUs of the wanted runs, each with what its command line tells. Blocks.
pub(super) fn find(config: &QemuConfig, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<(Record, ProcessId)>> {
    let search = || -> io::Result<_> {
        let mut runs = monitors(&String::from_utf8_lossy(&fs::read("/proc/net/unix")?), &config.run_dir);
        // After the listing, so that a run which is starting now is not taken for an unknown one.
        runs.retain(|_, run| is_wanted(run));
        let mut found = Vec::new();
        if runs.is_empty() {
            return Ok(found);
        }
        for entry in fs::read_dir("/proc")? {
            let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            match examine(pid, config.gid, &runs) {
                Err(error) if error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(libc::ESRCH) => {}
                outcome => found.extend(outcome?),
            }
        }
        Ok(found)
    };
    search().map_err(Error::io("look for the processes of guests"))
}

/// Returns the run of each listening monitor in `run_dir`, by what a descriptor of that socket links to.
fn monitors(sockets: &str, run_dir: &Path) -> BTreeMap<PathBuf, String> {
    let parse = |line: &str| {
        let (columns, path) = line.split_at(line.find('/')?);
        let [_, _, _, LISTENING, _, _, inode] = Vec::from_iter(columns.split_whitespace())[..] else { return None };
        let run = Path::new(path).strip_prefix(run_dir).ok()?.to_str()?.strip_suffix(QMP)?.strip_suffix('/')?;
        is_name(run).then(|| (format!("socket:[{inode}]").into(), run.to_owned()))
    };
    sockets.lines().filter_map(parse).collect()
}

/// Returns `None` unless the process is the QEMU of one of these runs.
fn examine(pid: i32, gid: u32, runs: &BTreeMap<PathBuf, String>) -> io::Result<Option<(Record, ProcessId)>> {
    let dir = PathBuf::from(format!("/proc/{pid}"));
    // Any user could imitate the path and the arguments, but not the group.
    if dir.metadata()?.gid() != gid {
        return Ok(None);
    }
    let process = ProcessId::of(pid)?;
    let mut targets = fs::read_dir(dir.join("fd"))?.filter_map(|entry| entry.ok()?.path().read_link().ok());
    let Some(run) = targets.find_map(|target| runs.get(&target)) else { return Ok(None) };
    let line = fs::read(dir.join("cmdline"))?;
    let arguments = String::from_utf8_lossy(&line).split_terminator('\0').skip(1).map(str::to_owned).collect();
    Ok(record_of(run, arguments).map(|record| (record, process)))
}

/// Reverses what [`super::command::arguments`] does with the record's fields.
fn record_of(run: &str, arguments: Vec<String>) -> Option<Record> {
    let value = |option: &str, prefix: &str| {
        let [_, value] = arguments.array_windows().find(|[name, _]| name == option)?;
        value.strip_prefix(prefix)?.split(',').next()
    };
    Some(Record {
        instance: value("-name", "guest=").filter(|name| is_name(name))?.to_owned(),
        run: run.to_owned(),
        memory_mib: value("-m", "size=")?.strip_suffix('M')?.parse().ok()?,
        vcpus: value("-smp", "cpus=")?.parse().ok()?,
        machine: value("-machine", "")?.to_owned(),
        serial: value("-serial", "chardev:").is_some(),
        since: SystemTime::now(),
        arguments,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::qemu::rundir::RunDir;

    #[test]
    fn only_the_listening_monitors_of_this_driver_name_runs() {
        let sockets = "Num       RefCount Protocol Flags    Type St Inode Path\n\
            0000000000000000: 00000002 00000000 00010000 0001 01   917 /run/my dir/run-1/qmp.sock\n\
            0000000000000000: 00000003 00000000 00000000 0001 03 30012 /run/my dir/run-1/qmp.sock\n\
            0000000000000000: 00000002 00000000 00010000 0001 01 30013 /run/my dir/run-1/qmp2.sock\n\
            0000000000000000: 00000002 00000000 00010000 0001 01 30014 /run/my dir/.trial/qmp.sock\n\
            0000000000000000: 00000002 00000000 00010000 0001 01 30015 /run/other/run-2/qmp.sock\n\
            0000000000000000: 00000002 00000000 00010000 0001 01 30016 @/run/my dir/run-3/qmp.sock\n\
            0000000000000000: 00000003 00000000 00000000 0001 03 30017\n";
        assert_eq!(monitors(sockets, "/run/my dir".as_ref()), [("socket:[917]".into(), "run-1".to_owned())].into());
    }

    #[test]
    fn the_command_line_of_a_frozen_run_gives_its_record() {
        for path in frozen::paths("node/run/kvm/run-2") {
            let stored = RunDir::at(path).read_record().unwrap().unwrap();
            let found = record_of(&stored.run, stored.arguments.clone()).unwrap();
            assert_eq!(Record { since: stored.since, ..found }, stored);
        }
    }
}
