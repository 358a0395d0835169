//! Lists the machines of a Proxmox VE, libvirt or ESXi host over SSH, and shows the host's files on this node, so that
//! they are imported like local ones. [`model::import_host`] has the paths.
//!
//! - `products`: the commands that list a host's machines and describe one. They change nothing there.
//! - `worker`: the process that mounts the files; `mount` is its file system, and `files` its SFTP client.
//! - `watch`: notices that a machine was started or changed while it was read.
//! - `source`: serves the disks of a machine whose guest has started before they are copied.
//!
//! What a host says is untrusted. An error is a clause that may follow a colon.

mod files;
mod mount;
mod products;
pub mod source;
mod watch;
pub mod worker;

use std::fs;
use std::path::PathBuf;

use fsutil::blocking;
use model::backup::SftpServer;
use model::import_host::{DIRECTORY, MACHINES};
use parking_lot::Mutex;
use protocol::import_hosts::{HostMachine, Product};
use vm_import::HostDescriptor;

use self::products::Listed;
pub use self::watch::Watch;
use self::worker::Worker;

/// Why a host or a machine can't be read.
#[derive(Debug)]
pub enum Error {
    /// The host was not reached, or this node has failed. A further attempt may succeed.
    Unavailable(String),
    /// The request is wrong, or the host has refused it or failed to answer it.
    Refused(String),
    /// The host has shown that the machine is not stopped, or has changed. Only this ends a copy early.
    InUse(String),
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::Unavailable(text) | Self::Refused(text) | Self::InUse(text)) = self;
        f.write_str(text)
    }
}

impl From<ssh::Error> for Error {
    fn from(ssh::Error { kind, message }: ssh::Error) -> Self {
        match kind {
            ssh::ErrorKind::Client | ssh::ErrorKind::Unreachable => Self::Unavailable(message),
            ssh::ErrorKind::HostKey | ssh::ErrorKind::Login | ssh::ErrorKind::Command => Self::Refused(message),
        }
    }
}

/// A connected host. Dropping it blocks briefly, and removes its files from this node.
pub struct Host {
    server: SftpServer,
    product: Product,
    directory: PathBuf,
    /// The last listing, in which a machine is chosen.
    listed: Mutex<Vec<Listed>>,
    /// The machines that have paths, by their numbers in those. A machine whose descriptor has changed gets another.
    fetched: Mutex<Vec<(Listed, HostDescriptor)>>,
    _worker: Worker,
}

impl Host {
    /// Logs in, and mounts the host's files under the name `connection`.
    pub async fn connect(server: SftpServer, connection: &str) -> Result<Self, Error> {
        let product = products::detect(&server).await?;
        let directory = PathBuf::from(DIRECTORY).join(connection);
        let input = worker::Mount { server: server.clone(), directory: directory.clone() };
        let worker = blocking(move || Worker::start(input)).await.map_err(Error::Unavailable)?;
        Ok(Self { server, product, directory, listed: Mutex::default(), fetched: Mutex::default(), _worker: worker })
    }

    pub fn product(&self) -> Product {
        self.product
    }

    pub fn server(&self) -> &SftpServer {
        &self.server
    }

    pub fn url(&self) -> String {
        format!("ssh://{}@{}", self.server.user, self.server.authority())
    }

    /// Asks the host for its machines.
    pub async fn machines(&self) -> Result<Vec<HostMachine>, Error> {
        let listed = products::list(self.product, &self.server).await?;
        self.listed.lock().clone_from(&listed);
        Ok(listed.into_iter().map(|listed| listed.machine).collect())
    }

    /// Fetches the descriptor of a stopped machine, by its ID or name. Returns a path that [`vm_import::read`] takes.
    pub async fn fetch(&self, wanted: &str) -> Result<PathBuf, Error> {
        let listed = match self.choose(wanted) {
            Ok(listed) => listed,
            // The machine may be newer than the listing.
            Err(_) => self.machines().await.and_then(|_| self.choose(wanted))?,
        };
        let text = products::descriptor_if_stopped(self.product, &self.server, &listed).await?;
        let descriptor = products::complete(self.product, &self.server, &listed, text).await?;

        let path_of = |number: usize| self.directory.join(MACHINES).join(number.to_string());
        let mut fetched = self.fetched.lock();
        let is_same =
            |(other, its): &(Listed, HostDescriptor)| other.machine.id == listed.machine.id && *its == descriptor;
        if let Some(number) = fetched.iter().position(is_same) {
            return Ok(path_of(number));
        }
        // It is in memory, so this does not block.
        let path = path_of(fetched.len());
        let stored = serde_json::to_vec(&descriptor).map_err(Into::into).and_then(|json| fs::write(&path, json));
        stored.map_err(|error| Error::Unavailable(format!("cannot write {}: {error}", path.display())))?;
        fetched.push((listed, descriptor));
        Ok(path)
    }

    fn choose(&self, wanted: &str) -> Result<Listed, Error> {
        let listed = self.listed.lock();
        let machines = Vec::from_iter(listed.iter().map(|listed| listed.machine.clone()));
        Ok(listed[HostMachine::choose(&machines, wanted).map_err(Error::Refused)?].clone())
    }

    /// Checks that the machine with this number is stopped, and has the descriptor that was fetched.
    pub async fn check(&self, number: usize) -> Result<(), Error> {
        let fetched = self.fetched.lock().get(number).cloned();
        let (listed, descriptor) = fetched.ok_or_else(|| Error::Refused("no plan has named this machine".into()))?;
        if products::descriptor_if_stopped(self.product, &self.server, &listed).await? == descriptor.text {
            return Ok(());
        }
        let name = listed.machine.name;
        Err(Error::InUse(format!("the configuration of the machine '{name}' has changed since the plan. Plan again")))
    }
}
