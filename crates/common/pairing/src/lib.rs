//! How a machine that shows a short [`Code`] gets its join token (protocol, A8).
//!
//! The machine [waits](wait) on a port, and the master [calls](Call::open) it with the code that an owner has typed.
//! SPAKE2 turns the code into a key, so the traffic is of no use for guessing it: each guess needs a connection.
//!
//! ```text
//! master                        machine
//!   greeting, SPAKE2 message  ->
//!                             <-  SPAKE2 message; this spends an attempt
//!   proof of the key          ->  the attempt is given back
//!                             <-  offer
//!   invitation or refusal     ->
//!                             <-  receipt
//! ```

mod channel;
mod code;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spake2::{Ed25519Group, Identity, Password, Spake2};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout, timeout_at};

use self::channel::{Channel, Side, read_frame, write_frame};
pub use self::code::{Code, InvalidCode};

/// The number of wrong codes after which a machine stops waiting.
pub const ATTEMPTS: u8 = 3;
/// How long a machine waits for the master's decision.
const DECISION_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for each other step. A machine talks to one caller at a time, so a silent one holds up the next.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the master to get an offer, which may be after a silent caller.
const OFFER_TIMEOUT: Duration = Duration::from_secs(15);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Tells a master from a browser or a port scanner, which must not spend attempts.
const GREETING: &[u8] = b"cardume-pairing-1";
const MASTER: &[u8] = b"cardume master";
const MACHINE: &[u8] = b"cardume machine";

/// What a machine is going to be once it has configured its network.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Offer {
    pub name: String,
    pub address: Ipv4Addr,
    /// Its address on the direct link.
    pub link_address: Option<Ipv4Addr>,
    /// The bridge for guests; `None` on a witness.
    pub bridge: Option<String>,
    /// The interface that has its address.
    pub interface: String,
}

/// What a machine needs to join.
#[derive(Clone, Serialize, Deserialize)]
pub struct Invitation {
    pub master_ip: Ipv4Addr,
    /// The one-time token.
    pub token: String,
    /// A server that has to answer on the direct link.
    pub link_peer: Option<Ipv4Addr>,
}

/// Why a machine has stopped waiting without an invitation.
#[derive(Debug, thiserror::Error)]
pub enum WaitError {
    #[error("the code has expired")]
    Expired,
    #[error("{ATTEMPTS} wrong codes were tried, the last from {0}")]
    Exhausted(SocketAddr),
}

/// A call after which the machine goes on waiting.
#[derive(Debug, PartialEq)]
pub enum Setback {
    WrongCode {
        from: SocketAddr,
        attempts_left: u8,
    },
    /// The code was right, but the master has refused the machine for this reason, or has gone away.
    Refused(String),
}

/// Waits until a master that knows the code has sent an invitation. The port is closed afterwards, whatever the outcome.
pub async fn wait(
    listener: TcpListener,
    code: Code,
    offer: &Offer,
    lifetime: Duration,
    mut report: impl FnMut(Setback),
) -> Result<Invitation, WaitError> {
    let (expiry, mut attempts_left) = (Instant::now() + lifetime, ATTEMPTS);
    // A timeout prefers a connection that is ready, so a stream of them would keep the code alive.
    while Instant::now() < expiry {
        let Ok(accepted) = timeout_at(expiry, listener.accept()).await else { break };
        let Ok((mut stream, from)) = accepted else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let Ok(opening) = within(STEP_TIMEOUT, read_frame(&mut stream)).await else { continue };
        let Some(theirs) = opening.strip_prefix(GREETING) else { continue };
        let (exchange, ours) = Spake2::<Ed25519Group>::start_b(&password(&code), &id(MASTER), &id(MACHINE));
        let Ok(key) = exchange.finish(theirs) else { continue };
        // A caller that hangs up before its proof has had its guess too.
        let Ok(mut channel) = within(STEP_TIMEOUT, await_proof(stream, &key, &ours, attempts_left - 1)).await else {
            attempts_left -= 1;
            if attempts_left == 0 {
                return Err(WaitError::Exhausted(from));
            }
            report(Setback::WrongCode { from, attempts_left });
            continue;
        };
        match within(DECISION_TIMEOUT, await_decision(&mut channel, offer)).await {
            Ok(Ok(invitation)) => return Ok(invitation),
            Ok(Err(reason)) => report(Setback::Refused(reason)),
            Err(error) => report(Setback::Refused(format!("The connection to the master was lost: {error}"))),
        }
    }
    Err(WaitError::Expired)
}

async fn await_proof(mut stream: TcpStream, key: &[u8], ours: &[u8], attempts_left: u8) -> io::Result<Channel> {
    write_frame(&mut stream, &[&[attempts_left], ours].concat()).await?;
    let mut channel = Channel::new(stream, key, Side::Machine)?;
    match channel.receive::<()>().await {
        Ok(()) => Ok(channel),
        Err(error) => {
            // This can't be decrypted, which tells the master a wrong code from a broken connection.
            channel.send(&()).await?;
            Err(error)
        }
    }
}

async fn await_decision(channel: &mut Channel, offer: &Offer) -> io::Result<Result<Invitation, String>> {
    channel.send(offer).await?;
    let decision = channel.receive().await?;
    channel.send(&()).await?;
    Ok(decision)
}

/// Why the master has no offer.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The number is the machine's claim, which nothing authenticates.
    #[error("the code is wrong")]
    WrongCode { attempts_left: u8 },
    #[error(transparent)]
    NotWaiting(#[from] io::Error),
}

/// The master's connection to a machine that has proved that it shows the code.
pub struct Call {
    channel: Channel,
    pub offer: Offer,
}

impl Call {
    pub async fn open(machine: SocketAddr, code: &Code) -> Result<Self, CallError> {
        let call = async {
            let mut stream = TcpStream::connect(machine).await?;
            let (exchange, ours) = Spake2::<Ed25519Group>::start_a(&password(code), &id(MASTER), &id(MACHINE));
            write_frame(&mut stream, &[GREETING, &ours].concat()).await?;
            let reply = read_frame(&mut stream).await?;
            let other_service = || io::Error::other("another service answers");
            let (&attempts_left, theirs) = reply.split_first().ok_or_else(other_service)?;
            let key = exchange.finish(theirs).map_err(|_| other_service())?;
            let mut channel = Channel::new(stream, &key, Side::Master)?;
            channel.send(&()).await?;
            match channel.receive().await {
                Ok(offer) => Ok(Self { channel, offer }),
                Err(error) if error.kind() == channel::OTHER_KEY => Err(CallError::WrongCode { attempts_left }),
                Err(error) => Err(CallError::NotWaiting(error)),
            }
        };
        timeout(OFFER_TIMEOUT, call).await.map_err(io::Error::from)?
    }

    /// Sends the invitation, or the reason for a refusal, and returns when the machine has it.
    pub async fn decide(mut self, decision: Result<Invitation, String>) -> io::Result<()> {
        self.channel.send(&decision).await?;
        within(STEP_TIMEOUT, self.channel.receive()).await
    }
}

fn password(code: &Code) -> Password {
    Password::new(code.to_string())
}

fn id(side: &[u8]) -> Identity {
    Identity::new(side)
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, work).await?
}
