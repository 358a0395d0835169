//! Actions that check or suspend what keeps guests running: failover, restarts, drills and the cluster's shutdown.

use protocol::op::{ClusterDrill, ClusterScheduleDrill, ClusterShutdown, OpId, WatcherSetPause};
use protocol::operation::Operation::{Job, Request};
use protocol::wire::requests::{HaSet, HaSwitch};
use protocol::wire::{ExemptAfter, RequestId};
use serde_json::json;

use super::settings::ON_CLUSTER;
use crate::forms::current::is_unchanged;
use crate::forms::definition::Kind::{Duration, Object};
use crate::forms::definition::{ARGUMENT, Action, Current, Source, bound};
use crate::forms::parameter::{fixed, parameter};

const EXEMPTION: &str =
    "Once a voter is absent for this long, guests keep running without a quorum, and are not taken over.";

pub(super) const ALL: &[Action] = &[
    Action {
        id: "cluster-verify",
        label: "Verify",
        effect: "Checks the configuration, the nodes and the instances. Nothing is changed.",
        operation: Job(OpId::ClusterVerify),
        arguments: "",
        ..ON_CLUSTER
    },
    Action {
        id: "cluster-shutdown",
        label: "Shut all guests down",
        effect: "Shuts all guests down, so that you can power the servers off. The guests start again when their servers boot.",
        is_dangerous: true,
        operation: Job(OpId::ClusterShutdown),
        arguments: "-f {options}",
        fields: &[bound!("timeout", "Timeout (seconds)", ClusterShutdown.shutdown_timeout)],
        ..ON_CLUSTER
    },
    Action {
        id: "cluster-resume",
        label: "Undo the shutdown",
        effect: "Starts the guests again after a shutdown of the cluster, without a reboot of their servers.",
        operation: Job(OpId::ClusterShutdown),
        fixed: &[fixed!(ClusterShutdown.cancel = true)],
        arguments: "--cancel",
        ..ON_CLUSTER
    },
    Action {
        id: "ha-arm",
        label: "Turn automatic failover on",
        effect: "The instances of a server that fails are started on another. This needs three voters, such as two servers and a witness.",
        operation: Request(RequestId::HaSwitch),
        fixed: &[fixed!(HaSwitch.on = true)],
        arguments: "",
        ..ON_CLUSTER
    },
    Action {
        id: "ha-disarm",
        label: "Turn automatic failover off",
        effect: "The instances of a server that fails stay down until you fail them over.",
        is_dangerous: true,
        operation: Request(RequestId::HaSwitch),
        fixed: &[fixed!(HaSwitch.on = false)],
        command: "ha disarm",
        arguments: "",
        ..ON_CLUSTER
    },
    Action {
        id: "ha-modify",
        label: "Change",
        effect: "Changes how long the cluster waits for absent nodes.",
        operation: Request(RequestId::HaSet),
        arguments: "{options}",
        fields: &[
            bound!("grace", "Grace period (seconds)", HaSet.grace_s)
                .option("--grace")
                .current("grace_s")
                .hint("After a cold start, the first nodes wait this long before they take over from the others."),
            bound!("exempt", "Exempt after (seconds)", HaSet.exempt_after?.variant(ExemptAfter::Seconds))
                .option("--exempt-after")
                .current("exempt_after_s")
                .hint(EXEMPTION)
                .optional("Never"),
        ],
        current: Current::Get("/2/ha"),
        sends_changes_only: true,
        finish: |values, draft| {
            if values.get("exempt").trim().is_empty() && !is_unchanged(values, "exempt") {
                draft.put(parameter!(HaSet.exempt_after).spelt("--exempt-after"), json!(ExemptAfter::Never), "never");
            }
            Ok(())
        },
        ..ON_CLUSTER
    },
    Action {
        id: "watcher-pause",
        label: "Pause restarts",
        effect: "For a while, the cluster does not restart guests that have crashed.",
        operation: Job(OpId::WatcherSetPause),
        arguments: "pause {duration}",
        fields: &[bound!("duration", "Duration", Duration, WatcherSetPause.duration).default("1h")],
        ..ON_CLUSTER
    },
    Action {
        id: "watcher-continue",
        label: "Resume restarts",
        effect: "The cluster again restarts guests that have crashed.",
        operation: Job(OpId::WatcherSetPause),
        arguments: "continue",
        ..ON_CLUSTER
    },
    Action {
        id: "drill-run",
        label: "Run a drill",
        effect: "Creates a tiny guest, stops it abruptly, and checks that another server takes it over with all its data. Your instances are not touched.",
        operation: Job(OpId::ClusterDrill),
        arguments: "{options}",
        fields: &[
            bound!("from", "From node", Object(Source::Servers), ClusterDrill.source_node)
                .optional("Automatic")
                .advanced(),
            bound!("to", "To node", Object(Source::Servers), ClusterDrill.target_node).optional("Automatic").advanced(),
        ],
        ..ON_CLUSTER
    },
    Action {
        id: "drill-schedule",
        label: "Schedule drills",
        effect: "Runs a drill regularly. One that fails is a problem, and so sends an alert.",
        operation: Job(OpId::ClusterScheduleDrill),
        arguments: "{options}",
        fields: &[bound!("interval", "Interval", Duration, ClusterScheduleDrill.interval)
            .option(ARGUMENT)
            .current("interval_s")
            .default("1w")
            .optional("Never")
            .clears("0", "never")],
        current: Current::Get("/2/drills"),
        ..ON_CLUSTER
    },
];
