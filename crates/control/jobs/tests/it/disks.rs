//! Instances with mirrored disks: creation, start, removal and disk operations.

use std::sync::Arc;

use model::{Command, DiskTemplate, JobId, MirrorMode, NodeId};
use protocol::Opcode;
use protocol::op::*;
use serde_json::json;

use crate::converting::convert;
use crate::interruption::{Case, case, succeeds, success};
use crate::lab::{Fault, Lab};
use crate::moves::{running, stopped};
use crate::operations::*;

/// As [`create`], mirrored between node01 and node02.
pub fn mirrored(name: &str) -> InstanceCreate {
    InstanceCreate { disk_template: Some(DiskTemplate::Drbd), snode: Some("node02".into()), ..create(name) }
}

pub fn created_mirrored(name: &str, start: bool) -> Opcode {
    Opcode::InstanceCreate(Box::new(InstanceCreate { start, ..mirrored(name) }))
}

/// Returns the error of a creation, and asserts that nothing was created.
fn refused(lab: &Arc<Lab>, op: InstanceCreate) -> String {
    let failure = lab.run(Opcode::InstanceCreate(Box::new(op))).unwrap_err();
    assert!(lab.instance("vm1").is_none());
    let made: Vec<String> = lab.take_journal().into_iter().filter(|line| line.contains("create_disk")).collect();
    assert_eq!(made, Vec::<String>::new());
    lab.check();
    failure.text
}

#[test]
fn a_mirrored_instance_is_made_on_both_nodes_installed_and_started() {
    let lab = Lab::new();
    let job = lab.run_job(created_mirrored("vm1", true));
    assert_eq!(lab.outcome(job).unwrap(), json!(["node01", "node02"]));
    let expected = [
        "* disk 0, size 1.0G",
        "* disk 1, size 64M",
        "* creating instance disks...",
        "adding instance vm1 to cluster config",
        "adding disks to cluster config",
        "* running the instance OS create scripts...",
        "* starting instance...",
    ];
    assert_eq!(lab.lines(job), expected);
    let instance = lab.instance("vm1").unwrap();
    assert_eq!((instance.primary, instance.secondaries), (NodeId(1), vec![NodeId(2)]));
    for disk in &instance.disks {
        let mirror = disk.mirror.as_ref().unwrap();
        assert_eq!(mirror.mode, MirrorMode::Strict);
        assert_eq!(mirror.in_sync().len(), 2);
        assert_eq!(mirror.run, instance.run);
    }
    let contents = |node| lab.machine(node).mirrored.stored.into_values().map(|it| it.content).collect::<Vec<_>>();
    let mut here = contents(1);
    here.sort();
    assert_eq!(here, ["", "busybox+default of vm1"]);
    assert_eq!(guest(&lab, "vm1"), Some((2, false, 0)));
    lab.check();
}

#[test]
fn a_mirrored_instance_needs_another_node_that_can_take_a_replica() {
    let lab = Lab::new();
    let with = |snode: Option<&str>| InstanceCreate { snode: snode.map(Into::into), ..mirrored("vm1") };
    assert_eq!(
        refused(&lab, with(None)),
        "The networked disk templates need a secondary node; name it as in '-n NODE:SECONDARY'"
    );
    assert_eq!(refused(&lab, with(Some("node01"))), "The secondary node cannot be the primary node.");
    assert_eq!(refused(&lab, with(Some("node09"))), "Node 'node09' not known. Did you mean 'node01'?");
    assert_eq!(refused(&lab, with(Some("node03"))), "Cannot use non-vm_capable secondary node 'node03'");
    lab.mark_drained(4);
    assert_eq!(refused(&lab, with(Some("node04"))), "Cannot use drained secondary node 'node04'");
    lab.change_machine(2, |machine| machine.mirror_free_mib = 1000);
    assert_eq!(
        refused(&lab, mirrored("vm1")),
        "Not enough disk space on target node node02: required 1088 MiB, available 1000 MiB"
    );
}

#[test]
fn a_creation_that_fails_leaves_nothing_on_either_node() {
    for (fault, kind) in [
        ("create_disk vm1/1", Fault::Failed),
        ("install", Fault::Failed),
        ("detach", Fault::Failed),
        ("install", Fault::Unreachable),
    ] {
        let lab = Lab::new();
        lab.fault(fault, 1000, kind);
        lab.run(created_mirrored("vm1", true)).unwrap_err();
        lab.fault(fault, 0, Fault::Failed);
        assert!(lab.instance("vm1").is_none(), "{fault}");
        for node in [1, 2] {
            assert!(lab.machine(node).mirrored.stored.is_empty(), "{fault}");
        }
    }
}

#[test]
fn removal_without_the_secondary_needs_ignore_failures() {
    let lab = Lab::with(created_mirrored("vm1", false));
    lab.fault("ping", 1000, Fault::Unreachable);
    let failure = lab.run(remove("vm1", false)).unwrap_err();
    assert!(failure.text.starts_with("Secondary node 'node02' of instance 'vm1' can't be asked"), "{failure}");
    assert!(failure.text.contains("--ignore-failures"));
    assert_eq!(lab.machine(1).mirrored.stored.len(), 2);
    lab.fault("remove_disk", 1000, Fault::Unreachable);
    lab.run(remove("vm1", true)).unwrap();
    assert!(lab.instance("vm1").is_none());
}

#[test]
fn a_node_that_lacks_writes_does_not_get_the_instance() {
    let lab = Lab::with(created_mirrored("vm1", true));
    outdate(&lab, "vm1", 1);
    lab.run(shutdown("vm1")).unwrap();
    let failure = lab.run(startup("vm1")).unwrap_err();
    assert!(failure.text.contains("Instance 'vm1' can't run on node 'node01'"), "{failure}");
    assert!(failure.text.contains("cardume instance failover"), "{failure}");
}

/// Removes a node's replicas of an instance's disks from the in-sync set.
pub fn outdate(lab: &Lab, name: &str, node: u64) {
    for disk in lab.instance(name).unwrap().disks {
        let mirror = disk.mirror.unwrap();
        let (rid, _) = mirror.replica_on(NodeId(node)).unwrap();
        let (by, epoch, ver) = (mirror.primary.unwrap(), mirror.epoch, mirror.ver);
        lab.apply(vec![Command::Outdate { disk: disk.id, by, epoch, ver, replicas: vec![rid] }]).unwrap();
    }
}

pub fn activate(name: &str, wait_for_sync: bool) -> Opcode {
    Opcode::InstanceActivateDisks(InstanceActivateDisks {
        instance_name: name.into(),
        wait_for_sync,
        resync_only: false,
    })
}

pub fn deactivate(name: &str, force: bool) -> Opcode {
    Opcode::InstanceDeactivateDisks(InstanceDeactivateDisks { instance_name: name.into(), force })
}

pub fn grow(name: &str, disk: usize, amount: u64) -> Opcode {
    Opcode::InstanceGrowDisk(InstanceGrowDisk { instance_name: name.into(), disk, amount, ..Default::default() })
}

pub fn verify_disks(name: &str) -> Opcode {
    Opcode::InstanceVerifyDisks(InstanceVerifyDisks {
        instance_name: name.into(),
        repair: false,
        repair_from: None,
        replace_snapshots: false,
        self_repair: false,
    })
}

/// Moves the secondary replicas to `node`, or recreates them in place if it is `None`.
pub fn replace(name: &str, node: Option<&str>) -> Opcode {
    Opcode::InstanceReplaceDisks(InstanceReplaceDisks {
        instance_name: name.into(),
        mode: if node.is_some() { ReplaceMode::NewSecondary } else { ReplaceMode::OnSecondary },
        remote_node: node.map(Into::into),
        ..Default::default()
    })
}

/// One more replica of each disk, on that node.
pub fn add_replica(name: &str, node: &str) -> Opcode {
    Opcode::InstanceAddReplica(InstanceReplica { instance_name: name.into(), node_name: node.into() })
}

/// Removes the replicas on `node`.
pub fn remove_replica(name: &str, node: &str) -> Opcode {
    Opcode::InstanceRemoveReplica(InstanceReplica { instance_name: name.into(), node_name: node.into() })
}

/// Returns whether the instance's disks are attached to the host.
pub fn attached(lab: &Lab, name: &str) -> bool {
    let disks = lab.instance(name).unwrap().disks;
    (1..=4).any(|node| disks.iter().any(|disk| lab.machine(node).mirrored.attached.contains_key(&disk.id)))
}

/// Nodes with replicas of an instance's disks that are in sync, per disk.
pub fn in_sync(lab: &Lab, name: &str) -> Vec<Vec<u64>> {
    let members = |mirror: model::Mirror| {
        let replicas = mirror.replicas.into_values().filter(|replica| replica.member.is_some());
        let mut nodes: Vec<u64> = replicas.map(|replica| replica.node.0).collect();
        nodes.sort();
        nodes
    };
    lab.instance(name).unwrap().disks.into_iter().map(|disk| members(disk.mirror.unwrap())).collect()
}

#[test]
fn disks_of_a_stopped_instance_are_attached_on_its_node() {
    let lab = Lab::with(created_mirrored("vm1", false));
    let paths = json!([["node01", "disk/0", "/disks/vm1/0"], ["node01", "disk/1", "/disks/vm1/1"]]);
    assert_eq!(lab.run(activate("vm1", false)).unwrap(), paths);
    assert!(attached(&lab, "vm1"));
    lab.check();
    // A second activation reuses the attachment.
    let run = lab.instance("vm1").unwrap().run;
    assert_eq!(lab.run(activate("vm1", false)).unwrap(), paths);
    assert_eq!(lab.instance("vm1").unwrap().run, run);

    lab.change_machine(1, |machine| machine.busy = true);
    let failure = lab.run(deactivate("vm1", false)).unwrap_err();
    assert_eq!(failure.text, "disk 0 of 'vm1' is in use");
    // The instance does not start while its disks are open.
    lab.run(startup("vm1")).unwrap_err();
    assert_eq!(guest(&lab, "vm1"), None);
    lab.run(deactivate("vm1", true)).unwrap();
    assert!(!attached(&lab, "vm1"));
    assert_eq!(lab.instance("vm1").unwrap().owner, None);
    lab.run(deactivate("vm1", false)).unwrap();
    lab.check();
}

#[test]
fn a_start_detaches_disks_that_are_not_open() {
    let lab = Lab::with(created_mirrored("vm1", false));
    lab.run(activate("vm1", false)).unwrap();
    lab.run(startup("vm1")).unwrap();
    assert!(guest(&lab, "vm1").is_some() && !attached(&lab, "vm1"));
    for op in [activate("vm1", false), deactivate("vm1", true)] {
        let failure = lab.run(op).unwrap_err();
        assert!(failure.text.starts_with("Instance 'vm1' is running, cannot "), "{failure}");
    }
    lab.check();
}

#[test]
fn activating_file_disks_returns_their_paths() {
    let lab = Lab::with(created("vm1", false));
    assert_eq!(lab.run(activate("vm1", true)).unwrap()[1], json!(["node01", "disk/1", "/disks/vm1/1"]));
    assert_eq!(lab.instance("vm1").unwrap().owner, None);
    lab.run(deactivate("vm1", false)).unwrap();
    lab.check();
}

#[test]
fn a_failed_attachment_disowns_the_disks() {
    let lab = Lab::with(created_mirrored("vm1", false));
    lab.fault("attach", 1, Fault::Failed);
    assert_eq!(lab.run(activate("vm1", false)).unwrap_err().text, "no such luck");
    assert_eq!(lab.instance("vm1").unwrap().owner, None);
    lab.check();
}

#[test]
fn a_replica_that_lacks_writes_is_filled_while_the_disks_are_served() {
    let lab = Lab::with(created_mirrored("vm1", true));
    lab.inner().no_resync = true;
    outdate(&lab, "vm1", 2);
    lab.run(shutdown("vm1")).unwrap();
    let failure = lab.run(verify_disks("vm1")).unwrap_err();
    assert!(failure.text.starts_with("The disks of instance 'vm1' are not in sync on node02; "), "{failure}");
    // The resync makes no progress.
    let failure = lab.run(activate("vm1", true)).unwrap_err();
    assert!(failure.text.starts_with("the resync of the replica on node 'node02' makes no progress: "), "{failure}");

    lab.inner().no_resync = false;
    let job = lab.run_to_success(activate("vm1", true));
    let expected = [
        " - INFO: Waiting for instance vm1 to sync disks",
        " - INFO: - device disk/0:  0.00% done, 1m 40s remaining (estimated)",
        " - INFO: - device disk/1:  0.00% done, 1m 40s remaining (estimated)",
        " - INFO: - device disk/0: 40.00% done, 1m 0s remaining (estimated)",
        " - INFO: - device disk/1: 40.00% done, 1m 0s remaining (estimated)",
        " - INFO: - device disk/0: 80.00% done, 20s remaining (estimated)",
        " - INFO: - device disk/1: 80.00% done, 20s remaining (estimated)",
        " - INFO: Instance vm1's disks are in sync",
    ];
    assert_eq!(lab.lines(job), expected);
    assert_eq!(in_sync(&lab, "vm1"), [[1, 2], [1, 2]]);
    lab.run(deactivate("vm1", false)).unwrap();
    lab.check();
}

#[test]
fn a_disk_grows_on_all_its_nodes() {
    for create in [created("vm1", true), created_mirrored("vm1", true)] {
        let lab = Lab::with(create);
        let job = lab.run_to_success(grow("vm1", 1, 36));
        assert_eq!(lab.lines(job)[1..], [" - INFO: The guest of 'vm1' sees the new size of disk 1"]);
        assert_eq!(lab.instance("vm1").unwrap().disks[1].size_mib, 100);
        let guest = lab.machine(1).guests.into_values().next().unwrap();
        assert_eq!(guest.sizes, [(1, 100)].into());
        // The disk grows even if the hypervisor cannot notify the guest.
        lab.fault("show_size", 1000, Fault::Refused);
        let job = lab.run_to_success(grow("vm1", 1, 1));
        assert!(lab.lines(job)[1].contains("only after 'cardume instance reboot vm1': "), "{:?}", lab.lines(job));
        lab.run(shutdown("vm1")).unwrap();
        lab.run(grow("vm1", 1, 1)).unwrap();
        assert_eq!(lab.instance("vm1").unwrap().disks[1].size_mib, 102);
        lab.check();
    }
}

#[test]
fn a_disk_neither_shrinks_nor_grows_beyond_the_space() {
    let lab = Lab::with(created_mirrored("vm1", false));
    let absolute = |amount| {
        let op = InstanceGrowDisk { instance_name: "vm1".into(), amount, absolute: true, ..Default::default() };
        Opcode::InstanceGrowDisk(op)
    };
    let refused = |op| lab.run(op).unwrap_err().text;
    assert_eq!(refused(absolute(1000)), "Requested size (1000 MiB) is smaller than current disk size (1024 MiB)");
    assert_eq!(refused(absolute(1024)), "Disk 0 has 1024 MiB already");
    assert_eq!(refused(grow("vm1", 2, 1)), "There is no disk 2, instance 'vm1' has 2");
    lab.change_machine(2, |machine| machine.mirror_free_mib = 10);
    assert_eq!(
        refused(grow("vm1", 0, 11)),
        "Not enough disk space on target node node02: required 11 MiB, available 10 MiB"
    );
    lab.run(grow("vm1", 0, 10)).unwrap();
    lab.check();
}

/// Returns the verification's findings about instances.
fn faulty_disks(lab: &Arc<Lab>) -> Vec<String> {
    let options = Verify { error_codes: true, ..Verify::default() };
    let job = lab.run_to_success(Opcode::ClusterVerifyGroup(VerifyGroup { group_name: "default".into(), options }));
    let of_instances = |line: &String| line.contains("EINSTANCE");
    lab.lines(job).into_iter().filter(of_instances).map(|line| line.trim_start_matches("  - ").to_owned()).collect()
}

#[test]
fn a_verification_shows_what_status_knows_of_replicas() {
    let lab = Lab::with(created_mirrored("vm1", true));
    assert_eq!(faulty_disks(&lab), Vec::<String>::new());
    lab.inner().findings =
        vec![protocol::agent::Problem::error("EINSTANCEFAULTYDISK", "instance", "vm1", "degraded".into())];
    assert_eq!(faulty_disks(&lab), ["ERROR:EINSTANCEFAULTYDISK:instance:vm1:degraded"]);
    lab.inner().findings.clear();
    lab.mark_offline(2);
    lab.set_problem(protocol::health::Code::NodeMaintenance, "node02");
    let offline = "ERROR:EINSTANCEBADNODE:instance:vm1:instance has offline secondary node(s) node02";
    assert_eq!(faulty_disks(&lab), [offline]);
}

/// Interruption cases for these operations; see [`crate::interruption`].
pub fn cases() -> Vec<Case> {
    fn is_stopped(lab: &Arc<Lab>, job: JobId) {
        success(lab, job);
        assert_eq!(lab.instance("vm1").unwrap().owner, None);
    }
    fn runs(lab: &Arc<Lab>, job: JobId) {
        success(lab, job);
        assert!(guest(lab, "vm1").is_some());
    }
    fn is_attached(lab: &Arc<Lab>, job: JobId) {
        success(lab, job);
        assert!(attached(lab, "vm1"));
    }
    fn is_gone(lab: &Arc<Lab>, job: JobId) {
        success(lab, job);
        assert_eq!(lab.instance("vm1"), None);
    }
    fn failed(lab: &Arc<Lab>, job: JobId) {
        lab.outcome(job).unwrap_err();
    }
    fn activated(lab: &Arc<Lab>) {
        stopped(lab);
        lab.run(activate("vm1", false)).unwrap();
    }
    vec![
        case("create mirrored", |_| (), || created_mirrored("vm1", true), runs),
        case(
            "create mirrored that fails",
            |lab| lab.fault("install", 1000, Fault::Failed),
            || created_mirrored("vm1", true),
            |lab, job| {
                failed(lab, job);
                assert_eq!(lab.instance("vm1"), None);
            },
        ),
        case("startup mirrored", stopped, || startup("vm1"), runs),
        case("startup of what is attached", activated, || startup("vm1"), runs),
        case("shutdown mirrored", running, || shutdown("vm1"), is_stopped),
        case("shutdown of what is attached", activated, || shutdown("vm1"), is_stopped),
        case("remove mirrored", running, || remove("vm1", false), is_gone),
        case("activate", stopped, || activate("vm1", false), is_attached),
        case(
            "activate that fails",
            |lab| {
                stopped(lab);
                lab.fault("attach", 1000, Fault::Failed);
            },
            || activate("vm1", false),
            |lab, job| {
                failed(lab, job);
                assert_eq!(lab.instance("vm1").unwrap().owner, None);
            },
        ),
        case("deactivate", activated, || deactivate("vm1", false), is_stopped),
        succeeds(
            "grow",
            running,
            || grow("vm1", 0, 10),
            |lab| assert_eq!(lab.instance("vm1").unwrap().disks[0].size_mib, 1034),
        ),
        case("compare", stopped, || verify_disks("vm1"), is_stopped),
        case("compare what is in use", running, || verify_disks("vm1"), runs),
        case("replace under a guest", running, || replace("vm1", Some("node04")), runs),
        case("replace of what is stopped", stopped, || replace("vm1", Some("node04")), is_stopped),
        case("replace on the same node", stopped, || replace("vm1", None), is_stopped),
        case("add a replica to what is stopped", stopped, || add_replica("vm1", "node04"), is_stopped),
        case("remove a replica of what is stopped", stopped, || remove_replica("vm1", "node02"), is_stopped),
        case(
            "replace that fails",
            |lab| {
                stopped(lab);
                lab.fault("attach", 1000, Fault::Failed);
            },
            || replace("vm1", Some("node04")),
            failed,
        ),
        case(
            "convert to mirrored",
            |lab| drop(lab.run(created("vm1", false)).unwrap()),
            || convert("vm1", Some("node02")),
            is_stopped,
        ),
        case("convert to files", stopped, || convert("vm1", None), is_stopped),
        case(
            "convert to mirrored that fails",
            |lab| {
                lab.run(created("vm1", false)).unwrap();
                lab.fault("copy vm1/1", 1000, Fault::Refused);
            },
            || convert("vm1", Some("node02")),
            failed,
        ),
        case(
            "convert to files that fails",
            |lab| {
                stopped(lab);
                lab.fault("copy vm1/1", 1000, Fault::Failed);
            },
            || convert("vm1", None),
            failed,
        ),
    ]
}
