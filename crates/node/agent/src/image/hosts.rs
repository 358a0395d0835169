//! Users' connections to other hypervisors' hosts, from which jobs import machines.
//!
//! A connection belongs to the user who has made it: no other can list it, and no other's job can read through it. Its
//! credential is only in memory, so a restart of the daemon closes it. Otherwise it closes when no job needs it, and its
//! user has disconnected or has not used it for an hour.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use import_host::{Error, Host, Watch};
use model::State;
use model::backup::SftpServer;
use model::caller::remote_user;
use model::import_host::{DIRECTORY, HostPath, Place};
use parking_lot::Mutex;
use protocol::agent::TaskOwner;
use protocol::import_hosts::{FetchImportMachine, HostMachine, ImportHost};
use protocol::op::ImageSource;
use protocol::{ErrorCode, Failure};
use tokio::time::Instant;

use super::Worker;
use crate::blocking;
use crate::member::Member;
use crate::tasks::{has_ended, wait_for};

/// Each has two processes.
const MAX_CONNECTIONS: usize = 32;
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Time for this node to hear of a job that was submitted just before its user disconnected.
const DISCONNECT_DELAY: Duration = Duration::from_secs(5);
/// How often a copy looks whether it is still worth finishing. Each look is a login in the host's log.
const WATCH_INTERVAL: Duration = Duration::from_secs(60);
/// For how long a finished copy waits for its host to confirm it.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(180);
const CONFIRMATION_RETRY_DELAY: Duration = Duration::from_secs(15);

/// This node's connections.
#[derive(Clone, Default)]
pub struct Hosts {
    connections: Arc<Mutex<BTreeMap<String, Arc<Connection>>>>,
    seats: Seats,
}

/// The user of each connection, also of one that is still being made.
#[derive(Clone, Default)]
struct Seats(Arc<Mutex<Vec<String>>>);

/// One of the [`Seats`], until it is dropped.
struct Seat {
    seats: Seats,
    user: String,
}

impl Seats {
    /// A user gets another only while more are free than that user has. So one user has at most half of them, and leaves
    /// as many to the others.
    fn take(&self, caller: &str) -> Result<Seat, String> {
        let (user, mut taken) = (user_of(caller), self.0.lock());
        let (own, free) = (taken.iter().filter(|other| **other == user).count(), MAX_CONNECTIONS - taken.len());
        if own >= free {
            return Err(format!("{} connections to hosts, of which {own} are yours", taken.len()));
        }
        taken.push(user.clone());
        Ok(Seat { seats: self.clone(), user })
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut taken = self.seats.0.lock();
        if let Some(index) = taken.iter().position(|user| *user == self.user) {
            taken.swap_remove(index);
        }
    }
}

/// An owner is the same user before and after signing in again.
fn user_of(caller: &str) -> String {
    remote_user(caller).map_or_else(|| format!("local {caller}"), |user| format!("remote {user}"))
}

struct Connection {
    id: String,
    seat: Seat,
    host: Host,
    lifetime: Mutex<Lifetime>,
    watches: Mutex<Vec<(TaskOwner, Arc<Watch>)>>,
}

struct Lifetime {
    is_disconnected: bool,
    /// When the connection closes, unless a job needs it.
    expiry: Instant,
}

impl Connection {
    fn belongs_to(&self, caller: &str) -> bool {
        self.seat.user == user_of(caller)
    }

    fn renew(&self) {
        let mut lifetime = self.lifetime.lock();
        if !lifetime.is_disconnected {
            lifetime.expiry = Instant::now() + IDLE_TIMEOUT;
        }
    }

    fn path(&self) -> String {
        format!("{DIRECTORY}/{}", self.id)
    }

    fn describe(&self, member: &Member, machines: Result<Vec<HostMachine>, Error>) -> ImportHost {
        ImportHost {
            connection: self.id.clone(),
            url: self.host.url(),
            product: self.host.product(),
            source: ImageSource::file(member.name(), self.path(), None),
            error: machines.as_ref().err().map(Error::to_string),
            machines: machines.unwrap_or_default(),
        }
    }

    /// Returns whether a job that has not ended names it.
    fn is_needed(&self, state: &State) -> bool {
        let (jobs, path) = (state.jobs.values().filter(|job| !job.status.is_final()), self.path());
        let jobs = jobs.filter(|job| self.belongs_to(&job.user));
        jobs.flat_map(|job| &job.ops).any(|op| op.input.to_string().contains(&path))
    }

    fn watch_of(&self, owner: TaskOwner) -> Option<Arc<Watch>> {
        self.watches.lock().iter().find(|(other, _)| *other == owner).map(|(_, watch)| Arc::clone(watch))
    }

    fn begin_watch(&self, owner: TaskOwner) -> Arc<Watch> {
        let mut watches = self.watches.lock();
        let index = watches.iter().position(|(other, _)| *other == owner).unwrap_or_else(|| {
            watches.push((owner, Arc::default()));
            watches.len() - 1
        });
        Arc::clone(&watches[index].1)
    }

    fn failure(&self, error: &Error) -> Failure {
        failure(&self.host.url(), error)
    }
}

fn failure(host: &str, error: &Error) -> Failure {
    let code = match error {
        Error::Unavailable(_) => ErrorCode::EnvironmentError,
        Error::Refused(_) | Error::InUse(_) => ErrorCode::WrongInput,
    };
    Failure::refused(code, format!("Cannot import from {host}: {error}"))
}

impl Hosts {
    /// Connects to a server that the caller may name, and lists its machines.
    pub async fn connect(&self, member: &Member, server: SftpServer, caller: &str) -> Result<ImportHost, Failure> {
        let seat = self.seats.take(caller).map_err(|taken| {
            let text =
                format!("Node '{}' has {taken}. Disconnect one, or wait until its import has ended", member.name());
            Failure::refused(ErrorCode::WrongState, text)
        })?;
        // The ID appears in the paths of a plan, so it says which host is meant.
        let name = server.host.clone();
        let id = format!("{:.64}-{:.8}", name.replace([':', '.'], "-"), uuid::Uuid::new_v4().to_string());
        let host = Host::connect(server, &id).await.map_err(|error| failure(&name, &error))?;
        let machines = host.machines().await.map_err(|error| failure(&name, &error))?;
        let lifetime = Mutex::new(Lifetime { is_disconnected: false, expiry: Instant::now() + IDLE_TIMEOUT });
        let connection = Connection { id: id.clone(), seat, host, lifetime, watches: Mutex::default() };
        let described = connection.describe(member, Ok(machines));
        self.connections.lock().insert(id.clone(), Arc::new(connection));

        let (hosts, views) = (self.clone(), member.log.watch());
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(IDLE_POLL_INTERVAL).await;
                let state = views.borrow().state.clone();
                if !hosts.close_if_unused(&id, &state).await {
                    break;
                }
            }
        });
        Ok(described)
    }

    /// Returns whether the connection is still open.
    async fn close_if_unused(&self, id: &str, state: &State) -> bool {
        let Some(connection) = self.connections.lock().get(id).cloned() else { return false };
        connection.watches.lock().retain(|(owner, _)| !has_ended(state, *owner));
        if Instant::now() < connection.lifetime.lock().expiry {
            return true;
        }
        if connection.is_needed(state) {
            connection.renew();
            return true;
        }
        self.connections.lock().remove(id);
        blocking(move || drop(connection)).await;
        false
    }

    /// Returns the caller's hosts, with their present machines.
    pub async fn list(&self, member: &Member, caller: &str) -> Vec<ImportHost> {
        let mut own = Vec::from_iter(self.connections.lock().values().cloned());
        own.retain(|connection| connection.belongs_to(caller) && !connection.lifetime.lock().is_disconnected);
        let list = |connection: Arc<Connection>| async move {
            connection.renew();
            let machines = connection.host.machines().await;
            connection.describe(member, machines)
        };
        futures::future::join_all(own.into_iter().map(list)).await
    }

    /// Returns the path of a machine's descriptor.
    pub async fn fetch(&self, request: &FetchImportMachine, caller: &str) -> Result<String, Failure> {
        let connection = self.find(&request.connection, caller)?;
        let path = connection.host.fetch(&request.machine).await.map_err(|error| connection.failure(&error))?;
        Ok(path.display().to_string())
    }

    /// Closes a connection soon, or after the jobs that need it.
    pub fn disconnect(&self, id: &str, caller: &str) -> Result<(), Failure> {
        let connection = self.find(id, caller)?;
        *connection.lifetime.lock() = Lifetime { is_disconnected: true, expiry: Instant::now() + DISCONNECT_DELAY };
        Ok(())
    }

    fn find(&self, id: &str, caller: &str) -> Result<Arc<Connection>, Failure> {
        let found = self.connections.lock().get(id).filter(|connection| connection.belongs_to(caller)).cloned();
        let connection = found.ok_or_else(|| {
            let text = format!(
                "The connection '{id}' is closed, or is another user's or another node's. A restart of the daemon \
                 closes it, and so does an hour without use. Connect to the host again"
            );
            Failure::refused(ErrorCode::WrongInput, text)
        })?;
        connection.renew();
        Ok(connection)
    }
}

impl Worker {
    /// Returns the connection in a path, if the opcode's user has made it.
    async fn connection(&self, owner: TaskOwner, path: HostPath<'_>) -> Result<Arc<Connection>, Failure> {
        wait_for(&mut self.log.watch(), |state| state.last_job >= owner.job.0).await;
        let caller = self.log.state().jobs.get(&owner.job).map(|job| job.user.clone()).unwrap_or_default();
        self.library.hosts.find(path.connection, &caller)
    }

    /// Returns the server of a path, with its login in the clear.
    pub(super) async fn server(&self, owner: TaskOwner, path: HostPath<'_>) -> Result<SftpServer, Failure> {
        Ok(self.connection(owner, path).await?.host.server().clone())
    }

    /// Returns the descriptor of the stopped machine that a plan names by a path and a `system`.
    pub(super) async fn descriptor_on_host(
        &self,
        owner: TaskOwner,
        path: HostPath<'_>,
        system: Option<&str>,
    ) -> Result<PathBuf, Failure> {
        let connection = self.connection(owner, path).await?;
        let fetched = match (path.place, system) {
            (Place::Host, Some(machine)) => connection.host.fetch(machine).await,
            _ => Err(Error::Refused("give the host's 'source', and one of its machines as 'system'".into())),
        };
        fetched.map_err(|error| connection.failure(&error))
    }

    /// Must precede the opening of each file. For a host's, it checks the user and the machine, and begins to watch it.
    pub(super) async fn admit(&self, owner: TaskOwner, source: &ImageSource) -> Result<(), Failure> {
        let ImageSource::File { path, format, .. } = source else { return Ok(()) };
        let Some(on_host) = HostPath::parse(path) else { return Ok(()) };
        let connection = self.connection(owner, on_host).await?;
        let Place::File(machine) = on_host.place else {
            return Err(connection.failure(&Error::Refused("the path names no disk".into())));
        };
        let (watch, format) = (connection.begin_watch(owner), format.as_deref().and_then(|name| name.parse().ok()));
        watch.add(&connection.host, machine, path.into(), format).await.map_err(|error| connection.failure(&error))
    }

    /// Runs a copy. It fails if a machine that the opcode reads from a host is started or changed before its end.
    pub(super) async fn while_unchanged<T>(
        &self,
        owner: TaskOwner,
        copy: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let connections = Vec::from_iter(self.library.hosts.connections.lock().values().cloned());
        let watched = Vec::from_iter(connections.into_iter().filter_map(|it| Some((it.watch_of(owner)?, it))));
        if watched.is_empty() {
            return copy.await;
        }
        let copied = tokio::select! {
            copied = copy => copied,
            change = first_change(&watched) => return Err(change),
        };
        // Also after a failure, of which a started machine or a lost host is the better explanation.
        let deadline = Instant::now() + if copied.is_ok() { CONFIRMATION_TIMEOUT } else { Duration::ZERO };
        for (watch, connection) in &watched {
            while let Err(error) = watch.check(&connection.host).await {
                if matches!(error, Error::InUse(_)) || Instant::now() >= deadline {
                    return Err(connection.failure(&error));
                }
                tokio::time::sleep(CONFIRMATION_RETRY_DELAY).await;
            }
        }
        copied
    }
}

/// A host or a command that fails is no change: the check after the copy decides.
async fn first_change(watched: &[(Arc<Watch>, Arc<Connection>)]) -> Failure {
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        for (watch, connection) in watched {
            if let Err(error @ Error::InUse(_)) = watch.check(&connection.host).await {
                return connection.failure(&error);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_user_takes_all_connections() {
        let seats = Seats::default();
        let take_all = |user| Vec::from_iter(std::iter::from_fn(|| seats.take(user).ok()));
        let (first, second) = (take_all("root"), take_all("ana"));
        assert_eq!((first.len(), second.len()), (16, 8));
        drop((first, second));
        assert_eq!(take_all("ana").len(), 16);
    }
}
