//! Describes history events and their evidence.

use std::time::Duration;

use model::ft::Recovery;
use model::{Evidence, HistoryEvent, Record, State};

use super::{node_names, seconds};

/// Describes a record in one or two sentences. `before` yields the preceding records, newest first.
///
/// The text is also for people who have not read the glossary. Terms, generations and runs are only in the record.
pub fn describe_event<'a>(state: &State, record: &Record, before: impl Iterator<Item = &'a Record>) -> String {
    let node = |id: &model::NodeId| state.node_name(*id);
    match &record.what {
        HistoryEvent::NewMaster { node: id } => format!("{} became master.", node(id)),
        HistoryEvent::NodeDead { node: id, evidence, .. } => {
            format!("{} was declared dead: {}.", node(id), describe_evidence(state, evidence))
        }
        HistoryEvent::NodeOff { node: id, evidence } => {
            format!("{} is fenced: {}.", node(id), describe_evidence(state, evidence))
        }
        HistoryEvent::NodeLeft { node: id } => format!("{} left as planned.", node(id)),
        HistoryEvent::Maintenance { node: id, on } => {
            format!("The maintenance of {} {}.", node(id), if *on { "began" } else { "ended" })
        }
        HistoryEvent::UserChanged { user, change, by } => match user.split_once(':') {
            Some(("group", name)) => format!("User group '{name}': {change}, by {by}."),
            Some((_, name)) => format!("Directory '{name}': {change}, by {by}."),
            None => format!("User '{user}': {change}, by {by}."),
        },
        HistoryEvent::Halted { on: true } => "An operator shut the cluster down.".into(),
        HistoryEvent::Halted { on: false } => "An operator cancelled the shutdown of the cluster.".into(),
        HistoryEvent::ShutDown { name, node: id, .. } => {
            format!("{name} was shut down as planned, until {} is back in service.", node(id))
        }
        HistoryEvent::NodeJoined { node: id, was_dead: true, .. } => {
            format!("{} rejoined the cluster, after killing any guests left from before.", node(id))
        }
        // The record does not say whether the machine rebooted: a cancelled shutdown also begins a generation.
        HistoryEvent::NodeJoined { node: id, .. } => {
            format!("{} joined the cluster.", node(id))
        }
        HistoryEvent::Armed { node: id, armed: true } => format!("Automatic failover is on for {}.", node(id)),
        HistoryEvent::Armed { node: id, armed: false } => format!("Automatic failover is off for {}.", node(id)),
        HistoryEvent::Exempted { node: id, absent } => format!(
            "Automatic failover is suspended for {} during the absence of {}, so that its guests can run without a \
             quorum.",
            node(id),
            node_names(state, absent.iter().copied())
        ),
        HistoryEvent::ExemptionEnded { node: id } => format!("Automatic failover has resumed for {}.", node(id)),
        HistoryEvent::StateRepaired { node: id, index } => format!(
            "The cluster state on {} differed from the majority's at Raft log index {index}, and was replaced by it.",
            node(id)
        ),
        HistoryEvent::TakenOver { name, from, to, reason, .. } if from == to => {
            format!("{name} was reassigned to {} after that node rejoined: {}", node(to), with_full_stop(reason))
        }
        HistoryEvent::TakenOver { name, from, to, reason, .. } => {
            format!("{name} was taken over from {} by {}: {}", node(from), node(to), with_full_stop(reason))
        }
        HistoryEvent::NotTakenOver { name, reason, .. } => {
            format!("{name} was not taken over: {}", with_full_stop(reason))
        }
        HistoryEvent::Started { name, node: id, .. } => {
            format!("{name} runs on {}{}.", node(id), start_latency(record, before))
        }
        HistoryEvent::Recovered { name, node: id, recovery: Recovery::Resumed, .. } => {
            format!("{name} resumed on {} from its last checkpoint, with its memory.", node(id))
        }
        HistoryEvent::Recovered { name, node: id, recovery: Recovery::Booted(why), .. } => {
            format!("{name} could not resume, and is booted on {}: {}", node(id), with_full_stop(why))
        }
        HistoryEvent::ReplicaRepaired { name, index, node: id, bytes, kept, .. } => {
            let (kib, node) = (bytes.div_ceil(1024), node(id));
            let (fault, cleanup) = match kept {
                Some(snapshot) => ("damaged", format!(" Then remove snapshot '{snapshot}', which keeps the old data.")),
                None => ("unreadable or damaged", String::new()),
            };
            format!(
                "{kib} KiB of disk {index} of {name} were {fault} on {node}, and were repaired from another replica. \
                 Check the drives of {node}.{cleanup}"
            )
        }
        HistoryEvent::UsbMissing { name, node: id, device, .. } => {
            format!("{name} was started without the USB device {device}: it is missing or in use on {}.", node(id))
        }
        HistoryEvent::CdromMissing { name, node: id, path, .. } => {
            format!("{name} was started without the CD image '{path}': it is missing or unreadable on {}.", node(id))
        }
        HistoryEvent::NotStarted { name, node: id, reason, .. } => {
            format!("{name} could not be started on {}: {}", node(id), with_full_stop(reason))
        }
        HistoryEvent::Crashed { name, node: id, how, decision, .. } => format!(
            "{name} stopped unexpectedly on {}: {} {}",
            node(id),
            with_full_stop(how),
            capitalize(&with_full_stop(decision))
        ),
        HistoryEvent::PoweredOff { name, node: id, .. } => {
            format!("The guest of {name} powered itself off on {}, and stays off.", node(id))
        }
        HistoryEvent::Moved { name, from, to, live: true, .. } => {
            format!("{name} was live-migrated from {} to {}.", node(from), node(to))
        }
        HistoryEvent::Moved { name, from, to, live: false, .. } => {
            format!("{name} was moved to {} by a job; it was on {} before.", node(to), node(from))
        }
        HistoryEvent::Forced { name, from, to, .. } => {
            let before = from.map(|from| format!(", replacing {}", node(&from))).unwrap_or_default();
            format!(
                "An operator force-promoted the replicas of {name} on {}{before}. Writes that reached only other \
                 replicas are missing; those replicas were preserved.",
                node(to)
            )
        }
        HistoryEvent::Outdated { name, index, nodes, .. } => format!(
            "disk/{index} of {name} became degraded: its replica on {} fell out of sync.",
            node_names(state, nodes.iter().copied())
        ),
        HistoryEvent::InSync { name, index, node: id, .. } => {
            format!("The replica of disk/{index} of {name} on {} is in sync again.", node(id))
        }
        HistoryEvent::ForcedRecovery { node: id, off } => format!(
            "An operator made {} the master alone, without a majority ('cardume cluster master-failover --no-voting'), and asserted \
             that {} {} off.",
            node(id),
            node_names(state, off.iter().copied()),
            if off.len() == 1 { "is" } else { "are" }
        ),
    }
}

fn describe_evidence(state: &State, evidence: &Evidence) -> String {
    match evidence {
        Evidence::LeaseEnded { silent_ms, wait_ms, of_older_master, voters } => {
            let s = |ms: &u64| seconds(Duration::from_millis(*ms));
            let older = if *of_older_master {
                ", counted from the last lease that the previous master may have granted"
            } else {
                ""
            };
            let confirmed = match voters.is_empty() {
                true => String::new(),
                false => format!(", confirmed by {}", node_names(state, voters.iter().copied())),
            };
            format!("its lease was not renewed for {} (the limit is {}{older}){confirmed}", s(silent_ms), s(wait_ms))
        }
        Evidence::NewBoot { boot } => format!("its machine has rebooted (boot {boot})"),
        Evidence::AssertedOff => "an operator asserted that it is off".into(),
        Evidence::Fenced { agent } => format!("{agent} powered it off and confirmed that"),
        Evidence::FoundOff { agent } => format!("it was unresponsive, and {agent} found it powered off"),
        Evidence::Watchdog { seconds } => {
            format!("its watchdog resets it after {seconds} s without its guard, and that time has passed")
        }
    }
}

/// Describes how long after its takeover or crash an instance was started.
fn start_latency<'a>(record: &Record, mut before: impl Iterator<Item = &'a Record>) -> String {
    let HistoryEvent::Started { instance: id, .. } = record.what else { return String::new() };
    let cause = before.find_map(|earlier| match earlier.what {
        HistoryEvent::TakenOver { instance, .. } if instance == id => Some(Some((earlier.at, "it was taken over"))),
        HistoryEvent::Crashed { instance, .. } if instance == id => Some(Some((earlier.at, "its exit was detected"))),
        HistoryEvent::Started { instance, .. }
        | HistoryEvent::Moved { instance, .. }
        | HistoryEvent::ShutDown { instance, .. }
            if instance == id =>
        {
            Some(None)
        }
        _ => None,
    });
    let Some(Some((at, what))) = cause else { return String::new() };
    let took = Duration::from_micros(record.at.0.saturating_sub(at.0));
    format!(", {} after {what}", seconds(took))
}

/// Appends a full stop if there is none.
pub fn with_full_stop(text: &str) -> String {
    let text = text.trim_end();
    if text.ends_with('.') { text.to_owned() } else { format!("{text}.") }
}

fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}
