//! What a guest can read on a `plain` disk. Namespaces have no LVM, so a script stands in for it here; `volumes.rs` runs
//! the same checks with the real one.

use crate::support::*;

const ADD: &str = "cardume instance add -t plain -H fake --no-install --no-name-check --no-nics -n node01";

/// Activates vm2's disk, and returns its path.
fn device(cluster: &Cluster) -> String {
    cluster.ok("node01", "cardume instance activate-disks vm2").trim().rsplit(':').next().unwrap().to_owned()
}

/// Asserts that vm2's whole volume is `data_mib` of the output of `yes mine`, and then `zero_mib` of zeroes.
#[track_caller]
fn assert_content(cluster: &Cluster, data_mib: u32, zero_mib: u32) {
    let expected = format!("{{ yes mine | head -c {data_mib}M; head -c {zero_mib}M /dev/zero; }}");
    cluster.ok("node01", &format!("{expected} | cmp - {}", device(cluster)));
}

/// The free extents of node01's `group` must have 4 MiB each, and old data in the first 40 MiB.
pub fn only_new_space_is_zeroed(cluster: &Cluster, group: &str) {
    let ok = |line: &str| cluster.ok("node01", line);
    // LVM rounds the sizes up, and the guest can use that space too.
    ok(&format!("{ADD} -s 6m vm2"));
    assert_content(cluster, 0, 8);
    ok(&format!("yes mine | head -c 8M >{}", device(cluster)));
    ok("cardume instance grow-disk vm2 0 8m");
    assert_content(cluster, 8, 8);
    ok("cardume instance remove -f vm2");

    ok(&format!("lvcreate --yes -Wn -Zn --size 8m --name own {group} && yes mine | head -c 8M >/dev/{group}/own"));
    ok(&format!("{ADD} --disk 0:adopt=own vm2"));
    assert_content(cluster, 8, 0);
    ok("cardume instance grow-disk vm2 0 16m");
    assert_content(cluster, 8, 16);
    ok("cardume instance remove -f vm2");
}

/// Gives a node the volume group `shm`.
pub fn install_lvm_stand_in(cluster: &Cluster, node: &str) {
    // The mounts are private to the node.
    let install = format!(
        "set -e; mount --bind /srv/ganeti/file-storage /dev/shm
        mount -t tmpfs none /usr/local/sbin; cd /usr/local/sbin
        cat >lvs <<'END'\n{}END
        chmod +x lvs; for tool in vgs lvcreate lvextend lvchange lvrename lvremove; do ln lvs $tool; done",
        include_str!("lvm-stand-in.sh")
    );
    cluster.ok(node, &install);
}

#[test]
fn a_plain_disk_never_shows_old_data() {
    let cluster = up(1, false);
    install_lvm_stand_in(&cluster, "node01");
    let cluster = form(cluster, &["--lease=10000", "--vg-name=shm", "--enabled-disk-templates=plain"]);
    only_new_space_is_zeroed(&cluster, "shm");

    cluster.ok("node01", &format!("{ADD} -s 4m vm2 && touch /run/lvm-fault"));
    cluster.fails("cardume instance grow-disk vm2 0 4m", &["lvextend"]);
    assert_content(&cluster, 0, 8);
    // The guest has seen the space of the failed growth, so the next one must leave it alone.
    cluster.ok("node01", &format!("yes mine | head -c 8M >{} && rm /run/lvm-fault", device(&cluster)));
    // The whole growth must fit, but not what the failed one has taken.
    cluster.ok("node01", "echo 4194304 >/run/lvm-free");
    cluster.fails("cardume instance grow-disk vm2 0 4g", &["insufficient_resources", "needed 4092 MiB"]);
    cluster.ok("node01", "cardume instance grow-disk vm2 0 8m");
    assert_content(&cluster, 8, 4);
}

#[test]
fn a_witness_is_not_told_to_create_the_volume_group() {
    let cluster = up(1, true);
    install_lvm_stand_in(&cluster, "node01");
    let cluster = form(cluster, &["--lease=10000", "--vg-name=shm"]);
    let verified = cluster.run("node01", "cardume cluster verify").stdout;
    assert!(verified.contains("Other Notes"), "{verified}");
    let log = cluster.daemon_log("witness");
    assert!(!log.contains("volume group"), "{log}");
}

#[test]
fn a_file_that_has_outgrown_its_recorded_size_is_not_copied_in_part() {
    let cluster = formed_with_shared_storage(1, false);
    cluster.ok("node01", &format!("{} -s 6m vm2", ADD.replace("plain", "file")));
    cluster.ok("node01", "truncate -s 8000000 /srv/ganeti/file-storage/vm2/*");
    let cure = "cardume instance grow-disk --absolute vm2 0 8m";
    for copy in ["instance clone vm2 vm3", "backup export -n node01 vm2", "instance modify -t sharedfile vm2"] {
        cluster.fails(&format!("cardume {copy}"), &[cure]);
    }
    cluster.ok("node01", cure);
    assert_copies_have_8_mib(&cluster);
}

#[test]
fn every_copy_of_a_plain_disk_has_what_the_guest_wrote_beyond_its_size() {
    let cluster = up(1, false);
    install_lvm_stand_in(&cluster, "node01");
    let shared = format!("--shared-file-storage-dir={}", crate::backups::SHARED);
    let cluster =
        form(cluster, &["--lease=10000", "--vg-name=shm", &shared, "--enabled-disk-templates=plain,file,sharedfile"]);
    // LVM rounds this up to 8 MiB.
    cluster.ok("node01", &format!("{ADD} -s 6m vm2"));
    assert_copies_have_8_mib(&cluster);
}

/// Fills the 8 MiB that vm2's guest would see, and copies the disk in each way.
fn assert_copies_have_8_mib(cluster: &Cluster) {
    crate::backups::add_target(cluster, &format!("{}/repository", crate::backups::SHARED));
    let ok = |line: &str| cluster.ok("node01", line);
    ok(&format!("yes mine | head -c 8M >{} && cardume instance deactivate-disks vm2", device(cluster)));
    ok("cardume instance rename --no-name-check --no-ip-check vm2 vm1");
    for copy in [
        "backup run vm1 && cardume backup restore --as vm2 -t file -n node01 vm1",
        "instance clone -t file vm1 vm2",
        "backup export -n node01 vm1 && cardume backup import --src-dir=vm1 -t file -n node01 --no-name-check vm2",
        "backup export --noshutdown -n node01 vm1 && cardume backup import --src-dir=vm1 -t file -n node01 \
         --no-name-check vm2",
        "instance modify -t sharedfile vm1 && cardume instance clone vm1 vm2",
    ] {
        ok(&format!("cardume {copy} && cardume instance shutdown vm2"));
        assert_content(cluster, 8, 0);
        ok("cardume instance remove -f vm2");
    }
}
