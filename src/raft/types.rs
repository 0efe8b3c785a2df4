//! Type parameters of openraft. None of these types is stored or sent in openraft's own encoding; see `codec`.

use std::fmt;

use bytes::Bytes;
use openraft::errors::ClientWriteError;
use openraft::impls::{BoxedErrorSource, EmptyNode, InlineBatch, ProgressResponder, leader_id_adv};
use openraft::raft::ClientWriteResponse;
use openraft::{ChangeMembers, EntryPayload, OptionalSend, RaftTypeConfig, alias};
use statemachine::{Format, Rule, op};

/// An encoded `op::Proposal`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    pub proposal: Bytes,
    /// True for format 2 and later. A node that only knows format 1 must not accept such a proposal.
    pub has_format: bool,
}

impl Command {
    pub fn new(proposal: Bytes, format: Format) -> Self {
        Self { proposal, has_format: format.has(Rule::FormatIsStored) }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.proposal.len())
    }
}

/// Answer of an applied entry; `None` for entries that are not proposals.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Response(pub Option<op::Answer>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Command;
    type R = Response;
    type NodeId = u64;
    type Node = EmptyNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = RaftMembership;
    type MembershipEdit = ChangeMembers<u64, EmptyNode>;
    type Payload = RaftPayload;
    type Entry = openraft::impls::Entry<Self::LeaderId, Self::Payload>;
    type AsyncRuntime = openraft_rt_tokio::TokioRuntime;
    type Responder<T>
        = ProgressResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

pub type LeaderId = leader_id_adv::LeaderId<u64, u64>;
/// Result of a proposal that openraft has answered.
pub type Written = Result<ClientWriteResponse<TypeConfig>, ClientWriteError<TypeConfig>>;
pub type RaftLogId = alias::LogIdOf<TypeConfig>;
pub type RaftVote = alias::VoteOf<TypeConfig>;
pub type RaftEntry = alias::EntryOf<TypeConfig>;
pub type RaftPayload = EntryPayload<Command, RaftMembership>;
pub type RaftMembership = openraft::Membership<u64, EmptyNode>;
pub type RaftStoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub type RaftHandle = openraft::Raft<TypeConfig, super::machine::Machine>;
