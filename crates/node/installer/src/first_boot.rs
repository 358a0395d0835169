//! Continues the installation with `cardume setup`, at each boot until the machine is in a cluster.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

use crate::answers::{Role, Setup};
use crate::console::{Consoles, Dialogue as _, SCREEN};

/// The service runs while this file exists.
pub const PENDING: &str = "/var/lib/cardume-installer/setup.json";
const API_SOCKET: &str = "/run/cardume/api.sock";
const CLUSTER_CA: &str = "/var/lib/cardume/identity/ca.crt";

const DAEMON_TIMEOUT: Duration = Duration::from_secs(120);
const DAEMON_INTERVAL: Duration = Duration::from_millis(200);
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(3);
/// Each run shows a new code, with new attempts to guess it.
const RETRY_DELAY: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
pub struct Pending {
    /// The serial port on which the dialogue has begun.
    pub console: Option<String>,
    pub setup: Setup,
}

pub fn run() -> anyhow::Result<()> {
    let text = fs::read(PENDING).with_context(|| format!("can't read {PENDING}"))?;
    let Pending { console, setup } = serde_json::from_slice(&text).with_context(|| format!("{PENDING} is damaged"))?;
    let deadline = Instant::now() + DAEMON_TIMEOUT;
    while !Path::new(API_SOCKET).exists() && Instant::now() < deadline {
        sleep(DAEMON_INTERVAL);
    }
    let mut consoles = Consoles::open();
    if setup.is_unattended {
        // Also on a member: after a power loss, a new cluster may still lack its owner.
        while !run_unattended(&setup, &mut consoles)? {
            ensure!(!is_member(), "the setup is incomplete, and continues at the next boot");
            consoles.say("The setup begins again in a minute. Ctrl-Alt-F2 and SSH have a login.");
            sleep(RETRY_DELAY);
        }
    } else if !is_member() {
        // The dialogue needs no login, so a machine that has started as a member never offers it.
        consoles.attach(console.as_deref().unwrap_or(SCREEN))?;
        consoles.say("\nThe installation continues. Ctrl-C leaves it, for a login and 'cardume setup'.\n");
        while !command(&setup).status().context("can't run 'cardume setup'")?.success() {
            consoles.ask("\nPress Enter to try again. ")?;
        }
    }
    // It may hold the first user's password.
    fs::remove_file(PENDING).with_context(|| format!("can't remove {PENDING}"))
}

fn is_member() -> bool {
    Path::new(CLUSTER_CA).exists()
}

pub fn command(setup: &Setup) -> Command {
    let mut command = Command::new("cardume");
    command.arg("setup").args(match setup.role {
        // The others show a code, and need no line to paste.
        Role::First => &["--servers=none", "--witness=none"],
        Role::Server => &["--wait", "--role=server"],
        Role::Witness => &["--wait", "--role=witness"],
    });
    if setup.is_unattended {
        command.arg("--force");
    }
    command.args(&setup.arguments);
    command
}

/// Copies the output to all consoles, and returns whether the setup has succeeded.
fn run_unattended(setup: &Setup, consoles: &mut Consoles) -> anyhow::Result<bool> {
    let (output, writer) = io::pipe()?;
    // The command, with its ends of the pipe, is dropped here, so the output ends when the child does.
    let child = command(setup).stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer).spawn();
    let mut child = child.context("can't run 'cardume setup'")?;
    if let (Some(mut input), Some(password)) = (child.stdin.take(), &setup.web_password) {
        // If it has ended already, its output says why.
        let _ = writeln!(input, "{password}");
    }
    let _confirming = (setup.role == Role::First).then(keep_confirming);
    consoles.say("");
    for line in BufReader::new(output).split(b'\n') {
        consoles.say(&String::from_utf8_lossy(&line?));
    }
    Ok(child.wait()?.success())
}

/// Confirms the network change until the result is dropped. A first server knows no other machine to try, and nobody is
/// connected who could be locked out. The change is still reverted if the address does not come back.
fn keep_confirming() -> mpsc::Sender<()> {
    let (running, ended) = mpsc::channel();
    std::thread::spawn(move || {
        while ended.recv_timeout(CONFIRMATION_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // It is refused until the new network is up.
            let _ = crate::execute(&["cardume", "setup", "--confirm"]);
        }
    });
    running
}
