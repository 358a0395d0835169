//! Getting data back without a restore, as the manual describes it.

use super::*;

#[test]
fn a_mounted_backup_and_restic_show_the_disk_as_it_was() {
    let cluster = formed(1, false);
    add_target(&cluster, &format!("{SHARED}/repository"));
    add_vm1(&cluster, "-t file -n node01");
    let (id, _) = back_up(&cluster, "node01");
    write(&cluster, &["write -P 7 5M 64k".into()]);
    let restic = format!("RESTIC_PASSWORD={KEY} restic --no-cache --no-lock -r {SHARED}/repository");
    cluster.ok("node01", &format!("{restic} dump --host vm1 latest /disk0.raw | cmp - {SHARED}/{id}"));

    let mount = || {
        let mounted: Value = serde_json::from_str(&cluster.ok("node01", "cardume backup mount --json vm1")).unwrap();
        mounted["paths"][0].as_str().unwrap().to_owned()
    };
    let path = mount();
    assert_eq!(mount(), path);
    cluster.ok("node01", &format!("cmp {path} {SHARED}/{id} && ! dd if=/dev/zero of={path} count=1 conv=notrunc"));
    cluster.fails("cardume backup attach vm1", &["hypervisor kvm"]);
    assert!(cluster.ok("node01", &format!("cardume backup unmount {}", &id[..8])).contains("is unmounted"));
    assert_eq!(cluster.ok("node01", "ls /run/cardume/backup; grep /backup/ /proc/mounts || true"), "");
}

mod long {
    use super::*;

    #[test]
    fn a_guest_gets_a_file_back_from_an_attached_backup_and_survives_its_loss() {
        let cluster = formed(2, false);
        add_target(&cluster, &format!("{SHARED}/repository"));
        cluster.ok("node01", &format!("{ADD_MIRRORED} -n node01:node02 --no-start vm1"));
        cluster.ok("node01", "cardume backup run vm1 && cardume instance startup vm1");
        let in_guest = |line: &str| cluster.in_console("node01", "vm1", &format!("echo ou''t=$({line})"), "out=");
        in_guest("rm /etc/hostname; mkdir -p /mnt");

        assert!(cluster.ok("node01", "cardume backup attach vm1").contains("backup0"));
        eventually("the guest has the disk", || in_guest("cat /sys/block/vdb/serial").contains("backup0"));
        assert!(in_guest("cat /sys/block/vdb/ro").starts_with('1'));
        assert!(in_guest("mount -o ro,noload /dev/vdb /mnt && cat /mnt/etc/hostname; umount /mnt").starts_with("vm1"));
        cluster.fails("cardume instance migrate -f vm1", &["cardume backup detach vm1"]);

        // Without the target, reads fail and the guest goes on.
        cluster.ok("node01", "cardume backup attach vm1");
        eventually("the guest has the disk again", || in_guest("ls /dev/vd*").contains("vdb"));
        cluster.ok("node01", &format!("mv {SHARED}/repository {SHARED}/away"));
        assert!(in_guest("cat /dev/vdb 2>&1 >/dev/null").contains("error"));
        assert_eq!(cluster.status_of("node01", "vm1").unwrap(), "running");

        assert!(cluster.ok("node01", "cardume backup detach vm1").contains("is detached"));
        assert!(!in_guest("ls /dev/vd*").contains("vdb"));
        assert_eq!(cluster.ok("node01", "ls /run/cardume/backup"), "");
        cluster.ok("node01", "cardume instance migrate -f vm1");

        // A guest that boots must not find its file systems twice.
        cluster.ok("node01", &format!("mv {SHARED}/away {SHARED}/repository"));
        assert_ne!(cluster.ok("node02", "cardume backup attach vm1 >/dev/null && ls /run/cardume/backup"), "");
        cluster.ok("node01", "cardume instance reboot --type=soft vm1");
        eventually("the backup is no longer served", || cluster.ok("node02", "ls /run/cardume/backup").is_empty());
    }
}
