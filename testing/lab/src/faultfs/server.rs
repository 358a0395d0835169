//! The process that is a node's disk: it outlives the node, and ends with the lab.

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
use super::kernel::Mounted;
use crate::launch;

/// Operations that are carried out at a time.
const THREADS: usize = 8;

/// What the process is told when it is started.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Orders {
    /// The directory with the files of the disk.
    pub root: PathBuf,
    /// Where to listen for requests.
    pub socket: PathBuf,
    /// What is wrong with it from the beginning.
    pub faults: DiskFaults,
}

/// What it is asked for while it runs: a line of JSON. The answer is a line too, empty if all is well.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DiskRequest {
    /// Puts the disk in the place of its directory, in the mount namespace of this process.
    Mount(i32),
    /// From now on this is wrong with the disk.
    Faults(DiskFaults),
    /// Takes the power away. With a seed, a part of what was not synced survives.
    LosePower(Option<u64>),
}

/// Runs until it is killed.
pub(crate) fn serve() -> io::Result<()> {
    let orders: Orders = launch::orders()?;
    // What is asked for by a node has gone through the mask of whoever asks.
    umask(Mode::empty());
    // One that was killed leaves its socket.
    let _ = std::fs::remove_file(&orders.socket);
    let listener = UnixListener::bind(&orders.socket)?;
    launch::ready()?;
    let mut server = Server { root: orders.root, faults: orders.faults, disk: None };
    for stream in listener.incoming() {
        // Whoever asks may end before it has its answer.
        if let Err(error) = stream.and_then(|stream| server.answer(stream)) {
            eprintln!("{}: {error}", super::COMMAND);
        }
    }
    Ok(())
}

struct Server {
    root: PathBuf,
    faults: DiskFaults,
    /// The one that was mounted last.
    disk: Option<Arc<Disk>>,
}

impl Server {
    fn answer(&mut self, mut stream: UnixStream) -> io::Result<()> {
        let mut line = String::new();
        BufReader::new(&stream).read_line(&mut line)?;
        let answer = match self.carry_out(serde_json::from_str(&line)?) {
            Ok(()) => String::new(),
            Err(error) => error.to_string(),
        };
        writeln!(stream, "{answer}")
    }

    fn carry_out(&mut self, request: DiskRequest) -> io::Result<()> {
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

/// Mounts the disk, and serves it until nobody has it mounted any more: when the namespace is gone.
fn mount_in(pid: i32, place: &Path, disk: Mounted) -> io::Result<()> {
    let fuse = File::options().read(true).write(true).open("/dev/fuse")?;
    let attach = || {
        let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
        // Only a thread that shares its directories with no other can go there.
        unshare(CloneFlags::CLONE_FS)?;
        setns(namespace, CloneFlags::CLONE_NEWNS)?;
        // Nothing of what follows may reach the machine.
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", fuse.as_raw_fd());
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        Ok::<_, io::Error>(mount(Some("cardume-lab"), place, Some("fuse.cardume-lab"), flags, Some(options.as_str()))?)
    };
    thread::scope(|scope| scope.spawn(attach).join()).map_err(|_| io::Error::other("the mount thread panicked"))??;
    let mut config = Config::default();
    config.n_threads = Some(THREADS);
    // It runs on by itself, and never unmounts anything.
    Session::from_fd(disk, fuse.into(), SessionACL::Owner, config)?.spawn()?;
    Ok(())
}
