//! The guard's end of the connection to the disk process.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_rules::guard::Event;

use super::channel::Channel;
use super::{Lease, SOCKET};
use crate::Listener;
use crate::supervisor::Supervisor;
use crate::wire::{FromDisks, ToDisks};

/// The disk process is of the guard's build (K5), even if an upgrade has replaced the installed file.
const EXECUTABLE: &str = "/proc/self/exe";
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Keeps a disk process running while the daemon needs one.
pub(crate) struct DiskSupervisor {
    command: Vec<OsString>,
    dir: PathBuf,
    listener: Listener,
    /// `None` until a daemon has said so, or the disk process of an earlier guard has connected.
    needed: Option<bool>,
    supervisor: Option<Supervisor>,
    channel: Option<Channel>,
    sockets: Vec<OwnedFd>,
    lease: Lease,
}

impl DiskSupervisor {
    pub fn new(command: Vec<OsString>, run_dir: &Path) -> io::Result<Self> {
        let dir = super::create_directory(run_dir)?;
        let (listener, lease) = (Listener::bind(&dir.join(SOCKET))?, Lease::default());
        Ok(Self { command, dir, listener, needed: None, supervisor: None, channel: None, sockets: Vec::new(), lease })
    }

    /// Starts or adopts a disk process, or terminates it and closes its sockets.
    pub fn set_needed(&mut self, needed: bool) {
        self.needed = Some(needed);
        if needed {
            let new = || Supervisor::new("disk process", EXECUTABLE.into(), self.command.clone(), self.dir.clone());
            self.supervisor.get_or_insert_with(new);
            return;
        }
        self.supervisor = None;
        self.sockets.clear();
        if let Some(process) = super::find(&self.dir) {
            tokio::spawn(super::terminate(process));
        }
    }

    pub fn set_lease(&mut self, lease: Lease) {
        self.lease = lease;
        self.send(&ToDisks::Lease(lease));
    }

    /// See [`Supervisor::replace`]. An unread heartbeat shows that it was the guard that stalled.
    pub fn replace(&mut self, age: Duration) {
        if let Some(supervisor) = &mut self.supervisor
            && !self.channel.as_ref().is_some_and(Channel::has_unread)
        {
            supervisor.replace(age);
        }
    }

    /// Supervises the process until there is an event for the guard's state machine. Cancel-safe.
    pub async fn next_event(&mut self) -> Event {
        loop {
            tokio::select! {
                biased;
                Some(received) = async { Some(self.channel.as_ref()?.receive().await) } => match received {
                    Ok((FromDisks::Tick, _)) => {
                        self.supervisor.iter_mut().for_each(Supervisor::mark_responsive);
                        return Event::Disks;
                    }
                    Ok((FromDisks::Sockets, sockets)) if self.needed == Some(true) => self.sockets = sockets,
                    Ok((FromDisks::Sockets, _)) => {}
                    Err(_) => self.channel = None,
                },
                Some(()) = async { self.supervisor.as_mut()?.step().await; Some(()) } => {}
                channel = accept(&mut self.listener) => return self.on_connect(channel),
            }
        }
    }

    fn on_connect(&mut self, channel: Channel) -> Event {
        self.channel = Some(channel);
        self.send(&ToDisks::Sockets);
        self.send(&ToDisks::Lease(self.lease));
        let needed = self.needed;
        self.set_needed(needed.unwrap_or(true));
        if needed.is_some() { Event::DisksBegin } else { Event::NeedsDisks(true) }
    }

    /// Sends a message, or closes the connection. The disk process then reconnects, and gets the current lease.
    fn send(&mut self, message: &ToDisks) {
        let sockets = if matches!(message, ToDisks::Sockets) { self.sockets.as_slice() } else { &[] };
        self.channel.take_if(|channel| channel.send(message, sockets).is_err());
    }
}

async fn accept(listener: &mut Listener) -> Channel {
    loop {
        match listener.accept().await {
            Ok(stream) => return Channel(stream),
            Err(error) => tracing::error!(%error, "the disk process can't connect"),
        }
        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
    }
}
