//! The lab's record on disk, `lab.json`, and the locks around it.

use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::Uid;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::cables::Cut;
use crate::emulated::Machine;
use crate::faultfs::DiskFaults;
use crate::layout::Files;
use crate::process::{self, Process};

/// What has to be known to find everything of a lab again, whoever brought it up.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The machine's boot in which the processes run.
    pub boot: String,
    /// The program that takes the lab down when it ends. `None`: it stays until it is told to go.
    pub owner: Option<Process>,
    /// How a node's daemon is started.
    pub daemon: Vec<String>,
    /// Nodes, client and switch.
    pub members: Vec<Member>,
}

/// A set of namespaces.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Member {
    pub name: String,
    pub role: Role,
    /// `None` for the switch.
    pub address: Option<Ipv4Addr>,
    /// Its PID 1, from the machine's point of view. `None`: never started, or ended by us.
    pub process: Option<Process>,
    /// What is wrong with its cable to the public network.
    pub public: Option<Cut>,
    /// What is wrong with its cable to the replication network.
    pub replication: Option<Cut>,
    /// Its disk, if that can have faults.
    pub disk: Option<FaultyDisk>,
    /// Carries the frames of its cables, if one of them is long.
    #[serde(default)]
    pub relay: Option<Process>,
    /// What it is, if it is a whole machine.
    #[serde(default)]
    pub machine: Option<Machine>,
}

/// A disk that can have faults.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct FaultyDisk {
    /// The process that is the disk, from the machine's point of view. `None`: not started yet.
    pub process: Option<Process>,
    /// What is wrong with it.
    pub faults: DiskFaults,
}

/// What a member is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// Runs the daemon.
    Node,
    /// Observes.
    Client,
    /// Holds the two bridges.
    Switch,
}

impl Member {
    pub fn running(&self) -> Option<Process> {
        self.process.filter(|process| process.is_alive())
    }
}

impl Record {
    /// Reads the record; `None` where there is none. Processes of an earlier boot are forgotten.
    pub fn load(files: &Files) -> Result<Option<Record>, Error> {
        let path = files.record();
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::file("read", path)(error)),
        };
        let mut record: Record = serde_json::from_slice(&text).map_err(|source| Error::Damaged { path, source })?;
        if record.boot != boot()? {
            record.owner = record.owner.map(|_| Process { pid: 0, start: 0 });
            for member in &mut record.members {
                member.process = None;
                member.relay = None;
                member.disk.iter_mut().for_each(|disk| disk.process = None);
            }
        }
        Ok(Some(record))
    }

    /// Replaces the record on disk as a whole.
    pub fn save(&self, files: &Files) -> Result<(), Error> {
        let path = files.record();
        let new = path.with_extension("json.new");
        let text = serde_json::to_vec_pretty(self).map_err(|source| Error::Damaged { path: path.clone(), source })?;
        fs::write(&new, text).and_then(|()| fs::rename(&new, &path)).map_err(Error::file("write", path))
    }

    pub fn member(&self, name: &str) -> Result<&Member, Error> {
        self.members.iter().find(|m| m.name == name).ok_or_else(|| self.unknown(name))
    }

    pub fn member_mut(&mut self, name: &str) -> Result<&mut Member, Error> {
        match self.members.iter().position(|m| m.name == name) {
            Some(i) => Ok(&mut self.members[i]),
            None => Err(self.unknown(name)),
        }
    }

    /// All processes that may be alive.
    pub fn processes(&self) -> Vec<Process> {
        self.members.iter().flat_map(|m| [m.process, m.relay, m.disk.and_then(|disk| disk.process)]).flatten().collect()
    }

    fn unknown(&self, name: &str) -> Error {
        let known: Vec<&str> =
            self.members.iter().filter(|m| m.role != Role::Switch).map(|m| m.name.as_str()).collect();
        Error::Unknown { name: name.to_owned(), known: known.join(", ") }
    }
}

pub(crate) fn boot() -> Result<String, Error> {
    process::boot_id().map_err(Error::file("read", "/proc/sys/kernel/random/boot_id"))
}

/// Held while a lab is being changed: the commands of two shells must not overwrite each other's record.
#[derive(Debug)]
pub(crate) struct DirLock {
    _lock: Flock<File>,
}

impl DirLock {
    /// Waits for the lock of a lab's directory. `None`: there is no such directory.
    pub fn acquire(dir: &Path) -> Result<Option<DirLock>, Error> {
        loop {
            let file = match File::open(dir) {
                Ok(file) => file,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(Error::file("open", dir)(error)),
            };
            let lock = flock(file, FlockArg::LockExclusive).map_err(Error::file("lock", dir))?;
            // While we waited, the directory may have been removed, and another one made.
            let ours = lock.metadata().map_err(Error::file("stat", dir))?.ino();
            if fs::metadata(dir).is_ok_and(|now| now.ino() == ours) {
                return Ok(Some(DirLock { _lock: lock }));
            }
        }
    }
}

/// A test's right to run a lab, and a directory for it that no other test uses meanwhile. Released when dropped, or by the
/// kernel when the process ends.
#[derive(Debug)]
pub struct LabLock {
    dir: PathBuf,
    _dir_lock: Flock<File>,
    _machine_lock: Flock<File>,
}

impl LabLock {
    /// Waits until no test has the machine to itself.
    ///
    /// The directory is the first one that is free, so the next test clears away what an interrupted one left.
    pub fn shared() -> Result<LabLock, Error> {
        Self::acquire(FlockArg::LockShared)
    }

    /// Waits until no other test has a lab: for tests that compare the whole machine, or need all of its CPUs.
    pub fn exclusive() -> Result<LabLock, Error> {
        Self::acquire(FlockArg::LockExclusive)
    }

    /// The directory for the lab.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    fn acquire(mode: FlockArg) -> Result<LabLock, Error> {
        if !Uid::effective().is_root() {
            return Err(Error::NotRoot);
        }
        let open = |path: &str| {
            fs::create_dir_all("/run/lock")
                .and_then(|()| File::options().create(true).truncate(false).write(true).open(path))
                .map_err(Error::file("open", path))
        };
        let path = "/run/lock/cardume-lab";
        let machine_lock = flock(open(path)?, mode).map_err(Error::file("lock", path))?;
        let mut number = 1;
        loop {
            let path = format!("{path}-{number}");
            match flock(open(&path)?, FlockArg::LockExclusiveNonblock) {
                Ok(dir_lock) => {
                    let dir = format!("/var/tmp/cardume-test-{number}").into();
                    return Ok(LabLock { dir, _dir_lock: dir_lock, _machine_lock: machine_lock });
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => number += 1,
                Err(error) => return Err(Error::file("lock", path)(error)),
            }
        }
    }
}

fn flock(mut file: File, mode: FlockArg) -> io::Result<Flock<File>> {
    loop {
        match Flock::lock(file, mode) {
            Ok(lock) => return Ok(lock),
            Err((again, Errno::EINTR)) => file = again,
            Err((_, error)) => return Err(error.into()),
        }
    }
}
