//! Backups and snapshots of a disk that is damaged on one node.

use super::*;

const DATA: &str = "$(echo /var/lib/cardume/disks/*/*.data)";
/// Compares whole MiB, and so not the trailer of [`DATA`].
const CMP: &str = "cmp -n $(($(stat -c %s /var/lib/cardume/disks/*/*.data) >> 20))M";

/// Returns a cluster with `vm1`, whose snapshot `one` equals the reference image `one`.
fn with_snapshot() -> Cluster {
    let cluster = formed(2, false);
    add_vm1(&cluster, "-t drbd -n node01:node02");
    cluster.ok("node01", &format!("cardume snapshot create vm1 one && cp {SHARED}/now {SHARED}/one"));
    cluster
}

/// Overwrites 4 KiB at 1 MiB.
fn damage(cluster: &Cluster, node: &str) {
    cluster.ok(node, &format!("dd if=/dev/urandom of={DATA} bs=4k seek=256 count=1 conv=notrunc,fsync"));
}

fn has_problem(cluster: &Cluster, code: &str) -> bool {
    cluster.run("node01", "cardume status --json").stdout.contains(code)
}

fn wait_for_fetches(cluster: &Cluster) {
    eventually("both nodes hold all snapshots", || {
        cluster.ok("node01", "cardume snapshot list --no-headers -o nodes").lines().all(|nodes| nodes.contains(','))
    });
}

#[track_caller]
fn assert_replicas_hold(cluster: &Cluster, reference: &str) {
    for node in ["node01", "node02"] {
        cluster.ok(node, &format!("{CMP} {SHARED}/{reference} {DATA}"));
    }
}

#[track_caller]
fn assert_next_backup_is_right(cluster: &Cluster, copy: &str) {
    let (id, _) = back_up(cluster, "node01");
    cluster.ok("node01", &format!("cardume backup restore --id {id} --as {copy} -t file -n node01 vm1"));
    assert_holds(cluster, copy, &id);
}

#[test]
fn damage_on_the_secondary_does_not_outlast_its_replacement_or_repair() {
    let cluster = &with_snapshot();
    add_target(cluster, &format!("{SHARED}/repository"));
    damage(cluster, "node02");
    back_up(cluster, "node01");
    cluster.ok("node01", "cardume instance replace-disks -s vm1");
    assert_next_backup_is_right(cluster, "replaced");

    wait_for_fetches(cluster);
    damage(cluster, "node02");
    assert_eq!(cluster.run("node01", "cardume disk verify vm1").code(), 1);
    assert!(has_problem(cluster, "replicas_differ"));
    assert!(cluster.ok("node01", "cardume snapshot list").contains("in_doubt"));
    assert_next_backup_is_right(cluster, "differing");

    let repair = "cardume disk verify --repair --from node01 --replace-snapshots vm1";
    assert!(cluster.run("node01", repair).stdout.contains("were copied"));
    assert!(!has_problem(cluster, "replicas_differ"));
    assert_next_backup_is_right(cluster, "repaired");
    assert!(back_up(cluster, "node01").1 < SIZE / 2, "backups are incremental again");
    wait_for_fetches(cluster);
    write(cluster, &["write 1M 4k".into()]);
    cluster.ok("node01", "gnt-instance failover -f vm1 && gnt-instance stop vm1");
    cluster.ok("node01", "cardume snapshot rollback -f vm1 one");
    assert_replicas_hold(cluster, "one");
}

#[test]
fn a_repair_from_the_damaged_replica_is_undone_as_it_advises() {
    let cluster = &with_snapshot();
    write(cluster, &["write 1M 64k".into()]);
    cluster.ok("node01", "cardume snapshot create vm1 two");
    damage(cluster, "node01");
    let output = cluster.run("node01", "cardume disk verify --repair --from node01 vm1").stdout;
    assert_eq!(cluster.run("node02", &format!("{CMP} {SHARED}/now {DATA}")).code(), 1, "{output}");
    let (_, undo) = output.lines().find_map(|line| line.split_once("to return to them: ")).expect(&output);
    cluster.ok("node01", &format!("gnt-instance stop vm1 && {undo} -f"));
    assert_replicas_hold(cluster, "now");
    wait_for_fetches(cluster);
    cluster.ok("node01", "cardume snapshot rollback -f --from node02 vm1 two");
    assert_replicas_hold(cluster, "now");
}

#[test]
fn damage_is_repaired_by_the_kept_digests_unless_its_extent_was_written_since() {
    let cluster = &formed(2, false);
    add_vm1(cluster, "-t drbd -n node01:node02");
    cluster.ok("node01", "cardume disk verify vm1 && cardume instance reboot vm1");
    damage(cluster, "node01");
    assert!(cluster.ok("node01", "cardume disk verify --repair vm1").contains("were damaged on node01"));
    assert_replicas_hold(cluster, "now");
    assert!(!has_problem(cluster, "replicas_differ"));
    assert!(cluster.ok("node01", "cardume snapshot list").contains("before-repair-"));
    assert!(cluster.ok("node01", "cardume events --json").contains("disk_repaired"));

    // The secondary loses a write, and so still matches the digest.
    cluster.ok("node02", &format!("cp {DATA} {SHARED}/old"));
    write(cluster, &["write 1M 4k".into()]);
    cluster.ok("node02", &format!("dd if={SHARED}/old of={DATA} bs=1M count=2 conv=notrunc,fsync"));
    assert_eq!(cluster.run("node01", "cardume disk verify vm1").code(), 1);
    assert!(has_problem(cluster, "replicas_differ"));
    cluster.fails("cardume disk verify --repair vm1", &["--from NODE"]);
    cluster.fails("cardume instance migrate -f vm1", &["on node02 may be damaged", "--ignore-damage"]);
    cluster.fails("cardume node maintenance on --ignore-quorum node01", &["on node02 may be damaged"]);
    assert_eq!(cluster.run("node01", "cardume disk verify --repair --from node01 vm1").code(), 1);
    assert_replicas_hold(cluster, "now");
    cluster.ok("node01", "cardume instance migrate -f vm1");
}

#[test]
fn the_backups_that_have_read_a_damaged_replica_are_marked_and_replaced() {
    let cluster = &formed(2, false);
    add_target(cluster, &format!("{SHARED}/repository"));
    add_vm1(cluster, "-t drbd -n node01:node02");
    cluster.ok("node01", "cardume instance shutdown vm1 && cardume disk verify vm1 && cardume instance startup vm1");
    back_up(cluster, "node01");
    damage(cluster, "node02");
    // The second backup reads the damage, and the third inherits it.
    cluster
        .ok("node01", "cardume backup run --full vm1 && cardume backup run vm1 && cardume cluster watcher pause 600");
    assert!(cluster.ok("node01", "cardume disk verify vm1").contains("were damaged on node02"));
    assert!(!cluster.ok("node01", "cardume backup verify").contains("are intact"));
    cluster.fails("cardume backup restore --as copy -t file -n node01 vm1", &["may hold wrong data", "--id"]);

    cluster.ok("node01", "cardume cluster watcher continue");
    eventually("a new backup is made", || history(cluster, "node01").len() == 4);
    let doubts = Vec::from_iter(history(cluster, "node02").into_iter().map(|backup| backup.doubt));
    let marked = Some(model::backup::Doubt::DamagedReplica);
    assert_eq!(doubts, [None, marked, marked, None]);
    cluster.fails(&format!("cardume backup verify --id {}", history(cluster, "node01")[1].id), &["holds wrong data"]);
    cluster.ok("node01", "cardume backup restore --as copy -t file -n node01 vm1");
    assert_holds(cluster, "copy", "now");
}

#[test]
fn a_backup_stays_in_doubt_if_nobody_ever_says_which_replica_was_right() {
    let cluster = &formed(2, false);
    add_target(cluster, &format!("{SHARED}/repository"));
    add_vm1(cluster, "-t drbd -n node01:node02");
    damage(cluster, "node02");
    back_up(cluster, "node01");
    cluster.ok("node01", "cardume cluster watcher pause 600");
    assert_eq!(cluster.run("node01", "cardume disk verify vm1").code(), 1);
    assert!(history(cluster, "node01")[0].warning().is_some());

    write(cluster, &["write 1M 4k".into()]);
    cluster.ok("node01", "cardume disk verify vm1");
    back_up(cluster, "node01");
    let doubts = Vec::from_iter(history(cluster, "node01").into_iter().map(|backup| backup.doubt));
    assert_eq!(doubts, [Some(model::backup::Doubt::Suspect), None]);
}

#[test]
fn a_backup_that_may_have_had_the_damaged_content_rightly_is_suspect_until_it_is_accepted() {
    let cluster = &formed(2, false);
    add_target(cluster, &format!("{SHARED}/repository"));
    add_vm1(cluster, "-t drbd -n node01:node02");
    // The second backup is right, but nothing shows whether it was made before the write that the secondary loses.
    back_up(cluster, "node01");
    cluster.ok("node01", "cardume disk verify vm1 && cardume cluster watcher pause 600");
    let (id, _) = back_up(cluster, "node01");
    cluster.ok("node02", &format!("cp {DATA} {SHARED}/old"));
    write(cluster, &["write -P 77 1M 4k".into()]);
    cluster.ok("node02", &format!("dd if={SHARED}/old of={DATA} bs=1M count=2 conv=notrunc,fsync"));
    assert_eq!(cluster.run("node01", "cardume disk verify --repair --from node01 vm1").code(), 1);
    back_up(cluster, "node01");

    let doubts = || Vec::from_iter(history(cluster, "node01").into_iter().map(|backup| backup.doubt));
    assert_eq!(doubts(), [None, Some(model::backup::Doubt::Suspect), None]);
    cluster.ok("node01", &format!("cardume backup verify --id {id} --accept-suspect"));
    assert_eq!(doubts(), [None; 3]);
}

#[test]
fn no_move_or_conversion_deletes_a_replica_that_differs() {
    let cluster = &formed(3, false);
    add_vm1(cluster, "-t drbd -n node01:node02");
    damage(cluster, "node01");
    assert_eq!(cluster.run("node01", "cardume disk verify vm1").code(), 1);
    cluster.ok("node01", "cardume instance shutdown vm1");
    for command in [
        "instance replace-disks -n node03 vm1",
        "node evacuate -f -s -n node03 node02",
        "node evacuate -f node01",
        "instance modify -t file vm1",
    ] {
        let output = cluster.run("node01", &format!("cardume {command} 2>&1"));
        assert!(output.code() != 0 && output.stdout.contains("only intact copy"), "{command}: {}", output.stdout);
        cluster.ok("node02", &format!("{CMP} {SHARED}/now {DATA}"));
    }
    let log = cluster.ok("node01", "cardume instance replace-disks -p vm1 2>&1");
    assert!(log.contains("This deletes the copy on node01"), "{log}");
    assert_replicas_hold(cluster, "now");
}

#[test]
fn a_backup_of_differing_replicas_is_marked_and_displaces_no_good_one() {
    let cluster = &with_snapshot();
    add_target(cluster, &format!("{SHARED}/repository"));
    let (good, _) = back_up(cluster, "node01");
    damage(cluster, "node01");
    assert_eq!(cluster.run("node01", "cardume disk verify vm1").code(), 1);
    let (damaged, _) = back_up(cluster, "node01");
    cluster.fails("cardume backup restore --as copy -t file -n node01 vm1", &["may hold wrong data", "--id"]);
    // Otherwise the master makes the next backup.
    cluster.ok("node01", "cardume cluster watcher pause 600");
    assert!(cluster.run("node01", "cardume disk verify --repair --from node02 vm1").stdout.contains("were copied"));

    let expire = || {
        cluster.ok("node01", "cardume backup forget -f --keep-last 1 vm1");
        Vec::from_iter(history(cluster, "node01").into_iter().map(|backup| backup.id))
    };
    assert_eq!(expire(), [good, damaged.clone()]);
    for command in ["history", "verify", &format!("restore --id {damaged} --as damaged -t file -n node01")] {
        let output = cluster.ok("node01", &format!("cardume backup {command} vm1 2>&1"));
        assert!(output.contains(&format!("{} of vm1 may hold wrong data", &damaged[..8])), "{command}: {output}");
    }
    assert_next_backup_is_right(cluster, "repaired");
    assert_eq!(expire().len(), 1);
}

#[test]
fn a_rollback_does_not_spread_damage_that_the_guest_has_overwritten() {
    let cluster = &with_snapshot();
    damage(cluster, "node01");
    write(cluster, &["write 1M 4k".into()]);
    cluster.stop_and_compare("node01", "vm1");
    cluster.fails("cardume snapshot rollback -f vm1 one", &["copies of disk 0 differ", "--from NODE"]);
    assert_replicas_hold(cluster, "now");
    cluster.ok("node01", "cardume snapshot rollback -f --from node02 vm1 one");
    assert_replicas_hold(cluster, "one");
}

mod long {
    use super::*;

    /// Returns a cluster in which `vm1` runs on node02, and its replica on node01 is known to be damaged.
    fn with_accused_secondary() -> Cluster {
        let cluster = formed_for_failover(2, true);
        add_vm1(&cluster, "-t drbd -n node02:node01");
        cluster.ok("node01", "cardume disk verify vm1");
        // A repair first keeps the old data in a snapshot, and a name that is taken prevents that.
        let last: u64 = cluster.submit("cardume debug delay --submit 0").parse().unwrap();
        // These are three jobs themselves, and the master may submit some of its own.
        for job in last + 4..last + 7 {
            cluster.ok("node01", &format!("cardume snapshot create vm1 before-repair-{job}-node01"));
        }
        damage(&cluster, "node01");
        cluster.fails("cardume disk verify vm1", &["can't be kept"]);
        cluster
    }

    fn take_over_onto_the_damage(cluster: &Cluster) {
        cluster.kill("node02").unwrap();
        eventually("the takeover", || cluster.ok("node01", "cardume why vm1").contains("vm1 runs on node01."));
        eventually("the problem", || has_problem(cluster, "disk_damaged"));
    }

    fn bring_back_the_intact_replica(cluster: &Cluster) {
        cluster.start("node02").unwrap();
        eventually("the resync", || cluster.ok("node01", "cardume why vm1").contains("in sync on node01 and node02"));
    }

    #[test]
    fn intact_data_that_a_resync_overwrites_is_retrieved_as_the_status_advises() {
        let cluster = &with_accused_secondary();
        for number in 3..model::snapshot::MAX_SNAPSHOTS {
            cluster.ok("node01", &format!("cardume snapshot create vm1 s{number}"));
        }
        // This is beside the damaged block, so no digest counts for its extent.
        write(cluster, &["write 1088k 4k".into()]);
        cluster.ok("node01", &format!("cp {SHARED}/now {SHARED}/before"));
        take_over_onto_the_damage(cluster);
        write(cluster, &["write -P 7 5M 4k".into()]);
        bring_back_the_intact_replica(cluster);
        cluster.ok("node02", &format!("cmp -i 2M -n 14M {SHARED}/now {DATA}"));
        assert_eq!(cluster.run("node02", &format!("{CMP} {SHARED}/now {DATA}")).code(), 1);

        // After this, both replicas count as damaged.
        cluster.fails("cardume disk verify vm1", &["may have been copied to all"]);
        eventually("the advice", || has_problem(cluster, "--snapshot before-resync-1-node02"));
        let status = cluster.run("node01", "cardume status --json").stdout;
        let clone = status.split('\'').find(|text| text.starts_with("cardume instance clone")).expect(&status);
        cluster.ok("node01", &clone.replace("NEW_NAME", "--start old"));
        assert_holds(cluster, "old", "before");
    }

    #[test]
    fn the_intact_replica_survives_its_resync_from_the_damaged_one_and_repairs_it() {
        let cluster = &with_accused_secondary();
        // The write puts the damaged MiB into the activity log, but leaves the damaged extent alone.
        write(cluster, &["write 1536k 4k".into()]);
        take_over_onto_the_damage(cluster);
        bring_back_the_intact_replica(cluster);
        cluster.ok("node02", &format!("{CMP} {SHARED}/now {DATA}"));
        assert!(has_problem(cluster, "disk_damaged"));
        assert!(cluster.ok("node01", "cardume why vm1").contains("it is damaged on node01"));
        cluster.ok("node01", "cardume instance migrate --dry-run -f vm1");
        let log = cluster.ok("node01", "cardume instance shutdown vm1 && cardume instance startup vm1 2>&1");
        assert!(log.contains("on node01 is damaged"), "{log}");

        assert!(cluster.ok("node01", "cardume disk verify vm1").contains("were damaged on node01"));
        assert_replicas_hold(cluster, "now");
        eventually("the problems end", || {
            !has_problem(cluster, "disk_damaged") && !has_problem(cluster, "replicas_differ")
        });
    }

    #[test]
    fn a_power_failure_does_not_inflate_a_snapshot() {
        let cluster = &with_snapshot();
        write(cluster, &Vec::from_iter((0..12).map(|mib| format!("write {mib}M 4k"))));
        // The primary writes on alone, so that its whole activity log goes into the bitmap after its own crash.
        cluster.kill("node02").unwrap();
        write(cluster, &Vec::from_iter((0..12).map(|mib| format!("write -P 1 {mib}M 4k"))));
        cluster.kill("node01").unwrap();
        for node in ["node01", "node02"] {
            cluster.start(node).unwrap();
        }
        cluster.wait_for_master("node01");
        eventually("the secondary has the last writes", || {
            cluster.run("node02", &format!("{CMP} {SHARED}/now {DATA}")).code() == 0
        });
        cluster.wait_for_sync("node01");
        assert_eq!(cluster.ok("node01", "cardume snapshot list --no-headers -o used").trim(), "1M");
    }
}
