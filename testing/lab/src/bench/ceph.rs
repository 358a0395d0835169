//! `cardume bench ceph`: takeovers of an instance on Ceph, and its I/O beside that of a plain QEMU on the same image.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use serde_json::{Value, json};

use super::bare::machine_of;
use super::measure::{Measure, plain_table};
use super::native::{FILES_DIR, Load, chosen, describe, fio};
use super::shell_guest::{Shell, make_root};
use super::table::{at_least, columns, number};
use super::{CommonArgs, lab_with_guests, ms};
use crate::guests::is_program;
use crate::layout::{CEPH_ADDRESS, other_host};
use crate::output::{print_line, write_json};
use crate::probe::RunWatch;
use crate::takeover::{Moment, WatchedGuest, recorded};
use crate::wait::eventually;
use crate::{Ceph, Config, Lab, Link, LinkFault, Part};

const DISK_MIB: u64 = 256;
/// How long a node may take to accept instances again.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug, Args)]
pub(super) struct CephArgs {
    /// Run only these loads (comma-separated)
    #[arg(long, value_enum, value_delimiter = ',')]
    loads: Vec<Load>,
    /// Duration of each run of a load, at most 120
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=120))]
    seconds: u32,
    /// Number of takeovers, and of runs of each load
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: &CephArgs) -> anyhow::Result<ExitCode> {
    ensure!(is_program("fio"), "fio is missing; install Debian's package fio");
    print_line("Starting a cluster, and a Ceph with one OSD. They share this machine's disk and CPUs.");
    let (lab, boot) = lab_with_guests(Config { ceph_osds: 1, ..args.common.config() })?;
    lab.form(&["--enabled-hypervisors=kvm", "--master-netdev=br0", "-H", &boot])?;
    let ceph = lab.add_ceph_pool()?;
    let takeovers = measure_takeovers(&lab, &ceph, args.runs)?;
    // The loads compete with the daemons for the CPUs, which must not cause a takeover.
    lab.run_checked("node01", "cardume ha disarm")?;
    let loads = measure_loads(&lab, args, &boot)?;
    lab.down()?;
    write_json(args.common.json.as_deref(), json!({"seconds": args.seconds, "takeovers": takeovers, "loads": loads}))?;
    Ok(ExitCode::SUCCESS)
}

/// Partitions node02, which is not the master. Its guard pauses the guest when the lease ends, which gives that time.
fn measure_takeovers(lab: &Lab, ceph: &Ceph, runs: u32) -> anyhow::Result<[Measure; 3]> {
    let shell = |line: &str| anyhow::Ok(lab.run_checked("node01", line)?);
    let address = other_host("vm1").context("the guest has no address")?;
    let add = "cardume instance add -t rbd -s 128m -o busybox+default -B memory=128";
    shell(&format!("{add} --net 0:ip={address} -n node02 vm1"))?;
    let (mut to_start, mut from_declaration, mut to_answer) = (Vec::new(), Vec::new(), Vec::new());
    for run in 1..=runs {
        print_line(&format!("Takeover {run} of {runs}."));
        let (processes, mut guest) = (RunWatch::start(lab)?, WatchedGuest::start(lab, "vm1", address)?);
        let fault = Moment::now();
        lab.cut("node02", Link::Both, LinkFault::Both)?;
        guest.start_ping(lab)?;
        let answer = guest.finish(fault)?.answer;
        let times = recorded(lab, "node01", "node02", "vm1", fault)?;
        let paused = processes.finish().first("vm1", "node02", false, fault.at).context("the guest was not paused")?;
        to_start.push(ms(times.started) - ms(paused - fault.at));
        from_declaration.push(ms(times.started) - ms(times.declared));
        to_answer.push(ms(answer));

        lab.heal("node02")?;
        ceph.wait_until_unfenced()?;
        lab.wait_for_arming("node01")?;
        eventually("the guest is back", REJOIN_TIMEOUT, || shell("cardume instance migrate -f -n node02 vm1"))?;
    }
    shell("cardume instance remove -f vm1")?;
    let measures = [
        Measure::of("end of the lease to the start of QEMU", "ms", to_start, None).at_most(3000.0),
        Measure::of("of that after the node was declared dead", "ms", from_declaration, None),
        Measure::of("partition to the guest's first synced write", "ms", to_answer, None),
    ];
    print_line(&format!("\n{}", plain_table("Takeover", &measures)));
    Ok(measures)
}

/// The two guests take turns, so that a change in the machine's speed affects both alike.
fn measure_loads(lab: &Lab, args: &CephArgs, boot: &str) -> anyhow::Result<Vec<Value>> {
    make_root(lab, FILES_DIR, &["fio"])?;
    let disks = format!("--disk 0:image={FILES_DIR}/root.raw --disk 1:size={DISK_MIB}m");
    let machine = format!("-B memory=512,vcpus=1 -H '{boot}' --no-nics --no-cloud-init --wait 0");
    lab.run_checked("node01", &format!("cardume instance add -t rbd -n node01 {disks} {machine} vm2"))?;
    let instance = Shell::wait_for(lab.node("node01")?.command(["cardume", "instance", "console", "vm2"]).pty()?)?;
    let mut guests = [instance, boot_plain_qemu(lab, "vm2")?];
    rate(&mut guests[0], Load::WriteLarge.options())?;

    let mut rows =
        vec![["Requests a second", "Cardume", "QEMU", "Ratio", "Least", "Most", "Target"].map(str::to_owned)];
    let mut results = Vec::new();
    for load in chosen(&args.loads) {
        print_line(&describe(&load));
        let options = format!("{} --time_based --runtime={}", load.options(), args.seconds);
        let mut rates = [Vec::new(), Vec::new()];
        for run in 0..args.runs {
            // The second of a pair meets the OSD's deferred work, so the order alternates.
            for index in if run % 2 == 0 { [0, 1] } else { [1, 0] } {
                rates[index].push(rate(&mut guests[index], &options)?);
            }
        }
        let [ours, plain] = rates;
        let ratio = Measure::of("ratio", "", ours.iter().zip(&plain).map(|(ours, plain)| ours / plain).collect(), None);
        let (ours, plain) = (Measure::of("cardume", "1/s", ours, None), Measure::of("qemu", "1/s", plain, None));
        let [median, least, most] = [ratio.median, ratio.least, ratio.most].map(number);
        rows.push([
            describe(&load),
            number(ours.median),
            number(plain.median),
            median,
            least,
            most,
            at_least(ratio.median, 0.95),
        ]);
        results.push(json!({"load": load, "measures": [ours, plain, ratio]}));
    }
    print_line(&format!("\n{}Medians of {} pairs.", columns(&rows, 1..=5), args.runs));
    Ok(results)
}

/// Runs fio on a guest's second disk, and returns the requests a second.
fn rate(guest: &mut Shell, options: &str) -> anyhow::Result<f64> {
    // This write fetches the image's lock from the other guest.
    guest.run("busybox dd if=/dev/urandom of=/dev/vdb bs=4k count=1 oflag=direct")?;
    let device = "--ioengine=libaio --direct=1 --filename=/dev/vdb".to_owned();
    Ok(fio::Report::parse(&guest.run(&fio::command(options, DISK_MIB, &[device]))?)?.per_second)
}

/// Boots a guest with the machine options and the second disk of an instance that runs on node01.
fn boot_plain_qemu(lab: &Lab, instance: &str) -> anyhow::Result<Shell> {
    let node = lab.node("node01")?;
    let pid = node.pid_of(&Part::Guest(instance.to_owned()))?.context("the instance does not run")?;
    let disk = lab.run_checked("node01", &format!("cardume instance list --no-headers -o disk.uuid/1 {instance}"))?;
    let (image, key_file) = (Ceph::image_of(disk.trim()), Ceph::GUEST_KEY_FILE);
    let line = format!(
        "qemu-system-x86_64 -nodefaults -display none -serial stdio -no-reboot -object iothread,id=io \
         -blockdev driver=file,node-name=root,filename={FILES_DIR}/root.raw -device virtio-blk-pci,drive=root \
         -object secret,id=key,format=base64,file={key_file} \
         -blockdev driver=rbd,node-name=disk,pool=rbd,image={image},user=cardume-guest,key-secret=key,conf=/dev/null,\
         server.0.host={CEPH_ADDRESS},server.0.port=3300,cache.direct=on -device virtio-blk-pci,drive=disk,iothread=io"
    );
    Shell::wait_for(node.command(line.split(' ').map(str::to_owned).chain(machine_of(pid)?)).pty()?)
}
