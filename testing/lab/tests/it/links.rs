//! Link faults are injected and cleared, and peers observe them.

use std::io::{BufRead, BufReader};
use std::time::Duration;

use lab::{Link, LinkFault, Node};

use crate::support::*;

fn reaches(from: &Node, to: &str) -> bool {
    from.exec(["ping", "-c1", "-W1", to]).unwrap().status.success()
}

/// Polls until a ping succeeds. A peer whose ARP request failed during the cut retries only after a second.
fn assert_reaches(from: &Node, to: &str) {
    eventually(&format!("{} reaches {to}", from.name), || reaches(from, to));
}

#[test]
fn a_cut_is_seen_from_the_client_and_healed() {
    let lab = up(config());
    let (client, other) = (lab.client().unwrap(), lab.node("node02").unwrap());
    assert_reaches(&client, "node01");

    lab.cut("node01", Link::Both, LinkFault::Both).unwrap();
    assert!(!reaches(&client, "node01"));
    assert!(!reaches(&other, "10.1.0.5"));
    assert_reaches(&client, "node02");
    let carrier = lab.node("node01").unwrap().exec(["cat", "/sys/class/net/up0/carrier"]).unwrap().stdout;
    assert_eq!(carrier.trim(), "0", "an unplugged link has a carrier");
    lab.heal("node01").unwrap();
    assert_reaches(&client, "node01");
    assert_reaches(&other, "10.1.0.5");

    lab.cut("node01", Link::Public, LinkFault::Both).unwrap();
    assert!(!reaches(&client, "node01"));
    assert_reaches(&other, "10.1.0.5");
    lab.heal("node01").unwrap();

    lab.cut("node01", Link::Replication, LinkFault::Both).unwrap();
    assert_reaches(&client, "node01");
    assert!(!reaches(&other, "10.1.0.5"));
    // A link fault persists across a restart of the node.
    lab.kill("node01").unwrap();
    lab.start("node01").unwrap();
    assert_reaches(&client, "node01");
    assert!(!reaches(&other, "10.1.0.5"));
    lab.heal("node01").unwrap();
    assert_reaches(&other, "10.1.0.5");
}

/// Returns the shortest round-trip time of three pings, in milliseconds.
fn round_trip(from: &Node, to: &str) -> f64 {
    let pings = from.exec(["ping", "-c3", "-i0.2", "-W2", to]).unwrap().stdout;
    let least = pings.split("= ").nth(1).and_then(|figures| figures.split('/').next());
    least.and_then(|least| least.parse().ok()).unwrap_or_else(|| panic!("{pings}"))
}

#[test]
fn a_delayed_link_delays_every_frame_and_loses_none() {
    let lab = up(config());
    let client = lab.client().unwrap();
    lab.cut("node01", Link::Public, LinkFault::Long(40)).unwrap();
    assert_reaches(&client, "node01");
    assert!(round_trip(&client, "node01") >= 80.0);
    // A bulk stream, whose segments the kernel coalesces.
    let receiver =
        lab.node("node01").unwrap().command(["socat", "-u", "TCP-LISTEN:7000", "EXEC:md5sum"]).spawn().unwrap();
    let send = "head -c 3000000 /dev/zero | tr '\\0' x | socat -u STDIN TCP:node01:7000,retry=50,interval=0.1";
    assert!(client.exec(["sh", "-c", send]).unwrap().status.success());
    assert!(receiver.finish(Duration::from_secs(60)).unwrap().stdout.starts_with("8e32e22642bddc89698e25a4e9bf528b"));

    // The delay persists across a restart, and is gone once the link is healed.
    lab.kill("node01").unwrap();
    lab.start("node01").unwrap();
    assert_reaches(&client, "node01");
    assert!(round_trip(&client, "node01") >= 80.0);
    lab.heal("node01").unwrap();
    assert_reaches(&client, "node01");
    eventually("the delay is gone", || round_trip(&client, "node01") < 40.0);
}

#[test]
fn one_direction_is_cut_alone() {
    let lab = up(config());
    let (client, node) = (lab.client().unwrap(), lab.node("node01").unwrap());
    // Use static neighbour entries, because ARP needs both directions.
    for (of, its, from, device) in [(&client, "eth0", &node, "br0"), (&node, "br0", &client, "eth0")] {
        let mac = of.exec(["cat", &format!("/sys/class/net/{its}/address")]).unwrap().stdout;
        let address = of.address.to_string();
        let neighbour = ["ip", "neigh", "replace", &address, "lladdr", mac.trim(), "dev", device];
        assert!(from.exec(neighbour).unwrap().status.success());
    }
    let mut listeners = Vec::new();
    for receiver in [&client, &node] {
        let mut running = receiver.command(["socat", "-u", "UDP-RECV:7000", "STDOUT"]).spawn().unwrap();
        let lines = BufReader::new(running.take_stdout().unwrap()).lines();
        eventually("the listener listens", || {
            receiver.exec(["cat", "/proc/net/udp"]).unwrap().stdout.contains(":1B58 ")
        });
        listeners.push((running, lines));
    }
    let send_datagram = |from: &Node, to: &Node, what: &str| {
        let to = format!("UDP-SENDTO:{}:7000", to.address);
        let sent = from.command(["socat", "-u", "STDIN", &to]).input(format!("{what}\n")).output().unwrap();
        assert!(sent.status.success(), "{sent:?}");
    };
    for (cut, client_receives, node_receives) in [(LinkFault::Out, false, true), (LinkFault::In, true, false)] {
        lab.cut("node01", Link::Both, cut).unwrap();
        assert!(!reaches(&client, "node01"));
        send_datagram(&node, &client, "while cut");
        send_datagram(&client, &node, "while cut");
        lab.heal("node01").unwrap();
        send_datagram(&node, &client, "healed");
        send_datagram(&client, &node, "healed");
        for (listener, receiver) in listeners.iter_mut().zip([client_receives, node_receives]) {
            let mut next = || listener.1.next().unwrap().unwrap();
            if receiver {
                assert_eq!(next(), "while cut", "{cut:?}");
            }
            assert_eq!(next(), "healed", "{cut:?}");
        }
    }
}

#[test]
fn a_link_can_drop_frames_or_be_rate_limited() {
    let lab = up(config());
    let client = lab.client().unwrap();
    assert_reaches(&client, "node01");
    // Returns the number of replies and the longest round-trip time in milliseconds.
    let ping = |options: &str| {
        let output = client.exec(words(&format!("ping -n -W1 {options} node01"))).unwrap().stdout;
        let times =
            output.lines().filter_map(|line| line.split_once("time=")?.1.split(' ').next()?.parse::<f64>().ok());
        let times: Vec<f64> = times.collect();
        (times.len(), times.into_iter().fold(0.0, f64::max))
    };
    // A burst of 60 KB takes 0.2 s on a rate-limited link, whose bucket holds only a few frames.
    let burst = "-c 40 -l 40 -s 1400";
    lab.cut("node01", Link::Public, LinkFault::Loses(50)).unwrap();
    let (answers, _) = ping("-c 200 -i 0.002");
    assert!((10..100).contains(&answers), "{answers} of 200 when a half is lost each way");
    lab.cut("node01", Link::Public, LinkFault::Narrow).unwrap();
    let (answers, longest) = ping(burst);
    assert!(answers == 40 && longest > 100.0, "{answers} of 40, {longest} ms");
    lab.heal("node01").unwrap();
    assert_reaches(&client, "node01");
    let (answers, longest) = ping(burst);
    assert!(answers == 40 && longest < 100.0, "{answers} of 40, {longest} ms");
}
