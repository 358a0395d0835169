//! What a file changes, and when a change is refused.

use configuration::{Operation, text};
use model::testing::run;
use model::{AdminState, Command, InstanceChange, NodeId, ParamValue, Secret};
use protocol::config::{ApplyConfigChange, Change, Effect};

use super::*;

#[track_caller]
fn changes(state: &State, text: &str) -> Vec<Change> {
    let plan = plan_by("root", state, text);
    assert!(plan.faults.is_empty(), "{:?}", plan.faults);
    plan.changes
}

fn titles(state: &State, text: &str) -> Vec<String> {
    changes(state, text).iter().map(text::title).collect()
}

fn request(change: &Change) -> ApplyConfigChange {
    let (allow, secret_values) = Default::default();
    ApplyConfigChange { change: Box::new(change.clone()), prune: false, allow, secret_values }
}

fn prepare(state: &State, request: &ApplyConfigChange) -> Result<Vec<Operation>, String> {
    configuration::prepare(state, "root", NOW, request).map_err(|failure| failure.text)
}

#[test]
fn other_spellings_and_the_clusters_own_choices_are_no_difference() {
    let mut state = site();
    let vm1 = state.instances.get_mut(&INSTANCE).unwrap();
    (vm1.primary, vm1.secondaries, vm1.want) = (NodeId(2), vec![NodeId(1)], AdminState::UserDown);
    vm1.beparams = parsed(json!({"maxmem": 2048, "minmem": 2048}));
    vm1.hvparams.insert("generation_id".into(), ParamValue::Text(INSTANCE.to_string()));
    let text = "[instances.vm1]
        state = 'up'
        pnode = 'node01'
        beparams = { memory = '2g', vcpus = 'default' }
        hvparams.generation_id = 'auto'
        disks = [{ size = '128m', pool = 'default', image = { from = 'library', name = 'debian' } }]
        nics = [{ mac = 'auto', ip = 'pool', network = 'lan' }]
        cloud_init = { users = ['ana'], user_data = 'file:other' }
        [networks.lan]
        reserved_ips = ['10.0.0.5', '192.0.2.9']
        gateway6 = 'none'
        [backup_schedules.nightly]
        at = '2:00'
        keep.daily = 7";
    assert_eq!(titles(&state, text), [""; 0]);
}

#[test]
fn only_what_differs_is_sent() {
    let state = site();
    let found = changes(&state, "[instances.vm1]\nbeparams.vcpus = 2\ndisks = [{ size = '1g' }]\nhypervisor = 'kvm'");
    let operations = json!(prepare(&state, &request(&found[0])).unwrap());
    assert_eq!((&operations[0]["beparams"], &operations[0]["disks"]), (&json!({"vcpus": 2}), &json!([])));
    assert_eq!((&operations[1]["amount"], &operations[1]["absolute"]), (&json!(1024), &json!(true)));
    assert_eq!((found.len(), operations.as_array().unwrap().len()), (1, 2));
}

#[test]
fn a_guest_starts_after_its_rule_set_and_only_complete_sections_lose_objects() {
    let text = "complete = ['services']\n[instances.new]\nstate = 'up'\n[firewall.dmz]\ninstances = ['new']";
    let expected = ["add instance 'new'", "add rule set 'dmz'", "remove service 'www'", "modify instance 'new'"];
    assert_eq!(titles(&site(), text), expected);
}

#[test]
fn harm_needs_its_option_whatever_the_change_claims() {
    let state = site();
    for (text, effects) in [
        ("complete = ['instances']", vec![Effect::DestroyDisks, Effect::StopGuests]),
        ("instances.vm1.state = 'offline'", vec![Effect::StopGuests]),
        ("instances.vm2.renamed_from = 'vm1'", vec![Effect::StopGuests]),
        ("backup_schedules.nightly.keep.daily = 6", vec![Effect::ShortenRetention]),
        ("projects.class = {ends = '2020-01-01', instances = [{name = 'vm1'}]}", vec![Effect::StopGuests]),
        ("cluster.audit_days = 30", vec![Effect::ShortenRetention]),
        ("backup_schedules.nightly.keep.daily = 0", vec![]),
        ("backup_schedules.nightly.keep.weekly = 4", vec![]),
    ] {
        let mut request = ApplyConfigChange { prune: true, ..request(&changes(&state, text)[0]) };
        assert_eq!(Vec::from_iter(std::mem::take(&mut request.change.effects)), effects, "{text}");
        for effect in effects {
            assert!(prepare(&state, &request).unwrap_err().ends_with(effect.as_str()), "{text}");
            request.allow.insert(effect);
        }
        assert!(!prepare(&state, &request).unwrap().is_empty());
    }
    let removal = request(&changes(&state, "complete = ['services']")[0]);
    assert!(prepare(&state, &removal).unwrap_err().ends_with("--prune"));
}

#[test]
fn a_rename_is_one_change_and_the_mentions_follow() {
    let state = site();
    let export = text::document(&configuration::export(&state, "root")).replace("# complete", "complete");
    let renamed = export.replace(".vm1]", ".vm2]").replace("\"vm1\"", "\"vm2\"");
    assert_eq!(titles(&state, &renamed), ["rename instance 'vm1' to 'vm2'"]);
    let copied = format!("{export}\n[instances.vm2]\nuuid = '{INSTANCE}'");
    assert!(plan_by("root", &state, &copied).faults[0].text.contains("Delete 'uuid'"));
}

#[test]
fn a_change_is_refused_once_its_object_has_changed_or_is_another() {
    let mut state = site();
    let modification = request(&changes(&state, "instances.vm1.notes = 'mine'")[0]);
    let mut removal = ApplyConfigChange { prune: true, ..request(&changes(&state, "complete = ['instances']")[0]) };
    removal.allow.clone_from(&removal.change.effects);
    let change = Box::new(InstanceChange { notes: Some("theirs".into()), ..InstanceChange::default() });
    run(&mut state, vec![Command::ModifyInstance { instance: INSTANCE, change }]).unwrap();
    assert!(prepare(&state, &modification).unwrap_err().contains("has changed since the plan"));
    assert!(prepare(&state, &removal).is_ok());
    let mut grown = state.clone();
    grown.instances.get_mut(&INSTANCE).unwrap().disks[0].size_mib *= 2;
    assert!(prepare(&grown, &removal).unwrap_err().contains("has changed since the plan"));
    state.instances.get_mut(&INSTANCE).unwrap().id = model::InstanceId(model::Uuid::max());
    assert!(prepare(&state, &removal).unwrap_err().contains("has changed since the plan"));
}

#[test]
fn a_secret_goes_only_where_a_secret_belongs() {
    let state = site();
    let found =
        changes(&state, "[instances.vm1]\nnotes = 'env:A'\nosparams_private = { root = 'env:B', new = 'env:A' }");
    assert_eq!(Vec::from_iter(&found[0].references), ["env:A"]);
    let mut request = request(&found[0]);
    assert!(prepare(&state, &request).unwrap_err().contains("missing"));
    request.secret_values.insert("env:A".into(), Secret::new("value".into()));
    let operation = json!(prepare(&state, &request).unwrap()[0]);
    assert_eq!((&operation["notes"], &operation["osparams_private"]), (&json!("env:A"), &json!({"new": "value"})));
}

#[test]
fn an_export_without_instances_does_not_take_them_from_other_objects() {
    let state = site();
    let mut document = configuration::export(&State { instances: Default::default(), ..state.clone() }, "root");
    configuration::omit_instances(&mut document);
    assert!(document["backup_schedules"]["nightly"].get("instances").is_none());
    assert_eq!(configuration::compare(&state, "root", &document), Plan::default());
}

#[test]
fn the_public_details_lack_what_only_root_may_read() {
    let details = |text: &str| text::public_details(&changes(&site(), text)[0]);
    assert_eq!(
        details("users.bob = {role = 'read', password = 'env:B'}"),
        ["password = \"(secret)\"", "role = \"read\""]
    );
    assert_eq!(details("backup_targets.nas = {location.sftp.path = '/c', min_age_s = 9}"), ["min_age_s: 0 -> 9"]);
}

#[test]
fn a_change_needs_the_rights_of_its_operations() {
    let state = site();
    for (text, refused) in [
        ("cluster.max_running_jobs = 5", vec![]),
        ("cluster.allowed_paths = ['/srv']", vec!["rapi:ana"]),
        ("cluster.witness_commands = true", vec!["rapi:ana"]),
        ("ha.armed = false", vec!["rapi:ana"]),
        ("pools.hdd.directory = '/mnt'", vec!["rapi:ana"]),
        ("users.ana.role = 'admin'", vec!["rapi:ana"]),
        ("alerts.alert3.channel.mail.to = 'b@example.org'", vec!["rapi:ana"]),
        ("nodes.node02.fence = 'none'", vec!["rapi:ana", "owner:olga"]),
    ] {
        let mut request = request(&changes(&state, text)[0]);
        request.secret_values =
            request.change.references.iter().map(|name| (name.clone(), Secret::new("x".into()))).collect();
        for caller in ["root", "owner:olga", "rapi:ana"] {
            let is_allowed = !refused.contains(&caller);
            assert_eq!(plan_by(caller, &state, text).faults.is_empty(), is_allowed, "{caller}: {text}");
            assert_eq!(configuration::prepare(&state, caller, NOW, &request).is_ok(), is_allowed, "{caller}: {text}");
        }
    }
}

#[test]
fn a_schedule_begins_when_its_clock_shows_the_time() {
    // `NOW` is Monday 21 September 2026, 14:13:20 UTC.
    let state = site();
    for (settings, start) in [
        ("at = '15:00'", 1_790_002_800),
        ("at = '15:00'\ntime_zone = 'Europe/Lisbon'", 1_790_085_600),
        ("at = 'wed 15:00'\ninterval_s = 604800", 1_790_175_600),
    ] {
        let found = changes(&state, &format!("[backup_schedules.nightly]\n{settings}"));
        let operations = json!(prepare(&state, &request(&found[0])).unwrap());
        assert_eq!(operations[0]["request"]["set_schedule"]["start"], start, "{settings}");
    }
}

#[test]
fn a_plan_names_the_job_that_is_still_creating_an_instance() {
    let (mut state, text) = (site(), "[instances.new]\ndisk_template = 'diskless'");
    let ops = vec![(json!({"OP_ID": "OP_INSTANCE_CREATE", "instance_name": "new"}), "X".into())];
    let job = model::NewJob { ops, priority: 0, depends: Vec::new(), user: "root".into() };
    run(&mut state, vec![Command::SubmitJob(job)]).unwrap();
    let faults = plan_by("root", &state, text).faults;
    assert!(faults[0].text.starts_with("Job 1 is still creating it"), "{faults:?}");
    run(&mut state, vec![Command::CancelJob { job: model::JobId(1) }]).unwrap();
    assert_eq!(changes(&state, text).len(), 1);
}

#[test]
fn an_automatic_address_is_one_of_the_pool() {
    let state = site();
    assert_eq!(titles(&state, "instances.vm1.nics = [{ ip = 'automatic' }]"), [""; 0]);
    let found = changes(&state, "instances.new.nics = [{ ip = 'automatic', network = 'lan' }, { ip = 'automatic' }]");
    let nics = &found[0].after["nics"];
    assert_eq!((&nics[0]["ip"], &nics[1]["ip"]), (&json!("pool"), &Value::Null));
}
