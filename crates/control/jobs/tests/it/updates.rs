//! Updates of the nodes' packages.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::{NodeId, Uuid};
use protocol::agent::{AptAction, AptProgress, Call, Packages, Reply};
use protocol::op::ClusterUpgrade;
use protocol::{Failure, Opcode};

use crate::interruption::{Case, succeeds};
use crate::lab::{Fault, Lab, Stop};
use crate::machine::Machine;
use crate::moves::{assert_runs, running};

/// A machine's apt, which offers a new kernel.
#[derive(Clone, Debug, Default)]
pub struct Updates {
    installations: BTreeSet<Uuid>,
    reboots: u32,
    /// Whether apt succeeds without installing it.
    has_no_effect: bool,
    /// What Ceph tells this machine.
    ceph_degradations: Vec<String>,
}

pub fn execute(machine: &mut Machine, call: &Call) -> Result<Reply, Failure> {
    let updates = &mut machine.updates;
    let is_installed = !updates.installations.is_empty() && !updates.has_no_effect;
    Ok(match call {
        Call::RunApt { task, action: AptAction::Install, .. } if updates.installations.insert(*task) => {
            Reply::Apt(AptProgress::Running("Unpacking".into()))
        }
        Call::RunApt { .. } => Reply::Apt(AptProgress::Done),
        Call::CephDegradations => Reply::Names(updates.ceph_degradations.clone()),
        Call::RebootNode { boot } => {
            assert!(machine.guests.is_empty(), "a node is rebooted under its guests");
            updates.reboots += u32::from(*boot == updates.reboots.to_string());
            Reply::Done
        }
        _ => Reply::Packages(Box::new(Packages {
            pending: if is_installed { Vec::new() } else { vec!["linux".into()] },
            reboot_reason: (is_installed && updates.reboots == 0).then(|| "a new kernel".into()),
            boot: updates.reboots.to_string(),
            ..Packages::default()
        })),
    })
}

/// Another version resumes this job whenever it updates Cardume, so its transcript is frozen. The witness is the one node
/// that is never the master of these cases.
pub fn cases() -> Vec<Case> {
    let op =
        || Opcode::ClusterUpgrade(ClusterUpgrade { node_names: vec!["node03".into()], ..ClusterUpgrade::default() });
    vec![succeeds("update of a node", running, op, |lab| {
        let updates = lab.machine(3).updates;
        assert_eq!((updates.installations.len(), updates.reboots), (1, 1));
    })]
}

/// Updates the node of vm1.
fn update_node01() -> Opcode {
    Opcode::ClusterUpgrade(ClusterUpgrade { node_names: vec!["node01".into()], ..ClusterUpgrade::default() })
}

/// Returns how often node01 has installed packages, and how often it has rebooted.
fn counts(lab: &Lab) -> (usize, u32) {
    let updates = lab.machine(1).updates;
    (updates.installations.len(), updates.reboots)
}

fn failure(lab: &Arc<Lab>) -> String {
    let job = lab.submit(update_node01());
    assert!(lab.become_master(2).settle());
    lab.outcome(job).unwrap_err().text
}

#[test]
fn a_node_is_updated_and_rebooted_once_wherever_the_master_dies() {
    // Every proposal and RPC has two points, so an odd stride meets both kinds.
    for (point, lab) in Lab::after(running).forks().step_by(3) {
        let job = lab.submit(update_node01());
        lab.stop_at(point, Stop::Death);
        let undisturbed = lab.become_master(2).settle();
        lab.stop_at(usize::MAX, Stop::Death);
        assert!(lab.become_master(2).settle());
        let result = lab.outcome(job).unwrap_or_else(|failure| panic!("at point {point}: {failure}"));
        assert!(result["nodes"][0]["installed"] == 1 && result["nodes"][0]["rebooted"] == true, "{result}");
        assert_eq!(counts(&lab), (1, 1), "at point {point}");
        assert_eq!(lab.state().nodes[&NodeId(1)].maintenance, None);
        assert_runs(&lab, 1, 2);
        if undisturbed {
            return;
        }
    }
}

#[test]
fn a_guest_whose_migration_fails_keeps_running_and_prevents_the_reboot() {
    let lab = Lab::after(running);
    lab.fault("receive", 1000, Fault::Refused);
    let text = failure(&lab);
    assert!(text.contains("not all guests have left") && text.contains("maintenance off node01"), "{text}");
    assert_eq!(counts(&lab), (1, 0));
    assert_runs(&lab, 1, 2);
}

#[test]
fn nothing_is_installed_while_a_replica_is_outdated() {
    let lab = Lab::after(running);
    crate::moves::outdate(&lab, 2);
    assert!(failure(&lab).contains("the replica of vm1 on node02 is not in sync"));
    assert_eq!(counts(&lab), (0, 0));
}

#[test]
fn no_node_is_rebooted_while_ceph_is_degraded() {
    let lab = Lab::after(running);
    crate::ceph::with_pool(&lab);
    lab.change_machine(1, |machine| machine.updates.ceph_degradations = vec!["OSD_DOWN".into()]);
    assert!(failure(&lab).contains("Ceph reports OSD_DOWN"));
    assert_eq!(counts(&lab), (1, 0));
}

#[test]
fn an_installation_without_effect_is_a_failure() {
    let lab = Lab::after(running);
    lab.change_machine(1, |machine| machine.updates.has_no_effect = true);
    assert!(failure(&lab).contains("has yet to install linux"));
}

#[test]
fn the_update_stops_if_the_installation_has_cost_a_node_its_guests() {
    let stopped_for_that = (1..100).any(|point| {
        let lab = Lab::after(running);
        let job = lab.submit(update_node01());
        lab.stop_at(point, Stop::Death);
        lab.become_master(2).settle();
        if counts(&lab).0 == 0 {
            return false;
        }
        lab.change_machine(1, Machine::kill_guests);
        lab.stop_at(usize::MAX, Stop::Death);
        assert!(lab.become_master(2).settle());
        let text = lab.outcome(job).unwrap_err().text;
        assert!(text.contains("vm1 does not run again"), "{text}");
        assert_eq!(counts(&lab), (1, 0));
        true
    });
    assert!(stopped_for_that, "the installation did not begin");
}

#[test]
fn a_resumed_job_disturbs_no_node_while_another_is_down() {
    for (point, lab) in Lab::after(running).forks().step_by(3) {
        let job = lab.submit(update_node01());
        lab.stop_at(point, Stop::Death);
        lab.become_master(2).settle();
        let before = counts(&lab);
        if before == (1, 1) {
            return;
        }
        lab.change_machine(3, |machine| machine.down = true);
        lab.stop_at(usize::MAX, Stop::Death);
        assert!(lab.become_master(2).settle());
        assert!(lab.outcome(job).unwrap_err().text.contains("does not answer"), "at point {point}");
        assert_eq!(counts(&lab), before, "at point {point}");
    }
}
