//! The grey faults: how each is caused and removed, and what the cluster has to say about it.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::super::{FIRST_GUEST, WAIT_TIMEOUT};
use super::{CREATE_BRIDGE, MOUNT_POOL, SERVERS, shell};
use crate::layout::CEPH;
use crate::probe::in_console;
use crate::wait::eventually;
use crate::{Ceph, DiskFault, DiskFaults, Lab, Link, LinkFault, Nas, other_node, set_clock_command};

/// An action, given the node of the first guest.
type Action = fn(&Lab, &str) -> anyhow::Result<()>;

pub(super) struct GreyFault {
    pub name: &'static str,
    pub inject: Action,
    pub remove: Action,
    /// The code of the problem, and words of its text. `NODE` stands for the node of the first guest.
    pub problem: (&'static str, &'static str),
    pub effect: Effect,
}

/// The most that a fault may cost the guests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// They answer while it lasts, and have both copies.
    None,
    /// The first guest answers while it lasts.
    OneCopy,
    /// The same, and the other server's guests migrate away and back during the injection.
    Evacuation,
    /// They answer again when it is removed.
    Outage,
    /// The first guest is restarted, by the fault or by its cure. That is an alert, but need be no lasting problem.
    Restart,
}

const SHARE: &str = "/srv/ganeti/file-storage";
const CA: &str = "/var/lib/cardume/identity/ca.crt";
const QEMU: &str = "/usr/bin/qemu-system-x86_64";

pub(super) const ALL: [GreyFault; 26] = [
    GreyFault {
        name: "the replication link drops large frames",
        inject: |lab, node| Ok(lab.cut(node, Link::Replication, LinkFault::Mtu(1499))?),
        remove: |lab, node| Ok(lab.heal(node)?),
        problem: ("link_failing", "secondary network drops large packets"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the replication link passes only TCP handshakes",
        inject: |lab, node| Ok(lab.cut(node, Link::Replication, LinkFault::Mtu(68))?),
        remove: |lab, node| Ok(lab.heal(node)?),
        problem: ("link_failing", "secondary network carries nothing"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the replica storage of both servers is full",
        inject: |lab, node| {
            // The workload may only overwrite, and even a new file may get blocks that the replicas have allocated.
            in_console(&lab.node(node)?, FIRST_GUEST, "rm -f /root/fill; sync; fstrim -v /", "trimmed", WAIT_TIMEOUT)?;
            in_guest(lab, node, "(sleep 2; seq 99999 >/root/fill; sync) &")?;
            set_disks(lab, &[node, other_node(node)], DiskFaults { full: true, ..DiskFaults::default() })
        },
        remove: |lab, node| set_disks(lab, &[node, other_node(node)], DiskFaults::default()),
        problem: ("single_copy", "its storage is full"),
        effect: Effect::Outage,
    },
    GreyFault {
        name: "a write to the other server's replicas takes 5 s",
        inject: |lab, node| {
            let write = Some(DiskFault::Slow(Duration::from_secs(5)));
            set_disks(lab, &[other_node(node)], DiskFaults { write, ..DiskFaults::default() })
        },
        remove: |lab, node| set_disks(lab, &[other_node(node)], DiskFaults::default()),
        problem: ("single_copy", "was too slow"),
        effect: Effect::OneCopy,
    },
    GreyFault {
        name: "a mount hangs",
        inject: |lab, node| {
            // A FUSE mount whose server never reads its requests.
            let mount = format!("mount -i -c -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 hung {SHARE}");
            shell(
                lab,
                node,
                &format!("exec 3<>/dev/fuse; {mount}; setsid sleep 3600 <&- >&- 2>&- & echo $! >/run/hung"),
            )?;
            let verify = lab
                .node("witness")?
                .command(["cardume", "cluster", "verify"])
                .timeout(Duration::from_secs(60))
                .output()?;
            ensure!(verify.stdout.contains(SHARE), "'verify' does not name the mount: {}", verify.stdout);
            Ok(())
        },
        remove: |lab, node| shell(lab, node, &format!("kill $(cat /run/hung); umount -l -c {SHARE}")),
        problem: ("mount_failing", "NODE cannot use /srv/ganeti/file-storage"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the backup target accepts connections, and answers none",
        inject: |lab, node| {
            Nas::signal(lab, "STOP")?;
            let backup = lab
                .node(node)?
                .command(["cardume", "backup", "run", "--target=nas", FIRST_GUEST])
                .timeout(WAIT_TIMEOUT)
                .output()?;
            ensure!(!backup.status.success(), "the backup has succeeded");
            Ok(())
        },
        remove: |lab, _| Ok(Nas::signal(lab, "CONT")?),
        problem: ("backup_failed", "cannot start SFTP"),
        effect: Effect::None,
    },
    GreyFault {
        name: "a directory of users does not answer",
        inject: add_silent_directory,
        remove: |lab, node| {
            shell(lab, "witness", "nft delete table ip site")?;
            shell(lab, node, "cardume directory remove -f school")
        },
        problem: ("directory_failing", "The directory 'school' can't be used"),
        effect: Effect::None,
    },
    GreyFault {
        name: "a pool is unmounted",
        inject: |lab, node| shell(lab, node, "umount -l /run/pool"),
        remove: |lab, node| shell(lab, node, MOUNT_POOL),
        problem: ("pool_unavailable", "NODE cannot use pool spare: /run/pool: no file system is mounted"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the other server returns without the pool of an instance that was created meanwhile",
        inject: create_during_maintenance,
        remove: await_second_copy,
        problem: ("pool_unavailable", "cannot use pool spare"),
        effect: Effect::Evacuation,
    },
    GreyFault {
        name: "the guests' bridge is deleted and created again",
        inject: |lab, node| shell(lab, node, "ip link del br7"),
        remove: |lab, node| shell(lab, node, CREATE_BRIDGE),
        problem: ("network_failing", "br7"),
        effect: Effect::Outage,
    },
    GreyFault {
        name: "the host's firewall drops bridged packets",
        inject: |lab, node| {
            let chain = "add chain ip site forward { type filter hook forward priority 0; policy drop; }";
            shell(
                lab,
                node,
                &format!("nft 'add table ip site; {chain}'; echo 1 >{}", network::sysctl::BRIDGE_FILTERING),
            )
        },
        remove: |lab, node| {
            shell(lab, node, &format!("nft delete table ip site; echo 0 >{}", network::sysctl::BRIDGE_FILTERING))
        },
        problem: ("firewall_dropping", "NODE drops forwarded packets in the table 'ip site'"),
        effect: Effect::Outage,
    },
    GreyFault {
        name: "the other server's firewall drops new connections for replication",
        inject: |lab, node| {
            let rule = "tcp dport 5082 tcp flags & (syn | ack) == syn drop";
            let chain = format!("chain input {{ type filter hook input priority 0; {rule}; }}");
            shell(lab, other_node(node), &format!("nft 'table ip site {{ {chain}; }}'"))
        },
        remove: |lab, node| shell(lab, other_node(node), "nft delete table ip site"),
        problem: ("port_blocked", "NODE cannot reach TCP port 5082"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the witness is given the master IP",
        inject: |lab, _| shell(lab, "witness", "ip address add 10.0.0.20/32 dev lo"),
        remove: |lab, _| shell(lab, "witness", "ip address del 10.0.0.20/32 dev lo"),
        problem: ("address_conflict", "10.0.0.20 is used twice: by the master"),
        effect: Effect::None,
    },
    GreyFault {
        name: "another program flushes the guests' firewall, and then nft fails",
        inject: flush_firewall,
        remove: |lab, node| {
            shell(lab, node, "umount -l /usr/sbin/nft")?;
            await_filtering(lab, node)?;
            shell(lab, node, "cardume firewall remove --force no-ping")
        },
        problem: ("network_failing", "these guests are disconnected: vm1"),
        effect: Effect::Outage,
    },
    GreyFault {
        name: "the guests' bridge loses its uplink",
        inject: |lab, node| shell(lab, node, "ip link set upper down"),
        remove: |lab, node| shell(lab, node, "ip link set upper up"),
        problem: ("bridge_failing", "br7 on NODE has no carrier on lower"),
        effect: Effect::Outage,
    },
    GreyFault {
        name: "the network sends the other server's frames back to it",
        inject: |lab, node| {
            let filter = "u32 match ether src $(cat /sys/class/net/br7/address) action mirred ingress mirror dev lower";
            shell(
                lab,
                other_node(node),
                &format!("tc qdisc add dev lower clsact; tc filter add dev lower egress {filter}"),
            )
        },
        remove: |lab, node| shell(lab, other_node(node), "tc qdisc del dev lower clsact"),
        problem: ("mac_conflict", "the MAC address of its bridge br7"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the witness' Raft store is moved away while it is open",
        inject: |lab, _| shell(lab, "witness", "cd /var/lib/cardume; mv raft/raft.redb ."),
        remove: |lab, _| shell(lab, "witness", "cd /var/lib/cardume; mv raft.redb raft"),
        problem: ("state_files_lost", "raft.redb is missing"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the other server's certificate is emptied",
        inject: |lab, node| shell(lab, other_node(node), &format!("cp {CA} /run/ca.crt; : >{CA}")),
        remove: |lab, node| shell(lab, other_node(node), &format!("cp /run/ca.crt {CA}; sync {CA}")),
        problem: ("state_files_lost", "ca.crt"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the guest's kernel panics",
        inject: |lab, node| in_guest(lab, node, "(sleep 3; echo c >/proc/sysrq-trigger) &"),
        remove: |_, _| Ok(()),
        problem: ("crash", "the guest panicked"),
        effect: Effect::Restart,
    },
    GreyFault {
        name: "the guest suspends itself to RAM",
        inject: |lab, node| in_guest(lab, node, "(sleep 3; echo mem >/sys/power/state) &"),
        remove: |lab, node| shell(lab, node, &format!("cardume instance startup {FIRST_GUEST}")),
        problem: ("guest_paused", "vm1 has gone to sleep on NODE"),
        effect: Effect::Outage,
    },
    GreyFault {
        name: "the guest's sockets are deleted, and its daemon restarts",
        inject: |lab, node| {
            let record = format!(r#"grep -l '"instance": "{FIRST_GUEST}"' /run/cardume/kvm/*/spec.json"#);
            shell(lab, node, &format!("record=$({record}); rm $(dirname $record)/*.sock"))?;
            lab.node(node)?.kill_daemon()?;
            Ok(SERVERS.iter().try_for_each(|server| lab.wait_for_master(server, WAIT_TIMEOUT).map(drop))?)
        },
        remove: |lab, node| shell(lab, node, &format!("cardume instance reboot {FIRST_GUEST}")),
        problem: ("guest_unmanaged", "NODE cannot examine or control it"),
        effect: Effect::Restart,
    },
    GreyFault {
        name: "the other server's QEMU is replaced by one that does not start",
        inject: |lab, node| shell(lab, other_node(node), &format!("mount --bind /bin/false {QEMU}")),
        remove: |lab, node| shell(lab, other_node(node), &format!("umount -l {QEMU}")),
        problem: ("start_failing", "QEMU exited with status 1"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the file system of the other server's logs has no inode left",
        inject: |lab, node| shell(lab, other_node(node), "mount -t tmpfs -o nr_inodes=1 full /var/log/cardume"),
        remove: |lab, node| shell(lab, other_node(node), "umount -l /var/log/cardume"),
        problem: ("logs_failing", "No space left on device"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the other server's replica is damaged",
        inject: damage_replica,
        remove: |_, _| Ok(()),
        problem: ("replicas_differ", "vm1"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the witness' clock is stepped by a day",
        inject: |lab, _| shell(lab, "witness", &set_clock_command(86_400)),
        remove: |lab, _| shell(lab, "witness", &set_clock_command(0)),
        problem: ("clock_skew", "The clock of witness"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the witness' links flap",
        inject: flap,
        remove: |_, _| Ok(()),
        problem: ("flapping", "witness_away of witness"),
        effect: Effect::None,
    },
];

/// The guests are mirrored, so they must not notice.
pub(super) const CEPH_UNPLUGGED: GreyFault = GreyFault {
    name: "Ceph is unplugged",
    inject: |lab, _| Ok(lab.cut(CEPH, Link::Public, LinkFault::Both)?),
    remove: |lab, _| Ok(lab.heal(CEPH)?),
    problem: ("pool_unavailable", Ceph::POOL),
    effect: Effect::None,
};

fn set_disks(lab: &Lab, nodes: &[&str], faults: DiskFaults) -> anyhow::Result<()> {
    Ok(nodes.iter().try_for_each(|node| lab.set_disk(node, DiskFaults { only_replicas: true, ..faults }))?)
}

fn in_guest(lab: &Lab, node: &str, line: &str) -> anyhow::Result<()> {
    in_console(&lab.node(node)?, FIRST_GUEST, &format!("({line})"), "&)", WAIT_TIMEOUT)?;
    Ok(())
}

/// Changes the last bytes, which the guest does not rewrite, and runs the comparison that is otherwise monthly.
fn damage_replica(lab: &Lab, node: &str) -> anyhow::Result<()> {
    let other = lab.node(other_node(node))?;
    let disk = crate::Api::of(&other)?.disks(&[FIRST_GUEST])?.pop().context("the guest has no disk")?;
    let ids =
        Vec::from_iter(disk.replicas.iter().filter_map(|replica| Some(replica.report.as_ref()?.replica.to_string())));
    let path = other.replicas()?.into_iter().find(|path| ids.iter().any(|id| path.to_string_lossy().contains(id)));
    let path = path.context("its replica was not found")?;
    // With the digests of an earlier comparison, the next one would repair this at once.
    File::create(path.with_extension("digests"))?;
    let file = File::options().write(true).open(path)?;
    // The disk ends at the last whole MiB, and the trailer follows.
    file.write_all_at(b"damage", (file.metadata()?.len() >> 20 << 20) - 6)?;
    file.sync_all()?;
    let verify = other.exec(["cardume", "disk", "verify", FIRST_GUEST])?;
    ensure!(!verify.status.success(), "the comparison has missed the damage");
    Ok(())
}

fn create_during_maintenance(lab: &Lab, node: &str) -> anyhow::Result<()> {
    let other = other_node(node);
    shell(lab, node, &format!("cardume node maintenance on {other}"))?;
    shell(lab, other, "umount -l /run/pool")?;
    shell(
        lab,
        node,
        "cardume instance add -t drbd --disk 0:size=4m,pool=spare --no-install --no-name-check --no-nics late",
    )?;
    shell(lab, node, &format!("cardume node maintenance off {other}"))?;
    eventually("status says why the instance has one copy", WAIT_TIMEOUT, || {
        std::thread::sleep(super::POLL_INTERVAL);
        let mut problems = super::status(lab)?.problems.into_iter();
        let problem = problems.find(|problem| problem.code == "single_copy" && problem.name == "late");
        ensure!(problem.as_ref().is_some_and(|problem| problem.text.contains("pool 'spare'")), "it has {problem:?}");
        Ok(())
    })?;
    Ok(())
}

fn await_second_copy(lab: &Lab, node: &str) -> anyhow::Result<()> {
    shell(lab, other_node(node), MOUNT_POOL)?;
    // If the injection has failed before the creation, there is nothing to wait for.
    lab.run_checked(node, "cardume instance info late")?;
    // Both the repeated attempt and the resync of a stopped instance are delayed.
    eventually("the instance has its second copy", 2 * WAIT_TIMEOUT, || {
        std::thread::sleep(super::POLL_INTERVAL);
        let disks = crate::Api::of(&lab.node(node)?)?.disks(&["late"])?;
        ensure!(disks.iter().all(|disk| disk.in_sync.len() == 2), "it has {disks:?}");
        Ok(())
    })?;
    shell(lab, node, "cardume instance remove -f late")
}

/// The witness stands in for a domain controller that hangs.
fn add_silent_directory(lab: &Lab, node: &str) -> anyhow::Result<()> {
    let chain = "chain input { type filter hook input priority 0; tcp dport 636 drop; }";
    shell(lab, "witness", &format!("nft 'table ip site {{ {chain}; }}'"))?;
    let server = format!("--kind ad --url ldaps://{} --account reader", lab.node("witness")?.address);
    shell(lab, node, &format!("echo password | cardume directory add --no-check {server} school"))
}

fn flush_firewall(lab: &Lab, node: &str) -> anyhow::Result<()> {
    let add = "cardume firewall add --incoming allow --rule 'out deny icmp'";
    shell(lab, node, &format!("{add} --instances {FIRST_GUEST} no-ping; nft flush ruleset"))?;
    await_filtering(lab, node)?;
    // The descriptor keeps the real program within reach.
    shell(lab, node, "exec 3</usr/sbin/nft; mount --bind /bin/false /usr/sbin/nft; /proc/self/fd/3 flush ruleset")
}

fn await_filtering(lab: &Lab, node: &str) -> anyhow::Result<()> {
    eventually("the rules are back", WAIT_TIMEOUT, || shell(lab, node, "nft list table bridge cardume_firewall"))?;
    let output = in_console(&lab.node(node)?, FIRST_GUEST, "ping -c 1 -W 2 10.0.0.100", "PING", WAIT_TIMEOUT)?;
    ensure!(output.contains("0 packets received"), "the guest is not filtered: {output}");
    Ok(())
}

fn flap(lab: &Lab, node: &str) -> anyhow::Result<()> {
    let wait_until_up = |is_up: bool| {
        eventually("the witness' state is recorded", WAIT_TIMEOUT, || {
            let state = lab.run_checked(node, "cardume node list --no-headers -o state witness")?;
            std::thread::sleep(super::POLL_INTERVAL);
            ensure!((state.trim() == "up") == is_up, "it is {state}");
            Ok(())
        })
    };
    for _ in 0..4 {
        lab.cut("witness", Link::Both, LinkFault::Both)?;
        wait_until_up(false)?;
        // This sleep is the fault's duration.
        std::thread::sleep(Duration::from_secs(3));
        lab.heal("witness")?;
        wait_until_up(true)?;
    }
    Ok(())
}
