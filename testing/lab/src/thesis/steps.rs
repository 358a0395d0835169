//! The chapter as data: what is printed, what is typed, and what differs.

/// A step of the chapter.
pub(super) struct Step {
    /// Section or figure.
    pub place: &'static str,
    pub about: &'static str,
    /// Where it happens.
    pub node: &'static str,
    /// The command as it is printed; empty: the text only tells of it.
    pub printed: &'static str,
    /// The command that is typed.
    pub typed: &'static str,
    /// What is wrong in the printed one, or another today.
    pub mended: &'static str,
    /// How long it took there, as far as it is told.
    pub there: &'static str,
    pub how: Typing,
}

/// What is done with the command.
pub(super) enum Typing {
    /// It has to succeed and to say these words.
    Command { says: &'static [&'static str] },
    /// A node is added: on it the line is typed that the command prints.
    Join { node: &'static str },
    /// Somebody logs in there and types a line, which has to be answered by this.
    Console { line: &'static str, says: &'static str },
    /// The node loses its power.
    PullPlug,
    /// It gets it back.
    SwitchOn,
}

const fn command(place: &'static str, about: &'static str, typed: &'static str, says: &'static [&'static str]) -> Step {
    Step { place, about, node: "node01", printed: typed, typed, mended: "", there: "", how: Typing::Command { says } }
}

/// A command that is not typed as it is printed.
const fn mended(step: Step, printed: &'static str, mended: &'static str) -> Step {
    Step { printed, mended, ..step }
}

pub(super) const CHAPTER: &[Step] = &[
    Step { printed: "", ..command("4", "a volume group on the first node", "vgcreate xenvg /dev/vdb", &[]) },
    Step {
        printed: "",
        node: "node02",
        ..command("4", "a volume group on the second node", "vgcreate xenvg /dev/vdb", &[])
    },
    mended(
        command(
            "5.1",
            "make the cluster",
            "gnt-cluster init -s 10.1.0.5 --vg-name=xenvg -D drbd:driver=kernel --lease=15000 --enabled-hypervisors=xen-pvm,xen-hvm \
             -H xen-pvm:kernel_path=/var/cache/cardume/guest/xen/vmlinux,initrd_path=/var/cache/cardume/guest/xen/initrd.img,root_path=/dev/xvda,cpu_mask=1,kernel_args='ro quiet mitigations=off' \
             cluster01",
            &[],
        ),
        "gnt-cluster init -H xen-pvm:kernel_patch=/boot/vmlinuz-2.8xenU, initrd_patch=/boot/initrd-2.8-XenU,blockdev_prefix=xvd,root_patch=/dev/xvda1 cluster01",
        "it is 'path', not 'patch'; no blank after the comma; a kernel of today; disks have no partitions; DRBD is asked for",
    ),
    command("5.1, figure 9", "look at its configuration", "gnt-cluster info", &["xen-pvm", "cluster01"]),
    Step {
        how: Typing::Join { node: "node02" },
        ..mended(
            command("5.1", "add the second node", "gnt-node add -s 10.1.0.6 --master-capable=yes node02", &[]),
            "gnt-node add --master-capable=yes node02",
            "with its address on the network for replication",
        )
    },
    Step { there: "3 s", ..command("5.1, figure 10", "check the cluster", "gnt-cluster verify", &["Verifying group"]) },
    Step {
        there: "about 90 s, disks in sync",
        ..mended(
            command(
                "5.2.1, figure 11",
                "make vm1",
                "gnt-instance add -t drbd --disk 0:size=1g -B memory=128 -o debootstrap+default --net 0:ip=10.0.0.10 -n node01:node02 vm1",
                &[],
            ),
            "gnt-instance add -t drbd --disk 0:size=10g -B memory=256 -o debootstrap+default -n node01:node02 vm2",
            "less memory and disk than in its table 1: an emulated node has 1400 MB",
        )
    },
    mended(
        command(
            "5.2.1, figure 11",
            "make vm2",
            "gnt-instance add -t drbd --disk 0:size=1g -B memory=128 -o debootstrap+default --net 0:ip=10.0.0.11 -n node01:node02 vm2",
            &[],
        ),
        "gnt-instance add -t drbd --disk 0:size=4g -B memory=128 -o debootstrap+default -n node01:node02 vm2",
        "a smaller disk, as above",
    ),
    mended(
        command(
            "5.2.1, figure 11",
            "make vm3, and do not start it",
            "gnt-instance add -t drbd --disk 0:size=1g -B memory=128 -o debootstrap+default --net 0:ip=10.0.0.12 --no-start -n node01:node02 vm3",
            &[],
        ),
        "gnt-instance add -t drbd -disk=0:size=10g -B memory=256 -o debootstrap+default -H xen-hvm:cdrom_image_patch=/srv/ganeti/isso/CentOS-6.3-86_64-minimal.iso -n node01:node02 vm3",
        "the option is '--disk 0:size='; and it is paravirtualised, without a CD, as the thesis' figures 13 and 14 list it",
    ),
    mended(
        command(
            "5.2.1, figure 12",
            "how far the disks are in sync",
            "cat /proc/drbd",
            &["cs:Connected", "UpToDate/UpToDate"],
        ),
        "watch cat /proc/drbd",
        "once: new disks are equal from the beginning",
    ),
    command("5.2.1, figure 13", "vm3 is not started yet", "gnt-instance list", &["ADMIN_down"]),
    command("5.2.1, figure 14", "start it", "gnt-instance startup vm3", &[]),
    command("5.2.1, figure 14", "all run", "gnt-instance list", &["running"]),
    Step {
        how: Typing::Console { line: "df\n", says: "/dev/" },
        ..command("5.2.1, figure 15", "look into vm1", "gnt-instance console vm1", &[])
    },
    Step {
        there: "13 s; 38 s and 4 lost pings as the thesis measured a move",
        ..mended(
            command("5.3, figure 17", "move vm2 to the other node", "gnt-instance migrate -f vm2", &[]),
            "gnt-instance migrate vm2",
            "-f: nobody is there to answer the question",
        )
    },
    command("5.3, figure 18", "vm2 is there", "gnt-instance list", &["node02"]),
    Step {
        there: "about four minutes",
        ..mended(
            command("5.4, figure 20", "move the others, too", "gnt-node failover -f node01", &[]),
            "gnt-node failover node01",
            "-f: nobody is there to answer the question",
        )
    },
    Step {
        node: "node02",
        ..mended(
            command("5.4, figure 21", "the other node leads from now on", "gnt-cluster master-failover", &[]),
            "gnt-cluster masterfailover",
            "with a hyphen, and on the node that is to lead",
        )
    },
    Step {
        node: "node02",
        printed: "",
        ..command("5.5, figure 23", "vm2 goes back", "gnt-instance migrate -f vm2", &[])
    },
    Step {
        node: "node02",
        how: Typing::PullPlug,
        ..command("5.5, figure 24", "the master dies with vm1 and vm3", "", &[])
    },
    mended(
        command(
            "5.5, figure 25",
            "the survivor takes the cluster over",
            "gnt-cluster master-failover --no-voting --yes-do-it --off=node02",
            &[],
        ),
        "masterfailover --no-voting",
        "a command of gnt-cluster, with a hyphen; and it wants to be told that the other one is off",
    ),
    command("5.5, figure 26", "what was on the dead node is down", "gnt-instance list", &["node02"]),
    mended(
        command("5.5, figure 27", "start it here", "gnt-node failover -f --ignore-consistency node02", &[]),
        "gnt-node failover --ignore-consistency node02",
        "-f: nobody is there to answer the question",
    ),
    command("5.5, figure 27", "all run again", "gnt-instance list", &["running"]),
    Step { node: "node02", how: Typing::SwitchOn, ..command("5.5, figure 28", "the dead node comes back", "", &[]) },
    command("5.5", "it hears how the cluster is now", "gnt-cluster redist-conf", &[]),
    Step {
        printed: "",
        ..command(
            "5.5",
            "it says what it has",
            "timeout 120 sh -c 'while gnt-node list | grep -qF \"?\"; do sleep 1; done'",
            &[],
        )
    },
    command("5.5", "both are there", "gnt-node list", &["node02"]),
    command("5.5", "who leads", "gnt-cluster getmaster", &["node01"]),
];
