use super::super::testing;
use super::*;
use model::{InstanceId, RunId};

/// Returns the status and memory of `vm1` after `change` is applied to the state and the live data.
fn status_of(change: impl FnOnce(&mut State, &mut Live)) -> (String, Cell) {
    let mut state = testing::cluster();
    let mut live = testing::live(&state);
    change(&mut state, &mut live);
    let instance = state.instance_by_name("vm1").unwrap();
    let runs = Runs::new(&live);
    let at = |field| cell(&state, &live, &runs, instance, field);
    (at("status").1.as_str().unwrap().to_owned(), at("oper_ram"))
}

fn vm1(state: &mut State) -> &mut Instance {
    let id: InstanceId = state.instance_by_name("vm1").unwrap().id;
    state.instances.get_mut(&id).unwrap()
}

fn runs_of(live: &mut Live, node: u64) -> &mut Vec<LiveInstance> {
    match live.facts.get_mut(&NodeId(node)).unwrap() {
        Asked::Answer(facts) => &mut facts.instances,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_status_combines_desired_and_observed_state() {
    let memory = Cell::value(256);
    let none = Cell::empty(CellState::Unavailable);
    assert_eq!(status_of(|_, _| {}), ("running".into(), memory.clone()));
    assert_eq!(status_of(|state, _| vm1(state).want = AdminState::Down), ("ERROR_up".into(), memory.clone()));
    assert_eq!(status_of(|_, live| runs_of(live, 1).clear()), ("ERROR_down".into(), none.clone()));
    let off = |want| {
        status_of(|state, live| {
            vm1(state).want = want;
            runs_of(live, 1).clear();
        })
    };
    assert_eq!(off(AdminState::Down), ("ADMIN_down".into(), none.clone()));
    assert_eq!(off(AdminState::UserDown), ("USER_down".into(), none.clone()));
    assert_eq!(off(AdminState::Offline), ("ADMIN_offline".into(), none.clone()));
    // A different run with the same name does not count.
    assert_eq!(status_of(|_, live| runs_of(live, 1)[0].run = RunId(77)).0, "ERROR_down");
    assert_eq!(status_of(|_, live| runs_of(live, 1)[0].state = "paused".into()).0, "running");
    assert_eq!(status_of(|_, live| runs_of(live, 1)[0].state = "io-error".into()).0, "ERROR_ioerror");
    assert_eq!(status_of(|_, live| runs_of(live, 1)[0].state = "asleep".into()).0, "ERROR_asleep");
    assert_eq!(status_of(|_, live| runs_of(live, 1)[0].state = "unmanaged".into()).0, "ERROR_unmanaged");
    assert_eq!(status_of(|_, live| runs_of(live, 1)[0].state = "crashed".into()), ("ERROR_down".into(), none));
    let moved = status_of(|_, live| {
        let run = runs_of(live, 1).remove(0);
        runs_of(live, 2).push(run);
    });
    assert_eq!(moved, ("ERROR_wrongnode".into(), memory.clone()));
    // A second run elsewhere is ignored while the committed run is on the primary.
    let twice = status_of(|_, live| {
        let run = runs_of(live, 1)[0].clone();
        runs_of(live, 2).push(run);
    });
    assert_eq!(twice.0, "running");
}

#[test]
fn the_guest_agents_fields_are_those_of_the_current_run() {
    let state = testing::cluster();
    let mut live = testing::live(&state);
    let fields = |live: &Live| {
        let vm1 = state.instance_by_name("vm1").unwrap();
        ["guest_agent", "guest_ips", "guest_os_name"].map(|field| cell(&state, live, &Runs::new(live), vm1, field))
    };
    assert_eq!(fields(&live), [CellState::Unavailable; 3].map(Cell::empty));
    let (ips, os_name) = (vec!["10.0.0.5".parse().unwrap()], Some("Debian 12".into()));
    runs_of(&mut live, 1)[0].guest = Some(GuestInfo { agent: "running".into(), ips, os_name });
    assert_eq!(fields(&live), [json!("running"), json!(["10.0.0.5"]), json!("Debian 12")].map(Cell::value));
    runs_of(&mut live, 1)[0].run = RunId(77);
    assert_eq!(fields(&live), [CellState::Unavailable; 3].map(Cell::empty));
}

#[test]
fn a_migrating_instance_is_running_throughout() {
    let migration = model::Migration {
        id: model::Uuid::from_u128(5),
        to: model::NodeGeneration { node: NodeId(2), generation: model::Generation(1) },
        run: RunId(77),
    };
    let incoming = |live: &mut Live| {
        let mut run = runs_of(live, 1)[0].clone();
        (run.run, run.state) = (RunId(77), "inmigrate".into());
        runs_of(live, 2).push(run);
    };
    let at = |source: &'static str, handed_over: bool, gone: bool| {
        status_of(|state, live| {
            incoming(live);
            runs_of(live, 1)[0].state = source.into();
            if gone {
                runs_of(live, 1).clear();
            }
            let vm1 = vm1(state);
            if handed_over {
                (vm1.primary, vm1.run) = (NodeId(2), Some(RunId(77)));
            } else {
                vm1.migration = Some(migration);
            }
        })
        .0
    };
    assert_eq!(at("running", false, false), "running");
    assert_eq!(at("postmigrate", false, false), "running");
    // After the handover, before the source process has exited.
    assert_eq!(at("postmigrate", true, false), "running");
    assert_eq!(at("running", true, true), "running");
    // The target cannot run before the handover.
    assert_eq!(at("running", false, true), "ERROR_down");
}

#[test]
fn active_disks_do_not_make_an_instance_running() {
    let mut state = testing::cluster();
    let id = state.instance_by_name("vm5").unwrap().id;
    let live = testing::live(&state);
    let shown = |state: &State| {
        let mut live = live.clone();
        runs_of(&mut live, 1).retain(|run| run.instance != "vm5");
        let at = |field| cell(state, &live, &Runs::new(&live), &state.instances[&id], field).1;
        (at("status"), at("disks_active"))
    };
    assert_eq!(shown(&state), (json!("ADMIN_down"), json!(false)));
    state.instances.get_mut(&id).unwrap().run = Some(RunId(70));
    assert_eq!(shown(&state), (json!("ADMIN_down"), json!(true)));
}

#[test]
fn a_mirrored_instance_names_its_secondary_node() {
    let state = testing::cluster();
    let live = Live::default();
    let vm5 = state.instance_by_name("vm5").unwrap();
    let at = |field| cell(&state, &live, &Runs::new(&live), vm5, field);
    assert_eq!(at("disk_template"), Cell::value("drbd"));
    assert_eq!(at("pnode"), Cell::value("node01"));
    assert_eq!(at("snodes"), Cell::value(json!(["node02"])));
}

#[test]
fn an_unavailable_node_decides_the_status() {
    let down = ("ERROR_nodedown".to_owned(), Cell::empty(CellState::NoData));
    let offline = ("ERROR_nodeoffline".to_owned(), Cell::empty(CellState::Offline));
    let answering = |asked| status_of(|_, live| _ = live.facts.insert(NodeId(1), asked));
    assert_eq!(answering(Asked::NoAnswer), down);
    assert_eq!(answering(Asked::Offline), offline);
    assert_eq!(status_of(|_, live| live.facts.clear()), down);
    assert_eq!(status_of(|state, _| state.nodes.get_mut(&NodeId(1)).unwrap().offline = true), offline);
    // The state overrides an earlier answer.
    assert_eq!(status_of(|state, _| state.nodes.get_mut(&NodeId(1)).unwrap().dead = true), down);
    let both = status_of(|state, _| {
        let node = state.nodes.get_mut(&NodeId(1)).unwrap();
        (node.dead, node.offline) = (true, true);
    });
    assert_eq!(both, offline);
}

#[test]
fn effective_and_custom_values_are_separate() {
    let state = testing::cluster();
    let live = Live::default();
    let runs = Runs::new(&live);
    let vm1 = state.instance_by_name("vm1").unwrap();
    let at = |field| cell(&state, &live, &runs, vm1, field);
    assert_eq!(at("be/vcpus"), Cell::value(1));
    assert_eq!(at("custom_beparams"), Cell::value(json!({"maxmem": 256, "minmem": 256})));
    assert_eq!(at("hvparams").1["acpi"], json!(true));
    assert_eq!(at("nic.links"), Cell::value(json!(["br0"])));
    assert_eq!(at("ip"), Cell::empty(CellState::Unavailable));
    assert_eq!(at("nic.ips"), Cell::value(json!([null])));
    assert_eq!(at("disk_usage"), Cell::value(10240));
}
