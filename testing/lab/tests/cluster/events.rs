//! The event log and the availability of instances, through the command line and the remote API.

use lab::Running;
use model::availability::Cause;
use protocol::availability::{OutageReport, Uptime};
use protocol::events::EventReport;

use crate::support::*;

const CURL: &str = "curl -sk --noproxy '*'";
const API: &str = "https://127.0.0.1:5080/2";

/// A command that follows the events, with its output in a file on its node.
struct Follower<'a> {
    cluster: &'a Cluster,
    node: &'a str,
    file: &'a str,
    process: Running,
}

impl<'a> Follower<'a> {
    fn start(cluster: &'a Cluster, node: &'a str, file: &'a str, line: &str) -> Self {
        let process = cluster.at(node).command(["sh", "-c", &format!("exec {line} >/run/{file}")]).spawn().unwrap();
        Self { cluster, node, file, process }
    }

    /// Waits for a text, and returns all events so far.
    #[track_caller]
    fn until(&self, text: &str) -> Vec<EventReport> {
        let read = || self.cluster.run(self.node, &format!("cat /run/{}", self.file)).stdout;
        eventually(&format!("{} has '{text}'", self.file), || read().contains(text));
        parse(&read())
    }
}

fn parse(text: &str) -> Vec<EventReport> {
    text.lines().filter_map(|line| serde_json::from_str(line.trim_start_matches("data: ")).ok()).collect()
}

/// Waits until vm1 runs and has had outages for exactly these causes, and returns the last.
#[track_caller]
fn last_outage(cluster: &Cluster, node: &str, causes: &[Cause]) -> Option<OutageReport> {
    let mut outages = Vec::new();
    eventually(&format!("vm1 runs after {causes:?}"), || {
        let output = cluster.run(node, "cardume instance uptime --outages --json vm1").stdout;
        let Ok([uptime]) = serde_json::from_str::<[Uptime; 1]>(&output) else { return false };
        outages = uptime.outages.unwrap();
        uptime.since.is_some() && uptime.down.is_none() && outages.len() >= causes.len()
    });
    assert_eq!(outages.iter().map(|it| it.cause).collect::<Vec<_>>(), causes, "{outages:#?}");
    outages.pop()
}

#[test]
fn events_and_outages_are_followed_through_the_death_of_the_master() {
    let cluster = formed_for_failover(2, true);
    let ok = |line: &str| cluster.ok("node02", line);
    ok("echo a-password | cardume user add alice --role read");
    let login = format!("{CURL} -N -H 'Authorization: Bearer {}'", ok("cardume token create alice web").trim());
    let command = Follower::start(&cluster, "witness", "command", "cardume events --follow --json --last 5000");
    let mut stream = Follower::start(&cluster, "node02", "stream", &format!("{login} {API}/events/stream"));
    assert_eq!(command.until("witness was added")[0].id.seq, 1);
    stream.until("event: status");
    cluster.at("witness").kill_daemon().unwrap();

    ok(&format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 vm1"));
    last_outage(&cluster, "node02", &[]);
    ok("cardume instance reboot vm1");
    last_outage(&cluster, "node02", &[Cause::Stop]);
    ok("cardume instance migrate -f vm1");
    let migration = || last_outage(&cluster, "node02", &[Cause::Stop, Cause::Migration]).unwrap();
    eventually("the source has reported its pause", || !migration().at_least);
    let migrated = migration().end;
    command.until("instance_migrated");
    cluster.wait_for_arming("witness").unwrap();
    cluster.wait_for_sync("witness");
    cluster.kill("node01").unwrap();
    let failure = last_outage(&cluster, "node02", &[Cause::Stop, Cause::Migration, Cause::NodeFailure]).unwrap();
    let decided = command.until("node_dead").iter().find(|it| it.kind == "node_dead").unwrap().at;
    // The last renewal can precede the end of the migration.
    assert!(failure.start.0 + 3_000_000 <= decided.0 || Some(failure.start) == migrated, "{failure:?}");
    let takeover = failure.takeover.unwrap();
    assert_eq!((takeover.ran_ms, takeover.answered_ms), (Some(failure.ms), None));
    let remote: Uptime = serde_json::from_str(&ok(&format!("{login} {API}/instances/vm1/uptime"))).unwrap();
    assert_eq!(remote.unplanned_ms, failure.ms);
    ok("cardume instance shutdown vm1");
    ok("cardume token create alice marker");

    let all = command.until("'marker'");
    assert!(all.iter().map(|it| it.id.seq).eq(1..=all.len() as u64), "{all:#?}");
    let changes = all.iter().filter_map(|it| it.kind.strip_prefix("instance_")).filter(|it| *it != "recovered");
    let wanted = ["created", "started", "stopped", "started", "migrated", "taken_over", "started", "stopped"];
    assert_eq!(changes.collect::<Vec<_>>(), wanted);
    let position = |kind| all.iter().rposition(|it| it.kind == kind).unwrap();
    let (created, stopped) = (position("instance_created"), position("instance_stopped"));
    let marker = format!("id: {}\n", all[stopped].id);
    let resume = format!("{login} -H 'Last-Event-ID: {}' {API}/events/stream?last=1", all[created].id);
    assert!(
        Follower::start(&cluster, "node02", "resumed", &resume).until(&marker).starts_with(&all[created + 1..=stopped])
    );
    stream.until(&marker);

    assert!(!ok(&format!("{login} {API}/events?last=500")).contains("alice"));
    for (path, code) in [("events/stream?after=7", 400), ("uptime?since=x", 400), ("instances/vm9/uptime", 404)] {
        assert!(ok(&format!("{login} {API}/{path}")).contains(&format!("\"code\":{code}")), "{path}");
    }
    assert!(ok(&format!("{CURL} {API}/events/stream")).contains("\"code\":401"));
    ok("cardume token revoke alice web");
    let mut streamed = stream.until("event: end\ndata: {\"code\":401");
    assert!(streamed.iter().all(|it| it.kind != "user_changed"));
    streamed.retain(|it| it.id.seq >= all[created].id.seq);
    assert!(streamed.starts_with(&all[created..=stopped]), "{streamed:#?}");
    eventually("the stream is closed", || stream.process.has_exited());
}

mod long {
    use lab::{Link, LinkFault, Part};
    use protocol::events::EventId;

    use super::*;

    #[test]
    fn each_outage_of_a_real_guest_has_its_cause() {
        let cluster = formed(2, true);
        let ok = |line: &str| cluster.ok("witness", line);
        ok("cardume ha set --exempt-after never");
        ok(&format!("{ADD_MIRRORED} -n node02:node01 --net 0:ip={VM1} vm1"));
        // Its connection attempts make the guest send frames.
        let _client = cluster.probe(1);
        let mut causes = Vec::new();
        let mut next = |cause| {
            causes.push(cause);
            last_outage(&cluster, "witness", &causes).unwrap()
        };

        ok("cardume instance migrate -f vm1");
        assert_eq!(next(Cause::Migration).to.as_deref(), Some("node01"));
        cluster.at("node01").kill_part(&Part::Guest("vm1".into())).unwrap();
        assert!(!next(Cause::Crash).at_least);
        cluster.wait_for_sync("witness");

        let expiries = crate::quorum::lease_expiries(&cluster, "node01");
        let others = ["witness", "node02"];
        others.iter().for_each(|node| cluster.cut(node, Link::Both, LinkFault::Both).unwrap());
        eventually("the lease has expired", || crate::quorum::lease_expiries(&cluster, "node01") > expiries);
        cluster.refused("node01", "cardume instance uptime", 11, &["No master"]);
        assert!(cluster.run("node01", "cardume events").stderr.contains("has no master"));
        // Not both at once: node02 could take the guest over.
        cluster.heal("witness").unwrap();
        next(Cause::LeaseLost);
        cluster.heal("node02").unwrap();
        cluster.wait_for_master("node02");

        // Until it has reconnected, node02 may count as in sync, and still be outdated by the guest's next write.
        eventually("the replicas have reconnected", || {
            let disks = cluster.disk_reports("witness").unwrap_or_default();
            let primary = disks.first().and_then(|disk| disk.replicas[0].report.as_ref());
            primary.is_some_and(|report| report.peers.iter().any(|peer| peer.connection == "Connected"))
        });
        cluster.wait_for_sync("witness");
        ok("cardume instance failover -f vm1");
        next(Cause::Failover);
        cluster.wait_for_arming("witness").unwrap();
        cluster.kill("node02").unwrap();
        next(Cause::NodeFailure);
        eventually("the guest has answered", || ok("cardume events").contains("The guest of vm1 answered on node01"));
        let takeover = last_outage(&cluster, "witness", &causes).unwrap().takeover.unwrap();
        assert!(takeover.ran_ms.is_some() && takeover.answered_ms > takeover.ran_ms, "{takeover:?}");
        println!("{}", ok("cardume events -n 200; cardume instance uptime; cardume instance uptime --outages"));
    }

    #[test]
    fn a_power_loss_of_the_whole_cluster_is_counted() {
        let cluster = formed(1, false);
        cluster.ok("node01", &format!("{ADD_FAKE} -t diskless -n node01 vm1"));
        let file = cluster.at("node01").state_dir().join("alive.json");
        eventually("the node has recorded that it is alive", || file.exists());
        cluster.kill("node01").unwrap();
        let alive: serde_json::Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        let until = alive["until"].as_u64().unwrap();
        eventually("it has missed a write", || std::time::UNIX_EPOCH.elapsed().unwrap().as_micros() > until.into());
        cluster.start("node01").unwrap();
        let failure = || last_outage(&cluster, "node01", &[Cause::NodeFailure]).unwrap();
        eventually("the outage begins with the missed write", || failure().start.0 == until);
    }

    #[test]
    fn a_node_on_a_slow_link_answers_once_it_has_the_event() {
        let cluster = form(up(3, false), &["--lease=30000"]);
        // The round trip is longer than a node waits for the leader's confirmation.
        cluster.cut("node02", Link::Both, LinkFault::Long(700)).unwrap();
        let newest = parse(&cluster.ok("node01", "cardume events --json --last 1"))[0].id;
        let next = EventId { seq: newest.seq + 1, ..newest };
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| cluster.ok("node02", &format!("cardume events --json --after {next}")));
            std::thread::sleep(std::time::Duration::from_secs(3));
            cluster.ok("node01", "cardume user add --role read --no-password ana");
            assert!(!reader.join().unwrap().contains("reset"));
        });
    }

    #[test]
    fn following_continues_through_a_forced_recovery() {
        let cluster = formed(2, false);
        let ok = |line: &str| cluster.ok("node02", line);
        let command = Follower::start(&cluster, "node02", "command", "cardume events --follow --json --last 5000");
        ok(&format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 vm1"));
        command.until("instance_started");
        cluster.cut("node02", Link::Both, LinkFault::Both).unwrap();
        cluster.ok("node01", "echo a-password | cardume user add alice --role read");
        let lost = parse(&cluster.ok("node01", "cardume events --json --last 1"))[0].id;
        cluster.kill("node01").unwrap();
        cluster.heal("node02").unwrap();
        cluster.refused("node02", &format!("cardume events --after {lost}"), 11, &["No master"]);

        ok("cardume cluster master-failover --no-voting --off=node01 --yes-do-it");
        let resumed = parse(&ok(&format!("cardume events --json --after {lost}")));
        assert_eq!([&resumed[0].kind, &resumed[1].kind], ["reset", "forced_recovery"]);
        ok("cardume instance failover -f --ignore-consistency vm1");
        let failure = last_outage(&cluster, "node02", &[Cause::NodeFailure]).unwrap();
        assert!(failure.at_least && failure.takeover.is_none(), "{failure:?}");
        ok(&format!("{ADD_FAKE} -t diskless --no-start -n node02 a && cardume instance rename --no-name-check a b"));
        command.until("a was renamed to b.");
        ok("cardume instance remove -f --ignore-failures vm1 && cardume node remove node01");
        let all = command.until("node01 was removed from the cluster");
        assert!(all.iter().map(|it| it.id.seq).eq(1..=all.len() as u64), "{all:#?}");
        assert!(["forced_recovery", "instance_removed"].iter().all(|kind| all.iter().any(|it| it.kind == *kind)));
    }
}
