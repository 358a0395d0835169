//! Serves the daemon's connections. The first update starts the replica manager, which then lives as long as the server.
//!
//! # Invariants
//! - One daemon is followed at a time, and the state never goes back (K2).
//! - A lease counts only for the generation that the state shows (K3).
//! - No call is answered by a manager that is shutting down.

mod calls;
mod sessions;
mod start;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use guard::disks::{DiskLink, Lease};
use mirror::driver::Authority as _;
use mirror::manager::{ReplicaManager, views};
use model::{DiskId, NodeId, RunId, State};
use rpc::Identity;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use crate::authority::RemoteAuthority;
use crate::excerpt::Received;
use crate::wire::{self, CONTROL_SOCKET, Connection, Request, Settings, Update};
use crate::{Error, POOL, Result};

pub(crate) struct Server {
    pub link: DiskLink,
    pub authority: Arc<RemoteAuthority>,
    run_dir: PathBuf,
    settings: OnceLock<Settings>,
    started: OnceLock<(Arc<ReplicaManager>, Arc<Identity>)>,
    sessions: OnceLock<ft::Sessions>,
    /// The first sockets of the senders that have not started yet.
    sender_sockets: parking_lot::Mutex<BTreeMap<RunId, Vec<UnixStream>>>,
    /// Locked for as long as a daemon is followed.
    received: Mutex<Received>,
    strict: watch::Sender<bool>,
    exempt: watch::Sender<bool>,
    /// The lease's expiry time, as the replicas see it.
    until: watch::Sender<Duration>,
    /// Serializes the changes to each disk's files.
    file_locks: parking_lot::Mutex<BTreeMap<DiskId, Arc<Mutex<()>>>>,
    /// The result of [`Self::run`], once it is to end.
    ending: watch::Sender<Option<Result<()>>>,
}

impl Server {
    pub fn new(run_dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            link: DiskLink::default(),
            authority: Arc::new(RemoteAuthority::new(&guard::disks::directory(run_dir))),
            run_dir: run_dir.to_owned(),
            settings: OnceLock::new(),
            started: OnceLock::new(),
            sessions: OnceLock::new(),
            sender_sockets: parking_lot::Mutex::default(),
            received: Mutex::default(),
            strict: watch::Sender::default(),
            exempt: watch::Sender::default(),
            until: watch::Sender::default(),
            file_locks: parking_lot::Mutex::default(),
            ending: watch::Sender::default(),
        })
    }

    /// Serves until [`Self::stop`] or a failure, and then closes the replicas. Only the lease is handled by the caller's
    /// thread.
    pub async fn run(self: &Arc<Self>) -> Result<()> {
        tokio::select! {
            ended = POOL.run(Arc::clone(self).listen()) => ended,
            never = self.follow_lease() => match never {},
        }
    }

    pub fn stop(&self) {
        self.ending.send_replace(Some(Ok(())));
    }

    /// Resolves if the threads of the manager and of its replicas run.
    pub async fn ping(&self) {
        let Some(manager) = self.started.get().map(|(manager, _)| Arc::clone(manager)) else { return };
        POOL.run(async move {
            // One stuck thread of the pool may hold its timers and sockets.
            tokio::time::sleep(Duration::from_millis(1)).await;
            manager.ping().await;
        })
        .await;
    }

    pub fn has_daemon(&self) -> bool {
        self.received.try_lock().is_err()
    }

    async fn listen(self: Arc<Self>) -> Result<()> {
        let socket = guard::disks::directory(&self.run_dir).join(CONTROL_SOCKET);
        let listener = guard::Listener::bind(&socket).map_err(Error::at(&socket))?;
        let (mut connections, mut ending) = (JoinSet::new(), self.ending.subscribe());
        tokio::select! {
            never = wire::accept(listener, &mut connections, |it| Arc::clone(&self).serve(it)) => match never {},
            _ = ending.wait_for(Option::is_some) => {}
        }
        connections.shutdown().await;
        if let Some((manager, _)) = self.started.get() {
            self.sessions(manager).close();
            manager.shutdown().await;
        }
        self.ending.borrow().clone().unwrap_or(Ok(()))
    }

    async fn serve(self: Arc<Self>, mut connection: Connection) -> io::Result<()> {
        match (connection.receive().await?, self.started.get()) {
            (Request::Follow(settings), _) => self.follow(connection, settings).await,
            (Request::Call(call), Some((manager, _))) => connection.reply(self.call(manager, call)).await,
            (Request::Attach { disk, run }, Some((manager, _))) => {
                calls::attach(manager, disk, run, connection.into_stream()).await.map_err(io::Error::other)
            }
            (Request::AttachSnapshot { disk, snapshot }, Some((manager, _))) => {
                calls::attach_snapshot(manager, disk, snapshot, connection.into_stream())
                    .await
                    .map_err(io::Error::other)
            }
            (Request::FtReceive { session }, Some((manager, _))) => {
                let started = self.start_receiver(manager, session, &connection);
                connection.send(&started).await
            }
            (Request::FtSend { session, options, index }, Some((manager, _))) => {
                let added = self.add_sender_socket(manager, session, options, index, &connection);
                connection.send(&added).await
            }
            (Request::FtSendRemus { session, options }, Some((manager, _))) => {
                let started = self.sessions(manager).send_remus(session, options).map_err(Error::of);
                connection.send(&started).await
            }
            // It was meant for the previous disk process. The daemon repeats it after its first update.
            (_, None) => Ok(()),
        }
    }

    async fn follow(&self, mut connection: Connection, settings: Settings) -> io::Result<()> {
        let mut received = self.received.lock().await;
        if *self.settings.get_or_init(|| settings.clone()) != settings {
            tracing::info!("the daemon has other settings; the disk process is restarting");
            self.stop();
            return Ok(());
        }
        received.restart();
        let mut certificates = None;
        let error = loop {
            let update: Update = match connection.receive().await {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    break Error(format!(
                        "the disk process does not understand its daemon ({error}); restart the guard"
                    ));
                }
                update => update?,
            };
            for (flag, value) in [(&self.strict, update.strict), (&self.exempt, update.exempt)] {
                flag.send_if_modified(|current| std::mem::replace(current, value) != value);
            }
            if let Some(state) = received.apply(update.state) {
                self.authority.publish(settings.node, state, update.drbd_secrets);
            }
            match self.started.get() {
                None => match self.start(&settings).await {
                    Ok(started) => {
                        self.started.get_or_init(|| started);
                        certificates = Some(update.certificates);
                    }
                    Err(error) => break error,
                },
                Some(_) if certificates == Some(update.certificates) => {}
                Some((_, identity)) => match start::load_identity(&settings).await {
                    Ok(fresh) => {
                        identity.renew(&fresh);
                        certificates = Some(update.certificates);
                    }
                    Err(error) => tracing::warn!(%error, "replication keeps using the previous certificate"),
                },
            }
            connection.send(&Result::Ok(())).await?;
        };
        let failed = Result::<()>::Err(error);
        let sent = connection.send(&failed).await;
        self.ending.send_replace(Some(failed));
        sent
    }

    async fn follow_lease(&self) -> Infallible {
        let (mut leases, mut states) = (self.link.lease.subscribe(), self.authority.watch());
        loop {
            if let Some(Settings { node, boot, .. }) = self.settings.get() {
                let until = valid_until(*leases.borrow(), &states.borrow(), *node, boot);
                self.until.send_if_modified(|current| std::mem::replace(current, until) != until);
            }
            // The server owns both senders.
            tokio::select! {
                _ = leases.changed() => {}
                _ = states.changed() => {}
            }
        }
    }
}

/// Returns until when a lease covers the roles that `state` gives to this node.
fn valid_until(lease: Lease, state: &State, node: NodeId, boot: &str) -> Duration {
    match views::current_generation(state, node, boot) {
        Some(generation) if lease.holder == Some((state.incarnation, generation)) => lease.until,
        _ => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use model::Generation;

    use super::*;

    #[test]
    fn the_lease_of_a_later_generation_does_not_cover_the_roles_of_an_earlier_one() {
        let (mut state, node, _) = crate::frozen::sample_state();
        let own = Arc::make_mut(&mut state).nodes.get_mut(&node).unwrap();
        (own.generation, own.boot, own.dead) = (Generation(4), "boot".into(), false);
        let lease =
            |generation| Lease { holder: Some((state.incarnation, Generation(generation))), until: Duration::MAX };
        assert_eq!(valid_until(lease(4), &state, node, "boot"), Duration::MAX);
        assert_eq!(valid_until(lease(5), &state, node, "boot"), Duration::ZERO);
    }
}
