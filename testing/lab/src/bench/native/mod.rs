//! `cardume bench disk --native`: compares the mirror with `qemu-nbd`, QEMU's `quorum` and Ceph, on namespace nodes.
//!
//! The subjects of a comparison take turns in each run, so that a change in the machine's speed affects all alike.

pub(super) mod disks;
pub(super) mod fio;
mod guest;
mod qemu_client;
mod report;
pub(super) mod snapshot;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use nix::sys::statvfs::statvfs;
use serde::Serialize;
use serde_json::json;

use self::disks::{Disks, Factory, Server};
pub(super) use self::disks::{FILES_DIR, versions_in_sync};
pub(super) use self::fio::Load;
use self::guest::Guest;
pub(super) use self::report::describe;
use self::report::{Comparison, SMALL_DISK, Sample, WRITES};
use super::DiskArgs;
use super::builds::{self, BASELINE};
use super::disk::SYNC_TIMEOUT;
use super::table::caption;
use crate::guests::is_program;
use crate::output::{print_line, write_json};
use crate::wait::eventually;
use crate::{Api, Config, Guests, Lab, Link, LinkFault, is_in_sync};

const SMALL_MIB: u64 = 512;
const LARGE_MIB: u64 = 8192;
const SERVERS: [Server; 3] = [Server::Cardume, Server::QemuNbd, Server::Quorum];
/// The resolution of a resync's time. Each poll costs the daemons CPU time.
const RESYNC_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Pacing slows a move for up to two seconds after a resync or a guest's request.
const MOVE_DELAY: Duration = Duration::from_secs(3);

/// An arrangement of disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Row {
    /// One disk of 512 MiB
    Small,
    /// The small disk through QEMU's NBD client
    Qemu,
    /// The small disk, compared with Ceph with two replicas
    Ceph,
    /// One disk of 8 GiB that was filled in random order, compared with the small one
    Large,
    /// Four disks of 128 MiB at once, each with the load
    Four,
    /// The small disk from inside a guest, one run
    Guest,
    /// The small disk at depth 16, the limit of QEMU's NBD client, compared with depth 128
    Depth,
    /// Resync of 512 MiB without other I/O, compared with writes; 1 MiB counts as a request
    Resync,
    /// Move of 512 MiB to another pool on both nodes, compared with a resync; 1 MiB counts as a request
    Move,
    /// The small disk without polling; its ratios are of CPU times
    Unpolled,
}

pub(super) fn run(args: &DiskArgs) -> anyhow::Result<ExitCode> {
    let rows = chosen(&args.rows);
    check_programs(&rows)?;
    let config = Config { ceph_osds: if rows.contains(&Row::Ceph) { 2 } else { 0 }, ..args.common.config() };
    let builds = args.baseline.clusters(config, &["--enabled-hypervisors=fake", "--master-netdev=br0"])?;
    check_space(args, &rows, builds.len() as u64)?;
    let lab = &builds[0].lab;
    for parameters in &args.disk_parameters {
        lab.node("node01")?.command(["cardume", "cluster", "modify", "-D", parameters]).checked()?;
    }
    let (bench, mut factory) = (Bench { lab, args }, Factory::new(lab));
    let mut baseline = builds.get(1).map(|build| Factory::new(&build.lab));
    let aio = factory.aio;
    print_line(&format!(
        "Medians of {} run(s) of {} s. Both nodes and fio share this machine's disk and CPUs.\n\
         Cardume mirrors over TLS, quorum over plain TCP, and qemu-nbd not at all. QEMU uses aio={aio}.\n\
         Rates are in requests/s, with the server's CPU time per request on both nodes in parentheses, in µs.\n\
         p99 excludes flushes. A ratio is the first rate, divided by the rate before the ratio.\n",
        args.runs, args.seconds
    ));
    let small = on_each_server(&mut factory, baseline.as_mut(), 1)?;
    let (mut results, mut extents) = (Vec::new(), None);
    for row in rows {
        print_line(&caption(&describe(&row)));
        let comparisons = match row {
            Row::Small | Row::Qemu => bench.compare(row, &by_server(&small), None)?,
            Row::Ceph => {
                let image = factory.filled(Server::Ceph, 1, SMALL_MIB)?;
                bench.compare(row, &[&small[0], &image].map(|disks| (disks.server.name(), disks)), None)?
            }
            Row::Large => {
                let large = factory.empty(Server::Cardume, 1, LARGE_MIB)?;
                large.fill("--rw=randwrite --bs=256k --iodepth=16")?;
                // Not every file system reports them.
                extents = large.extents().ok().inspect(|count| print_line(&format!("Its file has {count} extents.")));
                bench.compare(row, &[("large disk", &large), (SMALL_DISK, &small[0])], None)?
            }
            Row::Four => bench.compare(row, &by_server(&on_each_server(&mut factory, baseline.as_mut(), 4)?), None)?,
            Row::Guest => {
                // The guest cannot reach the baseline's lab.
                let small = &small[..SERVERS.len()];
                let guest = Guest::boot(lab, small.iter().flat_map(|disks| &disks.exports).collect())?;
                bench.compare(row, &by_server(small), Some(guest))?
            }
            Row::Depth => bench.compare_depths(&small[0])?,
            Row::Resync => vec![bench.compare_resync(&mut factory, baseline.as_mut())?],
            Row::Move => vec![bench.compare_move(&mut factory)?],
            // This is the last row, so no other has the setting.
            Row::Unpolled => {
                for build in &builds {
                    build.lab.run_checked("node01", "cardume cluster modify -D drbd:poll-max=0")?;
                }
                bench.compare(row, &by_server(&small), None)?
            }
        };
        print_line(&report::table(&comparisons));
        results.extend(comparisons);
    }
    builds::down(builds)?;
    let report = json!({
        "runs": args.runs, "seconds": args.seconds, "disk_parameters": args.disk_parameters, "aio": aio,
        "extents": extents, "rows": results,
    });
    write_json(args.common.json.as_deref(), report)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the values that an option names, or all, in the order of their declaration.
pub(super) fn chosen<T: ValueEnum + PartialEq>(named: &[T]) -> Vec<T> {
    T::value_variants().iter().filter(|value| named.is_empty() || named.contains(value)).cloned().collect()
}

fn check_programs(rows: &[Row]) -> anyhow::Result<()> {
    for (program, package) in [("fio", "fio"), ("qemu-nbd", "qemu-utils"), ("tc", "iproute2")] {
        ensure!(is_program(program), "{program} is missing; install Debian's package {package}");
    }
    if rows.contains(&Row::Guest) {
        Guests::find().map_err(anyhow::Error::msg)?;
    }
    Ok(())
}

fn check_space(args: &DiskArgs, rows: &[Row], builds: u64) -> anyhow::Result<()> {
    // qemu-nbd keeps one copy; quorum and each build keep two.
    let all_servers_mib = (3 + 2 * builds) * SMALL_MIB;
    let further_mib = |row: &Row| match row {
        Row::Small | Row::Unpolled | Row::Qemu | Row::Depth => 0,
        Row::Ceph => 4 * SMALL_MIB,
        Row::Large => 2 * LARGE_MIB,
        Row::Four => all_servers_mib,
        Row::Guest => SMALL_MIB,
        Row::Resync => 2 * builds * SMALL_MIB * u64::from(args.runs),
        Row::Move => 2 * SMALL_MIB * (u64::from(args.runs) + 1),
    };
    let needed = all_servers_mib + rows.iter().map(further_mib).sum::<u64>();
    let space = statvfs(&args.common.dir).context("cannot measure the free space")?;
    let (free, dir) = ((space.blocks_available() * space.fragment_size()) >> 20, args.common.dir.display());
    ensure!(free >= needed, "the disks need {needed} MiB, but {dir} has {free} MiB; use another --dir or fewer --rows");
    Ok(())
}

/// Creates `count` disks on each server and then on the baseline, of [`SMALL_MIB`] in all on each.
fn on_each_server<'a>(
    factory: &mut Factory<'a>,
    baseline: Option<&mut Factory<'a>>,
    count: usize,
) -> anyhow::Result<Vec<Disks<'a>>> {
    let size_mib = SMALL_MIB / count as u64;
    let ours = SERVERS.into_iter().map(|server| factory.filled(server, count, size_mib));
    ours.chain(baseline.map(|factory| factory.filled(Server::Cardume, count, size_mib))).collect()
}

/// Names the result of [`on_each_server`].
fn by_server<'a>(all: &'a [Disks<'a>]) -> Vec<(&'static str, &'a Disks<'a>)> {
    SERVERS.into_iter().map(Server::name).chain([BASELINE]).zip(all).collect()
}

struct Bench<'a> {
    lab: &'a Lab,
    args: &'a DiskArgs,
}

impl Bench<'_> {
    /// Runs each load on each subject, from the guest or else from node01.
    fn compare(
        &self,
        row: Row,
        subjects: &[(&'static str, &Disks<'_>)],
        mut guest: Option<Guest<'_>>,
    ) -> anyhow::Result<Vec<Comparison>> {
        let runs = if guest.is_some() { 1 } else { self.args.runs };
        let mut comparisons = Vec::new();
        for load in chosen(&self.args.loads) {
            let mut samples = vec![Vec::new(); subjects.len()];
            for _ in 0..runs {
                for ((_, disks), samples) in subjects.iter().zip(&mut samples) {
                    samples.push(match row {
                        Row::Qemu => self.measure_through_qemu(disks, load)?,
                        _ => self.measure(disks, load.options(), guest.as_mut())?,
                    });
                }
            }
            comparisons.push(Comparison::new(row, load, subjects.iter().map(|(name, _)| *name).zip(samples)));
        }
        Ok(comparisons)
    }

    fn measure(&self, disks: &Disks<'_>, load: &str, guest: Option<&mut Guest<'_>>) -> anyhow::Result<Sample> {
        let options = format!("{load} --time_based --runtime={} --norandommap", self.args.seconds);
        let (output, cpu) = Self::with_cpu_time(disks, || match guest {
            Some(guest) => guest.shell.run(&fio::command(&options, disks.size_mib, &guest.devices(&disks.exports))),
            None => disks.fio(&options),
        })?;
        Ok(Sample::of(&fio::Report::parse(&output)?, cpu))
    }

    fn measure_through_qemu(&self, disks: &Disks<'_>, load: Load) -> anyhow::Result<Sample> {
        let ((requests, per_second), cpu) =
            Self::with_cpu_time(disks, || qemu_client::run(disks, load, self.args.seconds))?;
        Ok(Sample { per_second, p99_us: None, cpu_us: cpu.as_secs_f64() * 1e6 / requests })
    }

    fn with_cpu_time<T>(disks: &Disks<'_>, load: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(T, Duration)> {
        let versions = eventually("replicas in sync", SYNC_TIMEOUT, || disks.versions())?;
        let cpu_before = disks.cpu_time()?;
        let output = load()?;
        let cpu = disks.cpu_time()?.saturating_sub(cpu_before);
        // Otherwise the next subject would pay for what the device has cached.
        disks.flush()?;
        ensure!(
            disks.versions().is_ok_and(|now| now == versions),
            "a replica fell out of sync under the load, so the figure is not a mirror's; try again on an idle machine"
        );
        Ok((output, cpu))
    }

    fn compare_depths(&self, disks: &Disks<'_>) -> anyhow::Result<Vec<Comparison>> {
        let compare = |load: Load| {
            let at = |depth| self.measure(disks, &format!("{} --iodepth={depth}", load.options()), None);
            let (limited, deep) =
                (0..self.args.runs).map(|_| Ok((at(16)?, at(128)?))).collect::<anyhow::Result<_>>()?;
            Ok(Comparison::new(Row::Depth, load, [("16 instead", limited), ("128 instead", deep)]))
        };
        [Load::WriteDeep, Load::ReadDeep].into_iter().map(compare).collect()
    }

    fn compare_resync(
        &self,
        factory: &mut Factory<'_>,
        mut baseline: Option<&mut Factory<'_>>,
    ) -> anyhow::Result<Comparison> {
        let (mut resyncs, mut writes, mut of_baseline) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..self.args.runs {
            // A new disk each time, because a replica that rejoins repeatedly is delayed.
            let disks = factory.filled(Server::Cardume, 1, SMALL_MIB)?;
            writes.push(self.measure(&disks, Load::WriteLarge.options(), None)?);
            resyncs.push(Self::resync(&disks)?);
            if let Some(factory) = &mut baseline {
                of_baseline.push(Self::resync(&factory.filled(Server::Cardume, 1, SMALL_MIB)?)?);
            }
        }
        let subjects = [(report::RESYNC, resyncs), (WRITES, writes)].into_iter();
        Ok(Comparison::new(Row::Resync, Load::WriteLarge, subjects.chain(baseline.map(|_| (BASELINE, of_baseline)))))
    }

    /// Times the whole command, in which each node copies its replica.
    fn compare_move(&self, factory: &mut Factory<'_>) -> anyhow::Result<Comparison> {
        const POOL: &str = "/var/lib/cardume/second";
        for node in ["node01", "node02"] {
            self.lab.run_checked(node, &format!("mkdir {POOL}"))?;
        }
        self.lab.run_checked("node01", &format!("cardume pool add --directory {POOL} --mount-point=no second"))?;
        let (mut moves, mut resyncs) = (Vec::new(), Vec::new());
        for _ in 0..self.args.runs {
            let disks = factory.filled(Server::Cardume, 1, SMALL_MIB)?;
            resyncs.push(Self::resync(&disks)?);
            std::thread::sleep(MOVE_DELAY);
            let (start, cpu_before) = (Instant::now(), disks.cpu_time()?);
            self.lab.run_checked("node01", &format!("cardume disk move --pool second {}", disks.instance))?;
            moves.push(copy_sample(&disks, start, cpu_before)?);
        }
        Ok(Comparison::new(Row::Move, Load::WriteLarge, [("move", moves), (report::RESYNC, resyncs)]))
    }

    /// Overwrites a disk while its secondary is cut off, and times the resync from the reconnection until the replica
    /// is in sync.
    fn resync(disks: &Disks<'_>) -> anyhow::Result<Sample> {
        let api = Api::of(&disks.lab.node("node01")?)?;
        // A released build refuses this, and has no fallback.
        disks.lab.node("node01")?.exec(["cardume", "cluster", "modify", "-D", "drbd:fallback=no"])?;
        disks.lab.cut("node02", Link::Replication, LinkFault::Both)?;
        disks.fill(Load::WriteLarge.options())?;
        let (mut start, cpu_before) = (Instant::now(), disks.cpu_time()?);
        let deadline = start + SYNC_TIMEOUT;
        disks.lab.heal("node02")?;
        let mut has_begun = false;
        loop {
            let asked = Instant::now();
            let disk = api.disks(&[&disks.instance])?.pop().context("the instance has no disk")?;
            if is_in_sync(&disk) {
                break;
            }
            let mut peers = disk.replicas.iter().flat_map(|replica| &replica.report).flat_map(|report| &report.peers);
            has_begun |= peers.any(|peer| peer.connection.starts_with("Sync"));
            if !has_begun {
                start = asked;
            }
            ensure!(asked < deadline, "the resync did not end within {SYNC_TIMEOUT:?}");
            std::thread::sleep(RESYNC_POLL_INTERVAL);
        }
        ensure!(has_begun, "the resync ended before it was seen, so it has no time");
        copy_sample(disks, start, cpu_before)
    }
}

/// Returns the figures for a copy of a whole disk that has just ended.
fn copy_sample(disks: &Disks<'_>, start: Instant, cpu_before: Duration) -> anyhow::Result<Sample> {
    let (seconds, mib) = (start.elapsed().as_secs_f64(), disks.size_mib as f64);
    let cpu = disks.cpu_time()?.saturating_sub(cpu_before);
    Ok(Sample { per_second: mib / seconds, p99_us: None, cpu_us: cpu.as_secs_f64() * 1e6 / mib })
}
