//! The forms, from the link to the request.

use model::ErrorReason::{AddressInUse, NameInUse, NoCapacity, PolicyViolation};
use serde_json::json;

use super::testing::{Form, document};
use super::*;

/// The forms that suggest values for something new.
const SUGGESTING: [&str; 15] = [
    "import-pull",
    "alert-webhook",
    "alert-mail",
    "alert-heartbeat",
    "alert-command",
    "target-directory",
    "target-disk",
    "target-sftp",
    "target-s3",
    "target-share",
    "import-plan",
    "import-replan",
    "instance-import",
    "node-readd",
    "drill-schedule",
];

fn visible(action: &Action) -> impl Iterator<Item = &Field> {
    action.fields.iter().filter(|field| !matches!(field.kind, Kind::Hidden))
}

/// Returns the texts and numbers in a document.
fn leaves(value: &Value) -> Vec<String> {
    match value {
        Value::Object(members) => members.values().flat_map(leaves).collect(),
        Value::Null | Value::Bool(_) => Vec::new(),
        leaf => Vec::from_iter(Some(text(leaf)).filter(|text| !text.is_empty())),
    }
}

#[tokio::test]
async fn a_form_that_is_opened_and_submitted_unchanged_changes_nothing() {
    let stored = ["/2/alerts/targets/x", "/2/backups/targets/x/location", "/2/certificate"]
        .map(|path| leaves(&document(path).unwrap()));
    for action in actions::all() {
        let (id, mut form) = (action.id, Form::open(action.id).await);
        assert!(!form.html.contains("There is no /2/"), "{id}: {}", form.html);
        let is_filled = visible(action).any(|field| !field.current.is_empty());
        let is_edit = ["Change", "Edit", "Rename", "Resize", "Grow"].iter().any(|verb| action.label.starts_with(verb));
        // The first has only secrets, and the second has the rule in its link.
        assert!(is_filled || !is_edit || ["password-change", "firewall-change-rule"].contains(&id), "{id} opens empty");
        if !is_filled || SUGGESTING.contains(&id) {
            continue;
        }
        let request = form.submit(&[]).await;
        if action.replaces_all {
            let sent = leaves(&request.unwrap_or_else(|| panic!("{id}: {}", form.html)));
            assert!(sent.iter().all(|leaf| stored.concat().contains(leaf)), "{id}: {sent:?}");
        } else {
            assert!(request.is_none() && form.html.contains("These are the current values"), "{id}: {request:?}");
        }
    }
}

#[tokio::test]
async fn after_an_error_no_form_has_lost_input_in_silence() {
    for (action, acts_as_owner) in actions::all().flat_map(|action| [(action, true), (action, false)]) {
        let mut form = Form::open(action.id).await;
        form.session.login.acts_as_owner = acts_as_owner;
        for field in visible(action) {
            let typed = match form.choices.get(field.name) {
                Some(offered) => offered.last().unwrap().as_str(),
                None if field.kind.is_checkbox() && form.values.get(field.name).is_empty() => "on",
                None if field.kind.is_checkbox() => "",
                None => match field.kind {
                    Kind::Secret | Kind::SecretLines => "hunter22",
                    Kind::Duration => "7h",
                    Kind::Settings => "a=1",
                    Kind::Object(_) | Kind::Listed(_) => "",
                    _ => "17",
                },
            };
            form.values.set(field.name, typed.to_owned());
        }
        let typed = form.values.clone();
        form.submit(&[]).await;
        assert!(form.html.contains("role=\"alert\"") && !form.html.contains("hunter22"), "{}", action.id);
        for field in action.fields {
            let is_kept = form.values.get(field.name) == typed.get(field.name);
            let is_asked_for = matches!(field.kind, Kind::Secret | Kind::SecretLines)
                && form.html.contains(&format!("id=\"note-{}\" role=\"alert\"", field.name));
            assert!(is_kept || is_asked_for, "{}: {}", action.id, field.name);
        }
    }
}

#[tokio::test]
async fn a_request_is_sent_only_after_its_own_preview_and_warnings() {
    let mut form = Form::open("instance-reinstall").await;
    assert_eq!(form.values.get("system"), "os:noop");
    assert_eq!(form.submit(&[("system", "os:debian")]).await, None);
    assert!(form.html.contains("From &quot;debian"), "{}", form.html);
    assert_eq!(form.submit(&[]).await.unwrap()["os_type"], "debian");

    let mut form = Form::open("node-modify").await;
    assert_eq!(form.submit(&[("drained", "on")]).await, None);
    assert_eq!(form.submit(&[("drained", ""), ("offline", "on")]).await, None);
    assert_eq!(form.submit(&[]).await.unwrap()["offline"], true);
}

#[tokio::test]
async fn a_list_that_somebody_else_has_changed_is_not_replaced() {
    let mut form = Form::open("project-modify").await;
    assert_eq!(form.submit(&[("templates", "debian,mine")]).await.unwrap()["templates"], json!(["debian", "mine"]));
    // As if the form had been opened before the project got its template.
    assert_eq!(form.submit(&[("original-templates", ""), ("templates", "mine")]).await, None);
    assert!(form.html.contains("were changed after you had opened"), "{}", form.html);
    assert!(form.submit(&[("templates", ""), ("members", "ana")]).await.unwrap().get("templates").is_none());
}

#[tokio::test]
async fn a_rename_with_only_an_option_changed_asks_for_the_name() {
    let mut form = Form::open("instance-rename").await;
    assert_eq!(form.submit(&[("restart", "on")]).await, None);
    assert!(form.html.contains("Enter another name."), "{}", form.html);
}

#[tokio::test]
async fn forms_open_with_the_current_values() {
    for (id, field, value) in [
        ("instance-grow", "size", "1.5"),
        ("instance-untag", "tag", "blue"),
        ("service-modify", "weights", "web1=3,web2=0"),
        ("service-modify", "instance", "web1"),
        ("user-change-grant", "console", "on"),
        ("user-expiry", "expires", "2027-01-15T08:00:00Z"),
        ("schedule-edit", "at", "Thu 02:00"),
        ("import-replan", "omit", "1, 2"),
        ("import-replan", "boot_disk", "3"),
        ("import-replan", "convert", "no"),
        ("import-replan", "inspect", ""),
    ] {
        assert_eq!(Form::open(id).await.values.get(field), value, "{id}");
    }
    assert_eq!(Form::open("instance-clone").await.choices["snapshot"], ["", "monday"]);
    assert_eq!(Form::open("instance-move-disk").await.choices["pool"], ["x"]);
}

#[tokio::test]
async fn a_request_has_what_follows_from_the_input() {
    let installer = [("instance", "vm1"), ("system", "cdrom:installer")];
    for (id, typed, pointer, expected) in [
        ("schedule-edit", &[("daily", "5")][..], "/at", Value::Null),
        ("schedule-edit", &[("daily", "5")], "/all", Value::Null),
        ("schedule-edit", &[("at", "Thu 23:00")], "/at", json!("Thu 23:00")),
        ("schedule-edit", &[("tags", "")], "/all", json!(true)),
        ("instance-create", &installer, "/hypervisor", Value::Null),
        ("instance-cdrom", &[("image", "")], "/hvparams", json!({"cdrom_image_path": ""})),
        ("rule-modify", &[("after", "")], "", json!({"affinity": "together"})),
        ("service-modify", &[("weights", "web1=3")], "", json!({"weights": {"web2": 1}})),
    ] {
        let mut form = Form::open(id).await;
        let request = form.submit(typed).await.unwrap_or_else(|| panic!("{id}: {}", form.html));
        assert_eq!(request.pointer(pointer).unwrap_or(&Value::Null), &expected, "{id}: {typed:?}");
    }
}

#[tokio::test]
async fn an_option_that_an_error_advises_is_pointed_out() {
    let mut form = Form::open("instance-remove").await;
    form.submit(&[]).await.unwrap();
    assert!(form.html.contains("--ignore-failures is “Remove it even") && form.html.contains("class=\"more\" open"));
    assert_eq!(form.submit(&[("ignore_failures", "on")]).await.unwrap()["ignore_failures"], true);
}

#[test]
fn an_advised_option_is_found_with_its_value_and_behind_a_derived_field() {
    let text = "Use '--exclude node03' for a server without it, and '--mount-point=no' for an ordinary directory";
    let errors = [super::draft::Invalid { field: "", text: text.into() }];
    let fields = actions::find("pool-modify").unwrap().fields.iter();
    let advised = Vec::from_iter(fields.filter_map(|field| super::render::advised_option(field, &errors)));
    assert_eq!(advised, ["--exclude", "--mount-point"]);
}

#[tokio::test]
async fn a_form_whose_choices_fail_says_why_and_leads_back() {
    let from = HeaderMap::from_iter([(REFERER, "https://cluster01:5080/ui/backups-sftp?name=x".parse().unwrap())]);
    let form = Form::open_with("target-sftp", from, &[("host", "unknown")]).await;
    assert!(form.html.contains("There is no /2/backups/host-keys/unknown"));
    assert!(form.html.contains("href=\"/ui/backups-sftp?name=x\""));
}

#[test]
fn an_error_is_shown_at_the_field_at_fault_or_at_none() {
    for (action, reason, parameter, field) in [
        ("instance-create", Some(PolicyViolation), Some("disks/0/size"), "disk"),
        ("instance-create", Some(PolicyViolation), Some("beparams/vcpus"), "vcpus"),
        ("instance-create", Some(PolicyViolation), Some("beparams/memory"), "memory"),
        ("instance-resize", None, Some("beparams/vcpus"), "vcpus"),
        ("instance-create", Some(NameInUse), None, "instance"),
        ("instance-create", Some(AddressInUse), None, "ip"),
        ("instance-create", Some(NoCapacity), None, ""),
        ("instance-create", None, Some("beparams"), ""),
        ("instance-create", None, Some("disks/0/image"), "system"),
        ("instance-create", None, Some("os_type"), "system"),
        ("instance-create", None, Some("nics/0/ip"), "ip"),
        ("instance-create", None, Some("nics/0/network"), "network"),
        ("service-modify", None, Some("weights"), "weights"),
        ("schedule-set", None, Some("instances"), "instances"),
        ("instance-add-disk", Some(PolicyViolation), Some("disks"), "size"),
        ("network-create", None, Some("network"), "subnet"),
        ("backup-restore-copy", Some(NameInUse), Some("instance_name"), "instance"),
        ("alert-mail", None, Some("channel/mail/server"), "server"),
        ("alert-mail", None, None, ""),
    ] {
        let cause = Cause { reason, parameter: parameter.map(str::to_owned) };
        assert_eq!(locate(actions::find(action).unwrap(), &cause), field, "{action}: {cause:?}");
    }
}
