//! Physical drives that are failing or may not boot, and md arrays that have lost a member.
//!
//! A node has one problem for its drives, and one for its arrays: receivers of alerts identify a problem by its code and
//! its object. A second fault would change only the text, and send no alert, so each fault then gets its own problem.

use std::collections::BTreeMap;

use model::NodeId;
use model::health::Severity::{self, Critical, Warning};
use protocol::health::{Code, DegradedArray, DriveHealth};

use super::{Findings, recorded};

/// Maximum length of a serial number or a device in the name of a problem.
const MAX_LABEL_CHARS: usize = 64;

/// What is wrong with one drive or array.
struct Fault {
    /// Identifies it on its node.
    label: String,
    severity: Severity,
    text: String,
    advice: String,
}

pub(super) fn check(found: &mut Findings<'_>) {
    let probed = found.probed(Code::DriveFailing, |probes| probes.failing_drives.as_ref());
    let faults = probed.into_iter().map(|(id, node, all)| {
        let mut drives = Vec::from_iter(all);
        drives.sort_by_key(|drive| !drive.has_failed);
        (id, drives.into_iter().map(|drive| of_drive(node, drive, all)).collect())
    });
    add(found, Code::DriveFailing, Code::DriveFault, faults.collect());

    let probed = found.probed(Code::RaidDegraded, |probes| probes.degraded_arrays.as_ref());
    let faults = probed.into_iter().map(|(id, node, arrays)| {
        let mut arrays = Vec::from_iter(arrays);
        arrays.sort_by_key(|array| (!array.needs_member(), array.faulty.is_empty()));
        (id, arrays.into_iter().map(|array| of_array(node, array)).collect())
    });
    add(found, Code::RaidDegraded, Code::ArrayFault, faults.collect());

    let probed = found.probed(Code::BootLoaderFailing, |probes| Some(&probes.unbootable_disks));
    for (_, node, disks) in probed.into_iter().filter(|(.., disks)| !disks.is_empty()) {
        let text = format!("{node} may not boot: its boot loader could not be written to {}.", disks.join(", "));
        let advice = format!(
            "Before any reboot, run 'cardume-boot-loader --if-outdated' on {node}, which shows the cause. If it fails \
             again, replace the drive with 'cardume drive replace'."
        );
        found.add(Code::BootLoaderFailing, node, Warning, text, &advice);
    }
}

/// Adds the problems of the nodes that have a result. The worst fault comes first, because a long text is truncated.
fn add(found: &mut Findings<'_>, of_node: Code, of_fault: Code, results: BTreeMap<NodeId, Vec<Fault>>) {
    let state = found.state;
    for (id, node) in &state.nodes {
        let prefix = format!("{}:", node.name);
        let Some(faults) = results.get(id) else {
            let open =
                state.problems.values().filter(|it| it.code == of_fault.as_str() && it.name.starts_with(&prefix));
            open.for_each(|problem| found.keep(of_fault, &problem.name));
            continue;
        };
        let Some(worst) = faults.first() else { continue };
        let texts = Vec::from_iter(faults.iter().map(|fault| fault.text.as_str()));
        found.add(of_node, &node.name, worst.severity, texts.join(" "), &worst.advice);
        for Fault { label, severity, text, advice } in faults {
            let label = label.chars().map(|it| if it.is_ascii_graphic() { it } else { '_' }).take(MAX_LABEL_CHARS);
            let name = String::from_iter(prefix.chars().chain(label));
            // Its end would say that the fault is over, although only the others are.
            if faults.len() > 1 || recorded(state, of_fault, &name).is_some() {
                found.add(of_fault, &name, *severity, text, advice);
            }
        }
    }
}

fn of_drive(node: &str, drive: &DriveHealth, all: &[DriveHealth]) -> Fault {
    let DriveHealth { device, serial, .. } = drive;
    // Devices change at a reboot, but some adapters give all their drives one serial number.
    let is_unique = all.iter().filter(|other| other.serial == *serial).count() == 1;
    Fault {
        label: if is_unique { serial } else { device }.clone(),
        severity: if drive.has_failed { Critical } else { Warning },
        text: describe_drive(node, drive),
        advice: format!(
            "See 'smartctl -x {device}' on {node}, check your backups, and replace the drive if the fault lasts."
        ),
    }
}

fn of_array(node: &str, array: &DegradedArray) -> Fault {
    let device = &array.device;
    let advice = if array.needs_member() || !array.faulty.is_empty() {
        format!(
            "Replace the drive, which 'cardume drive list {node}' identifies, and run 'cardume drive replace --array \
             {device} {node} NEW'."
        )
    } else {
        format!("Wait for the rebuild; 'cardume drive list {node}' shows its progress.")
    };
    let severity = if array.needs_member() { Critical } else { Warning };
    Fault { label: device.clone(), severity, text: describe_array(node, array), advice }
}

fn describe_drive(node: &str, DriveHealth { device, model, serial, symptoms, .. }: &DriveHealth) -> String {
    format!("The drive {device} of {node} ({model}, serial number {serial}) {}.", symptoms.join(", and "))
}

/// The kernel forgets a member that was unplugged, so the others are named too.
fn describe_array(node: &str, array: &DegradedArray) -> String {
    let state = match array.missing {
        0 => "is complete, but has a faulty member".to_owned(),
        missing => format!("lacks {missing} member(s)"),
    };
    let groups = [("faulty", &array.faulty), ("rebuilding", &array.rebuilding), ("in sync", &array.in_sync)];
    let groups = groups.iter().filter(|(_, members)| !members.is_empty());
    let members = Vec::from_iter(groups.map(|(state, members)| format!("{state}: {}", members.join(", "))));
    format!("The array {} of {node} {state} ({}).", array.device, members.join("; "))
}
