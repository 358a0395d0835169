//! What a project's default network and rule set allow its members' guests.

mod long {
    use crate::networks::long::{dhcp, expect, guest, pings};
    use crate::support::*;

    /// Returns how many pings have reached a guest. A forged one would get no reply even if it arrived.
    fn received(cluster: &Cluster, name: &str) -> u32 {
        let output = guest(
            cluster,
            name,
            r#"awk '/^Icmp:/ { if (at) print "count" "=" $at; else while ($++at != "InEchos"); }' /proc/net/snmp"#,
        );
        output.split_once("count=").and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok()).expect(&output)
    }

    #[test]
    fn a_members_guest_reaches_only_its_project_and_only_as_itself() {
        let cluster = &form(up(2, false), &["--lease=10000"]);
        let root = |line: &str| cluster.ok("node01", &format!("cardume {line}"));
        let template = "-n node01:node02 --net 0 --no-name-check --no-ip-check --no-start base";
        cluster.ok("node01", &format!("{ADD_MIRRORED} {template}"));
        root("instance modify -B template=yes base");
        for user in ["ana", "bob", "eve"] {
            root(&format!("user add --role none --no-password {user}"));
        }
        for (project, members) in [("red", "ana,bob"), ("blue", "eve")] {
            root(&format!("project add --members {members} --templates base {project}"));
            root(&format!("instance clone --project {project} --each-member --start base vm"));
        }
        let [ana, bob, eve] = ["vm-ana", "vm-bob", "vm-eve"].map(|name| {
            let address = root(&format!("instance list --no-headers -o nic.ip/0 {name}")).trim().to_owned();
            let told = dhcp(cluster, name);
            assert!(told.contains(&format!("{address}/22")), "{told}");
            address
        });
        let arrives = |name: &str, arguments: &str| {
            let before = received(cluster, name);
            pings(cluster, "vm-ana", arguments);
            received(cluster, name) > before
        };

        eventually("the guests of one project reach each other", || arrives("vm-bob", &bob));
        assert!(!arrives("vm-eve", &eve), "another project's guest");
        for address in ["10.0.0.5", "10.0.0.6", "10.0.0.100"] {
            assert!(!pings(cluster, "vm-ana", address), "{address} of the site");
        }

        // With a fixed neighbour, the forged packets leave even if no ARP request does.
        let mac = |name: &str| root(&format!("instance list --no-headers -o nic.mac/0 {name}")).trim().to_owned();
        let neighbour = format!("arp -s {bob} {}", mac("vm-bob"));
        let prepare =
            |line: String| expect(cluster, "vm-ana", &format!("{line} && {neighbour} && echo done$((1))"), "done1");
        for forged in ["10.224.3.99", &eve] {
            prepare(format!("ip address add {forged}/32 dev eth0"));
            assert!(!arrives("vm-bob", &format!("-I {forged} {bob}")), "from {forged}");
        }
        for (mac, is_own) in [("aa:00:00:12:34:56".to_owned(), false), (mac("vm-ana"), true)] {
            prepare(format!("ip link set eth0 address {mac}"));
            assert_eq!(arrives("vm-bob", &format!("-I {ana} {bob}")), is_own, "from {mac}");
        }
    }
}
