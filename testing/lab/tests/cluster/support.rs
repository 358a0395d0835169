//! What the tests share.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lab::probe::{History, in_console, missing, work};
use lab::{Api, Config, Emulated, Guests, Lab, LabLock, Node, Output};
use protocol::disks::DiskReport;
use protocol::wire::Request;
use seeded::Rng;

/// How long anything may take that has to happen.
pub const PATIENCE: Duration = Duration::from_secs(180);

/// A guard counts a daemon as started when it has lived for 3 s.
const STABLE_DAEMON_AGE: Duration = Duration::from_secs(4);

/// Milliseconds between two looks at the lab that is up. To answer one, an emulated machine leaves what is waited for.
static BETWEEN_LOOKS: AtomicU64 = AtomicU64::new(20);

fn pause() {
    std::thread::sleep(Duration::from_millis(BETWEEN_LOOKS.load(Ordering::Relaxed)));
}

/// An instance with a disk and a system of its own; node, options and name are to follow.
pub const ADD: &str = "gnt-instance add -t file -s 1g -o busybox+default -B memory=128";

/// One with a mirrored disk; nodes, options and name are to follow.
pub const ADD_MIRRORED: &str = "gnt-instance add -t drbd -s 128m -o busybox+default -B memory=128";

/// One that runs nothing; its template is to follow, too.
pub const ADD_FAKE: &str = "gnt-instance add -H fake -o noop --no-name-check --no-ip-check --no-nics";

/// A lab for one test.
pub struct Cluster {
    // Dropped in this order: the lab is down before another test gets its directory.
    lab: Lab,
    _lock: LabLock,
}

impl Drop for Cluster {
    /// With `CARDUME_TEST_HOLD=FILE` the lab of a test that fails stays for a look, as long as that file is there.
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
    let beside = || std::env::current_exe().unwrap().parent().unwrap().parent().unwrap().join("cardume");
    let path = std::env::var_os("CARDUME_BIN").map_or_else(beside, PathBuf::from);
    assert!(path.exists(), "{} is missing; build it first: cargo build -p cardume", path.display());
    path
}

/// Nodes with daemons that are in no cluster yet.
pub fn up(nodes: u8, witness: bool) -> Cluster {
    up_with(nodes, witness, false)
}

fn up_with(nodes: u8, witness: bool, faulty_disks: bool) -> Cluster {
    up_configured(nodes, witness, |config| config.faulty_disks = faulty_disks)
}

/// As [`up`], with a change to the lab's configuration.
pub fn up_configured(nodes: u8, witness: bool, change: impl FnOnce(&mut Config)) -> Cluster {
    let lock = LabLock::shared().unwrap_or_else(|error| panic!("the tests of a cluster can't run: {error}"));
    BETWEEN_LOOKS.store(20, Ordering::Relaxed);
    let guests = Guests::find().unwrap_or_else(|missing| panic!("the tests of a cluster can't run: {missing}"));
    let mut config = Config { dir: lock.dir().into(), nodes, witness, binary: binary(), ..Config::default() };
    change(&mut config);
    config.daemon.extend(guests.daemon_options());
    // Where each node has a folder of its own.
    config.daemon.extend(["--hooks-dir=/run/hooks", "--restricted-commands=/run/restricted"].map(str::to_owned));
    let lab = Lab::up(config.with_fault_points()).expect("a lab");
    for status in lab.status().unwrap().iter().filter(|status| status.name != "client") {
        lab.wait_for_daemon(&status.name).expect("a daemon");
    }
    Cluster { lab, _lock: lock }
}

/// A cluster of that many nodes, with node01 as its master. Its leases are long: a machine that is busy with something
/// else is not to be taken for a node that dies.
pub fn formed(nodes: u8, witness: bool) -> Cluster {
    form(up(nodes, witness), &["--lease=5000"])
}

/// Two nodes and a witness that may not change the cluster.
pub fn formed_with_defaults() -> Cluster {
    form_with_defaults(up(2, true), &["--lease=5000"])
}

/// The same with disks that can have faults, and lose what was not synced when a node is killed.
pub fn formed_with_faulty_disks(nodes: u8, witness: bool) -> Cluster {
    form(up_with(nodes, witness, true), &["--lease=5000"])
}

/// One whose leases are short, for tests of failover.
pub fn formed_for_failover(nodes: u8, witness: bool) -> Cluster {
    form(up(nodes, witness), &["--lease=3000"])
}

/// The same, with a folder for disks that all nodes share.
pub fn formed_with_shared_folder(nodes: u8, witness: bool) -> Cluster {
    let folder = "--shared-file-storage-dir=/srv/ganeti/shared-file-storage";
    form(up(nodes, witness), &["--lease=3000", folder])
}

/// Two nodes and a witness with leases of that length.
pub fn formed_with_lease(ms: u32) -> Cluster {
    form(up(2, true), &[&format!("--lease={ms}")])
}

/// Nodes that are whole machines, and a witness that is not. On them is the package that `CARDUME_PACKAGE` names, or the tests'
/// own program.
pub fn machines(nodes: u8, xen: bool) -> Cluster {
    let lock = LabLock::exclusive().unwrap_or_else(|error| panic!("the tests of a cluster can't run: {error}"));
    BETWEEN_LOOKS.store(1500, Ordering::Relaxed);
    let package = std::env::var_os("CARDUME_PACKAGE").map(PathBuf::from);
    let emulated = Some(Emulated { xen, package });
    let config =
        Config { dir: lock.dir().into(), nodes, witness: true, binary: binary(), emulated, ..Config::default() };
    Cluster { lab: Lab::up(config).expect("a lab"), _lock: lock }
}

/// A cluster of two of them, with a volume group each.
pub fn emulated(xen: bool) -> Cluster {
    let cluster = machines(2, xen);
    for node in ["node01", "node02"] {
        cluster.ok(node, "vgcreate xenvg /dev/vdb");
    }
    // There a debug build may need seconds to answer, which is not to cost a master its office.
    let lease = if std::env::var_os("CARDUME_PACKAGE").is_some() { "--lease=15000" } else { "--lease=30000" };
    let usual = [lease, "--vg-name=xenvg", "--master-netdev=br0"];
    if !xen {
        return form(cluster, &usual[..2]);
    }
    const KERNEL: &str = "/var/cache/cardume/guest/xen";
    let boot = format!("xen-pvm:kernel_path={KERNEL}/vmlinux,initrd_path={KERNEL}/initrd.img,root_path=/dev/xvda");
    let boot = format!("{boot},kernel_args=ro quiet mitigations=off");
    cluster.form(&[&usual[..], &["--enabled-hypervisors=xen-pvm", "-H", &boot]].concat()).expect("a cluster");
    cluster
}

/// Most tests type on the witness, since either server may be down.
pub fn form(cluster: Cluster, options: &[&str]) -> Cluster {
    let cluster = form_with_defaults(cluster, options);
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

    /// Types a line on a node.
    pub fn run(&self, node: &str, line: &str) -> Output {
        self.at(node).exec(["sh", "-c", line]).unwrap()
    }

    /// Types a line that has to succeed, and returns what it writes.
    #[track_caller]
    pub fn ok(&self, node: &str, line: &str) -> String {
        let output = self.run(node, line);
        assert!(output.status.success(), "'{line}' on {node} failed:\n{}{}", output.stdout, output.stderr);
        output.stdout
    }

    /// Types a line that has to fail with this exit code and these words.
    #[track_caller]
    pub fn refused(&self, node: &str, line: &str, code: i32, words: &[&str]) {
        let output = self.run(node, line);
        assert_eq!(output.code(), code, "'{line}' on {node}:\n{}{}", output.stdout, output.stderr);
        for word in words {
            assert!(output.stderr.contains(word), "'{line}' on {node} does not say '{word}':\n{}", output.stderr);
        }
    }

    /// Columns of a table, a row each.
    #[track_caller]
    pub fn table(&self, on: &str, what: &str, columns: &str) -> Vec<Vec<String>> {
        let line = format!("gnt-{what} list --no-headers --separator='|' -o {columns}");
        self.ok(on, &line).lines().map(|line| line.split('|').map(str::to_owned).collect()).collect()
    }

    /// `status` of an instance; `None` when there is none of that name, or while no master can be asked.
    pub fn status_of(&self, on: &str, instance: &str) -> Option<String> {
        let said = self.run(on, "gnt-instance list --no-headers --separator='|' -o name,status");
        let row = |line: &str| line.strip_prefix(instance)?.strip_prefix('|').map(str::to_owned);
        if said.code() == 0 { said.stdout.lines().find_map(row) } else { None }
    }

    /// Everything that an administrator has decided.
    #[track_caller]
    pub fn configuration(&self, on: &str) -> String {
        let instances = "gnt-instance list -o name,uuid,pnode,os,disk_template,admin_state,be/maxmem,serial_no";
        let nodes = "gnt-node list -o name,uuid,pip,role,vm_capable,pinst_list,serial_no";
        ["gnt-cluster info", nodes, instances].map(|line| self.ok(on, line)).join("\n")
    }

    /// Waits until a node's daemon answers and knows a master.
    pub fn wait_for_master(&self, on: &str) {
        self.wait_for_status(on, "a master", PATIENCE, |status| status.has_master).unwrap();
    }

    pub fn master(&self, seen_by: &str) -> String {
        self.wait_for_master(seen_by);
        self.ok(seen_by, "gnt-cluster getmaster").trim().to_owned()
    }

    /// What nodes say of mirrored disks; `None` while that can't be asked.
    pub fn disk_reports(&self, on: &str) -> Option<Vec<DiskReport>> {
        Api::of(&self.node(on).ok()?).ok()?.call(&Request::Disks { names: Vec::new() }).ok()
    }

    /// Waits until both replicas of each mirrored disk hold everything.
    #[track_caller]
    pub fn wait_for_sync(&self, on: &str) {
        let mut seen = None;
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(disks) = self.disk_reports(on) {
                if disks.iter().all(is_in_sync) {
                    return;
                }
                seen = Some(disks);
            }
            assert!(Instant::now() < deadline, "not in sync within {PATIENCE:?}: {seen:#?}");
            pause();
        }
    }

    /// Stops an instance, whose replicas must be the same then, byte for byte.
    #[track_caller]
    pub fn stop_and_compare(&self, on: &str, instance: &str) {
        self.ok(on, &format!("gnt-instance shutdown {instance}"));
        self.wait_for_sync(on);
        let said = self.ok(on, &format!("cardume disk verify {instance}"));
        assert!(said.contains("identical"), "{said}");
    }

    /// Types a line into a guest's console, and returns what it says from `begin` to the next prompt.
    pub fn in_console(&self, node: &str, instance: &str, line: &str, begin: &str) -> String {
        in_console(&self.at(node), instance, line, begin, PATIENCE).unwrap()
    }

    /// Everything that a guest has acknowledged must be on its disk.
    #[track_caller]
    pub fn assert_on_disk(&self, node: &str, instance: &str, seen: &History) {
        let missing = missing(&self.at(node), instance, seen, PATIENCE).unwrap();
        assert_eq!(missing, 0, "of {} acknowledged numbers", seen.0.len());
    }

    /// The nodes on which QEMU has a guest of this name.
    pub fn homes(&self, instance: &str) -> Vec<String> {
        self.lab.homes(instance).unwrap()
    }

    /// Waits until the daemons of both nodes are old enough for their guards to count them as started. A node whose daemons
    /// keep dying before that loses its lease after 15 s, which a test that kills one after another does not mean to cause.
    pub fn wait_for_stable_daemons(&self) {
        for node in ["node01", "node02"].map(|name| self.at(name)) {
            let age = || process_age(node.daemon_pid().unwrap()?);
            eventually("the daemon is stable", || age().is_some_and(|age| age > STABLE_DAEMON_AGE));
        }
    }

    pub fn wait_for_jobs(&self, on: &str) {
        eventually("all jobs have ended", || {
            // While the master changes the answer may be that it does.
            let jobs = self.run(on, "gnt-job list --no-headers --separator='|' -o status");
            jobs.status.success() && jobs.stdout.lines().all(|job| ["success", "error", "canceled"].contains(&job))
        });
    }

    /// Waits until these nodes are exempt from their leases, and no others.
    #[track_caller]
    pub fn wait_for_exempt(&self, on: &str, nodes: &[&str]) {
        eventually(&format!("{nodes:?} are exempt"), || self.exempt(on).is_some_and(|exempt| exempt == nodes));
    }

    /// The nodes that are exempt; `None` without a master.
    pub fn exempt(&self, on: &str) -> Option<Vec<String>> {
        let leases: Vec<serde_json::Value> =
            serde_json::from_str(&self.run(on, "cardume ha status --json").stdout).ok()?;
        let exempt = leases.iter().filter(|lease| lease["exempt"] == true);
        Some(exempt.map(|lease| lease["node"].as_str().unwrap().to_owned()).collect())
    }

    /// Nothing is half done: no job is unfinished; each instance has its disk, and no disk is without its instance; each
    /// that is said to run has its one guest, and no guest is without its instance; `verify` finds nothing.
    #[track_caller]
    pub fn assert_whole(&self, on: &str) {
        self.wait_for_jobs(on);
        let instances = self.table(on, "instance", "name,pnode,status,disk_template");
        for node in self.status().unwrap().into_iter().map(|status| status.name).filter(|name| name != "client") {
            let node = node.as_str();
            let here = |row: &&Vec<String>| row[1] == node;
            let name = |row: &Vec<String>| row[0].clone();
            let with_disks: BTreeSet<_> =
                instances.iter().filter(here).filter(|row| row[3] == "file").map(name).collect();
            assert_eq!(self.disks(node), with_disks, "disks on {node}, with {instances:?}");
            let running: Vec<_> = instances.iter().filter(here).filter(|row| row[2] == "running").map(name).collect();
            // On a busy machine a node may have been silent for a moment, and others got ready for its death.
            eventually(&format!("{node} runs {running:?} and nothing else"), || self.guests(node) == running);
        }
        self.wait_for_exempt(on, &[]);
        let verify = self.run(on, "gnt-cluster verify");
        // That stands as long as too few nodes vote.
        let is_standing = |line: &str| line.contains("there is no automatic failover");
        let warns = lab::warnings(&verify.stdout).any(|line| !is_standing(line));
        assert!(verify.status.success() && !warns, "{}{}", verify.stdout, verify.stderr);
    }

    /// Names of the instances that have a file on a node.
    fn disks(&self, node: &str) -> BTreeSet<String> {
        let folders = fs::read_dir(self.at(node).disks_dir()).unwrap().map(|entry| entry.unwrap());
        folders.map(|folder| folder.file_name().into_string().unwrap()).collect()
    }

    /// Names of the guests on a node, one for each QEMU process and each run of the hypervisor `fake`.
    pub fn guests(&self, node: &str) -> Vec<String> {
        let script = "for p in /proc/[0-9]*; do tr '\\0' '\\n' <$p/cmdline; done 2>/dev/null";
        let said = self.ok(node, script);
        // A QEMU's argument; the shell's own command line has no line that begins so.
        let mut names: Vec<String> = said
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

/// `None` if the process has ended.
fn process_age(pid: i32) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Field 22, in hundredths of a second since the boot.
    let started: f64 = stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
    let uptime: f64 = fs::read_to_string("/proc/uptime").ok()?.split(' ').next()?.parse().ok()?;
    Duration::try_from_secs_f64(uptime - started / 100.0).ok()
}

fn is_in_sync(disk: &DiskReport) -> bool {
    let state = |replica: &protocol::disks::NodeReplica| Some(replica.report.as_ref()?.state.clone());
    disk.in_sync.len() == 2 && disk.replicas.iter().all(|it| state(it).as_deref() == Some("UpToDate"))
}

/// Waits until the guest has written more than `before`, and was never told a lie. Returns how much it has.
#[track_caller]
pub fn still_works(cluster: &Cluster, guest: Ipv4Addr, before: u64) -> u64 {
    let mut writes = 0;
    eventually("the guest writes", || match work(&cluster.client().unwrap(), guest).unwrap() {
        Some((now, how)) => {
            assert_eq!(how, "ok", "after {now} writes");
            writes = now;
            now > before
        }
        None => false,
    });
    writes
}

/// Waits for something that nothing announces.
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "not within {PATIENCE:?}: {what}");
        pause();
    }
}

/// Chance from the seed in `CARDUME_TEST_SEED`, or a fixed one.
pub fn dice() -> Rng {
    Rng::new(seed())
}

/// The seed in `CARDUME_TEST_SEED`, or a fixed one.
pub fn seed() -> u64 {
    let seed = std::env::var("CARDUME_TEST_SEED").map_or(1, |seed| seed.parse().expect("a number as the seed"));
    println!("CARDUME_TEST_SEED={seed}");
    seed
}
