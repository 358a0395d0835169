//! Site customisation and upkeep: hooks, restricted commands, certificates, disk replacement and killing jobs.

use rpc::{ClusterCa, Identity};

use crate::support::*;

/// Installs a shell script on a node.
fn install_script(cluster: &Cluster, node: &str, path: &str, text: &str) {
    let (dir, _) = path.rsplit_once('/').unwrap();
    cluster.ok(node, &format!("mkdir -p {dir} && cat >{path} <<'END' && chmod 755 {path}\n#!/bin/sh\n{text}\nEND"));
}

#[test]
fn hooks_see_the_operation_and_may_refuse_it() {
    let cluster = formed(3, false);
    let refuse = "[ \"$GANETI_INSTANCE_DISK_TEMPLATE\" != diskless ] || { echo no disks; exit 1; }";
    install_script(&cluster, "node02", "/run/hooks/instance-add-pre.d/10-disks", refuse);
    install_script(&cluster, "node01", "/run/hooks/global-post.d/record", "env >>/run/received");
    install_script(&cluster, "node03", "/run/hooks/cluster-verify-post.d/raid", "echo disk 3 is broken; exit 1");

    let words = ["hooks execution failed", "node: node02, script: instance-add-pre.d/10-disks, output: no disks"];
    cluster.fails(&format!("{ADD_FAKE} -t diskless -n node02 web1"), &words);
    assert_eq!(cluster.status_of("node01", "web1"), None);

    cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 16m -n node02 web1"));
    let environment = cluster.ok("node01", "cat /run/received");
    for line in ["OP_CODE=OP_INSTANCE_CREATE", "INSTANCE_PRIMARY=node02", "POST_STATUS=success", "HOOKS_PHASE=post"] {
        assert!(
            environment.lines().any(|output| output == format!("GANETI_{line}")),
            "{line} is not in\n{environment}"
        );
    }

    let facts = "cd /run/cardume/ssconf && cat ssconf_master_node ssconf_instance_list ssconf_online_nodes";
    eventually("scripts can read what there is", || {
        cluster.run("node03", facts).stdout == "node01\nweb1\nnode01\nnode02\nnode03\n"
    });

    let verify = cluster.run("node01", "gnt-cluster verify");
    assert_eq!(verify.code(), 1);
    for found in ["  - ERROR: node node03: Script cluster-verify-post.d/raid failed, output:", "      disk 3 is broken"]
    {
        assert!(verify.stdout.lines().any(|line| line.ends_with(found)), "{}", verify.stdout);
    }
    cluster.ok("node03", "rm -r /run/hooks");
    cluster.ok("node01", "gnt-instance shutdown web1");
    cluster.assert_healthy("node01");
}

#[test]
fn restricted_commands_run_on_nodes_and_jobs_can_be_killed() {
    let cluster = formed(2, true);
    for node in ["node01", "node02"] {
        install_script(&cluster, node, "/run/restricted/raid", "echo sound on $(hostname)");
    }
    let output = cluster.ok("node01", "gnt-node restricted-command raid node01 node02");
    let line = "------------------------------------------------";
    assert_eq!(output, format!("{line}\nNode: node01\nsound on node01\n{line}\nNode: node02\nsound on node02\n"));
    let failed = |text: &str| {
        let output = cluster.run("node01", "gnt-node restricted-command -g default raid");
        assert!(output.code() == 1 && output.stdout.contains(text), "{}", output.stdout);
    };
    failed("failed on node witness");
    cluster.ok("node02", "chmod 775 /run/restricted/raid");
    failed("failed on node node02: '/run/restricted/raid' may be written by others than root");

    // A running job is killed while it waits.
    let job = cluster.submit("gnt-debug delay --submit --no-master -n node02 3600");
    eventually("the job runs", || {
        cluster.ok("node01", &format!("gnt-job list --no-headers -o status {job}")).trim() == "running"
    });
    cluster.fails(&format!("gnt-job cancel {job}"), &["can't be cancelled any more"]);
    cluster.ok("node02", &format!("gnt-job cancel --kill {job}"));
    cluster.fails(&format!("gnt-job wait {job}"), &["was ended by request"]);
    cluster.assert_healthy("node01");
}

#[test]
fn certificates_are_renewed_without_interruption() {
    let cluster = formed(2, true);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 web1"));
    let file = |node: &str, name: &str| {
        std::fs::read_to_string(cluster.at(node).state_dir().join("identity").join(name)).unwrap()
    };
    let body = |pem: &str| pem.lines().filter(|line| !line.starts_with("--")).collect::<String>();
    let presented = |node: &str| {
        let script = "import ssl; print(ssl.get_server_certificate((\"127.0.0.1\", 5080)))";
        body(&cluster.ok(node, &format!("/usr/bin/python3 -c '{script}'")))
    };
    let nodes = ["node01", "node02", "witness"];
    let before = nodes.map(|node| (file(node, "ca.crt"), file(node, "node.crt"), file(node, "node.key")));

    let output = cluster.ok("node02", "gnt-cluster renew-crypto --new-node-certificates");
    assert_eq!(output, "The nodes have new certificates, signed by the same CA as before\n");
    for (node, (ca, certificate, key)) in nodes.into_iter().zip(before) {
        assert_eq!(file(node, "ca.crt"), ca);
        assert!(file(node, "node.crt") != certificate && file(node, "node.key") != key, "{node} has its old one");
        assert_eq!(presented(node), body(&file(node, "node.crt")));
    }
    // The nodes authenticate with the new certificates, also after a restart.
    cluster.stop("node02").unwrap();
    cluster.start("node02").unwrap();
    cluster.wait_for_master("node02");
    cluster.wait_for_sync("node01");

    cluster.ok("node01", "gnt-cluster rename -f vm3");
    assert_eq!(presented("node01"), body(&file("node01", "node.crt")));
    let identity = Identity::load(&cluster.at("node01").state_dir().join("identity")).unwrap().unwrap();
    let has = |name: &str| identity.chain()[0].windows(name.len()).any(|part| part == name.as_bytes());
    assert!(has("vm3"));

    let own = ClusterCa::generate("site").unwrap();
    cluster.ok("node02", &format!("cat >/run/api.pem <<'END'\n{}END", own.to_pem()));
    cluster.ok("node02", "gnt-cluster renew-crypto --rapi-certificate=/run/api.pem");
    assert_eq!(presented("node01"), body(&own.cert_pem()));
    cluster.refused("node02", "gnt-cluster renew-crypto --rapi-certificate=/etc/hosts", 1, &["certificate"]);
    cluster.ok("node01", "gnt-cluster renew-crypto --new-rapi-certificate");
    assert_eq!(presented("node01"), body(&file("node01", "node.crt")));
    cluster.ok("node01", "gnt-instance shutdown web1");
    cluster.assert_healthy("node01");
}

#[test]
fn broken_replicas_are_recreated() {
    let cluster = formed(3, true);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 --no-start web1"));
    let output = cluster.ok("node01", "gnt-instance replace-disks -a web1");
    assert!(output.contains("No disks need replacement for instance 'web1'"), "{output}");
    cluster.ok("node01", "gnt-instance replace-disks -I hail web1");
    let nodes = || cluster.table("node01", "instance", "pnode,snodes");
    assert_eq!(nodes(), [["node01", "node03"]]);
    let replicas = || {
        let disks = cluster.disk_reports("node01").unwrap();
        let reports = disks[0].replicas.iter().map(|it| (it.node.clone(), it.report.as_ref().unwrap().replica));
        reports.collect::<std::collections::BTreeMap<_, _>>()
    };
    let before = replicas();
    cluster.ok("node01", "gnt-instance replace-disks -p web1");
    assert_eq!(nodes(), [["node01", "node03"]]);
    let after = replicas();
    assert!(after["node01"] != before["node01"] && after["node03"] == before["node03"], "{before:?} {after:?}");

    // A running instance is migrated, not rebooted.
    cluster.ok("node01", "gnt-instance startup web1");
    let output = cluster.ok("node01", "gnt-instance replace-disks -p web1");
    assert_eq!(output.matches("MiB of memory sent").count(), 2, "{output}");
    assert_ne!(replicas()["node01"], after["node01"]);
    cluster.ok("node01", "gnt-instance shutdown web1");

    let with_defaults = "GNT_INSTANCE_LIST=\"--no-headers --separator ' in ' -o name,pnode\" gnt-instance list";
    assert_eq!(
        cluster.ok("node01", &format!("{with_defaults}; {with_defaults} -o snodes")),
        "web1 in node01\nnode03\n"
    );
    cluster.assert_healthy("node01");
}
