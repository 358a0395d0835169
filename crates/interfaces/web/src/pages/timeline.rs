//! An instance's timeline, and the recent events of a node or the cluster, in the reader's language.

use maud::{Markup, html};
use model::SystemUser;
use model::timeline::EntryKind::{self, *};
use protocol::events::{EventPage, EventReport};
use protocol::timeline::{TimelineEvent, TimelineReport};
use protocol::wire::Why;

use crate::client::{Client, optional};
use crate::i18n::{t, tf};
use crate::values::encode;
use crate::widgets::{self, Tone, card, time};

/// How many events are shown unfolded.
const SHOWN: usize = 8;

/// The card of an instance.
pub async fn of_instance(api: &Client, name: &str) -> Markup {
    let paths = ["history", "why"].map(|part| format!("/2/instances/{}/{part}", encode(name)));
    let (report, why) =
        tokio::join!(optional(api.get::<TimelineReport>(&paths[0])), optional(api.get::<Why>(&paths[1])));
    let body = html! {
        @if let Some(report) = &report { #history { (timeline(report)) } } @else {
            p.muted { (t("The history is not available at the moment.")) }
        }
        @if let Some(why) = &why { (reasons(why)) }
    };
    card(t("History"), html! {}, body)
}

/// The card of a node: its part of the newest page of the event log.
pub async fn of_node(api: &Client, name: &str) -> Markup {
    let path = format!("/2/nodes/{}/why", encode(name));
    let (page, why) =
        tokio::join!(optional(api.get::<EventPage>("/2/events?last=500")), optional(api.get::<Why>(&path)));
    // The events of its guests would displace the failure that caused them.
    let is_own = |event: &EventReport| {
        event.instance.is_none()
            && event.problem.is_none()
            && event.nodes.iter().any(|node| node.eq_ignore_ascii_case(name))
    };
    let events = match page.map(|page| Vec::from_iter(page.events.into_iter().filter(is_own))) {
        None => html! { p.muted { (t("The history is not available at the moment.")) } },
        Some(events) if events.is_empty() => html! { p.empty { (t("There are no recent events.")) } },
        Some(events) => of_cluster(&events),
    };
    card(t("History"), html! {}, html! { #history { (events) } @if let Some(why) = &why { (reasons(why)) } })
}

fn reasons(why: &Why) -> Markup {
    html! { details.more #why { summary { (t("The cluster's reasons")) } (widgets::history(why)) } }
}

fn timeline(report: &TimelineReport) -> Markup {
    let (older, newest) = report.events.split_at(report.events.len().saturating_sub(SHOWN));
    html! {
        (list(newest.iter().rev().map(entry)))
        @if !older.is_empty() {
            details.more #older-events {
                summary { (tf("{} more", &[&older.len()])) }
                (list(older.iter().rev().map(entry)))
                @if report.dropped > 0 { p.muted { (tf("Events that are no longer kept: {}", &[&report.dropped])) } }
            }
        }
    }
}

fn list(items: impl Iterator<Item = Markup>) -> Markup {
    let items = html! { @for item in items { (item) } };
    html! { @if items.0.is_empty() { p.empty { (t("Nothing has happened yet.")) } } @else { ol.timeline { (items) } } }
}

fn text(kind: EntryKind, details: &[String]) -> String {
    model::timeline::fill(t(kind.template()), details)
}

fn entry(event: &TimelineEvent) -> Markup {
    html! { li.(tone(event.kind).class()) {
        (time(event.at))
        p {
            (text(event.kind, &event.details))
            @if event.times > 1 { " " (tf("({} times)", &[&event.times])) }
            @if let (Some(job), Some(user)) = (event.job, &event.user) {
                " · " a.author href={ "/ui/jobs/" (job.0) } { (author(user)) }
            } @else if let Some(user) = &event.user {
                " · " span.muted { (author(user)) }
            }
        }
    } }
}

fn author(user: &str) -> String {
    let is = |system: SystemUser| user == system.name();
    if is(SystemUser::Schedule) {
        t("on schedule").into()
    } else if [SystemUser::Watcher, SystemUser::Uplink, SystemUser::Repair, SystemUser::Balancer].into_iter().any(is) {
        t("automatically").into()
    } else {
        tf("by {}", &[&model::caller::remote_user(user).unwrap_or(user)])
    }
}

fn tone(kind: EntryKind) -> Tone {
    match kind {
        Crashed | CrashedForGood | NodeFailed | NotTakenOver | PausedByDisk | PausedByIsolation => Tone::Bad,
        StartFailed | StopFailed | MoveFailed | SnapshotFailed | BackupFailed | RestoreFailed | OperationFailed => {
            Tone::Bad
        }
        CopyOutdated | CopyRepaired | Forced | MemoryLost | CdMissing | UsbMissing | Paused => Tone::Warning,
        TakenOver | Migrated | Moved | Restored | RolledBack => Tone::Busy,
        Started | Resumed | MemoryKept | CopyInSync | BackedUp => Tone::Good,
        _ => Tone::Off,
    }
}

/// The newest of the cluster's events. The full English text, with its evidence, is each one's tooltip.
pub fn of_cluster(events: &[EventReport]) -> Markup {
    // Problems have their own card, and would displace the takeover that caused them. The others repeat a start.
    let is_shown = |event: &&EventReport| {
        event.problem.is_none() && !matches!(event.kind.as_str(), "instance_recovered" | "instance_answered")
    };
    list(events.iter().rev().filter(is_shown).take(SHOWN).map(|event| match summary(event) {
        Some((tone, text)) => html! { li.(tone.class()) {
            (time(event.at))
            p title=(event.text) { @if let Some(name) = &event.instance { b { (name) } ": " } (text) }
        } },
        None => html! { li.off { (time(event.at)) p lang="en" { (event.text) } } },
    }))
}

/// Words an event by its stable type, unless that is of a newer release, or only the text says what has changed.
fn summary(event: &EventReport) -> Option<(Tone, String)> {
    let as_entry = |kind: EntryKind| {
        let named = kind.template().matches("{}").count().min(event.nodes.len());
        (tone(kind), text(kind, &event.nodes[..named]))
    };
    let node = event.nodes.first().map_or("", String::as_str);
    let fill = |tone, words: &str| (tone, words.replace("{}", node));
    Some(match event.kind.as_str() {
        "instance_created" => as_entry(Created),
        "instance_started" => as_entry(Started),
        "instance_stopped" => as_entry(Stopped),
        "instance_paused" => as_entry(Paused),
        "instance_resumed" => as_entry(Resumed),
        "instance_crashed" => as_entry(Crashed),
        "instance_powered_off" => as_entry(PoweredOff),
        "instance_waits_for_node" => as_entry(WaitsForNode),
        "instance_migrated" => as_entry(Migrated),
        "instance_moved" => as_entry(Moved),
        "instance_not_taken_over" => as_entry(NotTakenOver),
        "instance_not_started" => as_entry(StartFailed),
        "instance_ft_resumed" => as_entry(MemoryKept),
        "instance_ft_booted" => as_entry(MemoryLost),
        "instance_cdrom_missing" => as_entry(CdMissing),
        "instance_taken_over" if event.nodes.last()? == node => as_entry(NodeFailed),
        "instance_taken_over" => (tone(TakenOver), text(TakenOver, &[event.nodes.last()?.clone(), node.into()])),
        "instance_force_promoted" => (tone(Forced), text(Forced, std::slice::from_ref(event.nodes.last()?))),
        "instance_usb_missing" => fill(Tone::Warning, t("A USB device was missing at the start")),
        "instance_renamed" => fill(Tone::Off, t("Was given this name")),
        "instance_removed" => fill(Tone::Off, t("Removed from the cluster")),
        "disk_degraded" => fill(Tone::Warning, t("The copy of a disk on {} fell out of date")),
        "disk_in_sync" => fill(Tone::Good, t("The copy of a disk on {} is up to date")),
        "disk_repaired" => fill(Tone::Warning, t("Damaged data on {} was repaired")),
        "master_changed" => fill(Tone::Busy, t("{} became the master")),
        "node_added" => fill(Tone::Good, t("{} was added to the cluster")),
        "node_removed" => fill(Tone::Off, t("{} was removed from the cluster")),
        "node_joined" => fill(Tone::Good, t("{} is up")),
        "node_left" => fill(Tone::Off, t("{} was shut down")),
        "node_dead" => fill(Tone::Bad, t("{} has failed")),
        "node_fenced" => fill(Tone::Off, t("{} is confirmed to run no guests")),
        "node_maintenance_began" => fill(Tone::Warning, t("The maintenance of {} began")),
        "node_maintenance_ended" => fill(Tone::Good, t("The maintenance of {} ended")),
        "node_armed" | "node_exemption_ended" => fill(Tone::Good, t("Automatic failover is on for {}")),
        "node_disarmed" => fill(Tone::Warning, t("Automatic failover is off for {}")),
        "node_exempted" => fill(Tone::Warning, t("Automatic failover is suspended for {} while another node is away")),
        "node_state_repaired" => fill(Tone::Warning, t("The copy of the configuration on {} was repaired")),
        "cluster_shut_down" => fill(Tone::Off, t("The cluster was shut down")),
        "cluster_shutdown_cancelled" => fill(Tone::Good, t("The shutdown of the cluster was cancelled")),
        "forced_recovery" => fill(Tone::Warning, t("One node was forced to continue without the others")),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn an_entry_names_its_author_and_keeps_names_as_text() {
        let event = |user| {
            let event = json!({"at": 0, "type": "snapshot_taken", "details": ["<{}>"], "text": "", "job": 7, "user": user,
                "times": 1});
            entry(&from_value(event).unwrap()).0
        };
        assert!(event("root").contains("Snapshot '&lt;{}&gt;' taken"));
        assert!(event("rapi:watcher").contains("/ui/jobs/7\">by watcher<"));
        assert!(event("watcher").contains(">automatically<"));
    }

    #[test]
    fn a_change_of_a_user_says_whose() {
        let event =
            json!({"id": "00000000-1", "at": 0, "type": "user_changed", "nodes": [], "text": "User ana: removed"});
        assert!(of_cluster(&[from_value(event).unwrap()]).0.contains(">User ana: removed<"));
    }

    #[test]
    fn the_overview_words_known_events_and_keeps_the_others() {
        let events = ["instance_taken_over", "instance_stopped", "of_a_later_release"].map(|kind| {
            let event = json!({"id": "00000000-1", "at": 0, "type": kind, "nodes": ["a", "b"], "text": "Full text"});
            from_value(event).unwrap()
        });
        let page = of_cluster(&events).0;
        for part in [">Taken over by b after a failure on a<", ">Stopped<", ">Full text<"] {
            assert!(page.contains(part), "no '{part}' in {page}");
        }
    }
}
