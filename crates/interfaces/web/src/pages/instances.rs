//! The list of instances.

use std::collections::HashMap;

use clap::ValueEnum as _;
use maud::{Markup, html};
use model::ft::FtState;
use model::user::UserRole;
use protocol::health::{GuestState, HealthReport, InstanceHealth, Protection};
use protocol::usage::{Ranking, rank};
use serde_json::Value;

use super::usage;
use crate::client::{Error, items, text, texts};
use crate::forms::{bulk_button, button};
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::session::Session;
use crate::values::Values;
use crate::widgets::{badge, ft_state, guest_state, heading, link, protection, size, tags};

const FIELDS: &str = "name,be/vcpus,be/maxmem,disk.sizes,nic.ips,guest_ips,tags,be/template";
const BULK_ACTIONS: [&str; 8] = [
    "instance-start",
    "instance-stop",
    "instance-reboot",
    "instance-migrate",
    "snapshot-take",
    "backup-run",
    "instance-tag",
    "instance-remove",
];

pub async fn list(session: Session, filter: Values) -> Result<Page, Error> {
    let api = &session.api;
    let ranking = Ranking::from_str(filter.get("sort"), false).ok();
    let figures = ranking.map(usage::columns).unwrap_or_default();
    let fields = Vec::from_iter([FIELDS].into_iter().chain(figures.iter().map(|figure| figure.field()))).join(",");
    let (health, details) = tokio::try_join!(api.get::<HealthReport>("/2/health"), api.list("instance", &fields))?;
    let details: HashMap<&str, &Value> = details.iter().filter_map(|it| Some((it["name"].as_str()?, it))).collect();
    let all = health.instances.iter().filter_map(|it| Some((it, *details.get(it.name.as_str())?)));
    let ticked = filter.all("name");
    let mut shown: Vec<_> =
        all.filter(|(it, details)| ticked.contains(&it.name.as_str()) || matches(&filter, it, details)).collect();
    if let Some(ranking) = ranking {
        rank(&mut shown, |(_, details)| details[ranking.field()].as_f64());
    }
    let may_operate = session.login.role >= UserRole::Operate
        || session.login.instances.iter().any(|rights| rights.permissions.role >= UserRole::Operate);
    let if_none = if session.sees_cluster() {
        t("There are no instances yet.")
    } else {
        t("You have no rights on any instance. Ask an admin of the cluster.")
    };

    let option =
        |name, value: &str, label: &str| html! { option value=(value) selected[filter.get(name) == value] { (label) } };
    let count = html! { span.count { (tf("{} of {}", &[&shown.len(), &health.instances.len()])) } };
    let body = html! {
        (heading(t("Instances"), count, html! {
            (super::imports::link(&session)) (button(&session, "instance-create", &[]))
        }))
        form.filter role="search" data-filter {
            input type="search" name="q" value=(filter.get("q")) placeholder=(t("Name, tag or address"))
                aria-label=(t("Search"));
            select name="state" aria-label=(t("State")) {
                (option("state", "", t("All states")))
                (option("state", "running", t("Running")))
                (option("state", "stopped", t("Stopped")))
                (option("state", "trouble", t("In trouble")))
                (option("state", "unprotected", t("No automatic failover")))
            }
            @if session.sees_cluster() {
                select name="node" aria-label=(t("Node")) {
                    (option("node", "", t("All nodes")))
                    @for node in health.nodes.iter().filter(|node| node.role != "witness") {
                        (option("node", &node.name, &node.name))
                    }
                }
            }
            select name="sort" aria-label=(t("Order")) {
                (option("sort", "", t("By name")))
                @for (value, label) in usage::choices() { (option("sort", &value, label)) }
            }
            button.unseen tabindex="-1" { (t("Search")) }
        }
        // Going back, a browser would restore the ticks by their position.
        form.card.selectable autocomplete="off" {
            @if shown.is_empty() {
                p.empty {
                    (if health.instances.is_empty() { if_none } else { t("No instance matches.") })
                }
            } @else {
                table.instances.ranked[ranking.is_some()] {
                    thead { tr {
                        @if may_operate {
                            td.select data-label=(t("Select all")) {
                                input type="checkbox" data-select-all aria-label=(t("Select all"));
                            }
                        }
                        th.name { (t("Name")) } th.power { (t("State")) } th { (t("Node")) }
                        @if figures.is_empty() { th { (t("Protection")) } th { (t("Size")) } th { (t("Address")) } }
                        @for figure in &figures {
                            th.figure aria-sort=[(ranking == Some(*figure)).then_some("descending")] {
                                (usage::title(*figure))
                            }
                        }
                    } }
                    tbody { @for (instance, details) in shown { (row(instance, details, may_operate, &figures)) } }
                }
                .bulk.buttons {
                    @for action in BULK_ACTIONS { (bulk_button(&session, action)) }
                }
            }
        }
    };
    Ok(Page::new(t("Instances"), body).live(3))
}

fn matches(filter: &Values, instance: &InstanceHealth, details: &Value) -> bool {
    let is_in_state = match filter.get("state") {
        "" => true,
        "trouble" => {
            !matches!(instance.state, GuestState::Running | GuestState::Stopped | GuestState::Changing)
                || instance.protection == Protection::Degraded
                || instance.ft.as_ref().is_some_and(|ft| ft.state == FtState::Unprotected)
        }
        "unprotected" => instance.protection != Protection::Automatic,
        state => instance.state.as_str() == state,
    };
    let searched =
        || ["name", "tags", "nic.ips", "guest_ips"].map(|field| text(&details[field])).join(" ").to_lowercase();
    is_in_state
        && ["", &instance.node].contains(&filter.get("node"))
        && filter.get("q").to_lowercase().split_whitespace().all(|word| searched().contains(word))
}

/// With `figures`, those take the place of the configuration.
fn row(instance: &InstanceHealth, details: &Value, is_selectable: bool, figures: &[Ranking]) -> Markup {
    html! {
        tr id={ "instance-" (instance.name) } {
            @if is_selectable {
                td.select { input type="checkbox" name="name" value=(instance.name) aria-label=(instance.name); }
            }
            td.name {
                (link("instances", &instance.name)) " " (tags(&texts(&details["tags"])))
                @if details["be/template"] == true { span.muted { (t("Template")) } }
            }
            td.power { (badge(guest_state(instance))) }
            td { (instance.node) }
            @if figures.is_empty() { (configuration(instance, details)) }
            @for figure in figures { td.figure data-label=(usage::title(*figure)) { (usage::figure(*figure, details)) } }
        }
    }
}

fn configuration(instance: &InstanceHealth, details: &Value) -> Markup {
    let disks: u64 = items(&details["disk.sizes"]).iter().filter_map(Value::as_u64).sum();
    let address = texts(&details["nic.ips"]).into_iter().chain(texts(&details["guest_ips"])).next();
    html! {
        td.protection.(protection(instance.protection).0.class()) {
            (protection(instance.protection).1)
            @if let Some(ft) = instance.ft.as_ref().filter(|ft| ft.state != FtState::Off) {
                " " (badge(ft_state(ft.state)))
            }
        }
        td.muted {
            (text(&details["be/vcpus"])) "\u{a0}vCPU · " (size(&details["be/maxmem"])) " · " (size(&disks.into()))
        }
        td.muted { (address.unwrap_or_default()) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unprotected_guest_is_marked_and_in_trouble() {
        let trouble = Values::parse(b"state=trouble");
        for (state, label) in [("protected", "Fault tolerant"), ("unprotected", "Memory unprotected")] {
            let instance = json!({"name": "db", "node": "a", "state": "running", "protection": "automatic", "ft": {"state": state}});
            let instance = serde_json::from_value(instance).unwrap();
            assert!(row(&instance, &Value::Null, false, &[]).0.contains(label));
            assert_eq!(matches(&trouble, &instance, &Value::Null), state == "unprotected");
        }
    }
}
