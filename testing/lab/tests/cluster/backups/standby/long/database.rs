//! PostgreSQL under load loses its whole site, continues at the second, and moves back.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use lab::ft::{Database, Guest, Writers};
use serde_json::Value;

use crate::backups::standby::{FIRST, SECOND, copies, two_sites};
use crate::support::*;

const FIRST_SITE: [&str; 2] = [FIRST, "node02"];
const CLIENTS: usize = 4;
/// The commits to wait for on each connection.
const COMMITS: usize = 5;
/// The updates that the second site makes by itself before the first is lost.
const UPDATES: usize = 3;
/// How long copying Debian's disk may take beside an emulated guest.
const COPY_TIMEOUT: Duration = Duration::from_secs(900);

fn run_long(cluster: &Cluster, site: &str, line: &str) -> String {
    println!("{site}# {line}");
    let output = cluster.at(site).command(line.split(' ')).timeout(COPY_TIMEOUT).output().unwrap();
    assert!(output.status.success(), "{}{}", output.stdout, output.stderr);
    output.stdout
}

#[test]
fn postgresql_has_every_row_up_to_the_last_update_and_moves_back_without_loss() {
    let cluster = two_sites(false);
    let guest = Guest { lab: &cluster, name: "vm1", address: VM1 };
    println!("booting Debian");
    guest.create_from(test_image("debian12.qcow2").as_ref()).unwrap();
    run_long(&cluster, FIRST, "cardume backup run vm1");
    run_long(&cluster, SECOND, "cardume standby add vm1");

    // Every row reaches the copy by an update. Retention meanwhile removes the backups that it has held.
    let mut writers = Writers::start(&guest, CLIENTS).unwrap();
    cluster.ok(FIRST, "cardume backup schedule set --every 1m --keep-last 2 minutely vm1");
    let (mut held, mut counts) = (BTreeSet::new(), Vec::new());
    eventually_within(COPY_TIMEOUT, "the copy follows the schedule", || {
        counts.push((writers.wait(COMMITS).unwrap(), UNIX_EPOCH.elapsed().unwrap()));
        held.insert(copies(&cluster, SECOND).remove(0).backup);
        held.len() > UPDATES
    });
    writers.wait(COMMITS).unwrap();
    FIRST_SITE.iter().for_each(|node| cluster.kill_silently(node).unwrap());
    let at_first = writers.into_commits();

    let listed = copies(&cluster, SECOND)[0].time.unwrap();
    let promoted = run_long(&cluster, SECOND, "cardume standby promote -f --json vm1");
    let promoted = &serde_json::from_str::<Value>(&promoted).unwrap()["vm1"];
    // The nodes have the host's clock, so these commits were acknowledged before the instant that the copy claims.
    let instant = Duration::from_micros(promoted["time"].as_u64().unwrap());
    assert!(instant >= Duration::from_micros(listed.0), "{promoted}");
    let promised = &at_first[..counts.iter().rfind(|(_, counted)| *counted < instant).unwrap().0];
    Database::connect(&guest).unwrap().verify(promised).unwrap();
    println!("the second site has the {} commits up to its last update, of {}", promised.len(), at_first.len());

    FIRST_SITE.iter().for_each(|node| cluster.start(node).unwrap());
    for node in FIRST_SITE {
        cluster.wait_for_master(node);
    }
    cluster.ok(FIRST, "cardume instance shutdown --timeout=0 vm1");
    eventually("the first site alerts", || cluster.run(FIRST, "cardume status").stdout.contains("vm1 may run twice"));
    run_long(&cluster, SECOND, "cardume backup run vm1");
    let log = run_long(&cluster, FIRST, "cardume standby add -f vm1");

    // The clients write until the handover shuts their server down.
    let mut writers = Writers::start(&guest, CLIENTS).unwrap();
    writers.wait(COMMITS).unwrap();
    run_long(&cluster, SECOND, "cardume standby handover -f vm1");
    run_long(&cluster, FIRST, "cardume standby promote -f --planned vm1");
    let at_second = writers.into_commits();
    assert_eq!(cluster.nodes_with_vm("vm1").unwrap(), [FIRST]);
    Database::connect(&guest).unwrap().verify(&[promised, &at_second].concat()).unwrap();
    println!("the first site has those, and all {} commits of the second", at_second.len());

    // The rows that never reached the second site are in the backup that preserved the first site's disks.
    let preserved = log.split_whitespace().skip_while(|word| *word != "--id").nth(1).unwrap();
    run_long(&cluster, FIRST, &format!("cardume backup restore -f --shutdown-timeout=0 --id {preserved} vm1"));
    Database::connect(&guest).unwrap().verify(&at_first).unwrap();
}
