//! Whole sites: node03 alone is the source, and node01 with node02 restores or follows it.

use model::instance_list::LastState;

use super::standby::{copies, two_sites};
use super::*;

const HERE: &str = "node01";
const SOURCE: &str = "node03";

fn add(cluster: &Cluster, options: &str, name: &str) {
    let add = if options.contains("--net") { ADD_FAKE.replace(" --no-nics", "") } else { ADD_FAKE.to_owned() };
    cluster.ok(SOURCE, &format!("{add} -t file -s 4m {options} {name} && cardume backup run {name}"));
}

fn states(cluster: &Cluster) -> String {
    let rows = cluster.table(HERE, "instance", "name,status");
    Vec::from_iter(rows.iter().map(|row| row.join(":"))).join(" ")
}

#[test]
fn a_lost_site_comes_back_as_it_was_and_a_repetition_does_only_what_is_left() {
    let cluster = two_sites(false);
    for (options, name) in [("--tags web", "a"), ("--tags db", "old"), ("", "gone"), ("--no-start", "template")] {
        add(&cluster, options, name);
    }
    cluster.ok(
        SOURCE,
        "cardume rule set --after db --delay 1s web && cardume instance modify --offline template && \
         cardume instance remove -f gone && cardume instance shutdown old && \
         cardume instance rename --no-name-check --no-ip-check old zdb && cardume instance startup zdb && \
         cardume backup run template",
    );
    let uuids = cluster.table(SOURCE, "instance", "name,uuid,tags");
    cluster.kill(SOURCE).unwrap();
    let last = Vec::from_iter(history(&cluster, HERE).into_iter().filter_map(|backup| backup.last_state));
    assert_eq!(last[..4], [LastState::Running, LastState::Running, LastState::Removed, LastState::Offline]);

    cluster.refused(HERE, "setsid -w cardume backup restore --all", 13, &["gone: skipped", "--source-is-off"]);
    cluster.refused(HERE, "cardume backup restore -f --all --cluster other", 1, &["only of 'cluster02'"]);
    cluster.ok(HERE, &format!("{ADD_FAKE} -t file -s 4m --no-start template"));
    cluster.refused(HERE, "cardume backup restore -f --all", 1, &["template: another instance has its name"]);
    assert_eq!(states(&cluster), "a:ADMIN_down template:ADMIN_down zdb:ADMIN_down");

    cluster.ok(HERE, "cardume instance remove -f template");
    let log = cluster.ok(HERE, "cardume backup restore -f --all --source-is-off");
    assert!(log.find("zdb is started").unwrap() < log.find("starting a ").unwrap(), "{log}");
    assert_eq!(states(&cluster), "a:running template:ADMIN_offline zdb:running");
    assert_eq!(cluster.table(HERE, "instance", "name,uuid,tags"), uuids);

    eventually("the start is in the timeline", || {
        !cluster.ok(HERE, "cardume backup restore --tag web --source-is-off --dry-run").contains("and started")
    });
    cluster.ok(HERE, "cardume instance shutdown a && cardume backup restore -f --tag web --source-is-off");
    assert_eq!(cluster.status_of(HERE, "a").as_deref(), Some("ADMIN_down"));
}

mod long {
    use super::*;

    #[test]
    fn a_site_that_returns_starts_no_guest_that_a_restore_has_taken_over() {
        let cluster = two_sites(false);
        for (options, name) in [("--tags web", "site"), ("", "later"), ("", "idle"), ("", "trial")] {
            add(&cluster, options, name);
        }
        cluster.kill(SOURCE).unwrap();
        cluster.ok(HERE, "cardume backup restore -f --tag web --source-is-off");
        let log = cluster.ok(HERE, "cardume backup restore --source-is-off later");
        assert!(log.contains("Cluster 'cluster02' will no longer start later"), "{log}");
        cluster.refused(HERE, "cardume backup restore --source-is-off --as other idle", 1, &["under its own name"]);
        cluster.ok(HERE, "cardume backup restore --start trial");

        cluster.start(SOURCE).unwrap();
        cluster.wait_for_master(SOURCE);
        eventually("the other guests run", || cluster.guests(SOURCE).len() >= 2);
        cluster.wait_for_jobs(SOURCE);
        let mut guests = cluster.guests(SOURCE);
        guests.sort();
        assert_eq!(guests, ["idle", "trial"]);
        cluster.refused(SOURCE, "cardume instance startup site", 1, &["'cluster01' has promoted or restored it"]);
    }

    #[test]
    fn a_site_that_had_promoted_an_instance_is_recovered_and_its_former_site_is_not() {
        let cluster = two_sites(false);
        add_vm1(&cluster, "-t drbd -n node01:node02");
        back_up(&cluster, HERE);
        cluster.ok(HERE, "cardume standby handover -f vm1");
        cluster.ok(
            SOURCE,
            "cardume standby add vm1 && cardume standby promote -f --planned vm1 && cardume backup run vm1",
        );
        cluster.kill(SOURCE).unwrap();
        cluster.ok(HERE, "cardume instance remove -f vm1");

        let log = cluster.ok(HERE, "cardume backup restore -f --all --source-is-off --cluster cluster01");
        assert!(log.contains("cluster 'cluster02' has promoted it"), "{log}");
        cluster.refused(HERE, "cardume backup restore vm1", 1, &["Several clusters", "--cluster"]);
        cluster.ok(HERE, "cardume backup restore --cluster cluster02 --dry-run vm1");

        // At this rate, the restore lasts until it is killed.
        cluster.ok(HERE, "cardume backup target modify --bandwidth-limit 1 nas");
        let restore = "cardume backup restore -f --all --source-is-off";
        let job = cluster.ok(HERE, &format!("{restore} --submit --print-jobid"));
        eventually("the disks are being written", || cluster.status_of(HERE, "vm1").is_some());
        cluster.refused(HERE, restore, 1, &["is still at this work"]);
        cluster.ok(HERE, &format!("cardume job cancel --kill {}", job.trim()));
        cluster.wait_for_jobs(HERE);
        assert_eq!(states(&cluster), "");

        cluster.ok(HERE, "cardume backup target modify --bandwidth-limit 0 nas");
        assert!(cluster.ok(HERE, &format!("{restore} --start-now")).contains("started at once"));
        assert_holds(&cluster, "vm1", "now");
        assert_eq!(states(&cluster), "vm1:running");
    }

    #[test]
    fn copies_follow_a_tag_with_their_network_and_their_service() {
        let cluster = two_sites(false);
        cluster.ok(SOURCE, "cardume network add --private --network 10.7.0.0/24 inner");
        cluster.ok(SOURCE, "cardume service add --address 10.7.0.200:80 --backends web www");
        let options = "--tags web --net 0:network=inner,ip=pool";
        add(&cluster, options, "web1");
        add(&cluster, "", "other");
        cluster.ok(HERE, "cardume standby add --tag web");
        let names = || Vec::from_iter(copies(&cluster, HERE).into_iter().map(|copy| copy.instance));
        assert_eq!(names(), ["web1"]);
        assert_eq!(cluster.table(HERE, "network", "name"), [["inner"]]);
        assert!(!cluster.ok(HERE, "cardume service list").contains("www"));

        cluster.ok(HERE, "cardume instance remove -f web1");
        add(&cluster, options, "web2");
        eventually("the new instance has a copy", || !names().is_empty());
        cluster.wait_for_jobs(HERE);
        assert_eq!(names(), ["web2"]);

        cluster.kill(SOURCE).unwrap();
        cluster.ok(HERE, "cardume standby promote -f --all");
        assert!(cluster.ok(HERE, "cardume service list").contains("www"));
        cluster.refused(HERE, "cardume backup target remove -f nas", 1, &["standby unfollow"]);
        cluster.ok(HERE, "cardume standby unfollow && cardume backup target remove -f nas");
    }
}
