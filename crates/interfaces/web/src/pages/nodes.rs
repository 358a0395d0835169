//! The list of nodes, and the page of one.

use axum::extract::Path;
use axum::http::StatusCode;
use maud::{Markup, html};
use model::health::ObjectKind;
use protocol::health::{HealthReport, NodeHealth};
use serde_json::Value;

use crate::client::{Error, text, texts};
use crate::forms::button;
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::values::Values;
use crate::widgets::{self, badge, card, cell, facts, heading, link, meter, node_state, plain, table};

const FIELDS: &str = "name,maintenance,drained,pip,sip,group,ctotal,mtotal,mfree,dtotal,dfree,tags";

pub async fn list(session: Session) -> Result<Page, Error> {
    let (health, details) =
        tokio::try_join!(session.api.get::<HealthReport>("/2/health"), session.api.list("node", FIELDS))?;
    let groups = super::groups::list(&session).await?;
    let rows = health.nodes.iter().map(|node| {
        let details = details.iter().find(|it| it["name"] == *node.name).unwrap_or(&Value::Null);
        let for_server = |markup| if node.role == "witness" { Markup::default() } else { markup };
        [
            link("nodes", &node.name),
            badge(node_state(node)),
            plain(role(node)),
            for_server(html! { (node.instances) }),
            for_server(meters(details)),
            maintenance_button(&session, node, details),
        ]
    });
    let body = html! {
        (heading(t("Nodes"), html! {}, html! {
            a.button href="/ui/updates" { (t("Updates")) }
            (button(&session, "node-add-witness", &[])) (button(&session, "node-create", &[]))
            (button(&session, "node-admit", &[]))
        }))
        .card { (table([t("Name"), t("State"), t("Role"), t("Instances"), t("Capacity"), ""], rows, "")) }
        (groups)
    };
    Ok(Page::new(t("Nodes"), body).live(3))
}

pub async fn show(session: Session, Path(name): Path<String>, query: Values) -> Result<Page, Error> {
    let api = &session.api;
    let (load, details, health, history) = tokio::join!(
        super::graph::Section::of_node(api, &name, &query),
        api.object("node", &name, FIELDS),
        api.get::<HealthReport>("/2/health"),
        super::timeline::of_node(api, &name)
    );
    let (details, health) = (details?, health?);
    let name = text(&details["name"]);
    let node = health.nodes.iter().find(|it| it.name == name);
    let node = node.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, t("There is no such page.")))?;
    let instances = health.instances.iter().filter(|it| it.node == name).map(|it| {
        [link("instances", &it.name), badge(widgets::guest_state(it)), plain(widgets::protection(it.protection).1)]
    });
    let summary = html! {
        (facts([
            (t("Role"), html! {
                (role(node)) @if details["drained"] == true { " " span.tag { (t("Takes no new instances")) } }
            }),
            (t("Address"), cell(&details["pip"])),
            (t("Replication address"), cell(&details["sip"])),
            (t("Node group"), cell(&details["group"])),
            ("CPUs", cell(&details["ctotal"])),
            (t("Version"), plain(node.version.as_deref().unwrap_or_default())),
            (t("Tags"), widgets::tags(&texts(&details["tags"]))),
        ]))
        @if node.role != "witness" { (meters(&details)) }
    };
    let body = html! {
        (heading(&name, badge(node_state(node)), maintenance_button(&session, node, &details)))
        #problems {
            (widgets::problems(health.problems.iter().filter(|it| it.kind == ObjectKind::Node && it.name == name)))
        }
        @if node.role != "witness" {
            (load.render(health.at, details["mtotal"].as_f64().unwrap_or_default() * 1_048_576.0))
        }
        .halves {
            div {
                (card(t("Machine"), settings_buttons(&session, node), summary))
                (card(t("Instances"), html! {},
                    table([t("Name"), t("State"), t("Protection")], instances, t("No instance is on this node."))))
            }
            div { (history) }
        }
    };
    Ok(Page::new(&name, body).live(3))
}

fn settings_buttons(session: &Session, node: &NodeHealth) -> Markup {
    let actions = |ids: &[&str]| crate::forms::buttons(session, ids, &node.name);
    let more = html! {
        @if node.role != "witness" { (actions(&["node-migrate", "node-evacuate"])) }
        (actions(&["node-tag", "node-untag"]))
        @if node.state == protocol::health::NodeState::Offline { (actions(&["node-readd"])) }
        @else { (actions(&["node-update", "node-reboot"])) }
        @if node.role != "master" { (actions(&["node-powercycle", "node-remove"])) }
    };
    html! { (actions(&["node-modify"])) (widgets::menu(more)) }
}

fn role(node: &NodeHealth) -> &'static str {
    match node.role.as_str() {
        "master" => t("Master"),
        "witness" => t("Witness"),
        _ => t("Server"),
    }
}

fn meters(details: &Value) -> Markup {
    html! { .meters {
        (meter(t("Memory"), &details["mtotal"], &details["mfree"]))
        (meter(t("Disk"), &details["dtotal"], &details["dfree"]))
    } }
}

fn maintenance_button(session: &Session, node: &NodeHealth, details: &Value) -> Markup {
    let (action, is_on) = (|id| button(session, id, &[("name", &node.name)]), details["maintenance"] == true);
    html! {
        @if !is_on || node.stalled { (action("node-maintenance-on")) }
        @if is_on { (action("node-maintenance-off")) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_maintenance_says_how_far_it_is_and_can_be_repeated_when_it_has_stopped() {
        for (flag, label) in
            [("emptying", "Emptying"), ("stalled", "Not emptied"), ("may_power_off", "May be powered off")]
        {
            let node = json!({"name": "a", "role": "server", "state": "maintenance", "voter": true, "instances": 1, flag: true});
            let node = serde_json::from_value(node).unwrap();
            let offered = maintenance_button(&crate::pages::testing::admin(), &node, &json!({"maintenance": true})).0;
            assert_eq!((node_state(&node).1, offered.contains("node-maintenance-on")), (label, flag == "stalled"));
        }
    }
}
