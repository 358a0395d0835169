//! Two sites: node01 and node02 are the first, and node03 alone is the second.

use lab::Guests;
use protocol::standby::{CopyInfo, CopyState};

use super::*;

const FIRST: &str = "node01";
const SECOND: &str = "node03";

pub fn two_sites(faulty_disks: bool) -> Cluster {
    let cluster = up_configured(3, false, |config| config.faulty_disks = faulty_disks);
    let boot = Guests::find().unwrap().parameters();
    for (node, name) in [(FIRST, "cluster01"), (SECOND, "cluster02")] {
        let address = cluster.at(node).replication_address();
        let options = "--lease=5000 --enabled-hypervisors=kvm,fake --master-netdev=br0 -D drbd:sparse=yes";
        cluster.ok(node, &format!("cardume cluster init -s {address} {options} -H '{boot}' {name}"));
        cluster.ok(
            node,
            &format!("echo {KEY} >/run/key; cardume backup target add --key-file /run/key nas {SHARED}/repository"),
        );
    }
    cluster.add_node(FIRST, "node02", &[]).unwrap();
    cluster
}

pub fn copies(cluster: &Cluster, site: &str) -> Vec<CopyInfo> {
    serde_json::from_str(&cluster.ok(site, "cardume standby list --json")).unwrap()
}

/// Returns the only disk that a node serves to a guest, as QEMU's tools name it.
fn served_disk(cluster: &Cluster, node: &str) -> String {
    const SOCKET: &str = "/run/cardume/mirror/disks.nbd";
    let listed = cluster.ok(node, &format!("qemu-nbd -L -k {SOCKET}"));
    let export = listed.split('\'').skip(1).step_by(2).find(|name| !name.starts_with("snapshot")).unwrap();
    format!("'nbd+unix:///{export}?socket={SOCKET}'")
}

#[track_caller]
pub fn assert_serves(cluster: &Cluster, node: &str, reference: &str) {
    cluster.ok(node, &format!("qemu-img compare -f raw -F raw {SHARED}/{reference} {}", served_disk(cluster, node)));
}

#[test]
fn a_site_that_returns_starts_only_the_guests_that_were_not_promoted() {
    let cluster = two_sites(false);
    for name in ["vm1", "vm2"] {
        cluster.ok(SECOND, &format!("{ADD_FAKE} -t file -s 4m {name}"));
    }
    cluster.ok(SECOND, "cardume backup run vm1");
    cluster.ok(FIRST, "cardume standby add vm1");
    cluster.kill(SECOND).unwrap();
    cluster.ok(FIRST, "cardume standby promote -f vm1");
    cluster.start(SECOND).unwrap();
    cluster.wait_for_master(SECOND);
    eventually("the other guest runs", || cluster.guests(SECOND).contains(&"vm2".to_owned()));
    cluster.wait_for_jobs(SECOND);
    assert_eq!(cluster.guests(SECOND), ["vm2"]);
    cluster.refused(SECOND, "cardume instance startup vm1", 1, &["'cluster01' has promoted"]);
    let restore = "cardume instance remove -f vm1 && cardume backup restore -f --start vm1";
    cluster.refused(SECOND, restore, 1, &["is restored", "'cluster01' has promoted"]);
    cluster.ok(SECOND, "cardume standby promote -f vm1");
    assert_eq!(cluster.status_of(SECOND, "vm1").as_deref(), Some("running"));
}

#[test]
fn a_copy_is_updated_and_promoted_and_moves_back_without_losing_either_sites_writes() {
    let cluster = two_sites(false);
    add_vm1(&cluster, "-t drbd -n node01:node02");
    back_up(&cluster, FIRST);
    cluster.ok(SECOND, "cardume standby add vm1");
    for line in
        ["instance startup", "instance modify --online", "instance activate-disks", "backup run", "backup restore -f"]
    {
        cluster.refused(SECOND, &format!("cardume {line} vm1"), 1, &["is a standby copy"]);
    }
    write(&cluster, &["write -P 7 5M 64k".into()]);
    cluster.ok(FIRST, "cardume instance modify -B memory=77 vm1");
    let (held, _) = back_up(&cluster, FIRST);
    cluster.ok(SECOND, "cardume standby update vm1");
    // The survey's job may have been quicker.
    assert!(cluster.ok(SECOND, "cardume job list -o oplog").contains("INFO: 1M fetched"));
    assert_eq!(copies(&cluster, SECOND)[0].backup.as_ref(), Some(&held));
    assert_eq!(cluster.table(SECOND, "instance", "be/maxmem"), [["77"]]);

    write(&cluster, &["write -P 8 7M 64k".into()]);
    cluster.ok(FIRST, &format!("cd {SHARED} && mv now left-behind && cp {held} now"));
    cluster.refused(SECOND, "cardume standby promote -f --planned vm1", 1, &["was not handed over"]);
    cluster.refused(SECOND, "setsid -w cardume standby promote vm1", 13, &[" s old", "--force"]);
    cluster.ok(SECOND, "cardume standby promote -f --all");
    assert_serves(&cluster, SECOND, &held);
    cluster.refused(SECOND, "cardume standby update vm1", 1, &["no standby copy"]);
    cluster.fails("cardume standby handover -f vm1", &["'cluster02' has promoted"]);
    assert!(cluster.run(FIRST, "cardume status").stdout.contains("vm1 may run twice"));

    back_up(&cluster, SECOND);
    cluster.fails("cardume standby add -f vm1", &["is running"]);
    cluster.ok(FIRST, "cardume instance shutdown vm1");
    let log = cluster.ok(FIRST, "cardume standby add -f vm1");
    let disk = served_disk(&cluster, SECOND);
    cluster.ok(SECOND, &format!("for it in {disk} {SHARED}/now; do qemu-io -f raw -c 'write -P 9 1M 4k' $it; done"));
    cluster.ok(SECOND, "cardume standby handover -f vm1");
    cluster.ok(FIRST, "cardume standby promote -f --planned vm1");
    assert_holds(&cluster, "vm1", "now");
    assert_eq!((copies(&cluster, SECOND)[0].state, cluster.guests(SECOND).len()), (CopyState::HandedOver, 0));
    // All of the first site's backups are from before its return.
    cluster.refused(SECOND, "cardume standby add vm1", 1, &["no current backup"]);

    let advice = log.split('\'').find(|part| part.starts_with("cardume backup restore")).unwrap();
    cluster.ok(FIRST, &format!("{} --start", advice.replace("NAME", "old")));
    assert_holds(&cluster, "old", "left-behind");
    assert!(!cluster.run(FIRST, "cardume status").stdout.contains("twice"));
}

mod long {
    mod database;

    use super::*;

    /// Runs a command that updates a copy, and checks how much it has fetched.
    #[track_caller]
    fn assert_fetches(cluster: &Cluster, site: &str, line: &str, amount: &str) {
        let log = cluster.ok(site, &format!("cardume {line} vm1"));
        assert!(log.contains(&format!("INFO: {amount} fetched")), "{log}");
    }

    #[test]
    fn only_changes_are_fetched_when_disks_come_and_go_and_on_the_way_back_to_files() {
        let cluster = two_sites(false);
        cluster.reject_automatic_updates(SECOND).unwrap();
        add_vm1(&cluster, "-t file -n node01");
        back_up(&cluster, FIRST);
        cluster.ok(SECOND, "cardume standby add vm1");
        cluster.ok(FIRST, "cardume instance shutdown vm1");
        // The disk with the data moves to position 1, to 0 while the number of disks stays, and is then alone again.
        for changes in [&["0:add,size=16m"][..], &["0:remove", "1:add,size=16m"], &["1:remove"]] {
            for change in changes {
                cluster.ok(FIRST, &format!("cardume instance modify -f --disk {change} vm1"));
            }
            back_up(&cluster, FIRST);
            assert_fetches(&cluster, SECOND, lab::MANUAL_UPDATE, "0M");
        }
        cluster.ok(FIRST, "cardume standby handover -f vm1");
        cluster.ok(SECOND, "cardume standby promote -f --planned vm1");
        assert_serves(&cluster, SECOND, "now");

        let disk = served_disk(&cluster, SECOND);
        cluster
            .ok(SECOND, &format!("for it in {disk} {SHARED}/now; do qemu-io -f raw -c 'write -P 9 1M 4k' $it; done"));
        cluster.ok(SECOND, "cardume standby handover -f vm1");
        assert_fetches(&cluster, FIRST, "standby add -f", "1M");
        cluster.ok(FIRST, "cardume standby promote -f --planned vm1");
        assert_holds(&cluster, "vm1", "now");
    }

    #[test]
    fn a_guest_that_ignores_its_shutdown_outlasts_the_handover() {
        let cluster = two_sites(false);
        cluster.ok(FIRST, &format!("{ADD_MIRRORED} --no-start vm1 && cardume instance startup --paused vm1"));
        let before = cluster.guests(FIRST);
        cluster.fails("cardume standby handover -f --shutdown-timeout 1 vm1", &["not handed over", "within 1 s"]);
        assert_eq!((cluster.guests(FIRST), before.len()), (before, 1));
        assert_eq!(copies(&cluster, FIRST), []);
        cluster.ok(FIRST, "cardume instance shutdown --timeout 0 vm1 && cardume standby handover -f vm1");
    }

    #[test]
    fn after_a_power_failure_during_an_update_the_previous_backup_is_promoted_without_the_target() {
        let cluster = two_sites(true);
        add_vm1(&cluster, "-t drbd -n node01:node02");
        let (held, _) = back_up(&cluster, FIRST);
        cluster.ok(SECOND, "cardume standby add vm1 && cardume cluster queue drain");
        let packs = || cluster.ok(FIRST, &format!("ls -S {SHARED}/repository/data/*/*"));
        let before = packs();
        cluster.ok(FIRST, &format!("head -c 1M /dev/urandom >{SHARED}/random"));
        write(&cluster, &[format!("write -s {SHARED}/random 11M 1M")]);
        back_up(&cluster, FIRST);
        let pack = packs().lines().find(|pack| !before.contains(pack)).unwrap().to_owned();
        write(&cluster, &["write -P 7 0 8M".into()]);
        back_up(&cluster, FIRST);
        // Opening a pipe blocks, so the update stops with most of its data written.
        cluster.ok(SECOND, &format!("rm {pack} && mkfifo {pack} && cardume cluster queue undrain"));
        eventually("the survey's update has written", || {
            let used = cluster.ok(SECOND, "cardume snapshot list --no-headers --units m -o used");
            used.trim().parse::<u64>().is_ok_and(|mib| mib >= 8)
        });
        cluster.ok(SECOND, "sync /var/lib/cardume/disks/*");
        cluster.kill(SECOND).unwrap();
        cluster.ok(FIRST, &format!("mv {SHARED}/repository {SHARED}/away"));
        cluster.start(SECOND).unwrap();
        cluster.wait_for_master(SECOND);

        assert!(cluster.ok(SECOND, "cardume standby promote -f vm1 2>&1").contains("does not learn of the promotion"));
        assert_serves(&cluster, SECOND, &held);
        cluster.ok(FIRST, &format!("mv {SHARED}/away {SHARED}/repository"));
        eventually("the mark arrives", || cluster.run(FIRST, "cardume status").stdout.contains("vm1 may run twice"));
        cluster.ok(FIRST, "cardume standby promote -f vm1");
        assert!(!cluster.run(FIRST, "cardume status").stdout.contains("twice"));
    }

    #[test]
    fn tested_guests_reach_only_each_other_and_their_changes_are_discarded() {
        let cluster = two_sites(false);
        cluster.ok(FIRST, "cardume rule set --after db --delay 1s web");
        for (name, host, tag) in [("vm1", 10, "web"), ("vm2", 11, "db")] {
            cluster.ok(FIRST, &format!("{ADD_MIRRORED} --no-start --tags {tag} --net 0:ip=10.0.0.{host} {name}"));
        }
        cluster.ok(FIRST, "cardume backup run vm1 vm2");
        cluster.ok(SECOND, "cardume standby add vm1 vm2");
        let job = cluster.ok(SECOND, "cardume standby test --all --keep 1h --submit").trim().replace("JobID: ", "");
        let log = || cluster.ok(SECOND, &format!("cardume job info {job}"));
        eventually("the guests have booted", || log().contains("keeping them"));
        assert!(log().contains("starting vm1 in 1 s") && log().contains("vm2 boots"), "{}", log());
        let tested = crate::backups::boot_tests::last_test(&cluster, SECOND, "vm2").unwrap();
        assert_eq!(tested.verdict, model::backup::BootVerdict::Passed);
        crate::backups::boot_tests::assert_has_picture(&cluster, SECOND, "vm2");
        let reached = |round: &str| {
            let line = format!(
                "echo {round}$((1)); for h in 11 8 100; do ping -c2 -W2 10.0.0.$h >/dev/null && echo $h; done; ls /x"
            );
            let output = cluster.in_console(SECOND, "vm1", &format!("{line} 2>&-; >/x; sync"), &format!("{round}1"));
            // The guest's service may greet the console meanwhile.
            let lines = output.lines().filter_map(|line| line.split("cardume-guest:").next());
            Vec::from_iter(lines.flat_map(str::split_whitespace).filter(|word| !word.starts_with("root@"))).join(" ")
        };
        assert_eq!(reached("test"), "11");

        cluster.ok(SECOND, "cardume network add --network 10.0.0.0/24 lan");
        cluster.ok(SECOND, "cardume network connect --no-conflicts-check -N mode=bridged,link=br0 lan");
        cluster.ok(SECOND, "cardume standby promote -f --all --map br0=lan");
        assert!(cluster.ok(SECOND, "cardume network info lan").contains("vm2"));
        cluster.probe(1);
        assert_eq!(reached("promoted"), "11 8 100");
        eventually("the isolated network is gone", || !cluster.ok(SECOND, "ip link").contains("cdbr"));
    }
}
