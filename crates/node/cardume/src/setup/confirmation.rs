//! Follows a network change, and passes the user's decision on. Nothing here is needed for the revert.

use std::io::{self, IsTerminal as _};
use std::net::{SocketAddrV4, TcpStream};
use std::os::fd::AsFd as _;
use std::time::Duration;

use anyhow::{Context as _, bail};
use host_setup::change::{self, Change, Journal, POLL_INTERVAL, Phase};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::termios::{FlushArg, tcflush};

use super::SetupArgs;
use super::console::{Console, is_yes};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub fn connect(to: SocketAddrV4) -> io::Result<()> {
    TcpStream::connect_timeout(&to.into(), CONNECT_TIMEOUT).map(drop)
}

/// Returns when the change is confirmed, and fails when it is reverted. A connection to `confirmer` confirms it.
pub fn change_network(
    args: &SetupArgs,
    confirmer: Option<SocketAddrV4>,
    change: &Change,
    console: &Console<'_>,
) -> anyhow::Result<()> {
    let (journal, seconds) = (Journal::system(), args.revert_after);
    console.say(format_args!(
        "\nChanging the network. If this connection is lost, log in again and run 'cardume setup --confirm'.\n\
         Without a confirmation, the old network returns after {seconds} s, or at the next boot."
    ));
    change::start(change.clone(), Duration::from_secs(seconds)).context("nothing was changed")?;
    let asks = confirmer.is_none() && io::stdin().is_terminal();
    let mut previous = Phase::Recorded;
    loop {
        let phase = journal.phase()?.context("the record of the network change was removed")?;
        match &phase {
            Phase::Applied if phase != previous && asks => {
                // Only what is typed from now on proves that the new network works.
                tcflush(io::stdin(), FlushArg::TCIFLUSH).context("can't use the terminal")?;
                console.say("The new network is up. Keep it? y/n");
            }
            Phase::Applied if phase != previous => {
                console.say("The new network is up, and waits for its confirmation.")
            }
            Phase::Applied if confirmer.is_some_and(|other| connect(other).is_ok()) => journal.confirm()?,
            Phase::Applied if asks => match typed_line() {
                Some(line) if is_yes(&line) => journal.confirm()?,
                Some(line) if line.trim().starts_with(['n', 'N']) => journal.decline()?,
                // People press Enter to see whether a connection is alive.
                Some(_) => console.say("Keep it? y/n"),
                None => {}
            },
            Phase::Reverting(_) if phase != previous => console.say("Reverting the network..."),
            Phase::Recorded | Phase::Applied | Phase::Reverting(_) => {}
            Phase::Confirmed => return Ok(()),
            Phase::Reverted(why) => bail!("the network change was reverted, because {why}. Nothing else was changed"),
            Phase::RevertFailed(_) => journal.check_settled()?,
        }
        previous = phase;
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Does not wait: a terminal is readable only when it has a whole line.
fn typed_line() -> Option<String> {
    let input = io::stdin();
    let ready = poll(&mut [PollFd::new(input.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO).ok()?;
    if ready == 0 { None } else { input.lines().next()?.ok() }
}
