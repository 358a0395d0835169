//! The cluster of `--busy`, and what runs on it.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::Context as _;
use hypervisor::{LiveState, Running};

use crate::nbd::{self, NBD_SOCKET};
use crate::torture::monitor::GuestMonitor;
use crate::wait::eventually;
use crate::{Guests, Lab, Link, LinkFault, Node};

pub(super) const SERVERS: [&str; 3] = ["node01", "node02", "node03"];
/// It has no direct link and no replica of a real guest, and it is the one that gets maintenance.
pub(super) const THIRD_SERVER: &str = "node03";
/// It gets no long job, so nothing but the queue can delay its migration.
pub(super) const MOBILE: &str = "mobile";
pub(super) const POOL: &str = "second";
/// The name and the password of a user who may only operate the small instances, and has them in a project.
pub(super) const STUDENT: &str = "student:at-work-all-day-long";
pub(super) const FAKE_RUNS: &str = "/run/cardume/fake";

const LARGE: [(&str, &str); 3] = [("large1", "1t"), ("large4", "4t"), ("large15", "15t")];
const SMALL: usize = 34;
/// The names that the student tries for clones. The quota allows one less.
pub(super) const CLONES: usize = 3;
/// Of the small instances, so many get restores.
const RESTORED: usize = 3;
/// At the rates of [`create_instances`], a resync of so much takes 16 s.
const DATA_MIB: u32 = 4;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the instances whose guests are `fake`, but for [`MOBILE`].
pub(super) fn stand_ins() -> impl Iterator<Item = String> {
    small().chain(large())
}

pub(super) fn small() -> impl Iterator<Item = String> {
    (1..=SMALL).map(|number| format!("small{number:02}"))
}

pub(super) fn large() -> impl Iterator<Item = String> {
    LARGE.into_iter().map(|(name, _)| name.to_owned())
}

pub(super) fn restored() -> impl Iterator<Item = String> {
    small().take(RESTORED)
}

/// Returns the servers that have power.
pub(super) fn live_servers(lab: &Lab) -> anyhow::Result<Vec<Node>> {
    let servers = lab.status()?.into_iter().filter(|it| it.pid.is_some() && SERVERS.contains(&it.name.as_str()));
    Ok(servers.map(|status| lab.node(&status.name)).collect::<Result<_, _>>()?)
}

pub fn any_server(lab: &Lab) -> anyhow::Result<Node> {
    live_servers(lab)?.pop().context("all servers are down")
}

/// Runs a script on a server that has power, and returns its output.
pub(super) fn shell(lab: &Lab, script: &str) -> anyhow::Result<String> {
    Ok(any_server(lab)?.command(["sh", "-ec", script]).timeout(COMMAND_TIMEOUT).checked()?.stdout)
}

/// Returns the `fake` guests that run on a server, from its own files and not from what the cluster believes.
pub(super) fn fake_guests(server: &Node) -> BTreeSet<String> {
    let files = server.host_path(FAKE_RUNS).into_iter().flat_map(fs::read_dir).flatten().flatten();
    let runs = files.filter_map(|file| serde_json::from_slice::<Running>(&fs::read(file.path()).ok()?).ok());
    runs.filter(|run| matches!(run.state, LiveState::Running | LiveState::Migrating)).map(|run| run.instance).collect()
}

/// Returns a `fake` guest that runs on two of these servers.
pub(super) fn running_twice(servers: &[Node]) -> Option<String> {
    let mut seen = BTreeSet::new();
    servers.iter().flat_map(fake_guests).find(|guest| !seen.insert(guest.clone()))
}

/// Writes random data to the beginning of a `fake` guest's disk, as the guest would.
pub(super) fn write_data(lab: &Lab, instance: &str, mib: u32) -> anyhow::Result<()> {
    let listed = shell(lab, &format!("cardume instance list --no-headers -o pnode,disk.uuid/0 {instance}"))?;
    let (primary, disk) = listed.trim().split_once(' ').with_context(|| format!("{instance} is listed as {listed}"))?;
    let primary = lab.node(primary)?;
    let mut exports = nbd::list(&primary.host_path(NBD_SOCKET)?)?.into_iter();
    let export = exports.find(|export| export.starts_with(disk.trim())).context("the disk is not served")?;
    let write = format!("write -s /dev/urandom 0 {mib}M");
    let uri = format!("nbd+unix:///{export}?socket={NBD_SOCKET}");
    primary.command(["qemu-io", "-f", "raw", "-c", &write, &uri]).timeout(COMMAND_TIMEOUT).checked()?;
    Ok(())
}

/// Forms the cluster, and creates its instances. Returns the monitor of the two real guests.
pub(super) fn build<'a>(lab: &'a Lab, guests: &Guests) -> anyhow::Result<GuestMonitor<'a>> {
    // Three servers and their jobs share the host's CPUs, so the lease is longer than in the other modes.
    let options = ["--enabled-hypervisors=kvm,fake", "--master-netdev=br0", "--lease=5000", "-H", &guests.parameters()];
    lab.form_of(&["node01", "node02"].map(String::from), &options)?;
    lab.cut(THIRD_SERVER, Link::Replication, LinkFault::Both)?;
    lab.wait_for_daemon(THIRD_SERVER)?;
    lab.add_node("node01", THIRD_SERVER, &["-s", &lab.node(THIRD_SERVER)?.address.to_string()])?;
    lab.wait_for_voters("node01", SERVERS.len())?;
    lab.wait_for_arming("node01")?;
    let directory = format!("/var/lib/cardume/{POOL}");
    for server in SERVERS {
        lab.run_checked(server, &format!("mkdir {directory}"))?;
    }
    let (student, password) = STUDENT.split_once(':').unwrap_or_default();
    let target = "/srv/ganeti/shared-file-storage/nas";
    shell(
        lab,
        &format!(
            "cardume pool add --directory {directory} --mount-point=no {POOL}
             cardume backup target add --generate-key --key-file {target}.key nas {target}
             echo {password} | cardume user add --role none {student}
             cardume user grant --role operate --tag class {student}
             cardume firewall add --tags class --rule 'in allow tcp 22,80,443' class"
        ),
    )?;
    let monitor = GuestMonitor::create_guests(lab, false)?;
    let real_guests = Vec::from_iter(monitor.names()).join(",");
    shell(
        lab,
        &format!("cardume firewall add --instances {real_guests} --incoming allow --rule 'in deny tcp 23' real"),
    )?;
    create_instances(lab)?;
    // No restart and no takeover may be refused for a quota, even if that is exceeded.
    shell(
        lab,
        &format!(
            "cardume project add --networks '' --members {student} --member-instances {} --member-vcpus none \
                 --member-snapshots none class
             cardume project assign --tag class --member {student} class
             cardume project modify --member-running 1 --member-memory 128 class",
            SMALL + CLONES - 1
        ),
    )?;
    Ok(monitor)
}

fn create_instances(lab: &Lab) -> anyhow::Result<()> {
    let instances = [(MOBILE.to_owned(), "16m", "")]
        .into_iter()
        .chain(LARGE.map(|(name, size)| (name.to_owned(), size, "")))
        .chain(small().map(|name| (name, "16m", "--tags class")));
    for (index, (name, size, tags)) in instances.enumerate() {
        // Each server is primary with each other one as secondary.
        let (primary, secondary) = (SERVERS[index % 3], SERVERS[(index + 1 + index / 3 % 2) % 3]);
        let add = "cardume instance add -H fake -o noop --no-name-check --no-ip-check -t drbd -B memory=128";
        shell(lab, &format!("{add} -s {size} {tags} -n {primary}:{secondary} {name}"))?;
        eventually("its guest can write", COMMAND_TIMEOUT, || write_data(lab, &name, DATA_MIB))?;
    }
    shell(lab, &format!("cardume backup run {}", Vec::from_iter(restored()).join(" ")))?;
    // With these rates, a few MiB take as long as a fault lasts, as terabytes would. Half the slots halve the load.
    shell(
        lab,
        "cardume cluster modify --max-running-jobs=10 -D drbd:c-min-rate=256,c-max-rate=256
         cardume backup target modify --bandwidth-limit 1 nas",
    )?;
    Ok(())
}
