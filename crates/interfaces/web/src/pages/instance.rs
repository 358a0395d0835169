//! The page of one instance.

use axum::extract::Path;
use axum::http::StatusCode;
use maud::{Markup, html};
use model::DiskTemplate;
use model::capabilities;
use model::health::ObjectKind;
use protocol::availability::Uptime;
use protocol::disks::DiskReport;
use protocol::health::{FtHealth, FtTakeover, GuestState, HealthReport, InstanceHealth};
use serde_json::Value;

use super::{backups, boot_tests, graph, hardware, pending, snapshots, timeline, usage};
use crate::client::{Error, items, optional, text};
use crate::forms::button;
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::values::{Values, encode};
use crate::widgets::{self, badge, card, facts, heading, link, plain};

const FIELDS: &str = "name,hypervisor,os,guest_os_name,guest_ips,be/vcpus,be/maxmem,disk_template,disk.sizes,\
                      nic.macs,nic.ips,nic.links,nic.networks.names,hv/cdrom_image_path,hv/ft,tags,ctime,beparams,\
                      disk.uuids,disk.names,disk.modes,disk.pools,nic.uuids,nic.vlans,hvparams,cloud_init,notes,\
                      pending_changes,attached_backup,disk.allocated,guest_filesystems";

pub async fn show(session: Session, Path(name): Path<String>, query: Values) -> Result<Page, Error> {
    let api = &session.api;
    let paths = ["replicas", "uptime", "snapshots"].map(|part| format!("/2/instances/{}/{part}", encode(&name)));
    let (details, health, history, load, replicas, uptime, snapshots, backups, tests) = tokio::join!(
        api.instance(&name, FIELDS),
        api.get::<HealthReport>("/2/health"),
        timeline::of_instance(api, &name),
        graph::Section::of_instance(api, &name, &query),
        optional(api.get::<Vec<DiskReport>>(&paths[0])),
        optional(api.get::<Uptime>(&paths[1])),
        optional(api.get::<Vec<Value>>(&paths[2])),
        optional(api.get::<Value>("/2/backups")),
        boot_tests::fetch(api),
    );
    let (details, health) = (details?, health?);
    let name = text(&details["name"]);
    let instance = health.instances.iter().find(|it| it.name == name);
    let instance = instance.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, t("There is no such page.")))?;
    let problems = health.problems.iter().filter(|it| it.kind == ObjectKind::Instance && it.name == name);
    let memory_bytes = details["be/maxmem"].as_f64().unwrap_or_default() * 1_048_576.0;
    let is_local = text(&details["disk_template"]).parse().is_ok_and(DiskTemplate::is_local);
    let action = |id: &str| button(&session, id, &[("name", &name)]);

    let firewall = super::firewall::of_instance(&session, &name).await;
    let body = html! {
        (heading(&name, badge(widgets::guest_state(instance)), buttons(&session, instance, &details)))
        #problems { (widgets::problems(problems)) }
        #pending {
            (pending::changes(&session, &details, instance.state == GuestState::Running))
            (pending::attached_backup(&session, &details))
            (pending::restore(&session, &health, &name))
        }
        (load.render(health.at, memory_bytes))
        .halves #details {
            div {
                (card(t("Protection"), html! { @if is_local { (action("instance-mirror")) } }, protection(instance, uptime, session.sees_cluster())))
                (hardware::machine(&session, &details))
                (hardware::disks(&session, &details, &replicas.unwrap_or_default(), instance.state == GuestState::Stopped))
                (usage::file_systems(&details))
                (hardware::nics(&session, &details))
                (firewall)
                (hardware::usb_devices(&session, &details))
            }
            div {
                (card(t("Notes"), action("instance-notes"), notes(&details)))
                (hardware::cloud_init(&session, &details))
                @if let Some(list) = snapshots.filter(|_| instance.copies.is_some()) {
                    (snapshots::of_instance(&session, &name, &list))
                }
                @if let Some(report) = backups { (backups::of_instance(&session, &name, &report)) }
                (boot_tests::of_instance(&session, &tests, &name))
                (history)
            }
        }
    };
    Ok(Page::new(&name, body).live(2))
}

fn buttons(session: &Session, instance: &InstanceHealth, details: &Value) -> Markup {
    let action = |id: &str| button(session, id, &[("name", &instance.name)]);
    let is_stopped = instance.state == GuestState::Stopped;
    let template = details["disk_template"].as_str().and_then(|name| name.parse::<DiskTemplate>().ok());
    let can_move = template.is_some_and(|template| !template.is_local());
    let moves = html! {
        @if can_move { (action("instance-failover")) (action("instance-change-group")) }
        @else { (action("instance-move")) }
    };
    let is_template = details["beparams"][model::params::TEMPLATE].as_bool();
    let more = html! {
        @if !is_stopped { (action("instance-reboot")) }
        (moves)
        @if let Some(id) = ft_switch(instance, details) { (action(id)) }
        @for id in ["instance-rename", "instance-clone", "instance-export", "instance-test-boot"] { (action(id)) }
        @if let Some(is_template) = is_template {
            (action("instance-clone-many"))
            @if is_template { (action("instance-template-off")) }
            @else if is_stopped { (action("instance-template-on")) }
            (action("instance-assign"))
        }
        (action("instance-tag"))
        @if !items(&details["tags"]).is_empty() { (action("instance-untag")) }
        @let is_protected = details["beparams"][model::params::DELETION_PROTECTION].as_bool();
        @if is_protected == Some(true) { (action("instance-unprotect")) } @else {
            @if is_protected.is_some() { (action("instance-protect")) }
            (action("instance-reinstall"))
            (action("instance-remove"))
        }
    };
    html! {
        @if !is_stopped && session.has_console(&instance.name) {
            @let is_windows = details["hvparams"]["guest_os"] == "windows";
            @let console = if text(&details["hv/cdrom_image_path"]).is_empty() && !is_windows { "serial" } else { "screen" };
            a.button.primary href={ "/ui/instances/" (encode(&instance.name)) "/" (console) } { (t("Console")) }
        }
        @if instance.standby {
            (super::standby::copy_buttons(session, &instance.name, &html! { (moves) (action("instance-rename")) }))
        } @else if is_template == Some(true) {
            (action("instance-clone-class"))
            #menu { (widgets::menu(more)) }
        } @else {
            @if is_stopped || matches!(instance.state, GuestState::Down | GuestState::Paused) { (action("instance-start")) }
            @if !is_stopped { (action("instance-stop")) }
            @if !is_stopped && can_move { (action("instance-migrate")) }
            #menu { (widgets::menu(more)) }
        }
    }
}

/// Returns the action that switches fault tolerance.
fn ft_switch(instance: &InstanceHealth, details: &Value) -> Option<&'static str> {
    if details["hv/ft"].as_bool()? {
        return Some("instance-ft-off");
    }
    let checkpoints = capabilities::hypervisor(details["hypervisor"].as_str()?).checkpoints;
    (instance.copies.is_some() && checkpoints.is_some()).then_some("instance-ft-on")
}

fn last_takeover(ft: &FtHealth) -> Option<Markup> {
    let outcome = match ft.takeover? {
        FtTakeover::Resumed => t("Resumed"),
        FtTakeover::Booted => t("Booted"),
    };
    Some(html! { (outcome) @if let Some(why) = &ft.takeover_reason { ": " span.muted lang="en" { (why) } } })
}

fn protection(instance: &InstanceHealth, uptime: Option<Uptime>, has_node_pages: bool) -> Markup {
    let node_name = |name: &str| if has_node_pages { link("nodes", name) } else { plain(name) };
    let availability = uptime.and_then(|uptime| {
        let since = widgets::time(uptime.since?);
        Some(html! { (widgets::number(uptime.availability?, 3)) "\u{a0}% " span.muted { (t("since")) " " (since) } })
    });
    let ft = instance.ft.as_ref();
    facts([
        (t("If its node fails"), badge(widgets::protection(instance.protection))),
        (t("Runs on"), node_name(&instance.node)),
        (t("Mirrored to"), html! { @for node in &instance.secondaries { (node_name(node)) " " } }),
        (t("Copies"), plain(widgets::copies(instance.copies))),
        (t("Fault tolerance"), ft.map(|ft| badge(widgets::ft_state(ft.state))).unwrap_or_default()),
        (t("Backup node"), ft.and_then(|ft| Some(node_name(ft.backup.as_ref()?))).unwrap_or_default()),
        (t("Last takeover"), ft.and_then(last_takeover).unwrap_or_default()),
        (t("Availability"), availability.unwrap_or_default()),
    ])
}

fn notes(details: &Value) -> Markup {
    let notes = Vec::from_iter(items(&details["notes"]).iter().map(text)).join("\n");
    html! { @if notes.is_empty() { p.muted { (t("There are no notes.")) } } @else { p.notes { (notes) } } }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn mirrored(ft: &Value) -> InstanceHealth {
        let instance = json!({"name": "db", "node": "a", "state": "running", "protection": "automatic",
            "copies": {"in_sync": 2, "wanted": 2}, "ft": ft});
        serde_json::from_value(instance).unwrap()
    }

    #[test]
    fn the_page_shows_fault_tolerance_and_why_the_guest_booted() {
        assert!(!protection(&mirrored(&Value::Null), None, true).0.contains("Fault tolerance"));
        let ft = json!({"state": "syncing", "backup": "b", "takeover": "booted", "takeover_reason": "<why>"});
        let card = protection(&mirrored(&ft), None, true).0;
        for part in ["Copying memory", "/ui/nodes/b", "Booted", "&lt;why&gt;"] {
            assert!(card.contains(part), "no '{part}' in {card}");
        }
    }

    #[test]
    fn a_standby_copy_is_promoted_rather_than_started() {
        let stopped = InstanceHealth { state: GuestState::Stopped, ..mirrored(&Value::Null) };
        for (standby, label) in [(false, "Stopped"), (true, "Standby copy")] {
            let instance = InstanceHealth { standby, ..stopped.clone() };
            let offered = buttons(&crate::pages::testing::admin(), &instance, &Value::Null).0;
            assert_eq!(widgets::guest_state(&instance).1, label);
            assert_eq!((offered.contains("instance-start"), offered.contains("standby-promote")), (!standby, standby));
            assert!(offered.contains("instance-rename"));
        }
    }

    #[test]
    fn fault_tolerance_is_offered_only_where_it_can_work() {
        let instance = mirrored(&Value::Null);
        let details = |hypervisor, ft: Option<bool>| json!({"hypervisor": hypervisor, "hv/ft": ft});
        assert_eq!(ft_switch(&instance, &details("kvm", Some(false))), Some("instance-ft-on"));
        assert_eq!(ft_switch(&instance, &details("kvm", Some(true))), Some("instance-ft-off"));
        // The feature level is too low.
        assert_eq!(ft_switch(&instance, &details("kvm", None)), None);
        assert_eq!(ft_switch(&instance, &details("xen-pvm", Some(false))), Some("instance-ft-on"));
        assert_eq!(ft_switch(&instance, &details("xen-hvm", Some(false))), None);
        assert_eq!(ft_switch(&InstanceHealth { copies: None, ..instance }, &details("kvm", Some(false))), None);
    }
}
