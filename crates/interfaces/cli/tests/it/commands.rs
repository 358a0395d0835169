//! Commands that query and print: tables, information, prompts, consoles and usage errors.

use std::io::Cursor;

use model::JobStatus;
use protocol::wire::{Cell, CellState, NodeStatus, Request, Resource, Table, Tree};
use protocol::{ErrorCode, Failure, Opcode};
use query::fields;
use serde_json::{Value, json};

use crate::common::{self, FakeDaemon, Reply, run, run_without_daemon, session};

fn table(what: Resource, names: &[&str], data: Vec<Vec<Cell>>) -> Reply {
    let table = Table { fields: names.iter().map(|name| fields::column(what, name)).collect(), data };
    Reply::Ok(serde_json::to_value(table).unwrap())
}

fn status(has_master: bool, cluster: bool) -> Reply {
    let status = NodeStatus {
        version: "0.1.0".into(),
        node: cluster.then(|| "node2".into()),
        cluster: cluster.then(|| "cluster01".into()),
        master: cluster.then(|| "node1.gnt.test".into()),
        has_master,
        incarnation: 1,
        term: 3,
        voters: Default::default(),
    };
    Reply::Ok(serde_json::to_value(status).unwrap())
}

#[test]
fn instances_are_listed() {
    let row = |name: &str, status: &str, memory: Cell| -> Vec<Cell> {
        [name, "kvm", "noop", "node1", status].map(Cell::value).into_iter().chain([memory]).collect()
    };
    let no_memory = Cell::empty(CellState::Unavailable);
    let rows = vec![row("vm1", "running", Cell::value(256)), row("vm2", "ADMIN_down", no_memory)];
    let usual = fields::defaults(Resource::Instance);
    let daemon = FakeDaemon::start(move |_| table(Resource::Instance, usual, rows.clone()));
    daemon.run(&["gnt-instance", "list"]).is(
        0,
        "Instance Hypervisor OS   Primary_node Status     Memory\n\
         vm1      kvm        noop node1        running      256M\n\
         vm2      kvm        noop node1        ADMIN_down      -\n",
        "",
    );
    daemon.run(&["cluster", "getmaster", "extra"]).is(1, "", "Error: Command getmaster expects no arguments\n");
    let done = daemon.run(&["gnt-instance", "list", "--no-headers", "--separator=:", "vm1", "vm2"]);
    assert_eq!(done.out, "vm1:kvm:noop:node1:running:256\nvm2:kvm:noop:node1:ADMIN_down:-\n");
    assert!(
        matches!(daemon.requests().last(), Some(Request::Query(query)) if query.names.as_ref().unwrap().len() == 2)
    );
    let shown: Value = serde_json::from_str(&daemon.run(&["gnt-instance", "list", "--json"]).out).unwrap();
    assert_eq!((&shown[0]["oper_ram"], &shown[1]["oper_ram"]), (&json!(256), &Value::Null));
}

#[test]
fn a_filter_selects_what_is_listed() {
    let row = |name: &str, role: &str, free: u64| {
        vec![Cell::value(name), Cell::value(free), Cell::value(free), Cell::value(role)]
    };
    let rows = vec![row("n1", "M", 100), row("n2", "C", 900), row("n3", "C", 50)];
    let daemon = FakeDaemon::start(move |_| table(Resource::Node, &["name", "mfree", "mfree", "role"], rows.clone()));
    let list = |args: &[&str]| daemon.run(&[&["gnt-node", "list", "--no-headers", "-o", "name,mfree"], args].concat());
    list(&["role == \"C\" and mfree > 60"]).is(0, "n2 900M\n", "");
    let Some(Request::Query(query)) = daemon.requests().pop() else { panic!() };
    assert_eq!((query.fields, query.names), (["name", "mfree", "mfree", "role"].map(str::to_owned).into(), None));
    list(&["-F", "mfree"]).is(0, "n1 100M\nn2 900M\nn3  50M\n", "");
    for (args, said) in [
        (&["nosuch == 1"][..], "Unknown field 'nosuch' in the filter"),
        (&["role =="], "Filter 'role ==': "),
        (&["-F"], "-F needs a filter expression"),
        (&["-F", "role", "=="], "Only one filter expression"),
    ] {
        let done = list(args);
        assert!(done.code == 1 && done.err.contains(said), "{done:?}");
    }
}

#[test]
fn tags_come_from_words_and_files() {
    let daemon = FakeDaemon::start(|request| match request {
        Request::Submit(_) => Reply::Ok(Value::from(7)),
        Request::Job { .. } => common::success(7),
        _ => table(Resource::Node, &["tags"], vec![vec![Cell::value(json!(["a", "b"]))]]),
    });
    daemon.run(&["gnt-node", "list-tags", "n1"]).is(0, "a\nb\n", "");
    let mut session = session(daemon.socket());
    session.input = Some(Box::new(Cursor::new("x\n\n y \n")));
    run(session, &["gnt-node", "add-tags", "--from", "-", "n1", "z"]).is(0, "", "");
    let submitted = daemon.requests().into_iter().find_map(|request| match request {
        Request::Submit(submit) => submit.ops.into_iter().next(),
        _ => None,
    });
    let Some(Opcode::TagsSet(op)) = submitted else { panic!("{submitted:?}") };
    assert_eq!((op.name.as_deref(), op.tags), (Some("n1"), ["x", "y", "z"].map(str::to_owned).into()));
    run_without_daemon(&["gnt-cluster", "add-tags"]).is(1, "", "No tags to be added\n");
    run_without_daemon(&["gnt-node", "remove-tags", "n1"]).is(1, "", "No tags to be removed\n");
}

#[test]
fn an_unknown_column_is_warned_of() {
    let daemon = FakeDaemon::start(|_| {
        table(Resource::Instance, &["nosuchfield"], vec![vec![Cell::empty(CellState::Unknown)]; 2])
    });
    daemon.run(&["gnt-instance", "list", "-o", "nosuchfield"]).is(
        14,
        "nosuchfield\n??\n??\n",
        "Warning: Queried for unknown fields nosuchfield\n",
    );
    daemon.run(&["gnt-instance", "list", "-o", "+nosuchfield"]);
    let asked = daemon.requests();
    let Some(Request::Query(query)) = asked.last() else { panic!("{asked:?}") };
    assert_eq!((query.fields.len(), query.fields[6].as_str()), (7, "nosuchfield"));
    assert_eq!(run_without_daemon(&["gnt-node", "list-fields", "nosuchfield"]).code, 14);
}

#[test]
fn columns_are_listed_without_a_daemon() {
    let done = run_without_daemon(&["gnt-job", "list-fields", "id", "received_ts"]);
    done.is(
        0,
        "Name        Type      Title    Description\n\
         id          Number    ID       Its number\n\
         received_ts Timestamp Received When it was submitted\n",
        "",
    );
}

#[test]
fn jobs_are_chosen_by_state() {
    let row = |id: u64, status: &str| {
        vec![Cell::value(id), Cell::value(status), Cell::value(json!(["TEST_DELAY(0)"])), Cell::value(status)]
    };
    let daemon = FakeDaemon::start(move |_| {
        let rows = vec![row(1, "success"), row(2, "error"), row(10, "running"), row(11, "waiting")];
        table(Resource::Job, &["id", "status", "summary", "status"], rows)
    });
    let ids = |options: &[&str]| daemon.run(&[&["gnt-job", "list", "--no-headers"], options].concat()).out;
    assert_eq!(ids(&["--error"]), " 2 error TEST_DELAY(0)\n".trim_start());
    assert_eq!(ids(&["--pending", "--running"]), "10 running TEST_DELAY(0)\n11 waiting TEST_DELAY(0)\n");
    assert_eq!(ids(&["--finished"]), "1 success TEST_DELAY(0)\n2 error   TEST_DELAY(0)\n");
    assert_eq!(ids(&[]).lines().count(), 4);
}

#[test]
fn operating_systems_are_listed_with_their_variants() {
    let row = |name: &str, variants: Value, valid: bool, hidden: bool| {
        let cells = [json!(name), variants, json!(valid), json!(hidden), json!(false)];
        cells.into_iter().map(Cell::value).collect::<Vec<_>>()
    };
    let daemon = FakeDaemon::start(move |_| {
        let rows = vec![
            row("busybox", json!(["default", "tiny"]), true, false),
            row("noop", json!([]), true, false),
            row("broken", json!([]), false, false),
            row("secret", json!([]), true, true),
        ];
        table(Resource::Os, &["name", "variants", "valid", "hidden", "blacklisted"], rows)
    });
    daemon.run(&["gnt-os", "list"]).is(0, "Name           \nbusybox+default\nbusybox+tiny\nnoop\n", "");
}

#[test]
fn information_is_shown() {
    let tree = Tree::map([("Cluster name", Tree::text("cluster01")), ("Tags", Tree::List(vec![]))]);
    let daemon = FakeDaemon::start(move |request| match request {
        protocol::wire::Request::ClusterSettings => Reply::Ok(serde_json::json!({"serial_no": 4})),
        _ => Reply::Ok(serde_json::to_value(&tree).unwrap()),
    });
    daemon.run(&["gnt-cluster", "info"]).is(0, "Cluster name: cluster01\nTags: \n", "");
    daemon.run(&["gnt-cluster", "show", "--json"]).is(
        0,
        "{\n  \"Cluster name\": \"cluster01\",\n  \"Tags\": [],\n  \"values\": {\n    \"serial_no\": 4\n  }\n}\n",
        "",
    );
    daemon.run(&["gnt-instance", "info", "-s", "vm1"]);
    let last = daemon.requests().pop();
    assert_eq!(last, Some(Request::InstanceInfo { names: vec!["vm1".into()], is_static: true }));
    assert_eq!(daemon.run(&["gnt-instance", "info"]).code, 1);
}

#[test]
fn the_master_is_named_also_when_it_is_dead() {
    let daemon = FakeDaemon::start(|_| status(false, true));
    daemon.run(&["gnt-cluster", "getmaster"]).is(0, "node1.gnt.test\n", "");
    daemon.run(&["gnt-cluster", "master-ping"]).is(1, "", "");
    let daemon = FakeDaemon::start(|_| status(true, true));
    daemon.run(&["gnt-cluster", "master-ping"]).is(0, "", "");
    let daemon = FakeDaemon::start(|_| status(false, false));
    assert_eq!(daemon.run(&["gnt-cluster", "getmaster"]).code, 5);
}

#[test]
fn versions_have_six_lines() {
    let done = run_without_daemon(&["gnt-cluster", "version"]);
    assert_eq!(done.out.lines().count(), 6);
    assert!(done.out.contains("\nOS api version: 20\nExport interface: 0\n"), "{}", done.out);
}

#[test]
fn the_master_role_moves() {
    let daemon = FakeDaemon::start(|_| Reply::Ok(Value::Null));
    daemon.run(&["gnt-cluster", "masterfailover"]).is(0, "", "");
    assert_eq!(daemon.requests(), [Request::MasterFailover]);
    let done = run_without_daemon(&["gnt-cluster", "master-failover", "--off=node02"]);
    assert_eq!(done.code, 2, "--off is for --no-voting: {}", done.err);
    let failure = Failure::refused(
        ErrorCode::WrongInput,
        "This commands must be run on the node where you want the new master to be. node1 is already the master",
    );
    let daemon = FakeDaemon::start(move |_| Reply::Refused(failure.clone()));
    let done = daemon.run(&["gnt-cluster", "master-failover"]);
    assert!(
        done.code == 1
            && done.err.starts_with("Failure: prerequisites not met for this operation:\nerror type: wrong_input")
    );
}

#[test]
fn a_cluster_is_initialized_and_destroyed() {
    let daemon = FakeDaemon::start(|_| Reply::Ok(Value::Null));
    let line = "gnt-cluster init --master-netdev=br0 --master-netmask 24 --enabled-hypervisors=kvm,fake \
                --lease 3000 --enabled-disk-templates=file,diskless -B memory=64 -H kvm:acpi=no -N link=br0 -C 3 cluster01";
    daemon.run(&line.split_whitespace().collect::<Vec<_>>()).is(0, "", "");
    let asked = daemon.requests();
    let Request::Init(init) = &asked[0] else { panic!("{asked:?}") };
    assert_eq!((init.cluster_name.as_str(), init.master_netmask), ("cluster01", Some(24)));
    assert_eq!(init.lease_ms, Some(3000));
    for wrong in ["499", "60001"] {
        let done = run_without_daemon(&["gnt-cluster", "init", "--lease", wrong, "cluster01"]);
        assert!(done.code == 2 && done.err.contains("500..=60000"), "{}", done.err);
    }
    assert_eq!(init.enabled_disk_templates.as_ref().unwrap().len(), 2);
    assert_eq!(init.hvparams["kvm"]["acpi"].as_bool(), Some(false));
    assert_eq!(init.beparams["memory"].as_int(), Some(64));
    daemon.run(&["gnt-cluster", "destroy"]).is(
        1,
        "",
        "Destroying a cluster is irreversible. If you really want destroy this cluster, supply the --yes-do-it option.\n",
    );
    daemon.run(&["gnt-cluster", "destroy", "--yes-do-it"]).is(0, "", "");
    assert_eq!(daemon.requests()[1..], [Request::Destroy]);
}

#[test]
fn a_witness_is_added_with_both_flags_off() {
    let daemon = FakeDaemon::script(vec![Reply::Ok(Value::from(7)), Reply::Disconnect]);
    daemon.run(&["gnt-node", "add", "--master-capable=no", "--vm-capable=no", "--submit", "witness"]).is(
        0,
        "JobID: 7\n",
        "",
    );
    let asked = daemon.requests();
    let Request::Submit(submit) = &asked[0] else { panic!("{asked:?}") };
    let Opcode::NodeAdd(op) = &submit.ops[0] else { panic!("{:?}", submit.ops) };
    assert_eq!((op.master_capable, op.vm_capable), (false, false));
}

#[test]
fn a_node_joins() {
    let daemon = FakeDaemon::script(vec![Reply::Ok(Value::Null), status(true, true)]);
    daemon.run(&["join", "--token", "t0k3n", "10.0.0.5"]).is(0, "node2 is now a member of cluster01\n", "");
    assert!(
        matches!(&daemon.requests()[0], Request::Join(join) if join.token == "t0k3n" && join.address == "10.0.0.5")
    );
    assert_eq!(run_without_daemon(&["join", "10.0.0.5"]).code, 2);
}

#[test]
fn without_a_daemon_the_command_says_what_to_do() {
    let done = run_without_daemon(&["gnt-instance", "list"]);
    assert_eq!(done.code, 1);
    assert!(done.err.contains("/nonexistent/api.sock") && done.err.contains("systemctl start cardume"), "{}", done.err);
    assert_eq!(done.err.lines().count(), 1);
    let daemon = FakeDaemon::start(|_| Reply::Refused(Failure::not_a_cluster()));
    assert_eq!(daemon.run(&["gnt-instance", "list"]).code, 5);
}

#[test]
fn a_loss_of_protection_is_asked_about_only_on_a_terminal() {
    let warning = "This ends automatic failover: it is switched off.";
    let terminal = |daemon: &FakeDaemon| cli::Session {
        interactive: true,
        stdout_is_terminal: true,
        ..common::session(daemon.socket())
    };
    for line in [&["node", "remove", "node03"][..], &["instance", "add", "-t", "diskless", "--no-install", "vm1"]] {
        let daemon = FakeDaemon::script(vec![Reply::Ok(json!({"lines": [], "objects": [], "warnings": [warning]}))]);
        let declined = common::run(terminal(&daemon), line);
        assert!(declined.code == 13 && declined.err.contains(warning), "{declined:?}");
    }
    let accepting = |result| FakeDaemon::script(vec![common::ok(3), common::job(3, JobStatus::Success, &[], result)]);
    assert_eq!(accepting(Value::Null).run(&["node", "remove", "node03"]).code, 0);
    let modifying = accepting(json!([["master_candidate", "False"]]));
    assert_eq!(common::run(terminal(&modifying), &["node", "modify", "-f", "-C", "no", "node03"]).code, 0);
}

#[test]
fn the_question_is_the_clusters_preview_and_the_job_is_limited_to_it() {
    let preview = json!({"lines": ["Lost: disk 0."], "objects": ["d0"]});
    let daemon = FakeDaemon::script(vec![Reply::Ok(preview), Reply::Ok(json!(3)), common::success(3)]);
    let (done, asked) = common::run_with_answers(&daemon, vec!["y"], &["gnt-instance", "remove", "vm1"]);
    assert_eq!((done.code, asked.as_str()), (0, "Lost: disk 0.\nContinue?\ny/[n]/?: "));
    assert_eq!(json!(daemon.requests()[1])["confirmed"], json!(["d0"]));
}

#[test]
fn a_question_is_asked_before_data_is_lost() {
    let remove = |answers: Vec<&'static str>| {
        let daemon = FakeDaemon::script(vec![Reply::Ok(json!(null)), Reply::Ok(json!(3)), common::success(3)]);
        let (done, asked) = common::run_with_answers(&daemon, answers, &["gnt-instance", "remove", "vm1"]);
        (done.code, daemon.requests().len(), asked)
    };
    let question = "Instance vm1 will be removed, and all data on its disks will be lost.\nContinue?\ny/[n]/?: ";
    assert_eq!(remove(vec!["y"]), (0, 3, question.into()));
    assert_eq!(remove(vec![""]), (13, 1, question.into()));
    assert_eq!(remove(vec!["n"]).0, 13);
    let (code, requests, asked) = remove(vec!["?", "maybe", "y"]);
    assert_eq!((code, requests), (0, 3));
    assert!(asked.matches("y/[n]/?: ").count() == 3 && asked.contains("y - yes"));
    let done = run_without_daemon(&["gnt-instance", "remove", "vm1"]);
    assert_eq!(done.code, 13);
    assert!(done.err.contains("no terminal") && done.err.contains("--force"), "{}", done.err);
}

#[test]
fn a_console_works_through_pipes() {
    let console = |typed: &'static str, line: &[&str]| {
        let daemon = FakeDaemon::script(vec![]);
        let mut session = session(daemon.socket());
        session.input = Some(Box::new(Cursor::new(typed)));
        run(session, line)
    };
    console("df\npoweroff\n", &["gnt-instance", "console", "vm1"]).is(
        0,
        "login: you typed df\r\nyou typed poweroff\r\n",
        "",
    );
    // ^] has no special meaning in a pipe.
    console("a\x1db\npoweroff\n", &["gnt-instance", "console", "--exit-after-idle=60", "vm1"]).is(
        0,
        "login: you typed a\x1db\r\nyou typed poweroff\r\n",
        "",
    );
    run_without_daemon(&["gnt-instance", "console", "--show-cmd", "vm1"]).is(0, "cardume instance console vm1\n", "");
}

#[test]
fn usage_errors_match_ganeti() {
    let unknown = "Error: Unknown command 'frobnicate'. 'gnt-instance --help' lists the commands.\n";
    run_without_daemon(&["gnt-instance", "frobnicate"]).is(1, "", unknown);
    let list = run_without_daemon(&["gnt-instance"]);
    assert_eq!(list.code, 1);
    assert!(list.out.starts_with(
        "Usage: gnt-instance {command} [options...] [argument...]\ngnt-instance <command> --help to see details, or \
         man gnt-instance\n\nCommands:\n activate-disks   - Expose the disks"
    ));
    assert!(list.out.contains("\n shutdown         - Shut down instances") && list.out.ends_with("\n\n"));
    assert_eq!(
        (run_without_daemon(&["gnt-instance", "--help"]).code, run_without_daemon(&["gnt-instance", "--help"]).out),
        (0, list.out)
    );
    run_without_daemon(&["gnt-debug", "allocator"]).is(
        1,
        "",
        "Error: Command allocator does not exist in Cardume: There are no external allocators: the cluster chooses the \
         nodes if 'gnt-instance add' names none\n",
    );
    let storage = run_without_daemon(&["gnt-storage"]);
    assert!(storage.code == 1 && storage.err.contains("\n diagnose - There are no external"), "{storage:?}");
    assert!(run_without_daemon(&["disk"]).out.starts_with(
        "Usage: cardume disk {command} [options...] [argument...]\ncardume disk <command> --help to see details, or man cardume-disk\n\n"
    ));
    run_without_daemon(&["gnt-instance", "add", "-H", "fake"]).fails_with("Error: Command add expects 1 argument(s)\n");
    run_without_daemon(&["gnt-job", "info"]).fails_with("Error: Command info expects at least 1 argument(s)\n");
    run_without_daemon(&["gnt-instance", "add", "-B", "nosuchparam=1", "vm"])
        .fails_with("Parameter Error: Unknown parameter 'nosuchparam'; ");
    run_without_daemon(&["gnt-node", "add"]).fails_with("Error: Command add expects 1 argument(s)\n");
    for (line, what) in [
        (
            &["gnt-instance", "add", "-t", "nosuchtemplate", "vm"][..],
            "gnt-instance: error: option -t: invalid choice: 'nosuchtemplate' (choose from 'drbd', 'file', 'diskless', 'sharedfile', 'plain', 'rbd')\n",
        ),
        (
            &["gnt-instance", "add", "-s", "4x", "vm"],
            "gnt-instance: error: option -s: invalid value: '4x': write a size such as 512m, 4g or 1.5t\n",
        ),
        (
            &["gnt-instance", "add", "--disc", "0:size=1g", "vm"],
            "error: no such option: --disc (did you mean --disk?)\n",
        ),
        (
            &["gnt-node", "modify", "-O", "maybe", "node1"],
            "gnt-node: error: option -O: invalid value: 'maybe': expected yes or no\n",
        ),
        (
            &["gnt-instance", "shutdown", "--timeout=soon", "vm"],
            "option --timeout: invalid value: 'soon': invalid digit found in string\n",
        ),
        (
            &["gnt-instance", "add", "-B", "memory=1,memory=2", "vm"],
            "option -B: invalid value: 'memory=1,memory=2': 'memory' is given twice\n",
        ),
        (&["gnt-instance", "add", "--node"], "option --node requires 1 argument\n"),
        (&["gnt-instance", "add", "-s", "1g", "--disk", "0:size=1g", "vm"], "can't be given together with"),
        (&["gnt-cluster", "init", "--master-netmask=33", "c"], "option --master-netmask: invalid value: '33'"),
    ] {
        let done = run_without_daemon(line);
        assert!(done.code == 2 && done.out.is_empty() && done.err.contains(what), "{line:?}: {done:?}");
        let usage = format!("Usage\n=====\n  {} {} ", line[0], line[1]);
        assert!(done.err.starts_with(&usage), "{line:?}: {}", done.err);
    }
}

#[test]
fn help_has_examples() {
    for line in [
        &["gnt-instance", "add", "--help"][..],
        &["gnt-instance", "console", "-h"],
        &["gnt-instance", "migrate", "--help"],
        &["gnt-instance", "failover", "--help"],
        &["gnt-instance", "replace-disks", "--help"],
        &["gnt-instance", "grow-disk", "--help"],
        &["gnt-instance", "activate-disks", "--help"],
        &["gnt-node", "add", "--help"],
        &["gnt-node", "evacuate", "--help"],
        &["gnt-cluster", "verify-disks", "--help"],
        &["disk", "status", "--help"],
        &["disk", "verify", "--help"],
        &["gnt-cluster", "init", "--help"],
        &["join", "--help"],
    ] {
        let done = run_without_daemon(line);
        assert!(done.code == 0 && done.out.contains("EXAMPLES") && done.err.is_empty(), "{line:?}: {done:?}");
    }
    assert_eq!(
        run_without_daemon(&["gnt-instance", "--version"]).out,
        concat!("gnt-instance (cardume) ", env!("CARGO_PKG_VERSION"), "\n")
    );
}
