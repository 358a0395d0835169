//! The environment of a command: the API client, the standard streams and the source of confirmations.

use std::fmt;
use std::io::{self, BufWriter, IsTerminal, Read, Write};
use std::time::Duration;

use jiff::tz::TimeZone;
use protocol::{Failure, FailureKind};

use crate::client::Client;
use crate::confirm::{Answers, Terminal, is_attended};
use crate::error::Error;
use crate::naming::Naming;
use crate::screen::printable;
use crate::scripting::{self, Report};

/// The environment of a command. A test or another program can substitute its own streams.
pub struct Session {
    /// The API client.
    pub client: Client,
    /// Standard output.
    pub out: Box<dyn Write + Send>,
    /// Whether standard output is a terminal, which allows colours and redrawing in place.
    pub stdout_is_terminal: bool,
    /// Standard error.
    pub err: Box<dyn Write + Send>,
    /// Standard input, for consoles; it is taken by the first one.
    pub input: Option<Box<dyn Read + Send>>,
    /// Standard input is a terminal, so a console sets it to raw mode and `^]` detaches.
    pub interactive: bool,
    /// The source of answers to prompts.
    pub answers: Box<dyn Answers + Send>,
    /// The command has `--force`, or has asked its own question about everything that it does. No warning asks again.
    pub is_confirmed: bool,
    /// Time zone for output; `None` means the system's.
    pub zone: Option<TimeZone>,
    /// How long a command that follows a job tries to reconnect to the daemon.
    pub timeout: Duration,
    /// How help and errors name commands. `run_in` sets it.
    pub naming: Naming,
    /// The command has `--json`.
    pub wants_json: bool,
    pub report: Report,
}

impl Session {
    /// Creates a session on the process's standard streams and the local daemon.
    pub fn standard() -> Self {
        Self {
            client: Client::local(),
            // Job log lines are flushed individually; long tables are written in large blocks.
            out: Box::new(BufWriter::new(io::stdout())),
            stdout_is_terminal: io::stdout().is_terminal(),
            err: Box::new(io::stderr()),
            input: Some(Box::new(io::stdin())),
            interactive: io::stdin().is_terminal(),
            answers: Box::new(Terminal),
            is_confirmed: false,
            zone: None,
            timeout: Duration::from_secs(60),
            naming: Naming::Cardume,
            wants_json: false,
            report: Report::default(),
        }
    }

    /// Writes a line to standard output, at once.
    pub(crate) fn say(&mut self, line: impl fmt::Display) -> Result<(), Error> {
        self.print(&format!("{line}\n"))?;
        self.flush()
    }

    /// Writes text to standard output, without adding a line break.
    pub(crate) fn print(&mut self, text: &str) -> Result<(), Error> {
        self.print_raw(&printable(text))
    }

    /// Like [`Self::print`], but a terminal obeys the control characters. Others' texts must be [`printable`] already.
    pub(crate) fn print_raw(&mut self, text: &str) -> Result<(), Error> {
        self.text_stream().write_all(text.as_bytes()).map_err(Error::Output)
    }

    /// Standard output, unless that is kept for JSON.
    pub(crate) fn text_stream(&mut self) -> &mut dyn Write {
        if self.report.diverts_text { &mut self.err } else { &mut self.out }
    }

    /// Writes a value as JSON to standard output.
    pub fn json(&mut self, value: &impl serde::Serialize) -> Result<(), Error> {
        let value = serde_json::to_value(value).map_err(|error| Error::message(error.to_string()))?;
        if let Some(results) = &mut self.report.collected {
            results.push(value);
            return Ok(());
        }
        self.report.has_result = true;
        writeln!(self.out, "{}", printable(&format!("{value:#}"))).map_err(Error::Output)?;
        self.flush()
    }

    /// Writes `value` if the command has `--json`, and otherwise `lines`.
    pub(crate) fn result(
        &mut self,
        value: &impl serde::Serialize,
        lines: impl IntoIterator<Item: fmt::Display>,
    ) -> Result<(), Error> {
        if self.wants_json { self.json(value) } else { lines.into_iter().try_for_each(|line| self.say(line)) }
    }

    /// Writes a line to standard error, ignoring write errors.
    pub(crate) fn warn(&mut self, line: impl fmt::Display) {
        self.warn_raw(&printable(&line.to_string()));
    }

    /// See [`Self::print_raw`].
    pub(crate) fn warn_raw(&mut self, line: &str) {
        // Flush standard output first, to keep the order of the messages.
        let _ = self.out.flush();
        let _ = writeln!(self.err, "{line}");
    }

    /// Zone of the times that are shown.
    pub(crate) fn zone(&mut self) -> TimeZone {
        self.zone.get_or_insert_with(TimeZone::system).clone()
    }

    /// Returns the message for a failure.
    pub(crate) fn describe(&self, failure: &Failure) -> String {
        match failure.kind {
            // This is the output of the user's own programs.
            FailureKind::Hooks => failure.to_string(),
            // Ganeti's preamble has the error type, which only scripts need.
            FailureKind::Prerequisite if self.naming == Naming::Cardume && is_attended(self) => {
                format!("Error: {}", failure.text)
            }
            _ => self.naming.spell(&failure.to_string()),
        }
    }

    /// Reports an error and returns its exit code.
    pub(crate) fn fail(&mut self, error: &Error) -> u8 {
        match error {
            Error::Usage { text, stdout: true, .. } => {
                let _ = self.print(&self.naming.spell(text)).and_then(|()| self.flush());
            }
            error if error.is_silent() => {}
            error => match error.failure() {
                Some(failure) => self.warn(self.describe(failure)),
                None => self.warn(self.naming.spell(&error.to_string())),
            },
        }
        if self.wants_json && !error.is_silent() {
            self.warn(scripting::error_line(error));
        }
        error.exit_code()
    }

    pub(crate) fn flush(&mut self) -> Result<(), Error> {
        self.out.flush().map_err(Error::Output)
    }
}
