//! Whether an instance can run on a node, as seen by start, migration, takeover, `ha plan`, `why` and `verify`.

use crate::support::*;

/// Adds a QEMU guest that finds nothing to boot and idles in its firmware. The caller may append hypervisor parameters.
const ADD_IDLE: &str =
    "gnt-instance add -t drbd -s 16m -o none --no-install --no-name-check -B memory=64 -H kvm:kernel_path=";

/// Repeats a command on node01 until it prints all these words. A busy node may miss a single query.
#[track_caller]
fn wait_for_output(cluster: &Cluster, line: &str, words: &[&str]) {
    eventually(&format!("'{line}' says {words:?}"), || {
        let output = cluster.run("node01", line).stdout;
        words.iter().all(|word| output.contains(word))
    });
}

/// Returns the arguments and open files of an instance's QEMU.
fn qemu_of(cluster: &Cluster, node: &str, instance: &str) -> String {
    let show = r"tr '\0' ' ' <$p/cmdline; echo; readlink $p/fd/* | sed 's/^/open /'";
    let is_it = format!("grep -qs '^qemu' $p/comm && grep -qs guest={instance}, $p/cmdline");
    cluster.ok(node, &format!("for p in /proc/[0-9]*; do if {is_it}; then {show}; fi; done"))
}

#[test]
fn a_takeover_follows_the_plan() {
    let cluster = formed(2, true);
    let ok = |line: &str| cluster.ok("node01", line);
    for node in ["node01", "node02"] {
        cluster.ok(node, "truncate -s 1M /run/seed.iso && ip link add br7 type bridge");
    }
    ok(&format!("{ADD_IDLE},cdrom_image_path=/run/seed.iso -n node02:node01 cd && gnt-instance startup cd"));
    ok(&format!("{} -t drbd -s 16m -n node02:node01 net", ADD_FAKE.replace("--no-nics", "--net 0:link=br7")));
    ok("rm /run/seed.iso && ip link del br7");

    let nowhere = "no node that has its data can run it: node01: Missing bridges br7";
    let without = "it boots there without the CD image '/run/seed.iso'";
    wait_for_output(&cluster, "cardume ha plan node02", &[nowhere, without]);
    wait_for_output(&cluster, "cardume why net", &["If node02 dies, no node takes it over", nowhere]);
    wait_for_output(
        &cluster,
        "gnt-cluster verify",
        &["instance net could not be started", "instance cd could not be started"],
    );
    for command in ["migrate", "failover"] {
        cluster.fails(&format!("gnt-instance {command} -f cd"), &["'/run/seed.iso' is not a file"]);
        cluster.fails(&format!("gnt-instance {command} -f net"), &["Missing bridges br7"]);
    }

    cluster.kill("node02").unwrap();
    wait_for_output(
        &cluster,
        "cardume why cd",
        &["cd runs on node01", "cd was started without the CD image '/run/seed.iso'"],
    );
    wait_for_output(&cluster, "cardume why net", &["No node takes it over", nowhere]);
    assert!(!ok("cardume why net").contains("could not be started"), "it was tried against the plan");
    ok("ip link add br7 type bridge");
    wait_for_output(&cluster, "cardume why net", &["net runs on node01"]);

    // A manual start is refused, and a reboot is refused before the guest is stopped.
    let missing = ["can't run on node 'node01'", "'/run/seed.iso' is not a file"];
    cluster.fails("gnt-instance reboot --shutdown-timeout=0 cd", &missing);
    assert_eq!(cluster.status_of("node01", "cd").unwrap(), "running");
    ok("gnt-cluster watcher pause 1h && gnt-instance shutdown --timeout=0 --no-remember cd");
    cluster.fails("gnt-instance startup cd", &missing);
    wait_for_output(&cluster, "cardume why cd", &["It can't be started on node01: cdrom_image_path '/run/seed.iso'"]);
    ok("gnt-instance startup -H cdrom_image_path= cd");
}

#[test]
fn a_cd_is_ejected_from_a_running_guest_and_its_drive_migrates() {
    let cluster = formed(2, false);
    let ok = |line: &str| cluster.ok("node01", line);
    for node in ["node01", "node02"] {
        cluster.ok(node, "truncate -s 1M /run/a.iso /run/b.iso");
    }
    ok(&format!("{ADD_IDLE} -n node01:node02 vm1 && gnt-instance startup -H cdrom2_image_path=/run/a.iso vm1"));
    cluster.ok("node02", "rm /run/a.iso");
    let verify = cluster.run("node01", "gnt-cluster verify");
    let finding =
        "ERROR: node node02: instance vm1 could not be migrated here as it runs: cdrom2_image_path '/run/a.iso'";
    assert!(verify.stdout.contains(finding) && verify.code() == 1, "{}", verify.stdout);
    cluster.fails("gnt-instance migrate -f vm1", &["can't run on target node", "'/run/a.iso' is not a file"]);

    assert!(qemu_of(&cluster, "node01", "vm1").contains("open /run/a.iso"));
    assert!(ok("gnt-instance modify -H cdrom2_image_path= vm1").contains("hotplug -> done"));
    assert!(!qemu_of(&cluster, "node01", "vm1").contains("open /run/a.iso"));
    ok("gnt-cluster verify && gnt-instance migrate -f vm1");
    assert!(qemu_of(&cluster, "node02", "vm1").contains("ide-cd,id=cdrom0-dev,bus="), "the drive is there, and empty");

    assert!(ok("gnt-instance modify -H cdrom2_image_path=/run/b.iso vm1").contains("hotplug -> done"));
    assert!(qemu_of(&cluster, "node02", "vm1").contains("open /run/b.iso"));
    ok("gnt-instance migrate -f vm1");
    assert!(qemu_of(&cluster, "node01", "vm1").contains("open /run/b.iso"));
}

#[test]
fn new_instances_get_what_unequal_nodes_have_in_common() {
    let cluster = up_configured(2, true, |config| config.daemon.push("--qemu=/run/qemu".into()));
    for node in ["node01", "node02"] {
        cluster.ok(node, "ln -s /usr/bin/qemu-system-x86_64 /run/qemu");
    }
    let cluster = form(cluster, &["--lease=5000"]);
    let ok = |line: &str| cluster.ok("node01", line);
    let add = |parameters: &str, name: &str| {
        ok(&format!("{ADD_IDLE}{parameters} -n node01:node02 {name} && gnt-instance startup {name}"));
    };
    add("", "before");
    let install = cluster.at("node02").command(["sh", "-c", "rm /run/qemu && cat >/run/qemu && chmod 755 /run/qemu"]);
    assert!(install.input(include_str!("older_qemu.sh")).output().unwrap().status.success());

    // The instance's machine type is the newest that both nodes had when it was created.
    let lacking = "its QEMU has no machine type 'pc-i440fx-";
    wait_for_output(&cluster, "cardume ha plan node01", &["no node that has its data can run it", lacking]);
    let verify = cluster.run("node01", "gnt-cluster verify");
    assert!(verify.stdout.contains(lacking) && verify.code() == 1, "{}", verify.stdout);
    cluster.fails("gnt-instance migrate -f before", &[lacking]);
    ok("gnt-instance remove -f --shutdown-timeout=0 before");

    add("", "pinned");
    let pinned = &cluster.table("node01", "instance", "hv/cpu_type,hv/machine_version")[0];
    assert!(pinned[0].starts_with("Nehalem-v") && pinned[1] == "pc-i440fx-7.1", "{pinned:?}");
    ok("gnt-instance migrate -f pinned");
    let arguments = qemu_of(&cluster, "node02", "pinned");
    assert!(arguments.contains(&format!("-cpu {} ", pinned[0])) && arguments.contains("-machine pc-i440fx-7.1,"));

    // Like an instance from an earlier release, it gets all CPU features of its node.
    add(",cpu_type=", "open");
    cluster.fails("gnt-instance migrate -f open", &["its CPU lacks aes", "gnt-instance failover open"]);
    let warning = "WARNING: node node02: instance open could not be migrated here as it runs: its CPU lacks aes";
    assert!(ok("gnt-cluster verify").contains(warning));
    ok("gnt-instance failover -f --shutdown-timeout=0 open && gnt-instance migrate -f open");

    // Hide KVM from node02, in case the host has it.
    let hide = "[ ! -e /dev/kvm ] || { install -m 600 /dev/null /run/kvm && mount --bind /run/kvm /dev/kvm; }";
    cluster.ok("node02", &format!("rm -f /run/cardume/kvm/accelerator*; {hide}"));
    cluster.at("node02").kill_daemon().unwrap();
    wait_for_output(&cluster, "gnt-node info node02", &["accelerator: ", "none, guests are emulated", "/dev/kvm"]);
    wait_for_output(
        &cluster,
        "gnt-cluster verify --error-codes && echo sound",
        &["WARNING:ENODEKVM:node:node02", "sound"],
    );
}
