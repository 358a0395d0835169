//! The chapter as data: each command as printed, as run, and the reason for any difference.

/// A step of the chapter.
pub(super) struct Step {
    /// The section or figure.
    pub reference: &'static str,
    pub about: &'static str,
    /// The node on which the step runs.
    pub node: &'static str,
    /// The command as printed, or empty if the thesis only describes it.
    pub printed: &'static str,
    /// The command that is run.
    pub typed: &'static str,
    /// Why the command differs from the printed one.
    pub correction: &'static str,
    /// How long the step took in the thesis, if it says so.
    pub thesis_time: &'static str,
    pub action: Action,
}

/// How a step is executed.
pub(super) enum Action {
    /// Runs the command, which must succeed and print these words.
    Command { prints: &'static [&'static str] },
    /// Adds a node, and runs the printed join command on it.
    Join { node: &'static str },
    /// Logs in on a console and runs a line, which must print this text.
    Console { line: &'static str, prints: &'static str },
    /// Cuts the node's power.
    PowerOff,
    /// Powers the node on.
    PowerOn,
}

const fn command(
    reference: &'static str,
    about: &'static str,
    typed: &'static str,
    prints: &'static [&'static str],
) -> Step {
    let action = Action::Command { prints };
    Step { reference, about, node: "node01", printed: typed, typed, correction: "", thesis_time: "", action }
}

/// Marks a step whose command differs from the printed one.
const fn corrected(step: Step, printed: &'static str, correction: &'static str) -> Step {
    Step { printed, correction, ..step }
}

pub(super) const CHAPTER: &[Step] = &[
    Step { printed: "", ..command("4", "a volume group on the first node", "vgcreate xenvg /dev/vdb", &[]) },
    Step {
        printed: "",
        node: "node02",
        ..command("4", "a volume group on the second node", "vgcreate xenvg /dev/vdb", &[])
    },
    corrected(
        command(
            "5.1",
            "initialize the cluster",
            "gnt-cluster init -s 10.1.0.5 --vg-name=xenvg -D drbd:driver=kernel --lease=15000 --enabled-hypervisors=xen-pvm,xen-hvm \
             -H xen-pvm:kernel_path=/var/cache/cardume/guest/xen/vmlinux,initrd_path=/var/cache/cardume/guest/xen/initrd.img,root_path=/dev/xvda,cpu_mask=1,kernel_args='ro quiet mitigations=off' \
             cluster01",
            &[],
        ),
        "gnt-cluster init -H xen-pvm:kernel_patch=/boot/vmlinuz-2.8xenU, initrd_patch=/boot/initrd-2.8-XenU,blockdev_prefix=xvd,root_patch=/dev/xvda1 cluster01",
        "'path', not 'patch'; no space after the comma; a current kernel; disks have no partitions; kernel DRBD is \
         selected",
    ),
    command("5.1, figure 9", "show its configuration", "gnt-cluster info", &["xen-pvm", "cluster01"]),
    Step {
        action: Action::Join { node: "node02" },
        ..corrected(
            command("5.1", "add the second node", "gnt-node add -s 10.1.0.6 --master-capable=yes node02", &[]),
            "gnt-node add --master-capable=yes node02",
            "with its address on the replication network",
        )
    },
    Step {
        thesis_time: "3 s",
        ..command("5.1, figure 10", "verify the cluster", "gnt-cluster verify", &["Verifying group"])
    },
    Step {
        thesis_time: "about 90 s, disks in sync",
        ..corrected(
            command(
                "5.2.1, figure 11",
                "create vm1",
                "gnt-instance add -t drbd --disk 0:size=1g -B memory=128 -o debootstrap+default --net 0:ip=10.0.0.10 -n node01:node02 vm1",
                &[],
            ),
            "gnt-instance add -t drbd --disk 0:size=10g -B memory=256 -o debootstrap+default -n node01:node02 vm2",
            "less memory and disk than in its table 1: an emulated node has 1400 MB",
        )
    },
    corrected(
        command(
            "5.2.1, figure 11",
            "create vm2",
            "gnt-instance add -t drbd --disk 0:size=1g -B memory=128 -o debootstrap+default --net 0:ip=10.0.0.11 -n node01:node02 vm2",
            &[],
        ),
        "gnt-instance add -t drbd --disk 0:size=4g -B memory=128 -o debootstrap+default -n node01:node02 vm2",
        "a smaller disk, as above",
    ),
    corrected(
        command(
            "5.2.1, figure 11",
            "create vm3 without starting it",
            "gnt-instance add -t drbd --disk 0:size=1g -B memory=128 -o debootstrap+default --net 0:ip=10.0.0.12 --no-start -n node01:node02 vm3",
            &[],
        ),
        "gnt-instance add -t drbd -disk=0:size=10g -B memory=256 -o debootstrap+default -H xen-hvm:cdrom_image_patch=/srv/ganeti/isso/CentOS-6.3-86_64-minimal.iso -n node01:node02 vm3",
        "the option is '--disk 0:size='; the guest is paravirtualised and has no CD, as in the thesis' figures 13 and \
         14",
    ),
    corrected(
        command(
            "5.2.1, figure 12",
            "show the sync state of the disks",
            "cat /proc/drbd",
            &["cs:Connected", "UpToDate/UpToDate"],
        ),
        "watch cat /proc/drbd",
        "only once: new disks are in sync from the start",
    ),
    command("5.2.1, figure 13", "vm3 is not started yet", "gnt-instance list", &["ADMIN_down"]),
    command("5.2.1, figure 14", "start it", "gnt-instance startup vm3", &[]),
    command("5.2.1, figure 14", "all are running", "gnt-instance list", &["running"]),
    Step {
        action: Action::Console { line: "df\n", prints: "/dev/" },
        ..command("5.2.1, figure 15", "open the console of vm1", "gnt-instance console vm1", &[])
    },
    Step {
        thesis_time: "13 s; 38 s and 4 lost pings in its timed migration",
        ..corrected(
            command("5.3, figure 17", "migrate vm2 to the other node", "gnt-instance migrate -f vm2", &[]),
            "gnt-instance migrate vm2",
            "-f skips the confirmation prompt",
        )
    },
    command("5.3, figure 18", "vm2 runs on node02", "gnt-instance list", &["node02"]),
    Step {
        thesis_time: "about four minutes",
        ..corrected(
            command("5.4, figure 20", "fail over the other instances", "gnt-node failover -f node01", &[]),
            "gnt-node failover node01",
            "-f skips the confirmation prompt",
        )
    },
    Step {
        node: "node02",
        ..corrected(
            command("5.4, figure 21", "make the other node the master", "gnt-cluster master-failover", &[]),
            "gnt-cluster masterfailover",
            "with a hyphen, and run on the new master",
        )
    },
    Step {
        node: "node02",
        printed: "",
        ..command("5.5, figure 23", "migrate vm2 back", "gnt-instance migrate -f vm2", &[])
    },
    Step {
        node: "node02",
        action: Action::PowerOff,
        ..command("5.5, figure 24", "the master fails with vm1 and vm3", "", &[])
    },
    corrected(
        command(
            "5.5, figure 25",
            "the survivor becomes the master",
            "gnt-cluster master-failover --no-voting --yes-do-it --off=node02",
            &[],
        ),
        "masterfailover --no-voting",
        "a subcommand of gnt-cluster, with a hyphen; it requires confirmation that the other node is off",
    ),
    command("5.5, figure 26", "the failed node's instances are down", "gnt-instance list", &["node02"]),
    corrected(
        command("5.5, figure 27", "fail them over", "gnt-node failover -f --ignore-consistency node02", &[]),
        "gnt-node failover --ignore-consistency node02",
        "-f skips the confirmation prompt",
    ),
    command("5.5, figure 27", "all are running again", "gnt-instance list", &["running"]),
    Step { node: "node02", action: Action::PowerOn, ..command("5.5, figure 28", "the failed node returns", "", &[]) },
    command("5.5", "it receives the current configuration", "gnt-cluster redist-conf", &[]),
    Step {
        printed: "",
        ..command(
            "5.5",
            "it reports its resources",
            "timeout 120 sh -c 'while gnt-node list | grep -qF \"?\"; do sleep 1; done'",
            &[],
        )
    },
    command("5.5", "both nodes are listed", "gnt-node list", &["node02"]),
    command("5.5", "show the master", "gnt-cluster getmaster", &["node01"]),
];
