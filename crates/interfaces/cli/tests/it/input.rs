//! Input in the forms that people type and save, and what a mistake is told.

use protocol::wire::Request;
use serde_json::{Value, json};

use crate::common::*;

/// Runs a command with `--submit`. Returns the opcodes that it submitted, and its standard error.
#[track_caller]
fn submitted(line: &str) -> (Value, String) {
    let daemon = FakeDaemon::start(|_| ok(7));
    let done = daemon.run(&line.split(' ').chain(["--submit"]).collect::<Vec<_>>());
    let [Request::Submit(job) | Request::Try(job)] = &daemon.requests()[..] else { panic!("{line}: {done:?}") };
    (json!(job.ops), done.err)
}

fn refused(line: &str) -> CommandOutput {
    run_without_daemon(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn other_forms_submit_the_same_job() {
    for (written, plain) in [
        ("gnt-instance modify --backend=memory=.5g --dry a", "gnt-instance modify -B memory=512 a"),
        // --no-cloud-init is not Ganeti's, so it does not make this ambiguous.
        ("gnt-instance add --no-c --disk-t diskless --no-st a", "gnt-instance add -t diskless --no-start a"),
        ("gnt-instance add --ssh-k none -t diskless a", "gnt-instance add --ssh-key none -t diskless a"),
        ("gnt-instance add --file-driver=loop --disk 0:size=1g,spindles=1 a", "gnt-instance add -s 1024m a"),
        ("gnt-instance modify -H no_kernel_path,migration_mode=live a", "gnt-instance modify -H kernel_path= a"),
        ("gnt-instance add -t file --no-start -t diskless --no-start a", "gnt-instance add -t diskless --no-start a"),
        ("gnt-instance modify -B vcpus=2 -B memory=2g a", "gnt-instance modify -B vcpus=2,memory=2g a"),
        ("gnt-instance modify -B vcpus=auto a", "gnt-instance modify -B vcpus=default a"),
        ("cluster modify --max-tracked-jobs=9 -C 3", "gnt-cluster modify -C 3"),
        ("gnt-cluster modify --prealloc-wipe-disks=no -C 3", "gnt-cluster modify -C 3"),
        ("gnt-node modify --drained=On --node-parameters=exclusive_storage=false n", "gnt-node modify -D yes n"),
    ] {
        assert_eq!(submitted(written), submitted(plain), "{written}");
    }
}

#[test]
fn an_option_is_accepted_only_for_the_existing_behaviour() {
    refused("gnt-cluster modify --maintain-node-health=yes").is(
        0,
        "Nothing to change: Cardume always behaves like that\n",
        "",
    );
    assert_eq!(refused("gnt-cluster modify --maintain-node-health=no").code, 2);
    assert_eq!(refused("gnt-cluster init --primary-ip-version=6 c").code, 2);
    // It gets as far as the daemon.
    assert!(refused("gnt-cluster init --primary-ip-version=4 c").err.contains("/nonexistent/api.sock"));
}

#[test]
fn print_jobid_leaves_only_the_number_on_standard_output() {
    let daemon = FakeDaemon::start(|_| ok(7));
    daemon.run(&["gnt-debug", "delay", "--submit", "--print-jobid", "0"]).is(0, "7\n", "JobID: 7\n");
}

#[test]
fn a_mistake_is_told_what_was_probably_meant() {
    for (line, code, told) in [
        ("gnt-instance lsit", 1, "Error: Unknown command 'lsit'. Did you mean 'list'?\n"),
        ("instance create", 1, "Did you mean 'add'?\n"),
        ("snapshot delete", 1, "Did you mean 'remove'?\n"),
        ("backup schedule add", 1, "Did you mean 'set'?\n"),
        ("backup target xyz", 1, "'cardume backup target --help' lists the commands.\n"),
        ("network modify --network 10.5.0.0/24 lan", 1, "A network's subnet can't be changed."),
        ("gnt-instance grow", 1, "Did you mean 'grow-disk'?\n"),
        ("gnt-cluster status", 1, "Did you mean 'cardume status'?\n"),
        ("gnt-instance modify --memory 2g a", 2, "no such option: --memory (did you mean -B memory=VALUE?)\n"),
        ("gnt-instance add --boot-order=cdrom a", 2, "(did you mean -H HYPERVISOR:boot_order=VALUE?)\n"),
        ("firewall add --attach vm1 www", 2, "no such option: --attach (did you mean --instances?)\n"),
        ("firewall add --add-rule x www", 2, "no such option: --add-rule (did you mean --rule?)\n"),
        ("gnt-instance modify --of a --o", 2, "ambiguous option: --o (--offline, --online, "),
        ("gnt-instance modify -B memroy=2g a", 1, "Unknown parameter 'memroy'. Did you mean 'memory'?\n"),
        ("gnt-instance modify -B cores=2 a", 1, "memory, minmem, spindle_use, template, vcpus\n"),
        ("gnt-instance add --disk 0:sise=1g a", 1, "'sise' is not supported. Did you mean 'size'?\n"),
        ("gnt-instance list nmae==1", 1, "Unknown field 'nmae' in the filter. Did you mean 'name'?\n"),
        ("gnt-instance grow-disk a 10g", 1, "\nExpected INSTANCE DISK AMOUNT, but got 'a' '10g'\n"),
        ("why", 1, "\nMissing INSTANCE|NODE\n  INSTANCE|NODE: Names of instances or nodes\n"),
    ] {
        let done = refused(line);
        assert!(done.code == code && done.err.contains(told), "{line}: {done:?}");
    }
}

#[test]
fn every_missing_argument_is_named() {
    let (mut checked, mut unnamed) = (0, Vec::new());
    for (_, tool) in cli::tools() {
        for command in cli::definition(tool).unwrap().get_subcommands().filter(|it| it.get_positionals().count() > 0) {
            let done = run_without_daemon(&[tool, command.get_name()]);
            let Some((_, rest)) = done.err.split_once(" expects ") else { continue };
            let names = rest.lines().find_map(|line| line.strip_prefix("Missing ")).map(|it| it.split(' ').count());
            let count = rest.split(' ').next().unwrap().parse().ok();
            checked += 1;
            if names.is_none() || (count.is_some() && names != count) {
                unnamed.push(format!("{tool} {}: {}", command.get_name(), done.err));
            }
        }
    }
    assert!(unnamed.is_empty() && checked > 50, "{checked}: {unnamed:#?}");
}

#[test]
fn remove_orphans_shows_and_takes_one_node() {
    let help = run_without_daemon(&["disk", "remove-orphans", "--help"]).out;
    assert!(help.contains("[NODE]") && !help.contains("]..."), "{help}");
    let done = run_without_daemon(&["disk", "remove-orphans", "a", "b"]);
    assert!(done.code == 1 && done.err.contains("expects 1 argument(s)"), "{done:?}");
}

#[test]
fn a_small_size_without_a_unit_gets_a_warning() {
    let warning = |line| submitted(line).1;
    assert_eq!(
        warning("gnt-instance modify -B memory=2 a"),
        "Warning: memory 2 has no unit, so it means 2 MiB. For GiB, write 2g\n"
    );
    assert!(warning("gnt-instance add -s 20 a").ends_with("write 20g\n"));
    assert_eq!(warning("gnt-instance add -s 20m -B memory=512,vcpus=2 a"), "");
}

#[test]
fn files_are_read_as_editors_save_them() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("saved");
    for (command, clean) in [
        ("gnt-instance add-tags a --from", "web\nowner:zoë\n"),
        (
            "gnt-instance batch-create",
            "[\n{\"instance_name\": \"a\", \"tags\": [\"zoë\"], \"disks\": [{\"size\": \"1g\"}]}\n]\n",
        ),
        ("gnt-debug submit-job", "[\n{\"OP_ID\": \"OP_TAGS_SEARCH\", \"pattern\": \"zoë\"}\n]\n"),
        ("gnt-instance modify a --user-data", "#cloud-config\n# zoë\n"),
    ] {
        let job = |bytes: Vec<u8>| {
            std::fs::write(&path, bytes).unwrap();
            submitted(&format!("{command} {}", path.display()))
        };
        let windows = format!("\u{feff}{}", clean.replace('\n', "\r\n"));
        let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let latin1 = clean.chars().map(|it| u8::try_from(it).unwrap()).collect();
        for saved in [windows.into_bytes(), utf16, latin1] {
            assert_eq!(job(saved), job(clean.into()), "{command}");
        }
    }
}

#[test]
fn an_error_in_a_file_is_located() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("saved");
    for (command, text, told) in [
        ("gnt-cluster add-tags --from", "web\n\na\u{200b}b\n", r", line 3: Tag 'a\u{200b}b' contains '\u{200b}'"),
        ("gnt-instance batch-create", "[\n{},\n]", "trailing comma at line 3"),
        ("gnt-instance batch-create", r#"[{"instance_name": "a", "start": "ja"}]"#, "item 1: start: expected true or"),
        ("gnt-debug submit-job", r#"[{"OP_ID": "OP_CLUSTER_VERIFY"}, {"OP_ID": "OP_TEST_DELAY"}]"#, "opcode 2: "),
    ] {
        std::fs::write(&path, text).unwrap();
        let done = refused(&format!("{command} {}", path.display()));
        assert!(done.code == 1 && done.err.contains(path.to_str().unwrap()) && done.err.contains(told), "{done:?}");
    }
}

#[test]
fn a_dry_run_leaves_only_json_on_standard_output() {
    for result in [json!([{"size_mib": 16}]), Value::Null] {
        let daemon =
            FakeDaemon::script(vec![ok(7), job(7, model::JobStatus::Success, &[(1, "Lost: a")], result.clone())]);
        daemon.run(&["disk", "remove-orphans", "--dry-run", "--json", "n"]).is(
            0,
            &format!("{result:#}\n"),
            "Lost: a\n",
        );
    }
}
