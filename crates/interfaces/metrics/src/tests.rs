use model::Timestamp;
use model::health::{ObjectKind, Problem, Severity};
use model::testing::{DISK, INSTANCE, rid};
use protocol::disks::{PeerReport, ResyncReport};

use super::*;

/// Returns a snapshot of the master that has a series of every metric.
fn snapshot() -> Snapshot {
    let mut state = query::testing::protected();
    state.ft.recoveries.insert(INSTANCE, model::ft::Recovery::Resumed);
    state.nodes.get_mut(&NodeId(2)).unwrap().dead = true;
    let problem = Problem {
        code: "alert_failing".into(),
        severity: Severity::Warning,
        kind: ObjectKind::Cluster,
        name: "a\"} 1\nb\\".into(),
        since: Timestamp(7_000_000),
        text: String::new(),
        advice: String::new(),
    };
    state.problems.insert(problem.id(), problem);
    let latency =
        |slow| Histogram { buckets: vec![(0.001, 2), (f64::INFINITY, slow)], sum: Duration::from_millis(1500) };
    let guest = Guest {
        name: "vm1".into(),
        cpu: Some(Duration::from_millis(2500)),
        resident_bytes: Some(4096),
        disks: vec![(1, DiskIo { bytes: [512, 1024], latencies: [1, 2, 3].map(latency) })],
        nics: vec![(0, [60, 70].map(|bytes| Traffic { bytes, packets: 1, dropped: 0 }))],
        file_systems: vec![protocol::usage::GuestFileSystem {
            mount_point: "C:\\\"}".into(),
            kind: "NTFS".into(),
            used_bytes: 3,
            total_bytes: 4,
        }],
        ..Guest::default()
    };
    let peer = PeerReport {
        node: "node02".into(),
        connection: "SyncSource".into(),
        role: "Secondary".into(),
        state: "Inconsistent".into(),
        out_of_sync: 30,
        resync: Some(ResyncReport { total: 40, done: 10, rate: 1, eta_s: None }),
        refused: None,
    };
    let replica = ReplicaReport { peers: vec![peer], ..query::list::testing::secondary(DISK, rid(1), "UpToDate") };
    Snapshot {
        node: NodeId(1),
        ft: vec![query::testing::ft_statistics(&state, INSTANCE)],
        state: Arc::new(state),
        has_master: true,
        room_mib: Some(3),
        lease_left: Some(Duration::from_millis(750)),
        guests: vec![guest],
        replicas: vec![replica],
        pools: [(model::PoolId::DEFAULT, Ok(protocol::health::PoolSpace { total_mib: 2, free_mib: 1 }))].into(),
        ..Snapshot::default()
    }
}

#[track_caller]
fn assert_has(snapshot: Snapshot, wanted: &str) {
    let text = encode(snapshot).unwrap();
    for line in wanted.lines().map(str::trim) {
        assert!(text.contains(&format!("\ncardume_{line}\n")), "no '{line}' in\n{text}");
    }
}

#[test]
fn each_figure_has_its_labels_and_names_stay_text() {
    let wanted = r#"is_master 1
        lease_remaining_seconds 0.75
        memory_room_bytes 3145728
        pool_available{pool="default"} 1
        pool_free_bytes{pool="default"} 1048576
        node_state{node="node02",state="dead"} 1
        node_state{node="node02",state="up"} 0
        instance_copies_in_sync{instance_name="vm1"} 1
        instance_copies_wanted{instance_name="vm1"} 2
        problem_start_time_seconds{code="alert_failing",severity="warning",kind="cluster",name="a\"} 1\nb\\"} 7
        problems{code="alert_failing"} 1
        problems{code="no_quorum"} 0
        guest_cpu_seconds_total{instance_name="vm1"} 2.5
        guest_disk_bytes_total{instance_name="vm1",disk="1",operation="write"} 1024
        guest_disk_latency_seconds_count{instance_name="vm1",disk="1",operation="flush"} 5
        guest_disk_latency_seconds_sum{instance_name="vm1",disk="1",operation="flush"} 1.5
        guest_filesystem_used_bytes{instance_name="vm1",mountpoint="C:\\\"}",fstype="NTFS"} 3
        guest_network_bytes_total{instance_name="vm1",nic="0",direction="transmit"} 70
        replica_up_to_date{instance_name="vm1",disk="0"} 1
        replica_out_of_sync_bytes{instance_name="vm1",disk="0",peer="node02"} 30
        resync_copied_bytes{instance_name="vm1",disk="0",peer="node02"} 10"#;
    assert_has(snapshot(), wanted);
}

#[test]
fn only_an_instance_with_ft_has_its_series() {
    let wanted = r#"instance_ft_state{instance_name="vm1",state="protected"} 1
        instance_ft_state{instance_name="vm1",state="unprotected"} 0
        instance_ft_takeover{instance_name="vm1",outcome="resumed"} 1
        instance_ft_checkpoints_total{instance_name="vm1"} 250
        instance_ft_checkpoint_bytes_total{instance_name="vm1"} 104857600
        instance_ft_paused_seconds_total{instance_name="vm1"} 2.5
        instance_ft_held_frames{instance_name="vm1"} 3"#;
    assert_has(snapshot(), wanted);
    let without = Snapshot { state: Arc::new(model::testing::mirrored("ccw", 2)), ..Snapshot::default() };
    assert!(!encode(without).unwrap().contains("\ncardume_instance_ft_"));
}

#[test]
fn a_master_without_a_majority_reports_that_itself() {
    assert_has(Snapshot { has_master: false, ..snapshot() }, "is_master 0\nproblems{code=\"no_quorum\"} 1");
}

fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn names(text: &str) -> BTreeSet<&str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| word.starts_with("cardume_")).collect()
}

#[test]
fn the_dashboard_and_the_rules_name_only_metrics_that_exist() {
    let text = encode(snapshot()).unwrap();
    let series: BTreeSet<_> = text.lines().filter(|line| !line.starts_with('#')).flat_map(names).collect();
    for path in ["grafana/cardume.json", "prometheus/cardume.rules.yml", "prometheus/cardume.test.yml"] {
        let file = read(&format!("contrib/{path}"));
        let used = names(&file);
        assert!(!used.is_empty() && used.is_subset(&series), "{path}: {:?}", &used - &series);
    }
}

#[test]
fn the_manual_lists_exactly_the_metrics() {
    let (text, page) = (encode(snapshot()).unwrap(), read("docs/reference/metrics.md"));
    let families: BTreeSet<_> = text.lines().filter(|line| line.starts_with("# TYPE")).flat_map(names).collect();
    let listed: BTreeSet<_> = page.lines().filter(|line| line.starts_with("| `")).flat_map(names).collect();
    assert_eq!(&families ^ &listed, BTreeSet::new());
}
