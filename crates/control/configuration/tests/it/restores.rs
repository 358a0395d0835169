//! What `restore-config` adds, and what it names.

use configuration::restore::{self, Restoration, Source, Work};

use super::*;

/// Returns [`site`] without its certificate, its service and its user.
fn bare() -> State {
    State { acme: None, services: Default::default(), accounts: Default::default(), ..site() }
}

fn restoration(is_target_trusted: bool) -> Restoration {
    restore::compare(&bare(), "root", is_target_trusted, configuration::export(&site(), "root"))
}

#[test]
fn the_settings_of_acme_are_named_with_a_command_that_sets_them() {
    let [setting] = restoration(true).different.try_into().unwrap();
    assert_eq!((setting.key.as_str(), &setting.saved["domain"]), ("certificate", &json!("example.org")));
    assert!(!setting.command.contains(SECRET), "{}", setting.command);
    let line = setting.command.strip_prefix("echo '").unwrap().strip_suffix("' | cardume config apply -").unwrap();
    let [change] = plan_by("root", &bare(), line).changes.try_into().unwrap();
    assert_eq!(json!(change.after), configuration::export(&site(), "root")["certificate"]);
}

#[test]
fn users_come_only_from_a_trusted_target() {
    let added = |found: Restoration| Vec::from_iter(found.additions.into_iter().map(|(what, _)| what));
    assert_eq!(added(restoration(true)), ["service \"www\"", "user \"ana\""]);
    assert_eq!(added(restoration(false)), ["service \"www\""]);
}

#[test]
fn an_object_that_someone_has_added_meanwhile_is_not_replaced() {
    let (then, (_, service)) = (site(), restoration(true).additions.remove(0));
    let prepare = |state: &State| restore::prepare(Source { state, then: &then, now: NOW, by: "root" }, &service);
    assert!(matches!(prepare(&bare()), Ok(Work::Entry(_))));
    assert!(prepare(&site()).is_err_and(|failure| failure.text.contains("has changed since")));
}
