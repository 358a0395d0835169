//! The type parameters for openraft. Only [`Types`] depends on the runtime.

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use model::{Applied, Proposal, Rejection, State};
use openraft::vote::RaftLeaderId;
use openraft::{AsyncRuntime, OptionalSend, RaftTypeConfig};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use crate::log::NodeInfo;
use crate::signing::{Envelope, Signer};

/// Textbook leader ids: at most one leader in a term (protocol, section 2).
pub(crate) type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;
type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;
pub(crate) type Vote = openraft::impls::Vote<LeaderId>;
pub(crate) type LogId = openraft::LogId<CommittedLeaderId>;
pub(crate) type Payload = openraft::EntryPayload<Request, u64, NodeInfo>;
pub(crate) type Entry = openraft::Entry<CommittedLeaderId, Payload>;
pub(crate) type Membership = openraft::Membership<u64, NodeInfo>;
pub(crate) type StoredMembership = openraft::StoredMembership<CommittedLeaderId, u64, NodeInfo>;
pub(crate) type SnapshotMeta = openraft::storage::SnapshotMeta<CommittedLeaderId, u64, NodeInfo>;

/// The payload of a log entry: a proposal, kept as the JSON that its proposer wrote. That JSON is stored and forwarded
/// verbatim, so a member never drops unknown fields and can replicate entries that it cannot apply.
#[derive(Clone, Debug)]
pub(crate) struct Request(Arc<(Box<RawValue>, Result<Proposal, String>)>);

impl Request {
    /// Encodes a proposal. The proposer applies what is parsed from the JSON, as every other member does.
    pub(crate) fn new(proposal: &Proposal) -> Result<Self, String> {
        let request = Self::parse(proposal.to_json().map_err(|error| error.to_string())?);
        request.proposal().map_err(str::to_owned)?;
        Ok(request)
    }

    fn parse(json: Box<RawValue>) -> Self {
        let proposal = Envelope::parse(json.get()).map_or(&*json, |signed| signed.proposal);
        let proposal = Proposal::from_json(proposal.get().as_bytes()).map_err(|error| error.to_string());
        Self(Arc::new((json, proposal)))
    }

    /// Returns the proposal as it is stored and sent.
    pub(crate) fn json(&self) -> &str {
        self.0.0.get()
    }

    /// Signs the proposal for a position after all earlier entries.
    /// Returns `None` if a signature is required and this member lacks the key.
    pub(crate) fn signed(self, signer: Option<&dyn Signer>, state: &State, position: (u64, u64)) -> Option<Self> {
        // Sign even before signatures are required, since that may begin while this entry is in flight.
        match signer.and_then(|signer| Envelope::sign(signer, state, position, &self.0.0)) {
            Some(signed) => Some(Self(Arc::new((serde_json::value::to_raw_value(&signed).ok()?, self.0.1.clone())))),
            None => (!state.is_authenticated()).then_some(self),
        }
    }

    /// Returns the proposal, or why this build cannot parse it.
    pub(crate) fn proposal(&self) -> Result<&Proposal, &str> {
        self.0.1.as_ref().map_err(String::as_str)
    }
}

impl Serialize for Request {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.0.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Request {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Box::deserialize(from).map(Self::parse)
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.proposal() {
            Ok(it) => write!(f, "{} command(s) of incarnation {}", it.commands.len(), it.incarnation.n),
            Err(_) => f.write_str("a proposal of a newer version"),
        }
    }
}

/// The result of applying a proposal; `None` if this member has stopped applying entries.
#[derive(Clone, Debug)]
pub(crate) struct Response(pub(crate) Option<Result<Vec<Applied>, Rejection>>);

/// openraft's type configuration, on runtime `Rt`.
pub(crate) struct Types<Rt>(PhantomData<fn() -> Rt>);

impl<Rt: AsyncRuntime> RaftTypeConfig for Types<Rt> {
    type D = Request;
    type R = Response;
    type NodeId = u64;
    type Node = NodeInfo;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = Rt;
    type Responder<T>
        = openraft::impls::ProgressResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

// Implemented by hand, because a derive would require the same traits of `Rt`.
impl<Rt> Clone for Types<Rt> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<Rt> Copy for Types<Rt> {}
impl<Rt> Default for Types<Rt> {
    fn default() -> Self {
        Self(PhantomData)
    }
}
impl<Rt> fmt::Debug for Types<Rt> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Types")
    }
}
impl<Rt> PartialEq for Types<Rt> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
impl<Rt> Eq for Types<Rt> {}
impl<Rt> PartialOrd for Types<Rt> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl<Rt> Ord for Types<Rt> {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

/// Whether an entry may change the configuration or the membership, rather than only jobs.
pub(crate) fn changes_configuration(entry: &Entry) -> bool {
    !matches!(&entry.payload, Payload::Normal(request) if request.proposal().is_ok_and(Proposal::affects_only_jobs))
}

/// Returns an entry's approximate size in bytes.
pub(crate) fn size(entry: &Entry) -> usize {
    match &entry.payload {
        Payload::Normal(request) => request.json().len(),
        Payload::Blank | Payload::Membership(_) => 0,
    }
}
