//! What scripts can rely on in every command.

use clap::Command;
use model::JobStatus;
use protocol::Failure;
use protocol::preview::Preview;
use protocol::wire::Request;
use serde_json::{Value, json};

use crate::common::{FakeDaemon, Reply, failed, job, ok, success};

/// Returns each command, and each group of commands, with its words.
fn commands() -> Vec<(String, Command)> {
    let mut all = Vec::from_iter(cli::tools().map(|(word, _)| (word.to_owned(), cli::definition(word).unwrap())));
    all.retain(|(word, _)| word != "storage");
    let mut next = 0;
    while let Some((words, command)) = all.get(next).cloned() {
        all.extend(command.get_subcommands().map(|below| (format!("{words} {}", below.get_name()), below.clone())));
        next += 1;
    }
    all
}

fn has(command: &Command, option: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_long() == Some(option))
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn every_command_has_json_and_every_add_has_if_missing() {
    for (words, command) in commands().iter().filter(|(_, command)| !command.has_subcommands()) {
        assert!(has(command, "json"), "{words}");
        assert!(!words.ends_with(" add") || has(command, "if-missing"), "{words}");
    }
}

#[test]
fn every_noun_has_list_and_info() {
    // There is only one cluster, and the others are no objects.
    let exceptions = ["cluster", "config", "debug", "instance cdrom"];
    let nouns = commands().into_iter().filter(|(words, it)| it.has_subcommands() && !exceptions.contains(&&**words));
    for (words, noun) in nouns {
        assert!(noun.find_subcommand("list").is_some() && noun.find_subcommand("info").is_some(), "{words}");
    }
}

#[test]
fn a_command_on_instances_takes_a_tag() {
    let exceptions = [
        ("it names a new instance", "instance add, instance clone, instance import, instance rename, backup import"),
        ("its arguments are no instances", "instance batch-create, instance list-fields"),
        (
            "the instance may exist only in a backup or an export",
            "backup attach, backup files, backup forget, backup mount, backup picture, backup remove",
        ),
        ("it is about what only one has", "instance cdrom insert, instance console, snapshot info, snapshot nbd"),
    ];
    let mut lacking = Vec::new();
    for (words, command) in commands() {
        let Some(first) = command.get_positionals().next() else { continue };
        let name = first.get_value_names().and_then(|names| names.first());
        let is_on_instances = words.starts_with("instance ") || name.is_some_and(|name| name.starts_with("INSTANCE"));
        if is_on_instances && !has(&command, "tag") {
            lacking.push(words);
        }
    }
    lacking.retain(|words| exceptions.iter().flat_map(|(_, all)| all.split(", ")).all(|exception| exception != words));
    assert_eq!(lacking, [""; 0]);
}

#[test]
fn a_command_without_a_result_prints_its_jobs_and_nothing_else() {
    let daemon = FakeDaemon::script(vec![ok(7), job(7, JobStatus::Success, &[(1, "Frozen")], json!(20))]);
    let done = daemon.run(&["instance", "freeze", "--json", "web"]);
    let ended = json!({"id": 7, "summary": "TEST_DELAY(0)", "status": "success", "result": 20, "error": null});
    assert_eq!((done.code, parsed(&done.out)), (0, json!({"jobs": [ended]})));
    assert!(done.err.contains("Frozen"), "{done:?}");

    let done = FakeDaemon::script(vec![ok(8)]).run(&["instance", "thaw", "--json", "--submit", "web"]);
    assert_eq!(parsed(&done.out)["jobs"][0]["id"], 8);
}

#[test]
fn a_failure_ends_standard_error_with_a_line_of_json() {
    let daemon = FakeDaemon::script(vec![Reply::Refused(Failure::name_in_use("Taken").at("group_name"))]);
    let done = daemon.run(&["group", "add", "--json", "rack"]);
    let error =
        json!({"type": "already_exists", "reason": "name_in_use", "parameter": "group_name", "message": "Taken"});
    assert_eq!((done.code, done.out.as_str()), (1, ""));
    assert_eq!(parsed(done.err.lines().last().unwrap()), json!({ "error": error }));
}

#[test]
fn if_missing_excuses_only_a_name_in_use() {
    for (failure, code) in [(Failure::name_in_use("Taken"), 0), (Failure::unknown("Node", "n"), 1)] {
        let daemon = FakeDaemon::script(vec![Reply::Refused(failure)]);
        assert_eq!(daemon.run(&["group", "add", "--if-missing", "rack"]).code, code);
    }
}

/// A listing of instances with their tags.
fn tagged(rows: &[(&str, &str)]) -> Reply {
    let rows = Vec::from_iter(rows.iter().map(|(name, tag)| json!([[0, name], [0, [tag]]])));
    ok(json!({"fields": [], "data": rows}))
}

#[test]
fn a_tag_runs_the_command_for_each_instance_also_after_a_failure() {
    let instances = || tagged(&[("a", "class"), ("b", "staff"), ("c", "class")]);
    for line in [
        "instance thaw --tag class",
        "snapshot create --tag class monday",
        "instance grow-disk --tag class 0 1g",
        "instance add-tags --tag class exam",
        "disk add-replica --tag class node03",
        "disk move --tag class --pool hdd",
        "backup verify --tag class --target nas",
    ] {
        let daemon = FakeDaemon::script(vec![instances(), ok(1), failed(1, &Failure::failed("No")), ok(2), success(2)]);
        let done = daemon.run(&Vec::from_iter(line.split(' ')));
        assert!(done.code == 1 && done.err.starts_with("a:\n") && done.err.ends_with("No\nc:\n"), "{done:?}");
        let submitted = daemon.requests().into_iter().filter_map(|request| match request {
            Request::Submit(job) => {
                let op = &json!(job.ops)[0];
                Some(op.get("instance_name").unwrap_or(&op["name"]).clone())
            }
            _ => None,
        });
        assert_eq!(Vec::from_iter(submitted), ["a", "c"]);
    }
}

#[test]
fn the_tags_of_several_instances_are_printed_by_name() {
    let tags = |tags: &[&str]| ok(json!({"fields": [], "data": [[[0, tags]]]}));
    let replies = vec![tagged(&[("a", "class"), ("c", "class")]), tags(&["class"]), tags(&["class", "exam"])];
    let done = FakeDaemon::script(replies).run(&["instance", "list-tags", "--json", "--tag", "class"]);
    assert_eq!((done.code, parsed(&done.out)), (0, json!({"a": ["class"], "c": ["class", "exam"]})));
}

#[test]
fn if_missing_holds_for_each_instance_of_a_tag() {
    let taken = || Reply::Refused(Failure::name_in_use("Taken"));
    let daemon = FakeDaemon::script(vec![tagged(&[("a", "class"), ("c", "class")]), taken(), taken()]);
    let done = daemon.run(&["snapshot", "create", "--if-missing", "--json", "--tag", "class", "monday"]);
    assert_eq!(done.code, 0, "{done:?}");
    assert_eq!(parsed(&done.out), json!({"a": {"exists": true}, "c": {"exists": true}}));
}

#[test]
fn a_usage_repeats_only_the_arguments_that_can_be_repeated() {
    for (line, usage) in [
        ("instance add", "[INSTANCE]"),
        ("instance remove", "[INSTANCE]..."),
        ("instance grow-disk", "[INSTANCE] [DISK] [AMOUNT]"),
        ("user modify", "[USER]"),
        ("user remove", "[USER]..."),
        ("job wait", "[JOB]"),
        ("job archive", "[JOB]..."),
        ("disk move", "[INSTANCE] [DISK]"),
    ] {
        let help = FakeDaemon::script(Vec::new()).run(&Vec::from_iter(line.split(' ').chain(["--help"]))).out;
        assert!(help.lines().any(|line| line.starts_with("Usage:") && line.ends_with(usage)), "{help}");
    }
}

#[test]
fn the_name_of_a_chosen_instance_is_not_taken_for_a_tag() {
    let daemon = FakeDaemon::script(vec![tagged(&[("a", "class")])]);
    let done = daemon.run(&["instance", "add-tags", "--tag", "class", "a", "exam"]);
    assert!(done.code == 1 && done.err.contains("Give only the tags"), "{done:?}");
}

#[test]
fn a_tag_that_nothing_has_is_not_all_instances() {
    for verb in ["list", "remove", "uptime"] {
        let done = FakeDaemon::script(vec![tagged(&[("a", "class")])]).run(&["instance", verb, "--tag", "clas"]);
        assert!(done.code == 1 && done.err.contains("No instance has the tag 'clas'"), "{done:?}");
    }
}

#[test]
fn a_wrong_name_among_several_changes_nothing() {
    let daemon = FakeDaemon::script(vec![Reply::Refused(Failure::unknown("Instance", "b"))]);
    assert_eq!(daemon.run(&["instance", "remove", "-f", "a", "b"]).code, 1);
    assert_eq!(daemon.requests().len(), 1);
}

#[test]
fn a_script_destroys_nothing_by_tag_without_force() {
    let mut preview = Preview::default();
    preview.about("id-1", "Lost: disk 0.");
    for line in [
        "instance modify --tag class --disk 0:remove",
        "instance recreate-disks --tag class",
        "backup export --tag class -n node01 --remove-instance",
    ] {
        let daemon = FakeDaemon::script(vec![tagged(&[("a", "class")]), ok(&preview)]);
        let done = daemon.run(&Vec::from_iter(line.split(' ')));
        assert!(done.code == 13 && done.err.contains("Lost: disk 0."), "{line}: {done:?}");
        assert!(!daemon.requests().iter().any(|request| matches!(request, Request::Submit(_))), "{line}");
    }
}

#[test]
fn a_dry_run_of_restore_config_takes_json() {
    let command = cli::definition("backup").unwrap().find_subcommand("restore-config").unwrap().clone();
    command.try_get_matches_from(["restore-config", "--dry-run", "--json"]).unwrap();
}
