//! The screen and the serial ports. Nobody tells the installer where its user is, so it writes to all of them, until
//! somebody presses Enter on one.

use std::fs::{self, File};
use std::io::{self, BufRead as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt as _;

use anyhow::{Context as _, ensure};
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::termios::{FlushArg, LocalFlags, SetArg, tcflush, tcgetattr, tcsetattr};
use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout};

pub const SCREEN: &str = "tty1";
/// A BMC usually has the second.
pub const SERIAL_PORTS: [&str; 2] = ["ttyS0", "ttyS1"];

/// The user.
pub trait Dialogue {
    fn say(&mut self, line: &str);
    fn ask(&mut self, prompt: &str) -> anyhow::Result<String>;
    /// Like [`Self::ask`], and does not show what is typed.
    fn ask_secret(&mut self, prompt: &str) -> anyhow::Result<String>;
}

pub struct Consoles(Vec<(&'static str, File)>);

impl Consoles {
    /// Opens those that the machine has.
    pub fn open() -> Self {
        // The kernel has devices for ports that don't exist.
        let exists = |port: &&str| fs::read(format!("/sys/class/tty/{port}/type")).is_ok_and(|kind| kind != b"0\n");
        let open = |name: &'static str| {
            let path = format!("/dev/{name}");
            let file = File::options().read(true).write(true).custom_flags(OFlag::O_NOCTTY.bits()).open(&path).ok()?;
            // A port without a cable must not block the output.
            let line: &[&str] = if name == SCREEN { &[] } else { &["115200", "clocal", "-crtscts"] };
            crate::execute(&[&["stty", "--file", &path, "sane", "iutf8", "-ixon"], line].concat()).ok()?;
            Some((name, file))
        };
        Self([SCREEN].into_iter().chain(SERIAL_PORTS.into_iter().filter(exists)).filter_map(open).collect())
    }

    /// Text from a disk or a file can't control the terminal. A console that fails does not stop the others.
    pub fn print(&self, text: &str) {
        let text = text.replace(|letter: char| letter.is_control() && letter != '\n', "?");
        for (_, file) in &self.0 {
            let _ = (&*file).write_all(text.as_bytes());
        }
    }

    /// Keeps only the console on which Enter is pressed. Returns its name if it is a serial port.
    pub fn await_enter(&mut self, prompt: &str) -> anyhow::Result<Option<String>> {
        ensure!(!self.0.is_empty(), "this machine has no console");
        self.discard_input();
        self.say(prompt);
        let mut waits = Vec::from_iter(self.0.iter().map(|(_, file)| PollFd::new(file.as_fd(), PollFlags::POLLIN)));
        poll(&mut waits, PollTimeout::NONE).context("can't wait for the consoles")?;
        let (chosen, _) = self.0[waits.iter().position(|wait| wait.any() == Some(true)).unwrap_or_default()];
        self.attach(chosen)?;
        Ok((chosen != SCREEN).then(|| chosen.to_owned()))
    }

    /// Makes a console the controlling terminal, with the standard streams, and closes the others.
    pub fn attach(&mut self, chosen: &str) -> anyhow::Result<()> {
        self.discard_input();
        Self(self.0.extract_if(.., |(name, _)| *name != chosen).collect()).say(&format!("Continued on {chosen}."));
        // A service leads its session, and so gets the terminal that it opens without O_NOCTTY.
        let terminal = File::options().read(true).write(true).open(format!("/dev/{chosen}"));
        let terminal = terminal.with_context(|| format!("can't open {chosen}"))?;
        dup2_stdin(&terminal).and(dup2_stdout(&terminal)).and(dup2_stderr(&terminal)).context("can't use the console")
    }

    fn discard_input(&self) {
        for (_, file) in &self.0 {
            let _ = tcflush(file, FlushArg::TCIFLUSH);
        }
    }
}

impl Dialogue for Consoles {
    fn say(&mut self, line: &str) {
        self.print(&format!("{line}\n"));
    }

    fn ask(&mut self, prompt: &str) -> anyhow::Result<String> {
        self.print(prompt);
        let mut line = Vec::new();
        let length = io::stdin().lock().read_until(b'\n', &mut line).context("can't read from the console")?;
        ensure!(length > 0, "the input has ended");
        Ok(String::from_utf8_lossy(&line).trim_end_matches('\n').to_owned())
    }

    fn ask_secret(&mut self, prompt: &str) -> anyhow::Result<String> {
        let normal = tcgetattr(io::stdin())?;
        let mut silent = normal.clone();
        silent.local_flags = (silent.local_flags - LocalFlags::ECHO) | LocalFlags::ECHONL;
        tcsetattr(io::stdin(), SetArg::TCSANOW, &silent)?;
        let typed = self.ask(prompt);
        tcsetattr(io::stdin(), SetArg::TCSANOW, &normal)?;
        typed
    }
}
