//! `cardume cluster upgrade run|status|finish`.

use std::fmt::Display;
use std::time::Duration;

use clap::Args;
use model::Level;
use protocol::op::ClusterUpgrade;
use protocol::upgrade::{Choices, StateCheck, UpdatedNode, UpgradeStatus, list};
use protocol::wire::{Cell, CellState, Resource, requests};
use protocol::{ErrorCode, Failure, Opcode};
use serde::Serialize;
use serde_json::{Value, json};

use crate::error::Error;
use crate::options::JobOptions;
use crate::screen::columns;
use crate::session::Session;
use crate::{confirm, follow, listing, usage};

/// How long to wait for the list of guests, because `status` also works without a master.
const GUESTS_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const HELP: &str = "\
'run' updates all packages of one node at a time, with that node's apt, while its guests run. A node that needs a reboot
is put into maintenance first, and gets its guests back afterwards. The job stops at the first problem, and can be repeated.

Until the upgrade is finished the cluster stays at its feature level: it uses nothing that the older version lacks, and any
node can go back to the older package.

'finish' raises the feature level, which can't be undone. Every node must answer and run the new version, and no job may be
in progress. It also gives a cluster of an older release the safe defaults of a new one, which 'status' lists beforehand.

EXAMPLES
  cardume cluster upgrade run
  cardume cluster upgrade run --node node02 --reboot=always
  cardume cluster upgrade status
  cardume cluster upgrade finish
  cardume cluster upgrade finish --accept new-ca --keep witness-commands";

#[derive(Args)]
pub(crate) struct UpgradeArgs {
    /// run: update the nodes; status: show each node's version and the remaining steps; finish: raise the feature level
    #[arg(value_name = "run|status|finish", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Print JSON
    #[arg(long, conflicts_with_all = ["submit", "print_jobid"])]
    json: bool,
    /// Do not ask before 'run'
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    choices: Choices,
    #[command(flatten)]
    op: ClusterUpgrade,
    #[command(flatten)]
    job: JobOptions,
}

impl UpgradeArgs {
    /// Above all, `finish --dry-run` must not finish.
    fn has_options_of_run(&self) -> bool {
        let Self { op, job, .. } = self;
        *op != ClusterUpgrade::default() || job.dry_run || job.submit || job.print_jobid || job.priority.is_some()
    }
}

pub(super) async fn run(session: &mut Session, args: UpgradeArgs) -> Result<u8, Error> {
    let [word] = usage::exactly("upgrade", args.args.clone())?;
    match word.as_str() {
        "run" | "status" if args.choices != Choices::default() => {
            return Err(Error::message("--accept and --keep belong to 'finish'"));
        }
        "run" => update(session, args).await?,
        "status" | "finish" if args.has_options_of_run() => {
            return Err(Error::message(format!("'{word}' does not take these options, which belong to 'run'")));
        }
        "status" => status(session, args.json).await?,
        "finish" => finish(session, args.choices, args.json).await?,
        _ => return Err(Error::message(format!("Command '{word}' is not valid; there are run, status and finish"))),
    }
    Ok(0)
}

async fn update(session: &mut Session, mut args: UpgradeArgs) -> Result<(), Error> {
    let opcode = Opcode::ClusterUpgrade(args.op.clone());
    let fallback = "This updates the nodes' packages, and may reboot the nodes. Continue?";
    confirm::loss(session, args.force, [opcode.clone()], &mut args.job, Some(fallback)).await?;
    if args.json {
        let Some(mut result) = follow::for_json(session, opcode, &args.job).await? else { return Ok(()) };
        result["qemu"] = json!(QemuCheck::query(session).await);
        return session.json(&result);
    }
    let Some(result) = follow::one(session, args.op, &args.job).await? else { return Ok(()) };
    let row = |node: UpdatedNode| {
        let reboot = match (&node.reboot_reason, node.rebooted) {
            (Some(_), _) => "needed",
            (None, true) => "done",
            (None, false) => "not needed",
        };
        [node.node, node.version, node.installed.to_string(), node.kept_back.len().to_string(), reboot.into()]
    };
    let lines = columns(["Node", "Version", "Installed", "Kept back", "Reboot"], result.nodes.into_iter().map(row));
    session.say(format_args!("\n{}", lines.join("\n")))?;
    let status = session.client.ask(requests::UpgradeStatus).await?;
    if status.target != status.level {
        session.say(format_args!("\n{}", next_step(&status)))?;
    }
    show_qemu(session).await
}

async fn status(session: &mut Session, json: bool) -> Result<(), Error> {
    let status = session.client.ask(requests::UpgradeStatus).await?;
    if json {
        let mut status = json!(status);
        status["qemu"] = json!(QemuCheck::query(session).await);
        return session.json(&status);
    }
    session.say(describe(&status))?;
    show_qemu(session).await
}

/// The instances by their field `qemu_outdated`.
#[derive(Default, Serialize)]
struct QemuCheck {
    outdated: Vec<String>,
    /// Those whose node does not answer, or has an older version.
    unknown: Vec<String>,
}

impl QemuCheck {
    /// Returns `None` if no master answers the query.
    async fn query(session: &Session) -> Option<Self> {
        let query = listing::query(session, Resource::Instance, vec!["name".into(), "qemu_outdated".into()], None);
        let table = tokio::time::timeout(GUESTS_TIMEOUT, query).await.ok()?.ok()?;
        let mut check = Self::default();
        for row in &table.data {
            let [Cell(_, Value::String(name)), outdated] = row.as_slice() else { return None };
            match (outdated.state(), &outdated.1) {
                (CellState::Normal, Value::Bool(true)) => check.outdated.push(name.clone()),
                (CellState::Normal | CellState::Unavailable, _) => {}
                _ => check.unknown.push(name.clone()),
            }
        }
        Some(check)
    }
}

async fn show_qemu(session: &mut Session) -> Result<(), Error> {
    let Some(QemuCheck { outdated, unknown }) = QemuCheck::query(session).await else {
        session.warn("The master did not say which guests run an outdated QEMU.");
        return Ok(());
    };
    if !outdated.is_empty() {
        let names = outdated.join(", ");
        session
            .say(format_args!("\nThese guests run an outdated QEMU until they are migrated or restarted: {names}"))?;
    }
    if !unknown.is_empty() {
        session.warn(format_args!("Not checked for an outdated QEMU: {}", unknown.join(", ")));
    }
    Ok(())
}

async fn finish(session: &mut Session, choices: Choices, json: bool) -> Result<(), Error> {
    // The local daemon answers this itself; a master that has not been upgraded would not understand 'finish'.
    let before = session.client.ask(requests::UpgradeStatus).await?;
    if !before.blockers.is_empty() {
        return Err(Failure::refused(ErrorCode::WrongState, before.refusal()).into());
    }
    let (kept, tightened): (Vec<_>, Vec<_>) =
        before.tightenings.iter().partition(|offer| choices.keep.contains(&offer.name));
    let (level, has_accepted) = (before.target, !choices.accept.is_empty());
    if let Some(text) =
        section("Tightening", &tightened).filter(|_| !json && choices.decide(&before.tightenings).is_ok())
    {
        session.say(format_args!("{}\n", text.trim_start()))?;
    }
    let job = session.client.ask(requests::UpgradeFinish(choices)).await?;
    if !json {
        let done = if level > before.level { "The upgrade is finished" } else { "There is no upgrade to finish" };
        session.say(format_args!("{done}: the cluster is at feature level {level}."))?;
        if has_accepted && level == before.level {
            session.say("What you have accepted is set.")?;
        }
        let kept = kept.iter().map(|offer| offer.name);
        for section in [section("Kept", kept), section("Also", &before.notes)] {
            section.map_or(Ok(()), |text| session.say(text))?;
        }
    }
    if let Some(job) = job {
        follow::result(&follow::follow(session, job, json).await?).map_err(|failure| Failure {
            text: format!(
                "The cluster is at feature level {level}, but its CA was not replaced: {}. Try again with 'cardume cluster \
                 renew-crypto --new-cluster-certificate'",
                failure.text
            ),
            ..failure
        })?;
    }
    if json {
        session.json(&json!({
            "level": level, "previous_level": before.level, "tightened": tightened, "kept": kept, "notes": before.notes,
        }))?;
    }
    Ok(())
}

fn section(title: &str, items: impl IntoIterator<Item = impl Display>) -> Option<String> {
    Some(list(items)).filter(|list| !list.is_empty()).map(|list| format!("\n{title}:{list}"))
}

fn describe(status: &UpgradeStatus) -> String {
    let level = |level: Option<Level>| level.map_or_else(|| "?".into(), |level| level.to_string());
    let mut rows = vec![["Node", "Version", "Supports", "Store", "State"].map(str::to_owned)];
    rows.extend(status.nodes.iter().map(|it| {
        let state = match it.state {
            StateCheck::Same => "same",
            StateCheck::Differs => "differs",
            StateCheck::Undecided => "undecided",
            StateCheck::Unknown => "not compared",
        };
        let version = it.version.clone().unwrap_or_else(|| "?".into());
        [it.node.clone(), version, level(it.supported), level(it.stamped), state.into()]
    }));
    let [a, b, c, d] = [0, 1, 2, 3].map(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0));
    let line = |[node, version, supported, stamped, state]: &[String; 5]| {
        format!("{node:a$}  {version:b$}  {supported:>c$}  {stamped:>d$}  {state}\n")
    };
    let next = next_step(status);
    format!("Feature level: {}\n\n{}\n{next}", status.level, rows.iter().map(line).collect::<String>())
}

fn next_step(status: &UpgradeStatus) -> String {
    let target = status.target;
    let next = if target == status.level {
        "There is no upgrade to finish.".into()
    } else if status.blockers.is_empty() {
        format!(
            "All nodes support feature level {target}. 'cardume cluster upgrade finish' raises it, which can't be undone."
        )
    } else {
        format!("Before the upgrade to feature level {target} can be finished:{}", list(&status.blockers))
    };
    let (to_choose, by_default): (Vec<_>, Vec<_>) = status.tightenings.iter().partition(|offer| offer.needs_choice);
    let sections = [
        section("'finish' tightens these, unless you name them with --keep", by_default),
        section("These may break things that the cluster can't see, so name each with --accept or --keep", to_choose),
        section("Also", &status.notes),
    ];
    Vec::from_iter([Some(next)].into_iter().chain(sections).flatten()).join("\n")
}
