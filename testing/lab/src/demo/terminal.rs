//! The demo's terminal output: headings, commands with their live output, and the closing tables.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use anyhow::ensure;

use super::report::Report;
use crate::{Node, Pty};

/// The default timeout of a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// Writes to standard output and keeps a transcript.
pub(crate) struct Screen {
    colour: bool,
    transcript: String,
    /// The timeout of a command.
    timeout: Duration,
}

/// A finished command.
pub(crate) struct Outcome {
    line: String,
    code: i32,
    /// The output, without control sequences.
    pub text: String,
    /// The command's run time.
    pub elapsed: Duration,
}

impl Outcome {
    pub fn succeeded(self) -> anyhow::Result<Outcome> {
        self.exited_with(0)
    }

    pub fn failed(self) -> anyhow::Result<Outcome> {
        ensure!(self.code != 0, "'{}' succeeded but should have failed", self.line);
        Ok(self)
    }

    pub fn exited_with(self, code: i32) -> anyhow::Result<Outcome> {
        ensure!(self.code == code, "'{}' exited with code {}, not {code}", self.line, self.code);
        Ok(self)
    }

    pub fn prints(self, wanted: &str) -> anyhow::Result<Outcome> {
        ensure!(self.text.contains(wanted), "'{}' did not print '{wanted}'", self.line);
        Ok(self)
    }

    pub fn does_not_print(self, unwanted: &str) -> anyhow::Result<Outcome> {
        ensure!(!self.text.contains(unwanted), "'{}' printed '{unwanted}'", self.line);
        Ok(self)
    }
}

impl Screen {
    pub fn new() -> Screen {
        let colour = io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        Screen { colour, transcript: String::new(), timeout: COMMAND_TIMEOUT }
    }

    pub fn with_timeout(self, timeout: Duration) -> Screen {
        Screen { timeout, ..self }
    }

    pub fn transcript(&self) -> &str {
        &self.transcript
    }

    /// Prints a line that is not part of the transcript.
    pub fn print_line(&self, text: &str) {
        self.put(&format!("{text}\n"));
    }

    pub fn print_failure(&self, text: &str) {
        self.put(&format!("{}\n", self.paint("1;31", &format!("FAILED: {text}"))));
    }

    pub fn heading(&mut self, name: &str, about: &str) {
        self.put(&format!("\n{}\n", self.paint("1;36", &format!("== {name}: {about}"))));
        self.transcript.push_str(&format!("\n## {name}: {about}\n\n"));
    }

    /// Prints a note within a step.
    pub fn note(&mut self, text: &str) {
        self.put(&format!("{}\n", self.paint("2", &format!("   {text}"))));
        self.transcript.push_str(&format!("    ({text})\n"));
    }

    /// Announces a drawing and links it in the transcript.
    pub fn figure(&mut self, title: &str, file: &str) {
        self.put(&format!("{}\n", self.paint("2", &format!("   drawn in {file}: {title}"))));
        self.transcript.push_str(&format!("\n![{title}]({file})\n\n"));
    }

    /// Runs a command on a node and shows its output.
    pub fn run(&mut self, node: &Node, line: &str) -> anyhow::Result<Outcome> {
        self.spawn(node, line)?.finish()
    }

    /// Starts a command on a node without waiting for it.
    pub fn spawn(&mut self, node: &Node, line: &str) -> anyhow::Result<RunningCommand<'_>> {
        let prompt = format!("root@{}:~#", node.name);
        self.put(&format!("{} {}\n", self.paint("1", &prompt), self.paint("1;32", line)));
        self.transcript.push_str(&format!("    {prompt} {line}\n"));
        let started = Instant::now();
        let pty = node.command(["sh", "-c", line]).pty()?;
        let line = line.to_owned();
        Ok(RunningCommand {
            screen: self,
            pty,
            line,
            started,
            plain: EscapeFilter::default(),
            text: String::new(),
            read: 0,
            transcribed: 0,
        })
    }

    /// Prints the closing tables.
    pub(super) fn table(&self, report: &Report) {
        self.put(&format!("\n{}", report.table(|ok, text| if ok { text } else { self.paint("1;31", &text) })));
        self.put(&format!("\n{}\n", super::closing::text(report)));
    }

    fn paint(&self, colour: &str, text: &str) -> String {
        if self.colour { format!("\x1b[{colour}m{text}\x1b[0m") } else { text.to_owned() }
    }

    /// Writes to standard output. Errors are ignored, so that the demo continues if the reader has gone.
    fn put(&self, text: &str) {
        let mut out = io::stdout().lock();
        let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    }
}

/// A command running on a pseudo-terminal.
pub(crate) struct RunningCommand<'a> {
    screen: &'a mut Screen,
    pty: Pty,
    line: String,
    started: Instant,
    plain: EscapeFilter,
    text: String,
    /// The bytes of `text` that `read_until` has consumed.
    read: usize,
    /// The bytes of `text` that are in the transcript.
    transcribed: usize,
}

impl RunningCommand<'_> {
    /// Shows the output until `wanted` appears, and returns the text before it.
    pub fn read_until(&mut self, wanted: &str) -> anyhow::Result<String> {
        let deadline = Instant::now() + self.screen.timeout;
        loop {
            if let Some(at) = self.text[self.read..].find(wanted) {
                let before = self.text[self.read..self.read + at].to_owned();
                self.read += at + wanted.len();
                return Ok(before);
            }
            ensure!(self.show_more(deadline)?, "'{}' did not print '{wanted}'", self.line);
        }
    }

    pub fn send_keys(&mut self, keys: &[u8]) -> anyhow::Result<()> {
        Ok(self.pty.write(keys)?)
    }

    /// Returns the screen, for showing another command in the meantime.
    pub fn screen(&mut self) -> &mut Screen {
        self.update_transcript();
        self.screen
    }

    /// Shows the remaining output and waits for the command to exit.
    pub fn finish(mut self) -> anyhow::Result<Outcome> {
        let deadline = Instant::now() + self.screen.timeout;
        while self.show_more(deadline)? {}
        if !self.text.is_empty() && !self.text.ends_with('\n') {
            self.screen.put("\n");
            self.text.push('\n');
        }
        self.update_transcript();
        let (status, _) = self.pty.finish(deadline.saturating_duration_since(Instant::now()))?;
        let elapsed = self.started.elapsed();
        let code = status.code().unwrap_or(-1);
        let mut summary = format!("{:.2} s", elapsed.as_secs_f64());
        if code != 0 {
            summary.push_str(&format!(", exit code {code}"));
        }
        self.screen.note(&summary);
        Ok(Outcome { line: self.line, code, text: self.text, elapsed })
    }

    fn update_transcript(&mut self) {
        for line in self.text[self.transcribed..].lines() {
            self.screen.transcript.push_str(&format!("    {line}\n"));
        }
        self.transcribed = self.text.len();
    }

    fn show_more(&mut self, deadline: Instant) -> anyhow::Result<bool> {
        let Some(bytes) = self.pty.read(deadline.saturating_duration_since(Instant::now()))? else {
            return Ok(false);
        };
        let text = self.plain.filter(&bytes);
        self.screen.put(&text);
        self.text.push_str(&text);
        Ok(true)
    }
}

/// Strips carriage returns and escape sequences. A guest's shell queries the cursor position, and a real terminal's
/// reply would end up in the shell that started the demo.
#[derive(Default)]
struct EscapeFilter {
    /// An incomplete character or escape sequence.
    rest: Vec<u8>,
}

impl EscapeFilter {
    fn filter(&mut self, bytes: &[u8]) -> String {
        self.rest.extend_from_slice(bytes);
        let mut plain = Vec::new();
        let mut from = self.rest.as_slice();
        while let [first, rest @ ..] = from {
            from = match (first, rest) {
                (b'\r' | 0x07, rest) => rest,
                (0x1b, [b'[', sequence @ ..]) => match sequence.iter().position(|byte| (0x40..0x7f).contains(byte)) {
                    Some(end) => &sequence[end + 1..],
                    None => break,
                },
                (0x1b, [_, rest @ ..]) => rest,
                (0x1b, []) => break,
                (byte, rest) => {
                    plain.push(*byte);
                    rest
                }
            };
        }
        self.rest = from.to_vec();
        if let Err(error) = std::str::from_utf8(&plain)
            && error.error_len().is_none()
        {
            let cut = plain.split_off(error.valid_up_to());
            self.rest.splice(0..0, cut);
        }
        String::from_utf8_lossy(&plain).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_is_left_wherever_it_was_cut() {
        let sent = "a\r\n\x1b[6nroot@vm1:~# \x1b[1;32mgrün\x1b[0m…".as_bytes();
        for cut in 0..sent.len() {
            let mut plain = EscapeFilter::default();
            let text = plain.filter(&sent[..cut]) + &plain.filter(&sent[cut..]);
            assert_eq!(text, "a\nroot@vm1:~# grün…", "cut at {cut}");
        }
    }
}
