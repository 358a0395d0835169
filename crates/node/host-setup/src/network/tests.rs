use std::fs;

use super::*;
use crate::testing::{User, file, machine};

const STANZA: &str = "allow-hotplug eno1\niface eno1 inet dhcp\n";
const NETWORK: &str = "[Match]\nName=en*\n\n[Network]\nDHCP=yes\n";

fn planned(machine: &Machine, options: &str) -> Result<Change, Error> {
    Ok(plan(machine, &User::default().runs(options, machine, None).unwrap().network)?.change.unwrap())
}

#[track_caller]
fn assert_left_alone(machine: &Machine, reason: &str) {
    match planned(machine, "--link eno2") {
        Err(Error::NotUnderstood(why)) if why.contains(reason) => {}
        other => panic!("'{reason}' is expected, not {other:?}, for {machine:?}"),
    }
}

fn with_networkd(path: &str, text: &str) -> Machine {
    let managed = networkd::Managed { file: file(path, text), has_drop_ins: false, iaid: Some(7) };
    Machine { networkd: Ok(networkd::Config { links: [("eno1".into(), managed)].into() }), ..machine("") }
}

#[test]
fn ifupdown_moves_the_stanzas_and_keeps_all_other_lines() {
    let old = "auto lo eno1 eno10\niface eno10 inet dhcp\niface eno2 inet manual\n# eno1\niface eno1 inet static\n\
               \taddress 10.0.0.5/24\n\t# note\n\tdns-search example.com\n\niface eno1 inet6 auto";
    let new = "auto lo eno10
iface eno10 inet dhcp
# eno1
# Written by 'cardume setup': the bridge for guests
auto br0
iface br0 inet static
\taddress 10.0.0.5/24
\t# note
\tdns-search example.com
    pre-up [ -e /sys/class/net/br0 ] || ip link add name br0 address 02:00:00:00:00:01 type bridge vlan_filtering 1
    pre-up ip link set dev eno1 mtu 1500 master br0 up
    pre-up bridge vlan add dev eno1 vid 7
    pre-up bridge vlan add dev eno1 vid 10-19

iface br0 inet6 auto
    post-down ip link delete dev br0

# Written by 'cardume setup': the direct link on eno2
auto eno2
iface eno2 inet static
    address 10.1.0.5/24
";
    assert_eq!(planned(&machine(old), "--link eno2 --vlans 7,10-19").unwrap().edits[0].new, new);
}

#[test]
fn ifupdown_waits_for_the_link_before_it_adds_a_static_ipv6_address() {
    let change = planned(&machine(&format!("{STANZA}iface eno1 inet6 static\n address fd00::5/64\n")), "").unwrap();
    let wait = "grep -qsx 1 /sys/class/net/eno1/carrier && break; sleep 1; done";
    assert!(change.edits[0].new.contains(&format!("{wait}\niface br0 inet6 static")), "{}", change.edits[0].new);
    let revert = format!("{:?}", change.revert.after);
    assert!(revert.split_once(wait).is_some_and(|(_, later)| later.contains("ifup")), "{revert}");
}

#[test]
fn ifupdown_leaves_alone_what_it_does_not_understand() {
    for (addition, reason) in [
        ("  up ip route add 10.9.0.0/16 via 10.0.0.2", "line 3"),
        ("hwaddress 02:00:00:00:00:02", "line 3"),
        ("dns-search a \\\n b", "line 3"),
        ("iface eno1:0 inet static", "line 3"),
        ("auto eno1.7", "line 3"),
        ("auto lo \\\n eno1", "line 3"),
        ("auto /en*=lan", "line 3"),
        ("mapping eth*", "line 3"),
        ("iface eno2 inet dhcp", "line 3"),
        ("iface br0 inet manual", "line 3"),
        ("iface eno1 inet6 static inherits base", "line 3"),
        ("iface br1 inet manual\n bridge_ports eno2", "line 4"),
        ("iface eno1 inet static", "exactly one"),
    ] {
        assert_left_alone(&machine(&format!("{STANZA}{addition}")), reason);
    }
    assert_left_alone(&machine("#iface eno1 inet dhcp"), "neither");
    assert_left_alone(&Machine { has_systemd: false, ..machine(STANZA) }, "systemd");
    let mut generated = machine("");
    generated.ifupdown.as_mut().unwrap().files.push(file("/etc/network/interfaces.d/50-cloud-init", STANZA));
    assert_left_alone(&generated, "generates");
}

#[test]
fn included_files_are_found_as_ifupdown_finds_them() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("d")).unwrap();
    for name in ["a", "b.cfg", ".hidden"] {
        fs::write(dir.path().join("d").join(name), name).unwrap();
    }
    let included = |line: &str| {
        fs::write(dir.path().join("main"), line).unwrap();
        let files = ifupdown::syntax::read_all(&dir.path().join("main")).ok()?;
        let mut texts = Vec::from_iter(files.into_iter().skip(1).map(|file| file.text));
        texts.sort();
        Some(texts.join(" "))
    };
    for (line, expected) in [
        ("source d/*", Some("a b.cfg")),
        ("source d/*.cfg absent/* absent", Some("b.cfg")),
        ("source-directory d", Some("a")),
        ("source */a", None),
        ("source d/[ab]", None),
        ("source main", None),
    ] {
        assert_eq!(included(line).as_deref(), expected, "{line}");
    }
}

#[test]
fn networkd_gets_only_new_files_and_the_bridge_keeps_the_dhcp_identity() {
    let machine = with_networkd("/etc/systemd/network/lan.network", NETWORK);
    let edits = planned(&machine, "--link eno2 --bond eno3 --bond-mode lacp").unwrap().edits;
    assert!(edits.iter().all(|edit| edit.old.is_none() && !edit.new.contains("en*") && !edit.new.contains("Primary")));
    for (name, part) in [
        ("br0.network", "DHCP=yes\n\n[DHCPv4]\nIAID=7"),
        ("bond0.netdev", "Mode=802.3ad"),
        ("bond0.network", "Bridge=br0"),
        ("eno1.network", "Bond=bond0"),
        ("eno3.network", "Bond=bond0"),
        ("eno2.network", "Address=10.1.0.5/24"),
    ] {
        let edit = edits.iter().find(|edit| edit.path.ends_with(format!("00-cardume-{name}"))).unwrap();
        assert!(edit.new.contains(part), "{edit}");
    }
}

#[test]
fn networkd_leaves_alone_what_it_does_not_understand() {
    let path = "/etc/systemd/network/lan.network";
    for addition in [
        "VLAN=v7",
        "[Match]\nName = *",
        "[Match]\nName=!lo",
        "[SR-IOV]",
        "DNS=a \\",
        "[Match]\nType=ether",
        "[Link]\nMACAddress=02:00:00:00:00:02",
    ] {
        assert_left_alone(&with_networkd(path, &format!("{NETWORK}{addition}")), addition.lines().last().unwrap());
    }
    assert_left_alone(&with_networkd("/run/systemd/network/10-netplan-eno1.network", NETWORK), "netplan");
    assert_left_alone(&with_networkd("/etc/systemd/network/00-a.network", NETWORK), "precedence");
    assert_left_alone(&Machine { ifupdown: machine(STANZA).ifupdown, ..with_networkd(path, NETWORK) }, "and systemd");
}

#[test]
fn a_new_bridge_has_to_filter_vlans() {
    let before = machine(STANZA);
    let (change, nic) = (planned(&before, "").unwrap(), &before.interfaces[0]);
    let check = |is_vlan_aware| {
        let after = [
            Interface { name: "br0".into(), kind: Kind::Bridge { is_vlan_aware }, ..nic.clone() },
            Interface { master: Some("br0".into()), ..nic.clone() },
        ];
        change.apply.expected.iter().try_for_each(|fact| fact.check(&after))
    };
    check(true).unwrap();
    assert!(check(false).unwrap_err().to_string().contains("br0 does not filter VLANs"));
}
