//! Tests with real processes: a guard, a daemon that only talks to it, `sleep` as guests, and a scripted master.
//!
//! The test acts as service manager. Guard, daemon and lease enforcer are this same executable in other roles.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use ha_rules::Times;
use ha_rules::message::{Answer, Grant, Renew};
use model::{Generation, Incarnation, NodeId, RunId};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use rpc::{ClusterCa, Fault, Identity, NodeKey, PeerIdentity, Server, Upgrade};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use vm_handle::ProcessId;

use super::wire::Peers;
use super::{GuardConfig, GuardLink, LOCK_FILE, RUNS_FILE};
use crate::files;

/// Timeout for events that should be immediate; only a failing test reaches it.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Environment variable with this process's role.
const ROLE: &str = "CARDUME_TEST_GUARD_ROLE";
/// Environment variable with the test's directory.
const DIR: &str = "CARDUME_TEST_GUARD_DIR";

const NODE: NodeId = NodeId(1);
const MASTER: NodeId = NodeId(2);
const GENERATION: Generation = Generation(3);
const PROTECTED: RunId = RunId(7);
const UNPROTECTED: RunId = RunId(8);

/// What the test's daemon reports to its guard.
#[derive(Serialize, Deserialize)]
struct DaemonScript {
    master: SocketAddr,
    runs: Vec<(RunId, ProcessId, bool)>,
}

/// Not a test: the entry point of the other tests' helper processes.
#[test]
fn another_process() {
    let (Ok(role), Ok(dir)) = (std::env::var(ROLE), std::env::var(DIR)) else { return };
    let dir = PathBuf::from(dir);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    match role.as_str() {
        "guard" => {
            let config = GuardConfig {
                state_dir: dir.join("state"),
                run_dir: dir.join("run"),
                daemon: command("daemon", &dir),
                disks: command("disks", &dir),
                lease_enforcer: command("enforcer", &dir),
                times: Times::default(),
                watchdog: Some(dir.join("watchdog")).filter(|path| path.exists()),
            };
            runtime.block_on(super::run(config)).unwrap();
        }
        "daemon" => runtime.block_on(daemon(&dir)),
        "enforcer" => {
            let numbers: Vec<u64> = std::env::args().filter_map(|word| word.parse().ok()).collect();
            let (until, guard) = (Duration::from_millis(numbers[0]), numbers[1] as i32);
            runtime.block_on(super::enforce_lease(&dir.join("run"), until, guard)).unwrap();
        }
        other => panic!("there is no role {other}"),
    }
}

/// Returns the command line that runs this executable in `role`.
fn command(role: &str, dir: &Path) -> Vec<std::ffi::OsString> {
    let role = format!("{ROLE}={role}");
    let dir = format!("{DIR}={}", dir.display());
    let program = std::env::current_exe().unwrap().into_os_string();
    let test = "tests::another_process";
    vec!["/usr/bin/env".into(), role.into(), dir.into(), program, test.into(), "--exact".into()]
}

async fn daemon(dir: &Path) {
    let run_dir = dir.join("run");
    let _lock = files::try_lock(&files::lock_file(&run_dir)).unwrap().unwrap();
    let link = GuardLink::start(&run_dir, Times::default());
    // Without a script, this is a daemon that is still reading its Raft log.
    let Ok(script) = std::fs::read(dir.join("script")) else { return std::future::pending().await };
    let script: DaemonScript = serde_json::from_slice(&script).unwrap();
    link.set_peers(Peers { nodes: BTreeMap::from([(MASTER, script.master)]), ..Peers::default() });
    link.identify(Some(ha_rules::guard::Identity { inc: Incarnation::default(), node: NODE, generation: GENERATION }));
    for (run, process, protected) in script.runs {
        let protection = if protected { ha_rules::guard::Protection::Pause } else { ha_rules::guard::Protection::None };
        link.register_async(run, Some(process.into()), protection);
    }
    std::future::pending::<()>().await;
}

/// Whether the master grants leases, and for which runs.
#[derive(Clone, Debug)]
enum MasterMode {
    Grants(BTreeSet<RunId>),
    Silent,
}

struct Master {
    mode: watch::Sender<MasterMode>,
    granted: watch::Sender<u64>,
    asked: Mutex<Vec<Renew>>,
}

struct MasterService(Arc<Master>);

#[async_trait]
impl rpc::Service for MasterService {
    async fn call(&self, peer: PeerIdentity, path: &str, body: Bytes) -> Result<Bytes, Fault> {
        assert_eq!((peer.node, path), (NODE.0, super::LEASE_PATH));
        let renew: Renew = rpc::server::from_json(&body)?;
        self.0.asked.lock().unwrap().push(renew.clone());
        let mode = self.0.mode.borrow().clone();
        let MasterMode::Grants(runs) = mode else { return std::future::pending().await };
        let (term, master) = (5, MASTER);
        let lease_ms = model::LEASE_MS;
        let Renew { inc, generation, q, .. } = renew;
        let grant = Grant { inc, term, generation, q, lease_ms, master, runs, renew_in_ms: None };
        self.0.granted.send_modify(|granted| *granted += 1);
        rpc::server::to_json(&Answer::Granted(grant))
    }

    async fn stream(&self, _: PeerIdentity, _: &str, _: Bytes, _: Upgrade) -> Result<(), Fault> {
        unreachable!("the guard opens no streams")
    }
}

/// A node with a guard, a daemon and two guests, one of them protected.
struct Node {
    dir: tempfile::TempDir,
    guard: Option<Child>,
    guests: BTreeMap<RunId, Child>,
    master: Arc<Master>,
    _server: Server,
}

impl Node {
    /// Starts all processes and waits for a lease.
    async fn start() -> Self {
        Self::start_in(tempfile::tempdir_in("/dev/shm").unwrap()).await
    }

    /// Like `start`, with a file standing in for a watchdog.
    async fn with_watchdog() -> Self {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        std::fs::write(dir.path().join("watchdog"), "").unwrap();
        Self::start_in(dir).await
    }

    /// Returns what was written to the watchdog.
    fn fed(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("watchdog")).unwrap()
    }

    async fn start_in(dir: tempfile::TempDir) -> Self {
        for name in ["state", "run"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        let (ca, cluster) = (ClusterCa::generate("test").unwrap(), uuid::Uuid::new_v4());
        let identity = |number: NodeId| -> Identity {
            let key = NodeKey::generate().unwrap();
            let certificate = ca.sign_csr(&key.csr_pem("node").unwrap(), cluster, number.0).unwrap();
            key.into_identity(&certificate, &ca.cert_pem()).unwrap()
        };
        identity(NODE).save(&files::identity_dir(&dir.path().join("state"))).unwrap();
        let master = Arc::new(Master {
            mode: watch::Sender::new(MasterMode::Grants(BTreeSet::from([PROTECTED]))),
            granted: watch::Sender::new(0),
            asked: Mutex::default(),
        });
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let service = Arc::new(MasterService(Arc::clone(&master)));
        let own = identity(MASTER);
        let server = Server::bind(address, &own, Arc::new(|_: &PeerIdentity| true), service).await.unwrap();
        let sleep = |_| Command::new("sleep").arg("1000").stdin(Stdio::null()).spawn().unwrap();
        let guests: BTreeMap<RunId, Child> = [PROTECTED, UNPROTECTED].map(|run| (run, sleep(run))).into();
        let id = |run: &RunId, guest: &Child| (*run, ProcessId::of(guest.id() as i32).unwrap(), *run == PROTECTED);
        let runs = guests.iter().map(|(run, guest)| id(run, guest)).collect();
        let script = DaemonScript { master: server.local_addr(), runs };
        std::fs::write(dir.path().join("script"), serde_json::to_vec(&script).unwrap()).unwrap();
        let mut node = Self { dir, guard: None, guests, master, _server: server };
        node.start_guard();
        node.settles().await;
        node
    }

    fn start_guard(&mut self) {
        let command = command("guard", self.dir.path());
        self.guard = Some(Command::new(&command[0]).args(&command[1..]).stdin(Stdio::null()).spawn().unwrap());
    }

    fn run_dir(&self) -> PathBuf {
        self.dir.path().join("run")
    }

    /// Waits until both guests are watched and running under a lease.
    async fn settles(&self) {
        until("both guests are watched", || {
            let watched = std::fs::read_to_string(self.run_dir().join(RUNS_FILE)).unwrap_or_default();
            self.guests.values().all(|guest| watched.contains(&format!("\"pid\":{},", guest.id())))
        })
        .await;
        self.is_granted().await;
        self.runs(PROTECTED).await;
        self.runs(UNPROTECTED).await;
    }

    fn set_mode(&self, mode: MasterMode) {
        self.master.mode.send_replace(mode);
    }

    /// Waits for the grant of a request sent after this call.
    async fn is_granted(&self) {
        let mut granted = self.master.granted.subscribe();
        let before = *granted.borrow_and_update();
        // The second grant must answer a request sent after this point.
        let granted = granted.wait_for(|granted| *granted >= before + 2);
        tokio::time::timeout(TEST_TIMEOUT, granted).await.expect("no lease is asked for").unwrap();
    }

    /// Returns the guest's process state, or `None` if it has exited.
    fn state(&self, run: RunId) -> Option<char> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.guests[&run].id())).ok()?;
        stat.rsplit_once(')')?.1.trim_start().chars().next().filter(|state| *state != 'Z')
    }

    async fn stops(&self, run: RunId) {
        until("the guest is stopped", || self.state(run) == Some('T')).await;
    }

    async fn runs(&self, run: RunId) {
        until("the guest runs", || self.state(run) == Some('S')).await;
    }

    /// Waits for a daemon other than `before`.
    async fn daemon_other_than(&self, before: Option<i32>) -> i32 {
        let lock = files::lock_file(&self.run_dir());
        let mut found = None;
        until("there is another daemon", || {
            found = files::lock_holder(&lock).unwrap().flatten();
            found.is_some() && found != before
        })
        .await;
        found.unwrap()
    }

    async fn daemon(&self) -> i32 {
        self.daemon_other_than(None).await
    }

    /// Replaces the daemon by one that never finishes loading its state, and therefore knows no guest.
    async fn start_loading_daemon(&self) {
        let first = self.daemon().await;
        std::fs::remove_file(self.dir.path().join("script")).unwrap();
        signal(first, Signal::SIGKILL);
        self.daemon_other_than(Some(first)).await;
    }

    /// Returns whether the guest has been stopped and continued since the last call.
    fn was_resumed(&self, run: RunId) -> bool {
        let guest = Pid::from_raw(self.guests[&run].id() as i32);
        let status = waitid(Id::Pid(guest), WaitPidFlag::WCONTINUED | WaitPidFlag::WNOHANG).unwrap();
        status != WaitStatus::StillAlive
    }

    fn guard(&self) -> i32 {
        self.guard.as_ref().unwrap().id() as i32
    }

    /// Waits for the guard to exit.
    async fn guard_ends(&mut self) -> ExitStatus {
        let guard = self.guard.as_mut().unwrap();
        let mut status = None;
        until("the guard ends", || {
            status = guard.try_wait().unwrap();
            status.is_some()
        })
        .await;
        self.guard = None;
        status.unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The guard first: it would start another daemon.
        for child in self.guard.iter_mut().chain(self.guests.values_mut()) {
            let _ = child.kill();
            let _ = child.wait();
        }
        if let Ok(Some(Some(daemon))) = files::lock_holder(&files::lock_file(&self.run_dir())) {
            signal(daemon, Signal::SIGKILL);
        }
    }
}

fn signal(pid: i32, signal: Signal) {
    kill(Pid::from_raw(pid), signal).unwrap();
}

async fn until(what: &str, mut is: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !is() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn listing(runs: &[RunId]) -> MasterMode {
    MasterMode::Grants(runs.iter().copied().collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn guests_are_paused_on_expiry_despite_a_hung_daemon_and_resume_with_a_lease_that_lists_them() {
    let node = Node::start().await;
    signal(node.daemon().await, Signal::SIGSTOP);
    node.set_mode(MasterMode::Silent);
    node.stops(PROTECTED).await;
    assert_eq!(node.state(UNPROTECTED), Some('S'), "no other node takes that one over");
    node.set_mode(listing(&[PROTECTED]));
    node.runs(PROTECTED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_that_is_another_nodes_by_the_next_lease_is_killed() {
    let node = Node::start().await;
    node.set_mode(MasterMode::Silent);
    node.stops(PROTECTED).await;
    node.set_mode(listing(&[]));
    until("the guest is killed", || node.state(PROTECTED).is_none()).await;
    assert_eq!(node.state(UNPROTECTED), Some('S'));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_or_hung_daemon_is_restarted_under_the_same_lease() {
    let node = Node::start().await;
    let first = node.daemon().await;
    signal(first, Signal::SIGKILL);
    let second = node.daemon_other_than(Some(first)).await;
    node.settles().await;
    signal(second, Signal::SIGSTOP);
    let third = node.daemon_other_than(Some(second)).await;
    node.settles().await;
    assert_ne!(third, first);
    let generations: BTreeSet<Generation> =
        node.master.asked.lock().unwrap().iter().map(|renew| renew.generation).collect();
    assert_eq!(generations, BTreeSet::from([GENERATION]), "no renewal was for another generation");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_that_stalls_for_longer_than_a_lease_pauses_no_guest() {
    let node = Node::start().await;
    let daemon = node.daemon().await;
    node.was_resumed(PROTECTED);
    signal(daemon, Signal::SIGSTOP);
    // The lease that the daemon knows expires meanwhile, and the guard's renewals wait in its socket.
    tokio::time::sleep(Times::default().lease * 5 / 4).await;
    signal(daemon, Signal::SIGCONT);
    node.is_granted().await;
    node.settles().await;
    assert!(!node.was_resumed(PROTECTED), "it was paused although the node had a lease");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lease_is_renewed_for_a_limited_time_while_a_new_daemon_loads_its_state() {
    let node = Node::start().await;
    node.start_loading_daemon().await;
    // The guard renews for longer than this only if the new daemon has connected.
    let end = Instant::now() + Times::default().daemon_silence + Times::default().lease;
    while Instant::now() < end {
        node.is_granted().await;
    }
    node.runs(PROTECTED).await;
    node.stops(PROTECTED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_guard_takes_the_daemon_and_the_guests_over() {
    let mut node = Node::start().await;
    let daemon = node.daemon().await;
    signal(node.guard(), Signal::SIGKILL);
    node.guard_ends().await;
    node.start_guard();
    node.is_granted().await;
    node.settles().await;
    assert_eq!(node.daemon().await, daemon, "it has noticed nothing");
    node.set_mode(MasterMode::Silent);
    node.stops(PROTECTED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_guard_stops_guests_also_if_the_daemon_says_nothing() {
    let mut node = Node::start().await;
    let daemon = node.daemon().await;
    signal(daemon, Signal::SIGSTOP);
    signal(node.guard(), Signal::SIGKILL);
    node.guard_ends().await;
    node.set_mode(MasterMode::Silent);
    node.start_guard();
    node.stops(PROTECTED).await;
    // It replaces the daemon, too.
    node.daemon_other_than(Some(daemon)).await;
    node.set_mode(listing(&[PROTECTED]));
    node.settles().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_that_hangs_is_killed_by_the_daemon_for_the_service_manager_to_start_another() {
    use std::os::unix::process::ExitStatusExt;
    let mut node = Node::start().await;
    signal(node.guard(), Signal::SIGSTOP);
    let status = node.guard_ends().await;
    assert_eq!(status.signal(), Some(Signal::SIGKILL as i32));
    node.start_guard();
    node.settles().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_guard_the_daemon_pauses_guests_on_expiry_and_the_next_guard_resumes_them() {
    let mut node = Node::start().await;
    signal(node.guard(), Signal::SIGKILL);
    node.guard_ends().await;
    node.stops(PROTECTED).await;
    assert_eq!(node.state(UNPROTECTED), Some('S'));
    node.start_guard();
    node.settles().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_that_has_stalled_still_pauses_guests_for_a_hung_guard() {
    let node = Node::start().await;
    let daemon = node.daemon().await;
    signal(daemon, Signal::SIGSTOP);
    signal(node.guard(), Signal::SIGSTOP);
    tokio::time::sleep(Times::default().lease * 5 / 4).await;
    assert_eq!(node.state(PROTECTED), Some('S'));
    signal(daemon, Signal::SIGCONT);
    node.stops(PROTECTED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_that_is_ended_on_purpose_leaves_guests_to_the_end_of_their_lease() {
    let mut node = Node::start().await;
    signal(node.guard(), Signal::SIGTERM);
    assert!(node.guard_ends().await.success());
    assert_eq!(files::lock_holder(&files::lock_file(&node.run_dir())).unwrap(), None, "the daemon has ended, too");
    node.stops(PROTECTED).await;
    node.start_guard();
    node.settles().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_guards_do_not_watch_the_same_node() {
    let mut node = Node::start().await;
    let first = node.guard.take().unwrap();
    node.start_guard();
    assert!(!node.guard_ends().await.success());
    let holder = files::lock_holder(&node.run_dir().join(LOCK_FILE)).unwrap();
    assert_eq!(holder, Some(Some(first.id() as i32)));
    node.guard = Some(first);
}

#[tokio::test]
async fn the_watchdog_is_fed_while_nothing_runs_that_must_not() {
    let mut node = Node::with_watchdog().await;
    let claimed = || node.master.asked.lock().unwrap().last().and_then(|renew| renew.watchdog_s);
    until("it is reported to the master", || claimed() == Some(10)).await;
    // A daemon that knows the guest would pause it again whenever the guard's answer is late.
    node.start_loading_daemon().await;
    node.set_mode(MasterMode::Silent);
    node.stops(PROTECTED).await;
    // Cut off from the master, but nothing runs there: no reason for a reset.
    let fed = node.fed().len();
    until("it is fed without a lease", || node.fed().len() > fed + 1).await;
    // Resume the guest behind the guard's back.
    kill(Pid::from_raw(node.guests[&PROTECTED].id() as i32), Signal::SIGCONT).unwrap();
    node.runs(PROTECTED).await;
    let fed = node.fed().len();
    tokio::time::sleep(Duration::from_millis(2500)).await;
    assert!(node.fed().len() <= fed + 1, "it would keep the machine from being reset");
    kill(Pid::from_raw(node.guests[&PROTECTED].id() as i32), Signal::SIGSTOP).unwrap();
    // After a clean exit of the guard, the lease enforcer stops the watchdog, since no protected guest is running.
    kill(Pid::from_raw(node.guard()), Signal::SIGTERM).unwrap();
    node.guard_ends().await;
    until("it is stopped", || node.fed().ends_with('V')).await;
}
