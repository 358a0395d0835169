//! Mirrored instances that are created while one of two servers is away.

use crate::snapshots::{Model, assert_copy, assert_holds, assert_snapshot, served};
use crate::support::*;

#[track_caller]
fn wait_for_status(cluster: &Cluster, on: &str, words: &str) {
    eventually(words, || cluster.run(on, "cardume status --json").stdout.contains(words));
}

#[test]
fn the_second_copy_is_made_after_maintenance_and_has_every_byte() {
    let cluster = &formed(2, true);
    let ok = |line: &str| cluster.ok("node01", line);
    ok("cardume node maintenance on node02");
    let mut vm = Model::create(cluster, "node01:node02");
    let before = vm.snapshot("node01", "before");
    ok("cardume instance grow-disk vm1 1 1m");
    vm.now[1].resize(9 << 20, 0);
    wait_for_status(cluster, "node01", "vm1 has only one copy: its replica on node02 is not created yet");
    assert!(cluster.at("node02").replicas().unwrap().is_empty());

    ok("cardume node maintenance off node02");
    vm.write("node01");
    cluster.wait_for_sync("node01");
    eventually("node02 has the snapshot", || ok("cardume snapshot list -o nodes vm1").contains("node02"));
    ok("cardume instance failover -f vm1");
    assert_holds(cluster, "node02", &served(cluster, "node02", "vm1"), &vm.now);
    assert_snapshot(cluster, "node02", "before", &before);
}

mod long {
    use super::*;

    #[test]
    fn a_failed_server_takes_over_only_after_it_has_its_copies() {
        let cluster = &formed_for_failover(2, true);
        let ok = |line: &str| cluster.ok("node01", line);
        cluster.kill("node02").unwrap();
        let mut vm = Model::create(cluster, "node01:node02");
        vm.write("node01");
        ok("cardume instance clone vm1 cloned && cardume backup export --noshutdown -n node01 vm1");
        ok("cardume backup import --no-start --src-dir vm1 -t drbd --no-name-check --no-ip-check imported");
        ok("cardume instance clone vm1 removed && cardume instance remove -f removed");

        ok("cardume cluster watcher pause 1h");
        cluster.start("node02").unwrap();
        wait_for_status(cluster, "node01", "The watcher is paused; 'cardume disk add-replica vm1 node02'");
        cluster.wait_for_exempt("node01", &[]);
        cluster.kill("node01").unwrap();
        wait_for_status(cluster, "node02", "vm1 has no usable copy");
        eventually("node01 is dead", || {
            cluster.run("node02", "cardume node list -o state node01").stdout.contains("dead")
        });
        cluster.refused("node02", "cardume instance failover -f --ignore-consistency vm1", 1, &["never copied"]);
        assert!(cluster.guests("node02").is_empty());

        cluster.start("node01").unwrap();
        cluster.ok("node02", "cardume cluster watcher continue");
        for name in ["vm1", "cloned", "imported"] {
            eventually(&format!("{name} has two copies"), || {
                let disks = cluster.disk_reports("node02");
                disks.is_some_and(|disks| disks.iter().all(|disk| disk.instance != name || disk.in_sync.len() == 2))
            });
        }
        cluster.wait_for_jobs("node02");
        for name in ["cloned", "imported"] {
            ok(&format!("cardume instance failover -f {name}"));
            assert_copy(cluster, "node02", name, &vm.now);
        }
        vm.write("node01");
        cluster.wait_for_exempt("node02", &[]);
        cluster.kill("node01").unwrap();
        eventually("node02 has taken vm1 over", || cluster.guests("node02") == ["vm1"]);
        cluster.wait_for_master("node02");
        assert_holds(cluster, "node02", &served(cluster, "node02", "vm1"), &vm.now);
    }

    #[test]
    fn the_older_disks_outlive_the_only_copy_of_a_further_one() {
        let cluster = &formed_for_failover(2, true);
        let mut vm = Model::create(cluster, "node01:node02");
        cluster.ok("node01", "cardume cluster watcher pause 1h");
        cluster.kill("node02").unwrap();
        vm.write("node01");
        cluster.ok("node01", "cardume instance modify --disk add:size=8m vm1");
        cluster.start("node02").unwrap();
        eventually("the older disks are in sync", || {
            cluster.disk_reports("node01").is_some_and(|disks| disks[..2].iter().all(lab::is_in_sync))
        });
        cluster.wait_for_exempt("node01", &[]);
        cluster.kill("node01").unwrap();
        eventually("node01 is dead", || {
            cluster.run("node02", "cardume node list -o state node01").stdout.contains("dead")
        });
        cluster.refused("node02", "cardume instance failover -f --ignore-consistency vm1", 1, &["--disk 2:remove"]);
        for verb in ["shutdown", "modify --disk 2:remove", "failover -f --ignore-consistency", "startup"] {
            cluster.ok("node02", &format!("cardume instance {verb} vm1"));
        }
        assert_holds(cluster, "node02", &served(cluster, "node02", "vm1"), &vm.now);
    }

    #[test]
    fn status_says_what_the_returning_server_lacks_for_a_further_disk() {
        let cluster = &formed(2, true);
        let ok = |line: &str| cluster.ok("node01", line);
        let mount = "mkdir -p /run/pool /var/lib/cardume/drive && mount --bind /var/lib/cardume/drive /run/pool";
        ok(mount);
        cluster.ok("node02", mount);
        ok("cardume pool add --directory /run/pool hdd");
        let mut vm = Model::create(cluster, "node01:node02");
        cluster.kill("node02").unwrap();
        ok("cardume instance modify --disk add:size=8m,pool=hdd vm1 && cardume instance reboot vm1");
        vm.now.push(vec![0; 8 << 20]);
        vm.write("node01");

        cluster.start("node02").unwrap();
        wait_for_status(cluster, "node01", "could not be created (Node 'node02' can't use pool 'hdd'");
        cluster.fails("cardume instance failover -f vm1", &["no complete copy"]);
        cluster.ok("node02", mount);
        cluster.wait_for_sync("node01");
        ok("cardume instance failover -f vm1");
        assert_holds(cluster, "node02", &served(cluster, "node02", "vm1"), &vm.now);
    }
}
