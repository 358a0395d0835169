//! The cluster's settings, automatic failover and drills.

use maud::{Markup, html};
use protocol::drill::DrillReport;
use protocol::wire::NodePlan;
use serde_json::Value;

use crate::client::{Error, items, optional, texts};
use crate::forms::{button, buttons};
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::session::Session;
use crate::widgets::{
    Tone, badge, card, cell, duration, facts, heading, link, menu, plain, size, table, time, time_of,
};

const SHOWN_DRILLS: usize = 5;

pub async fn show(session: Session) -> Result<Page, Error> {
    let api = &session.api;
    let (info, cluster, report, plans) = tokio::join!(
        api.get::<Value>("/2/info"),
        api.list("cluster", "watcher_pause"),
        api.get::<DrillReport>("/2/drills"),
        optional(api.get::<Vec<NodePlan>>("/2/ha/plan")),
    );
    let (info, cluster, report) = (info?, cluster?.pop().unwrap_or_default(), report?);
    let action = |id| button(&session, id, &[]);
    let more = html! { (action("cluster-shutdown")) (action("cluster-resume")) };
    let body = html! {
        (heading(t("Cluster"), html! {}, html! {
            @if session.login.role >= model::user::UserRole::Admin {
                a.button href="/ui/cluster/config" { (t("Configuration file")) }
            }
            a.button href="/ui/cluster/certificate" { (t("Certificate")) }
            a.button href="/ui/allowed-paths" { (t("Allowed paths")) } (action("cluster-verify")) (menu(more))
        }))
        .halves {
            div {
                #failover { (failover(&session, &info, &cluster["watcher_pause"], &plans.unwrap_or_default())) }
                #drills { (drills(&session, &report)) }
                (limits(&session, &info))
            }
            div { (settings(&session, &info)) (defaults(&session, &info)) }
        }
    };
    Ok(Page::new(t("Cluster"), body).live(10))
}

fn failover(session: &Session, info: &Value, pause: &Value, plans: &[NodePlan]) -> Markup {
    let is_off = info["automatic_failover"] == false;
    let is_paused = pause.as_f64().is_some_and(|end| end > jiff::Timestamp::now().as_second() as f64);
    let row = |plan: &NodePlan| {
        let (all, stranded) =
            (plan.instances.len(), plan.instances.iter().filter(|planned| planned.to.is_none()).count());
        let outcome = html! {
            @if !plan.automatic { (badge((Tone::Warning, t("Manual failover")))) }
            @else if all == 0 { (t("No guest is affected")) }
            @else {
                @let tone = if stranded == 0 { Tone::Good } else { Tone::Warning };
                (badge((tone, &tf("{} of {} taken over", &[&(all - stranded), &all]))))
            }
            @if let Some(note) = &plan.note { p.hint lang="en" { (note) } }
        };
        [link("nodes", &plan.node), outcome]
    };
    let more = html! {
        (button(session, if is_paused { "watcher-continue" } else { "watcher-pause" }, &[]))
        (button(session, if is_off { "ha-arm" } else { "ha-disarm" }, &[]))
    };
    let body = html! {
        @if is_off { p.notice.warning { (t("Switched off")) } }
        @if is_paused { p.notice.warning { (t("Restarts are paused until")) " " (time_of(pause)) } }
        (table([t("Node"), t("If it fails now")], plans.iter().map(row), t("Unknown")))
    };
    card(t("Automatic failover"), html! { (button(session, "ha-modify", &[])) (menu(more)) }, body)
}

fn drills(session: &Session, report: &DrillReport) -> Markup {
    let rows = report.results.iter().rev().take(SHOWN_DRILLS).map(|result| {
        [
            html! { a href={ "/ui/jobs/" (result.job) } { (time(result.ended)) } },
            html! { (result.from) " → " (result.to) },
            match &result.failure {
                Some(why) => html! { (badge((Tone::Bad, t("Error")))) p.error lang="en" { (why) } },
                None => badge((Tone::Good, t("Passed"))),
            },
        ]
    });
    let body = html! {
        (facts([
            (t("Interval"), plain(report.interval_s.map(|seconds| duration(seconds as f64)).unwrap_or_default())),
            (t("Next"), report.due.map(time).unwrap_or_default()),
        ]))
        (table([t("Ended"), t("Nodes"), t("State")], rows, t("No takeover has been rehearsed yet.")))
    };
    card(t("Drills"), html! { @for id in ["drill-run", "drill-schedule"] { (button(session, id, &[])) } }, body)
}

fn settings(session: &Session, info: &Value) -> Markup {
    let shown = [
        (t("Name"), "name"),
        (t("Address"), "master_ip"),
        (t("Version"), "software_version"),
        (t("Hypervisors"), "enabled_hypervisors"),
        (t("Disk templates"), "enabled_disk_templates"),
        (t("MAC prefix"), "mac_prefix"),
        (t("Jobs at a time"), "max_running_jobs"),
        (t("Lease (ms)"), "lease_ms"),
    ];
    card(
        t("Settings"),
        button(session, "cluster-modify", &[]),
        facts(shown.map(|(label, key)| (label, cell(&info[key])))),
    )
}

fn limits(session: &Session, info: &Value) -> Markup {
    let ranges = items(&info["ipolicy"]["minmax"]);
    let rows = ranges.iter().map(|range| &range["max"]);
    let rows =
        rows.map(|max| [cell(&max["cpu-count"]), plain(size(&max["memory-size"])), plain(size(&max["disk-size"]))]);
    // The form has room for one range.
    let change = html! { @if ranges.len() == 1 { (button(session, "cluster-limits", &[])) } };
    card(t("Largest instance"), change, table([t("vCPUs"), t("Memory"), t("Disk")], rows, ""))
}

fn defaults(session: &Session, info: &Value) -> Markup {
    let mut rows = vec![[plain(t("Instances and their NICs")), button(session, "cluster-defaults", &[])]];
    for (label, enabled, parameters, action) in [
        (t("Hypervisor parameters"), "enabled_hypervisors", "hvparams", "cluster-hypervisor"),
        (t("Disk parameters"), "enabled_disk_templates", "diskparams", "cluster-disks"),
    ] {
        for name in texts(&info[enabled]) {
            if info[parameters][&name].as_object().is_some_and(|parameters| !parameters.is_empty()) {
                rows.push([html! { (label) ": " (name) }, buttons(session, &[action], &name)]);
            }
        }
    }
    card(t("Defaults"), html! {}, table([t("Kind"), ""], rows, ""))
}
