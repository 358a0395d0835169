//! Creating and destroying a lab, and controlling its nodes.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use network::netns::NetNs;
use nix::sys::signal::Signal;
use nix::unistd::Uid;

use crate::emulated::{self, Emulated, Machine};
use crate::error::Error;
use crate::faultfs::{self, DiskFaults, DiskRequest};
use crate::init::{self, DAEMON_STOP_TIMEOUT, InitConfig, SHUTDOWN_TIMEOUT};
use crate::launch::Launch;
use crate::layout::{self, Files, MAX_NODES, SWITCH};
use crate::links::{self, Link, LinkFault};
use crate::mounts::MOUNT_POINTS;
use crate::node::Node;
use crate::parts::{Part, has_started};
use crate::process::{Process, terminate};
use crate::record::{DirLock, FaultyDisk, Member, Record, Role, boot};
use crate::{PRIVATE_QEMU, ceph, large_disk, programs, relay, watcher};

/// How long a daemon may take to listen on its API socket.
const DAEMON_START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The configuration of a lab.
#[derive(Debug, Clone)]
pub struct Config {
    /// The directory for all of the lab's files. It is created at start and removed at the end.
    pub dir: PathBuf,
    /// The number of nodes, excluding the witness.
    pub nodes: u8,
    /// Whether there is a witness.
    pub witness: bool,
    /// The path of `cardume`. `cardume-lab` must be next to it, unless the running program is `cardume-lab` or calls
    /// [`entry`](crate::entry) itself. Both are linked or copied, so that a rebuild does not disturb a running lab.
    pub binary: PathBuf,
    /// The command that a node's init runs: the guard, which starts the daemon.
    pub daemon: Vec<String>,
    /// Whether the state directories are on disks with fault injection. A killed node then loses unsynced writes.
    pub faulty_disks: bool,
    /// Whether the state directories are on a sparse file system of 16 TiB.
    pub large_disk: bool,
    /// Whether guests run in [`PRIVATE_QEMU`] instead of the nodes' own QEMU.
    pub private_qemu: bool,
    /// The number of OSDs of the lab's [Ceph](Lab::ceph). With 0, there is no Ceph.
    pub ceph_osds: u8,
    /// If set, the nodes (but usually not the witness) are emulated machines.
    pub emulated: Option<Emulated>,
}

impl Default for Config {
    /// Returns two nodes and a witness, using the `cardume` next to the running program (or `CARDUME_BIN`), in
    /// `/var/tmp/cardume-lab` (or `CARDUME_LAB_DIR`).
    fn default() -> Config {
        let path = |variable| std::env::var_os(variable).map(PathBuf::from);
        Config {
            dir: path("CARDUME_LAB_DIR").unwrap_or_else(|| "/var/tmp/cardume-lab".into()),
            nodes: 2,
            witness: true,
            binary: path("CARDUME_BIN").unwrap_or_else(programs::product),
            daemon: ["cardume", "guard", "--state-dir", "/var/lib/cardume"].map(str::to_owned).to_vec(),
            faulty_disks: false,
            large_disk: false,
            private_qemu: false,
            ceph_osds: 0,
            emulated: None,
        }
    }
}

pub(crate) fn require_root() -> Result<(), Error> {
    if Uid::effective().is_root() { Ok(()) } else { Err(Error::NotRoot) }
}

/// A running lab. One from [`up`](Lab::up) ends on drop, or with this process, unless it is [kept](Lab::keep).
#[derive(Debug)]
pub struct Lab {
    files: Files,
    owned: bool,
}

/// The status of a lab member.
#[derive(Debug, Clone)]
pub struct Status {
    /// The member's name.
    pub name: String,
    /// The public address.
    pub address: Ipv4Addr,
    /// The host PID of the member's init, or `None` if the member is down.
    pub pid: Option<i32>,
    /// The fault on the public link.
    pub public: Option<LinkFault>,
    /// The fault on the replication link.
    pub replication: Option<LinkFault>,
    /// The disk faults, or `None` if the lab has no disk fault injection.
    pub disk: Option<DiskFaults>,
}

impl Lab {
    /// Starts a lab, after removing leftovers of an interrupted run. Fails if a lab is running in the same directory.
    pub fn up(mut config: Config) -> Result<Lab, Error> {
        require_root()?;
        if !(1..=MAX_NODES).contains(&config.nodes) {
            return Err(Error::Count { asked: config.nodes, max: MAX_NODES });
        }
        if config.ceph_osds > 0 {
            ceph::check(&config)?;
        }
        if config.private_qemu {
            if !Path::new(PRIVATE_QEMU).exists() {
                return Err(Error::NoPrivateQemu);
            }
            config.daemon.push(format!("--qemu={PRIVATE_QEMU}"));
        }
        if config.emulated.is_some() {
            emulated::require_guest_files()?;
            emulated::ensure()?;
        }
        let dir = std::path::absolute(&config.dir).map_err(Error::file("find", &config.dir))?;
        let files = Files(dir);
        fs::create_dir_all(files.dir()).map_err(Error::file("create", files.dir()))?;
        let lock = DirLock::acquire(files.dir())?.ok_or_else(|| Error::NoLab(files.dir().to_owned()))?;
        clear_leftovers(&files)?;
        let mut record = Record::new(&config)?;
        record.save(&files)?;
        // From here on, an error tears down whatever has been created.
        let lab = Lab { files, owned: true };
        let result = lab.build(&config, &mut record);
        drop(lock);
        result.map(|()| lab)
    }

    fn build(&self, config: &Config, record: &mut Record) -> Result<(), Error> {
        for path in MOUNT_POINTS {
            fs::create_dir_all(path).map_err(Error::file("create", path))?;
        }
        crate::accelerator::probe();
        let bin = self.files.bin();
        for dir in [&bin, &self.files.pdu_dir(), &self.files.shared()] {
            fs::create_dir_all(dir).map_err(Error::file("create", dir))?;
        }
        programs::install(&config.binary, &bin)?;
        let named: Vec<(String, Ipv4Addr)> =
            record.members.iter().filter_map(|m| Some((m.name.clone(), m.address?))).collect();
        let names: Vec<String> = record.members.iter().map(|m| m.name.clone()).collect();
        if config.large_disk {
            large_disk::mount(&self.files, &names)?;
        }
        for name in &names {
            for dir in [self.files.state(name), self.files.logs(name), self.files.disks(name), self.files.exports(name)]
            {
                fs::create_dir_all(&dir).map_err(Error::file("create", dir))?;
            }
            let hosts = self.files.hosts(name);
            fs::write(&hosts, layout::hosts(&named)).map_err(Error::file("write", hosts))?;
        }
        watcher::start(&self.files, record)?;
        if let Some(emulated) = &config.emulated {
            emulated::build_tools_disk(&self.files, emulated, config.private_qemu, &layout::hosts(&named))?;
        }
        names.iter().try_for_each(|name| self.start_member(record, name))?;
        // The machines boot and install the package in parallel.
        let record = &*record;
        thread::scope(|scope| {
            let machines = record.members.iter().filter(|member| member.machine.is_some());
            let waits: Vec<_> = machines.map(|it| scope.spawn(|| self.wait_for_machine(record, &it.name))).collect();
            waits.into_iter().try_for_each(|wait| wait.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    /// Waits until an emulated node has booted.
    fn wait_for_machine(&self, record: &Record, name: &str) -> Result<(), Error> {
        if record.member(name)?.machine.is_none() {
            return Ok(());
        }
        emulated::wait_until_up(&self.node(name)?, &self.files.logs(name).join("console.log"))
    }

    /// Opens an existing lab. Dropping the handle leaves the lab running.
    pub fn open(dir: &Path) -> Result<Lab, Error> {
        require_root()?;
        let dir = std::path::absolute(dir).map_err(Error::file("find", dir))?;
        let lab = Lab { files: Files(dir), owned: false };
        lab.record()?;
        Ok(lab)
    }

    /// Returns another handle to this lab. Dropping it leaves the lab running.
    pub(crate) fn clone_handle(&self) -> Lab {
        Lab { files: self.files.clone(), owned: false }
    }

    /// Leaves the lab running after this program exits.
    pub fn keep(mut self) -> Result<(), Error> {
        self.owned = false;
        self.update(|record| {
            record.owner = None;
            Ok(())
        })
    }

    /// Kills all of the lab's processes and removes its directory.
    pub fn down(mut self) -> Result<(), Error> {
        self.owned = false;
        self.tear_down()
    }

    fn tear_down(&self) -> Result<(), Error> {
        let Some(_lock) = DirLock::acquire(self.files.dir())? else {
            return Ok(());
        };
        if let Some(record) = Record::load(&self.files)? {
            terminate(&record.processes(), Signal::SIGKILL, Duration::ZERO)
                .map_err(Error::process("kill", "the lab"))?;
            clear(&self.files)?;
            fs::remove_dir(self.files.dir()).map_err(Error::file("remove", self.files.dir()))?;
        }
        Ok(())
    }

    /// Looks up a node, the witness or the client by name.
    pub fn node(&self, name: &str) -> Result<Node, Error> {
        let record = self.record()?;
        let member = record.member(name)?;
        let address = member.address.unwrap_or(Ipv4Addr::UNSPECIFIED);
        Ok(Node { name: name.to_owned(), address, files: self.files.clone() })
    }

    /// Returns the nodes that have a VM process for this guest, running or paused. A standby that has never run does
    /// not count; see [`Self::nodes_with_vm`].
    pub fn nodes_running(&self, guest: &str) -> Result<Vec<String>, Error> {
        let mut places = self.processes(guest)?;
        if places.iter().any(|(_, pid)| has_started(*pid)) {
            places.retain(|(_, pid)| has_started(*pid));
        }
        Ok(places.into_iter().map(|(node, _)| node).collect())
    }

    /// Returns the nodes that have a VM process for this guest, including standbys that have never run.
    pub fn nodes_with_vm(&self, guest: &str) -> Result<Vec<String>, Error> {
        Ok(self.processes(guest)?.into_iter().map(|(node, _)| node).collect())
    }

    fn processes(&self, guest: &str) -> Result<Vec<(String, i32)>, Error> {
        let mut found = Vec::new();
        for status in self.status()?.into_iter().filter(|status| status.pid.is_some()) {
            if let Some(pid) = self.node(&status.name)?.pid_of(&Part::Guest(guest.to_owned()))? {
                found.push((status.name, pid));
            }
        }
        Ok(found)
    }

    /// Returns the client namespace, from which the cluster is observed on the public network.
    pub fn client(&self) -> Result<Node, Error> {
        self.node(layout::CLIENT)
    }

    /// Returns the status of the nodes, the witness, the client and Ceph.
    pub fn status(&self) -> Result<Vec<Status>, Error> {
        let members = self.record()?.members;
        let status = |m: Member| {
            Some(Status {
                address: m.address?,
                pid: m.running().map(|p| p.pid),
                name: m.name,
                public: m.public,
                replication: m.replication,
                disk: m.disk.map(|disk| disk.faults),
            })
        };
        Ok(members.into_iter().filter_map(status).collect())
    }

    /// Returns the names of the nodes and the witness.
    pub fn members(&self) -> Result<Vec<String>, Error> {
        let nodes = self.record()?.members.into_iter().filter(|member| member.role == Role::Node);
        Ok(nodes.map(|member| member.name).collect())
    }

    /// Runs a shell command that must succeed on a node, and returns its output.
    pub(crate) fn run_checked(&self, node: &str, line: &str) -> Result<String, Error> {
        Ok(self.node(node)?.command(["sh", "-c", line]).checked()?.stdout)
    }

    /// Kills a node, simulating a power failure. Its files remain, except for unsynced writes to a disk with [fault
    /// injection](Config::faulty_disks).
    pub fn kill(&self, name: &str) -> Result<(), Error> {
        self.cut_power(name, None)
    }

    /// Kills a node with torn writes: `seed` decides whether each unsynced sector keeps its old or its latest content.
    /// Requires disk fault injection.
    pub fn kill_torn(&self, name: &str, seed: u64) -> Result<(), Error> {
        self.cut_power(name, Some(seed))
    }

    /// Like [`Self::kill`], but no peer sees the node's connections close, so each has to wait for its own timeout.
    pub fn kill_silently(&self, name: &str) -> Result<(), Error> {
        links::unplug(&switch(&self.record()?)?, name)?;
        self.kill(name)
    }

    fn cut_power(&self, name: &str, seed: Option<u64>) -> Result<(), Error> {
        self.update(|record| {
            let switch = switch(record)?;
            let member = record.member_mut(name)?;
            let process = member.running().ok_or_else(|| Error::NotRunning(name.to_owned()))?;
            let disk = match (member.disk, seed) {
                (Some(_), seed) => {
                    // Unplug first, so that no peer sees how the node reacts to losing its disk.
                    links::unplug(&switch, name)?;
                    faultfs::send_request(&self.files, name, &DiskRequest::LosePower(seed))
                }
                (None, None) => Ok(()),
                (None, Some(_)) => return Err(Error::NoFaultyDisks),
            };
            terminate(&[process], Signal::SIGKILL, Duration::ZERO).map_err(Error::process("kill", name))?;
            disk?;
            member.process = None;
            links::unplug(&switch, name)
        })
    }

    /// Shuts a node down like `poweroff`: evacuates it, terminates its daemon, then kills the remaining processes.
    /// Several nodes may be stopped concurrently.
    pub fn stop(&self, name: &str) -> Result<(), Error> {
        let record = self.record()?;
        let member = record.member(name)?;
        if member.machine.is_some() {
            // QEMU exits when the machine powers off.
            emulated::power_off(&self.node(name)?)?;
        } else {
            let process = member.running().ok_or_else(|| Error::NotRunning(name.to_owned()))?;
            terminate(&[process], Signal::SIGTERM, SHUTDOWN_TIMEOUT + 2 * DAEMON_STOP_TIMEOUT)
                .map_err(Error::process("stop", name))?;
        }
        self.update(|record| {
            record.member_mut(name)?.process = None;
            links::unplug(&switch(record)?, name)
        })
    }

    /// Sets the faults of a node's disk. They persist across restarts of the node.
    pub fn set_disk(&self, name: &str, faults: DiskFaults) -> Result<(), Error> {
        self.update(|record| {
            record.member_mut(name)?.disk.as_mut().ok_or(Error::NoFaultyDisks)?.faults = faults;
            faultfs::send_request(&self.files, name, &DiskRequest::Faults(faults))
        })
    }

    /// Restarts a node after [`kill`](Lab::kill) or [`stop`](Lab::stop), with its previous files and link faults.
    pub fn start(&self, name: &str) -> Result<(), Error> {
        self.update(|record| self.start_member(record, name))?;
        self.wait_for_machine(&self.record()?, name)
    }

    /// Injects a fault into one or both of a node's links.
    pub fn cut(&self, name: &str, link: Link, cut: LinkFault) -> Result<(), Error> {
        self.update_links(name, |member| {
            if link.has_public() {
                member.public = Some(cut);
            }
            if link.has_replication() && member.role == Role::Node {
                member.replication = Some(cut);
            }
        })
    }

    /// Clears the faults of both of a node's links.
    pub fn heal(&self, name: &str) -> Result<(), Error> {
        self.update_links(name, |member| {
            member.public = None;
            member.replication = None;
        })
    }

    fn update_links(&self, name: &str, change: impl FnOnce(&mut Member)) -> Result<(), Error> {
        self.update(|record| {
            let switch = switch(record)?;
            let member = record.member_mut(name)?;
            change(member);
            links::apply(&switch, name, member.public, member.replication)?;
            let delayed = links::delayed_links(member);
            relay::restart(&self.files, record, name, delayed)
        })
    }

    /// Waits until a node's daemon accepts local commands.
    pub fn wait_for_daemon(&self, name: &str) -> Result<(), Error> {
        let node = self.node(name)?;
        if node.is_emulated()? {
            return emulated::wait_for_daemon(&node);
        }
        let deadline = Instant::now() + DAEMON_START_TIMEOUT;
        // There is no notification when a Unix socket starts listening, so poll.
        while UnixStream::connect(node.api_socket()?).is_err() {
            if Instant::now() > deadline {
                return Err(Error::timeout("daemon listening", name, DAEMON_START_TIMEOUT, tail(&node.daemon_log())));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn record(&self) -> Result<Record, Error> {
        Record::require(&self.files)
    }

    /// Updates the record under the lab's lock. It is saved even if `change` fails, to keep partial progress.
    fn update<T>(&self, change: impl FnOnce(&mut Record) -> Result<T, Error>) -> Result<T, Error> {
        let none = || Error::NoLab(self.files.dir().to_owned());
        let _lock = DirLock::acquire(self.files.dir())?.ok_or_else(none)?;
        let mut record = self.record()?;
        let result = change(&mut record);
        record.save(&self.files)?;
        result
    }

    fn start_member(&self, record: &mut Record, name: &str) -> Result<(), Error> {
        let member = record.member(name)?;
        if member.running().is_some() {
            return Err(Error::AlreadyRunning(name.to_owned()));
        }
        if let Some(machine) = member.machine {
            machine.make_disks(&self.files, name)?;
        }
        let has_disk = faultfs::start(&self.files, record, name)?;
        let init = Launch::start(&self.files, name, init::COMMAND)?;
        let process = init.process;
        record.member_mut(name)?.process = Some(process);
        record.save(&self.files)?;

        let result = (|| {
            let member = record.member(name)?;
            let inside = links::namespace(name, Some(process))?;
            match member.role {
                Role::Switch => links::build_switch(&inside)?,
                Role::Node | Role::Client | Role::Ceph { .. } => links::connect(&switch(record)?, member, &inside)?,
            }
            let delayed = links::delayed_links(member);
            let machine = member.machine.zip(member.address).map(|(machine, address)| machine.command(name, address));
            let restart = machine.is_none();
            let daemon = match member.role {
                Role::Node => machine.or_else(|| Some(record.daemon.clone())),
                Role::Ceph { osds } => Some(ceph::daemon(osds)),
                Role::Client | Role::Switch => None,
            };
            relay::restart(&self.files, record, name, delayed)?;
            if has_disk {
                faultfs::send_request(&self.files, name, &DiskRequest::Mount(process.pid))?;
            }
            init.configure(&InitConfig { dir: self.files.dir().to_owned(), name: name.to_owned(), daemon, restart })
        })();
        if result.is_err() {
            terminate(&[process], Signal::SIGKILL, Duration::ZERO).map_err(Error::process("start", name))?;
            record.member_mut(name)?.process = None;
        }
        result
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if !self.owned {
            return;
        }
        if thread::panicking() {
            // Print the daemon logs and the guests' consoles before they are deleted.
            for status in self.status().unwrap_or_default() {
                let inside = self.node(&status.name).ok().and_then(|node| emulated::logs(&node));
                let log = inside.unwrap_or_else(|| tail(&self.files.daemon_log(&status.name)));
                if !log.is_empty() {
                    eprintln!("--- end of the log of {}'s daemon\n{log}", status.name);
                }
                let instances = fs::read_dir(self.files.logs(&status.name).join("instances"));
                for file in instances.into_iter().flatten().flatten().map(|entry| entry.path()) {
                    if file.extension().is_some_and(|kind| kind == "console") {
                        eprintln!("--- end of {}\n{}", file.display(), tail(&file));
                    }
                }
            }
        }
        if let Err(error) = self.tear_down() {
            eprintln!("could not tear down the lab in {}: {error}", self.files.dir().display());
        }
    }
}

impl Record {
    fn new(config: &Config) -> Result<Record, Error> {
        let member = |name: String, role, address| Member {
            name,
            role,
            address,
            process: None,
            public: None,
            replication: None,
            disk: (config.faulty_disks && role == Role::Node).then(FaultyDisk::default),
            relay: None,
            machine: None,
        };
        let client = member(layout::CLIENT.to_owned(), Role::Client, Some(layout::CLIENT_ADDRESS));
        let mut members = vec![member(SWITCH.to_owned(), Role::Switch, None), client];
        if let osds @ 1.. = config.ceph_osds {
            members.push(member(layout::CEPH.to_owned(), Role::Ceph { osds }, Some(layout::CEPH_ADDRESS)));
        }
        for (index, (name, address)) in layout::nodes(config.nodes, config.witness).into_iter().enumerate() {
            let emulated =
                config.emulated.as_ref().filter(|emulated| emulated.plain || index < usize::from(config.nodes));
            let machine = emulated.map(|emulated| Machine::new(emulated, index, config.nodes));
            members.push(Member { machine, ..member(name, Role::Node, Some(address)) });
        }
        let owner = Process::current().map_err(Error::process("find", "this program"))?;
        Ok(Record { boot: boot()?, owner: Some(owner), watcher: None, daemon: config.daemon.clone(), members })
    }
}

fn switch(record: &Record) -> Result<NetNs, Error> {
    links::namespace(SWITCH, record.member(SWITCH)?.process)
}

/// Empties the directory, after checking that it holds only an abandoned lab.
fn clear_leftovers(files: &Files) -> Result<(), Error> {
    let Some(record) = Record::load(files)? else {
        // An interruption before the first save leaves at most a partial record file.
        let entries = fs::read_dir(files.dir()).map_err(Error::file("list", files.dir()))?;
        let ours = |name: OsString| name == "lab.json.new";
        let foreign = entries.filter_map(Result::ok).any(|entry| !ours(entry.file_name()));
        return if foreign { Err(Error::NotALab(files.dir().to_owned())) } else { Ok(()) };
    };
    match record.owner {
        Some(owner) if owner.is_alive() => {
            return Err(Error::InUse { dir: files.dir().to_owned(), pid: owner.pid });
        }
        None if record.members.iter().any(|m| m.running().is_some()) => {
            return Err(Error::Running(files.dir().to_owned()));
        }
        _ => {}
    }
    terminate(&record.processes(), Signal::SIGKILL, Duration::ZERO)
        .map_err(Error::process("kill", "the processes of an earlier lab"))?;
    clear(files)
}

/// Empties the directory. The record goes last, so that an interruption leaves a recognisable lab.
pub(crate) fn clear(files: &Files) -> Result<(), Error> {
    let failed = |path: &Path| Error::file("remove", path.to_owned());
    let record = files.record();
    large_disk::unmount(files)?;
    for entry in fs::read_dir(files.dir()).map_err(failed(files.dir()))? {
        let path = entry.map_err(failed(files.dir()))?.path();
        if path.is_dir() && !path.is_symlink() {
            fs::remove_dir_all(&path).map_err(failed(&path))?;
        } else if path != record {
            fs::remove_file(&path).map_err(failed(&path))?;
        }
    }
    match fs::remove_file(&record) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(&record)(error)),
        _ => Ok(()),
    }
}

/// Returns the last lines of a log file.
pub(crate) fn tail(path: &Path) -> String {
    let text = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(40)..].join("\n")
}
