//! Reading a password: from the terminal without echo, or from standard input.

use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Read, Write};

use model::limits::PASSWORD_LENGTH;
use model::user::check_password;
use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};

use crate::error::Error;
use crate::session::Session;

const CTRL_C: u8 = 3;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Asks twice for the password of `user`; reads one line where standard input is no terminal. Fails if it is empty or
/// too long, or the two entries differ.
pub fn read_password(session: &mut Session, user: &str) -> Result<String, Error> {
    let password = read(session, user)?;
    // It is not refused, because scripts may set one.
    if let Err(text) = check_password(user, &password) {
        session.warn(format_args!("Warning: {text}"));
    }
    Ok(password)
}

/// Like [`read_password`], but refuses a weak password: an owner's is as good as root's.
pub fn read_owner_password(session: &mut Session, user: &str) -> Result<String, Error> {
    let password = read(session, user)?;
    check_password(user, &password).map_err(|text| Error::message(format!("{text}. Nothing was changed")))?;
    Ok(password)
}

/// Like [`read_password`], for a password that was chosen elsewhere.
pub(crate) fn read(session: &mut Session, user: &str) -> Result<String, Error> {
    let mut input = BufReader::new(session.input.take().unwrap_or_else(|| Box::new(io::empty())));
    if !session.interactive {
        return line(&mut input);
    }
    let _no_echo = hide_input()?;
    let first = ask(session, &mut input, &format!("Password of '{user}'"))?;
    if first != ask(session, &mut input, "Once more")? {
        return Err(Error::message("The two passwords differ. Nothing was changed"));
    }
    Ok(first)
}

/// Asks once for the password of an account elsewhere. Standard input must be a terminal.
pub(crate) fn ask_existing(session: &mut Session, account: &str) -> Result<String, Error> {
    let _no_echo = hide_input()?;
    ask(session, &mut io::stdin().lock(), &format!("Password of {account}"))
}

fn hide_input() -> Result<NoEcho, Error> {
    NoEcho::enter().map_err(|error| Error::message(format!("Can't turn off the echo: {error}")))
}

fn ask(session: &mut Session, input: &mut impl BufRead, prompt: &str) -> Result<String, Error> {
    // The password can be entered even if the prompt cannot be written.
    let _ = write!(session.err, "{prompt}: ").and_then(|()| session.err.flush());
    let answer = line(input);
    session.warn("");
    answer
}

fn line(input: &mut impl BufRead) -> Result<String, Error> {
    let mut line = Vec::new();
    for byte in input.bytes().take(PASSWORD_LENGTH.value + 2) {
        match byte.map_err(|error| Error::message(format!("Can't read the password: {error}")))? {
            b'\n' => break,
            CTRL_C => return Err(Error::Signal(nix::libc::SIGINT)),
            byte => line.push(byte),
        }
    }
    line.pop_if(|byte| *byte == b'\r');
    if line.starts_with(BYTE_ORDER_MARK) {
        line.drain(..BYTE_ORDER_MARK.len());
    }
    let refusal = |flaw: &dyn Display| Error::message(format!("The password {flaw}. Nothing was changed"));
    if line.is_empty() {
        return Err(refusal(&"is empty"));
    }
    PASSWORD_LENGTH.check(line.len()).map_err(|limit| refusal(&limit))?;
    String::from_utf8(line).map_err(|_| refusal(&"is not UTF-8"))
}

/// Guard that disables terminal echo. Ctrl-C cannot leave the terminal in that state.
struct NoEcho(Termios);

impl NoEcho {
    fn enter() -> nix::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut hidden = before.clone();
        hidden.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
        // Ctrl-C ends the line instead, so that the command ends at once and restores the terminal.
        hidden.control_chars[nix::libc::VEOL] = CTRL_C;
        tcsetattr(io::stdin(), SetArg::TCSAFLUSH, &hidden)?;
        Ok(Self(before))
    }
}

impl Drop for NoEcho {
    fn drop(&mut self) {
        // Ignore errors: the terminal may be gone.
        let _ = tcsetattr(io::stdin(), SetArg::TCSAFLUSH, &self.0);
    }
}
