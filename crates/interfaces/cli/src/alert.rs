//! `cardume alert`: who is told when the cluster's health changes.

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Parser, ValueEnum};
use model::Secret;
use model::alert::{Channel, Mail, MailTls, Scope};
use model::limits::ALERT_TARGET_SIZE;
use protocol::alerts::{AddAlertTarget, EndSilence, ModifyAlertTarget, RemoveAlertTarget, SetSilence, TestAlertTarget};
use protocol::format::date_time;
use protocol::wire::requests;
use serde_json::json;

use crate::error::Error;
use crate::listing::{InfoArgs, keep_named};
use crate::password::read_password;
use crate::session::Session;
use crate::{options, screen};

const ADD_HELP: &str = "\
The target is told of the open problems, and from then on of each problem's beginning and end, and of each takeover.
A URL of '-' is read from standard input, which keeps it out of the shell's history.

EXAMPLES
  cardume alert add --webhook https://chat.example.com/hooks/KEY chat
  cardume alert add --webhook https://ntfy.example.com/TOPIC --format ntfy phone
  cardume alert add --mail ops@example.com --smtp-server mail.example.com --smtp-user cardume ops
  cardume alert add --command /usr/local/sbin/page pager
  cardume alert add --heartbeat https://checks.example.com/ping/KEY alive";

const SILENCE_HELP: &str = "\
Without NAME, --code and --object, everything is silenced. A problem that is still open afterwards is told then.

EXAMPLES
  cardume alert silence --for 2h
  cardume alert silence --for 7d --code slow_fsync --object node02 pager
  cardume alert silence --end --code slow_fsync --object node02 pager";

#[derive(Parser)]
pub(crate) enum Command {
    /// Add a target: a webhook, a mail address, a program or a heartbeat URL
    #[command(after_help = ADD_HELP)]
    Add(Box<AddArgs>),
    /// Replace all settings of a target; it keeps the alerts that it has not received
    Modify(Box<AddArgs>),
    /// List the targets and the silences
    #[command(visible_alias = "info")]
    List(InfoArgs),
    /// Send a test message to a target, and report the result
    Test {
        #[command(flatten)]
        request: TestAlertTarget,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Withhold alerts for some time
    #[command(after_help = SILENCE_HELP)]
    Silence(SilenceArgs),
    /// Remove a target, with the alerts that it has not received
    Remove {
        #[command(flatten)]
        request: RemoveAlertTarget,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args)]
#[command(group(ArgGroup::new("channel").required(true)))]
#[command(group(ArgGroup::new("smtp").multiple(true).conflicts_with_all(["webhook", "command", "heartbeat"])))]
pub(crate) struct AddArgs {
    /// Post each message to this URL, by default as JSON that Slack and Mattermost accept
    #[arg(long, value_name = "URL", group = "channel")]
    webhook: Option<String>,
    /// Write the webhook's body for this service
    #[arg(long, value_name = "SERVICE", value_parser = ["slack", "discord", "teams", "telegram", "ntfy"])]
    #[arg(conflicts_with_all = ["mail", "command", "heartbeat"])]
    format: Option<String>,
    /// Mail each message to this address
    #[arg(long, value_name = "ADDRESS", group = "channel", requires = "smtp_server")]
    mail: Option<String>,
    /// Run this program for each message; it must be on every server
    #[arg(long, value_name = "PROGRAM", group = "channel")]
    command: Option<String>,
    /// Request this URL periodically while the cluster has a master
    #[arg(long, value_name = "URL", group = "channel")]
    heartbeat: Option<String>,
    /// The mail server (default port: 587, 465 or 25, by --smtp-tls)
    #[arg(long, value_name = "HOST[:PORT]", group = "smtp")]
    smtp_server: Option<String>,
    /// How the connection to it is encrypted (default: starttls)
    #[arg(long, value_enum, value_name = "MODE", group = "smtp")]
    smtp_tls: Option<Tls>,
    /// Log in as this user; the password is read from the terminal or standard input
    #[arg(long, value_name = "USER", group = "smtp")]
    smtp_user: Option<String>,
    /// The sender of the mail (default: its recipient)
    #[arg(long, value_name = "ADDRESS", group = "smtp")]
    from: Option<String>,
    /// Trust the CA certificates in this PEM file instead of the system's
    #[arg(long, value_name = "FILE", conflicts_with = "command")]
    ca_file: Option<PathBuf>,
    /// Time between heartbeats: seconds, or 5m, 1h
    #[arg(long, value_name = "DURATION", default_value = "1m", conflicts_with_all = ["webhook", "mail", "command"])]
    interval: String,
    /// The name of the target
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Tls {
    Starttls,
    Implicit,
    None,
}

#[derive(Args)]
#[command(group(ArgGroup::new("time").required(true)))]
pub(crate) struct SilenceArgs {
    /// Only this target
    name: Option<String>,
    /// How long: seconds, or 30m, 12h, 7d
    #[arg(long = "for", value_name = "DURATION", group = "time")]
    duration: Option<String>,
    /// End the silence that was set with the same NAME, --code and --object
    #[arg(long, group = "time")]
    end: bool,
    /// Only the problems with this code, or 'takeover'
    #[arg(long)]
    code: Option<String>,
    /// Only this node or instance
    #[arg(long)]
    object: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let (json, value, text) = match self {
            Command::List(args) => return list(session, args).await.map(|()| 0),
            Command::Add(args) => {
                let channel = Box::new(args.channel(session)?);
                let (name, json) = (args.name, args.json);
                session.client.ask(AddAlertTarget { name: name.clone(), channel }).await?;
                let text = format!("Alert target '{name}' was added. Check it with 'cardume alert test {name}'.");
                (json, json!({ "added": name }), text)
            }
            Command::Modify(args) => {
                let channel = Box::new(args.channel(session)?);
                let (name, json) = (args.name, args.json);
                session.client.ask(ModifyAlertTarget { name: name.clone(), channel, previous: None }).await?;
                let text = format!("Alert target '{name}' was changed. Check it with 'cardume alert test {name}'.");
                (json, json!({ "modified": name }), text)
            }
            Command::Test { request, json } => {
                let name = request.name.clone();
                let sender = session.client.ask(request).await?;
                let text = format!("'{name}' has accepted a test message from {sender}.");
                (json, json!({ "tested": name, "sender": sender }), text)
            }
            Command::Remove { request, json } => {
                let name = request.name.clone();
                session.client.ask(request).await?;
                (json, json!({ "removed": name }), format!("Alert target '{name}' was removed."))
            }
            Command::Silence(SilenceArgs { name, duration, code, object, json, .. }) => {
                let scope = Scope { target: name, code, object };
                let duration_s = duration.as_deref().map(options::duration).transpose()?;
                let value = json!({ "scope": scope, "duration_s": duration_s });
                let change = duration.map_or("No longer silenced".into(), |it| format!("Silenced for {it}"));
                let text = format!("{change}: {}.", describe(&scope));
                match duration_s {
                    Some(duration_s) => session.client.ask(SetSilence { scope, duration_s }).await?,
                    None => session.client.ask(EndSilence { scope }).await?,
                }
                (json, value, text)
            }
        };
        if json { session.json(&value) } else { session.say(text) }.map(|()| 0)
    }
}

impl AddArgs {
    fn channel(&self, session: &mut Session) -> Result<Channel, Error> {
        let ca = self.ca_file.as_deref().map(read_ca).transpose()?;
        Ok(if let Some(url) = &self.webhook {
            let format =
                serde_json::from_value(json!(self.format)).map_err(|error| Error::message(error.to_string()))?;
            Channel::Webhook { url: read_url(session, url)?, ca, format }
        } else if let Some(url) = &self.heartbeat {
            let interval_s = options::duration(&self.interval)?.try_into().unwrap_or(u32::MAX);
            Channel::Heartbeat { url: read_url(session, url)?, ca, interval_s }
        } else if let Some(program) = self.command.clone() {
            Channel::Command { program }
        } else {
            Channel::Mail(Mail {
                to: self.mail.clone().unwrap_or_default(),
                from: self.from.clone(),
                server: self.smtp_server.clone().unwrap_or_default(),
                tls: match self.smtp_tls {
                    None | Some(Tls::Starttls) => MailTls::Starttls,
                    Some(Tls::Implicit) => MailTls::Implicit,
                    Some(Tls::None) => MailTls::None,
                },
                user: self.smtp_user.clone(),
                password: self.smtp_user.as_ref().map(|user| read_password(session, user).map(Secret)).transpose()?,
                ca,
            })
        })
    }
}

fn read_ca(path: &Path) -> Result<String, Error> {
    let read = File::open(path).and_then(|file| ALERT_TARGET_SIZE.read_to_string(file));
    read.map_err(|error| Error::message(format!("Cannot read '{}': {error}. Nothing was changed", path.display())))
}

fn read_url(session: &mut Session, url: &str) -> Result<Secret, Error> {
    let Some(input) = session.input.take_if(|_| url == "-") else { return Ok(Secret(url.into())) };
    let read = ALERT_TARGET_SIZE.read_to_string(input).map(|text| Secret(text.trim().into()));
    read.map_err(|error| Error::message(format!("Cannot read the URL: {error}. Nothing was changed")))
}

fn describe(Scope { target, code, object }: &Scope) -> String {
    let about = object.as_ref().map(|name| format!(" about {name}")).unwrap_or_default();
    let to = target.as_ref().map_or("all targets".into(), |name| format!("'{name}'"));
    format!("{} alerts{about} to {to}", code.as_deref().unwrap_or("all"))
}

async fn list(session: &mut Session, InfoArgs { names, json }: InfoArgs) -> Result<(), Error> {
    let mut report = session.client.ask(requests::Alerts).await?;
    keep_named("Alert target", &mut report.targets, &names, |target| &target.name)?;
    if json {
        return session.json(&report);
    }
    if report.targets.is_empty() {
        session.say("There are no alert targets, so nobody is told of a problem. See 'cardume alert add --help'.")?;
    } else {
        let rows = report.targets.into_iter().map(|target| {
            let state = match (target.failure, target.pending) {
                (Some(failure), _) => format!("failing: {failure}"),
                (None, 0) => "nothing pending".into(),
                (None, pending) => format!("{pending} pending"),
            };
            [target.name, target.kind, target.destination, state]
        });
        session.say(screen::columns(["Target", "Kind", "Destination", "State"], rows).join("\n"))?;
    }
    for silence in &report.silences {
        let until = date_time(silence.until, &session.zone());
        session.say(format_args!("Silenced until {until} by {}: {}.", silence.by, describe(&silence.scope)))?;
    }
    Ok(())
}
