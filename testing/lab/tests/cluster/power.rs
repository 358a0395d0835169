//! Out-of-band power control, and nodes that return with an empty disk.

use crate::support::*;

#[test]
fn a_cluster_is_powered_off_and_on_and_readds_a_reinstalled_node() {
    let cluster = formed(3, false);
    let ok = |line: &str| cluster.ok("node01", line);
    let column = |what: &str, name: &str| cluster.table("node01", what, name).concat();
    let program = include_str!("oob.sh").replace("@FENCE@", ok("command -v fence_lab").trim());
    ok(&format!("cat >/run/oob <<'END'\n{program}END\nchmod 755 /run/oob"));
    ok("gnt-cluster modify --node-parameters=oob_program=/run/oob,spindle_count=2");
    ok("gnt-group modify --node-parameters=spindle_count=3 default");
    ok("gnt-node modify --node-parameters=spindle_count=4 node03");
    assert!(ok("gnt-node info node03").contains("oob_program: default (/run/oob)"));
    let health = ok("gnt-node health node02");
    assert!(health.contains("Item 'fan'") && health.contains("node02 WARNING"), "{health}");
    let open = ok("m=$(stat -c %a /run); chmod 0777 /run; gnt-node health node02 2>&1; chmod $m /run");
    assert!(open.contains("'/run' may be written by others"), "{open}");
    let hung = cluster.run("node01", "gnt-node power cycle -f --oob-timeout=1 node02");
    assert!(hung.code() == 1 && hung.stdout.contains("has not ended within 1 s"), "{}", hung.stdout);

    ok(&format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 vm1 && {ADD_FAKE} -t diskless --no-start -n node02 vm2"));
    ok(&format!("{ADD_FAKE} -t diskless --tags=db -n node02 vm3 && gnt-instance add-tags vm1 web"));
    ok("cardume rule set --after db --delay 1s web");
    let output = ok("gnt-cluster epo -f --all");
    assert!(
        output.contains("node01: to be switched off by hand\nnode02: switched off\nnode03: switched off"),
        "{output}"
    );
    // Two of three nodes are off, yet there is still a master.
    assert_eq!(column("instance", "admin_state"), ["down", "down", "down"]);
    ok("gnt-instance startup --ignore-offline vm2");
    assert_eq!(column("instance", "admin_state"), ["down", "up", "down"]);
    ok("gnt-instance shutdown --ignore-offline vm2");

    let mut on = cluster.at("node01").command("gnt-cluster epo -f --on node02".split(' ')).pty().unwrap();
    on.read_until("Waiting for node02", WAIT_TIMEOUT).unwrap();
    cluster.start("node02").unwrap();
    let (status, output) = on.finish(WAIT_TIMEOUT).unwrap();
    assert!(status.success(), "{output}");
    assert_eq!(column("instance", "status"), ["running", "ADMIN_down", "running"]);
    assert!(output.contains("Waiting 1 s before starting vm1"), "{output}");
    let jobs = ok("gnt-job list --finished -o summary");
    assert!(jobs.rfind("STARTUP(vm3)").unwrap() < jobs.rfind("STARTUP(vm1)").unwrap(), "{jobs}");
    assert_eq!(ok("gnt-cluster search-tags epo; ls /run/*.off"), "/nodes/node03 epo\n/run/node03.off\n");

    let state = cluster.at("node03").state_dir();
    std::fs::remove_dir_all(&state).and_then(|()| std::fs::create_dir(&state)).unwrap();
    cluster.start("node03").unwrap();
    cluster.wait_for_daemon("node03").unwrap();
    let taken = "gnt-node add --readd --reinstalled --primary-ip=10.0.0.6 node03";
    cluster.fails(taken, &["already used by node 'node02'"]);
    cluster.add_node("node01", "node03", &["--readd", "--reinstalled"]).unwrap();
    ok("gnt-node modify --drained=yes node02 && gnt-node add --readd node02");
    assert_eq!(column("node", "role,ndp/spindle_count"), ["M", "3", "C", "3", "C", "4"]);
    ok("gnt-node modify -C no node03 && gnt-node modify --auto-promote -C no node02");
    assert_eq!(column("node", "role"), ["M", "R", "C"]);

    cluster.fails("gnt-node powercycle --yes node02", &["has no fence agent"]);
    install_power_cycle_agent(&cluster, "node02");
    assert!(!is_off(&cluster, "node02"));
    ok("gnt-node powercycle --yes node02");
    assert!(is_off(&cluster, "node02"));
}

/// Configures a fence agent on node01 that can power-cycle a node.
pub fn install_power_cycle_agent(cluster: &Cluster, node: &str) {
    let agent = include_str!("fence_cycle.sh");
    cluster.ok("node01", &format!("cat >/run/fence_cycle <<'END'\n{agent}END\nchmod 755 /run/fence_cycle"));
    cluster.ok("node01", &format!("cardume ha fence {node} /run/fence_cycle port={node}"));
}

/// Returns whether a node's PDU outlet is off.
pub fn is_off(cluster: &Cluster, node: &str) -> bool {
    cluster.run("client", &format!("printf 'port={node}\\naction=status' | fence_lab")).code() == 2
}
