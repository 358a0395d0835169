//! Confirmation prompts for irreversible actions.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Write};

use protocol::format::wrap;

use crate::error::Error;
use crate::session::Session;

/// Line width of a prompt (as in Ganeti).
const WIDTH: usize = 70;

/// A source of answers to prompts.
pub trait Answers {
    /// Shows a prompt and returns the line entered, without its line ending; `None` if there is no terminal.
    fn ask(&mut self, text: &str) -> Option<String>;
}

/// The controlling terminal, even if the standard streams are redirected.
pub struct Terminal;

impl Answers for Terminal {
    fn ask(&mut self, text: &str) -> Option<String> {
        let mut terminal = OpenOptions::new().read(true).write(true).open("/dev/tty").ok()?;
        terminal.write_all(text.as_bytes()).and_then(|()| terminal.flush()).ok()?;
        let mut answer = String::new();
        match BufReader::new(terminal).read_line(&mut answer) {
            Ok(length) if length > 0 => Some(answer.trim_end_matches(['\r', '\n']).to_owned()),
            _ => None,
        }
    }
}

/// Returns the prompt for a forced failover from an unreachable node.
pub(crate) fn node_is_off(node: &str) -> String {
    format!(
        "With --ignore-consistency, {node} is assumed to be powered off if it does not answer. If it is in fact \
         running, its guests keep writing there while they are also started elsewhere. In either case, writes that \
         reached only {node} are lost. Is it off?"
    )
}

/// Asks for confirmation, unless `force` is set. `skip` is the option that bypasses the prompt. Fails with
/// [`Error::Declined`] if the answer is no or there is no terminal.
pub(crate) fn confirm(session: &mut Session, force: bool, question: &str, skip: &str) -> Result<(), Error> {
    if force {
        return Ok(());
    }
    session.flush()?;
    let mut prompt = format!("{}\ny/[n]/?: ", wrap(question, WIDTH));
    loop {
        let Some(answer) = session.answers.ask(&prompt) else {
            session.warn(format_args!(
                "{question}\nThere is no terminal to ask on, so the answer is no; {skip} answers yes."
            ));
            return Err(Error::Declined);
        };
        match answer.trim() {
            "y" | "Y" => return Ok(()),
            "" | "n" | "N" => {
                session.warn("Nothing was changed.");
                return Err(Error::Declined);
            }
            _ => prompt = " y - yes, continue\n n - no, change nothing (the default)\n ? - this help\ny/[n]/?: ".into(),
        }
    }
}
