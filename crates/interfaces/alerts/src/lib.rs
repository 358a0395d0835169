//! Delivers alerts by webhook, mail and command.
//!
//! A [`Transport`] is a target's [`Channel`], decrypted and validated. It makes one attempt, bounded by
//! [`DELIVERY_TIMEOUT`], in which it shortens a message that the server refuses. What to send, and when, is decided
//! in `query::alerts`.
//!
//! Errors are shown to every reader of the cluster, so none contains a password, the path of a URL or a response body.

mod command;
mod formats;
mod http;
mod mail;
#[cfg(test)]
mod tests;
mod tls;

use std::ops::RangeInclusive;
use std::time::Duration;

use model::alert::{Channel, Format};
use model::limits::{ALERT_TARGET_SIZE, json_size};
use protocol::alerts::Message;

/// Timeout of one delivery, from resolving the server's name to its last answer.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Allowed seconds between heartbeats.
const HEARTBEAT_SECONDS: RangeInclusive<u32> = 1..=86_400;
/// Bytes of text in a chat message or a variable. Mattermost accepts 16,383 characters.
const SHORT_TEXT_SIZE: usize = 12_000;
/// The same after a refusal. Discord accepts 2,000 characters, and Telegram 4,096.
const REFUSED_TEXT_SIZE: usize = 1_800;
/// Ends a text from which something is left out.
const SHORTENED_NOTE: &str = "(shortened; 'cardume events' shows the rest)";

/// Why a channel is invalid, or a delivery has failed: one short line without a full stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    text: String,
    /// Whether the server objects to the message itself, so that sending it again would not help.
    is_refusal: bool,
    /// The invalid setting, by its place in the [`Channel`].
    pub setting: Option<&'static str>,
}

impl Error {
    /// The cause may quote a server or a program, so it is cut and loses its control characters.
    fn new(cause: impl ToString) -> Self {
        Self {
            text: format!("{:.300}", cause.to_string().replace(char::is_control, " ").trim()),
            is_refusal: false,
            setting: None,
        }
    }

    fn at(self, setting: &'static str) -> Self {
        Self { setting: Some(setting), ..self }
    }
}

/// A way to reach one target.
pub struct Transport(Kind);

enum Kind {
    Webhook(http::Endpoint, Option<Format>),
    Heartbeat(http::Endpoint),
    Mail(mail::Mailer),
    Command(String),
}

impl Transport {
    /// Validates a decrypted channel, without any I/O.
    pub fn new(channel: &Channel) -> Result<Self, Error> {
        ALERT_TARGET_SIZE.check(json_size(channel)).map_err(|limit| Error::new(format!("it {limit}")))?;
        Ok(Self(match channel {
            Channel::Webhook { url, ca, format } => {
                let setting = if ca.is_some() { "webhook" } else { "webhook/url" };
                let endpoint = http::Endpoint::new(&url.0, ca.as_deref()).map_err(|error| error.at(setting))?;
                if *format == Some(Format::Telegram) && endpoint.chat_id().is_none() {
                    return Err(Error::new("the URL of a Telegram bot must end with /sendMessage?chat_id=CHAT")
                        .at("webhook/url"));
                }
                Kind::Webhook(endpoint, *format)
            }
            Channel::Heartbeat { interval_s, .. } if !HEARTBEAT_SECONDS.contains(interval_s) => {
                return Err(Error::new("the interval must be between a second and a day"));
            }
            Channel::Heartbeat { url, ca, .. } => Kind::Heartbeat(http::Endpoint::new(&url.0, ca.as_deref())?),
            Channel::Mail(settings) => Kind::Mail(mail::Mailer::new(settings)?),
            Channel::Command { program } if !program.starts_with('/') || program.contains(char::is_control) => {
                return Err(Error::new("the program must be an absolute path, without control characters"));
            }
            Channel::Command { program } => Kind::Command(program.clone()),
        }))
    }

    /// Describes where messages go, without secrets.
    pub fn destination(&self) -> String {
        match &self.0 {
            Kind::Webhook(endpoint, _) | Kind::Heartbeat(endpoint) => endpoint.origin(),
            Kind::Mail(mailer) => mailer.destination(),
            Kind::Command(program) => program.clone(),
        }
    }

    /// Delivers a message; a heartbeat ignores it. After an error the message may or may not have arrived.
    pub async fn send(&self, message: &Message) -> Result<(), Error> {
        let attempt = async {
            match &self.0 {
                Kind::Webhook(endpoint, format) => until_accepted(message, |form| endpoint.post(*format, form)).await,
                Kind::Heartbeat(endpoint) => endpoint.get().await,
                Kind::Mail(mailer) => until_accepted(message, |form| mailer.send(form)).await,
                Kind::Command(program) => command::run(program, message).await,
            }
        };
        in_time(attempt).await
    }

    /// Connects to the server, and sends nothing. A program is not run.
    pub async fn probe(&self) -> Result<(), Error> {
        match &self.0 {
            Kind::Webhook(endpoint, _) | Kind::Heartbeat(endpoint) => in_time(endpoint.probe()).await,
            Kind::Mail(mailer) => in_time(mailer.probe()).await,
            Kind::Command(_) => Ok(()),
        }
    }
}

async fn in_time(attempt: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    let late = |_| Error::new(format!("no result within {} s", DELIVERY_TIMEOUT.as_secs()));
    tokio::time::timeout(DELIVERY_TIMEOUT, attempt).await.map_err(late)?
}

/// A message, and the most bytes of its text to send. The transport cuts the text, because escaping may lengthen it.
struct Form {
    message: Message,
    text_size: usize,
}

/// Sends less each time that the server refuses. Messages are delivered in order, so one that is refused for good
/// would block all later ones.
async fn until_accepted<F>(message: &Message, send: impl Fn(Form) -> F) -> Result<(), Error>
where
    F: Future<Output = Result<(), Error>>,
{
    let subject_only = Message { text: SHORTENED_NOTE.to_owned(), items: Vec::new(), ..message.clone() };
    // A filter may object to a name or to quoted output in the subject.
    let fixed_words = Message { subject: format!("[{}] Alert", message.cluster), ..subject_only.clone() };
    let mut outcome = send(Form { message: message.clone(), text_size: usize::MAX }).await;
    for message in [message.clone(), subject_only, fixed_words] {
        if !outcome.as_ref().is_err_and(|error| error.is_refusal) {
            break;
        }
        outcome = send(Form { message, text_size: REFUSED_TEXT_SIZE }).await;
    }
    outcome
}

/// Returns as many whole lines as fit into `size` bytes.
fn first_lines(text: &str, size: usize) -> &str {
    if text.len() <= size {
        return text;
    }
    text[..text.floor_char_boundary(size)].rsplit_once('\n').map_or("", |(lines, _)| lines)
}

/// Like [`first_lines`], with a note if something is left out.
fn shortened(text: &str, size: usize) -> String {
    let lines = first_lines(text, size);
    if lines.len() < text.len() { format!("{lines}\n{SHORTENED_NOTE}") } else { lines.to_owned() }
}
