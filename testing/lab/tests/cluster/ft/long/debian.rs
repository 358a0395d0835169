//! A protected Debian, with PostgreSQL and the guest agent.

use std::time::{Duration, Instant, UNIX_EPOCH};

use lab::ft::{Database, Guest, Writers};

use crate::ft::{formed_for_ft, vm1};
use crate::support::*;

const CLIENTS: usize = 8;
/// The commits to wait for on each connection, around a fault.
const COMMITS: usize = 5;

const CLOCK_TEST_DURATION: Duration = Duration::from_secs(600);
const CLOCK_SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
const CLOCK_MARGIN: Duration = Duration::from_secs(1);
/// How many samples and log lines a failure shows.
const SHOWN_LINES: usize = 40;

/// Boots and protects the guest. Returns an idle connection and the writing ones.
fn start(guest: &Guest<'_>) -> (Database, Writers) {
    println!("booting Debian");
    let database = guest.create_from(test_image("debian12.qcow2").as_ref()).unwrap();
    eventually("the agent answers", || guest.field("guest_agent").unwrap() == "running");
    let writers = Writers::start(guest, CLIENTS).unwrap();
    println!("protecting it");
    guest.set_ft(true).unwrap();
    (database, writers)
}

#[test]
fn postgresql_keeps_its_connections_and_every_commit_through_five_power_failures() {
    let cluster = formed_for_ft();
    let guest = vm1(&cluster);
    let (_, mut writers) = start(&guest);
    for round in 1..=5 {
        let (commits, primary) = (writers.wait(COMMITS).unwrap(), guest.primary().unwrap());
        println!("{round}/5: {primary} fails after {commits} commits");
        let fault = Moment::now();
        cluster.kill_silently(&primary).unwrap();
        guest.wait_for_resume(fault).unwrap();
        writers.wait(COMMITS).unwrap();
        writers.verify().unwrap();
        cluster.start(&primary).unwrap();
        guest.wait_for_state("protected").unwrap();
        cluster.wait_for_arming("witness").unwrap();
    }
    drop(writers);
    cluster.stop_and_compare("witness", "vm1");
}

/// Returns by how much the guest's clock is certainly wrong: it was read between the query and the reply.
/// Adds a line to `samples`.
fn clock_error(database: &mut Database, samples: &mut Vec<String>) -> Duration {
    let sent = UNIX_EPOCH.elapsed().unwrap();
    let micros = database.query("SELECT (extract(epoch FROM clock_timestamp()) * 1e6)::bigint").unwrap()[0];
    let (clock, received) = (Duration::from_micros(micros), UNIX_EPOCH.elapsed().unwrap());
    let (lag, lead) = (sent.saturating_sub(clock), clock.saturating_sub(received));
    let (minute, second) = (sent.as_secs() / 60 % 60, sent.as_secs_f64() % 60.0);
    let round_trip = received.saturating_sub(sent);
    samples.push(format!(":{minute:02}:{second:06.3} lag={lag:.2?} lead={lead:.2?} round_trip={round_trip:.2?}"));
    lag.max(lead)
}

fn clock_diagnosis(cluster: &Cluster, primary: &str, samples: &[String]) -> String {
    let last = |lines: &[String]| lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n");
    let log = cluster.daemon_log(primary);
    let lines = log.lines().filter(|line| line.contains("guest's clock") || line.contains("guest agent"));
    format!(
        "{}\nthe log of {primary}, if RUST_LOG=info,openraft=off,hypervisor::qemu=debug:\n{}\n{}",
        last(samples),
        last(&Vec::from_iter(lines.map(str::to_owned))),
        cluster.ok(primary, "cardume instance info vm1"),
    )
}

#[test]
fn the_clock_of_a_guest_with_an_agent_stays_within_a_second_for_ten_minutes() {
    let cluster = formed_for_ft();
    let guest = vm1(&cluster);
    let (mut database, mut writers) = start(&guest);
    let (primary, mut samples) = (guest.primary().unwrap(), Vec::new());
    eventually("the clock is set after the first copy", || clock_error(&mut database, &mut samples) < CLOCK_MARGIN);
    let (began, mut worst) = (Instant::now(), Duration::ZERO);
    while began.elapsed() < CLOCK_TEST_DURATION {
        let error = clock_error(&mut database, &mut samples);
        if error > worst {
            worst = error;
            println!("after {:.0?} the clock is wrong by {error:.0?}", began.elapsed());
        }
        assert!(error < CLOCK_MARGIN, "wrong by {error:.2?}:\n{}", clock_diagnosis(&cluster, &primary, &samples));
        assert_eq!(guest.field("ft_state").unwrap(), "protected");
        std::thread::sleep(CLOCK_SAMPLE_INTERVAL);
    }
    println!("{} commits meanwhile", writers.wait(COMMITS).unwrap());
}
