//! The types with which all Raft groups use openraft.
//!
//! Commands and replies are opaque bytes, so that the meta group and all shards share one set of types, one log store
//! and one network. No type here derives serde: [`crate::codec`] has the encodings for the disk and the network.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use openraft::OptionalSend;
use openraft::raft::responder::Responder;
use openraft::type_config::alias;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// A command of a group's state machine.
#[derive(Clone, PartialEq, Eq)]
pub struct Command(pub Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes", self.0.len())
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The reply of the state machine to a command. Empty for entries without a command.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Reply {
    /// The reply.
    pub bytes: Bytes,
    /// How long this replica took to apply the command.
    pub apply_time: Duration,
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "reply of {} bytes", self.bytes.len())
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The location of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Peer {
    /// The node's id.
    pub node: u64,
    /// `host:port` of the node's peer listener.
    pub address: String,
}

/// Receives the outcome of a proposal from openraft. Holds the proposal's share of the budget until then.
#[derive(Debug)]
pub struct ProposalResponder<T> {
    reply: oneshot::Sender<T>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl<T> ProposalResponder<T> {
    /// Creates a responder and the receiver of its outcome.
    pub fn new(permit: Option<OwnedSemaphorePermit>) -> (Self, oneshot::Receiver<T>) {
        let (reply, outcome) = oneshot::channel();
        (Self { reply, _permit: permit }, outcome)
    }
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for ProposalResponder<T> {
    fn on_complete(self, result: T) {
        // The proposer may have timed out.
        let _ = self.reply.send(result);
    }
}

/// The type configuration of every Raft group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Command;
    type R = Reply;
    type NodeId = u64;
    type Node = Peer;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::impls::ChangeMembers<u64, Peer>;
    type Payload = openraft::EntryPayload<Command, Membership>;
    type Entry = openraft::Entry<Self::LeaderId, Self::Payload>;
    type AsyncRuntime = openraft::impls::TokioRuntime;
    type Responder<T>
        = ProposalResponder<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// (term, leader, index) of an entry.
pub type LogId = alias::LogIdOf<TypeConfig>;
/// (term, replica, whether a majority granted it).
pub type Vote = alias::VoteOf<TypeConfig>;
/// An entry of the Raft log.
pub type Entry = alias::EntryOf<TypeConfig>;
/// The content of an entry.
pub type Payload = alias::PayloadOf<TypeConfig>;
/// Voters and learners.
pub type Membership = openraft::Membership<u64, Peer>;
/// A membership and the entry that wrote it.
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
/// The metadata of a snapshot.
pub type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
