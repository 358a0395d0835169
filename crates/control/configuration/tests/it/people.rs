//! Directories, groups of users, and expiry times.

use super::*;

/// The site, with a directory, a group, and a user of that directory.
fn school() -> State {
    let mut state = site();
    let accounts = std::sync::Arc::make_mut(&mut state.accounts);
    let directory = json!({
        "kind": "ad", "urls": ["ldaps://dc2", "ldaps://dc1"], "account": "reader", "secret": SECRET, "base": "OU=Staff",
        "fingerprints": ["ab".repeat(32)], "recheck_s": 120, "lifetime_s": 3600,
    });
    accounts.directories.insert("school".into(), parsed(directory));
    let external = json!({"directory": "school", "id": "1", "groups": ["3b"], "confirmed": 0});
    accounts
        .users
        .insert("bia@school".into(), parsed(json!({"role": "none", "ctime": 0, "mtime": 0, "external": external})));
    let grant = json!({"target": {"tag": "class"}, "permissions": {"role": "read", "console": false}, "expires": NOW});
    let group = json!({
        "role": "none", "members": ["ana", "bia@school"], "directory_groups": ["school:3b"], "grants": [grant], "ctime": 0,
    });
    accounts.groups.insert("class".into(), parsed(group));
    state
}

fn requests(state: &State, text: &str) -> Value {
    let plan = plan_by("root", state, text);
    assert!(plan.faults.is_empty(), "{:?}", plan.faults);
    json!(Vec::from_iter(plan.changes.iter().flat_map(|change| configuration::operations(state, NOW, change).unwrap())))
}

#[test]
fn the_export_has_neither_the_secret_nor_the_directorys_users_and_changes_nothing() {
    let (state, export) = (school(), configuration::export(&school(), "root"));
    let text = json!(export).to_string();
    assert!(!text.contains(SECRET) && !text.contains("bia@school") && text.contains("school:3b"), "{text}");
    let plan = configuration::plan(&state, "root", NOW, &export, &[], |_, _, _| Ok(())).plan;
    assert!(plan.changes.is_empty() && plan.faults.is_empty(), "{plan:?}");
}

#[test]
fn a_change_names_only_what_differs() {
    let state = school();
    let spelt = format!("[directories.school]\nfingerprints = ['{}']\n", ["AB"; 32].join(":"));
    assert_eq!(requests(&state, &format!("{spelt}[users.ana]\nexpires = '2026-09-21T16:13:20+02:00'")), json!([]));
    let sent = requests(&state, "[directories.school]\nbase = 'none'");
    assert_eq!([&sent[0]["base"], &sent[0]["password"], &sent[0]["urls"]], [&json!(""), &Value::Null, &json!([])]);
    assert_eq!(requests(&state, "[users.ana]\nexpires = 'none'")[0]["change"], json!({"set_expiry": null}));
    let sent = requests(&state, "[user_groups.class]\nmembers = []\ngrants = [{tag = 'class', role = 'read'}]");
    assert_eq!([&sent[0]["remove_members"], &sent[1]["grant"]["expires"]], [&json!(["ana"]), &Value::Null]);
}

#[test]
fn what_an_admin_may_not_do_or_a_file_cannot_say_is_a_fault() {
    for (caller, text) in [
        ("rapi:olga", "[directories.school]\nurls = ['ldaps://elsewhere']"),
        ("rapi:olga", "[user_groups.class]\nrole = 'admin'"),
        ("root", "[users.ana]\nexpires = '90d'"),
        ("root", "[users.'eva@school']\nrole = 'read'"),
        ("root", "[user_groups.class]\nmembers = ['anna']"),
        ("root", "[user_groups.class]\ndirectory_groups = ['3b']"),
        ("root", "[directories.new]\nkind = 'ad'"),
    ] {
        assert_eq!(plan_by(caller, &school(), text).faults.len(), 1, "{text}");
    }
}
