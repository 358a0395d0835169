//! Network changes and their reverts, with the real ifupdown and systemd-networkd.

use lab::{Link, LinkFault, Pty};

use super::{SLOW_TIMEOUT, converse, reboot, wait_for_ping};
use crate::support::*;

const NODE: &str = "node01";
const SETUP: &str = "cardume setup -f --master-ip 10.0.0.20 --user none";
const BOOT_UNIT: &str = "/etc/systemd/system/cardume-network-revert.service";

/// It has no reservations, so a client whose ID changes gets another address.
const DHCP_SERVER: &str = "dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file= --log-facility=- \
    --leasefile-ro --port=0 --no-ping --dhcp-sequential-ip --dhcp-range=10.0.0.5,10.0.0.9 --dhcp-option=3,10.0.0.1";

/// Prints the configuration files, the interfaces with their masters, the addresses and the routes.
const STATE: &str = "tail -n +1 /etc/hosts /etc/network/interfaces /etc/systemd/network/*; \
    ls -d /sys/class/net/*/ /sys/class/net/*/master; ip -4 -brief address | sort; ip route | sort";

struct Machine {
    cluster: Cluster,
    original: String,
}

impl Machine {
    /// Runs a script that configures the network.
    fn configured(cluster: Cluster, script: &str) -> Self {
        converse(&cluster, NODE, &format!("set -e; dpkg --install /lab/target/*.deb; {script}; sync"), &[]);
        cluster.wait_for_daemon(NODE).unwrap();
        wait_for_ping(&cluster, "client", "10.0.0.5");
        Self { original: cluster.ok(NODE, STATE), cluster }
    }

    /// Returns when the change waits for its confirmation.
    fn change(&self, options: &str) -> Pty {
        let mut terminal = self.cluster.at(NODE).command(format!("{SETUP} {options}").split(' ')).pty().unwrap();
        // An answer that is typed ahead must not count.
        terminal.write(b"y\n").unwrap();
        terminal.read_until("Keep it?", SLOW_TIMEOUT).unwrap();
        terminal
    }

    fn assert_reverts(&self, reason: &str) {
        let cluster = &self.cluster;
        eventually("the change is settled", || !cluster.run(NODE, &format!("test -e {BOOT_UNIT}")).status.success());
        wait_for_ping(cluster, "client", "10.0.0.5");
        assert_eq!(cluster.ok(NODE, STATE), self.original);
        cluster.fails("cardume setup --confirm", &["too late", reason]);
        println!("reverted: {reason}");
    }

    /// The session runs over the network that is changed. That goes silent, and then the SSH server hangs up.
    fn lose_the_ssh_session(&self) {
        let cluster = &self.cluster;
        cluster.ok(NODE, "dropbear -s -p 2222 -P /run/public-ssh.pid");
        let ssh = format!(
            "ssh -tt -F none -i /var/cache/cardume/node/key -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null \
             -p 2222 root@10.0.0.5 {SETUP} --link eno2 --revert-after 30"
        );
        let mut session = cluster.client().unwrap().command(ssh.split(' ')).pty().unwrap();
        session.read_until("Keep it?", SLOW_TIMEOUT).unwrap();
        cluster.cut(NODE, Link::Public, LinkFault::Both).unwrap();
        cluster.ok(NODE, "kill $(pgrep -P $(cat /run/public-ssh.pid))");
        eventually("the command has ended", || cluster.run(NODE, "pgrep -f '^cardume setup'").code() == 1);
        cluster.heal(NODE).unwrap();
        self.assert_reverts("not confirmed within 30 s");
    }

    fn revert_in_every_way(&self) {
        let cluster = &self.cluster;
        assert!(converse(cluster, NODE, &format!("{SETUP} --bond eno2 --dry-run"), &[]).contains("Bond eno1 and eno2"));
        assert_eq!(cluster.ok(NODE, STATE), self.original);

        // The lab's switch has no LACP.
        let (status, output) =
            self.change("--bond eno2 --bond-mode lacp --revert-after 5").finish(SLOW_TIMEOUT).unwrap();
        assert!(!status.success() && output.contains("was reverted"), "{output}");
        self.assert_reverts("not confirmed within 5 s");

        self.lose_the_ssh_session();

        let _terminal = self.change("--link eno2 --revert-after 3600");
        cluster.fails(SETUP, &["waits for its confirmation"]);
        cluster.ok(NODE, "systemctl kill --signal=KILL 'cardume-network-change-*'");
        self.assert_reverts("stopped before the confirmation");

        // As on a real machine, udev is to see the NICs before the files are restored.
        let late = "[Unit]\nAfter=systemd-udev-trigger.service\n[Service]\nExecStartPre=udevadm settle";
        cluster.ok(NODE, &format!("mkdir {BOOT_UNIT}.d && echo '{late}' >{BOOT_UNIT}.d/late.conf && sync"));
        let _terminal = self.change("--link eno2 --revert-after 3600");
        cluster.kill(NODE).unwrap();
        cluster.start(NODE).unwrap();
        cluster.wait_for_daemon(NODE).unwrap();
        self.assert_reverts("restarted before the confirmation");

        let _terminal = self.change("--bond eno2 --revert-after 3600");
        reboot(cluster, NODE);
        self.assert_reverts("before the confirmation");
    }

    /// Checks the bridge after a reboot, and that the same command finds nothing to do.
    fn assert_persists(&self, options: &str, uplink: &str) {
        let cluster = &self.cluster;
        reboot(cluster, NODE);
        wait_for_ping(cluster, "client", "10.0.0.5");
        cluster.wait_for_master(NODE);
        wait_for_ping(cluster, "client", "10.0.0.20");
        assert_eq!(cluster.ok(NODE, "cat /sys/class/net/br0/bridge/vlan_filtering"), "1\n");
        assert!(cluster.ok(NODE, &format!("bridge -compressvlans vlan show dev {uplink}")).contains("2-4094"));
        assert!(cluster.ok(NODE, "ip route").contains("default via 10.0.0.1 dev br0"));
        assert!(converse(cluster, NODE, &format!("{SETUP} {options}"), &[]).contains("nothing to change"));
    }

    fn keep_a_bond(&self) {
        let terminal = self.change("--bond eno2 -- --lease=30000");
        self.cluster.ok(NODE, "cardume setup --confirm");
        let (status, output) = terminal.finish(SLOW_TIMEOUT).unwrap();
        assert!(status.success(), "{output}");
        self.assert_persists("--bond eno2", "bond0");
    }
}

fn switch_to_networkd(settings: &str) -> String {
    format!(
        "ifdown eno1; : >/etc/network/interfaces
         printf '[Match]\\nName=eno1\\n[Network]\\n{settings}\\n' >/etc/systemd/network/lan.network
         systemctl unmask systemd-networkd; systemctl enable --now systemd-networkd"
    )
}

#[test]
fn ifupdown_reverts_all_but_a_confirmed_change() {
    let machine = Machine::configured(plain_machines(1, false), "true");
    machine.revert_in_every_way();
    machine.keep_a_bond();
}

#[test]
fn networkd_reverts_all_but_a_confirmed_change() {
    let script = switch_to_networkd("Address=10.0.0.5/24\nGateway=10.0.0.1");
    let machine = Machine::configured(plain_machines(1, false), &script);
    machine.revert_in_every_way();
    machine.keep_a_bond();
}

#[test]
fn an_address_from_dhcp_moves_to_the_bridge_and_back() {
    let ifupdown = "ifdown eno1; sed -i 's/static/dhcp/; /^ /d' /etc/network/interfaces; ifup eno1";
    for script in [ifupdown, &switch_to_networkd("DHCP=ipv4")] {
        let cluster = plain_machines(1, false);
        let _dhcp = cluster.client().unwrap().command(DHCP_SERVER.split_whitespace()).spawn().unwrap();
        lab::Nas::start(&cluster).unwrap();
        let machine = Machine::configured(cluster, script);
        let mut terminal = machine.change("--link eno2");
        terminal.write(b"n\n").unwrap();
        machine.assert_reverts("declined");
        let options = "--link eno2 --confirm-by 10.0.0.100:22 -- --lease=30000";
        assert!(converse(&machine.cluster, NODE, &format!("{SETUP} {options}"), &[]).contains("comes from DHCP"));
        machine.assert_persists(options, "eno1");
    }
}
