//! A lab as a whole, and its nodes.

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

use crate::cables::{self, Cable, Cut};
use crate::emulated::{self, Emulated, Machine};
use crate::error::Error;
use crate::faultfs::{self, DiskFaults, DiskRequest};
use crate::init::{self, Orders, PATIENCE, SHUTDOWN_TIMEOUT};
use crate::launch::Launch;
use crate::layout::{self, Files, MAX_NODES, SWITCH};
use crate::mounts::MOUNT_POINTS;
use crate::node::Node;
use crate::parts::{Part, has_begun};
use crate::process::{Process, end};
use crate::record::{DirLock, FaultyDisk, Member, Record, Role, boot};
use crate::{programs, relay};

/// How long a daemon may take to listen there.
const DAEMON: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(10);

/// What a lab is to be like.
#[derive(Debug, Clone)]
pub struct Config {
    /// The directory in which everything of the lab is; it is made, and removed at the end.
    pub dir: PathBuf,
    /// How many nodes, besides the witness.
    pub nodes: u8,
    /// Whether there is a witness.
    pub witness: bool,
    /// The program `cardume`. Beside it is `cardume-lab`, unless that is the running program, or this one calls
    /// [`entry`](crate::entry) itself. Both are linked or copied: a build does not disturb a lab that runs.
    pub binary: PathBuf,
    /// What a node's init runs: the guard, which starts the daemon.
    pub daemon: Vec<String>,
    /// Whether the disks of the nodes and of the witness, where their state directories are, can have faults. A node that
    /// is killed then loses what it had not synced.
    pub faulty_disks: bool,
    /// The nodes are whole machines; the witness is not.
    pub emulated: Option<Emulated>,
}

impl Default for Config {
    /// Two nodes and a witness, of the `cardume` beside the running program (or the one that `CARDUME_BIN` names), in
    /// `/var/tmp/cardume-lab` (or the directory that `CARDUME_LAB_DIR` names).
    fn default() -> Config {
        let path = |variable| std::env::var_os(variable).map(PathBuf::from);
        Config {
            dir: path("CARDUME_LAB_DIR").unwrap_or_else(|| "/var/tmp/cardume-lab".into()),
            nodes: 2,
            witness: true,
            binary: path("CARDUME_BIN").unwrap_or_else(programs::product),
            daemon: ["cardume", "guard", "--state-dir", "/var/lib/cardume"].map(str::to_owned).to_vec(),
            faulty_disks: false,
            emulated: None,
        }
    }
}

pub(crate) fn need_root() -> Result<(), Error> {
    if Uid::effective().is_root() { Ok(()) } else { Err(Error::NotRoot) }
}

/// A running lab. One that was brought [`up`](Lab::up) is taken down when this is dropped, also on a panic,
/// unless it is [kept](Lab::keep).
#[derive(Debug)]
pub struct Lab {
    files: Files,
    owned: bool,
}

/// How a member of a lab is.
#[derive(Debug, Clone)]
pub struct Status {
    /// Its name.
    pub name: String,
    /// Its public address.
    pub address: Ipv4Addr,
    /// The number of its PID 1 on the machine; `None` when it is down.
    pub pid: Option<i32>,
    /// What is wrong with its cable to the public network.
    pub public: Option<Cut>,
    /// What is wrong with its cable to the replication network.
    pub replication: Option<Cut>,
    /// What is wrong with its disk; `None` where disks have no faults.
    pub disk: Option<DiskFaults>,
}

impl Lab {
    /// Brings up a lab. What an interrupted run left in the same directory is cleared away first; a lab that
    /// runs there is an error.
    pub fn up(config: Config) -> Result<Lab, Error> {
        need_root()?;
        if !(1..=MAX_NODES).contains(&config.nodes) {
            return Err(Error::Count { asked: config.nodes, max: MAX_NODES });
        }
        if config.emulated.is_some() {
            emulated::need_guest_files()?;
            emulated::ensure()?;
        }
        let dir = std::path::absolute(&config.dir).map_err(Error::file("find", &config.dir))?;
        let files = Files(dir);
        fs::create_dir_all(files.dir()).map_err(Error::file("create", files.dir()))?;
        let lock = DirLock::acquire(files.dir())?.ok_or_else(|| Error::NoLab(files.dir().to_owned()))?;
        clear_remains(&files)?;
        let mut record = Record::new(&config)?;
        record.save(&files)?;
        // From here on an error takes down what is there.
        let lab = Lab { files, owned: true };
        let result = lab.build(&config, &mut record);
        drop(lock);
        result.map(|()| lab)
    }

    fn build(&self, config: &Config, record: &mut Record) -> Result<(), Error> {
        for path in MOUNT_POINTS {
            fs::create_dir_all(path).map_err(Error::file("create", path))?;
        }
        let bin = self.files.bin();
        for dir in [&bin, &self.files.outlets(), &self.files.shared()] {
            fs::create_dir_all(dir).map_err(Error::file("create", dir))?;
        }
        programs::install(&config.binary, &bin)?;
        let named: Vec<(String, Ipv4Addr)> =
            record.members.iter().filter_map(|m| Some((m.name.clone(), m.address?))).collect();
        let names: Vec<String> = record.members.iter().map(|m| m.name.clone()).collect();
        for name in &names {
            for dir in [self.files.state(name), self.files.logs(name), self.files.disks(name), self.files.exports(name)]
            {
                fs::create_dir_all(&dir).map_err(Error::file("create", dir))?;
            }
            let hosts = self.files.hosts(name);
            fs::write(&hosts, layout::hosts(&named)).map_err(Error::file("write", hosts))?;
        }
        if let Some(emulated) = &config.emulated {
            emulated::tools(&self.files, emulated, &layout::hosts(&named))?;
        }
        names.iter().try_for_each(|name| self.start_member(record, name))?;
        // They boot, and install the package, side by side.
        let record = &*record;
        thread::scope(|scope| {
            let machines = record.members.iter().filter(|member| member.machine.is_some());
            let waits: Vec<_> = machines.map(|it| scope.spawn(|| self.wait_for_machine(record, &it.name))).collect();
            waits.into_iter().try_for_each(|wait| wait.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    /// Waits until a node that is a whole machine has booted.
    fn wait_for_machine(&self, record: &Record, name: &str) -> Result<(), Error> {
        if record.member(name)?.machine.is_none() {
            return Ok(());
        }
        emulated::wait_until_up(&self.node(name)?, &self.files.logs(name).join("console.log"))
    }

    /// The lab in this directory, whoever brought it up. Dropping it changes nothing.
    pub fn open(dir: &Path) -> Result<Lab, Error> {
        need_root()?;
        let dir = std::path::absolute(dir).map_err(Error::file("find", dir))?;
        let lab = Lab { files: Files(dir), owned: false };
        lab.record()?;
        Ok(lab)
    }

    /// The same lab once more; dropping it changes nothing.
    pub(crate) fn again(&self) -> Lab {
        Lab { files: self.files.clone(), owned: false }
    }

    /// Lets the lab run on when this program ends.
    pub fn keep(mut self) -> Result<(), Error> {
        self.owned = false;
        self.update(|record| {
            record.owner = None;
            Ok(())
        })
    }

    /// Ends everything in the lab at once and removes its directory.
    pub fn down(mut self) -> Result<(), Error> {
        self.owned = false;
        self.take_down()
    }

    fn take_down(&self) -> Result<(), Error> {
        let Some(_lock) = DirLock::acquire(self.files.dir())? else {
            return Ok(());
        };
        if let Some(record) = Record::load(&self.files)? {
            end(&record.processes(), Signal::SIGKILL, Duration::ZERO).map_err(Error::process("end", "the lab"))?;
            clear(&self.files)?;
            fs::remove_dir(self.files.dir()).map_err(Error::file("remove", self.files.dir()))?;
        }
        Ok(())
    }

    /// A node (or the witness, or the client) by name.
    pub fn node(&self, name: &str) -> Result<Node, Error> {
        let record = self.record()?;
        let member = record.member(name)?;
        let address = member.address.unwrap_or(Ipv4Addr::UNSPECIFIED);
        Ok(Node { name: name.to_owned(), address, files: self.files.clone() })
    }

    /// The nodes on which there is a process with a guest of this name, running or stopped. One that only stands ready for the
    /// death of another does not count; see [`Self::places`].
    pub fn homes(&self, guest: &str) -> Result<Vec<String>, Error> {
        let mut places = self.processes(guest)?;
        if places.iter().any(|(_, pid)| has_begun(*pid)) {
            places.retain(|(_, pid)| has_begun(*pid));
        }
        Ok(places.into_iter().map(|(node, _)| node).collect())
    }

    /// The nodes on which there is a process with a guest of this name, whether it was ever let go on or not.
    pub fn places(&self, guest: &str) -> Result<Vec<String>, Error> {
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

    /// The namespace on the public network from which the cluster is observed.
    pub fn client(&self) -> Result<Node, Error> {
        self.node(layout::CLIENT)
    }

    /// How nodes, witness and client are.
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

    /// Ends everything in a node at once, as pulling its plug would. Its state stays, but for what it had not synced if it has
    /// a disk with [faults](Config::faulty_disks).
    pub fn kill(&self, name: &str) -> Result<(), Error> {
        self.cut_power(name, None)
    }

    /// Pulls the plug of a node whose disk can have faults, while that is writing: each sector that was not synced is as it
    /// was before, or as it was written last. Which, the seed decides.
    pub fn kill_torn(&self, name: &str, seed: u64) -> Result<(), Error> {
        self.cut_power(name, Some(seed))
    }

    fn cut_power(&self, name: &str, seed: Option<u64>) -> Result<(), Error> {
        self.end_member(name, |switch, member, process| {
            let disk = match (member.disk, seed) {
                (Some(_), seed) => {
                    // Nobody is to hear what the node makes of a disk that has no power any more.
                    cables::unplug(switch, name)?;
                    faultfs::ask(&self.files, name, &DiskRequest::LosePower(seed))
                }
                (None, None) => Ok(()),
                (None, Some(_)) => return Err(Error::NoFaultyDisks),
            };
            end(&[process], Signal::SIGKILL, Duration::ZERO).map_err(Error::process("end", name))?;
            disk
        })
    }

    /// Shuts a node down as `poweroff` does: it is emptied and leaves, its daemon is asked to end, then everything else in it is
    /// killed. Several nodes can be stopped at the same time.
    pub fn stop(&self, name: &str) -> Result<(), Error> {
        let record = self.record()?;
        let member = record.member(name)?;
        if member.machine.is_some() {
            // Its process ends with it.
            emulated::switch_off(&self.node(name)?)?;
        } else {
            let process = member.running().ok_or_else(|| Error::NotRunning(name.to_owned()))?;
            end(&[process], Signal::SIGTERM, SHUTDOWN_TIMEOUT + 2 * PATIENCE).map_err(Error::process("end", name))?;
        }
        self.update(|record| {
            record.member_mut(name)?.process = None;
            cables::unplug(&switch(record)?, name)
        })
    }

    fn end_member(
        &self,
        name: &str,
        how: impl FnOnce(&NetNs, &Member, Process) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.update(|record| {
            let switch = switch(record)?;
            let member = record.member_mut(name)?;
            let process = member.running().ok_or_else(|| Error::NotRunning(name.to_owned()))?;
            how(&switch, member, process)?;
            member.process = None;
            cables::unplug(&switch, name)
        })
    }

    /// Changes what is wrong with a node's disk. It stays so until it is changed again, also if the node is killed and
    /// started.
    pub fn set_disk(&self, name: &str, faults: DiskFaults) -> Result<(), Error> {
        self.update(|record| {
            record.member_mut(name)?.disk.as_mut().ok_or(Error::NoFaultyDisks)?.faults = faults;
            faultfs::ask(&self.files, name, &DiskRequest::Faults(faults))
        })
    }

    /// Starts a node again after [`kill`](Lab::kill) or [`stop`](Lab::stop), with the state that it had. Cuts of
    /// its cables stay.
    pub fn start(&self, name: &str) -> Result<(), Error> {
        self.update(|record| self.start_member(record, name))?;
        self.wait_for_machine(&self.record()?, name)
    }

    /// Cuts a node's cables.
    pub fn cut(&self, name: &str, cable: Cable, cut: Cut) -> Result<(), Error> {
        self.set_cables(name, |member| {
            if cable.has_public() {
                member.public = Some(cut);
            }
            if cable.has_replication() && member.role == Role::Node {
                member.replication = Some(cut);
            }
        })
    }

    /// Mends both of a node's cables.
    pub fn heal(&self, name: &str) -> Result<(), Error> {
        self.set_cables(name, |member| {
            member.public = None;
            member.replication = None;
        })
    }

    fn set_cables(&self, name: &str, change: impl FnOnce(&mut Member)) -> Result<(), Error> {
        self.update(|record| {
            let switch = switch(record)?;
            let member = record.member_mut(name)?;
            change(member);
            cables::apply(&switch, name, member.public, member.replication)?;
            let ways = cables::long(member);
            relay::lay(&self.files, record, name, ways)
        })
    }

    /// Waits until a node's daemon accepts local commands.
    pub fn wait_for_daemon(&self, name: &str) -> Result<(), Error> {
        let node = self.node(name)?;
        if node.is_emulated()? {
            return emulated::wait_for_daemon(&node);
        }
        let deadline = Instant::now() + DAEMON;
        // A unix socket tells nobody that somebody listens on it now: trying is the only way to know.
        while UnixStream::connect(node.api_socket()?).is_err() {
            if Instant::now() > deadline {
                return Err(Error::Timeout {
                    what: "daemon listening".to_owned(),
                    node: name.to_owned(),
                    after: DAEMON,
                    seen: tail(&node.daemon_log()),
                });
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    fn record(&self) -> Result<Record, Error> {
        Record::load(&self.files)?.ok_or_else(|| Error::NoLab(self.files.dir().to_owned()))
    }

    /// Changes the record under the lab's lock. It is saved also when the change fails half-way: what was done
    /// until then is in it.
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
            let inside = cables::namespace(name, Some(process))?;
            match member.role {
                Role::Switch => cables::build_switch(&inside)?,
                Role::Node | Role::Client => cables::connect(&switch(record)?, member, &inside)?,
            }
            let ways = cables::long(member);
            let machine = member.machine.zip(member.address).map(|(machine, address)| machine.command(name, address));
            let restart = machine.is_none();
            let is_node = member.role == Role::Node;
            relay::lay(&self.files, record, name, ways)?;
            if has_disk {
                faultfs::ask(&self.files, name, &DiskRequest::Mount(process.pid))?;
            }
            init.order(&Orders {
                dir: self.files.dir().to_owned(),
                name: name.to_owned(),
                daemon: machine.or_else(|| is_node.then(|| record.daemon.clone())),
                restart,
            })
        })();
        if result.is_err() {
            end(&[process], Signal::SIGKILL, Duration::ZERO).map_err(Error::process("start", name))?;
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
            // The only chance to learn what the daemons had to say.
            for status in self.status().unwrap_or_default() {
                let log = tail(&self.files.daemon_log(&status.name));
                if !log.is_empty() {
                    eprintln!("--- end of the log of {}'s daemon\n{log}", status.name);
                }
            }
        }
        if let Err(error) = self.take_down() {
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
        let (client, address) = layout::client();
        let mut members =
            vec![member(SWITCH.to_owned(), Role::Switch, None), member(client, Role::Client, Some(address))];
        for (index, (name, address)) in layout::nodes(config.nodes, config.witness).into_iter().enumerate() {
            let emulated = config.emulated.as_ref().filter(|_| index < usize::from(config.nodes));
            let machine = emulated.map(|emulated| Machine::new(emulated.xen, index, config.nodes));
            members.push(Member { machine, ..member(name, Role::Node, Some(address)) });
        }
        let owner = Process::current().map_err(Error::process("find", "this program"))?;
        Ok(Record { boot: boot()?, owner: Some(owner), daemon: config.daemon.clone(), members })
    }
}

fn switch(record: &Record) -> Result<NetNs, Error> {
    cables::namespace(SWITCH, record.member(SWITCH)?.process)
}

/// Makes sure that the directory is empty, and that it was ours to empty.
fn clear_remains(files: &Files) -> Result<(), Error> {
    let Some(record) = Record::load(files)? else {
        // An interruption before the first record leaves at most its half-written file.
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
    end(&record.processes(), Signal::SIGKILL, Duration::ZERO).map_err(Error::process("end", "the remains of a lab"))?;
    clear(files)
}

/// Empties the directory; the record goes last, so that an interruption leaves a lab, not a riddle.
fn clear(files: &Files) -> Result<(), Error> {
    let failed = |path: &Path| Error::file("remove", path.to_owned());
    let record = files.record();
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

/// The last lines of a log.
pub(crate) fn tail(path: &Path) -> String {
    let text = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(40)..].join("\n")
}
