//! Tests against the real kernel. Each test uses its own network namespaces, which disappear however it ends.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod dns;
mod firewall;
mod first_frame;
mod gateway_mac;
mod nat;
mod probes;
mod steer;

use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};

use network::attachment::Attachment;
use network::netns::NetNs;
use network::{Error, Netlink, address, arp, bridge, link, tap, veth};

/// Creates a namespace, or fails with a short message when not run as root.
fn namespace() -> NetNs {
    assert!(nix::unistd::Uid::effective().is_root(), "the tests of `network` need root (they make network namespaces)");
    NetNs::create().expect("a namespace")
}

/// Runs a test's body with a connection to a fresh namespace.
fn in_namespace<F, Fut>(body: F)
where
    F: FnOnce(Netlink) -> Fut + Send,
    Fut: Future<Output = Result<(), Error>>,
{
    namespace().configure(body).expect("no error");
}

#[test]
fn a_new_namespace_is_empty_and_separate_from_the_host() {
    let ours = namespace();
    let names = ours.configure(|net| async move { link::names(&net).await }).unwrap();
    assert_eq!(names, ["lo"]);
    let machine = std::fs::read_link("/proc/thread-self/ns/net").unwrap();
    let inside = ours.run(|| std::fs::read_link("/proc/thread-self/ns/net").unwrap()).unwrap();
    assert_ne!(machine, inside);
    assert_eq!(machine, std::fs::read_link("/proc/thread-self/ns/net").unwrap());
}

#[test]
fn bridge_is_made_once_and_holds_its_ports() {
    in_namespace(|net| async move {
        assert!(!bridge::exists(&net, "br0").await?);
        bridge::create(&net, "br0", Some([2, 0, 0, 0, 0, 5])).await?;
        bridge::create(&net, "br0", None).await?;
        assert!(bridge::exists(&net, "br0").await?);
        assert!(link::is_up(&net, "br0").await?);

        let other = NetNs::create()?;
        veth::create(&net, "p0", "up0", &other).await?;
        bridge::attach(&net, "br0", "p0").await?;
        bridge::attach(&net, "br0", "p0").await?;
        assert_eq!(bridge::ports(&net, "br0").await?, ["p0"]);
        bridge::detach(&net, "p0").await?;
        assert!(bridge::ports(&net, "br0").await?.is_empty());
        Ok(())
    });
}

#[test]
fn listings_are_complete_while_interfaces_come_and_go() {
    let ours = namespace();
    // So many that a listing takes several reads, between which the kernel notices the changes.
    let add = "for i in $(seq 100); do echo link add br$i type bridge; echo address add 10.0.$i.1/24 dev br$i; done";
    sh(&ours, "sh", &["-c", &format!("{add} | ip -batch -")]);
    let churn = "for i in $(seq 500); do echo link add v$i type bridge; done | ip -batch -";
    std::thread::scope(|scope| {
        let churning = &scope.spawn(|| sh(&ours, "sh", &["-c", churn]));
        let listed = ours.configure(|net| async move {
            while !churning.is_finished() {
                assert_eq!(link::names(&net).await?.iter().filter(|name| name.starts_with("br")).count(), 100);
                assert_eq!(address::list(&net, "br100").await?, [(Ipv4Addr::new(10, 0, 100, 1), 24)]);
            }
            Ok(())
        });
        listed.unwrap();
    });
}

#[test]
fn errors_name_the_interface_and_the_address() {
    in_namespace(|net| async move {
        let vip = Ipv4Addr::new(10, 0, 0, 20);
        let missing = address::add(&net, "br7", vip, 32).await.unwrap_err().to_string();
        assert!(missing.contains("br7"), "{missing}");
        let kind = bridge::exists(&net, "lo").await.unwrap_err().to_string();
        assert!(kind.contains("lo is not a bridge"), "{kind}");
        let prefix = address::add(&net, "lo", vip, 77).await.unwrap_err().to_string();
        assert!(prefix.contains("10.0.0.20") && prefix.contains("lo"), "{prefix}");
        let long = tap::create(&net, "a-name-that-is-too-long", &Attachment::bridged("br0"), "i").await.unwrap_err();
        assert!(matches!(long, Error::BadName(_)), "{long}");
        let bridge = tap::create(&net, "gnt0-0", &Attachment::bridged("br9"), "i").await.unwrap_err().to_string();
        assert!(bridge.contains("br9"), "{bridge}");
        assert!(tap::list(&net).await?.is_empty(), "a refused tap stays behind");
        Ok(())
    });
}

#[test]
fn adding_and_removing_an_address_are_idempotent() {
    in_namespace(|net| async move {
        bridge::create(&net, "br0", None).await?;
        let own = Ipv4Addr::new(10, 0, 0, 5);
        let vip = Ipv4Addr::new(10, 0, 0, 20);
        address::add(&net, "br0", own, 24).await?;
        for _ in 0..2 {
            address::add(&net, "br0", vip, 32).await?;
            assert!(address::has(&net, "br0", vip).await?);
        }
        assert_eq!(address::list(&net, "br0").await?, [(own, 24), (vip, 32)]);
        for _ in 0..2 {
            address::remove(&net, "br0", vip, 32).await?;
            assert!(!address::has(&net, "br0", vip).await?);
        }
        assert_eq!(address::list(&net, "br0").await?, [(own, 24)]);
        assert!(!address::has(&net, "lo", own).await?);
        Ok(())
    });
}

#[test]
fn the_removal_of_an_address_is_a_change_and_a_query_is_none() {
    in_namespace(|net| async move {
        bridge::create(&net, "br0", None).await?;
        let vip = Ipv4Addr::new(10, 0, 0, 20);
        address::add(&net, "br0", vip, 32).await?;
        let changes = address::Changes::from_now()?;
        assert!(address::has(&net, "br0", vip).await?);
        assert!(!changes.any());
        address::remove(&net, "br0", vip, 32).await?;
        assert!(changes.any());
        assert!(changes.any(), "checking must not consume the notification");
        Ok(())
    });
}

#[test]
fn tap_is_ready_for_qemu_and_outlives_its_descriptor() {
    in_namespace(|net| async move {
        bridge::create(&net, "br0", None).await?;
        let instance = "0f3e9c1a-7b52-4f7e-9d5c-2f1f5a0b8c11";
        let name = tap::name(instance, 0);
        let fd = tap::create(&net, &name, &Attachment::bridged("br0"), instance).await?;
        assert_eq!(bridge::ports(&net, "br0").await?, [name.as_str()]);
        assert!(link::is_up(&net, &name).await?);

        // The descriptor that QEMU will get refers to this device, and is close-on-exec.
        let fdinfo = std::fs::read_to_string(format!("/proc/thread-self/fdinfo/{}", fd.as_raw_fd()));
        assert!(fdinfo.unwrap().contains(&format!("iff:\t{name}")));
        let flags = nix::fcntl::fcntl(fd.as_fd(), nix::fcntl::FcntlArg::F_GETFD).unwrap();
        assert!(nix::fcntl::FdFlag::from_bits_retain(flags).contains(nix::fcntl::FdFlag::FD_CLOEXEC));

        // A tap that is already open is refused and left unchanged.
        assert!(tap::create(&net, &name, &Attachment::bridged("br0"), instance).await.is_err());
        let ours = tap::Tap { name: name.clone(), instance: Some(instance.to_owned()) };
        assert_eq!(tap::list(&net).await?, std::slice::from_ref(&ours));

        // After the daemon and QEMU exit, the tap remains, is listed for cleanup and can be reopened.
        drop(fd);
        assert_eq!(tap::list(&net).await?, [ours]);
        let again = tap::create(&net, &name, &Attachment::bridged("br0"), instance).await?;
        for _ in 0..2 {
            tap::delete(&net, &name).await?;
            assert!(tap::list(&net).await?.is_empty());
        }
        drop(again);
        Ok(())
    });
}

#[test]
fn a_routed_tap_gets_its_route_and_its_settings_again() {
    let node = namespace();
    let routed = &Attachment::Routed { address: Ipv4Addr::new(10, 8, 0, 2), table: network::attachment::MAIN_TABLE };
    let _tap = node.configure(|net| async move { tap::create(&net, "gnt1", routed, "guest").await }).unwrap();
    node.configure(|net| async move { routed.route(&net, "gnt1").await }).unwrap();
    let settings = "cd /proc/sys/net/ipv4/conf/gnt1";
    sh(&node, "sh", &["-ec", &format!("{settings}; echo 0 | tee forwarding proxy_arp; ip route flush dev gnt1")]);
    node.configure(|net| async move { routed.reconnect(&net, "gnt1").await }).unwrap();
    let found = sh(&node, "sh", &["-ec", &format!("{settings}; cat forwarding proxy_arp; ip route list dev gnt1")]);
    assert!(found.starts_with("1\n1\n10.8.0.2 "), "{found}");
}

#[test]
fn a_tap_gets_back_the_mtu_that_its_uplink_carries() {
    let (node, _peer) = pair();
    sh(&node, "sh", &["-ec", "ip link add br0 up type bridge; ip link set a0 master br0"]);
    let to = &Attachment::bridged("br0");
    let _tap = node.configure(|net| async move { tap::create(&net, "gnt1", to, "guest").await }).unwrap();
    for (uplink, expected) in [(9000, 1500), (1400, 1400), (1280, 1300)] {
        sh(&node, "sh", &["-ec", &format!("ip link set a0 mtu {uplink}; ip link set gnt1 mtu 1300")]);
        node.configure(|net| async move { tap::restore_mtus(&net).await }).unwrap();
        let shown = sh(&node, "ip", &["link", "show", "gnt1"]);
        assert!(shown.contains(&format!("mtu {expected} ")), "{shown}");
    }
}

#[test]
fn other_interfaces_with_the_prefix_are_not_listed_as_taps() {
    in_namespace(|net| async move {
        bridge::create(&net, "gntbr", None).await?;
        let other = NetNs::create()?;
        veth::create(&net, "gntveth", "up0", &other).await?;
        assert!(tap::list(&net).await?.is_empty());
        Ok(())
    });
}

#[test]
fn a_veth_pair_connects_two_namespaces_and_a_failed_one_leaves_nothing() {
    let (a, b) = (namespace(), namespace());
    a.configure(|net| {
        let b = &b;
        async move {
            veth::create(&net, "a0", "b0", b).await?;
            assert!(link::exists(&net, "a0").await?);
            assert!(!link::exists(&net, "b0").await?);
            // The name is taken in the peer namespace. The local end must not remain.
            assert!(veth::create(&net, "a1", "b0", b).await.is_err());
            assert!(!link::exists(&net, "a1").await?);
            Ok(())
        }
    })
    .unwrap();
    assert_eq!(b.configure(|net| async move { link::names(&net).await }).unwrap(), ["b0", "lo"]);
}

/// Returns two namespaces joined by a veth pair, with both ends up and the addresses 10.9.0.1 and 10.9.0.2.
fn pair() -> (NetNs, NetNs) {
    let (a, b) = (namespace(), namespace());
    for ns in [&a, &b] {
        // IPv6 would send frames as soon as the link is up.
        ns.run(|| std::fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1")).unwrap().unwrap();
    }
    a.configure(|net| {
        let b = &b;
        async move {
            veth::create(&net, "a0", "b0", b).await?;
            link::set_up(&net, "a0").await?;
            address::add(&net, "a0", Ipv4Addr::new(10, 9, 0, 1), 24).await
        }
    })
    .unwrap();
    b.configure(|net| async move {
        link::set_up(&net, "b0").await?;
        address::add(&net, "b0", Ipv4Addr::new(10, 9, 0, 2), 24).await
    })
    .unwrap();
    (a, b)
}

fn sh(ns: &NetNs, program: &str, args: &[&str]) -> String {
    let output = ns.run(|| std::process::Command::new(program).args(args).output().unwrap()).unwrap();
    assert!(output.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn announcement_corrects_a_peers_wrong_entry() {
    let (a, b) = pair();
    let vip = Ipv4Addr::new(10, 9, 0, 100);
    sh(&a, "ip", &["neigh", "add", "10.9.0.100", "lladdr", "02:00:00:00:00:99", "dev", "a0", "nud", "reachable"]);
    let show = sh(&b, "ip", &["-o", "link", "show", "b0"]);
    let mac = show.split("link/ether ").nth(1).unwrap().split(' ').next().unwrap();
    b.configure(|net| async move {
        address::add(&net, "b0", vip, 32).await?;
        arp::announce(&net, "b0", vip).await?.finished().await
    })
    .unwrap();
    let entry = sh(&a, "ip", &["neigh", "show", "10.9.0.100"]);
    assert!(entry.contains(mac), "{entry}");
}

#[test]
fn announcement_is_repeated_and_stops_when_it_is_cancelled() {
    let (a, b) = pair();
    let vip = Ipv4Addr::new(10, 9, 0, 100);
    let received = || -> u64 {
        let line = sh(&a, "ip", &["-s", "-o", "link", "show", "a0"]);
        let rx = line.split("RX:").nth(1).unwrap().split('\\').nth(1).unwrap().to_owned();
        rx.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    b.configure(|net| async move {
        let before = received();
        arp::announce(&net, "b0", vip).await?.finished().await?;
        assert_eq!(received() - before, u64::from(arp::REPEATS));

        let before = received();
        arp::announce(&net, "b0", vip).await?.cancel().await;
        let after = received();
        assert_eq!(after - before, 1, "the first frame is sent before `announce` returns");
        // A later announcement outlasts whatever the cancelled one would still send.
        arp::announce(&net, "b0", vip).await?.finished().await?;
        assert_eq!(received() - after, u64::from(arp::REPEATS), "a cancelled announcement continues");
        Ok(())
    })
    .unwrap();
}
