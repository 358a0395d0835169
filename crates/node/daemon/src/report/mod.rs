//! Collects the files of `cardume report`.
//!
//! The cluster's part comes from this node's copy of the state, and each node's part straight from that node, so neither
//! needs a master. Whatever leaves this module has passed a [`Redactor`].

mod hardware;
mod log;
mod redact;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use agent::{Agent, Member, Readers};
use master::ControlPlane;
use model::event::{Event, EventKind};
use model::{Job, State};
use program::{Limit, Program};
use protocol::Failure;
use protocol::report::ReportPart;
use protocol::wire::Request;
use rpc::{CallError, Lane};
use serde::Serialize;
use serde_json::{Value, json};

use self::redact::Redactor;

/// Path on the node port: returns the node's [`ReportPart`].
pub const PATH: &str = "/report-part";

/// Timeout for the content of one file.
const FILE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for `cardume doctor`, which starts QEMU.
const DOCTOR_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for another node's part.
const NODE_TIMEOUT: Duration = Duration::from_secs(20);
/// How many of the newest jobs are included.
const MAX_JOBS: usize = 500;

/// The content of a file before its redaction, or why there is none. A string is written as text, all else as JSON.
type Content = Result<Value, String>;

/// Returns the part of the named node, or else the cluster's.
pub async fn part(control: &ControlPlane, node: Option<&str>) -> Result<ReportPart, Failure> {
    let member = &control.member;
    let Some(name) = node else { return Ok(cluster_part(control).await) };
    let unknown = || Failure::unknown("Node", name);
    let id = member.state().find_node(name)?.0;
    if id == member.id {
        return Ok(own_part(member, &control.agent).await);
    }
    let address = member.address_of(id).ok_or_else(unknown)?;
    let answer = member.client.call_json(id.0, address, Lane::Bulk, PATH, &member.envelope(()), NODE_TIMEOUT).await;
    let ReportPart { files, missing, .. } = answer.map_err(|error| {
        Failure::failed(match error {
            CallError::Refused { fault, .. } => fault.message,
            error => format!("it does not answer: {}", crate::chain(&error)),
        })
    })?;
    // Once more, since this node may be able to decrypt, and so to recognise, more secrets.
    Ok(redacted(member, move |_| {
        let files = files
            .into_iter()
            .map(|(name, text)| (name, Ok(serde_json::from_str(&text).unwrap_or(Value::String(text)))));
        files.chain(missing.into_iter().map(|(name, why)| (name, Err(why))))
    })
    .await)
}

/// Returns this node's part.
pub async fn own_part(member: &Member, agent: &Agent) -> ReportPart {
    let (doctor, hardware, versions, log, metrics, replicas) = tokio::join!(
        doctor(member),
        content(async { Ok(rpc::offload(|| hardware::describe(Path::new("/"))).await) }),
        content(async { Ok(versions(agent).await) }),
        content(async { log::tail().await.map_err(agent::to_failure) }),
        content(crate::scrape::scrape(member, agent, None, None)),
        // A witness has no replica manager.
        content(async { Ok(agent.disks.replicas(&[]).await.unwrap_or_default()) }),
    );
    let files = [
        ("doctor.json", doctor),
        ("hardware.json", hardware),
        ("versions.json", versions),
        ("daemon.log", log),
        ("metrics.txt", metrics),
        ("replicas.json", replicas),
    ];
    redacted(member, |_| files).await
}

/// Runs `cardume doctor` with this daemon's settings.
async fn doctor(member: &Member) -> Content {
    let (config, state) = (&member.config, member.state());
    let nic = state.filled_nicparams(&model::Params::new());
    let role = match nic.get("link").and_then(model::ParamValue::as_text) {
        _ if state.nodes.get(&member.id).is_some_and(|node| node.is_witness()) => Some("--witness".to_owned()),
        link => link.map(|link| format!("--bridge={link}")),
    };
    let doctor = Program::new("/proc/self/exe", Limit::Total(DOCTOR_TIMEOUT))
        .args(["doctor", "--json", "--machine-only"])
        .args(role)
        .envs([("CARDUME_LISTEN", config.listen.to_string())])
        .envs([("CARDUME_STATE_DIR", &config.state_dir), ("CARDUME_QEMU", &config.qemu)])
        .envs([("CARDUME_SOCKET", config.run_dir.join("api.sock"))]);
    // It exits with 1 if it finds an error.
    let output = doctor.output().await.map_err(|error| format!("'cardume doctor' failed: {error}"))?;
    serde_json::from_str(&output.stdout).map_err(|_| format!("'cardume doctor' failed: {}", output.stderr.trim()))
}

async fn versions(agent: &Agent) -> BTreeMap<&'static str, String> {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let release = read("/etc/os-release");
    let os = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME=")).unwrap_or_default();
    let mut versions = BTreeMap::from([
        ("cardume", protocol::VERSION.into()),
        ("kernel", read("/proc/sys/kernel/osrelease").trim().into()),
        ("os", os.trim_matches('"').into()),
    ]);
    for (name, hypervisor) in [("qemu", "kvm"), ("xen", "xen-pvm")] {
        if let Ok(driver) = agent.hypervisors.get(hypervisor) {
            versions.insert(name, driver.version().await.unwrap_or_else(|error| crate::chain(&error)));
        }
    }
    versions
}

async fn cluster_part(control: &ControlPlane) -> ReportPart {
    let member = &control.member;
    let ask = |request| content(crate::requests::answer(control, request, redact::READER));
    let has_master = master::has_master(member, &member.state()) && member.log.has_leader();
    let ask_master =
        |request| async move { if has_master { ask(request).await } else { Err("there is no master".to_owned()) } };
    let (status, versions, leases, plan) = tokio::join!(
        ask(Request::Health),
        ask(Request::UpgradeStatus),
        ask_master(Request::HaStatus),
        ask_master(Request::HaPlan { names: Vec::new() }),
    );
    let asked =
        [("status.json", status), ("versions.json", versions), ("ha-status.json", leases), ("ha-plan.json", plan)];
    let part = redacted(member, |state| asked.into_iter().chain(of_state(state))).await;
    ReportPart { nodes: member.state().nodes.values().map(|node| node.name.clone()).collect(), ..part }
}

fn of_state(mut state: State) -> [(&'static str, Content); 5] {
    let with_text = |event: &Event, mut entry: Value| {
        entry["text"] = query::events::describe(&state, event).into();
        entry
    };
    let as_event = |record: &model::Record| Event { seq: 0, at: record.at, what: EventKind::History(record.clone()) };
    let history: Value = state.history.iter().map(|record| with_text(&as_event(record), json!(record))).collect();
    let events: Value = state.events.after(0).map(|event| with_text(event, json!(event))).collect();
    let jobs: Vec<Job> = state.jobs.values().skip(state.jobs.len().saturating_sub(MAX_JOBS)).map(redact::job).collect();
    (state.history, state.events, state.timelines, state.jobs) = Default::default();
    [
        ("history.json", Ok(history)),
        ("events.json", Ok(events)),
        ("drills.json", to_content(&state.drills.results)),
        ("jobs.json", to_content(jobs)),
        ("configuration.json", to_content(state)),
    ]
}

async fn content<T: Serialize>(source: impl Future<Output = Result<T, Failure>>) -> Content {
    match tokio::time::timeout(FILE_TIMEOUT, source).await {
        Ok(outcome) => to_content(outcome.map_err(|failure| failure.text)?),
        Err(_) => Err(format!("no answer within {} s", FILE_TIMEOUT.as_secs())),
    }
}

fn to_content(value: impl Serialize) -> Content {
    serde_json::to_value(value).map_err(|error| error.to_string())
}

/// Returns the redacted `files`. That function gets this node's state without its secrets.
async fn redacted<N: Into<String>, I: IntoIterator<Item = (N, Content)>>(
    member: &Member,
    files: impl FnOnce(State) -> I + Send + 'static,
) -> ReportPart {
    let (state, keys) = (member.state(), member.state_dir.keyring.keys());
    rpc::offload(move || {
        let mut state = State::clone(&state);
        let decrypt = |text: &str| keys.decrypt(text).or_else(|_| keys.decrypt_for(Readers::Servers, text)).ok();
        let redactor = Redactor::take_secrets(&mut state, decrypt);
        let mut part = ReportPart::default();
        for (name, content) in files(state) {
            match content {
                Ok(content) => part.files.insert(name.into(), redactor.file(content)),
                Err(why) => part.missing.insert(name.into(), redactor.text(&why)),
            };
        }
        part
    })
    .await
}

#[cfg(test)]
mod tests {
    #[test]
    fn frozen_report_parts_are_read_and_written_as_they_were() {
        frozen::assert_messages::<super::ReportPart>("report-part", &[]);
    }
}
