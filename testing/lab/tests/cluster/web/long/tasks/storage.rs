//! Pools and drives.

use super::*;
use crate::pools::{HDD, files, mount, with_pool};
use crate::snapshots::{Model, assert_holds, served};

#[test]
fn a_disk_moves_to_a_new_pool_whose_drive_is_then_replaced() -> Result<()> {
    let smartctl = ["sh", "-ec", &crate::drives::prelude(), "sh"].map(str::to_owned);
    let cluster = &form(up_configured(2, true, |config| drop(config.daemon.splice(0..0, smartctl))), &["--lease=5000"]);
    let mut vm = Model::create(cluster, "node01:node02");
    vm.write("node01");
    for node in ["node01", "node02"] {
        mount(cluster, node, "old");
    }
    let browser = &mut signed_in_as_owner(cluster)?;

    task(29);
    perform(
        cluster,
        browser,
        "storage",
        "pool-directory",
        &[("pool", "slow"), ("directory", HDD), ("excluded", "node02")],
    )?;
    shows(browser, "#pool-slow", "Excluded")?;
    perform(cluster, browser, "storage", "pool-modify", &[("pool", "hdd"), ("excluded", "")])?;
    perform(cluster, browser, "instances/vm1", "instance-move-disk?disk=1", &[("pool", "hdd")])?;
    assert_eq!(cluster.table("node01", "instance", "disk.pools"), [["default,hdd"]]);
    vm.write("node01");

    task(28);
    cluster.ok("node02", &format!("umount -l {HDD}"));
    visit(browser, "storage")?;
    shows(browser, "#drives tr:has(.bad)", "NV0002")?;
    shows(browser, "#pool-hdd", "no file system is mounted")?;
    look(browser, "storage")?;
    mount(cluster, "node02", "new");
    perform(cluster, browser, "storage", "pool-rebuild?name=hdd&node=node02", &[])?;
    assert_eq!(files(cluster, "node02", HDD, "*.data").len(), 1);
    cluster.ok("node01", "cardume instance migrate -f vm1");
    assert_holds(cluster, "node02", &served(cluster, "node02", "vm1"), &vm.now);

    let replaced = files(cluster, "node01", HDD, "*.data");
    perform_despite(cluster, browser, "instances/vm1", "instance-replace-disks", "only one usable copy")?;
    assert_ne!(files(cluster, "node01", HDD, "*.data"), replaced);
    perform(cluster, browser, "instances/vm1", "instance-move-disk", &[("pool", "default"), ("all", "on")])?;
    perform(cluster, browser, "storage", "pool-remove", &[])?;
    assert!(!cluster.ok("node01", "cardume pool list").contains("hdd"));
    assert_eq!(browser.errors(), [""; 0]);
    Ok(())
}

#[test]
fn a_disk_moves_while_its_guest_writes() -> Result<()> {
    const ANSWERS: usize = 20;
    /// The workload checks a block before it overwrites it, and has 256 of them.
    const WRITES: u64 = 1000;
    let cluster = &with_pool();
    let browser = &mut signed_in(cluster)?;
    cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip={VM1} -n node01:node02 vm1"));
    let guest = cluster.probe(ANSWERS);
    cluster.wait_for_sync("node01");
    start_workload(cluster, "node01");

    perform(cluster, browser, "instances/vm1", "instance-move-disk", &[("pool", "hdd")])?;
    for node in ["node01", "node02"] {
        let replicas = [HDD, "/var/lib/cardume/disks"].map(|pool| files(cluster, node, pool, "*.data").len());
        assert_eq!(replicas, [1, 0], "on {node}");
    }

    wait_for_writes(cluster, wait_for_writes(cluster, 0) + WRITES);
    guest.wait(ANSWERS, WAIT_TIMEOUT)?;
    let history = guest.finish();
    assert_eq!(history.violation(), None);
    cluster.assert_on_disk("node01", "vm1", &history);
    cluster.stop_and_compare("node01", "vm1");
    Ok(())
}

#[test]
fn a_ceph_pool_is_added_and_a_missing_volume_group_is_refused() -> Result<()> {
    let cluster = &crate::ceph::formed_beside_ceph(2, 1);
    let ok = |line: &str| cluster.ok("node01", line);
    let browser = &mut signed_in_as_owner(cluster)?;

    visit(browser, "storage")?;
    open_form(browser, "pool-volume-group")?;
    send_form(cluster, browser, &[("pool", "fast"), ("group", "missing"), ("excluded", "node01")])?;
    browser.wait_for("main", "Node 'node02' can't use that storage")?;
    assert!(!ok("cardume pool list").contains("fast"));

    let ceph = cluster.ceph()?;
    let monitor = ceph.node.address.to_string();
    let [key, guest_key] = [lab::Ceph::KEY_FILE, lab::Ceph::GUEST_KEY_FILE].map(|file| ok(&format!("cat {file}")));
    let fields = [
        ("pool", "ceph"),
        ("rbd", "rbd"),
        ("monitors", monitor.as_str()),
        ("user", "cardume"),
        ("key_file", key.trim()),
        ("guest_user", "cardume-guest"),
        ("guest_key_file", guest_key.trim()),
    ];
    perform(cluster, browser, "storage", "pool-ceph", &fields)?;
    shows(browser, "#pool-ceph", "Available")?;

    ok("cd /tmp && head -c 4M /dev/urandom >disk.raw && cardume image add disk.raw");
    let machine = [("instance", "vm1"), ("system", "image:disk"), ("password", "a password"), ("start", "")];
    let size = [("memory", "0.125"), ("disk", "4m"), ("template", "rbd")];
    perform(cluster, browser, "instances", "instance-create", &[&machine[..], &size].concat())?;
    let stored = ceph.read(&lab::Ceph::image_of(&field_of(cluster, "disk.uuid/0", "vm1")))?;
    ensure!(stored == std::fs::read(cluster.at("node01").host_path("/tmp/disk.raw")?)?, "Ceph holds other bytes");
    assert!(!ok("cardume job list -o ops,oplog").contains(key.trim()));
    Ok(())
}
