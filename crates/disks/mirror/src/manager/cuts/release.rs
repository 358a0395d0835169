//! Tells the other holders of a temporary cut what its reader has released (C14), since a write waits for them too.
//!
//! A release that arrives late, twice or never only costs copies, so it needs no order with the writes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::time::Duration;

use model::snapshot::Keeps;
use model::{NodeId, SnapshotId};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};
use tokio_rustls::client::TlsStream;

use super::{CutTask, until};
use crate::driver::Exchange;
use crate::wire::{Frame, MAX_RANGES, Range};

/// For how long releases are collected.
const SEND_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Another holder of a cut.
#[derive(Default)]
struct Recipient {
    unsent: Vec<Range>,
    connection: Option<Exchange<TlsStream<TcpStream>>>,
    failed_at: Option<Instant>,
}

impl CutTask<'_> {
    pub(super) async fn forward_releases(&self) -> Infallible {
        let mut recipients: BTreeMap<(SnapshotId, NodeId), Recipient> = BTreeMap::new();
        loop {
            let state = self.shared.authority.watch().borrow().clone();
            let (cuts, mut previous) = (self.held_cuts(&state, Keeps::TemporaryData), std::mem::take(&mut recipients));
            for &id in &cuts {
                let ranges = self.backing.take_releases(id);
                for (&node, record) in state.nodes.iter() {
                    let holds = self.mirror(&state).is_some_and(|mirror| mirror.holds(id, node));
                    if holds && !record.dead && node != self.shared.config.node {
                        let mut recipient = previous.remove(&(id, node)).unwrap_or_default();
                        recipient.unsent.extend(&ranges);
                        recipients.insert((id, node), recipient);
                    }
                }
            }
            drop((state, previous));
            for (&(id, node), recipient) in &mut recipients {
                if recipient.failed_at.is_none_or(|failed_at| failed_at.elapsed() >= RETRY_DELAY)
                    && let Err(error) = self.send_releases(id, node, recipient).await
                {
                    tracing::debug!(disk = %self.disk, %node, %error, "cannot release parts of a snapshot on its holder");
                    recipient.failed_at = Some(Instant::now());
                }
            }
            if cuts.is_empty() {
                until(self.shared, self.disk, |state| !self.held_cuts(state, Keeps::TemporaryData).is_empty()).await;
            }
            sleep(SEND_INTERVAL).await;
        }
    }

    async fn send_releases(&self, id: SnapshotId, node: NodeId, recipient: &mut Recipient) -> io::Result<()> {
        while !recipient.unsent.is_empty() {
            let mut connection = match recipient.connection.take() {
                Some(connection) => connection,
                None => {
                    let mut connection = self.shared.connector.exchange(node).await?;
                    connection.send(&Frame::Fetch { disk: self.disk, id, keeps: Keeps::TemporaryData }).await?;
                    connection
                }
            };
            let rest = recipient.unsent.len().saturating_sub(MAX_RANGES);
            connection.send(&Frame::Release { ranges: recipient.unsent[rest..].to_vec() }).await?;
            // A holder refuses by closing the connection.
            connection.receive().await?;
            recipient.unsent.truncate(rest);
            recipient.connection = Some(connection);
        }
        Ok(())
    }
}
