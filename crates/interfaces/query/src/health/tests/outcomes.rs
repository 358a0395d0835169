//! The problems that probes find, their causes, and the jobs that cure them.

use model::availability::{Cause, Outage};
use model::links::NodeNetwork;
use model::{DiskTemplate, JobStatus, ParamValue};
use protocol::health::{
    BridgeState, DegradedArray, DiskDelays, DriveHealth, FailingLink, FileSystemType, HeldBackReplica, Mount,
    MountContent,
};
use protocol::op::{InstanceReplaceDisks, system_job};
use serde_json::json;

use super::*;

impl Fixture {
    fn cut(&mut self, networks: &[NodeNetwork]) -> &mut Self {
        (1..=3).for_each(|node| self.facts(node).probes.links = Some(Vec::new()));
        let links = networks.iter().map(|&network| FailingLink { to: NodeId(2), network, only_large_packets: true });
        self.facts(1).probes.links = Some(links.collect());
        self
    }

    fn miss(&mut self, from: u64, to: u64) -> &mut Self {
        self.facts(from).probes.unreachable.insert(NodeId(to));
        self
    }

    fn mount(&mut self, path: &str, template: DiskTemplate, file_system: Result<FileSystemType, String>) {
        self.facts(2).probes.mounts =
            Some(vec![Mount { path: path.into(), content: MountContent::Disks(template), file_system }]);
    }

    fn bridges(&mut self, states: [BridgeState; 2]) {
        for (node, state) in (1..).zip(states) {
            self.facts(node).probes.bridges = Some([("br7".into(), state)].into());
        }
    }

    fn delay(&mut self, node: u64, request_ms: u64, device_ms: u64) -> &mut Self {
        self.facts(node).probes.delays =
            Some([(DISK, DiskDelays { request_ms, device_ms, held_back: Vec::new() })].into());
        self
    }

    fn drives(&mut self, have_failed: &[bool]) {
        let drive =
            |(&has_failed, number)| DriveHealth { has_failed, serial: format!("S{number}"), ..Default::default() };
        let drives = have_failed.iter().zip(1..).map(drive);
        self.facts(2).probes.failing_drives = Some(drives.collect());
    }

    fn array(&mut self, missing: usize, rebuilding: usize) {
        let rebuilding = vec!["/dev/sdc".to_owned(); rebuilding];
        self.facts(2).probes.degraded_arrays = Some(vec![DegradedArray { missing, rebuilding, ..Default::default() }]);
    }

    fn fail_check(&mut self) -> &mut Self {
        let run = self.vm1().run.unwrap();
        self.facts(1).probes.checks.insert(run, Err("refused".into()));
        self
    }

    /// Records that the cluster has just failed to create a deferred replica.
    fn fail_replica_creation(&mut self) {
        let op = InstanceReplaceDisks { instance_name: self.vm1().name.clone(), ..Default::default() };
        let job = system_job(model::SystemUser::Repair, &protocol::Opcode::InstanceReplaceDisks(op));
        run(&mut self.state, vec![Command::SubmitJob(job)]).unwrap();
        let job = self.state.jobs.values_mut().last().unwrap();
        (job.status, job.end) = (JobStatus::Error, Some(self.survey.now));
    }

    /// Returns after how many seconds the next repair is due, and lets its job end then.
    fn next_repair(&mut self, status: JobStatus) -> Option<u64> {
        let (seconds, job) = (0..2000).find_map(|seconds| {
            Some((seconds, due_repair(&self.state, self.survey.now.plus_seconds(seconds), |_| false)?))
        })?;
        self.survey.now = self.survey.now.plus_seconds(seconds);
        run(&mut self.state, vec![Command::SubmitJob(job)]).unwrap();
        assert!(due_repair(&self.state, self.survey.now.plus_seconds(9999), |_| false).is_none());
        let job = self.state.jobs.values_mut().last().unwrap();
        (job.status, job.end) = (status, Some(self.survey.now));
        Some(seconds)
    }
}

#[test]
fn each_result_of_a_probe_has_its_problem() {
    use BridgeState::{Connected, Isolated, NoCarrier};
    use DiskTemplate::{Drbd, SharedFile};
    type Case = (fn(&mut Fixture), &'static str);
    let cases: &[Case] = &[
        (|it| _ = it.cut(&[NodeNetwork::Secondary]), "link_failing"),
        (|it| _ = it.cut(&[NodeNetwork::Secondary]).silence(2), "NODE_DOWN SINGLE_COPY no_automatic_failover"),
        (|it| it.mount("/srv", Drbd, Err("hung".into())), "MOUNT_FAILING"),
        (|it| it.mount("/srv", SharedFile, Err("hung".into())), "mount_failing"),
        (|it| it.mount("/srv", Drbd, Ok(FileSystemType::Volatile)), "storage_unsafe"),
        (|it| it.mount("/srv", Drbd, Ok(FileSystemType::CopyOnWrite)), "storage_unsafe"),
        (|it| it.mount("/boot/", Drbd, Ok(FileSystemType::Other)), "storage_unsafe"),
        (|it| it.mount("/library", Drbd, Ok(FileSystemType::Other)), ""),
        (|it| it.bridges([Isolated, Isolated]), ""),
        (|it| it.bridges([Connected, Isolated]), "bridge_failing"),
        (|it| it.bridges([Connected, NoCarrier(vec!["eth1".into()])]), "bridge_failing"),
        (|it| it.facts(2).probes.firewall = Some([("br0".into(), "ip filter".into())].into()), "firewall_dropping"),
        (
            |it| {
                let probes = &mut it.facts(2).probes;
                (probes.firewall, probes.dropped_dns) =
                    (Some(BTreeMap::new()), [("cdbr0001".into(), "ip site".into())].into());
            },
            "firewall_dropping",
        ),
        (|it| _ = it.facts(2).probes.record::<()>("its replicas", Err("timeout".into())), "probe_failing"),
        (|it| _ = it.delay(1, 2000, 2000), ""),
        (|it| _ = it.delay(1, 5000, 0).delay(2, 0, 5000), "IO_STALLED slow_storage"),
        (|it| _ = it.fail_check(), "CHECK_FAILING"),
        (|it| it.bridges([Connected, BridgeState::LacksVlans(vec![7])]), "bridge_failing"),
        (|it| it.delay(1, 0, 0).facts(1).probes.stalled_devices = [(DISK, 6000)].into(), "IO_STALLED"),
        (|it| it.facts(1).probes.missing_disks = Some([(DISK, "it is gone".into())].into()), "DISK_MISSING"),
        (|it| it.facts(2).probes.unexpected_guests = Some(["vm1".into()].into()), "GUEST_UNEXPECTED"),
        (|it| it.facts(2).probes.state_fault = Some("it differs".into()), "STATE_DIVERGED"),
        (|it| it.survey.undecided = [NodeId(2)].into(), "STATE_DIVERGED"),
        (|it| it.facts(1).probes.crash_dumps = it.vm1().run.into_iter().collect(), "crash_dump"),
        (|it| it.facts(1).probes.halted = [(it.vm1().run.unwrap(), "has panicked".into())].into(), "GUEST_HALTED"),
        (|it| it.drives(&[]), ""),
        (|it| it.drives(&[false]), "drive_failing"),
        (|it| it.drives(&[false, true]), "DRIVE_FAILING DRIVE_FAULT drive_fault"),
        (|it| it.facts(2).probes.unbootable_disks = vec!["/dev/sdb".into()], "boot_loader_failing"),
        (|it| it.array(1, 1), "raid_degraded"),
        (|it| it.array(2, 1), "RAID_DEGRADED"),
        (|it| _ = it.miss(2, 3), ""),
        (|it| _ = it.miss(2, 3).miss(3, 2), "link_failing"),
    ];
    for (index, (cause, codes)) in cases.iter().enumerate() {
        let mut it = Fixture::new();
        cause(&mut it);
        assert_eq!(it.codes(), *codes, "case {index}");
    }
}

#[test]
fn a_second_failing_drive_or_array_begins_a_problem_that_lasts_as_long_as_its_fault() {
    let open = |it: &mut Fixture| {
        it.record();
        let ids = it.state.problems.keys().map(ToString::to_string).filter(|id| id.contains("node02:"));
        Vec::from_iter(ids).join(" ")
    };
    let mut it = Fixture::new();
    it.drives(&[true]);
    assert_eq!(open(&mut it), "");
    it.drives(&[true, false]);
    assert_eq!(open(&mut it), "drive_fault/node02:S1 drive_fault/node02:S2");
    it.facts(2).probes.failing_drives = None;
    assert_eq!(open(&mut it), "drive_fault/node02:S1 drive_fault/node02:S2");
    it.drives(&[true]);
    assert_eq!(open(&mut it), "drive_fault/node02:S1");
    it.drives(&[]);
    let array = |device: &str| DegradedArray { device: device.into(), missing: 1, ..Default::default() };
    it.facts(2).probes.degraded_arrays = Some(["/dev/md0", "/dev/md1"].map(array).into());
    assert_eq!(open(&mut it), "array_fault/node02:/dev/md0 array_fault/node02:/dev/md1");
}

#[test]
fn a_freeze_that_keeps_failing_is_a_problem_until_a_backup_to_any_target_is_frozen() {
    let mut it = Fixture::new();
    for (job, target, count, codes) in [(1, "a", Some(1), ""), (2, "a", Some(2), "freeze_failing"), (3, "b", None, "")]
    {
        let failed = count.map(|count| json!({"count": count, "why": "it is busy"}));
        let success = json!({"backup": "b", "time": NOW, "job": job, "bytes_read": 0, "bytes_stored": 0, "failed_freeze": failed});
        let mut record = it.state.backups.records.get(&INSTANCE).cloned().unwrap_or_default();
        record.targets.entry(target.into()).or_default().success = serde_json::from_value(success).unwrap();
        it.state.backups.records.insert(INSTANCE, record);
        assert_eq!(it.codes(), codes);
    }
}

#[test]
fn a_voter_that_gets_no_large_packets_does_not_count_for_a_failover() {
    let mut it = Fixture::new();
    it.node(3).secondary_ip = it.node(3).primary_ip;
    it.facts(2).probes.links =
        Some(vec![FailingLink { to: NodeId(3), network: NodeNetwork::Primary, only_large_packets: true }]);
    assert_eq!(it.codes(), "link_failing no_automatic_failover");
    assert_eq!(it.report().instances[0].protection, Protection::Manual);
    assert!(it.outdate().report().causes.is_empty());
}

#[test]
fn the_advice_for_an_absent_node_names_its_mtu_and_promises_no_resync_that_will_not_come() {
    let mut it = Fixture::new();
    let instance = it.cut(&NodeNetwork::ALL).silence(2).outdate().vm1();
    (instance.want, instance.owner, instance.run, instance.primary) = (AdminState::Down, None, None, NodeId(2));
    instance.disks[0].mirror.as_mut().unwrap().primary = None;
    let problems = it.report().problems;
    assert!(problems[0].advice.contains("MTU") && problems[1].advice.contains("instance failover vm1"), "{problems:?}");
    it.facts(1).probes.links.iter_mut().flatten().for_each(|link| link.only_large_packets = false);
    assert!(!it.report().problems[0].advice.contains("MTU"));
}

#[test]
fn a_missing_bridge_is_reported_for_a_running_guest_whose_taps_are_not_watched() {
    let mut it = Fixture::new();
    it.bridges([BridgeState::Missing, BridgeState::Missing]);
    let nic = serde_json::json!({"uuid": DISK, "mac": "aa:00:00:00:00:01", "params": {"link": "br7"}});
    it.vm1().nics = vec![serde_json::from_value(nic).unwrap()];
    assert_eq!(it.codes(), "");
    it.vm1().hypervisor = "xen-pvm".into();
    assert!(it.report().problems.iter().any(|problem| problem.text == "The bridge br7 on node01 does not exist."));
}

#[test]
fn effects_are_traced_to_the_root_cause() {
    let mut it = Fixture::new();
    it.fail_check().delay(1, 5000, 0).delay(2, 0, 5000).fill(91);
    let root = "slow_storage/node02";
    assert_eq!(json!(it.report().causes), json!({"io_stalled/vm1": root, "check_failing/vm1": root}));
    for (index, code) in Code::ALL.iter().enumerate() {
        assert!(code.causes().iter().all(|cause| Code::ALL[..index].contains(cause)), "{code:?}");
    }
}

#[test]
fn replication_uses_the_primary_network_while_only_the_secondary_fails() {
    use NodeNetwork::{Primary, Secondary};
    let mut it = Fixture::new();
    for (failing, used) in
        [(&[Secondary][..], Primary), (&[Primary, Secondary], Secondary), (&[], Secondary), (&[Secondary], Primary)]
    {
        it.cut(failing).record();
        assert_eq!(it.state.replication_network(NodeId(1)), used, "{failing:?}");
    }
    assert_eq!(it.state.underlay(), Secondary);
    for (name, value, used) in [("fallback-unencrypted", true, Primary), ("fallback", false, Secondary)] {
        let params = it.state.cluster.as_mut().unwrap().diskparams.entry(DiskTemplate::Drbd).or_default();
        params.insert(name.into(), ParamValue::Bool(value));
        assert_eq!([it.state.replication_network(NodeId(1)), it.state.underlay()], [used; 2]);
    }
}

#[test]
fn a_server_that_misses_a_network_that_it_is_not_on_moves_no_replication_off_it() {
    let mut it = Fixture::new();
    it.node(1).secondary_ip = it.node(1).primary_ip;
    it.cut(&[NodeNetwork::Secondary]).record();
    let problem = it.report().problems.remove(0);
    assert_eq!((problem.code.as_str(), problem.name.as_str()), ("link_failing", "unencrypted"));
    assert!(problem.advice.contains("fallback-unencrypted=yes"), "{problem:?}");
    assert_eq!(it.state.replication_network(NodeId(2)), NodeNetwork::Secondary);
}

#[test]
fn the_ca_is_replaced_in_its_last_days_if_all_nodes_are_there_and_the_clock_is_steady() {
    let is_due = |days: i64, change: fn(&mut Fixture)| {
        let (mut it, expiry) = (Fixture::new(), NOW.seconds() + days * 86_400);
        it.facts(1).certificate_expiry = Some(expiry);
        change(&mut it);
        it.record();
        due_renewal(&it.state, expiry, it.survey.now).is_some()
    };
    assert_eq!([3, 1, -1].map(|days| is_due(days, |_| ())), [false, true, false]);
    assert!(!is_due(1, |it| it.node(2).offline = true));
    assert!(!is_due(1, |it| it.survey.clock_jump_s = Some(9999)));
}

#[test]
fn a_replica_that_is_held_back_says_until_when() {
    let mut it = Fixture::new();
    let held_back = vec![HeldBackReplica { node: NodeId(2), left_s: 20, was_slow: true }];
    it.outdate().facts(1).probes.delays = Some([(DISK, DiskDelays { held_back, ..DiskDelays::default() })].into());
    let summary = it.report().summary;
    assert!(summary.contains("node02 was too slow, and is held back until 2001-09-09 01:47:00"), "{summary}");
}

#[test]
fn a_node_is_emptying_until_its_guests_and_the_master_role_have_left() {
    let mut it = Fixture::new();
    it.node(1).maintenance = Some(BTreeSet::new());
    let owner = it.vm1().owner;
    for (owner, master, is_emptying) in [(owner, 2, true), (None, 1, true), (None, 2, false)] {
        (it.vm1().owner, it.survey.master) = (owner, Some(NodeId(master)));
        assert_eq!(it.report().nodes[0].emptying, is_emptying);
    }
}

#[test]
fn a_stopped_instance_is_resynchronised_unless_its_data_is_in_doubt() {
    let stopped = |change: fn(&mut Fixture)| {
        let mut it = Fixture::new();
        change(&mut it);
        let instance = it.outdate().vm1();
        (instance.want, instance.owner, instance.run) = (AdminState::Down, None, None);
        it.record();
        it
    };
    let mut it = stopped(|_| ());
    let delays = [JobStatus::Success, JobStatus::Error, JobStatus::Success].map(|end| it.next_repair(end));
    assert_eq!(delays, [0, 30, 900].map(Some));
    it.fail_replica_creation();
    assert_eq!(it.next_repair(JobStatus::Success), Some(30));
    let obstacles: [fn(&mut Fixture); 4] = [
        |it| it.compare(&[4096]),
        |it| it.vm1().disks[0].mirror.as_mut().unwrap().unverified = true,
        |it| (it.vm1().primary, it.vm1().secondaries, it.node(1).drained) = (NodeId(2), vec![NodeId(1)], true),
        |it| _ = it.silence(2),
    ];
    assert_eq!(obstacles.map(|obstacle| stopped(obstacle).next_repair(JobStatus::Success)), [None; 4]);

    let it = stopped(|it| (it.vm1().primary, it.vm1().secondaries) = (NodeId(2), vec![NodeId(1)]));
    let (op, _) = due_repair(&it.state, it.survey.now, |_| false).unwrap().ops.remove(0);
    assert!(op["OP_ID"] == "OP_INSTANCE_MIGRATE" && op["target_node"] == "node01", "{op}");
}

#[test]
fn a_failing_guest_is_restarted_only_on_request_with_back_off_and_not_for_a_fault_of_the_cluster() {
    let mut it = Fixture::new();
    it.vm1().hypervisor = "kvm".into();
    it.vm1().hvparams.insert("health_check".into(), ParamValue::Text("agent".into()));
    let outage = Outage {
        cause: Cause::CheckFailed,
        start: NOW,
        start_unknown: false,
        end: None,
        node: NodeId(1),
        to: None,
        takeover: None,
    };
    it.state.availability.get_mut(&INSTANCE).unwrap().outages.push_back(outage);
    it.fail_check().record();
    assert_eq!(it.next_repair(JobStatus::Success), None);
    it.vm1().hvparams.insert("health_restart".into(), ParamValue::Int(24));
    it.fail_replica_creation();
    assert_eq!([(); 3].map(|()| it.next_repair(JobStatus::Success)), [20, 60, 120].map(Some));
    let later = Timestamp(it.survey.now.0 + 3_600_000_000);
    let mut busy = it.state.clone();
    let ops = vec![(serde_json::json!({"OP_ID": "OP_BACKUP_RUN", "instance_name": "vm1"}), String::new())];
    let job = model::NewJob { ops, priority: 0, depends: Vec::new(), user: "root".into() };
    run(&mut busy, vec![Command::SubmitJob(job)]).unwrap();
    assert_eq!([false, true].map(|is_controlled| due_repair(&busy, later, |_| is_controlled).is_some()), [true, false]);
    // A guest that has just been started gets its time to boot.
    it.state.availability.get_mut(&INSTANCE).unwrap().outages[0].start = it.survey.now;
    assert_eq!(it.next_repair(JobStatus::Success), Some(300));
    it.delay(1, 5000, 0).record();
    assert_eq!(it.next_repair(JobStatus::Success), None);
}

#[test]
fn an_unplugged_usb_device_is_a_problem_only_for_the_run_that_had_it() {
    let mut cluster = Fixture::new();
    let (current, dongle) = (cluster.vm1().run.unwrap(), model::params::UsbId::parse("0529:0001").unwrap());
    for (run, codes) in [(model::RunId(current.0 - 1), ""), (current, "usb_unplugged")] {
        cluster.facts(1).probes.unplugged_usb = Some([(run, vec![dongle])].into());
        assert_eq!(cluster.codes(), codes);
    }
}

#[test]
fn a_full_file_system_is_a_warning_until_it_is_known_to_have_room() {
    let mut it = Fixture::new();
    let run = it.vm1().run.unwrap();
    let filled = |used_bytes| {
        let (mount_point, kind) = ("/data".into(), "xfs".into());
        Some(Some(protocol::usage::GuestFileSystem { mount_point, kind, used_bytes, total_bytes: 100 }))
    };
    let (unknown, none) = (None, Some(None));
    let steps = [
        (filled(94), false),
        (filled(95), true),
        (filled(92), true),
        (unknown, true),
        (filled(91), false),
        (filled(94), false),
        (filled(100), true),
        (none, false),
        (filled(100), true),
    ];
    for (index, (reported, is_full)) in steps.into_iter().enumerate() {
        it.facts(1).probes.guest_file_systems = reported.map(|fullest| (run, fullest)).into_iter().collect();
        assert_eq!(it.codes(), if is_full { "guest_fs_full" } else { "" }, "step {index}");
        it.record();
    }
    assert_eq!(it.report().summary, "The file system '/data' in vm1 is 100 % full, with 0M free.");
    it.vm1().tags.insert("allow-full-fs".into());
    assert_eq!(it.codes(), "");
}

#[test]
fn a_replica_left_behind_by_a_forced_failover_gets_a_cure() {
    let mut fixture = Fixture::new();
    let version = |v| model::Version { n: 1, v };
    fixture.vm1().disks[0].mirror.as_mut().unwrap().forces.push(model::Forced { base: version(1), at: version(3) });
    for (left, has_cure) in [(3, true), (4, false), (0, false)] {
        let mirror = fixture.vm1().disks[0].mirror.as_mut().unwrap();
        let replica = mirror.replicas.values_mut().last().unwrap();
        (replica.member, replica.left) = (None, version(left));
        let advice = crate::health::replicas::advice_without_resync(fixture.vm1());
        assert_eq!(advice.contains("replace-disks -s"), has_cure, "{advice}");
    }
}

#[test]
fn the_room_for_a_further_instance_leaves_the_memory_for_takeovers() {
    let mut it = Fixture::new();
    // vm1 runs on node01, whose report has counted it, and would need its 128 MiB on node02.
    assert_eq!(it.report().room_mib, Some(4096 - 128));
    it.vm1().beparams.insert("maxmem".into(), ParamValue::Int(5000));
    assert_eq!(it.report().room_mib, Some(0));
    it.node(2).offline = true;
    assert_eq!(it.report().room_mib, None);
}
