//! Chunked snapshot transfer.
//!
//! The sender splits the JSON of the snapshot message into pieces. The receiver reassembles them in memory and handles
//! the result as one message. Each reply states how much has arrived, so a transfer survives lost or repeated pieces,
//! and starts over if the receiver restarts.

use model::limits::SNAPSHOT_SIZE;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::format::Own;
use crate::transport::{Transport, offload};
use crate::types::Vote;
use crate::wire::{Refusal, ReplyBody, RequestBody};

/// The size in bytes of a snapshot piece, and of a batch of entries.
pub(crate) const PIECE_SIZE: usize = 256 << 10;

/// A part of an [`Outgoing`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Piece {
    vote: Own<Vote>,
    /// The hexadecimal SHA-256 of the whole text, which identifies the transfer.
    digest: String,
    total: usize,
    offset: usize,
    text: String,
}

impl Piece {
    pub(crate) fn size(&self) -> usize {
        self.text.len()
    }
}

/// A snapshot message that is being sent.
pub(crate) struct Outgoing {
    digest: String,
    text: String,
}

impl Outgoing {
    /// Serializes a snapshot, in time proportional to the state's size.
    pub(crate) fn new(snapshot: &RequestBody) -> Result<Self, String> {
        let text = serde_json::to_string(snapshot).map_err(|error| error.to_string())?;
        let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
        Ok(Self { digest: data_encoding::HEXLOWER.encode(digest.as_ref()), text })
    }

    pub(crate) fn size(&self) -> usize {
        self.text.len()
    }

    /// Returns the piece at `offset`, if that is a character boundary before the end.
    pub(crate) fn piece(&self, vote: Vote, offset: usize) -> Option<Piece> {
        let rest = self.text.get(offset..).filter(|rest| !rest.is_empty())?;
        let text = rest[..rest.floor_char_boundary(PIECE_SIZE)].to_owned();
        Some(Piece { vote: Own(vote), digest: self.digest.clone(), total: self.text.len(), offset, text })
    }
}

/// The digest and the text so far of the snapshot being received. A member receives one at a time.
#[derive(Default)]
pub(crate) struct Incoming(Mutex<(String, String)>);

impl Incoming {
    /// Frees the data of an unfinished transfer.
    pub(crate) fn discard(&self) {
        *self.0.lock() = Default::default();
    }

    /// Adds a piece. Returns the whole message after the last piece, and until then the reply for the sender as `Err`.
    pub(crate) async fn receive(
        &self,
        piece: Piece,
        own: Option<Vote>,
        transport: &dyn Transport,
    ) -> Result<RequestBody, ReplyBody> {
        if let Some(own) = own.filter(|own| own.leader_id.term > piece.vote.0.leader_id.term) {
            return Err(ReplyBody::Snapshot { vote: Own(own) });
        }
        let text = self.add(piece)?;
        // As bytes, like the store: `from_str` would compile a second parser of the state.
        let whole = offload(transport, move || match serde_json::from_slice(text.as_bytes()) {
            Ok(snapshot @ RequestBody::Snapshot { .. }) => Ok(snapshot),
            Ok(_) => Err("the pieces do not form a snapshot".into()),
            Err(error) => Err(format!("the snapshot can't be read: {error}")),
        });
        whole.await.map_err(refused)
    }

    fn add(&self, piece: Piece) -> Result<String, ReplyBody> {
        let size = piece.total.max(piece.offset.saturating_add(piece.text.len()));
        SNAPSHOT_SIZE.check(size).map_err(|limit| refused(format!("the snapshot {limit}")))?;
        let mut incoming = self.0.lock();
        if incoming.0 != piece.digest {
            if piece.offset > 0 {
                return Err(ReplyBody::SnapshotPiece { received: 0 });
            }
            *incoming = (piece.digest, String::new());
        }
        if piece.offset == incoming.1.len() {
            incoming.1.push_str(&piece.text);
        }
        match incoming.1.len() {
            received if received < piece.total => Err(ReplyBody::SnapshotPiece { received }),
            _ => Ok(std::mem::take(&mut *incoming).1),
        }
    }
}

fn refused(reason: String) -> ReplyBody {
    ReplyBody::Refused(Refusal::Stopped(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_may_be_repeated_or_late_and_a_transfer_is_bounded() {
        let outgoing = |digest: &str| Outgoing { digest: digest.into(), text: "€".repeat(200_000) };
        let (snapshot, other) = (outgoing("a"), outgoing("b"));
        let piece = |of: &Outgoing, offset| of.piece(Vote::new(1, 1), offset).unwrap();
        let incoming = Incoming::default();
        let needed = |piece| match incoming.add(piece) {
            Err(ReplyBody::SnapshotPiece { received }) => received,
            other => panic!("{other:?}"),
        };
        let second = needed(piece(&snapshot, 0));
        assert_eq!(needed(piece(&snapshot, 0)), second);
        assert_eq!(needed(piece(&other, second)), 0);
        let third = needed(piece(&snapshot, second));
        assert_eq!(incoming.add(piece(&snapshot, third)).unwrap(), snapshot.text);
        assert_eq!(needed(piece(&snapshot, third)), 0);
        assert!(snapshot.piece(Vote::new(1, 1), 1).is_none());

        let huge = Piece { total: usize::MAX, ..piece(&snapshot, 0) };
        assert!(format!("{:?}", incoming.add(huge)).contains("snapshot-size"));
    }
}
