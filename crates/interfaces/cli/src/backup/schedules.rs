//! `cardume backup schedule` and `cardume backup status`.

use clap::{Args, Subcommand};
use model::Timestamp;
use model::backup::{Condition, Retention};
use protocol::backups::{BackupReport, InstanceBackups, RemoveSchedule, ScheduleInfo, SetSchedule, short_id};
use protocol::format::date_time;
use protocol::wire::requests;
use serde_json::json;

use super::TargetOption;
use crate::error::Error;
use crate::listing::{InfoArgs, keep_named};
use crate::screen::columns;
use crate::session::Session;

const SET_HELP: &str = "\
A backup that was missed is made as soon as possible. Without a --keep option, no backup expires.

EXAMPLES
  cardume backup schedule set --target nas --every 1d --at 02:00 --tag production --keep-daily 7 --keep-monthly 12 nightly
  cardume backup schedule set --target nas --every 1h --keep-last 24 --boot-test-every 1w hourly db1 db2";

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Add or replace a schedule
    #[command(after_help = SET_HELP)]
    Set(Box<SetArgs>),
    /// List the schedules
    #[command(visible_alias = "info")]
    List(InfoArgs),
    /// Remove a schedule; its backups stay
    Remove {
        #[command(flatten)]
        request: RemoveSchedule,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    target: TargetOption,
    #[command(flatten)]
    request: SetSchedule,
    #[command(flatten)]
    keep: KeepOptions,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct KeepOptions {
    /// Keep the N newest backups of an instance
    #[arg(long, value_name = "N")]
    keep_last: Option<u32>,
    /// Keep the newest backup of each of the last N days that have one
    #[arg(long, value_name = "N")]
    keep_daily: Option<u32>,
    /// Likewise for weeks
    #[arg(long, value_name = "N")]
    keep_weekly: Option<u32>,
    /// Likewise for months
    #[arg(long, value_name = "N")]
    keep_monthly: Option<u32>,
}

impl KeepOptions {
    pub fn retention(&self) -> Retention {
        let [last, daily, weekly, monthly] =
            [self.keep_last, self.keep_daily, self.keep_weekly, self.keep_monthly].map(Option::unwrap_or_default);
        Retention { last, daily, weekly, monthly }
    }
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Error> {
        match self {
            Command::Set(args) => {
                let SetArgs { target, mut request, keep, json } = *args;
                backup_schedule::resolve_start(&mut request).map_err(|failure| Error::message(failure.text))?;
                let (name, target) = (request.name.clone(), target.name(session).await?);
                session.client.ask(SetSchedule { target, keep: keep.retention(), ..request }).await?;
                list(session, InfoArgs { names: vec![name], json }).await
            }
            Command::List(args) => list(session, args).await,
            Command::Remove { request, json } => {
                let name = request.name.clone();
                session.client.ask(request).await?;
                match json {
                    true => session.json(&json!({ "removed": name })),
                    false => session.say(format_args!("Schedule '{name}' was removed. Its backups no longer expire.")),
                }
            }
        }
    }
}

async fn list(session: &mut Session, InfoArgs { names, json }: InfoArgs) -> Result<(), Error> {
    let BackupReport { mut schedules, .. } = session.client.ask(requests::Backups).await?;
    keep_named("Schedule", &mut schedules, &names, |schedule| &schedule.name)?;
    if json {
        return session.json(&schedules);
    }
    if schedules.is_empty() {
        return session.say("No backups are scheduled. See 'cardume backup schedule set --help'.");
    }
    let zone = session.zone();
    let row = |it: ScheduleInfo| {
        let mut selected: Vec<_> =
            it.instances.into_iter().chain(it.tags.iter().map(|tag| format!("tag:{tag}"))).collect();
        if selected.is_empty() {
            selected.push("(all)".into());
        }
        let every = protocol::op::duration_text(it.interval_s)
            + &it.time_zone.map(|zone| format!(",{zone}")).unwrap_or_default();
        let targets = Vec::from_iter([it.target].into_iter().chain(it.alternates)).join(",");
        [it.name, targets, every, date_time(it.next, &zone), it.keep.to_string(), selected.join(",")]
    };
    let heading = ["Schedule", "Target", "Every", "Next", "Keeps", "Instances"];
    let tests = Vec::from_iter(schedules.iter().filter_map(|it| {
        let every = protocol::op::duration_text(it.boot_test_interval_s?);
        Some(format!("Schedule '{}' boots each instance's newest backup every {every}.", it.name))
    }));
    session.say([columns(heading, schedules.into_iter().map(row)), tests].concat().join("\n"))
}

pub(super) async fn status(session: &mut Session, json: bool) -> Result<(), Error> {
    let report = session.client.ask(requests::Backups).await?;
    if json {
        return session.json(&report);
    }
    for target in &report.targets {
        if let Some(problem) = &target.problem {
            let problem = problem.replace(char::is_control, " ");
            session.warn(format_args!("Warning: on '{}', {problem}. See 'cardume status'.", target.name));
        }
    }
    if report.instances.is_empty() {
        return session.say(
            "No instance has been backed up since it was created or restored, or is scheduled to be.\n\
             'cardume backup history' lists the backups on a target.",
        );
    }
    let zone = session.zone();
    let time = |at: Option<Timestamp>| at.map_or("-".into(), |at| date_time(at, &zone));
    let row = |it: InstanceBackups| {
        let state = match (&it.failure, &it.last_success) {
            _ if it.condition == Some(Condition::Damaged) => "damaged".into(),
            _ if it.condition == Some(Condition::Vanished) => "vanished".into(),
            (Some(failed), _) => format!("job {} failed: {}", failed.job, failed.text.replace(char::is_control, " ")),
            _ if it.overdue => "overdue".into(),
            _ if it.condition == Some(Condition::Forgotten) => "forgotten".into(),
            // The results go with a removed instance, while its backups stay on the target.
            (None, None) => "none since its creation or restore".into(),
            (None, Some(_)) => "ok".into(),
        };
        let id = it.last_success.as_ref().map_or("-", |last| short_id(&last.backup)).to_owned();
        [it.instance, it.target, time(it.last_success.map(|last| last.time)), id, time(it.due), state]
    };
    let heading = ["Instance", "Target", "Last backup", "ID", "Next due", "State"];
    session.say(columns(heading, report.instances.into_iter().map(row)).join("\n"))
}
