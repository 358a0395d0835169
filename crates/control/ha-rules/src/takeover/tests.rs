//! Table tests of takeover planning.

use model::standby::{Promotion, Site, StandbyChange};
use model::{Command, Evidence, Fence, InstanceChange, NodeChange};

use super::*;
use crate::testing::{add, add_diskless, boot, cluster, outdate, run, vm};

fn die(state: &mut State, number: u64) {
    let node = NodeId(number);
    let evidence = Evidence::LeaseEnded { silent_ms: 1460, wait_ms: 1451, of_older_master: false, voters: vec![] };
    let generation = state.nodes[&node].generation;
    run(state, Command::NodeDead { node, generation, evidence });
}

fn modify(state: &mut State, number: u64, change: NodeChange) {
    run(state, Command::ModifyNode { node: NodeId(number), change });
}

fn offline(state: &mut State, number: u64) {
    modify(state, number, NodeChange { offline: Some(true), ..NodeChange::default() });
}

fn drain(state: &mut State, number: u64) {
    modify(state, number, NodeChange { drained: Some(true), ..NodeChange::default() });
}

fn hosts(memory: &[(u64, u64)]) -> BTreeMap<NodeId, Host> {
    memory.iter().map(|(node, mib)| (NodeId(*node), Host::with_memory(*mib))).collect()
}

fn lines(state: &State, choices: Vec<Choice>) -> Vec<String> {
    let line = |choice: Choice| {
        let name = &state.instances[&choice.instance].name;
        match choice.to {
            Ok((node, why)) => format!("{name} -> {}: {why}", state.node_name(node)),
            Err(why) => format!("{name} stays: {why}"),
        }
    };
    choices.into_iter().map(line).collect()
}

/// Each row: description, setup, free memory by node, expected plan.
#[test]
fn instances_go_where_their_data_and_memory_are() {
    type Row = (&'static str, fn(&mut State), &'static [(u64, u64)], &'static [&'static str]);
    let rows: &[Row] = &[
        (
            "the important ones first, then by name",
            |state| {
                add(state, 1, 128, 5, &[1, 2]);
                add(state, 2, 128, 9, &[1, 2]);
                add(state, 3, 128, 5, &[1, 2]);
                die(state, 1);
            },
            &[(2, 1000)],
            &[
                "vm2 -> node02: node02 has in-sync replicas and 1000 MiB free",
                "vm1 -> node02: node02 has in-sync replicas and 872 MiB free",
                "vm3 -> node02: node02 has in-sync replicas and 744 MiB free",
            ],
        ),
        (
            "a node that has not reported is assumed to have capacity",
            |state| {
                add(state, 1, 128, 5, &[1, 2]);
                die(state, 1);
            },
            &[],
            &["vm1 -> node02: node02 has in-sync replicas"],
        ),
        (
            "what does not fit leaves its place to a smaller one",
            |state| {
                add(state, 1, 600, 9, &[1, 2]);
                add(state, 2, 512, 5, &[1, 2]);
                add(state, 3, 200, 1, &[1, 2]);
                die(state, 1);
            },
            &[(2, 900)],
            &[
                "vm1 -> node02: node02 has in-sync replicas and 900 MiB free",
                "vm2 stays: its 512 MiB of memory fit on no node that has its data: node02 has 300 MiB free",
                "vm3 -> node02: node02 has in-sync replicas and 300 MiB free",
            ],
        ),
        (
            "most free memory",
            |state| {
                add(state, 1, 128, 5, &[1, 2, 3]);
                die(state, 1);
            },
            &[(2, 400), (3, 500)],
            &["vm1 -> node03: node03 has in-sync replicas and 500 MiB free"],
        ),
        (
            "rather one that was not booted since",
            |state| {
                add(state, 1, 128, 5, &[1, 2, 3]);
                boot(state, 3, "second");
                die(state, 1);
            },
            &[(2, 400), (3, 500)],
            &["vm1 -> node02: node02 has in-sync replicas and 400 MiB free"],
        ),
        (
            "rather one that is not drained, even if it was booted",
            |state| {
                add(state, 1, 128, 5, &[1, 2, 3]);
                boot(state, 3, "second");
                drain(state, 2);
                die(state, 1);
            },
            &[(2, 400), (3, 500)],
            &["vm1 -> node03: node03 has in-sync replicas and 500 MiB free; it has rebooted since the last resync, \
                 so writes that the guest had not flushed may be missing"],
        ),
        (
            "a drained one if there is no other",
            |state| {
                add(state, 1, 128, 5, &[1, 2]);
                drain(state, 2);
                die(state, 1);
            },
            &[(2, 400)],
            &["vm1 -> node02: node02 has in-sync replicas and 400 MiB free; it is drained, but no other node could \
                 take it"],
        ),
        (
            "never one that is offline",
            |state| {
                add(state, 1, 128, 5, &[1, 2]);
                offline(state, 2);
                die(state, 1);
            },
            &[(2, 400)],
            &["vm1 stays: no other node can run it with its data: node02 is marked offline"],
        ),
        (
            "never one that is dead, or not in sync",
            |state| {
                add(state, 1, 128, 5, &[1, 2]);
                add(state, 2, 128, 5, &[1, 2]);
                outdate(state, 1, 2);
                die(state, 1);
                die(state, 2);
            },
            &[],
            &[
                "vm1 stays: no other node can run it with its data: node02 is dead",
                "vm2 stays: no other node can run it with its data: node02 is dead",
            ],
        ),
        (
            "its replica left",
            |state| {
                add(state, 1, 128, 5, &[1, 2]);
                outdate(state, 1, 2);
                die(state, 1);
            },
            &[],
            &[
                "vm1 stays: no other node can run it with its data: the replica of disk/0 on node02 is not in sync: it left \
                 in version 1.2",
            ],
        ),
        (
            "the only replica",
            |state| {
                add(state, 1, 128, 5, &[1]);
                die(state, 1);
            },
            &[],
            &["vm1 stays: no other node has a replica of its disks"],
        ),
        (
            "files are not taken over, and neither is what is not strict",
            |state| {
                add(state, 1, 128, 5, &[]);
                add(state, 2, 128, 5, &[1, 2]);
                die(state, 1);
                run(state, Command::Disarm { node: NodeId(2) });
            },
            &[],
            &[
                "vm1 stays: its disks are local files on its node",
                "vm2 stays: disk/0 is in manual mode: node02, which has a replica of it, is not armed",
            ],
        ),
        (
            "an instance without mirrored disks waits until its node is fenced",
            |state| {
                add_diskless(state, 1, false);
                die(state, 1);
            },
            &[],
            &["vm1 stays: it is diskless, and nothing can confirm that node01 is off: it has neither a fence agent \
                 nor a watchdog"],
        ),
        (
            "with an agent that has not answered yet",
            |state| {
                add_diskless(state, 1, false);
                let fence = Some(Fence { agent: "fence_x".into(), options: BTreeMap::new() });
                run(state, Command::SetFence { node: NodeId(1), fence });
                die(state, 1);
            },
            &[],
            &["vm1 stays: it is diskless, and node01 has to be powered off first; fence_x has not confirmed that"],
        ),
        (
            "an agent counts for nothing with an option that an older version took",
            |state| {
                add_diskless(state, 1, false);
                let fence =
                    Some(Fence { agent: "fence_x".into(), options: [("method".into(), "cycle".into())].into() });
                run(state, Command::SetFence { node: NodeId(1), fence });
                die(state, 1);
            },
            &[],
            &["vm1 stays: it is diskless, and the fence agent of node01 has unsafe options"],
        ),
        (
            "then on any node, or at once if that was asked for",
            |state| {
                run(state, Command::SetWatchdog { node: NodeId(1), seconds: Some(10) });
                add_diskless(state, 1, false);
                add_diskless(state, 2, true);
                die(state, 1);
                let (node, generation) = (NodeId(1), state.nodes[&NodeId(1)].generation);
                run(state, Command::NodeOff { node, generation, evidence: Evidence::Watchdog { seconds: 10 } });
            },
            &[(2, 500), (3, 400)],
            &["vm1 -> node02: node02 can run it and 500 MiB free", "vm2 -> node03: node03 can run it and 400 MiB free"],
        ),
        (
            "its own node, when it is back in a new generation",
            |state| {
                add(state, 1, 128, 5, &[1, 2]);
                outdate(state, 1, 2);
                boot(state, 1, "second");
            },
            &[(1, 700)],
            &["vm1 -> node01: node01 has in-sync replicas and 700 MiB free; it has rebooted since the last resync, \
                 so writes that the guest had not flushed may be missing"],
        ),
        (
            "what is not to run, and what runs, is left alone",
            |state| {
                add(state, 1, 128, 5, &[1, 2]);
                add(state, 2, 128, 5, &[2, 1]);
                let change = Box::new(InstanceChange::want(AdminState::Down));
                run(state, Command::ModifyInstance { instance: vm(1), change });
                die(state, 1);
            },
            &[],
            &[],
        ),
    ];
    for (what, make, memory, expected) in rows {
        let mut state = cluster();
        make(&mut state);
        let choices = plan(&state, &hosts(memory));
        for choice in &choices {
            // The state machine accepts every planned takeover.
            if let Ok((to, reason)) = &choice.to {
                let takeover = Command::Takeover { instance: choice.instance, to: *to, reason: reason.clone() };
                let applied = run(&mut state, takeover);
                assert!(matches!(applied, model::Applied::Run(_)), "{what}: {applied:?}");
            }
        }
        assert_eq!(lines(&state, choices), *expected, "{what}");
    }
}

#[test]
fn a_rehearsal_is_the_plan_for_one_node() {
    let mut state = cluster();
    add(&mut state, 1, 128, 5, &[1, 2]);
    add(&mut state, 2, 128, 5, &[2, 1]);
    add(&mut state, 3, 128, 5, &[3, 1]);
    let memory = hosts(&[(1, 1000), (2, 500)]);
    assert_eq!(
        lines(&state, rehearse(&state, NodeId(1), &memory)),
        ["vm1 -> node02: node02 has in-sync replicas and 500 MiB free"]
    );
    assert_eq!(
        lines(&state, rehearse(&state, NodeId(3), &memory)),
        ["vm3 -> node01: node01 has in-sync replicas and 1000 MiB free"],
        "the master's death too"
    );
    assert_eq!(rehearse(&state, NodeId(4), &memory), []);
    // Only the failing node's instances are reported, but all orphans consume memory.
    die(&mut state, 2);
    assert_eq!(
        lines(&state, rehearse(&state, NodeId(3), &memory)),
        ["vm3 -> node01: node01 has in-sync replicas and 872 MiB free"]
    );
    assert_eq!(rehearse(&state, NodeId(2), &memory), [], "dead already");
}

#[test]
fn a_node_that_lacks_something_is_passed_over() {
    let mut state = cluster();
    add(&mut state, 1, 128, 5, &[1, 2, 3]);
    die(&mut state, 1);
    let need = placement::Need::Hypervisor(state.instances[&vm(1)].hypervisor.clone());
    let lacking = placement::Inventory { unmet: vec![(need, "it is not installed".into())], ..Default::default() };
    let mut hosts_by_node = hosts(&[(2, 100), (3, 500)]);
    hosts_by_node.get_mut(&NodeId(3)).unwrap().inventory = Some(lacking);
    let nowhere =
        "vm1 stays: no node that has its data can run it: node02 has 100 MiB free; node03: it is not installed";
    assert_eq!(lines(&state, plan(&state, &hosts_by_node)), [nowhere]);
    hosts_by_node.insert(NodeId(2), Host::with_memory(200));
    assert_eq!(
        lines(&state, plan(&state, &hosts_by_node)),
        ["vm1 -> node02: node02 has in-sync replicas and 200 MiB free"]
    );
}

#[test]
fn a_node_that_has_failed_its_start_trial_is_the_last_choice() {
    let mut state = cluster();
    add(&mut state, 1, 128, 5, &[1, 2, 3]);
    die(&mut state, 1);
    let failed = TrialOutcome::Failed("no\u{1b} tap".into());
    let own = state.instances[&vm(1)].hypervisor.as_str();
    for (hypervisor, outcome, other_mib, expected) in [
        (own, &failed, 200, "node02 has in-sync replicas and 200 MiB free"),
        (own, &failed, 100, "500 MiB free; it may not start there, as a trial start has failed (no tap)"),
        ("another", &failed, 200, "node03 has in-sync replicas and 500 MiB free"),
        (own, &TrialOutcome::Unknown, 200, "500 MiB free; no trial shows whether it would start there"),
    ] {
        let mut hosts_by_node = hosts(&[(2, other_mib), (3, 500)]);
        let trials = [(hypervisor.to_owned(), outcome.clone())].into();
        hosts_by_node.get_mut(&NodeId(3)).unwrap().inventory =
            Some(placement::Inventory { trials, ..Default::default() });
        let found = lines(&state, plan(&state, &hosts_by_node));
        assert!(found[0].starts_with("vm1 -> ") && found[0].ends_with(expected), "{found:?}");
    }
}

#[test]
fn a_silent_node_gets_nothing_and_is_not_called_offline() {
    let mut state = cluster();
    add(&mut state, 1, 128, 5, &[1, 2]);
    add(&mut state, 2, 128, 5, &[1, 2, 3]);
    let choices = rehearse_without(&state, NodeId(1), &hosts(&[(2, 900), (3, 500)]), &[NodeId(2)].into());
    assert_eq!(
        lines(&state, choices),
        [
            "vm1 stays: no other node can run it with its data: the master cannot reach node02",
            "vm2 -> node03: node03 has in-sync replicas and 500 MiB free",
        ]
    );
}

#[test]
fn a_standby_vm_is_preferred_even_on_a_full_and_drained_node() {
    let (mut state, _) = model::testing::protected();
    drain(&mut state, 2);
    let hosts = hosts(&[(1, 9000), (2, 0), (3, 9000)]);
    let expected = ["vm1 -> node02: node02 has its standby VM and in-sync replicas"];
    assert_eq!(lines(&state, rehearse(&state, NodeId(1), &hosts)), expected);
    boot(&mut state, 1, "second");
    assert_eq!(lines(&state, plan(&state, &hosts)), expected);
    assert_eq!(plan_without(&state, &hosts, &[NodeId(2)].into()).remove(0).to.unwrap().0, NodeId(3));
}

#[test]
fn a_damaged_replica_is_the_last_resort_and_is_named() {
    use model::damage::{DamageChange, Differences};
    for (nodes, expected) in [(&[1, 2, 3][..], "-> node03"), (&[1, 2], "on node02 is damaged")] {
        let mut state = cluster();
        add(&mut state, 1, 512, 0, nodes);
        let disk = state.instances[&vm(1)].disks[0].clone();
        let damaged = [(disk.mirror.unwrap().replica_on(NodeId(2)).unwrap().0, 4096)].into();
        let (repaired, differences) = (BTreeSet::new(), Differences::default());
        let found = DamageChange::Found { disk: disk.id, damaged, repaired, differences };
        run(&mut state, Command::Snapshot(model::snapshot::SnapshotChange::Damage(found)));
        run(&mut state, Command::Compared { disk: disk.id, differing: 4096 });
        die(&mut state, 1);
        let planned = lines(&state, plan(&state, &hosts(&[(2, 4096), (3, 1024)])));
        assert!(planned[0].contains(expected), "{planned:?}");
    }
}

#[test]
fn an_instance_that_another_site_has_promoted_is_not_taken_over() {
    let mut state = cluster();
    add(&mut state, 1, 128, 5, &[1, 2]);
    let site = Site { id: model::Uuid::from_u128(7), name: "second".into() };
    let mark = Promotion { instance: vm(1), number: 1, site, at: model::Timestamp(0), repository_id: "r".into() };
    run(&mut state, Command::Standby { instance: vm(1), change: StandbyChange::Seen(mark) });
    die(&mut state, 1);
    let planned = lines(&state, plan(&state, &hosts(&[(2, 1000)])));
    assert_eq!(planned, ["vm1 stays: cluster 'second' has promoted or restored it"]);
}
