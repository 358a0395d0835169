//! Drives that Cardume formats and mounts, and shares as backup targets.
//!
//! The kernel of a namespace node may lack md, NFS and SMB. There a bind mount stands for a share, and the module
//! `emulated` has the real ones.

use lab::Drive;
use serde_json::Value;

use crate::status::{wait_for_end, wait_for_problem};
use crate::support::*;

const POOL: &str = "/srv/cardume/hdd";
const ADD: &str = "cardume instance add -H fake --no-install --no-name-check --no-nics --no-start";
const ADD_TARGET: &str = "cardume backup target add --key-file /run/key";
const NAS: &str = "/srv/ganeti/shared-file-storage/nas";

pub fn plugged(cluster: &Cluster, node: &str, serial: &str, size: &str) -> Drive {
    let drive = Drive::new(cluster, serial, size).unwrap();
    drive.plug(cluster, node).unwrap();
    drive
}

/// Returns what `drive list` says of a drive of node01.
fn listed(cluster: &Cluster, name: &str) -> Value {
    let servers: Value = serde_json::from_str(&cluster.ok("node01", "cardume drive list --json node01")).unwrap();
    let mut drives = servers[0]["drives"].as_array().unwrap().iter();
    drives.find(|drive| drive["serial"] == name || drive["device"] == name).unwrap().clone()
}

fn format_for_backups(cluster: &Cluster, drives: &str) -> String {
    let report = cluster.ok("node01", &format!("cardume drive format --json --backup node01 {drives}"));
    serde_json::from_str::<Value>(&report).unwrap()["jobs"][0]["result"]["uuid"].as_str().unwrap().to_owned()
}

fn back_up_and_verify(cluster: &Cluster, target: &str) {
    cluster
        .ok("node01", &format!("cardume backup run --target {target} vm1 && cardume backup verify --target {target}"));
}

/// Gives a node a `mount.cifs` that checks the password, and hangs while the file `hung` exists.
pub fn with_smb_stand_in(cluster: &Cluster, node: &str) {
    let script = format!(
        r#"mkdir -p {NAS}; echo 'se,cret' >/run/password
        mountpoint -q /usr/local/sbin || mount -t tmpfs tmpfs /usr/local/sbin
        echo '#!/bin/sh
            while [ -e {NAS}/hung ]; do touch {NAS}/waiting; sleep 0.2; done
            [ "$(cat)" = se,cret ] || {{ echo "mount error(13): Permission denied" >&2; exit 32; }}
            exec mount --bind {NAS} "$2"' >/usr/local/sbin/mount.cifs
        chmod +x /usr/local/sbin/mount.cifs"#
    );
    cluster.ok(node, &script);
}

#[test]
fn drives_become_a_pool_and_a_backup_disk_and_a_share_becomes_a_target() {
    let cluster = &formed(1, false);
    let ok = |line: &str| cluster.ok("node01", line);
    assert_eq!(ok("cardume drive list").lines().count(), 1, "the node sees drives of the host");
    plugged(cluster, "node01", "NEW", "2G");
    let used = plugged(cluster, "node01", "USED", "1G");
    ok(&format!("mkfs.ext4 -q -L Photos {} 16M && echo key >/run/key", used.device));

    ok("cardume drive format --pool hdd node01 NEW");
    ok(&format!("{ADD} -t file -n node01 --disk 0:size=4m,pool=hdd vm1"));
    cluster.fails("cardume drive format --backup --erase NEW node01 NEW", &["is in use: mounted"]);
    ok(&format!("umount --lazy {POOL}"));
    eventually("the pool is mounted again", || cluster.run("node01", &format!("mountpoint {POOL}")).status.success());

    cluster.fails("cardume drive format --backup node01 USED", &["holds ext4 'Photos'", "--erase"]);
    let uuid = format_for_backups(cluster, "USED --erase USED");
    ok(&format!("{ADD_TARGET} --node node01 disk UUID={uuid}"));
    assert!(listed(cluster, "USED")["used_by"].is_string());

    with_smb_stand_in(cluster, "node01");
    let add_share = |password: &str| format!("{ADD_TARGET} --smb-password-file {password} nas smb://ana@nas/backups");
    cluster.fails(&add_share("/run/key"), &["refused the user or the password"]);
    ok(&add_share("/run/password"));
    back_up_and_verify(cluster, "nas");
    ok(&format!("test -e {NAS}/cardume/config && test ! -e /tmp/cardume"));

    let file = ok("cardume config export | tee /run/cluster.toml");
    assert!(file.contains("drives") && file.contains("smb") && !file.contains("se,cret"), "{file}");
    ok("cardume config diff /run/cluster.toml");
}

mod long {
    use super::*;

    #[test]
    fn a_pools_drive_is_mounted_after_a_power_failure_and_replaced_after_its_own() {
        let cluster = &formed(2, true);
        let ok = |line: &str| cluster.ok("node01", line);
        plugged(cluster, "node01", "A", "100G");
        let second = plugged(cluster, "node02", "B", "2G");
        ok("cardume drive format --pool hdd node01 A && cardume drive format --pool hdd node02 B");
        ok(&format!("{ADD} -t drbd -n node01:node02 --disk 0:size=4m,pool=hdd vm1"));
        let disk = "$(cardume instance activate-disks vm1 | sed 's/.*://')";
        ok(&format!("yes mine | head -c 4M | dd of={disk} bs=1M conv=notrunc,fsync"));
        let assert_same = || {
            cluster.wait_for_sync("node01");
            cluster.ok("node02", &format!("test $(head -c 4M {POOL}/*/replicas/*/*.data | grep -c mine) = 838861"));
        };

        cluster.kill("node02").unwrap();
        cluster.start("node02").unwrap();
        assert!(wait_for_problem(cluster, "node02", "pool_unavailable").text.contains("is not connected"));
        assert_eq!(cluster.ok("node02", "ls /srv/cardume"), "");
        second.plug(cluster, "node02").unwrap();
        wait_for_end(cluster, "node01", "pool_unavailable");
        assert_same();

        plugged(cluster, "node02", "C", "2G");
        let replace = "cardume drive format --pool hdd node02 C";
        cluster.fails(replace, &["has a working drive"]);
        cluster.ok("node02", &format!("xfs_io -x -c shutdown {POOL}"));
        assert!(wait_for_problem(cluster, "node01", "pool_unavailable").advice.contains("drive format --pool hdd"));
        ok("cardume instance deactivate-disks vm1");
        assert!(ok(replace).contains("Rebuilt the disks of 1 of 1"));
        assert_same();

        ok("cardume config export >/run/cluster.toml && cardume instance remove -f vm1 && cardume pool remove hdd");
        assert_eq!(listed(cluster, "A")["used_by"], Value::Null);
        ok("sed -n '/^\\[pools/,/^$/p' /run/cluster.toml >/run/pool.toml && cardume config apply -f /run/pool.toml");
        ok(&format!("mountpoint {POOL} && cardume pool modify --exclude node01 hdd"));
        eventually("the drive is free", || listed(cluster, "A")["used_by"].is_null());
    }

    #[test]
    fn a_share_that_hangs_holds_only_its_own_job() {
        let cluster = &formed(1, false);
        let ok = |line: &str| cluster.ok("node01", line);
        with_smb_stand_in(cluster, "node01");
        ok(&format!("echo key >/run/key && {ADD} -t file -n node01 -s 4m vm1 && {ADD} -t file -n node01 -s 4m vm2"));
        ok(&format!("{ADD_TARGET} --smb-password-file /run/password nas smb://ana@nas/backups"));
        ok(&format!("{ADD_TARGET} --node node01 local /run/local && touch {NAS}/hung"));
        let job = cluster.submit("cardume backup run --submit --target nas vm2");
        eventually("the mount hangs", || cluster.run("node01", &format!("test -e {NAS}/waiting")).status.success());
        back_up_and_verify(cluster, "local");
        ok("cardume instance start vm1");
        cluster.fails(&format!("cardume job watch {job}"), &["cannot mount //nas/backups"]);
        ok(&format!("rm {NAS}/hung"));
        back_up_and_verify(cluster, "nas");
    }
}

mod emulated {
    use super::*;

    /// Starts Samba and the kernel's NFS server on node01's loopback address.
    const SERVERS: &str = r#"mkdir -m 777 /srv/smb /srv/nfs && useradd ana && echo 'se,cret' >/run/password
        printf '[global]\ninterfaces = lo\nbind interfaces only = yes\n[backups]\npath = /srv/smb\nwritable = yes\n' \
            >/etc/samba/smb.conf
        cat /run/password /run/password | smbpasswd -s -a ana
        echo '/srv/nfs 127.0.0.1(rw,no_subtree_check)' >/etc/exports
        printf '[nfsd]\ngrace-time=10\nlease-time=10\n' >/etc/nfs.conf
        systemctl start smbd nfs-server"#;

    #[test]
    fn a_pair_is_mirrored_repaired_and_erased() {
        let cluster = &lone_machine();
        let ok = |line: &str| cluster.ok("node01", line);
        ok("mkdir /run/drives && for serial in A B C; do truncate -s 1100M /srv/$serial; \
            ln -s $(losetup --find --show --partscan /srv/$serial) /run/drives/$serial; done");
        ok("systemctl set-environment CARDUME_DRIVE_LINKS=/run/drives && systemctl restart lab-guard");
        eventually("the node has the new drives", || {
            cluster.run("node01", "cardume drive list").stdout.contains("loop")
        });
        // The first synchronisation would fill the node's disk.
        ok("modprobe raid1 && cd /proc/sys/dev/raid && echo 1 >speed_limit_min && echo 1000 >speed_limit_max");
        ok("cardume drive format --pool hdd node01 A B");
        ok(&format!("{ADD} -t file -n node01 --disk 0:size=4m,pool=hdd vm2"));
        cluster.fails("cardume drive replace node01 C", &["No array lacks a member"]);

        let array = listed(cluster, "A")["arrays"][0].as_str().unwrap().to_owned();
        ok(&format!("mdadm {array} --fail $(readlink /run/drives/B)p1"));
        assert!(wait_for_problem(cluster, "node01", "raid_degraded").advice.contains("cardume drive replace"));
        cluster.fails("cardume drive replace node01 B", &["the drive that has failed"]);
        ok("cardume drive replace node01 C && cardume drive replace node01 C");
        eventually("the rebuild is shown", || ok("cardume drive list").contains("is being rebuilt"));
        assert_eq!(listed(cluster, "C")["arrays"][0], array);

        // The array goes on running, and is stopped when its drives are erased.
        ok("cardume instance remove -f vm2 && cardume pool remove hdd");
        cluster.fails("cardume drive format --backup node01 A C", &["holds linux_raid_member"]);
        let uuid = format_for_backups(cluster, "A C --erase A,C");
        ok(&format!("echo key >/run/key && {ADD_TARGET} --node node01 pair UUID={uuid}"));
        eventually("the pair is the target's", || listed(cluster, "C")["used_by"] == "backup target 'pair'");
    }

    #[test]
    fn the_system_drive_is_refused_and_another_is_mounted_after_a_power_failure() {
        let cluster = &lone_machine();
        let ok = |line: &str| cluster.ok("node01", line);
        cluster.fails("cardume drive format --backup --erase /dev/vda node01 vda", &["is in use: mounted at /"]);
        ok("cardume drive format --pool hdd node01 vdb");
        ok(&format!("{ADD} -t file -n node01 --disk 0:size=4m,pool=hdd vm1 && sync"));
        cluster.kill("node01").unwrap();
        cluster.start("node01").unwrap();
        cluster.wait_for_daemon("node01").unwrap();
        eventually("the guest starts from the pool", || {
            cluster.run("node01", "cardume instance start vm1").status.success()
        });
        assert_eq!(listed(cluster, "/dev/vdb")["used_by"], format!("mounted at {POOL}"));
    }

    #[test]
    fn samba_and_the_kernels_nfs_server_hold_backups() {
        let cluster = &lone_machine();
        let ok = |line: &str| cluster.ok("node01", line);
        ok(&format!("echo key >/run/key && {ADD} -t file -n node01 -s 4m vm1"));
        ok(SERVERS);
        let smb =
            |password, share| format!("{ADD_TARGET} --smb-password-file {password} smb smb://ana@127.0.0.1/{share}");
        cluster.fails(&smb("/run/key", "backups"), &["refused the user or the password"]);
        cluster.fails(&smb("/run/password", "other"), &["no such share"]);
        ok(&smb("/run/password", "backups"));
        eventually("NFS has ended its grace period", || {
            cluster.run("node01", &format!("{ADD_TARGET} nfs nfs://127.0.0.1/srv/nfs")).status.success()
        });
        for target in ["smb", "nfs"] {
            back_up_and_verify(cluster, target);
            ok(&format!("test -e /srv/{target}/cardume/config"));
        }
        ok("systemctl kill --signal=STOP smbd");
        cluster.fails("cardume backup run --target smb vm1", &["cannot mount"]);
        ok("cardume backup run --target nfs vm1 && systemctl kill --signal=CONT smbd");
        assert_eq!(ok("grep -cE ' (cifs|nfs4?) ' /proc/mounts || true"), "0\n");
    }
}
