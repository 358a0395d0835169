//! `backup files`. Each command that reaches the disks boots an appliance, so those are few and in the long tier.

use super::*;

/// Adds the target, and a stopped `vm1` with disks of these sizes. Links them as `/tmp/0`, `/tmp/1` and so on.
fn prepare(cluster: &Cluster, sizes: &[&str]) {
    add_target(cluster, &format!("{SHARED}/repository"));
    let disks: String = sizes.iter().enumerate().map(|(index, size)| format!("--disk {index}:size={size} ")).collect();
    cluster.ok("node01", &format!("{ADD_FAKE} -t file -n node01 --no-start {disks} vm1"));
    cluster.ok("node01", "for disk in /srv/ganeti/file-storage/vm1/*.disk?; do ln -s $disk /tmp/${disk##*.disk}; done");
}

#[test]
fn wrong_requests_are_refused_before_anything_is_started_or_written() {
    let cluster = formed(2, true);
    prepare(&cluster, &["16m"]);
    cluster.fails("cardume backup files --output /tmp/new/out vm1", &["has no backup of instance 'vm1'"]);
    cluster.fails("cardume backup files --output /tmp vm1 /etc/0", &["/tmp/0 exists"]);
    cluster.refused("node01", "cardume backup files vm1 /etc/..", 2, &["'..'"]);
    cluster.refused("witness", "cardume backup files vm1", 1, &["on a server"]);
    cluster.ok("node01", "test ! -e /tmp/new && test ! -e /run/cardume/backup");
}

mod long {
    use super::*;

    /// A Linux on LVM that loses its power. The files `late` are only in the journals.
    const CRASHED_GUEST: &str = r#"
        add /tmp/0 format:raw
        add /tmp/1 format:raw
        run
        part-init /dev/sda gpt
        part-add /dev/sda p 2048 34815
        part-add /dev/sda p 34816 67583
        part-add /dev/sda p 67584 -2048
        pvcreate /dev/sda3
        pvcreate /dev/sdb
        vgcreate my-vg "/dev/sda3 /dev/sdb"
        lvcreate root my-vg 32
        lvcreate srv my-vg 304
        lvcreate locked my-vg 4
        mkfs vfat /dev/sda1
        mkfs ntfs /dev/sda2
        mkfs ext4 /dev/my-vg/root
        mkfs xfs /dev/my-vg/srv
        mount /dev/my-vg/root /
        debug sh "cd /sysroot && mkdir bin etc fat ntfs xfs locked lost odd"
        mount-options utf8 /dev/sda1 /fat
        mount /dev/sda2 /ntfs
        mount /dev/my-vg/srv /xfs
        write /etc/fstab "/dev/mapper/my--vg-root / ext4 defaults 0 1\n/dev/my-vg/srv /xfs xfs defaults 0 2\n"
        write-append /etc/fstab "/dev/vda1 /fat vfat defaults 0 2\n/dev/vda2 /ntfs ntfs defaults 0 2\n"
        write-append /etc/fstab "/dev/my-vg/locked /locked ext4 defaults 0 2\nLABEL=gone /lost ext4 defaults 0 2\n"
        upload /tmp/data "/etc/ação 1"
        upload /tmp/data "/fat/ação 1"
        upload /tmp/data "/ntfs/ação 1"
        upload /tmp/data "/xfs/ação 1"
        write "/odd/\x1b[2J\n\xff" escape
        write /odd/setuid program
        chmod 06777 /odd/setuid
        ln /odd/setuid /odd/hard
        ln-s /etc/fstab /odd/inside
        ln-s ../../xfs/late /odd/outside
        mknod-c 0666 1 3 /odd/null
        touch /odd/huge
        truncate-size /odd/huge 100G
        sync
        debug sh "cd /sysroot && echo journal | tee etc/late xfs/late && sync etc/late xfs/late"
        set-autosync false
    "#;

    /// Returns the report of a command that must have this exit code.
    #[track_caller]
    fn files(cluster: &Cluster, arguments: &str, code: i32) -> Value {
        let output = cluster.run("node01", &format!("cardume backup files --json {arguments}"));
        assert_eq!(output.code(), code, "{}{}", output.stdout, output.stderr);
        assert_eq!(leftovers(cluster), "");
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{}", output.stderr))
    }

    fn column<'a>(list: &'a Value, key: &str) -> Vec<&'a str> {
        list.as_array().unwrap().iter().map(|item| item[key].as_str().unwrap()).collect()
    }

    fn leftovers(cluster: &Cluster) -> String {
        let processes = "pgrep -a -u 64779; pgrep -af '^cardume backup-worker'";
        cluster.ok("node01", &format!("{processes}; ls /run/cardume/backup; find /tmp -uid 64779 -o -name '.cardume*'"))
    }

    #[test]
    fn ext4_xfs_ntfs_and_fat_of_a_crashed_guest_are_read_as_it_mounts_them() {
        let cluster = formed(1, false);
        prepare(&cluster, &["128m", "288m"]);
        cluster.ok("node01", "head -c 2500001 /dev/urandom >/tmp/data");
        let guestfish = cluster.at("node01").command(["guestfish"]).env("LIBGUESTFS_BACKEND_SETTINGS", "force_tcg");
        let made = guestfish.env("TMPDIR", "/tmp").input(CRASHED_GUEST).output().unwrap();
        assert!(made.stdout.contains("journal"), "{}", made.stderr);
        // The root volume begins 1 MiB into the third partition. debugfs replays no journal.
        let on_disk = cluster.ok("node01", &format!("debugfs -R 'ls /etc' '/tmp/0?offset={}'", 34 << 20));
        assert!(on_disk.contains("fstab") && !on_disk.contains("late"), "{on_disk}");
        cluster.ok("node01", "cardume backup run vm1");

        let report = files(&cluster, "--output /tmp/out vm1", 1);
        assert_eq!(column(&report["failed"]["first"], "path"), ["/locked", "/lost", "/odd/huge"], "{report:#}");
        assert_eq!(column(&report["skipped"]["first"], "path"), ["/odd/null", "/odd/outside"]);
        let in_output = |line: &str| cluster.ok("node01", &format!("cd /tmp/out/vm1 && {line}"));
        for directory in ["etc", "fat", "ntfs", "xfs"] {
            in_output(&format!("cmp /tmp/data '{directory}/ação 1'"));
        }
        assert_eq!(in_output("cat etc/late xfs/late odd/*2J* odd/hard"), "journal\njournal\nescapeprogram");
        assert_eq!(in_output("cmp odd/inside etc/fstab && find . ! -type l -perm /7022 -o -name huge"), "");

        let listing = cluster.ok("node01", "cardume backup files --filesystem my--vg-root vm1 /odd");
        for expected in [r"\x1b[2J\x0a\xff", "outside -> ../../xfs/late", "6777", "107374182400"] {
            assert!(listing.contains(expected), "{listing}");
        }
        // A link in the path is resolved in the guest.
        assert_eq!(files(&cluster, "--output /tmp/out vm1 /odd/outside", 0)["output"], "/tmp/out/outside");
        assert_eq!(in_output("cat ../outside"), "journal\n");
    }

    #[test]
    fn disks_without_an_os_are_read_and_their_damage_is_never_a_success() {
        let cluster = formed(1, false);
        prepare(&cluster, &["64m", "16m", "16m"]);
        let run = |line: &str| cluster.ok("node01", &format!("cd /tmp && {line}"));
        run("mkdir tree && head -c 12M /dev/urandom >tree/large && mkfs.ext4 -q -b 4096 -d tree 0");
        run("echo old >note && mkfs.vfat 1 && mcopy -i 1 note :: && cardume backup run vm1");
        let first = history(&cluster, "node01").remove(0).id;
        run("touch between && head -c 64K /dev/urandom | dd of=2 conv=notrunc");
        run("echo new >note && mcopy -o -i 1 note :: && cardume backup run vm1");
        let damage_largest_pack = |condition: &str| {
            let largest = format!("find {SHARED}/repository/data -type f {condition} -printf '%s %p\\n' | sort -rn");
            run(&format!("set -- $({largest}) && echo damage | dd of=$2 bs=1 seek=$(($1 / 2)) conv=notrunc"));
        };

        // The start of the third disk is lost, and libguestfs finds nothing wrong.
        damage_largest_pack("-newer between");
        let report = files(&cluster, "vm1", 1);
        assert_eq!(column(&report["entries"], "name"), ["sda", "sdb"]);
        assert!(column(&report["failed"]["first"], "reason")[0].contains("cardume backup verify"));

        assert_eq!(files(&cluster, &format!("--id {} --output /tmp/intact vm1", &first[..8]), 0)["backup"], *first);
        assert_eq!(run("cmp tree/large intact/vm1/sda/large && cat intact/vm1/sdb/note"), "old\n");

        damage_largest_pack("");
        let report = files(&cluster, &format!("--id {first} --output /tmp/damaged vm1"), 1);
        assert_eq!(column(&report["failed"]["first"], "path"), ["/sda/large", "/"]);
        assert_eq!(run("find damaged -type f"), "damaged/vm1/sdb/note\n");
    }

    #[test]
    fn the_appliance_is_confined_and_nothing_outlasts_ctrl_c_or_the_daemon() {
        let cluster = formed(1, false);
        prepare(&cluster, &["16m"]);
        cluster.ok("node01", "mkfs.vfat /tmp/0 && cardume backup run vm1");
        for (signal, subcommand, code) in [("INT", "backup files", 130), ("KILL", "daemon", 1)] {
            let command = cluster
                .at("node01")
                .command("env --default-signal cardume backup files --output /tmp/out vm1".split(' '))
                .spawn();
            let find_qemu = || cluster.run("node01", "pgrep -u 64779 -f -- '-kernel '").stdout;
            eventually("the appliance runs", || !find_qemu().is_empty());
            let qemu = find_qemu();
            // Stopped, it can neither finish first nor clean up.
            let of_qemu = |line: &str| cluster.ok("node01", &format!("cd /proc/{} && {line}", qemu.trim()));
            of_qemu(&format!("kill -STOP {qemu}"));
            let status = of_qemu("cat status");
            assert!(status.contains("NoNewPrivs:\t1") && status.contains("CapEff:\t0000000000000000"), "{status}");
            assert_ne!(of_qemu("readlink ns/net"), of_qemu("readlink /proc/self/ns/net"));
            assert_eq!(of_qemu("ls root/run"), "");

            cluster.ok("node01", &format!("kill -{signal} $(pgrep -f '^[^ ]*cardume {subcommand}')"));
            assert_eq!(command.unwrap().finish(WAIT_TIMEOUT).unwrap().code(), code);
            cluster.ok("node01", "test ! -e /tmp/out");
            // A killed daemon leaves a dead socket, until the next command.
            let expected = if code == 1 { "files-0\n" } else { "" };
            eventually("nothing is left", || leftovers(&cluster) == expected);
        }
    }
}
