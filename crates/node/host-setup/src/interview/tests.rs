use super::*;
use crate::machine::Kind;
use crate::testing::{User, machine};

const OPTIONS: &str = "--link eno2 --servers node02=10.0.0.6 --witness witness=10.0.0.7 --user admin";

#[test]
fn typed_answers_equal_options_and_a_wrong_one_is_asked_again() {
    let lines = vec!["eno9", "eno2", "", "", "", "", " node02=10.0.0.6 ", "witness=10.0.0.7", ""];
    let mut user = User { lines, ..User::default() };
    let typed = user.runs("", &machine(""), None).unwrap();
    assert_eq!(user.prompts.len(), user.lines.len());
    assert!(user.prompts[1].starts_with("  'eno9' is not a free NIC (eno2, eno3)\nNIC"), "{:?}", user.prompts);
    assert_eq!(typed.new_nodes[0].link_address, "10.1.0.6/24".parse().ok());
    assert_eq!(typed.new_nodes[1].link_address, None);
    assert_eq!(format!("{typed:?}"), format!("{:?}", User::default().runs(OPTIONS, &machine(""), None).unwrap()));
}

#[test]
fn wrong_options_are_refused() {
    for (options, reason) in [
        ("--address 10.0.0.6", "has 10.0.0.5, and not"),
        ("--bridge br0;reboot", "not an interface name"),
        ("--vlans 1-5", "2 to 4094"),
        ("--vlans 9-5", "2 to 4094"),
        ("--link eno1", "not a free NIC"),
        ("--link eno2 --bond eno2", "not a free NIC"),
        ("--link eno2 --link-address 10.0.9.5/16", "overlaps 10.0.0.5/24"),
        ("--link eno2 --link-address 10.1.0.0/24", "not a host's address"),
        ("--link-address 10.1.0.5", "--link is needed"),
        ("--cluster NODE01", "a name of its own"),
        ("--cluster 10.0.0.20", "can't be a name"),
        ("--cluster other", "--master-ip is needed"),
        ("--master-ip 10.0.0.1", "in use"),
        ("--master-ip 10.0.1.20", "on the network of"),
        ("--servers node02", "like node02=10.0.0.6"),
        ("--servers $(id)=10.0.0.6", "can't be a name"),
        ("--servers a=10.0.0.20", "the address of cluster01"),
        ("--servers a=10.0.0.6 --witness A=10.0.0.7", "already the name"),
        ("--servers a=10.0.1.5 --link eno2", "+LINK_ADDRESS"),
        ("--witness a=10.0.0.7+10.1.0.7 --link eno2", "no direct link"),
        ("--join 10.0.0.6 --token t --master-netdev eno1", "its address on br0"),
        ("--join 10.0.0.6 --token t --link eno2", "expects no direct link"),
        ("--join 10.0.0.6 --token t --link none --link-address 10.1.0.5", "is to have 10.1.0.5"),
        ("--join 10.0.0.6 --token t --role witness --bond eno2", "a witness has no"),
    ] {
        let error = User::default().runs(options, &machine(""), None).unwrap_err();
        assert!(error.contains(reason), "{options}: {error}");
    }
}

#[test]
fn the_length_of_a_bare_link_address_is_found_or_asked() {
    let (options, mut machine) = (format!("{OPTIONS} --link-address 10.1.0.5"), machine(""));
    let address =
        |user: &mut User, machine: &_| user.runs(&options, machine, None).unwrap().network.link.unwrap().address;
    assert_eq!(address(&mut User::default(), &machine).prefix, 24);
    let lines = vec!["10.1.0.9/16", "10.1.0.5/16"];
    assert_eq!(address(&mut User { lines, ..User::default() }, &machine).to_string(), "10.1.0.5/16");
    machine.interfaces[1].addresses.push("10.1.0.5/28".parse().unwrap());
    assert_eq!(address(&mut User::default(), &machine).prefix, 28);
}

#[test]
fn the_default_link_avoids_the_machines_own_network() {
    let mut machine = machine("");
    machine.interfaces[0].addresses[0].prefix = 8;
    let answers = User::default().runs("--link eno2", &machine, None).unwrap();
    assert_eq!(answers.network.link.unwrap().address.to_string(), "172.31.254.5/24");
}

#[test]
fn a_second_run_finds_the_link_and_repeats_only_what_is_missing() {
    let mut machine = machine("# Written by 'cardume setup': the direct link on eno2\n");
    (machine.interfaces[0].name, machine.interfaces[0].kind) = ("br0".into(), Kind::Bridge { is_vlan_aware: true });
    machine.interfaces[1].addresses.push("10.1.0.5/24".parse().unwrap());
    let first = User::default().runs("", &machine, None).unwrap();
    assert_eq!(first.network.link.as_ref().unwrap().nic, "eno2");
    assert!(crate::network::plan(&machine, &first.network).unwrap().change.is_none());

    let node = |name: &str, host| Node {
        name: name.into(),
        address: Ipv4Addr::new(10, 0, 0, host),
        link_address: Some(Ipv4Addr::new(10, 1, 0, host)),
        role: Role::Server,
        is_offline: false,
    };
    let (cluster, nodes) = (first.new_cluster.unwrap(), vec![node("node01", 5), node("node02", 6)]);
    let member = Membership {
        cluster,
        bridge: None,
        master_netdev: Some("lan".into()),
        own: nodes[0].clone(),
        nodes,
        users: vec!["admin".into()],
    };
    let second = User::default().runs(OPTIONS, &machine, Some(&member)).unwrap();
    assert!(second.new_cluster.is_none() && second.new_user.is_none());
    assert_eq!(Vec::from_iter(second.new_nodes.iter().map(|peer| &peer.name)), ["witness"]);

    let refusal = |options, member| User::default().runs(options, &machine, Some(member)).unwrap_err().to_string();
    assert!(refusal("--witness node02=10.0.0.6", &member).contains("in another role"));
    let degraded = Membership { nodes: vec![Node { is_offline: true, ..node("node02", 6) }], ..member.clone() };
    assert!(refusal("--servers node02=10.0.0.6", &degraded).contains("is an offline member"));

    let interrupted = Membership { users: Vec::new(), ..member.clone() };
    let options = "--password-file file --servers node03=10.0.0.8 --vlans 7,9 --bond-mode lacp";
    let third = User::default().runs(options, &machine, Some(&interrupted)).unwrap();
    assert_eq!(third.new_user.as_deref(), Some("admin"));
    let passed = third.options_for(&third.new_nodes[0], &member);
    for (name, value) in [("--vlans", "7,9"), ("--bond-mode", "lacp"), ("--master-netdev", "lan")] {
        assert!(passed.contains(&(name, value.into())), "{passed:?}");
    }

    for options in
        ["--cluster other", "--master-ip 10.0.0.21", "--link none", "--bond eno3", "--join 10.0.0.9 --token t"]
    {
        assert!(User::default().runs(options, &machine, Some(&member)).is_err(), "{options}");
    }
}
