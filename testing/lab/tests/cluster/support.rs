//! Helpers shared by the cluster tests.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lab::probe::{Continuity, History, in_console, lost_writes, workload_status};
use lab::{Api, Config, Emulated, Guests, Lab, LabLock, Node, Output};
use protocol::disks::DiskReport;
use protocol::wire::NodeLease;

pub use lab::{Moment, other_node};

/// The timeout for each expected event.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// The address of vm1, the guest that tests probe.
pub const VM1: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 10);

/// A guard counts a daemon as started 3 s after it has loaded the state, which it does before it opens its API socket.
const STABLE_DAEMON_THRESHOLD: Duration = Duration::from_secs(4);

/// Whether the current lab has emulated nodes.
static IS_EMULATED: AtomicBool = AtomicBool::new(false);

/// The timeout for a command or an event on emulated nodes, where a guest can take minutes to boot or to migrate.
const EMULATED_TIMEOUT: Duration = Duration::from_secs(600);

fn wait_timeout() -> Duration {
    if IS_EMULATED.load(Ordering::Relaxed) { EMULATED_TIMEOUT } else { WAIT_TIMEOUT }
}

/// The longest pause after an expensive poll.
const MAX_POLL_DELAY: Duration = Duration::from_millis(200);

/// Pauses after a poll that `began` then. One that runs commands would otherwise take half a CPU from the awaited work.
fn pause(began: Instant) {
    let interval = Duration::from_millis(if IS_EMULATED.load(Ordering::Relaxed) { 1500 } else { 20 });
    std::thread::sleep((began.elapsed() * 3).min(MAX_POLL_DELAY).max(interval));
}

/// Adds an instance with a file disk and an OS. The caller appends node, options and name.
pub const ADD: &str = "gnt-instance add -t file -s 1g -o busybox+default -B memory=128";

/// Adds an instance with a mirrored disk. The caller appends nodes, options and name.
pub const ADD_MIRRORED: &str = "gnt-instance add -t drbd -s 128m -o busybox+default -B memory=128";

/// Adds a fake instance. The caller appends disk template, nodes and name.
pub const ADD_FAKE: &str = "gnt-instance add -H fake -o noop --no-name-check --no-ip-check --no-nics";

/// A lab for one test.
pub struct Cluster {
    // Drop order matters: the lab must be down before another test gets its directory.
    lab: Lab,
    _lock: LabLock,
}

impl Drop for Cluster {
    /// With `CARDUME_TEST_HOLD=FILE`, keeps a failed test's lab for inspection as long as that file exists.
    fn drop(&mut self) {
        let hold = std::env::var_os("CARDUME_TEST_HOLD").filter(|_| std::thread::panicking());
        while hold.as_ref().is_some_and(|file| fs::exists(file).unwrap_or(false)) {
            std::thread::sleep(Duration::from_secs(1));
        }
    }
}

impl Deref for Cluster {
    type Target = Lab;
    fn deref(&self) -> &Lab {
        &self.lab
    }
}

pub fn binary() -> PathBuf {
    let path = std::env::var_os("CARDUME_BIN").map_or_else(|| lab::built_program("cardume"), PathBuf::from);
    assert!(path.exists(), "{} is missing; build it first: cargo build -p cardume", path.display());
    path
}

/// Returns the path of a file that `scripts/test-images.sh` or `scripts/beowulf-image.sh` builds.
pub fn test_image(name: &str) -> String {
    let path = format!("/var/cache/cardume/images/{name}");
    assert!(fs::exists(&path).unwrap(), "{path} is missing; scripts/test-long.sh builds it");
    path
}

/// Starts nodes whose daemons are not in a cluster yet.
pub fn up(nodes: u8, witness: bool) -> Cluster {
    up_configured(nodes, witness, |_| {})
}

/// Like [`up`], with a modified configuration.
pub fn up_configured(nodes: u8, witness: bool, change: impl FnOnce(&mut Config)) -> Cluster {
    up_by(Lab::up, nodes, witness, change)
}

fn up_by(
    start: fn(Config) -> Result<Lab, lab::Error>,
    nodes: u8,
    witness: bool,
    change: impl FnOnce(&mut Config),
) -> Cluster {
    let lock = LabLock::shared().unwrap_or_else(|error| panic!("the tests of a cluster can't run: {error}"));
    IS_EMULATED.store(false, Ordering::Relaxed);
    let guests = Guests::find().unwrap_or_else(|missing| panic!("the tests of a cluster can't run: {missing}"));
    let mut config = Config { dir: lock.dir().into(), nodes, witness, binary: binary(), ..Config::default() };
    change(&mut config);
    config.daemon.extend(guests.daemon_options());
    // `/run` is private to each node.
    config.daemon.extend(["--hooks-dir=/run/hooks", "--restricted-commands=/run/restricted"].map(str::to_owned));
    let lab = start(config.with_fault_points()).expect("a lab");
    lab.members().unwrap().iter().for_each(|name| lab.wait_for_daemon(name).expect("a daemon"));
    Cluster { lab, _lock: lock }
}

/// Returns a cluster with node01 as master. Its long lease keeps load on the host from causing a takeover.
pub fn formed(nodes: u8, witness: bool) -> Cluster {
    form(up(nodes, witness), &["--lease=5000"])
}

/// Returns two nodes and a witness that may not change the cluster.
pub fn formed_with_defaults() -> Cluster {
    form_with_defaults(up(2, true), &["--lease=5000"])
}

/// Like [`formed`], with disk fault injection: a killed node loses its unsynced writes.
pub fn formed_with_faulty_disks(nodes: u8, witness: bool) -> Cluster {
    form(up_configured(nodes, witness, |config| config.faulty_disks = true), &["--lease=5000"])
}

/// Like [`formed`], with clocks that follow [`lab::set_clock_command`].
pub fn formed_with_clocks(nodes: u8, witness: bool) -> Cluster {
    form(up_by(Lab::up_with_clocks, nodes, witness, |_| {}), &["--lease=5000"])
}

/// Like [`formed`], with a short lease for failover tests.
pub fn formed_for_failover(nodes: u8, witness: bool) -> Cluster {
    form(up(nodes, witness), &["--lease=3000"])
}

/// Like [`formed_for_failover`], with shared file storage.
pub fn formed_with_shared_storage(nodes: u8, witness: bool) -> Cluster {
    let dir = "--shared-file-storage-dir=/srv/ganeti/shared-file-storage";
    form(up(nodes, witness), &["--lease=3000", dir])
}

/// Starts emulated nodes and a namespace witness. The nodes run `CARDUME_PACKAGE`, or else the test binary.
pub fn machines(nodes: u8, xen: bool) -> Cluster {
    machines_configured(nodes, xen, |_| {})
}

/// Like [`machines`], with a modified configuration.
pub fn machines_configured(nodes: u8, xen: bool, change: impl FnOnce(&mut Config)) -> Cluster {
    boot_machines(LabLock::exclusive(), nodes, xen, change)
}

fn boot_machines(lock: Result<LabLock, lab::Error>, nodes: u8, xen: bool, change: impl FnOnce(&mut Config)) -> Cluster {
    let lock = lock.unwrap_or_else(|error| panic!("the tests of a cluster can't run: {error}"));
    IS_EMULATED.store(true, Ordering::Relaxed);
    let package = std::env::var_os("CARDUME_PACKAGE").map(PathBuf::from);
    let emulated = Some(Emulated { xen, package, ..Emulated::default() });
    let mut config =
        Config { dir: lock.dir().into(), nodes, witness: true, binary: binary(), emulated, ..Config::default() };
    change(&mut config);
    println!("booting the nodes");
    Cluster { lab: Lab::up(config).expect("a lab"), _lock: lock }
}

/// Returns a cluster of one emulated node. It has no takeover, so other labs may run meanwhile.
pub fn lone_machine() -> Cluster {
    let cluster = boot_machines(LabLock::shared(), 1, false, |config| config.witness = false);
    cluster.form(&["--enabled-hypervisors=fake", "--master-netdev=br0", "--lease=30000"]).expect("a cluster");
    cluster
}

/// Starts machines as Debian's installer leaves them, with the package in `/lab/target`.
pub fn plain_machines(nodes: u8, witness: bool) -> Cluster {
    // Their tests have long leases and cause no takeover, so other labs may run meanwhile.
    boot_machines(LabLock::shared(), nodes, false, |config| {
        config.witness = witness;
        let emulated = config.emulated.as_mut().unwrap();
        assert!(emulated.package.is_some(), "CARDUME_PACKAGE is not set; 'make test-emulated' builds the package");
        emulated.plain = true;
    })
}

/// Returns a cluster of two emulated nodes, each with a volume group.
pub fn emulated(xen: bool) -> Cluster {
    form_emulated(machines(2, xen), xen)
}

/// Like [`emulated`], after [`select_kvm`] on both nodes.
pub fn emulated_with_kvm() -> Cluster {
    let cluster = machines(2, false);
    for node in ["node01", "node02"] {
        cluster.wait_for_daemon(node).unwrap();
        select_kvm(&cluster, node);
        cluster.ok(node, "pkill -KILL --oldest -f '^[^ ]*cardume daemon'");
    }
    form_emulated(cluster, false)
}

/// Makes an emulated node's next daemons use KVM; with systemd, also after a reboot. On a slow host the probe's result
/// is near its threshold, and no guest migrates between nodes whose results differ.
pub fn select_kvm(cluster: &Cluster, node: &str) {
    let script = r#"set -e; test -c /dev/kvm; dir=/run/cardume/kvm
        echo '{"kind": "kvm", "why": "the test has selected it"}' >/etc/accelerator.json
        mkdir -p -m 750 $dir; cp /etc/accelerator.json $dir
        printf '%s\n' "d $dir 0750" "C $dir/accelerator.json - - - - /etc/accelerator.json" >/etc/tmpfiles.d/kvm.conf"#;
    cluster.ok(node, script);
}

/// Forms the cluster of [`emulated`].
pub fn form_emulated(cluster: Cluster, xen: bool) -> Cluster {
    println!("forming the cluster");
    for node in ["node01", "node02"] {
        cluster.ok(node, "vgcreate xenvg /dev/vdb");
    }
    // A debug build may take seconds to respond on an emulated node, which must not depose the master.
    let lease = if binary().ends_with("release/cardume") { "--lease=15000" } else { "--lease=30000" };
    let usual = [lease, "--vg-name=xenvg", "--master-netdev=br0"];
    if !xen {
        return form(cluster, &usual[..2]);
    }
    const KERNEL: &str = "/var/cache/cardume/guest/xen";
    let boot = format!("xen-pvm:kernel_path={KERNEL}/vmlinux,initrd_path={KERNEL}/initrd.img,root_path=/dev/xvda");
    let boot = format!("{boot},kernel_args=ro quiet mitigations=off");
    cluster.form(&[&usual[..], &["--enabled-hypervisors=xen-pvm", "-H", &boot]].concat()).expect("a cluster");
    with_witness_commands(cluster)
}

/// Forms a cluster that accepts commands on its witness.
pub fn form(cluster: Cluster, options: &[&str]) -> Cluster {
    with_witness_commands(form_with_defaults(cluster, options))
}

/// Allows commands on the witness, where most tests run them because either server may be down.
fn with_witness_commands(cluster: Cluster) -> Cluster {
    if cluster.node("witness").is_ok() {
        cluster.ok("node01", "gnt-cluster modify --witness-commands=yes");
    }
    cluster
}

pub fn form_with_defaults(cluster: Cluster, options: &[&str]) -> Cluster {
    let parameters = Guests::find().unwrap().parameters();
    let usual = ["--enabled-hypervisors=kvm,fake", "--master-netdev=br0", "-H", &parameters];
    cluster.form(&[&usual, options].concat()).expect("a cluster");
    cluster
}

impl Cluster {
    pub fn at(&self, node: &str) -> Node {
        self.node(node).unwrap()
    }

    /// Runs a shell command on a node.
    pub fn run(&self, node: &str, line: &str) -> Output {
        let mut command = self.at(node).command(["sh", "-c", line]);
        if IS_EMULATED.load(Ordering::Relaxed) {
            command = command.timeout(EMULATED_TIMEOUT);
        }
        command.output().unwrap()
    }

    /// Runs a shell command that must succeed and returns its output.
    #[track_caller]
    pub fn ok(&self, node: &str, line: &str) -> String {
        let output = self.run(node, line);
        assert!(output.status.success(), "'{line}' on {node} failed:\n{}{}", output.stdout, output.stderr);
        output.stdout
    }

    /// Runs a shell command that must fail with this exit code and these words.
    #[track_caller]
    pub fn refused(&self, node: &str, line: &str, code: i32, words: &[&str]) {
        let output = self.run(node, line);
        assert_eq!(output.code(), code, "'{line}' on {node}:\n{}{}", output.stdout, output.stderr);
        for word in words {
            assert!(output.stderr.contains(word), "'{line}' on {node} does not say '{word}':\n{}", output.stderr);
        }
    }

    /// Like [`Self::refused`], on node01 and with exit code 1.
    #[track_caller]
    pub fn fails(&self, line: &str, words: &[&str]) {
        self.refused("node01", line, 1, words);
    }

    /// Runs a command that has the option `--submit` on node01 and returns the job's ID.
    #[track_caller]
    pub fn submit(&self, line: &str) -> String {
        self.ok("node01", line).trim().replace("JobID: ", "")
    }

    pub fn daemon_log(&self, node: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.at(node).daemon_log()).unwrap()).into_owned()
    }

    /// Starts probing vm1 and waits for this many responses.
    #[track_caller]
    pub fn probe(&self, responses: usize) -> Continuity {
        Continuity::responding(self, VM1, responses, wait_timeout()).unwrap()
    }

    /// Returns the rows of `gnt-WHAT list` with the given columns.
    #[track_caller]
    pub fn table(&self, on: &str, what: &str, columns: &str) -> Vec<Vec<String>> {
        let line = format!("gnt-{what} list --no-headers --separator='|' -o {columns}");
        self.ok(on, &line).lines().map(|line| line.split('|').map(str::to_owned).collect()).collect()
    }

    /// Returns an instance's status, or `None` if it does not exist or there is no master.
    pub fn status_of(&self, on: &str, instance: &str) -> Option<String> {
        let output = self.run(on, "gnt-instance list --no-headers --separator='|' -o name,status");
        let row = |line: &str| line.strip_prefix(instance)?.strip_prefix('|').map(str::to_owned);
        if output.code() == 0 { output.stdout.lines().find_map(row) } else { None }
    }

    /// Returns the configuration that an administrator controls, for comparison.
    #[track_caller]
    pub fn configuration(&self, on: &str) -> String {
        let instances = "gnt-instance list -o name,uuid,pnode,os,disk_template,admin_state,be/maxmem,serial_no";
        let nodes = "gnt-node list -o name,uuid,pip,role,vm_capable,pinst_list,serial_no";
        ["gnt-cluster info", nodes, instances].map(|line| self.ok(on, line)).join("\n")
    }

    /// Waits until a node's daemon responds and knows a master.
    pub fn wait_for_master(&self, on: &str) {
        self.lab.wait_for_master(on, wait_timeout()).unwrap();
    }

    /// Waits until three nodes vote, and the servers are armed.
    pub fn wait_for_failover_readiness(&self) {
        eventually("all nodes vote, and the servers are armed", || {
            self.wait_for_voters("node01", 3).is_ok() && self.wait_for_arming("node01").is_ok()
        });
    }

    pub fn master(&self, seen_by: &str) -> String {
        self.wait_for_master(seen_by);
        self.ok(seen_by, "gnt-cluster getmaster").trim().to_owned()
    }

    /// Returns the status of all mirrored disks, or `None` if the query fails.
    pub fn disk_reports(&self, on: &str) -> Option<Vec<DiskReport>> {
        Api::of(&self.node(on).ok()?).ok()?.disks(&[]).ok()
    }

    /// Waits until both replicas of every mirrored disk are in sync.
    #[track_caller]
    pub fn wait_for_sync(&self, on: &str) {
        let mut seen = None;
        let deadline = Instant::now() + wait_timeout();
        loop {
            let began = Instant::now();
            if let Some(disks) = self.disk_reports(on) {
                if disks.iter().all(lab::is_in_sync) {
                    return;
                }
                seen = Some(disks);
            }
            assert!(Instant::now() < deadline, "not in sync within {:?}: {seen:#?}", wait_timeout());
            pause(began);
        }
    }

    /// Shuts an instance down and checks that its replicas are identical.
    #[track_caller]
    pub fn stop_and_compare(&self, on: &str, instance: &str) {
        self.ok(on, &format!("gnt-instance shutdown {instance}"));
        self.wait_for_sync(on);
        let output = self.ok(on, &format!("cardume disk verify {instance}"));
        assert!(output.contains("identical") && !output.contains("were damaged"), "{output}");
    }

    /// Runs a command on a guest's console and returns the output from `begin` to the next prompt.
    pub fn in_console(&self, node: &str, instance: &str, line: &str, begin: &str) -> String {
        in_console(&self.at(node), instance, line, begin, wait_timeout()).unwrap()
    }

    /// Asserts that every write that a guest acknowledged is on its disk.
    #[track_caller]
    pub fn assert_on_disk(&self, node: &str, instance: &str, seen: &History) {
        let missing = lost_writes(&self.at(node), instance, seen, WAIT_TIMEOUT).unwrap();
        assert_eq!(missing, 0, "of {} acknowledged numbers", seen.0.len());
    }

    /// Returns the nodes on which QEMU runs this guest.
    pub fn nodes_running(&self, instance: &str) -> Vec<String> {
        self.lab.nodes_running(instance).unwrap()
    }

    /// Waits until both nodes' processes have run long enough for their guards to count them as started. Otherwise a test
    /// that kills them in quick succession would cost the node its lease after 15 s.
    pub fn wait_for_stable_daemons(&self) {
        for node in ["node01", "node02"].map(|name| self.at(name)) {
            let is_stable = |age: Option<Duration>| age.is_some_and(|age| age > STABLE_DAEMON_THRESHOLD);
            eventually("the daemon is stable", || is_stable(listener_age(&node.api_socket().unwrap())));
            eventually("the disk process is stable", || {
                is_stable(node.pid_of(&lab::Part::Disks).unwrap().and_then(process_age))
            });
        }
    }

    pub fn wait_for_jobs(&self, on: &str) {
        eventually("all jobs have ended", || {
            // The query may fail while the master changes.
            let jobs = self.run(on, "gnt-job list --no-headers --separator='|' -o status");
            jobs.status.success() && jobs.stdout.lines().all(|job| ["success", "error", "canceled"].contains(&job))
        });
    }

    /// Waits until exactly these nodes are exempt from their leases.
    #[track_caller]
    pub fn wait_for_exempt(&self, on: &str, nodes: &[&str]) {
        eventually(&format!("{nodes:?} are exempt"), || self.exempt(on).is_some_and(|exempt| exempt == nodes));
    }

    /// Returns the exempt nodes, or `None` if there is no master.
    pub fn exempt(&self, on: &str) -> Option<Vec<String>> {
        Some(self.leases(on)?.into_iter().filter(|lease| lease.exempt).map(|lease| lease.node).collect())
    }

    /// Waits until the master has declared a node dead.
    #[track_caller]
    pub fn wait_for_death(&self, on: &str, node: &str) {
        eventually(&format!("{node} is declared dead"), || {
            self.leases(on).is_some_and(|leases| leases.iter().any(|lease| lease.node == node && lease.dead))
        });
    }

    fn leases(&self, on: &str) -> Option<Vec<NodeLease>> {
        serde_json::from_str(&self.run(on, "cardume ha status --json").stdout).ok()
    }

    /// Asserts that all jobs have finished, disks and VM processes match the instances, and `verify` finds nothing.
    #[track_caller]
    pub fn assert_healthy(&self, on: &str) {
        self.wait_for_jobs(on);
        let instances = self.table(on, "instance", "name,pnode,status,disk_template");
        for node in self.members().unwrap() {
            let node = node.as_str();
            let here = |row: &&Vec<String>| row[1] == node;
            let name = |row: &Vec<String>| row[0].clone();
            let with_disks: BTreeSet<_> =
                instances.iter().filter(here).filter(|row| row[3] == "file").map(name).collect();
            assert_eq!(self.disks(node), with_disks, "disks on {node}, with {instances:?}");
            let running: Vec<_> = instances.iter().filter(here).filter(|row| row[2] == "running").map(name).collect();
            // On a busy host a node may have been briefly suspected, and standbys for its guests may remain.
            eventually(&format!("{node} runs {running:?} and nothing else"), || self.guests(node) == running);
        }
        self.wait_for_exempt(on, &[]);
        let verify = self.run(on, "gnt-cluster verify");
        // These warnings are expected as long as there are too few voters, or the test keeps a node offline.
        let is_expected = |line: &str| line.contains("is no automatic failover") || line.contains("is marked offline");
        let warns = lab::warnings(&verify.stdout).any(|line| !is_expected(line));
        assert!(verify.status.success() && !warns, "{}{}", verify.stdout, verify.stderr);
    }

    /// Returns the names of the instances that have a disk file on a node.
    fn disks(&self, node: &str) -> BTreeSet<String> {
        let dirs = fs::read_dir(self.at(node).disks_dir()).unwrap().map(|entry| entry.unwrap());
        dirs.map(|dir| dir.file_name().into_string().unwrap()).collect()
    }

    /// Returns the names of the guests on a node, one per QEMU process or fake run.
    pub fn guests(&self, node: &str) -> Vec<String> {
        let script = "cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' '\\n'";
        let output = self.ok(node, script);
        // Matches a QEMU argument. No line of the shell's own command line starts this way.
        let mut names: Vec<String> = output
            .lines()
            .filter_map(|argument| argument.strip_prefix("guest=")?.split(',').next().map(str::to_owned))
            .collect();
        let fake = self.run(node, "cat /run/cardume/fake/*.json").stdout;
        let runs = serde_json::Deserializer::from_str(&fake).into_iter::<serde_json::Value>();
        names.extend(runs.map(|run| run.unwrap()["instance"].as_str().unwrap().to_owned()));
        names.sort();
        names
    }
}

/// Returns how long a socket has existed, or `None` if nothing listens on it.
fn listener_age(socket: &std::path::Path) -> Option<Duration> {
    std::os::unix::net::UnixStream::connect(socket).ok()?;
    fs::metadata(socket).ok()?.modified().ok()?.elapsed().ok()
}

/// Returns how long a process has been running, or `None` if it has exited.
fn process_age(pid: i32) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Field 22 is the start time, in hundredths of a second since boot.
    let started: f64 = stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
    let uptime: f64 = fs::read_to_string("/proc/uptime").ok()?.split(' ').next()?.parse().ok()?;
    Duration::try_from_secs_f64(uptime - started / 100.0).ok()
}

/// Waits until vm1's workload has made more than `before` writes, and returns their number. Fails on a wrong read.
#[track_caller]
pub fn wait_for_writes(cluster: &Cluster, before: u64) -> u64 {
    let mut writes = 0;
    eventually("the guest writes", || match workload_status(&cluster.client().unwrap(), VM1).unwrap() {
        Some((now, status)) => {
            assert_eq!(status, "ok", "after {now} writes");
            writes = now;
            now > before
        }
        None => false,
    });
    writes
}

/// Starts the disk workload in vm1, and returns the number of its first writes.
#[track_caller]
pub fn start_workload(cluster: &Cluster, node: &str) -> u64 {
    cluster.in_console(node, "vm1", "cardume-guest work &", "work &");
    wait_for_writes(cluster, 0)
}

/// Polls until the condition holds, and panics on timeout.
#[track_caller]
pub fn eventually(what: &str, holds: impl FnMut() -> bool) {
    eventually_within(wait_timeout(), what, holds);
}

#[track_caller]
pub fn eventually_within(timeout: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + timeout;
    let mut began = Instant::now();
    while !holds() {
        assert!(Instant::now() < deadline, "not within {timeout:?}: {what}");
        pause(began);
        began = Instant::now();
    }
}

/// Returns the seed in `CARDUME_TEST_SEED`, or a fixed one.
pub fn seed() -> u64 {
    let seed = fuzzer::seed();
    println!("CARDUME_TEST_SEED={seed}");
    seed
}

/// Returns the `sh` block of a page of the manual that contains `words`.
pub fn recipe<'a>(page: &'a str, words: &str) -> &'a str {
    let mut blocks = page.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    blocks.find(|block| block.contains(words)).unwrap_or_else(|| panic!("the manual has no block with '{words}'"))
}
