//! Series of backups across changes of the disks, damage, and a wrong clock.

use super::*;
use crate::status::{wait_for_end, wait_for_problem};

/// Waits until so many backup jobs have succeeded, and returns the IDs of the backups that are left.
#[track_caller]
fn after_jobs(cluster: &Cluster, count: usize) -> Vec<String> {
    eventually(&format!("{count} backup(s) are made"), || {
        let jobs = cluster.table("node01", "job", "summary,status");
        jobs.iter().filter(|job| job[0].starts_with("BACKUP_RUN") && job[1] == "success").count() == count
    });
    history(cluster, "node01").into_iter().map(|backup| backup.id).collect()
}

#[track_caller]
fn assert_newest_is_current(cluster: &Cluster) {
    cluster.ok("node01", "cardume backup restore --as copy -t file -n node01 vm1");
    assert_holds(cluster, "copy", "now");
    cluster.ok("node01", "gnt-instance remove -f copy");
}

#[test]
fn a_disk_that_has_changed_its_index_is_backed_up_as_itself() {
    let cluster = formed(2, false);
    add_target(&cluster, &format!("{SHARED}/repository"));
    add_vm1(&cluster, "-t drbd -n node01:node02");
    cluster.ok("node01", "gnt-instance shutdown vm1 && gnt-instance modify --disk 0:add,size=16m vm1");
    back_up(&cluster, "node01");
    cluster.ok("node01", "gnt-instance modify --disk 0:remove vm1");
    assert_eq!(back_up(&cluster, "node01").1, 0);
    assert_newest_is_current(&cluster);
}

#[test]
fn a_scheduled_backup_corrects_and_reports_an_inherited_error() {
    let cluster = formed(2, false);
    add_target(&cluster, &format!("{SHARED}/repository"));
    add_vm1(&cluster, "-t drbd -n node01:node02");
    // The secondary returns a bad block to the first backup only.
    let overwrite = |source: &str| {
        let replica = "$(find /var/lib/cardume -name '*.data')";
        cluster.ok("node02", &format!("dd if={source} of={replica} bs=4k count=1 conv=notrunc,fsync"));
    };
    overwrite("/dev/zero");
    let first = back_up(&cluster, "node01").0;
    overwrite(&format!("{SHARED}/now"));
    cluster.ok("node01", "cardume backup schedule set --every 1d nightly vm1");
    after_jobs(&cluster, 2);
    assert_newest_is_current(&cluster);
    wait_for_problem(&cluster, "node01", "backup_differed");
    let warning = format!("Backup {} of vm1 may hold wrong data", &first[..8]);
    for command in ["history", "verify", &format!("restore --id {first} --as old -t file -n node01 vm1")] {
        let output = cluster.ok("node01", &format!("cardume backup {command} 2>&1"));
        assert!(output.contains(&warning), "{command}: {output}");
    }
    let last = back_up(&cluster, "node01").0;
    wait_for_end(&cluster, "node01", "backup_differed");
    cluster.ok("node01", "cardume backup forget --force --keep-last 1 vm1");
    assert_eq!(after_jobs(&cluster, 3), [first, last]);
}

#[test]
fn a_scheduled_backup_takes_no_bad_block_from_the_secondary() {
    let cluster = formed(2, false);
    add_target(&cluster, &format!("{SHARED}/repository"));
    add_vm1(&cluster, "-t drbd -n node01:node02");
    back_up(&cluster, "node01");
    cluster.ok("node02", "dd if=/dev/zero of=$(find /var/lib/cardume -name '*.data') bs=4k count=1 conv=notrunc,fsync");
    cluster.ok("node01", "cardume backup schedule set --every 1d nightly vm1");
    let [_, newest] = &after_jobs(&cluster, 2)[..] else { panic!("there are not two backups") };
    let restore = "cardume backup restore --as copy -t file -n node01 vm1";
    cluster.fails(restore, &["while the replicas may have differed", "--id"]);
    cluster.ok("node01", &format!("{restore} --id {newest}"));
    assert_holds(&cluster, "copy", "now");
    wait_for_problem(&cluster, "node01", "backup_differed");
    assert!(history(&cluster, "node01").iter().all(|backup| backup.doubt.is_none()));
    back_up(&cluster, "node01");
    wait_for_end(&cluster, "node01", "backup_differed");
    let status = cluster.run("node01", "cardume status --json").stdout;
    assert!(status.contains("replicas_differ"), "{status}");
}

#[test]
fn a_damaged_backup_is_not_reused_by_a_full_one_and_displaces_no_good_one() {
    let cluster = formed(1, false);
    add_target(&cluster, "/run/nas");
    add_vm1(&cluster, "-t file -n node01");
    back_up(&cluster, "node01");
    let overwrite = "dd if=/dev/zero of={} bs=16 count=1 seek=65000 conv=notrunc";
    cluster.ok("node01", &format!("find /run/nas/data -type f -size +1M -exec {overwrite} ';'"));
    cluster.ok("node01", "cardume backup run --full vm1");
    assert_newest_is_current(&cluster);

    cluster.ok("node01", "cardume backup prune && head -c 12M /dev/urandom >/run/mark");
    write(&cluster, &["write -s /run/mark 0 12M".into()]);
    back_up(&cluster, "node01");
    cluster.ok("node01", "find /run/nas/data -type f -size +1M -newer /run/mark -delete");
    cluster.fails("cardume backup verify", &["1 of 3 backup(s) are damaged"]);
    let all = after_jobs(&cluster, 3);
    // A repair removes the notes of missing packs too, after which only the cluster knows of the damage.
    cluster.ok("node01", "rm -rf /run/nas/damaged");
    cluster.ok("node01", "cardume backup forget --force --keep-last 1 vm1");
    assert_eq!(after_jobs(&cluster, 3), all[1..]);
}

#[test]
fn no_backup_expires_while_the_replicas_differ() {
    let cluster = formed(2, false);
    add_target(&cluster, &format!("{SHARED}/repository"));
    add_vm1(&cluster, "-t drbd -n node01:node02");
    let set = "cardume backup schedule set --every 1d --keep-last 1 nightly vm1";
    cluster.ok("node01", set);
    after_jobs(&cluster, 1);
    cluster.ok("node01", "dd if=/dev/zero of=$(find /var/lib/cardume -name '*.data') bs=4k count=1 conv=notrunc,fsync");
    assert_eq!(cluster.run("node01", "cardume disk verify vm1").code(), 1);
    // A new schedule is due at once.
    cluster.ok("node01", &format!("cardume backup schedule remove nightly && {set}"));
    assert_eq!(after_jobs(&cluster, 2).len(), 2);
}

#[test]
fn a_clock_that_jumps_stops_no_backup_and_expires_none() {
    let cluster = formed_with_clocks(1, false);
    add_target(&cluster, "/run/nas");
    add_vm1(&cluster, "-t file -n node01");
    cluster.ok("node01", "cardume backup schedule set --every 4m --keep-last 1 often vm1");
    after_jobs(&cluster, 1);
    let set_clock = |offset| cluster.ok("node01", &lab::set_clock_command(offset));

    set_clock(4 * 3600);
    assert_eq!(after_jobs(&cluster, 2).len(), 2);
    wait_for_problem(&cluster, "node01", "clock_jumped");

    write(&cluster, &["write -P 7 5M 64k".into()]);
    cluster.ok("node01", "gnt-cluster queue drain");
    set_clock(0);
    wait_for_problem(&cluster, "node01", "time_in_future");
    cluster.ok("node01", "gnt-cluster queue undrain");
    let before = after_jobs(&cluster, 3);
    assert_eq!(before.len(), 3);
    wait_for_end(&cluster, "node01", "time_in_future");
    assert_newest_is_current(&cluster);

    // Too small a step to count as a jump.
    set_clock(4 * 60);
    let left = after_jobs(&cluster, 4);
    assert!(matches!(&left[..], [future, new] if *future == before[1] && !before.contains(new)), "{left:?}");
}
