//! Random operations on two clusters leave the data that a model predicts.

use lab::lifecycle::{Lifecycle, Operation, Report, draw, draw_with_ceph, draw_with_ft, draw_with_kvm};
use lab::{Config, LabLock};
use serde_json::json;

use crate::support::*;

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Plain,
    /// Plain, and the configuration is then copied to an empty cluster.
    ConfigCopy,
    Kvm,
    Ft,
    Ceph,
}

fn run(seed: u64, count: usize, without: &[String], mode: Mode) -> Report {
    let (operations, option) = match mode {
        Mode::Plain | Mode::ConfigCopy => (draw(seed, count, without), ""),
        Mode::Kvm => (draw_with_kvm(seed, count, without), " --kvm"),
        Mode::Ft => (draw_with_ft(seed, count, without), " --ft"),
        Mode::Ceph => (draw_with_ceph(seed, count, without), " --ceph"),
    };
    let command = format!("cardume lab lifecycle{option} --seed {seed} --operations {count}");
    let command = without.iter().fold(command, |command, kind| format!("{command} --without {kind}"));
    println!("After a failure, '{command}' shortens the sequence.");
    let report = execute(&operations, mode, &format!("{seed}{}", option.trim()));
    assert_eq!(report.passed.values().sum::<usize>(), count);
    assert!(report.memory.values().any(|memory| memory.anonymous_mib > 0), "{report:?}");
    report
}

/// Runs operations that must pass. `name` distinguishes the directory of the logs.
fn execute(operations: &[Operation], mode: Mode, name: &str) -> Report {
    let (ft, ceph_osds) = (mode == Mode::Ft, u8::from(mode == Mode::Ceph));
    let lock = LabLock::shared().unwrap();
    let config = Config { dir: lock.dir().into(), binary: binary(), ceph_osds, ..Config::default() };
    let logs = std::env::temp_dir().join(format!("cardume-lifecycle-{name}"));
    // Replays could outlast the test's timeout, which would lose the report.
    let copy_config = mode == Mode::ConfigCopy;
    let lifecycle = Lifecycle { config, kvm: mode == Mode::Kvm, ft, replays: 0, logs, keep: false, copy_config };
    let report = lifecycle.run(operations, &mut |line| println!("{line}")).unwrap();
    if let Some(failure) = &report.failure {
        panic!("{failure}\nThe logs are in {}.", lifecycle.logs.display());
    }
    report
}

#[test]
fn a_fixed_sequence_leaves_the_right_data() {
    const COUNT: usize = 143;
    // These mostly wait for timers.
    let without = ["power-on-unattended", "cut-replication", "heal-replication", "removable-backup", "restore-now"]
        .map(String::from);
    // These have a sequence of their own.
    let separate = ["class", "thin-clone", "resync-from-damage", "restore-site"].map(String::from);
    let without = [&without[..], &separate].concat();
    let has_wanted = |seed: &u64| {
        let kinds = Vec::from_iter(draw(*seed, COUNT, &without).iter().map(|operation| operation.kind()));
        ["set-min-age", "standby-handover", "standby-promote-planned"]
            .iter()
            .all(|wanted| kinds.iter().any(|kind| kind == wanted))
    };
    run((1..1000).find(has_wanted).expect("a seed that draws these kinds"), COUNT, &without, Mode::Plain);
}

mod long {
    use super::*;

    /// The number of operations, unless `CARDUME_TEST_OPERATIONS` is set.
    const OPERATIONS: usize = 500;

    #[test]
    fn the_configuration_after_a_sequence_can_be_applied_to_an_empty_cluster() {
        run(1, 40, &[], Mode::ConfigCopy);
    }

    #[test]
    fn a_sequence_with_a_class_leaves_the_right_data() {
        const COUNT: usize = 25;
        let without = ["restore-site", "import-host"].map(String::from);
        let has_class = |seed: &u64| draw(*seed, COUNT, &without).iter().any(|operation| operation.kind() == "class");
        run((1..1000).find(has_class).expect("a seed that draws a class"), COUNT, &without, Mode::Plain);
    }

    #[test]
    fn a_random_sequence_leaves_the_right_data() {
        let count = std::env::var("CARDUME_TEST_OPERATIONS");
        run(seed(), count.map_or(OPERATIONS, |count| count.parse().expect("a number of operations")), &[], Mode::Plain);
    }

    #[test]
    fn each_site_recovers_an_instance_of_the_other_in_its_state() {
        let placement = json!({"node": 0, "template": "drbd"});
        let operations: Vec<Operation> = serde_json::from_value(json!([
            {"site": "first", "kind": "add", "instance": "web", "placement": placement, "sizes_mib": [2], "byte": 1},
            {"site": "second", "kind": "restore-site", "instance": "web", "label": 2, "template": "file"},
            {"site": "first", "kind": "remove", "instance": "web"},
            {"site": "second", "kind": "stop", "instance": "web"},
            {"site": "first", "kind": "restore-site", "instance": "web", "label": 4, "template": "drbd"},
        ]))
        .unwrap();
        assert_eq!(execute(&operations, Mode::Plain, "site").passed["restore-site"], 2);
    }

    #[test]
    fn instances_that_started_during_their_import_over_ssh_are_like_any_other() {
        let import = |site: &str, instance: &str, machine: u8| {
            json!({
                "site": site, "kind": "import-host", "instance": instance, "node": 0, "machine": machine,
                "size_mib": 3, "sectors": {"start": 3, "end": 900}, "byte": machine,
            })
        };
        let operations: Vec<Operation> = serde_json::from_value(json!([
            import("first", "web", 1),
            {"site": "first", "kind": "migrate", "instance": "web"},
            {"site": "first", "kind": "backup", "instance": "web", "label": 2, "full": false},
            {"site": "first", "kind": "power-cycle", "torn": 0},
            import("first", "db", 2),
        ]))
        .unwrap();
        assert_eq!(execute(&operations, Mode::Kvm, "import-host").passed["import-host"], 2);
    }

    /// The mirror follows up to two seconds after the event that announces the change.
    #[test]
    fn the_next_operation_waits_until_the_mirror_has_changed_its_network() {
        let placement = json!({"node": 2, "template": "drbd"});
        let verify = json!({"site": "first", "kind": "verify-replicas", "instance": "web"});
        let operations: Vec<Operation> = serde_json::from_value(json!([
            {"site": "first", "kind": "add", "instance": "web", "placement": placement, "sizes_mib": [2], "byte": 1},
            {"site": "first", "kind": "cut-replication"},
            verify,
            {"site": "first", "kind": "heal-replication"},
            verify,
        ]))
        .unwrap();
        let report = execute(&operations, Mode::Plain, "fallback");
        assert_eq!(report.passed["verify-replicas"], 2);
    }

    #[test]
    fn a_stopped_instance_outlasts_the_death_of_either_of_its_servers() {
        let placement = json!({"node": 0, "template": "drbd"});
        let mut operations = vec![
            json!({"site": "first", "kind": "add", "instance": "web", "placement": placement, "sizes_mib": [2], "byte": 1}),
        ];
        for node in 0..2 {
            operations.extend([
                json!({"site": "first", "kind": "stop", "instance": "web"}),
                json!({"site": "first", "kind": "power-off", "node": node, "torn": 1}),
                json!({"site": "first", "kind": "power-on"}),
                json!({"site": "first", "kind": "start", "instance": "web"}),
            ]);
        }
        let operations: Vec<Operation> = serde_json::from_value(operations.into()).unwrap();
        assert_eq!(execute(&operations, Mode::Plain, "stopped").passed["power-off"], 2);
    }

    /// A node counts as up before the leader's next attempt to send it the log. Until then, its image lacks nothing.
    #[test]
    fn a_node_is_restored_from_its_image_only_when_it_has_newer_entries() {
        const ROUNDS: usize = 4;
        let round: Vec<Operation> = serde_json::from_value(json!([
            {"site": "first", "kind": "power-off", "node": 1, "torn": 0},
            {"site": "first", "kind": "power-on"},
            {"site": "first", "kind": "rewind"},
        ]))
        .unwrap();
        let report = execute(&vec![round; ROUNDS].concat(), Mode::Plain, "rewind");
        assert_eq!(report.passed["rewind"], ROUNDS);
    }

    #[test]
    fn backups_that_read_a_damaged_replica_are_marked_however_it_is_mended() {
        let placement = json!({"node": 1, "template": "drbd"});
        let mut operations = [
            json!({"kind": "add", "placement": placement, "sizes_mib": [2], "byte": 1}),
            json!({"kind": "self-repair", "role": "secondary", "disk": 0, "sector": 3, "label": 0}),
            json!({"kind": "self-repair", "role": "primary", "disk": 0, "sector": 4, "label": 2}),
            json!({"kind": "damage-replica", "role": "secondary", "disk": 0, "sector": 600}),
            json!({"kind": "backup", "label": 4, "full": true}),
            json!({"kind": "verify-replicas"}),
            json!({"kind": "migrate"}),
            json!({"kind": "replace-replica", "role": "secondary", "label": 5}),
            json!({"kind": "stop"}),
            json!({"kind": "damage-replica", "role": "secondary", "disk": 0, "sector": 900}),
            json!({"kind": "backup", "label": 6, "full": true}),
            json!({"kind": "failover"}),
            json!({"kind": "repair-replica", "label": 7}),
        ];
        for operation in &mut operations {
            (operation["site"], operation["instance"]) = ("first".into(), "web".into());
        }
        let operations: Vec<Operation> = serde_json::from_value(json!(operations)).unwrap();
        assert_eq!(execute(&operations, Mode::Plain, "damage").passed["self-repair"], 2);
    }

    #[test]
    fn thin_clones_and_resyncs_from_damage_leave_the_right_data() {
        let (site, instance, placement) = ("first", "web", json!({"node": 1, "template": "drbd"}));
        let sectors = json!({"start": 3, "end": 700});
        let operations: Vec<Operation> = serde_json::from_value(json!([
            {"site": site, "kind": "add", "instance": instance, "placement": placement, "sizes_mib": [2, 3], "byte": 1},
            {"site": site, "kind": "snapshot", "instance": instance, "snapshot": "one"},
            {"site": site, "kind": "write", "instance": instance, "disk": 1, "sectors": sectors, "byte": 9},
            {"site": site, "kind": "thin-clone", "instance": instance, "to": "app", "snapshot": "one"},
            {"site": site, "kind": "thin-clone", "instance": instance, "to": "db", "snapshot": null},
            {"site": site, "kind": "resync-from-damage", "node": 1, "sector": 77, "byte": 5},
        ]))
        .unwrap();
        assert_eq!(execute(&operations, Mode::Plain, "thin").passed["thin-clone"], 2);
    }

    #[test]
    fn no_backup_reads_a_replica_whose_data_was_rolled_back() {
        let (site, instance, placement) = ("first", "web", json!({"node": 1, "template": "drbd"}));
        let roll_back = |role: &str, byte: u8| {
            let (kind, sectors) = ("roll-back-data", json!({"start": 0, "end": 8}));
            json!({"site": site, "kind": kind, "instance": instance, "role": role, "disk": 0, "sectors": sectors, "byte": byte})
        };
        let backup =
            |label: usize| json!({"site": site, "kind": "backup", "instance": instance, "label": label, "full": false});
        let operations: Vec<Operation> = serde_json::from_value(json!([
            {"site": site, "kind": "add", "instance": instance, "placement": placement, "sizes_mib": [2], "byte": 1},
            {"site": site, "kind": "snapshot", "instance": instance, "snapshot": "one"},
            backup(0),
            {"site": site, "kind": "stop", "instance": instance},
            roll_back("secondary", 7),
            backup(1),
            roll_back("primary", 8),
            backup(2),
        ]))
        .unwrap();
        assert_eq!(execute(&operations, Mode::Plain, "roll-back-data").passed["roll-back-data"], 2);
    }

    #[test]
    fn guests_keep_or_change_their_identifiers_as_the_manual_says() {
        const COUNT: usize = 140;
        let wanted = "import-foreign test-boot boot-backup rollback clone restore migrate standby-promote";
        // These mostly wait for timers.
        let without = ["power-on-unattended", "cut-replication", "removable-backup", "rewind"].map(String::from);
        let has_wanted = |seed: &u64| {
            let kinds = Vec::from_iter(draw_with_kvm(*seed, COUNT, &without).iter().map(|operation| operation.kind()));
            wanted.split(' ').all(|wanted| kinds.iter().any(|kind| kind == wanted))
        };
        run((1..1000).find(has_wanted).expect("a seed that draws these kinds"), COUNT, &without, Mode::Kvm);
    }

    #[test]
    fn operations_on_ceph_leave_the_right_data() {
        run(seed(), 200, &[], Mode::Ceph);
    }

    #[test]
    fn operations_on_protected_guests_leave_the_right_data() {
        const COUNT: usize = 60;
        let wanted = "ft-off ft-on snapshot rollback backup restore grow-disk migrate rename power-off power-on";
        // These mostly wait for timers.
        let without = ["power-on-unattended", "cut-replication", "power-cycle", "rewind"].map(String::from);
        let has_wanted = |seed: &u64| {
            let kinds = Vec::from_iter(draw_with_ft(*seed, COUNT, &without).iter().map(|operation| operation.kind()));
            wanted.split(' ').all(|wanted| kinds.iter().any(|kind| kind == wanted))
        };
        // Only some of them hit a protected guest's primary.
        let power_offs =
            |seed: &u64| draw_with_ft(*seed, COUNT, &without).iter().filter(|it| it.kind() == "power-off").count();
        let seed = (1..1000).filter(has_wanted).take(3).max_by_key(power_offs).expect("a seed that draws these kinds");
        let report = run(seed, COUNT, &without, Mode::Ft);
        assert!(report.met_sessions >= COUNT / 4, "{report:?}");
        assert!(report.resumed_guests > 0, "{report:?}");
    }
}
