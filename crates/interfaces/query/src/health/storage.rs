//! Storage that is missing, hangs, is very slow, or cannot keep data safe.

use model::health::Severity::{Critical, Warning};
use model::{DiskTemplate, Instance, NodeId, ParamValue};
use protocol::health::{Code, FileSystemType, Mount, MountContent};

use super::Findings;

/// The duration of one I/O at which storage is too slow, in milliseconds.
const SLOW_DEVICE_MS: u64 = 3_000;
/// The wait of a guest's request at which its disk counts as stalled. The loss of a replica costs less.
const STALLED_REQUEST_MS: u64 = 5_000;

pub(super) fn check(found: &mut Findings<'_>) {
    for (id, name, mounts) in found.probed(Code::MountFailing, |probes| probes.mounts.as_ref()) {
        // An added pool has the problem `pool_unavailable`.
        let mounts = mounts.iter().filter(|mount| !matches!(mount.content, MountContent::Pool(_)));
        let failing = Vec::from_iter(mounts.filter_map(|mount| Some((mount, mount.file_system.as_ref().err()?))));
        if !failing.is_empty() {
            let texts =
                Vec::from_iter(failing.iter().map(|(mount, why)| format!("{name} cannot use {}: {why}.", mount.path)));
            let severity =
                if failing.iter().any(|(mount, _)| holds_data(found, id, mount)) { Critical } else { Warning };
            found.add(Code::MountFailing, name, severity, texts.join(" "), "Repair that mount, or its server or disk.");
        }
    }
    for (_, name, files) in found.probed(Code::StateFilesLost, |probes| probes.state_files.as_ref()) {
        if let Err(why) = files {
            let text = format!("{name} would not come back after a restart: {why}.");
            let advice = format!(
                "If the file was moved, move it back; if it is the program, install the package again. Otherwise empty \
                 the node with 'cardume node maintenance on {name}', stop its daemon, move the directory 'identity' out \
                 of its state directory, start the daemon, and run 'cardume node add --readd --reinstalled {name}'."
            );
            found.add(Code::StateFilesLost, name, Critical, text, advice);
        }
    }
    for (id, name, mounts) in found.probed(Code::StorageUnsafe, |probes| probes.mounts.as_ref()) {
        let risk = mounts
            .iter()
            .find_map(|mount| Some((mount, risk_of(found, id, mount).filter(|_| holds_data(found, id, mount))?)));
        if let Some((mount, (risk, advice))) = risk {
            found.add(Code::StorageUnsafe, name, Warning, format!("{} on {name} {risk}.", mount.path), advice);
        }
    }
    for (_, name, delays) in found.probed(Code::SlowStorage, |probes| probes.delays.as_ref()) {
        if let Some(ms) = delays.values().map(|disk| disk.device_ms).max().filter(|ms| *ms >= SLOW_DEVICE_MS) {
            let text = format!("An I/O on the replica storage of {name} has taken {} s.", ms / 1000);
            let advice =
                "Check that disk and its load. Guests on that node wait for it, so migrate them if it stays slow.";
            found.add(Code::SlowStorage, name, Warning, text, advice);
        }
    }
    for instance in found.instances().filter(|instance| instance.owner.is_some()) {
        stall(found, instance);
    }
    for instance in found.instances() {
        missing_disk(found, instance);
    }
}

fn stall(found: &mut Findings<'_>, instance: &Instance) {
    let (name, probes) = (&instance.name, found.survey.facts(instance.primary).map(|facts| &facts.probes));
    let Some((probes, delays)) = probes.and_then(|probes| Some((probes, probes.delays.as_ref()?))) else {
        return found.keep(Code::IoStalled, name);
    };
    let wait = |disk| delays.get(disk).map(|delays| delays.request_ms).max(probes.stalled_devices.get(disk).copied());
    let waits = instance.disks.iter().enumerate().filter_map(|(index, disk)| Some((wait(&disk.id)?, index)));
    if let Some((ms, index)) = waits.max().filter(|(ms, _)| *ms >= STALLED_REQUEST_MS) {
        let (seconds, node) = (ms / 1000, found.state.node_name(instance.primary));
        let (text, advice) = match instance.disks[index].mirror {
            Some(_) => (
                format!("{name} has waited {seconds} s for a request to disk {index}."),
                format!("'cardume disk status {name}' shows its replicas."),
            ),
            None => (
                format!("The device with disk {index} of {name} on {node} has completed no request for {seconds} s."),
                "Check that device; see 'dmesg' on that node.".to_owned(),
            ),
        };
        found.add(Code::IoStalled, name, Critical, text, advice);
    }
}

fn missing_disk(found: &mut Findings<'_>, instance: &Instance) {
    let (name, survey) = (&instance.name, found.survey);
    for &node in std::iter::once(&instance.primary).chain(&instance.secondaries) {
        let facts = survey.facts(node).filter(|_| !survey.changing.contains(name));
        let Some((failed, missing)) =
            facts.and_then(|facts| Some((&facts.storage.failed, facts.probes.missing_disks.as_ref()?)))
        else {
            // An absent secondary has the problem `single_copy`, and must not prolong one that the primary had.
            if node == instance.primary || super::replicas::is_up(found.node_state(node)) {
                found.keep(Code::DiskMissing, name);
            }
            continue;
        };
        // A failed replica is the problem `single_copy`.
        let mut disks = instance.disks.iter().enumerate().filter(|(_, disk)| !failed.contains_key(&disk.id));
        let Some((index, why)) = disks.find_map(|(index, disk)| Some((index, missing.get(&disk.id)?))) else {
            continue;
        };
        let text = format!("Disk {index} of {name} on {} cannot be opened: {why}.", found.state.node_name(node));
        let if_deleted = match instance.disks[index].mirror {
            Some(_) => {
                let role = if node == instance.primary { "-p" } else { "-s" };
                format!(
                    "its data lasts only until the disk process restarts: run 'cardume instance replace-disks {role} {name}'"
                )
            }
            None => "first copy the data out of a guest that still runs; then stop it, and restore a backup".to_owned(),
        };
        let advice = format!("Mount its storage, or move the file back. If it was deleted, {if_deleted}.");
        return found.add(Code::DiskMissing, name, Critical, text, advice);
    }
}

fn holds_data(found: &Findings<'_>, node: NodeId, mount: &Mount) -> bool {
    match mount.content {
        MountContent::State => true,
        MountContent::Logs | MountContent::Backups => false,
        MountContent::Pool(pool) => !found.state.instances_in_pool(pool, Some(node)).is_empty(),
        MountContent::Disks(template) => found.instances().any(|instance| {
            // The link to a replica in another pool is here too.
            (template.is_mirrored() || instance.disks.iter().any(|disk| disk.pool.is_implicit()))
                && instance.disk_template == template
                && (instance.primary == node || instance.secondaries.contains(&node))
        }),
    }
}

/// Returns what is wrong with a directory, and the advice.
fn risk_of(found: &Findings<'_>, node: NodeId, mount: &Mount) -> Option<(&'static str, &'static str)> {
    let state = found.state;
    let reserves_space = || {
        let params = state.filled_diskparams(DiskTemplate::Drbd, state.group_of(node));
        let has_replica_files = match mount.content {
            MountContent::Disks(template) => {
                template.is_mirrored() && state.cluster.as_ref().is_some_and(|cluster| cluster.volume_group.is_empty())
            }
            MountContent::Pool(pool) => {
                state.instances_in_pool(pool, Some(node)).iter().any(|instance| instance.disk_template.is_mirrored())
            }
            MountContent::State | MountContent::Logs | MountContent::Backups => false,
        };
        has_replica_files && params.get("sparse") == Some(&ParamValue::Bool(false))
    };
    match (mount.file_system.as_ref().ok()?, mount.content) {
        (FileSystemType::Volatile, _) => {
            Some(("is in memory, so a reboot destroys its data", "Move the data to a disk."))
        }
        (_, MountContent::Disks(_) | MountContent::Pool(_)) if base::paths::is_system_directory(&mount.path) => Some((
            "holds disks, but belongs to the operating system",
            "Keep disks in a directory of their own, such as one in /srv.",
        )),
        (FileSystemType::CopyOnWrite, _) if reserves_space() => Some((
            "is on ZFS or btrfs, which reserve no space for replicas",
            "Use ext4, XFS or LVM, or accept that guests can run out of space: 'cardume cluster modify -D drbd:sparse=yes'.",
        )),
        _ => None,
    }
}
