//! The `cardume lab` command.

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand, ValueEnum};

use crate::demo::{self, DemoArgs};
use crate::lifecycle::{self, LifecycleArgs};
use crate::output::print_line;
use crate::thesis::{self, ThesisArgs};
use crate::torture::{self, TortureArgs};
use crate::{Ceph, Config, DiskFault, DiskFaults, Emulated, Error, Forward, Guests, Lab, Link, LinkFault, Part, sys};

/// Run a complete cluster on this machine, in network namespaces.
#[derive(Debug, Args)]
pub struct LabArgs {
    /// The lab's directory [default: $CARDUME_LAB_DIR, else /var/tmp/cardume-lab]
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: LabCommand,
}

#[derive(Debug, Subcommand)]
enum LabCommand {
    /// Start a lab
    Up {
        /// Number of nodes
        #[arg(long, default_value_t = 2)]
        count: u8,
        /// Do not start a witness
        #[arg(long)]
        no_witness: bool,
        /// Enable disk fault injection; a killed node then loses its unsynced writes
        #[arg(long)]
        faulty_disks: bool,
        /// Run guests in the QEMU of scripts/qemu.sh, which supports ft=on without KVM
        #[arg(long)]
        private_qemu: bool,
        /// Also start a Ceph, with one OSD or this many
        #[arg(long, value_name = "OSDS", num_args = 0..=1, default_missing_value = "1", value_parser = clap::value_parser!(u8).range(1..=9))]
        ceph: Option<u8>,
        /// Type of the nodes
        #[arg(long, value_enum, default_value_t = Nodes::Namespaces)]
        nodes: Nodes,
        /// Run Xen on the emulated nodes
        #[arg(long)]
        xen: bool,
        /// Install this Debian package on the emulated nodes instead of using the local binary
        #[arg(long, value_name = "FILE")]
        package: Option<PathBuf>,
    },
    /// Build the boot image for emulated nodes if it is missing ('up' also does this)
    Image,
    /// List the lab's nodes and their state
    Status,
    /// Run a command inside a node, or in 'client' or 'ceph'
    Exec {
        /// The node
        node: String,
        /// The command
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },
    /// Kill a node, simulating a power failure
    Kill {
        /// The node
        node: String,
        /// Kill only this process: 'daemon', 'guard', 'disks', 'ceph-mon', 'ceph-osd' or an instance name
        #[arg(value_name = "PROCESS")]
        part: Option<String>,
        /// Keep a random subset of the unsynced sectors, chosen by this seed (needs --faulty-disks)
        #[arg(long, value_name = "SEED", conflicts_with = "part")]
        torn: Option<u64>,
    },
    /// Pause a process on a node (SIGSTOP), simulating a hang
    Pause {
        /// The node
        node: String,
        /// 'daemon', 'guard', 'disks', 'ceph-mon', 'ceph-osd' or an instance name
        #[arg(value_name = "PROCESS")]
        part: String,
    },
    /// Resume a paused process (SIGCONT)
    Resume {
        /// The node
        node: String,
        /// 'daemon', 'guard', 'disks', 'ceph-mon', 'ceph-osd' or an instance name
        #[arg(value_name = "PROCESS")]
        part: String,
    },
    /// Shut a node down like 'poweroff': its instances are migrated or shut down first
    Stop {
        /// The node
        node: String,
    },
    /// Start a node that was killed or stopped
    Start {
        /// The node
        node: String,
    },
    /// Unplug or degrade a node's network links
    Cut {
        /// The node
        node: String,
        /// Drop frames in one direction only, relative to the node, instead of unplugging
        #[arg(long, value_name = "DIRECTION", num_args = 0..=1, require_equals = true, default_missing_value = "out")]
        one_way: Option<Direction>,
        /// Drop this percentage of frames at random instead of unplugging
        #[arg(long, value_name = "PERCENT", conflicts_with_all = ["one_way", "narrow"], value_parser = clap::value_parser!(u8).range(1..=100))]
        loss: Option<u8>,
        /// Limit incoming traffic to 2 Mbit/s, with up to 300 ms of queueing, instead of unplugging
        #[arg(long, conflicts_with = "one_way")]
        narrow: bool,
        /// Delay each frame by this many milliseconds in each direction instead of unplugging
        #[arg(long, value_name = "MS", conflicts_with_all = ["one_way", "loss", "narrow"])]
        late: Option<u16>,
        /// Silently drop packets of more than this many bytes instead of unplugging
        #[arg(long, value_name = "BYTES", conflicts_with_all = ["one_way", "loss", "narrow", "late"])]
        mtu: Option<u16>,
        /// Drop everything but the traffic with the lab's Ceph instead of unplugging
        #[arg(long, conflicts_with_all = ["one_way", "loss", "narrow", "late", "mtu"])]
        except_ceph: bool,
        /// Only the replication network
        #[arg(long, conflicts_with = "public")]
        replication: bool,
        /// Only the public network
        #[arg(long)]
        public: bool,
    },
    /// Restore a node's network links
    Heal {
        /// The node
        node: String,
    },
    /// Inject or clear a disk fault on a node
    Disk {
        /// The node
        node: String,
        /// The fault to apply from now on
        #[arg(value_name = "FAULT")]
        fault: Fault,
        /// Apply 'slow' or 'fail' only to these operations
        #[arg(long, value_name = "OPERATIONS", value_delimiter = ',')]
        only: Vec<Operation>,
        /// Latency that 'slow' adds to each operation, in milliseconds
        #[arg(long, value_name = "MS", default_value_t = 100)]
        by: u64,
        /// Affect only the replicas of mirrored disks, as if they were on a separate device
        #[arg(long)]
        replicas: bool,
    },
    /// Forward a port on 127.0.0.1 to a TCP port of a node, until interrupted
    Forward {
        /// The node
        node: String,
        /// The port
        port: u16,
        /// The port on 127.0.0.1 [default: any free port]
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        local: u16,
    },
    /// Run the demo scenario on a temporary lab and write a report
    Demo(DemoArgs),
    /// Run the thesis' test chapter, with its commands as printed, using Xen on emulated machines
    Thesis(ThesisArgs),
    /// Inject a series of random faults into a temporary lab while guests write, and check the results
    Torture(TortureArgs),
    /// Run random operations on disks, snapshots and backups in a temporary lab, and compare the data with a model
    Lifecycle(LifecycleArgs),
    /// Stop the lab and remove its files
    Down,
}

#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
enum Nodes {
    /// Namespaces on this machine; start in about a second
    Namespaces,
    /// Machines emulated by QEMU, with Debian, LVM, DRBD and optionally Xen; start in about 30 seconds, plus two
    /// minutes if their image must be built
    Emulated,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Direction {
    /// Drop outgoing frames
    Out,
    /// Drop incoming frames
    In,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Fault {
    /// No fault
    Good,
    /// Each operation takes longer
    Slow,
    /// Each operation fails
    Fail,
    /// There is no space left
    Full,
    /// The first block of a replica is unreadable until it is written
    BadSector,
}

#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
enum Operation {
    /// Reads
    Read,
    /// Writes
    Write,
    /// Syncs
    Sync,
}

fn faults(fault: Fault, only: &[Operation], by: Duration) -> DiskFaults {
    let good = DiskFaults::default();
    let fault = match fault {
        Fault::Good => return good,
        Fault::Full => return DiskFaults { full: true, ..good },
        Fault::BadSector => return DiskFaults { bad_sector: Some(0), ..good },
        Fault::Slow => DiskFault::Slow(by),
        Fault::Fail => DiskFault::Fails,
    };
    let of = |operation| (only.is_empty() || only.contains(&operation)).then_some(fault);
    DiskFaults { read: of(Operation::Read), write: of(Operation::Write), sync: of(Operation::Sync), ..good }
}

/// Executes a `lab` command. `exec` leaves terminal signals to its command, so it needs a single-threaded process.
pub fn run(args: LabArgs) -> anyhow::Result<ExitCode> {
    let mut config = Config::default();
    if let Some(dir) = args.dir {
        config.dir = dir;
    }
    let dir = config.dir.clone();
    match args.command {
        LabCommand::Up { count, no_witness, faulty_disks, private_qemu, ceph, nodes, xen, package } => {
            if nodes == Nodes::Namespaces && (xen || package.is_some()) {
                anyhow::bail!("--xen and --package are for emulated nodes: add --nodes=emulated");
            }
            if nodes == Nodes::Emulated && faulty_disks {
                anyhow::bail!("emulated nodes do not support disk faults: omit --faulty-disks");
            }
            config.emulated = (nodes == Nodes::Emulated).then_some(Emulated { xen, package, ..Emulated::default() });
            config.nodes = count;
            config.witness = !no_witness;
            config.faulty_disks = faulty_disks;
            config.private_qemu = private_qemu;
            config.ceph_osds = ceph.unwrap_or(0);
            config.daemon.extend(Guests::search_options());
            let lab = Lab::up(config)?;
            if ceph.is_some() {
                lab.ceph()?;
            }
            lab.keep()?;
            print_status(&Lab::open(&dir)?)?;
            if ceph.is_some() {
                print_line(&format!("\nOnce there is a cluster, run on its master:\n  {}", Ceph::pool_add_command()));
            }
            // A lab is useful even without real guests.
            if let (Nodes::Namespaces, Err(missing)) = (nodes, Guests::find()) {
                eprintln!("cardume: the lab is up, but can't run guests yet: {missing}");
            }
        }
        LabCommand::Image => crate::emulated::ensure()?,
        LabCommand::Status => print_status(&Lab::open(&dir)?)?,
        LabCommand::Exec { node, command } => {
            let command = Lab::open(&dir)?.node(&node)?.command(command);
            sys::ignore_terminal_signals();
            let status = command.status()?;
            let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
            return Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)));
        }
        LabCommand::Kill { node, part: Some(part), .. } => {
            Lab::open(&dir)?.node(&node)?.kill_part(&Part::named(&part))?;
        }
        LabCommand::Kill { node, torn: Some(seed), .. } => Lab::open(&dir)?.kill_torn(&node, seed)?,
        LabCommand::Kill { node, .. } => Lab::open(&dir)?.kill(&node)?,
        LabCommand::Pause { node, part } => Lab::open(&dir)?.node(&node)?.stop_part(&Part::named(&part))?,
        LabCommand::Resume { node, part } => Lab::open(&dir)?.node(&node)?.continue_part(&Part::named(&part))?,
        LabCommand::Stop { node } => Lab::open(&dir)?.stop(&node)?,
        LabCommand::Start { node } => Lab::open(&dir)?.start(&node)?,
        LabCommand::Cut { node, one_way, loss, narrow, late, mtu, except_ceph, replication, public } => {
            let link = match (public, replication) {
                (true, _) => Link::Public,
                (_, true) => Link::Replication,
                _ => Link::Both,
            };
            let cut = match (one_way, loss) {
                (Some(Direction::Out), _) => LinkFault::Out,
                (Some(Direction::In), _) => LinkFault::In,
                (None, Some(percent)) => LinkFault::Loses(percent),
                (None, None) if narrow => LinkFault::Narrow,
                (None, None) if except_ceph => LinkFault::AllButCeph,
                (None, None) => late.map(LinkFault::Long).or(mtu.map(LinkFault::Mtu)).unwrap_or(LinkFault::Both),
            };
            Lab::open(&dir)?.cut(&node, link, cut)?;
        }
        LabCommand::Heal { node } => Lab::open(&dir)?.heal(&node)?,
        LabCommand::Disk { node, fault, only, by, replicas } => {
            let faults = faults(fault, &only, Duration::from_millis(by));
            Lab::open(&dir)?.set_disk(&node, DiskFaults { only_replicas: replicas, ..faults })?;
        }
        LabCommand::Forward { node, port, local } => {
            let forward = Forward::start(&Lab::open(&dir)?.node(&node)?, port, local)?;
            println!("{node}:{port} is at {}", forward.address());
            forward.serve();
        }
        LabCommand::Demo(args) => return demo::run(config, &args),
        LabCommand::Thesis(args) => return thesis::run(config, args),
        LabCommand::Torture(args) => return torture::command(config, &args),
        LabCommand::Lifecycle(args) => return lifecycle::command(config, &args),
        LabCommand::Down => match Lab::open(&dir) {
            Ok(lab) => lab.down()?,
            Err(Error::NoLab(_)) => {}
            Err(error) => return Err(error.into()),
        },
    }
    Ok(ExitCode::SUCCESS)
}

fn print_status(lab: &Lab) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    let link = |cut: Option<LinkFault>| cut.map_or_else(|| "ok".to_owned(), |cut| cut.to_string());
    let status = lab.status()?;
    // Show the column only if the lab has disk fault injection.
    let title = if status.iter().any(|s| s.disk.is_some()) { "Disk" } else { "" };
    let row = |cells: [&str; 6]| {
        let [name, address, pid, public, replication, disk] = cells;
        format!("{name:<9} {address:<12} {pid:<8} {public:<22} {replication:<22} {disk}")
    };
    let mut table = row(["Node", "Address", "PID", "Public", "Replication", title]).trim_end().to_owned() + "\n";
    for s in status {
        let pid = s.pid.map_or_else(|| "down".to_owned(), |pid| pid.to_string());
        let (address, disk) = (s.address.to_string(), s.disk.map_or_else(String::new, |faults| faults.to_string()));
        let line = row([&s.name, &address, &pid, &link(s.public), &link(s.replication), &disk]);
        table.push_str(line.trim_end());
        table.push('\n');
    }
    out.write_all(table.as_bytes()).context("can't write to standard output")
}
