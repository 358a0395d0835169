//! The server process of a node's disk. It outlives the node and exits with the lab.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use fuser::{Config, Session, SessionACL};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::stat::{Mode, umask};
use serde::{Deserialize, Serialize};

use super::disk::Disk;
use super::faults::DiskFaults;
use super::fuse::Mounted;
use crate::launch;

/// The number of concurrent operations.
const THREADS: usize = 8;

/// The configuration that the server receives at start.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DiskConfig {
    /// The directory of the backing files.
    pub root: PathBuf,
    /// The control socket.
    pub socket: PathBuf,
    /// The initial faults.
    pub faults: DiskFaults,
}

/// A control request, sent as a line of JSON. The reply is an error message, or an empty line on success.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DiskRequest {
    /// Mounts the disk over its backing directory in the mount namespace of this PID.
    Mount(i32),
    /// Replaces the active faults.
    Faults(DiskFaults),
    /// Simulates a power failure. With a seed, some of the unsynced data survives.
    LosePower(Option<u64>),
}

/// Runs the server until it is killed.
pub(crate) fn serve() -> io::Result<()> {
    let config: DiskConfig = launch::read_config()?;
    // The caller's umask has already been applied to the modes in requests.
    umask(Mode::empty());
    // A killed server leaves its socket behind.
    let _ = std::fs::remove_file(&config.socket);
    let listener = UnixListener::bind(&config.socket)?;
    launch::ready()?;
    let mut server = Server { root: config.root, faults: config.faults, disk: None };
    for stream in listener.incoming() {
        // The client may exit before it reads the reply.
        if let Err(error) = stream.and_then(|stream| server.handle_connection(stream)) {
            eprintln!("{}: {error}", super::COMMAND);
        }
    }
    Ok(())
}

struct Server {
    root: PathBuf,
    faults: DiskFaults,
    /// The most recently mounted disk.
    disk: Option<Arc<Disk>>,
}

impl Server {
    fn handle_connection(&mut self, mut stream: UnixStream) -> io::Result<()> {
        let mut line = String::new();
        BufReader::new(&stream).read_line(&mut line)?;
        let reply = match self.execute(serde_json::from_str(&line)?) {
            Ok(()) => String::new(),
            Err(error) => error.to_string(),
        };
        writeln!(stream, "{reply}")
    }

    fn execute(&mut self, request: DiskRequest) -> io::Result<()> {
        match request {
            DiskRequest::Mount(pid) => {
                let disk = Arc::new(Disk::new(&self.root, self.faults)?);
                mount_in(pid, &self.root, Mounted::new(disk.clone()))?;
                self.disk = Some(disk);
                Ok(())
            }
            DiskRequest::Faults(faults) => {
                self.faults = faults;
                self.disk.iter().for_each(|disk| disk.condition.set(faults));
                Ok(())
            }
            DiskRequest::LosePower(seed) => self.disk.take().map_or(Ok(()), |disk| disk.lose_power(seed)),
        }
    }
}

/// Mounts the disk and serves it in the background until the namespace is destroyed.
fn mount_in(pid: i32, mount_point: &Path, disk: Mounted) -> io::Result<()> {
    let fuse = File::options().read(true).write(true).open("/dev/fuse")?;
    let attach = || {
        let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
        // setns into a mount namespace requires unshared file system attributes.
        unshare(CloneFlags::CLONE_FS)?;
        setns(namespace, CloneFlags::CLONE_NEWNS)?;
        // Keep the following mount from propagating to the host.
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        // As on a real disk, the modes decide: QEMU and qemu-img read images here, and are not root.
        let access = "user_id=0,group_id=0,allow_other,default_permissions";
        let options = format!("fd={},rootmode=40000,{access}", fuse.as_raw_fd());
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some("cardume-lab"), mount_point, Some("fuse.cardume-lab"), flags, Some(options.as_str()))?;
        Ok::<_, io::Error>(())
    };
    thread::scope(|scope| scope.spawn(attach).join()).map_err(|_| io::Error::other("the mount thread panicked"))??;
    let mut config = Config::default();
    config.n_threads = Some(THREADS);
    // The session runs detached and never unmounts.
    Session::from_fd(disk, fuse.into(), SessionACL::All, config)?.spawn()?;
    Ok(())
}
