//! Runs Ganeti's commands on clusters of real daemons and checks their output and effects.
//! docs/reference/ganeti-compatibility.md cites this file for the commands that work. Instances use the `fake`
//! hypervisor; real ones are tested elsewhere.

use crate::support::*;

/// Adds a fake instance without an OS. The caller appends further options and the name.
const ADD_FAKE: &str = "gnt-instance add -H fake -o noop --no-name-check --no-ip-check";

/// Runs a command that must print exactly this text.
#[track_caller]
fn assert_prints(cluster: &Cluster, line: &str, text: &str) {
    assert_eq!(cluster.ok("node01", line), text, "{line}");
}

/// Runs a command whose output must contain these words.
#[track_caller]
fn assert_mentions(cluster: &Cluster, line: &str, words: &[&str]) {
    let output = cluster.ok("node01", line);
    for word in words {
        assert!(output.contains(word), "'{line}' does not say '{word}':\n{output}");
    }
}

#[track_caller]
fn cell(cluster: &Cluster, what: &str, column: &str, name: &str) -> String {
    cluster.ok("node02", &format!("gnt-{what} list --no-headers -o {column} {name}")).trim().to_owned()
}

/// Returns a cluster of three nodes with two running instances.
fn with_instances() -> Cluster {
    let cluster = formed(3, false);
    cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 16m -n node01 web1"));
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 web2"));
    cluster
}

#[track_caller]
fn shut_down_and_verify(cluster: &Cluster) {
    cluster.ok("node01", "gnt-instance shutdown --all --force-multiple");
    cluster.assert_healthy("node02");
}

#[test]
fn tags_are_added_searched_and_removed() {
    let cluster = &with_instances();
    cluster.ok("node02", "gnt-cluster add-tags prod owner:ops");
    assert_prints(cluster, "gnt-cluster list-tags", "owner:ops\nprod\n");
    cluster.ok("node01", "gnt-node add-tags node02 ssd fast");
    cluster.ok("node01", "printf 'ssd\\n\\n' | gnt-group add-tags --from=- default");
    cluster.ok("node01", "gnt-instance add-tags web1 ssd");
    assert_prints(
        cluster,
        "gnt-cluster search-tags '^s.d$'",
        "/instances/web1 ssd\n/nodegroup/default ssd\n/nodes/node02 ssd\n",
    );
    assert_eq!(cell(cluster, "instance", "tags", "web1"), "ssd");
    cluster.ok("node01", "gnt-instance startup --force-multiple --tags ssd");
    assert_mentions(cluster, "gnt-instance startup --force-multiple --sec-node-tags fast", &["web2"]);
    cluster.fails("gnt-instance startup --force-multiple --pri-node-tags fast", &["does not match"]);
    let running = |cluster: &Cluster| cluster.status_of("node01", "web1").as_deref() == Some("running");
    assert!(running(cluster));
    cluster.fails("gnt-node remove-tags node02 fast slow", &["Tag(s) 'slow' not found"]);
    cluster.ok("node01", "gnt-node remove-tags node02 fast");
    assert_prints(cluster, "gnt-node list-tags node02", "ssd\n");
    cluster.ok("node01", "gnt-group remove-tags default ssd");
    assert_prints(cluster, "gnt-group list-tags default", "");
    cluster.ok("node01", "gnt-instance remove-tags web1 ssd");
    assert_prints(cluster, "gnt-instance list-tags web1", "");
    cluster.ok("node01", "gnt-cluster remove-tags prod");
    cluster.fails("gnt-cluster add-tags 'a b'", &["wrong_input", "Tag 'a b'"]);
    shut_down_and_verify(cluster);
}

/// Adds a disk and removes another. The remaining disk keeps its data.
#[test]
fn disks_are_added_and_removed_and_the_others_keep_their_data() {
    let cluster = &with_instances();
    let busy = ["'web2' is running, cannot change its disks"];
    cluster.fails("gnt-instance modify --disk 0:remove --disk add:size=16m web2", &busy);
    cluster.ok("node01", "gnt-instance shutdown web2");
    cluster.ok("node01", "gnt-instance modify --disk add:size=24m,name=data --disk 0:mode=ro web2");
    assert_mentions(cluster, "gnt-instance info web2", &["access mode: ro", "disk/1: drbd, size 24M", "name: data"]);
    let path = |index: usize| {
        let output = cluster.ok("node01", "gnt-instance activate-disks web2");
        output.lines().nth(index).and_then(|line| line.rsplit(':').next()).unwrap().to_owned()
    };
    let write = "yes kept | head -c 4096 | dd bs=4096 iflag=fullblock conv=notrunc,fsync status=none";
    cluster.ok("node01", &format!("{write} of={}", path(1)));
    cluster.ok("node01", "gnt-instance deactivate-disks web2");
    cluster.ok("node01", "gnt-instance modify --disk 0:remove web2");
    assert_eq!(cluster.ok("node01", &format!("dd if={} bs=4096 count=1 status=none | head -n 1", path(0))), "kept\n");
    cluster.ok("node01", "gnt-instance deactivate-disks web2 && gnt-instance startup web2");
    assert_eq!(cell(cluster, "instance", "sda_size,status", "web2"), "24M running");
    shut_down_and_verify(cluster);
}

#[test]
fn instance_policies_are_set_and_enforced() {
    let cluster = &with_instances();
    assert_mentions(cluster, "gnt-cluster info", &["Instance policy - limits for instances", "memory-size: 67108864"]);
    let line = cluster.ok("node01", "gnt-cluster show-ispecs-cmd");
    let bounds = line.split_whitespace().find(|word| word.starts_with("min:")).unwrap();
    let small = bounds.replace("memory-size=67108864", "memory-size=512");
    cluster.ok("node01", &format!("gnt-cluster modify --ipolicy-bounds-specs={small}"));
    assert_mentions(cluster, "gnt-cluster show-ispecs-cmd", &["gnt-cluster init --ipolicy-std-specs ", &small]);
    let big = format!("{ADD_FAKE} -t diskless -n node01 -B memory=600");
    let why = ["group 'default' violates policy: memory-size value 600 is not in range [1, 512]"];
    cluster.fails(&format!("{big} big"), &why);
    cluster.ok("node01", &format!("{big} --ignore-ipolicy big"));
    assert_mentions(
        cluster,
        "gnt-cluster verify --error-codes || true",
        &["WARNING:EINSTANCEPOLICY:instance:big:memory-size"],
    );

    // A group has its own bounds or inherits the cluster's.
    assert_prints(cluster, "gnt-group show-ispecs-cmd default", "gnt-group add default\n");
    cluster.ok("node01", &format!("gnt-group modify --ipolicy-bounds-specs={bounds} --ipolicy-vcpu-ratio=2.5 default"));
    assert_mentions(
        cluster,
        "gnt-group info default",
        &["memory-size: 67108864", "vcpu-ratio: 2.5", "spindle-ratio: default (32)"],
    );
    assert_prints(
        cluster,
        "gnt-group show-ispecs-cmd",
        &format!("gnt-group add --ipolicy-bounds-specs {bounds} default\n"),
    );
    cluster.ok("node01", "gnt-instance modify -B memory=700 big");
    cluster.ok("node01", "gnt-group modify --ipolicy-bounds-specs=default --ipolicy-vcpu-ratio=default default");
    cluster.fails("gnt-instance modify -B memory=800 big", &["memory-size value 800"]);
    cluster.ok("node01", "gnt-instance remove -f big");
    cluster.ok("node01", "gnt-cluster modify --ipolicy-bounds-specs=default");
    shut_down_and_verify(cluster);
}

/// Each node has enough memory for only one of the two instances, which have not touched theirs.
#[test]
fn verify_finds_too_little_memory_for_a_failover() {
    let cluster = &with_instances();
    let free: f64 =
        cluster.ok("node01", "gnt-node list --no-headers --units=m -o mfree node02").trim().parse().unwrap();
    for (name, nodes) in [("big1", "node01:node02"), ("big2", "node02:node01")] {
        let options = format!("-t drbd -s 16m -n {nodes} --ignore-ipolicy -B memory={}", (free * 0.7) as u64);
        cluster.ok("node01", &format!("{ADD_FAKE} {options} {name}"));
    }
    let left: f64 =
        cluster.ok("node01", "gnt-node list --no-headers --units=m -o mfree node02").trim().parse().unwrap();
    assert!(left < free * 0.7, "{left} of {free} MiB are left");
    cluster.fails("gnt-instance failover -f big2", &["Not enough memory", "memory_percent"]);
    let output = cluster.run("node01", "gnt-cluster verify --error-codes");
    assert_eq!(output.code(), 1, "{}", output.stdout);
    let words = "ERROR:ENODEN1:node:node02:not enough memory to accomodate instance failovers should node node01 fail";
    assert!(output.stdout.contains(words), "{}", output.stdout);
    assert!(!cluster.ok("node01", "gnt-cluster verify --error-codes --no-nplus1-mem").contains("ENODEN1"));
    cluster.ok("node01", "gnt-instance remove -f big1 && gnt-instance remove -f big2");
    shut_down_and_verify(cluster);
}

#[test]
fn the_queue_is_drained_filtered_and_archived() {
    let cluster = &with_instances();
    // A drained queue rejects jobs until it is undrained.
    cluster.ok("node01", "gnt-cluster queue drain");
    assert_prints(cluster, "gnt-cluster queue info", "The drain flag is set\n");
    cluster.refused("node02", "gnt-debug delay 0", 1, &["drained"]);
    cluster.ok("node02", "gnt-cluster queue undrain");
    cluster.ok("node01", "gnt-debug delay 0");

    // A filter rule holds a job until the rule is changed.
    let rule = "gnt-filter add --action=PAUSE --predicates='[[\"opcode\", [\"=\", \"OP_ID\", \"OP_TEST_DELAY\"]]]'";
    let id = cluster.ok("node01", rule).trim().to_owned();
    assert_mentions(cluster, "gnt-filter list", &[&id, "PAUSE"]);
    assert_mentions(cluster, &format!("gnt-filter info {id}"), &["Action: PAUSE", "OP_TEST_DELAY"]);
    let job = cluster.submit("gnt-debug delay --submit 0");
    cluster.ok("node01", &format!("gnt-job change-priority --priority=-15 {job}"));
    assert_eq!(cell(cluster, "job", "priority,status", &job), "-15 queued");
    cluster.ok("node01", &format!("gnt-filter replace --action='RATE_LIMIT 2' {id}"));
    cluster.ok("node01", &format!("gnt-job wait {job}"));
    cluster.ok("node01", &format!("gnt-filter delete {id}"));
    assert_prints(cluster, "gnt-filter list --no-headers", "");
    assert_eq!(cluster.ok("node01", "gnt-filter list-fields uuid").lines().count(), 2);

    assert_prints(
        cluster,
        &format!("gnt-job list --no-headers -o id 'status == \"success\" and id == {job}'"),
        &format!("{job}\n"),
    );
    let held = cluster.submit("gnt-debug delay --submit --no-master -n node03 60");
    eventually("the job has its lock", || {
        let locks = cluster.ok("node01", "gnt-debug locks --no-headers --separator='|'");
        locks.lines().any(|line| line.starts_with("node/") && line.contains("|exclusive|") && line.contains(&held))
    });
    cluster.ok("node01", "echo '[{\"OP_ID\": \"OP_TEST_DELAY\", \"duration\": 0}]' | gnt-debug submit-job -");
    let after = r#"[{"OP_ID": "OP_TEST_DELAY", "duration": 0, "comment": "second", "depends": [[-1, ["error"]]]}]"#;
    let both = format!(
        "echo '{after}' >/run/b; echo '[{{\"OP_ID\": \"OP_CLUSTER_REDIST_CONF\"}}]' | gnt-debug submit-job - /run/b"
    );
    cluster.fails(&both, &["for /run/b has failed", "ended with status success"]);
    for (opcode, why) in [
        ("OP_TEST_DELAY", "does not take the parameter 'repaet'"),
        ("OP_QUERY", "is not available as a job in Cardume"),
    ] {
        let job = format!(r#"[{{"OP_ID": "{opcode}", "duration": 0, "repaet": 2}}]"#);
        cluster.fails(&format!("echo '{job}' | gnt-debug submit-job -"), &[why]);
    }
    let tried = cluster.ok("node01", "gnt-debug test-jobqueue");
    assert_eq!(tried.lines().filter(|line| line.starts_with("ok: ")).count(), 6, "{tried}");
    assert!(cluster.ok("node01", "gnt-job autoarchive all").starts_with("Archived "));
    assert_eq!(cluster.table("node01", "job", "status"), [["running"]]);
    cluster.ok("node01", &format!("gnt-job cancel --kill {held}"));
    cluster.wait_for_jobs("node01");

    assert_prints(cluster, "gnt-cluster watcher info", "The watcher is not paused.\n");
    assert_mentions(cluster, "gnt-cluster watcher pause 1h", &["The watcher is paused until "]);
    assert_prints(cluster, "gnt-cluster watcher continue", "The watcher is no longer paused.\n");
    shut_down_and_verify(cluster);
}

#[test]
fn networks_hand_out_their_addresses() {
    let cluster = &with_instances();
    cluster.ok("node01", "gnt-network add --network=10.9.0.0/29 --gateway=10.9.0.1 --add-reserved-ips=10.9.0.2 lan");
    cluster.ok("node01", "gnt-network connect -N link=br0 lan");
    cluster.ok("node01", &format!("{ADD_FAKE} -t diskless -n node01 --no-start --net 0:ip=pool,network=lan net1"));
    assert_eq!(cell(cluster, "instance", "ip,nic_network", "net1"), "10.9.0.3 lan");
    let taken = format!("{ADD_FAKE} -t diskless -n node02 --no-start --net 0:ip=10.9.0.3,network=lan net2");
    cluster.fails(&taken, &["IP address '10.9.0.3'"]);
    assert_mentions(
        cluster,
        "gnt-network info lan",
        &["Free: 3", "XXXX...X", "default (mode:bridged link:br0", "net1"],
    );
    assert_eq!(cell(cluster, "network", "name,network,gateway", ""), "lan 10.9.0.0/29 10.9.0.1");
    cluster.fails("gnt-network disconnect lan", &["instance 'net1' uses it there"]);
    cluster.ok("node01", "gnt-network modify --gateway=none --remove-reserved-ips=10.9.0.2 lan");
    assert_mentions(cluster, "gnt-network info lan", &["Free: 5"]);
    cluster.ok("node01", "gnt-network add-tags lan dmz");
    assert_prints(cluster, "gnt-network list-tags lan", "dmz\n");
    cluster.ok("node01", "gnt-network remove-tags lan dmz");
    cluster.ok("node01", "gnt-network rename lan wan");
    cluster.ok("node01", "gnt-instance remove -f net1");
    cluster.ok("node01", "gnt-network disconnect wan");
    cluster.ok("node01", "gnt-network remove wan");
    assert_prints(cluster, "gnt-network list --no-headers", "");
    assert_eq!(cluster.ok("node01", "gnt-network list-fields map").lines().count(), 2);
    shut_down_and_verify(cluster);
}

#[test]
fn a_network_may_have_only_ipv6() {
    let cluster = &with_instances();
    cluster.fails("gnt-network add six", &["needs addresses"]);
    cluster
        .ok("node01", "gnt-network add --network6=2001:db8::/64 --gateway6=2001:db8::1 six && gnt-network connect six");
    let add =
        "gnt-instance add -H fake -o busybox+default --no-start -t file -s 128m -n node01 vm1 --net 0:network=six";
    for (ip, why) in [("10.9.0.3", "only IPv6"), ("2001:db9::2", "is not in network"), ("2001:db8:0::1", "gateway")] {
        cluster.fails(&format!("{add},ip={ip}"), &[why]);
    }
    cluster.ok("node01", &format!("{add},ip=pool,mac=aa:00:00:12:34:56"));
    assert_eq!(cell(cluster, "instance", "nic.network.name/0,nic.ip/1,disk.size/0 --separator=:", "vm1"), "six:-:128");
    let interfaces = "debugfs -R 'cat /etc/network/interfaces' /srv/ganeti/file-storage/vm1/*.disk0";
    assert_mentions(cluster, interfaces, &["address 2001:db8::a800:ff:fe12:3456", "netmask 64", "gateway 2001:db8::1"]);
    cluster.fails("gnt-network modify --network6=2001:db9::/64 six", &["in use by instance 'vm1'"]);
    cluster.ok("node01", "gnt-instance remove -f vm1");
    shut_down_and_verify(cluster);
}

#[test]
fn storage_and_os_definitions_are_listed_and_defaults_changed() {
    let cluster = &with_instances();
    assert_mentions(cluster, "gnt-node list-storage", &["node01 file", "/srv/ganeti/file-storage"]);
    let volumes = cluster.ok("node01", "gnt-node volumes --no-headers -o node,instance");
    assert_eq!(volumes, "node01 web1\nnode01 web2\nnode02 web2\n");
    assert_prints(
        cluster,
        "gnt-node list-drbd --no-headers --separator=: -o instance,minor,peer node02",
        "web2:-:node01\n",
    );
    assert_eq!(cluster.run("node01", "gnt-node health").code(), 1, "nothing is known without fence agents");
    assert_mentions(cluster, "gnt-os diagnose", &["OS: busybox [global status: valid]", "Node: node03, status: valid"]);
    assert_mentions(cluster, "gnt-os info busybox", &["busybox:", "  - valid: True"]);
    cluster.ok("node01", "gnt-os modify --hidden=yes busybox");
    assert!(!cluster.ok("node01", "gnt-os list").contains("busybox"));
    cluster.ok("node01", "gnt-os modify --hidden=no busybox");
    assert!(cluster.ok("node01", "gnt-os list").contains("busybox+default"));
    cluster.ok("node01", "gnt-cluster modify -B vcpus=3 --max-running-jobs=30");
    assert_eq!(cell(cluster, "instance", "be/vcpus", "web1"), "3");
    cluster.ok("node01", "gnt-cluster modify -B vcpus=default --shared-file-storage-dir=/mnt/all");
    assert_mentions(cluster, "gnt-cluster info", &["/mnt/all"]);
    cluster.fails("gnt-cluster modify --file-storage-dir=/mnt/own", &["The disks of instance 'web1' are in"]);
    cluster.refused(
        "node01",
        "gnt-instance modify -c yes web1",
        2,
        &["--communication does not exist in Cardume: there"],
    );
    shut_down_and_verify(cluster);
}

#[test]
fn groups_get_nodes_and_instances() {
    let cluster = &with_instances();
    cluster.ok("node01", "gnt-group add --alloc-policy=last_resort rack2");
    cluster.ok("node01", "gnt-group assign-nodes rack2 node03");
    assert_eq!(cell(cluster, "group", "node_list,alloc_policy", "rack2"), "node03 last_resort");
    cluster.fails("gnt-group assign-nodes rack2 node02", &["different groups: web2"]);
    cluster.fails("gnt-group remove rack2", &["has the following nodes: node03"]);
    cluster.ok("node01", "gnt-group modify --alloc-policy=preferred -D drbd:sparse=yes rack2");
    assert_mentions(cluster, "gnt-group info rack2", &["Allocation policy: preferred", "sparse: True", "- node03"]);
    assert!(!cluster.ok("node01", "gnt-cluster verify -g rack2").contains("'default'"));
    cluster.ok("node01", "gnt-group rename rack2 rack3");

    // The disk is copied, and the instance runs before and after.
    cluster.ok("node01", "gnt-instance change-group --to=rack3 web1");
    assert_eq!(cell(cluster, "instance", "pnode,disk_template,status", "web1"), "node03 file running");
    cluster.ok("node01", "gnt-group evacuate -I hail --early-release --sequential --to=default rack3");
    assert_eq!(cell(cluster, "instance", "pnode.group,status", "web1"), "default running");
    cluster.ok("node01", "gnt-group assign-nodes default node03");
    cluster.ok("node01", "gnt-group remove rack3");
    assert_eq!(cluster.table("node01", "group", "name"), [["default"]]);
    assert_eq!(cluster.ok("node01", "gnt-group list-fields name").lines().count(), 2);
    shut_down_and_verify(cluster);
}

/// Returns the host name that is configured on an instance's disk.
fn host_name(cluster: &Cluster, node: &str, instance: &str) -> String {
    let line =
        format!("debugfs -R 'cat /etc/hostname' /srv/ganeti/file-storage/{instance}/*.disk0 2>/dev/null || true");
    cluster.ok(node, &line).trim().to_owned()
}

#[test]
fn instances_are_renamed_moved_and_reinstalled() {
    let cluster = &with_instances();
    let add = "gnt-instance add -H fake -o busybox+default --no-name-check --no-ip-check --no-start -t file -s 128m";
    cluster.ok("node01", &format!("{add} -n node01 app1"));
    assert_eq!(host_name(cluster, "node01", "app1"), "app1");
    cluster.ok("node01", "gnt-instance rename --no-name-check app1 app2");
    assert_eq!(host_name(cluster, "node01", "app2"), "app2");
    cluster.fails("gnt-instance rename --no-name-check app2 web1", &["'web1' is already in the cluster"]);

    cluster.ok("node01", "gnt-instance move -f -n node02 app2");
    assert_eq!(cell(cluster, "instance", "pnode,status", "app2"), "node02 ADMIN_down");
    assert_eq!(host_name(cluster, "node02", "app2"), "app2");

    cluster.fails("gnt-instance recreate-disks app2", &["is still there on node 'node02'"]);
    cluster.ok("node02", "rm /srv/ganeti/file-storage/app2/*.disk0");
    assert_eq!(cluster.run("node01", "gnt-cluster verify").code(), 1, "a disk is lost");
    cluster.ok("node01", "gnt-instance recreate-disks app2");
    assert_eq!(host_name(cluster, "node02", "app2"), "");
    cluster.ok("node01", "gnt-instance reinstall -f app2");
    assert_eq!(host_name(cluster, "node02", "app2"), "app2");
    cluster.fails("gnt-instance reinstall -f web1", &["'web1' is marked to be up, cannot reinstall"]);
    cluster.ok("node01", "gnt-instance remove -f app2");

    let batch = "[{\"instance_name\": \"b1\", \"disk_template\": \"diskless\", \"hypervisor\": \"fake\", \"no_install\": true, \
                 \"name_check\": false, \"ip_check\": false}, {\"instance_name\": \"b2\", \"disk_template\": \"drbd\", \
                 \"disks\": [{\"size\": 16}], \"hypervisor\": \"fake\", \"no_install\": true, \"name_check\": false, \
                 \"ip_check\": false}]";
    cluster.ok("node01", &format!("echo '{batch}' | gnt-instance batch-create -"));
    assert_eq!(cluster.table("node01", "instance", "name,status b1 b2"), [["b1", "ADMIN_down"], ["b2", "ADMIN_down"]]);
    cluster.ok("node01", "gnt-instance remove -f b1 && gnt-instance remove -f b2");
    shut_down_and_verify(cluster);
}

#[test]
fn an_export_is_imported_on_another_node() {
    let cluster = &with_instances();
    let add = "gnt-instance add -H fake -o busybox+default --no-name-check --no-ip-check -t drbd -s 128m";
    cluster.ok("node01", &format!("{add} -n node01:node02 app1"));
    cluster.fails("gnt-backup export --noshutdown --remove-instance -n node03 app1", &["without a shutdown"]);
    cluster.ok("node01", "gnt-backup export -n node03 app1");
    assert_eq!(cell(cluster, "instance", "status", "app1"), "running");
    assert_prints(cluster, "gnt-backup list --no-headers -n node02 -n node03", "node03 app1\n");
    assert_prints(cluster, "gnt-backup list --no-headers -n node02", "");
    assert_eq!(cluster.ok("node01", "gnt-backup list-fields export").lines().count(), 2);
    let import = "gnt-backup import --src-dir=app1 -t file -n node02 --no-name-check --no-ip-check --no-start app2";
    cluster.ok("node01", import);
    assert_eq!(host_name(cluster, "node02", "app2"), "app2");
    cluster.ok("node01", "gnt-backup remove app1");
    assert_prints(cluster, "gnt-backup list --no-headers", "");
    cluster.ok("node01", "gnt-instance remove -f app1 && gnt-instance remove -f app2");
    shut_down_and_verify(cluster);
}

/// Covers read-only commands, and aliases of commands that other tests use.
#[test]
fn listings_aliases_and_job_commands_work() {
    let cluster = &with_instances();
    cluster.ok("node01", "gnt-cluster add-tags owner:ops");
    for (line, words) in [
        ("gnt-cluster show", &["Cluster name: cluster01", "Tags: owner:ops"][..]),
        ("gnt-cluster version", &["Software version", "OS api version: 20"]),
        ("gnt-cluster redist-conf", &[]),
        ("gnt-cluster verify-disks -g default", &[]),
        ("gnt-node info node02", &["Node name: node02", "- web2"]),
        ("gnt-node show node03", &["Node name: node03"]),
        ("gnt-node list-fields mfree", &["mfree"]),
        ("gnt-instance info web2", &["Instance name: web2", "Disk template: drbd"]),
        ("gnt-instance show -s web1", &["Instance name: web1"]),
        ("gnt-instance list-fields tags", &["tags"]),
        ("gnt-job list-fields ops", &["ops"]),
        ("gnt-os show busybox", &["busybox:"]),
        ("gnt-group list", &["Group   Nodes Instances AllocPolicy NDParams", "default     3"]),
    ] {
        assert_mentions(cluster, line, words);
    }
    cluster.ok("node01", "gnt-instance stop web1");
    assert_eq!(cell(cluster, "instance", "status", "web1"), "ADMIN_down");
    cluster.ok("node01", "gnt-instance modify --offline web1 && gnt-instance stop web1");
    assert_eq!(cell(cluster, "instance", "status", "web1"), "ADMIN_offline");
    cluster.ok("node01", "gnt-instance stop --force web1");
    assert_eq!(cell(cluster, "instance", "status", "web1"), "ADMIN_offline");
    cluster.ok("node01", "gnt-instance modify --online web1 && gnt-instance start web1");
    cluster.ok("node01", "gnt-instance reboot web1");
    assert_eq!(cell(cluster, "instance", "status", "web1"), "running");

    let running = cluster.submit("gnt-debug delay --submit --no-master -n node03 1");
    let waiting = cluster.submit("gnt-debug delay --submit --no-master -n node03 0");
    cluster.ok("node01", &format!("gnt-job cancel {waiting}"));
    assert_mentions(cluster, &format!("gnt-job watch {running}"), &["Output from job"]);
    assert_mentions(cluster, &format!("gnt-job info {waiting}"), &["Status: canceled"]);
    assert_mentions(cluster, &format!("gnt-job show {running}"), &["Status: success"]);
    cluster.ok("node01", &format!("gnt-job archive {running}"));
    assert_eq!(cluster.run("node01", &format!("gnt-job list {running}")).code(), 1);
    assert_mentions(cluster, &format!("gnt-job info {running}"), &["Status: success", "OP_TEST_DELAY"]);
    assert_eq!(cluster.run("node01", "gnt-job info 99999").code(), 1);
    cluster.fails("gnt-debug submit-job /dev/zero", &["'input-file-size'"]);

    cluster.ok("node02", "gnt-cluster masterfailover");
    assert_eq!(cluster.master("node03"), "node02");
    // The new master has the archived job. If its archive is missing, it asks the other nodes.
    let archive = "/var/lib/cardume/job-archive/current.jsonl";
    cluster.ok("node02", &format!("grep -q '^{{\"id\":{running},.*\"user\":\"root\"' {archive} && rm {archive}"));
    assert_mentions(cluster, &format!("gnt-job info {running}"), &["Status: success"]);
    cluster.ok("node01", "gnt-cluster master-failover");
    shut_down_and_verify(cluster);
}

#[test]
fn commands_and_files_reach_every_node() {
    let cluster = &with_instances();
    let output = cluster.ok("node02", "gnt-cluster command -M 'hostname; test -d /srv'");
    for node in ["node01", "node02", "node03"] {
        assert!(output.contains(&format!("node: {node}\n{node}: {node}\n\nreturn code = 0")), "{output}");
    }
    assert_eq!(cluster.run("node01", "gnt-cluster command -n node03 false").code(), 1);
    cluster.ok("node02", "head -c 2000000 /dev/urandom >/run/note && chmod 640 /run/note");
    cluster.ok("node02", "gnt-cluster copyfile /run/note");
    let sums = cluster.ok("node01", "gnt-cluster command 'stat -c %a /run/note; sha256sum /run/note'");
    let sums: Vec<&str> = sums.lines().filter(|line| line.ends_with("/run/note")).collect();
    assert!(sums.len() == 3 && sums.iter().all(|sum| *sum == sums[0]), "{sums:?}");

    // The new name resolves to another address, which becomes the master IP.
    cluster.ok("node01", "gnt-cluster rename -f vm3");
    assert_mentions(cluster, "gnt-cluster info", &["Cluster name: vm3"]);
    eventually("the master has the new address and no longer the old one", || {
        let addresses = cluster.ok("node01", "ip -4 addr show br0");
        addresses.contains("10.0.0.12/") && !addresses.contains("10.0.0.20/")
    });
    cluster.ok("node01", "gnt-cluster rename -f cluster01");

    for (line, why) in [
        ("gnt-storage diagnose", "There are no external storage providers"),
        ("gnt-debug allocator", "the cluster chooses the nodes"),
    ] {
        cluster.fails(line, &["does not exist in Cardume", why]);
    }
    shut_down_and_verify(cluster);
}

#[test]
fn a_node_is_marked_offline_before_it_is_powered_off() {
    let cluster = &with_instances();
    cluster.ok("node01", "cardume ha fence node03 fence_lab port=node03 action=off");
    assert_prints(cluster, "gnt-node power status --no-headers node03", "node03 on\n");
    assert_prints(cluster, "gnt-node health --no-headers node03", "node03 OK\n");
    cluster.fails("gnt-node power off -f node03 node01", &["'node01' is the master"]);
    cluster.ok("node01", "gnt-node power off -f --dry-run node03");
    assert_prints(cluster, "gnt-node list --no-headers -o offline node03", "N\n");
    cluster.ok("node01", "gnt-node power off -f node03");
    assert_prints(cluster, "gnt-node list --no-headers -o offline,powered node03", "Y N\n");
    assert_prints(cluster, "gnt-node power status --no-headers node03", "node03 off\n");
}
