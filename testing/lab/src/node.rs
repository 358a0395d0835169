//! One node of a lab, as seen from the machine: commands in it, its files, its namespaces.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use network::netns::NetNs;

use crate::cables;
use crate::error::Error;
use crate::exec::{Exec, Output};
use crate::layout::{self, Files};
use crate::process::Process;
use crate::record::Record;
use crate::sys::Namespaces;

/// Where the daemon of a node listens for local commands.
const API_SOCKET: &str = "run/cardume/api.sock";

/// A node of a lab, or its witness, or the client. It stays the same through kill and start.
#[derive(Debug, Clone)]
pub struct Node {
    /// Its name, which is its host name too.
    pub name: String,
    /// Its public address.
    pub address: Ipv4Addr,
    pub(crate) files: Files,
}

impl Node {
    /// Prepares a command; see [`Exec`] for what can be said about it.
    pub fn command<A: Into<OsString>>(&self, args: impl IntoIterator<Item = A>) -> Exec {
        Exec::new(self.clone(), args.into_iter().map(Into::into).collect())
    }

    /// The same in the namespaces of a node that is a whole machine: outside of that.
    pub(crate) fn around(&self, args: Vec<OsString>) -> Exec {
        Exec::around(self.clone(), args)
    }

    /// Whether it is a whole machine.
    pub(crate) fn is_emulated(&self) -> Result<bool, Error> {
        let none = || Error::NoLab(self.files.dir().to_owned());
        let record = Record::load(&self.files)?.ok_or_else(none)?;
        Ok(record.member(&self.name)?.machine.is_some())
    }

    /// Runs a command inside the node and waits for its end.
    pub fn exec<A: Into<OsString>>(&self, args: impl IntoIterator<Item = A>) -> Result<Output, Error> {
        self.command(args).output()
    }

    /// Its address in the replication network.
    pub fn replication_address(&self) -> Ipv4Addr {
        layout::replication(self.address)
    }

    /// Its state directory (`/var/lib/cardume`) as seen from the machine.
    pub fn state_dir(&self) -> PathBuf {
        self.files.state(&self.name)
    }

    /// The files with the data of its replicas of mirrored disks, as seen from the machine.
    pub fn replicas(&self) -> Result<Vec<PathBuf>, Error> {
        let entries = |folder: &Path| -> Result<Vec<PathBuf>, Error> {
            match fs::read_dir(folder) {
                Ok(entries) => Ok(entries.filter_map(|entry| Some(entry.ok()?.path())).collect()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                Err(error) => Err(Error::file("list", folder)(error)),
            }
        };
        let disks = entries(&self.state_dir().join("disks"))?;
        let files = disks.iter().map(|disk| entries(disk)).collect::<Result<Vec<_>, _>>()?;
        let is_data = |file: &PathBuf| file.extension().is_some_and(|extension| extension == "data");
        Ok(files.into_iter().flatten().filter(is_data).collect())
    }

    /// Its folder of disks (`/srv/ganeti/file-storage`) as seen from the machine.
    pub fn disks_dir(&self) -> PathBuf {
        self.files.disks(&self.name)
    }

    /// What its daemon writes to standard output and error, as seen from the machine.
    pub fn daemon_log(&self) -> PathBuf {
        self.files.daemon_log(&self.name)
    }

    /// Its daemon's local API socket, as seen from the machine, for as long as the node runs.
    pub fn api_socket(&self) -> Result<PathBuf, Error> {
        Ok(PathBuf::from(format!("/proc/{}/root/{API_SOCKET}", self.process()?.pid)))
    }

    /// The number of its PID 1 on the machine.
    pub fn pid(&self) -> Result<i32, Error> {
        Ok(self.process()?.pid)
    }

    /// Its network namespace.
    pub fn network(&self) -> Result<NetNs, Error> {
        cables::namespace(&self.name, Some(self.process()?))
    }

    fn process(&self) -> Result<Process, Error> {
        let none = || Error::NoLab(self.files.dir().to_owned());
        let record = Record::load(&self.files)?.ok_or_else(none)?;
        record.member(&self.name)?.running().ok_or_else(|| Error::NotRunning(self.name.clone()))
    }

    pub(crate) fn namespaces(&self) -> Result<Namespaces, Error> {
        let process = self.process()?;
        let open = |kind: &str| {
            let path = format!("/proc/{}/ns/{kind}", process.pid);
            File::open(&path).map(Into::into).map_err(Error::file("open", path))
        };
        let opened = Namespaces { net: open("net")?, uts: open("uts")?, pid: open("pid")?, mnt: open("mnt")? };
        // Now that they are open they are the right ones, if the process is still the one that we mean.
        if process.is_alive() { Ok(opened) } else { Err(Error::NotRunning(self.name.clone())) }
    }
}
