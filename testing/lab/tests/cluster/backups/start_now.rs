//! Guests that start before their restore is complete.

use super::*;

const REPOSITORY: &str = "/srv/ganeti/shared-file-storage/repository";
const RESTORE: &str = "cardume backup restore -f --start-now";

/// Backs up a `vm1` with 60 MiB of data and a hole, and slows the target so that its restore takes two minutes.
fn backed_up(cluster: &Cluster) -> String {
    add_target(cluster, REPOSITORY);
    cluster.ok("node01", &format!("{ADD_FAKE} -s 72m -t drbd -n node01:node02 vm1"));
    let (node, disk) = disk_of(cluster, "vm1");
    let fill = format!("qemu-io -f raw -c 'write -s now 0 60M' -c flush {disk}");
    cluster.ok(&node, &format!("cd {SHARED} && head -c 60M /dev/urandom >now && {fill} && truncate -s 72M now"));
    let (id, _) = back_up(cluster, "node01");
    limit(cluster, 4);
    id
}

fn limit(cluster: &Cluster, mbit: u32) {
    cluster.ok("node02", &format!("cardume backup target modify --bandwidth-limit {mbit} nas"));
}

fn status(cluster: &Cluster) -> String {
    cluster.run("node02", "cardume status --json").stdout
}

fn wait_for_status(cluster: &Cluster, words: &str) {
    eventually(&format!("the status says '{words}'"), || status(cluster).contains(words));
}

fn replicas(cluster: &Cluster) -> [usize; 2] {
    ["node01", "node02"].map(|node| cluster.at(node).replicas().unwrap().len())
}

#[test]
fn writes_survive_a_migration_and_a_takeover_while_the_source_is_away() {
    let cluster = formed_with_faulty_disks(2, true);
    let id = backed_up(&cluster);
    cluster.wait_for_failover_readiness();
    cluster.ok("node01", &format!("gnt-instance remove -f vm1 && {RESTORE} -n node02:node01 vm1"));
    // Across two chunks that are missing, zeroes over data, and data in a hole.
    write(&cluster, &["write -P 7 59390k 4k".into(), "write -z 55M 8k".into(), "write -P 8 70M 4k".into()]);
    cluster.ok("node01", "gnt-instance migrate -f vm1");
    write(&cluster, &["write -P 9 53M 1k".into()]);
    cluster.ok("node01", &format!("mv {REPOSITORY} {REPOSITORY}.away"));
    wait_for_status(&cluster, "vm1 waits for backup target nas");
    assert!(status(&cluster).contains("% copied"));
    for line in ["snapshot create vm1 s", "backup run vm1", "instance clone vm1 vm2", "disk verify vm1"] {
        cluster.fails(&format!("cardume {line}"), &["still being restored"]);
    }
    cluster.fails("cardume backup target remove -f nas", &["still being restored"]);

    // Requests that wait for the source hold up neither a stop nor a takeover.
    cluster.ok("node01", "gnt-instance shutdown vm1 && gnt-instance startup vm1");
    cluster.kill("node01").unwrap();
    cluster.wait_for_death("node02", "node01");
    eventually("vm1 is taken over", || cluster.guests("node02") == ["vm1"]);
    let (node, disk) = disk_of(&cluster, "vm1");
    cluster.ok(&node, &format!("qemu-io -f raw -c 'read -P 7 59390k 4k' -c 'read -P 9 53M 1k' {disk}"));
    let missing = cluster.run(&node, &format!("timeout 2 qemu-io -f raw -c 'read 59M 4k' {disk}"));
    assert_eq!(missing.code(), 124, "{}", missing.stdout);

    cluster.ok("node02", &format!("mv {REPOSITORY}.away {REPOSITORY}"));
    cluster.refused("node02", &format!("cardume backup forget -f --id {id}"), 1, &["still being restored"]);
    cluster.start("node01").unwrap();
    limit(&cluster, 0);
    lab::wait_until_restored(&cluster.at("node02"), "vm1", 1, WAIT_TIMEOUT).unwrap();
    assert_holds(&cluster, "vm1", "now");
    cluster.stop_and_compare("node02", "vm1");
    assert!(!status(&cluster).contains("restore_"));
}

#[test]
fn a_restore_in_place_is_cancelled_and_a_damaged_one_needs_its_gaps_accepted() {
    let cluster = formed(2, true);
    let sh = |line: &str| cluster.ok("node01", line);
    let id = backed_up(&cluster);
    write(&cluster, &["write -P 7 5M 64k".into()]);
    sh("cardume snapshot create vm1 kept && gnt-instance modify -B memory=77 vm1");
    cluster.fails(&format!("{RESTORE} --as copy -t file -n node01 vm1"), &["only on the built-in mirror"]);

    // A byte of one chunk is wrong, so this restore can't end by itself.
    let pack = format!("$(ls -S {REPOSITORY}/data/*/* | head -n 1)");
    sh(&format!("head -c 64 /dev/zero | dd of={pack} bs=1 seek=1500000 conv=notrunc"));
    limit(&cluster, 0);
    sh(&format!("{RESTORE} vm1"));
    assert_eq!(replicas(&cluster), [3, 3]);
    let (node, disk) = disk_of(&cluster, "vm1");
    cluster.ok(&node, &format!("qemu-io -f raw -c 'write -P 1 70M 4k' {disk}"));
    cluster.fails("gnt-instance remove -f vm1", &["cancel-restore"]);
    cluster.refused("node01", "setsid -w cardume backup cancel-restore vm1", 13, &["--force"]);
    sh("cardume backup cancel-restore -f vm1");
    assert_holds(&cluster, "vm1", "now");
    assert_eq!(cluster.table("node01", "instance", "name,be/maxmem"), [["vm1", "77"]]);
    sh("gnt-instance shutdown vm1 && cardume snapshot rollback -f vm1 kept");
    assert_eq!(replicas(&cluster), [1, 1]);

    sh(&format!("{RESTORE} --id {id} vm1"));
    wait_for_status(&cluster, "are damaged in backup");
    let (node, disk) = disk_of(&cluster, "vm1");
    let compared = cluster.run(&node, &format!("qemu-img compare -f raw -F raw {SHARED}/{id} {disk}"));
    assert!(compared.stderr.contains("Input/output error"), "{}{}", compared.stdout, compared.stderr);
    eventually("only the damage is left", || {
        cluster
            .run("node01", "cardume backup finish-restore -f vm1")
            .stderr
            .contains("1 MiB of instance 'vm1' are damaged")
    });
    sh("cardume backup finish-restore -f --allow-gaps vm1");
    assert_eq!(replicas(&cluster), [1, 1]);
    // Exactly one chunk differs, and it is zeroes.
    let differences = format!("cmp -l {SHARED}/{id} /run/found | awk '{{ print int(($1 - 1) / 1048576), $3 }}' | uniq");
    let found = cluster.ok(&node, &format!("qemu-img convert -f raw {disk} /run/found && {differences}"));
    assert!(found.lines().count() == 1 && found.ends_with(" 0\n"), "{found}");
    cluster.assert_healthy("node01");
}

#[test]
fn without_a_witness_an_unfinished_restore_is_not_forced_to_the_other_server() {
    let cluster = formed(2, false);
    backed_up(&cluster);
    cluster.ok("node01", &format!("gnt-instance remove -f vm1 && {RESTORE} -n node02:node01 vm1"));
    cluster.ok("node01", &format!("mv {REPOSITORY} {REPOSITORY}.away"));
    cluster.kill("node02").unwrap();
    cluster.fails("gnt-instance failover -f --ignore-consistency vm1", &["only node 'node02' knows"]);
}

mod long {
    use std::time::Duration;

    use lab::Nas;
    use lab::ft::{Database, Guest, Writers};

    use super::*;

    /// How long copying Debian's disk may take beside an emulated guest.
    const COPY_TIMEOUT: Duration = Duration::from_secs(900);

    #[test]
    fn sectors_that_the_guest_writes_in_a_damaged_chunk_survive_a_migration_and_the_repair() {
        let cluster = formed(2, true);
        backed_up(&cluster);
        let sh = |line: &str| cluster.ok("node01", line);
        sh(&format!("cd {REPOSITORY} && cp -a data ../intact && find data -type f -size +512k >../packs"));
        // The end of a pack has the small blobs, such as the configuration.
        let damage = "head -c $(($(stat -c %s $pack) - 65536)) /dev/zero | dd of=$pack conv=notrunc";
        limit(&cluster, 1);
        sh(&format!("gnt-instance remove -f vm1 && {RESTORE} -n node01:node02 vm1"));
        sh(&format!("cd {REPOSITORY} && for pack in $(cat ../packs); do {damage}; done"));
        limit(&cluster, 0);
        write(&cluster, &["write -P 7 50M 4k".into(), "write -z 51204k 4k".into()]);
        sh("gnt-instance migrate -f vm1");
        let (node, disk) = disk_of(&cluster, "vm1");
        cluster.ok(&node, &format!("qemu-io -f raw -c 'read -P 7 50M 4k' -c 'read -P 0 51204k 4k' {disk}"));
        let beyond = cluster.run(&node, &format!("qemu-io -f raw -c 'read 50M 12k' {disk}"));
        assert!(beyond.stdout.contains("Input/output error"), "{}", beyond.stdout);

        sh(&format!("cp -af {REPOSITORY}/../intact/. {REPOSITORY}/data"));
        lab::wait_until_restored(&cluster.at("node01"), "vm1", 1, WAIT_TIMEOUT).unwrap();
        assert_holds(&cluster, "vm1", "now");
    }

    #[test]
    fn volumes_are_not_zeroed_before_the_start_and_show_no_old_data() {
        let cluster = up(2, false);
        for node in ["node01", "node02"] {
            crate::plain::install_lvm_stand_in(&cluster, node);
        }
        let cluster = form(cluster, &["--lease=10000"]);
        backed_up(&cluster);
        cluster.ok("node01", "cardume pool add --volume-group shm fast && gnt-instance remove -f vm1");
        cluster.ok("node01", &format!("{RESTORE} --pool fast -n node01:node02 vm1"));
        // The stand-in's new volumes are full of `yes`.
        let in_the_hole = "dd if=$(ls -S /dev/shm/*.replica | head -n 1) bs=1M skip=71 | head -c 2";
        assert_eq!(cluster.ok("node02", in_the_hole), "y\n");
        let (node, disk) = disk_of(&cluster, "vm1");
        cluster.ok(&node, &format!("qemu-io -f raw -c 'read -P 0 70M 4k' {disk}"));

        limit(&cluster, 0);
        lab::wait_until_restored(&cluster.at("node01"), "vm1", 1, WAIT_TIMEOUT).unwrap();
        assert_holds(&cluster, "vm1", "now");
        cluster.stop_and_compare("node01", "vm1");
    }

    #[test]
    fn a_source_that_vanishes_during_a_migration_loses_nothing() {
        let cluster = formed(2, true);
        backed_up(&cluster);
        cluster.ok("node01", &format!("gnt-instance remove -f vm1 && {RESTORE} -n node01:node02 vm1"));
        write(&cluster, &["write -P 7 59390k 4k".into()]);
        // After the job's checks.
        let hold = cluster.hold_at("node01", "node.send.before").unwrap();
        let job = cluster.ok("node01", "gnt-instance migrate -f --submit --print-jobid vm1");
        assert!(hold.reached(WAIT_TIMEOUT, None));
        cluster.ok("node01", &format!("mv {REPOSITORY} {REPOSITORY}.away"));
        wait_for_status(&cluster, "vm1 waits for backup target nas");
        drop(hold);
        cluster.wait_for_jobs("node01");
        let log = cluster.ok("node01", &format!("cardume job info {}", job.trim()));
        assert!(log.contains("it waits for the source") || log.contains("memory transfer complete"), "{log}");
        assert_eq!([cluster.guests("node01"), cluster.guests("node02")].concat(), ["vm1"]);

        cluster.ok("node01", &format!("mv {REPOSITORY}.away {REPOSITORY}"));
        limit(&cluster, 0);
        lab::wait_until_restored(&cluster.at("node01"), "vm1", 1, WAIT_TIMEOUT).unwrap();
        assert_holds(&cluster, "vm1", "now");
        cluster.stop_and_compare("node01", "vm1");
    }

    #[test]
    fn postgresql_starts_from_a_slow_sftp_server_and_keeps_its_commits_when_its_server_is_lost_halfway() {
        let cluster = formed(2, true);
        let on = |node: &str, line: &str| {
            let output = cluster.at(node).command(["sh", "-c", line]).timeout(COPY_TIMEOUT).output().unwrap();
            assert!(output.status.success(), "{line}: {}{}", output.stdout, output.stderr);
            output.stdout
        };
        let sh = |line: &str| on("node02", line);
        Nas::start(&cluster).unwrap();
        sh(&format!("cardume backup target add --generate-key --key-file /run/key nas {}", Nas::target(REPOSITORY)));
        let guest = Guest { lab: &cluster, name: "vm1", address: VM1 };
        guest.create_from(test_image("debian12.qcow2").as_ref()).unwrap();
        // An emulated Debian boots for longer than its own disk takes to copy, so a second disk has more data.
        sh("cardume instance shutdown vm1 && cardume instance modify --disk add:size=4g vm1");
        let ballast = "$(cardume instance activate-disks vm1 | grep :disk/1: | cut -d: -f3)";
        let write = format!("head -c 4G /dev/urandom | dd of={ballast} bs=1M iflag=fullblock conv=notrunc,fsync");
        on("node01", &write);
        sh("cardume instance deactivate-disks vm1 && cardume backup run vm1 && cardume instance remove -f vm1");
        limit(&cluster, 100);
        cluster.wait_for_failover_readiness();

        sh(&format!("{RESTORE} -n node01:node02 vm1"));
        let mut writers = Writers::start(&guest, 4).unwrap();
        writers.wait(20).unwrap();
        assert!(status(&cluster).contains("% copied"), "the restore has ended before the failure");
        cluster.kill("node01").unwrap();
        let commits = writers.into_commits();
        cluster.wait_for_death("node02", "node01");
        Database::connect(&guest).unwrap().verify(&commits).unwrap();

        cluster.start("node01").unwrap();
        lab::wait_until_restored(&cluster.at("node02"), "vm1", 2, COPY_TIMEOUT).unwrap();
        Database::connect(&guest).unwrap().verify(&commits).unwrap();
        eventually_within(COPY_TIMEOUT, "the replicas are in sync", || {
            cluster.disk_reports("node02").is_some_and(|disks| disks.iter().all(lab::is_in_sync))
        });
        let compared = sh("cardume instance shutdown vm1 && cardume disk verify vm1");
        assert!(compared.contains("identical") && !compared.contains("were damaged"), "{compared}");
    }
}
