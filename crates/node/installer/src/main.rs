//! The program of the image that `make iso` builds. `docs/internals/installer.md` describes the whole.
//!
//! [`interview`] or an [`answer_file`] gives the [`Answers`], which [`checks`] has judged against the [`Hardware`].
//! Only then does [`install`] write to a disk. After the restart, [`first_boot`] runs `cardume setup`.

mod answer_file;
mod answers;
mod checks;
mod console;
mod first_boot;
mod hardware;
mod install;
mod interview;
mod layout;
mod settings;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::Parser;
use program::{Limit, Program, SYSTEM_PATH};

use crate::answers::Answers;
use crate::console::{Consoles, Dialogue as _};
use crate::hardware::Hardware;

/// Where the installer's initramfs mounts the medium.
const MEDIUM: &str = "/run/installer/medium";

/// How long an unattended installation waits for its disks and for a link.
const HARDWARE_TIMEOUT: Duration = Duration::from_secs(30);
const HARDWARE_INTERVAL: Duration = Duration::from_secs(2);

/// Cardume's installer. The image's services start it.
#[derive(Parser)]
#[command(version)]
enum Command {
    /// Install the image that this machine was started from
    Install,
    /// Continue an installation with 'cardume setup'
    FirstBoot,
}

fn main() -> anyhow::Result<()> {
    match Command::parse() {
        Command::Install => run_installer(),
        Command::FirstBoot => first_boot::run(),
    }
}

fn run_installer() -> anyhow::Result<()> {
    ensure!(Path::new(MEDIUM).is_dir(), "this machine was not started from Cardume's image");
    let mut consoles = Consoles::open();
    consoles.say(concat!("\nCardume ", env!("CARGO_PKG_VERSION"), " installer\n"));
    // An earlier run may have been interrupted.
    install::release();
    if let Err(error) = install_and_restart(&mut consoles) {
        install::release();
        consoles.say(&format!("\nError: {error:#}"));
        // The service starts this program again. Without a person, a failure must not be repeated for ever.
        consoles.await_enter("Press Enter to begin again. Ctrl-Alt-F9 has a shell.")?;
    }
    Ok(())
}

fn install_and_restart(consoles: &mut Consoles) -> anyhow::Result<()> {
    let answers = match unattended(consoles)? {
        Some(answers) => answers,
        None => {
            let serial_console = consoles.await_enter("Press Enter to install on this console.")?;
            let hardware = Hardware::inspect()?;
            let answers = interview::conduct(&hardware, consoles, settings::use_keyboard)?;
            Answers { serial_console, ..answers }
        }
    };
    install::run(&answers, consoles)?;
    consoles.say("\nCardume is installed. The setup continues on this console after a restart.");
    if !answers.setup.is_unattended {
        consoles.ask("Press Enter to restart. The installer's medium may stay in. ")?;
    }
    execute(&["systemctl", "reboot"])?;
    // Ending would start the installer again.
    loop {
        std::thread::park();
    }
}

/// Returns the answers of this machine's file. If there are files and none can be used, it says why.
fn unattended(consoles: &mut Consoles) -> anyhow::Result<Option<Answers>> {
    let deadline = Instant::now() + HARDWARE_TIMEOUT;
    loop {
        let hardware = Hardware::inspect()?;
        let files = answer_file::read_all(&hardware)?;
        if files.is_empty() {
            return Ok(None);
        }
        match answer_file::select(&files, &hardware) {
            Ok((name, answers)) => {
                consoles.say(&format!("The answers are from {name}.\n\n{answers}"));
                return Ok(Some(answers));
            }
            Err(_) if Instant::now() < deadline && hardware.installation().is_none() => sleep(HARDWARE_INTERVAL),
            Err(why) => {
                consoles.say(&format!("No answer file is used, and nothing was changed:\n{why}\n"));
                return Ok(None);
            }
        }
    }
}

/// The work of most programs grows with the disks, and a person at the console can end one that hangs.
fn program(words: &[&str]) -> Program {
    Program::new(words[0], Limit::None).args(&words[1..]).with_only_path(SYSTEM_PATH)
}

/// Runs a program, and returns its output without the final newline.
fn execute(words: &[&str]) -> anyhow::Result<String> {
    let output = program(words).run_blocking().with_context(|| format!("'{}' has failed", words.join(" ")))?;
    Ok(output.trim_end().to_owned())
}
