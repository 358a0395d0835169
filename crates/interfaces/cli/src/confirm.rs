//! Confirmation prompts for irreversible actions.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Write};

use model::limits::JOB_OPCODES;
use protocol::preview::Preview;
use protocol::wire::{Submit, requests};
use protocol::{ErrorCode, Opcode};

use crate::client::CallError;
use crate::error::Error;
use crate::options::JobOptions;
use crate::screen::{printable, wrap};
use crate::session::Session;

/// Line width of a prompt (as in Ganeti).
const WIDTH: usize = 70;

/// A source of answers to prompts.
pub trait Answers {
    /// Shows a prompt and returns the line entered, without its line ending; `None` if there is no terminal.
    fn ask(&mut self, text: &str) -> Option<String>;

    /// Returns whether there is a terminal, on which a missing answer means the end of input.
    fn has_terminal(&self) -> bool {
        false
    }

    /// Like [`Self::ask`], but the end of input is an empty answer. Only for prompts that an empty answer declines.
    fn ask_or_empty(&mut self, text: &str) -> Option<String> {
        self.ask(text).or_else(|| self.has_terminal().then(String::new))
    }
}

/// The controlling terminal, even if the standard streams are redirected.
pub struct Terminal;

impl Answers for Terminal {
    fn has_terminal(&self) -> bool {
        OpenOptions::new().read(true).write(true).open("/dev/tty").is_ok()
    }

    fn ask(&mut self, text: &str) -> Option<String> {
        let mut terminal = OpenOptions::new().read(true).write(true).open("/dev/tty").ok()?;
        terminal.write_all(printable(text).as_bytes()).and_then(|()| terminal.flush()).ok()?;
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

/// Returns the prompt for a forced failover to a named node, which also gives up failed replicas on a node that is up.
pub(crate) fn continues_on(target: &str) -> String {
    format!(
        "With --ignore-consistency, the instance continues with the data on {target}, and all writes that {target} lacks \
         are lost. Its primary node is assumed to be powered off if it does not answer. If that is in fact running, its \
         guests keep writing there while they are also started elsewhere. Is it off, or has the replica that is in sync \
         failed for good?"
    )
}

/// Shows what the cluster says that `ops` will destroy, asks, and limits `job` to that. `fallback` is the question if
/// the cluster cannot say it, as during an upgrade; a command that rarely destroys anything has none. A dry run is not
/// asked about: its log has the same text.
pub(crate) async fn loss(
    session: &mut Session,
    force: bool,
    ops: impl Into<Vec<Opcode>>,
    job: &mut JobOptions,
    fallback: Option<&str>,
) -> Result<(), Error> {
    session.is_confirmed |= force;
    if force || job.dry_run {
        return Ok(());
    }
    let ops = ops.into();
    // This command names nothing of what it deletes, so without the list there is nothing to agree to.
    let needs_preview = matches!(ops[..], [Opcode::NodeRemoveOrphans(_)]);
    let request = requests::Preview(Submit { ops, ..Submit::default() });
    let preview: Option<Preview> = match session.client.ask(request).await {
        Ok(preview) => preview,
        // Without a terminal, the exit code is that of the unanswered question.
        Err(CallError::Refused(failure)) if session.interactive && failure.code == Some(ErrorCode::UnknownEntity) => {
            return Err(failure.into());
        }
        Err(error) if session.interactive && needs_preview => return Err(error.into()),
        Err(error) => {
            session.warn(format_args!("Cannot show what will be lost; try --dry-run. {}", Error::from(error)));
            None
        }
    };
    let Some(Preview { mut lines, objects, warnings }) = preview else {
        return fallback.map_or(Ok(()), |question| confirm(session, false, question, "--force"));
    };
    if is_attended(session) {
        lines.extend(warnings);
    }
    session.is_confirmed = true;
    let loses_nothing = lines.is_empty() || (session.interactive && needs_preview && objects.is_empty());
    job.confirmed = Some(objects);
    confirm(session, loses_nothing, &format!("{}\nContinue?", lines.join("\n")), "--force")
}

/// Asks a person about the cluster's warnings, such as that `ops` end automatic failover or make a guest without a login.
/// Scripts are not asked, and find the same text in the job log.
pub(crate) async fn protection(session: &mut Session, ops: &[Opcode], job: &JobOptions) -> Result<(), Error> {
    if session.is_confirmed || job.dry_run || !is_attended(session) {
        return Ok(());
    }
    let warnings = warnings_of(session, ops).await;
    if warnings.is_empty() {
        return Ok(());
    }
    confirm(session, false, &format!("{}\nContinue?", warnings.join("\n")), "--force")
}

/// Asks a command's own `question` about `op`, after what [`protection`] has to say. A dry run is not asked about.
pub(crate) async fn change(
    session: &mut Session,
    force: bool,
    op: &Opcode,
    job: &JobOptions,
    question: &str,
) -> Result<(), Error> {
    let skip = force || job.dry_run;
    let mut lines = Vec::new();
    if !skip && is_attended(session) {
        lines = warnings_of(session, std::slice::from_ref(op)).await;
    }
    lines.push(question.to_owned());
    session.is_confirmed = true;
    confirm(session, skip, &lines.join("\n"), "--force")
}

async fn warnings_of(session: &mut Session, ops: &[Opcode]) -> Vec<String> {
    let mut warnings = Vec::new();
    for part in ops.chunks(JOB_OPCODES.value) {
        let request = requests::Preview(Submit { ops: part.to_vec(), ..Submit::default() });
        // Whatever is wrong with the request or the cluster, its submission will say so.
        if let Ok(Some(preview)) = session.client.ask(request).await {
            warnings.extend(preview.warnings);
        }
    }
    warnings
}

/// Returns whether a person is typing the command and reading its output. A command that scripts run without `--force`
/// may ask only then.
pub(crate) fn is_attended(session: &Session) -> bool {
    session.interactive && session.stdout_is_terminal
}

/// Asks for confirmation, unless `force` is set. `skip` is the option that bypasses the prompt. Fails with
/// [`Error::Declined`] if the answer is no or there is no terminal.
pub(crate) fn confirm(session: &mut Session, force: bool, question: &str, skip: &str) -> Result<(), Error> {
    if force {
        session.is_confirmed = true;
        return Ok(());
    }
    session.flush()?;
    let mut prompt = format!("{}\ny/[n]/?: ", wrap(question, WIDTH));
    loop {
        let Some(answer) = session.answers.ask_or_empty(&prompt) else {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_input_on_a_terminal_is_an_empty_answer() {
        struct Ended(bool);
        impl Answers for Ended {
            fn ask(&mut self, _: &str) -> Option<String> {
                None
            }
            fn has_terminal(&self) -> bool {
                self.0
            }
        }
        assert_eq!(Ended(true).ask_or_empty("?").as_deref(), Some(""));
        assert_eq!(Ended(false).ask_or_empty("?"), None);
    }
}
