//! `cardume bench`: measures Cardume on a lab, and compares it with recorded Ganeti figures or with plain QEMU.

mod backup;
mod balance;
mod bare;
mod breadth;
mod builds;
mod ceph;
mod control;
mod cpu;
mod disk;
mod failover;
mod ft;
mod idle;
mod import;
mod input;
mod measure;
mod migrate;
mod native;
mod overhead;
mod scale;
mod scrape;
mod service;
mod shell_guest;
mod sparse;
mod spread;
mod standby;
pub mod table;
mod thin;
mod web;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use crate::{Config, Guests, Lab};

/// Measure speed and resource usage on a temporary lab.
#[derive(Debug, Args)]
pub struct BenchArgs {
    #[command(subcommand)]
    command: BenchCommand,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    /// Latency of commands, jobs and master failover; memory and CPU usage of the daemons
    Control(ControlArgs),
    /// Wait and CPU time of every feature, by command, API and page, at a usual size and at ten times that
    Breadth(breadth::BreadthArgs),
    /// CPU usage of an idle master, another server and a witness
    Idle(idle::IdleArgs),
    /// Live migration, compared with plain QEMU; planned failover of an instance and of a node
    Migrate(MigrateArgs),
    /// Mirrored disks, compared with kernel DRBD on emulated nodes, or with qemu-nbd
    Disk(DiskArgs),
    /// The time for which a snapshot holds I/O, and the rate of first writes under one; needs fio
    Snapshot(native::snapshot::SnapshotArgs),
    /// CPU time of a comparison, resync, clone, export and rollback of a large sparse disk, compared with a small one
    Sparse(sparse::SparseArgs),
    /// Time and space of twenty clones, and of twenty instances from an image, in a pool on XFS; needs mkfs.xfs
    Thin(thin::ThinArgs),
    /// CPU, memory, disk and network loads in guests, compared with their node; needs sysbench, fio and iperf3
    Overhead(overhead::OverheadArgs),
    /// Recovery from node failures, partitions, guest crashes and daemon crashes
    Failover(FailoverArgs),
    /// Takeovers, reply times and throughput of a guest with ft=on, compared with ft=off
    Ft(ft::FtArgs),
    /// Takeovers on Ceph, and a guest's I/O there, compared with plain QEMU; needs Ceph and fio
    Ceph(ceph::CephArgs),
    /// The quality and CPU time of balancing, compared with Ganeti's hbal
    Balance(balance::BalanceArgs),
    /// CPU time and peak memory of the daemon as the size of a request grows
    Input(CommonArgs),
    /// Creation of an instance from a qcow2 image, compared with qemu-img convert
    Import(ImportArgs),
    /// Full and incremental backups and restores, compared with restic; needs restic and fio
    Backup(backup::BackupArgs),
    /// An update of a standby copy, compared with a full restore; the time that a promotion takes
    Standby(standby::StandbyArgs),
    /// A scrape of /metrics, compared with Prometheus's node exporter
    Metrics(scrape::MetricsArgs),
    /// The throughput of a virtual service, compared with a direct connection
    Service(service::ServiceArgs),
    /// The time until Chromium shows the list of instances and the overview
    Web(web::WebArgs),
}

#[derive(Debug, Args)]
struct ImportArgs {
    /// Number of runs of each measurement
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Amount of data in the image, whose disk is twice as large
    #[arg(long, value_name = "MIB", default_value_t = 2048, value_parser = clap::value_parser!(u64).range(1..=65_536))]
    data_mib: u64,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
struct ControlArgs {
    /// Run only the scale test, with this many nodes instead of four
    #[arg(long, value_parser = clap::value_parser!(u8).range(3..))]
    nodes: Option<u8>,
    /// Number of instances in the scale test
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    instances: u32,
    /// Lease duration [default: the cluster default; 30000 with more than 16 nodes]
    #[arg(long, value_name = "MS")]
    lease: Option<u32>,
    /// Hypervisor for the three instances of the small cluster
    #[arg(long, value_enum, default_value_t = Hypervisor::Kvm)]
    hypervisor: Hypervisor,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("large-options").args(["channels", "baseline"]).multiple(true).requires("data_mib")))]
struct MigrateArgs {
    /// Measure only the throughput, with this much random data in the guest's memory; needs twice as much, and openssl
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..=16_384))]
    data_mib: Option<u32>,
    /// With --data-mib: the numbers of multifd channels with which plain QEMU is also measured (comma-separated)
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "2")]
    #[arg(value_parser = clap::value_parser!(u8).range(2..=16))]
    channels: Vec<u8>,
    #[command(flatten)]
    baseline: builds::BaselineArgs,
    /// Number of runs of each measurement
    #[arg(long, value_name = "N", default_value_t = 10)]
    runs: u32,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
#[command(group(
    ArgGroup::new("native-options")
        .args(["native", "rows", "loads", "seconds", "disk_parameters", "baseline"])
        .multiple(true)
        .requires("native")
        .conflicts_with_all(["emulated", "package"])
))]
struct DiskArgs {
    /// Compare with kernel DRBD, on emulated nodes (the default)
    #[arg(long)]
    emulated: bool,
    /// Compare with qemu-nbd, QEMU's quorum driver and Ceph, on this machine's CPUs; needs fio
    #[arg(long)]
    native: bool,
    /// With --native: measure only these arrangements of disks (comma-separated)
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<native::Row>,
    /// With --native: run only these loads (comma-separated)
    #[arg(long, value_enum, value_delimiter = ',')]
    loads: Vec<native::Load>,
    /// With --native: duration of each run, at most 120
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=120))]
    seconds: u32,
    /// With --native: parameters for 'cluster modify -D', which the baseline does not get
    #[arg(short = 'D', long, value_name = "TEMPLATE:PARAMETERS")]
    disk_parameters: Vec<String>,
    #[command(flatten)]
    baseline: builds::BaselineArgs,
    /// Number of runs of each measurement, alternating between the drivers
    #[arg(long, value_name = "N", default_value_t = 5)]
    runs: u32,
    /// Install this Debian package on the nodes instead of using the local binary
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
struct FailoverArgs {
    /// Number of runs of each fault
    #[arg(long, value_name = "N", default_value_t = 20)]
    runs: u32,
    /// Run only these faults (comma-separated)
    #[arg(long, value_enum, value_name = "ROWS", value_delimiter = ',')]
    rows: Vec<failover::Row>,
    /// Save the daemon logs in this directory
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    #[command(flatten)]
    baseline: builds::BaselineArgs,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
struct CommonArgs {
    /// Also write the results to a file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// The lab's directory
    #[arg(long, value_name = "DIR", default_value = "/var/tmp/cardume-bench")]
    dir: PathBuf,
}

impl CommonArgs {
    fn config(&self) -> Config {
        Config { dir: self.dir.clone(), ..Config::default() }
    }
}

/// Starts a lab that can run real guests. Also returns the `-H` value that boots them.
fn lab_with_guests(mut config: Config) -> anyhow::Result<(Lab, String)> {
    let guests = Guests::find().map_err(anyhow::Error::msg)?;
    config.daemon.extend(guests.daemon_options());
    Ok((Lab::up(config)?, guests.parameters()))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Hypervisor {
    /// Real guests in QEMU
    Kvm,
    /// Simulated instances, without a VM
    Fake,
}

/// Executes a `bench` command.
pub fn run(args: BenchArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        BenchCommand::Control(args) => control::run(&args),
        BenchCommand::Breadth(args) => breadth::run(&args),
        BenchCommand::Idle(args) => idle::run(&args),
        BenchCommand::Migrate(args) => migrate::run(&args),
        BenchCommand::Disk(args) => disk::run(&args),
        BenchCommand::Snapshot(args) => native::snapshot::run(&args),
        BenchCommand::Sparse(args) => sparse::run(&args),
        BenchCommand::Thin(args) => thin::run(&args),
        BenchCommand::Overhead(args) => overhead::run(&args),
        BenchCommand::Failover(args) => failover::run(&args),
        BenchCommand::Ft(args) => ft::run(&args),
        BenchCommand::Ceph(args) => ceph::run(&args),
        BenchCommand::Balance(args) => balance::run(&args),
        BenchCommand::Input(args) => input::run(&args),
        BenchCommand::Import(args) => import::run(&args),
        BenchCommand::Backup(args) => backup::run(&args),
        BenchCommand::Standby(args) => standby::run(&args),
        BenchCommand::Metrics(args) => scrape::run(&args),
        BenchCommand::Service(args) => service::run(&args),
        BenchCommand::Web(args) => web::run(&args),
    }
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
