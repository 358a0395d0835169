//! `cardume cluster upgrade run`, with real apt and a repository that `scripts/repository.sh` has signed.

use serde_json::{Value, json};

use crate::power::is_off;
use crate::support::*;

const PAGE: &str = include_str!("../../../../../docs/operating/upgrade.md");
pub const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/repository.sh");
const RUN: &str = "cardume cluster upgrade run --force";
/// In the order of their updates.
const NODES: [&str; 3] = ["witness", "node02", "node01"];
/// Begins a command of the builder, who works in the client's own `/run`.
pub const BUILDER: &str = "set -e; export GNUPGHOME=/run/gnupg; mkdir -p -m 700 $GNUPGHOME; cd /run";

/// Returns a command that builds and publishes a package. `fill` runs in the package's root.
fn publication(name: &str, version: u32, fill: &str, postinst: &str) -> String {
    format!(
        "{BUILDER}; rm -rf package; mkdir -p package/DEBIAN; cd package
         printf '%s\\n' 'Package: {name}' 'Version: {version}' 'Architecture: all' 'Maintainer: Tests' \
             'Description: test' >DEBIAN/control
         printf '%s\\n' '#!/bin/sh' '{postinst}' >DEBIAN/postinst; chmod 755 DEBIAN/postinst
         {fill}
         cd ..; dpkg-deb -Znone --build package; {SCRIPT} www/repository package.deb"
    )
}

/// Creates the repository and adds it to the nodes, as the manual does. They install version 1 of the package `base`.
pub fn subscribe(cluster: &Cluster, nodes: &[&str]) {
    cluster.refused("client", &publication("base", 1, "", ""), 1, &["no GnuPG key"]);
    let generate = recipe(PAGE, "--quick-generate-key").lines().next().unwrap();
    cluster.ok("client", &format!("{BUILDER}; {}", generate.replace("gpg ", "gpg --batch --passphrase '' ")));
    cluster.ok("client", &publication("base", 1, "", ""));
    cluster.ok("client", "busybox httpd -h /run/www </dev/null >/dev/null 2>&1");
    let key = cluster.ok("client", "base64 /run/www/repository/cardume.gpg");
    let commands = recipe(PAGE, "Signed-By").replace("packages.example.com", "client");
    for node in nodes {
        // Only a root that the test has prepared has no sources. The host's apt must not be touched.
        assert_eq!(cluster.ok(node, "find /etc/apt -name '*.list' -o -name '*.sources'"), "");
        cluster.ok(node, &format!("set -e; cd /run; echo '{key}' | base64 -d >cardume.gpg\n{commands}"));
        cluster.ok(node, "apt-get update && apt-get install -y base");
    }
}

/// Publishes a version of `base` that depends on a new kernel, as Debian's `linux-image-amd64` does.
pub fn publish_kernel(cluster: &Cluster) {
    cluster.ok("client", &publication("linux-image-99", 1, "mkdir boot; touch boot/vmlinuz-99", ""));
    cluster.ok("client", &publication("base", 9, "echo 'Depends: linux-image-99' >>DEBIAN/control", ""));
}

pub fn subscribed_cluster() -> Cluster {
    let cluster = up_configured(2, true, |config| config.use_own_apt("/var/lib/cardume/root"));
    // The lab restarts a guard more slowly than systemd.
    let cluster = form_with_defaults(cluster, &["--lease=8000"]);
    subscribe(&cluster, &NODES);
    cluster
}

pub fn versions(cluster: &Cluster) -> [String; 3] {
    NODES.map(|node| cluster.ok(node, "dpkg-query --root=/run/root -W -f '${Version}' base"))
}

/// Runs an update and boots each node that it shuts down. Returns those nodes, and the output of `job watch`.
fn run_with_reboots(cluster: &Cluster, options: &str) -> (Vec<&'static str>, lab::Output) {
    let output = cluster.ok("node01", &format!("{RUN} --submit --print-jobid {options}"));
    follow_with_reboots(cluster, output.trim())
}

/// Like [`run_with_reboots`], for a job that has been submitted.
pub fn follow_with_reboots(cluster: &Cluster, job: &str) -> (Vec<&'static str>, lab::Output) {
    let mut rebooted = Vec::new();
    eventually_within(3 * WAIT_TIMEOUT, "the job ends", || {
        let off = Vec::from_iter(NODES.into_iter().filter(|node| is_off(cluster, node)));
        assert!(off.len() <= 1, "{off:?} are off together");
        for node in off {
            cluster.start(node).unwrap();
            rebooted.push(node);
        }
        // This node may be shutting down.
        let status = cluster.at("node01").exec(["gnt-job", "list", "--no-headers", "-o", "status", job]);
        status.is_ok_and(|status| ["success", "error"].contains(&status.stdout.trim()))
    });
    let output = cluster.run("node01", &format!("cardume job watch {job} 2>&1"));
    println!("{}", output.stdout);
    (rebooted, output)
}

#[test]
fn nodes_are_updated_and_rebooted_in_turn_under_a_running_guest() {
    let cluster = subscribed_cluster();
    cluster.ok("node01", &format!("{ADD_MIRRORED} -n node01:node02 --net 0:ip={VM1} vm1"));
    let guest = cluster.probe(5);
    let json = |line: &str| serde_json::from_str::<Value>(&cluster.ok("node01", line)).unwrap();

    cluster.ok("client", &publication("qemu", 1, "install -D -t usr/bin /usr/bin/qemu-system-x86_64", ""));
    // Like Cardume's own package, this one restarts the service that has started apt.
    let restart = "kill $(cat /run/guard.pid)";
    cluster.ok("client", &publication("base", 2, "echo 'Depends: qemu' >>DEBIAN/control", restart));
    let result = json(&format!("{RUN} --json"));
    assert_eq!(versions(&cluster), ["2"; 3]);
    for (index, name) in NODES.into_iter().enumerate() {
        let node = &result["nodes"][index];
        assert!(node["node"] == name && node["installed"] == 2 && node["rebooted"] == false, "{result}");
    }
    assert_eq!(result["qemu"], json!({"outdated": ["vm1"], "unknown": []}));
    assert!(cluster.ok("node01", "cardume cluster upgrade status").contains("migrated or restarted: vm1"));

    // The master is updated last, and the restart of its service may have cost node01 that role.
    if cluster.master("node01") != "node01" {
        cluster.ok("node01", "cardume cluster master-failover");
    }
    publish_kernel(&cluster);
    let (rebooted, output) = run_with_reboots(&cluster, "");
    assert_eq!((rebooted, output.code()), (NODES.to_vec(), 0));
    assert_eq!(versions(&cluster), ["9"; 3]);
    let position = |words| output.stdout.find(words).unwrap();
    assert!(position("node01: entering maintenance") < position("node01: installing"));
    assert_eq!(cluster.nodes_running("vm1"), ["node01"]);
    assert_eq!(json("cardume cluster upgrade status --json")["qemu"], json!({"outdated": [], "unknown": []}));

    let (rebooted, output) = run_with_reboots(&cluster, "");
    assert!(rebooted.is_empty() && output.code() == 0 && !output.stdout.contains("installing"));
    guest.wait(5, WAIT_TIMEOUT).unwrap();
    let history = guest.finish();
    assert_eq!(history.violation(), None);
    cluster.assert_on_disk("node01", "vm1", &history);
}

#[test]
fn a_node_whose_boot_loader_has_failed_is_not_rebooted() {
    let cluster = subscribed_cluster();
    let update = format!("{RUN} --node witness");
    let fail = "echo /dev/sdb >/run/cardume-boot-loader.failed";
    cluster.ok("client", &publication("base", 2, "", &format!("{fail}; touch /run/reboot-required")));
    cluster.fails(&update, &["not rebooted", "/dev/sdb"]);
    assert_eq!(crate::status::wait_for_problem(&cluster, "node01", "boot_loader_failing").name, "witness");
    cluster.ok("node01", "cardume node maintenance off witness || true");
    cluster.fails(&update, &["No node was updated", "may not boot"]);
    cluster.ok("witness", "rm /run/cardume-boot-loader.failed");
    crate::status::wait_for_end(&cluster, "node01", "boot_loader_failing");
}

#[test]
fn old_kernels_are_removed_and_a_full_boot_partition_stops_the_update_before_it_installs() {
    let cluster = subscribed_cluster();
    let update = format!("{RUN} --node witness --reboot=never");
    let publish = |version: u32| {
        let (name, files) = (format!("linux-image-1.{version}.0-lab"), format!("boot/vmlinuz-1.{version}.0-lab"));
        cluster.ok("client", &publication(&name, 1, &format!("mkdir boot; touch {files}"), ""));
        cluster.ok("client", &publication("base", version, &format!("echo 'Depends: {name}' >>DEBIAN/control"), ""));
    };
    for version in 2..=5 {
        publish(version);
        cluster.ok("node01", &update);
    }
    // The host's kernel is newer than all. Besides the latest, apt itself keeps one more.
    let kernels = cluster.ok("witness", "ls /boot");
    assert!(!kernels.contains("1.2.0") && kernels.contains("1.4.0") && kernels.contains("1.5.0"), "{kernels}");

    publish(6);
    cluster.ok("witness", "mount -t tmpfs -o size=4m tmpfs /boot && head -c 2M /dev/zero >/boot/initrd.img-1.5.0-lab");
    cluster.fails(&update, &["stopped at witness", "/boot has 2 MiB free", "Nothing was installed"]);
    assert_eq!(versions(&cluster)[0], "5");
}

#[test]
fn an_update_stops_at_the_first_problem_and_can_be_repeated() {
    let cluster = subscribed_cluster();
    cluster.fails("cardume cluster upgrade finish --dry-run", &["belong to 'run'"]);
    cluster.refused("client", &publication("base", 1, "touch changed", ""), 1, &["has a different base_1_all.deb"]);
    cluster.ok("client", &publication("base", 2, "", "! cat /run/broken"));

    cluster.ok("node02", "apt-get update");
    let plan = cluster.ok("node01", "cardume cluster upgrade run --dry-run");
    assert!(plan.contains("node02: pending since its last 'apt update': base"), "{plan}");

    cluster.kill("witness").unwrap();
    cluster.fails(&format!("{RUN} --node node02"), &["No node was updated", "witness"]);
    cluster.start("witness").unwrap();
    eventually("the witness is back", || cluster.run("node01", &format!("{RUN} --dry-run")).code() == 0);

    cluster.ok("client", "sed -i s/^Label:.*/Label:Forged/ /run/www/repository/InRelease");
    cluster.fails(RUN, &["stopped at witness", "signature", "Not begun: node02, node01"]);
    assert_eq!(versions(&cluster), ["1"; 3]);
    cluster.ok("client", &format!("{BUILDER}; {SCRIPT} www/repository package.deb"));

    cluster.ok("node02", "echo 'out of order' >/run/broken");
    cluster.fails(RUN, &["stopped at node02", "out of order", "Updated: witness", "Not begun: node01"]);
    assert_eq!(versions(&cluster)[2], "1");
    cluster.ok("node02", "rm /run/broken");
    cluster.ok("node01", "echo base hold | dpkg --root=/run/root --set-selections");
    let output = cluster.ok("node01", &format!("{RUN} 2>&1"));
    println!("{output}");
    assert!(output.contains("node02: installing base") && output.contains("node01: apt has kept back base"));

    cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 16m -n node02 local"));
    publish_kernel(&cluster);
    cluster.fails(&format!("{RUN} --node node02"), &["was not rebooted", "local will be shut down", "--stop-guests"]);
    assert!(cluster.ok("node01", &format!("{RUN} --node node02 --reboot=never 2>&1")).contains("still needs a reboot"));
    assert_eq!(cluster.guests("node02"), ["local"]);
    let plan = cluster.ok("node01", &format!("{RUN} --stop-guests --dry-run"));
    assert!(plan.contains("If node02 is rebooted, local will be shut down"), "{plan}");
    let (rebooted, output) = run_with_reboots(&cluster, "--node node02 --stop-guests");
    assert_eq!((rebooted, output.code()), (vec!["node02"], 0));
    assert_eq!(cluster.guests("node02"), ["local"]);

    // Like an ordinary lab node, whose apt is the host's.
    cluster.ok("witness", "rmdir /run/systemd/system");
    cluster.fails(RUN, &["No node was updated", "does not run systemd"]);
}
