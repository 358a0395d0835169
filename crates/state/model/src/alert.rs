//! Alert targets, what each has been told, and silences.

use std::collections::BTreeMap;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::health::{ProblemId, Severity};
use crate::shared::SharedMap;
use crate::{Secret, Timestamp};

/// The targets and the silences.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Alerts {
    /// The targets. A number is never reused, so a late delivery can't count for a new target of the same name.
    pub targets: SharedMap<TargetId, Target>,
    /// The number of the newest target.
    pub last_target: TargetId,
    /// The silences. Expired ones stay until another is set.
    pub silences: Arc<Vec<Silence>>,
}

/// The number of a target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TargetId(pub u64);

/// A receiver of alerts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Target {
    pub name: String,
    /// How it is reached.
    pub channel: Channel,
    /// The part of the channel that may be shown.
    pub destination: String,
    /// When it was added.
    pub ctime: Timestamp,
    /// The last [event](crate::event) that was delivered to it, or skipped.
    pub cursor: u64,
    /// The problems whose beginning it has received, and not their end.
    pub open: SharedMap<ProblemId, Severity>,
    /// The error, while deliveries keep failing.
    pub failure: Option<String>,
}

/// How a target is reached.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Channel {
    /// Each message is posted.
    Webhook {
        /// The URL, which is usually also the credential.
        url: Secret,
        /// The certificates to trust instead of the system's, in PEM.
        ca: Option<String>,
        /// The service for which the body is written; by default the whole message as JSON.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        format: Option<Format>,
    },
    /// Each message is a mail.
    Mail(Mail),
    /// A program is run for each message.
    Command {
        /// Its absolute path.
        program: String,
    },
    /// Receives no messages: the master requests the URL periodically.
    Heartbeat {
        url: Secret,
        /// The certificates to trust instead of the system's, in PEM.
        ca: Option<String>,
        /// Seconds between requests.
        interval_s: u32,
    },
}

/// A service whose webhooks need a body of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    /// An incoming webhook of Slack or Mattermost.
    Slack,
    /// A webhook of Discord.
    Discord,
    /// A workflow of Microsoft Teams.
    Teams,
    /// The method `sendMessage` of a Telegram bot.
    Telegram,
    /// A topic of ntfy.
    Ntfy,
}

/// The settings of a mail target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Mail {
    /// The recipient.
    pub to: String,
    /// The sender; by default the recipient.
    pub from: Option<String>,
    /// The SMTP server, as `HOST[:PORT]`.
    pub server: String,
    /// How the connection is encrypted.
    #[serde(default)]
    pub tls: MailTls,
    /// The user to log in as.
    pub user: Option<String>,
    /// That user's password.
    pub password: Option<Secret>,
    /// The certificates to trust instead of the system's, in PEM.
    pub ca: Option<String>,
}

/// How an SMTP connection is encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MailTls {
    /// By STARTTLS, which the server must offer.
    #[default]
    Starttls,
    /// From the first byte.
    Implicit,
    /// Not at all, which rules out a login.
    None,
}

/// A time in which some alerts are not sent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Silence {
    /// What it covers.
    pub scope: Scope,
    /// Its beginning.
    pub since: Timestamp,
    /// Its end.
    pub until: Timestamp,
    /// The user who set it.
    pub by: String,
}

/// What a silence covers, which also identifies it. An absent field matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Scope {
    /// The name of a target.
    pub target: Option<String>,
    /// A problem's code, or `takeover`.
    pub code: Option<String>,
    /// The name of a node or an instance.
    pub object: Option<String>,
}

/// What one message adds to a target's knowledge. Applying it twice changes nothing more.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// The new [`Target::cursor`].
    pub cursor: u64,
    /// The changes of [`Target::open`]; `None` removes a problem.
    pub open: BTreeMap<ProblemId, Option<Severity>>,
}

/// A change of [`Alerts`]. The master has checked the user's input, which is partly encrypted here.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertChange {
    /// Adds a target, which receives the open problems and all later events.
    Add {
        /// See [`Target::name`].
        name: String,
        /// See [`Target::channel`].
        channel: Box<Channel>,
        /// See [`Target::destination`].
        destination: String,
    },
    /// Replaces a target's channel. The alerts that it has not received go to the new one.
    Modify {
        target: TargetId,
        /// See [`Target::channel`].
        channel: Box<Channel>,
        /// See [`Target::destination`].
        destination: String,
    },
    /// Removes a target, and the silences that name it.
    Remove { name: String },
    /// Sets a silence, or the end of the one that has this scope.
    Silence {
        /// What it covers.
        scope: Scope,
        /// Seconds from now.
        duration_s: u64,
        /// The requesting user.
        by: String,
    },
    /// Ends the silence that has this scope.
    EndSilence(Scope),
    /// Records a delivery, or that events were skipped.
    Advance {
        target: TargetId,
        /// What it has received.
        progress: Progress,
    },
    /// Sets [`Target::failure`].
    SetFailure {
        target: TargetId,
        /// The error, or `None` after a success.
        failure: Option<String>,
    },
}

impl Alerts {
    /// Looks up a target by name.
    pub fn target_by_name(&self, name: &str) -> Option<(TargetId, &Target)> {
        self.targets.iter().find(|(_, target)| target.name == name).map(|(id, target)| (*id, target))
    }

    /// Whether a silence covers an alert to `target` about `object` at that time.
    pub fn is_silenced(&self, target: &str, code: &str, object: &str, at: Timestamp) -> bool {
        let matches = |wanted: &Option<String>, given: &str| wanted.as_deref().is_none_or(|it| it == given);
        self.silences.iter().any(|Silence { scope, since, until, .. }| {
            (*since..*until).contains(&at)
                && matches(&scope.target, target)
                && matches(&scope.code, code)
                && matches(&scope.object, object)
        })
    }

    /// Returns the targets' secrets. Every server can decrypt these, because any may have to report a lost majority.
    pub fn secrets_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.targets.values_mut().filter_map(|target| target.channel.secret_mut())
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.last_target.0 == 0 && self.silences.is_empty()
    }
}

impl Channel {
    /// Its name in JSON.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Webhook { .. } => "webhook",
            Self::Mail(_) => "mail",
            Self::Command { .. } => "command",
            Self::Heartbeat { .. } => "heartbeat",
        }
    }

    /// Returns its URL or password.
    pub fn secret_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::Webhook { url, .. } | Self::Heartbeat { url, .. } => Some(&mut url.0),
            Self::Mail(mail) => mail.password.as_mut().map(|password| &mut password.0),
            Self::Command { .. } => None,
        }
    }
}
