//! The page of one instance.

use axum::extract::Path;
use axum::http::StatusCode;
use maud::{Markup, html};
use model::DiskTemplate;
use model::capabilities::{self, Checkpoints};
use model::health::ObjectKind;
use model::user::UserRole;
use protocol::disks::{DiskReport, NodeReplica};
use protocol::health::{FtHealth, FtTakeover, GuestState, HealthReport, InstanceHealth};
use protocol::load::LoadSample;
use protocol::uptime::Uptime;
use protocol::wire::Why;
use serde_json::Value;

use super::{backups, graph, snapshots};
use crate::client::{Error, items, optional, text, texts};
use crate::forms::button;
use crate::forms::choices::template_label;
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::values::encode;
use crate::widgets::{self, Tone, badge, card, cell, facts, heading, link, plain, size, table};

const FIELDS: &str = "name,hypervisor,os,guest_os_name,guest_ips,be/vcpus,be/maxmem,disk_template,disk.sizes,\
                      nic.macs,nic.ips,nic.links,nic.networks.names,hv/cdrom_image_path,hv/ft,tags,ctime";

pub async fn show(session: Session, Path(name): Path<String>) -> Result<Page, Error> {
    let api = &session.api;
    let paths =
        ["why", "load", "replicas", "uptime", "snapshots"].map(|part| format!("/2/instances/{}/{part}", encode(&name)));
    let (details, health, why, load, replicas, uptime, snapshots, backups) = tokio::join!(
        api.object("instance", &name, FIELDS),
        api.get::<HealthReport>("/2/health"),
        optional(api.get::<Why>(&paths[0])),
        optional(api.get::<Vec<LoadSample>>(&paths[1])),
        optional(api.get::<Vec<DiskReport>>(&paths[2])),
        optional(api.get::<Uptime>(&paths[3])),
        optional(api.get::<Vec<Value>>(&paths[4])),
        optional(api.get::<Value>("/2/backups")),
    );
    let (details, health) = (details?, health?);
    let name = text(&details["name"]);
    let instance = health.instances.iter().find(|it| it.name == name);
    let instance = instance.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, t("There is no such page.")))?;
    let problems = health.problems.iter().filter(|it| it.kind == ObjectKind::Instance && it.name == name);
    let memory_bytes = details["be/maxmem"].as_f64().unwrap_or_default() * 1_048_576.0;
    let action = |id: &str| button(&session, id, &[("name", &name)]);

    let body = html! {
        (heading(&name, badge(widgets::guest_state(instance.state)), buttons(&session, instance, &details)))
        #problems { (widgets::problems(problems)) }
        (graph::render(&load.unwrap_or_default(), health.at, memory_bytes))
        .halves #details {
            div {
                (card(t("Protection"), html! {}, protection(instance, uptime)))
                (card(t("Machine"), action("instance-resize"), machine(&details)))
                (card(t("Disks"), action("instance-add-disk"),
                    disks(&session, &details, &replicas.unwrap_or_default())))
                (card(t("Network"), action("instance-add-nic"), nics(&details)))
            }
            div {
                @if let Some(list) = snapshots.filter(|_| instance.copies.is_some()) {
                    (snapshots::of_instance(&session, &name, &list))
                }
                @if let Some(report) = backups { (backups::of_instance(&session, &name, &report)) }
                (card(t("History"), html! {}, why.as_ref().map(widgets::history).unwrap_or_default()))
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
    let more = html! {
        @if !is_stopped { (action("instance-reboot")) }
        @if can_move { (action("instance-failover")) }
        @if let Some(id) = ft_switch(instance, details) { (action(id)) }
        @for id in ["instance-clone", "instance-cdrom", "instance-keys", "instance-tag"] { (action(id)) }
        @if !items(&details["tags"]).is_empty() { (action("instance-untag")) }
        (action("instance-remove"))
    };
    html! {
        @if !is_stopped && session.login.role >= UserRole::Admin {
            @let console = if text(&details["hv/cdrom_image_path"]).is_empty() { "serial" } else { "screen" };
            a.button.primary href={ "/ui/instances/" (encode(&instance.name)) "/" (console) } { (t("Console")) }
        }
        @if is_stopped || instance.state == GuestState::Down { (action("instance-start")) }
        @if !is_stopped { (action("instance-stop")) }
        @if !is_stopped && can_move { (action("instance-migrate")) }
        @if !more.0.is_empty() { details.menu #menu { summary.button { (t("More")) } div { (more) } } }
    }
}

/// Returns the action that switches fault tolerance. Remus promises less than the form does, and is not offered.
fn ft_switch(instance: &InstanceHealth, details: &Value) -> Option<&'static str> {
    if details["hv/ft"].as_bool()? {
        return Some("instance-ft-off");
    }
    let checkpoints = capabilities::hypervisor(details["hypervisor"].as_str()?).checkpoints;
    (instance.copies.is_some() && checkpoints == Some(Checkpoints::Sessions)).then_some("instance-ft-on")
}

fn last_takeover(ft: &FtHealth) -> Option<Markup> {
    let outcome = match ft.takeover? {
        FtTakeover::Resumed => t("Resumed"),
        FtTakeover::Booted => t("Booted"),
    };
    Some(html! { (outcome) @if let Some(why) = &ft.takeover_reason { ": " span.muted lang="en" { (why) } } })
}

fn protection(instance: &InstanceHealth, uptime: Option<Uptime>) -> Markup {
    let availability = uptime.and_then(|uptime| {
        let since = widgets::time(uptime.since?);
        Some(html! { (widgets::number(uptime.availability?, 3)) "\u{a0}% " span.muted { (t("since")) " " (since) } })
    });
    let ft = instance.ft.as_ref();
    facts([
        (t("If its node fails"), badge(widgets::protection(instance.protection))),
        (t("Runs on"), link("nodes", &instance.node)),
        (t("Mirrored to"), html! { @for node in &instance.secondaries { (link("nodes", node)) " " } }),
        (t("Copies"), plain(widgets::copies(instance.copies))),
        (t("Fault tolerance"), ft.map(|ft| badge(widgets::ft_state(ft.state))).unwrap_or_default()),
        (t("Backup node"), ft.and_then(|ft| Some(link("nodes", ft.backup.as_ref()?))).unwrap_or_default()),
        (t("Last takeover"), ft.and_then(last_takeover).unwrap_or_default()),
        (t("Availability"), availability.unwrap_or_default()),
    ])
}

fn machine(details: &Value) -> Markup {
    let system = [&details["guest_os_name"], &details["os"]].map(text).into_iter().find(|name| !name.is_empty());
    let template = text(&details["disk_template"]);
    facts([
        (t("vCPUs"), cell(&details["be/vcpus"])),
        (t("Memory"), plain(size(&details["be/maxmem"]))),
        (t("Storage"), html! { (template_label(&template)) " " span.muted { (template) } }),
        (t("CD"), plain(text(&details["hv/cdrom_image_path"]).trim_start_matches("image:"))),
        (t("System"), plain(system.unwrap_or_default())),
        (t("Guest's addresses"), cell(&details["guest_ips"])),
        (t("Hypervisor"), cell(&details["hypervisor"])),
        (t("Tags"), widgets::tags(&texts(&details["tags"]))),
        (t("Created"), widgets::time_of(&details["ctime"])),
    ])
}

fn disks(session: &Session, details: &Value, reports: &[DiskReport]) -> Markup {
    let rows = items(&details["disk.sizes"]).iter().enumerate().map(|(index, mib)| {
        let (name, disk) = (text(&details["name"]), index.to_string());
        let report = reports.iter().find(|report| report.index == index);
        [
            plain(&disk),
            plain(size(mib)),
            html! { @if let Some(report) = report { @for it in &report.replicas { (replica(report, it)) " " } } },
            button(session, "instance-grow", &[("name", &name), ("disk", &disk)]),
        ]
    });
    table([t("Disk"), t("Size"), t("Copies"), ""], rows, t("No disks"))
}

fn replica(disk: &DiskReport, replica: &NodeReplica) -> Markup {
    let peers = disk.replicas.iter().filter_map(|it| it.report.as_ref()).flat_map(|report| &report.peers);
    let resync = peers.filter(|peer| peer.node == replica.node).find_map(|peer| peer.resync);
    let (tone, state) = match (&replica.report, resync) {
        (None, _) => (Tone::Bad, t("Unreachable").to_owned()),
        _ if disk.in_sync.contains(&replica.node) => (Tone::Good, t("In sync").to_owned()),
        (_, Some(resync)) => {
            (Tone::Busy, format!("{} {}\u{a0}%", t("Synchronising"), resync.done * 100 / resync.total.max(1)))
        }
        _ => (Tone::Bad, t("Out of date").to_owned()),
    };
    badge((tone, &format!("{}: {state}", replica.node)))
}

fn nics(details: &Value) -> Markup {
    let rows = (0..items(&details["nic.macs"]).len()).map(|index| {
        ["nic.macs", "nic.ips", "nic.networks.names", "nic.links"].map(|field| cell(&details[field][index]))
    });
    table([t("MAC address"), t("IP address"), t("Network"), t("Bridge")], rows, t("No NICs"))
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
        assert!(!protection(&mirrored(&Value::Null), None).0.contains("Fault tolerance"));
        let ft = json!({"state": "syncing", "backup": "b", "takeover": "booted", "takeover_reason": "<why>"});
        let card = protection(&mirrored(&ft), None).0;
        for part in ["Copying memory", "/ui/nodes/b", "Booted", "&lt;why&gt;"] {
            assert!(card.contains(part), "no '{part}' in {card}");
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
        assert_eq!(ft_switch(&instance, &details("xen-pvm", Some(false))), None);
        assert_eq!(ft_switch(&InstanceHealth { copies: None, ..instance }, &details("kvm", Some(false))), None);
    }
}
