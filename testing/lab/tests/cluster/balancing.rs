//! Placement rules, start order and balancing.

use model::Timestamp;
use protocol::balance::{BalanceReport, Goal};

use crate::support::*;

fn nodes_of(cluster: &Cluster, names: &str) -> Vec<String> {
    let list = cluster.run("witness", &format!("gnt-instance list --no-headers -o pnode {names}")).stdout;
    list.split_whitespace().map(str::to_owned).collect()
}

pub fn plan(cluster: &Cluster, options: &str) -> BalanceReport {
    serde_json::from_str(&cluster.ok("witness", &format!("cardume balance --json {options}"))).unwrap()
}

fn breaks_a_rule(cluster: &Cluster) -> bool {
    cluster.run("witness", "cardume status --json").stdout.contains("rule_broken")
}

#[test]
fn creation_and_balancing_follow_a_rule() {
    let cluster = &formed(3, true);
    cluster.ok("node01", "cardume rule set --apart dns && cardume rule set --together shop");
    let add = format!("{ADD_FAKE} -t drbd -s 16m");
    cluster.ok("node01", &format!("for n in 1 2; do {add} --tags shop shop$n; done"));
    let shop = nodes_of(cluster, "shop1 shop2");
    assert_eq!(shop[0], shop[1]);

    let output =
        cluster.ok("node01", &format!("for n in 1 2 3; do {add} -n node01:node02 --tags dns dns$n; done 2>&1"));
    assert_eq!(output.matches("breaks the rule that keeps 'dns' apart").count(), 2, "{output}");
    assert!(breaks_a_rule(cluster));
    let for_rule = |options| plan(cluster, options).plan.moves.iter().filter(|it| it.goal == Goal::Rule).count();
    assert_eq!((for_rule(""), for_rule("--disk-moves")), (1, 2));
    assert_eq!(nodes_of(cluster, "dns1 dns2 dns3"), ["node01"; 3]);

    cluster.ok("witness", "cardume balance --disk-moves --apply");
    let mut nodes = nodes_of(cluster, "dns1 dns2 dns3");
    nodes.sort();
    assert_eq!(nodes, ["node01", "node02", "node03"]);
    assert!(!breaks_a_rule(cluster));
    assert_eq!(plan(cluster, "").plan.moves, []);
    cluster.fails("cardume balance --max-moves 101", &["balance-moves"]);
    cluster.ok("node01", "cardume balance --auto 1m");
    assert!(cluster.run("node01", "cardume status").stdout.contains("Automatic balancing checks every 60 s"));
}

mod long {
    use super::*;

    /// Waits until the cluster has started an instance later than `after`, and returns when.
    fn started(cluster: &Cluster, name: &str, after: Timestamp) -> Timestamp {
        let last = || {
            let why = cluster.run("witness", &format!("cardume why --json {name}")).stdout;
            let why: protocol::wire::Why = serde_json::from_str(&why).ok()?;
            why.events.iter().rfind(|it| matches!(it.record.what, model::HistoryEvent::Started { .. })).map(|it| it.at)
        };
        eventually("the instance is started", || last() > Some(after));
        last().unwrap()
    }

    #[test]
    fn guests_are_taken_over_in_order_and_return_by_themselves() {
        let cluster = &formed_for_failover(2, true);
        cluster.ok("node01", "cardume rule set --apart --after db --delay 8s web");
        cluster.ok("node01", &format!("{ADD_MIRRORED} -n node02:node01 --net 0:ip={VM1} --tags web vm1"));
        cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 -B ha_priority=1 --tags db db"));
        cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 16m -n node01 --tags web web2"));
        drop(cluster.probe(3));

        cluster.kill("node02").unwrap();
        let first = started(cluster, "db", Timestamp(0));
        let why = cluster.ok("witness", "cardume why vm1");
        assert!(why.contains("waits for db") && why.contains("breaks the rule that keeps 'web' apart"), "{why}");
        let second = started(cluster, "vm1", Timestamp(0));
        assert!(second.0 >= first.0 + 8_000_000 && breaks_a_rule(cluster));

        let probe = cluster.probe(3);
        cluster.ok("witness", "cardume balance --auto 2s");
        cluster.start("node02").unwrap();
        eventually("both are back", || nodes_of(cluster, "db vm1") == ["node02"; 2]);
        cluster.wait_for_jobs("witness");
        probe.wait(3, WAIT_TIMEOUT).unwrap();
        assert_eq!(probe.finish().violation(), None);
        assert_eq!(cluster.nodes_running("vm1"), ["node02"]);
        assert!(!breaks_a_rule(cluster));

        // A power failure. No takeover covers web2, whose disk is local.
        let all = ["witness", "node01", "node02"];
        all.iter().for_each(|node| cluster.kill(node).unwrap());
        all.iter().for_each(|node| cluster.start(node).unwrap());
        let [db, vm1, web2] = ["db", "vm1", "web2"].map(|name| started(cluster, name, second).0);
        assert!(vm1.min(web2) >= db + 8_000_000, "{db} {vm1} {web2}");
    }
}
