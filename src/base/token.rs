//! Tokens that the server hands to clients, for tasks, queries and pages. Each names its namespace and is authenticated with the
//! cluster's key, so that a client can neither forge a token nor use it in another namespace.
//!
//! ```text
//!   version 1 │ kind 1 │ namespace id 16 │ MAC 16 = HMAC-SHA256(key, version, kind, namespace id, body) │ body
//! ```
//! The body is a protobuf message that depends on the kind. Never change its field numbers: tokens outlive an upgrade.

use std::borrow::Cow;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use proto::Message;
use sha2::Sha256;
use statemachine::{Reject, op, tables};

const VERSION: u8 = 1;
const MAC_BYTES: usize = 16;
const HEADER_BYTES: usize = 2 + 16 + MAC_BYTES;

/// What a token is for. The MAC covers the kind, so a token of one kind cannot be used as another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum TokenKind {
    WorkflowTask = 1,
    ActivityTask = 2,
    Query = 3,
    HistoryPage = 4,
    ReverseHistoryPage = 5,
    ListPage = 6,
    NamespacePage = 7,
    ActivityState = 8,
    NexusTask = 12,
    NexusCallback = 13,
    OperationState = 14,
}

/// Body of the token of a query or a Nexus task: identifies it, and the node on which it waits for the worker's result.
#[derive(Clone, PartialEq, prost::Message)]
pub struct QueryRef {
    #[prost(uint64, tag = "1")]
    pub asking_node: u64,
    #[prost(uint64, tag = "2")]
    pub id: u64,
}
proto::impl_message!(QueryRef);

/// Body of a page token: the position after which a list continues, in the format of `reads`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ListPage {
    #[prost(bytes = "bytes", tag = "1")]
    pub after: Bytes,
    /// The time of the list's first page.
    #[prost(int64, optional, tag = "2")]
    pub as_of: Option<i64>,
}
proto::impl_message!(ListPage);

/// Reason why a token was refused. Callers turn it into Temporal's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BadToken {
    /// Damaged, forged, of another kind or of another cluster.
    Unreadable,
    /// Valid, but for another namespace.
    OtherNamespace,
}

/// Creates (`seal`) and verifies (`open`) tokens with the cluster's HMAC key. Tokens are not encrypted.
#[derive(Clone)]
pub struct Tokens {
    mac: Hmac<Sha256>,
}

impl Tokens {
    pub fn new(key: &[u8]) -> Self {
        Self { mac: Hmac::new_from_slice(key).expect("HMAC takes keys of any length") }
    }

    pub fn seal<M: Message>(&self, kind: TokenKind, namespace_id: &str, body: &M) -> Bytes {
        let mut token = Vec::with_capacity(HEADER_BYTES + body.encoded_len());
        token.extend_from_slice(&[VERSION, kind as u8]);
        token.extend_from_slice(&namespace_bytes(namespace_id));
        token.extend_from_slice(&[0; MAC_BYTES]);
        body.encode_into(&mut token);
        let mac = self.mac_of(&token).finalize().into_bytes();
        token[18..HEADER_BYTES].copy_from_slice(&mac[..MAC_BYTES]);
        token.into()
    }

    pub fn open<M: Message + Default>(&self, kind: TokenKind, namespace_id: &str, token: &[u8]) -> Result<M, BadToken> {
        let token = binary(token);
        let namespace = self.authenticate(kind, &token)?;
        if namespace != namespace_bytes(namespace_id) {
            return Err(BadToken::OtherNamespace);
        }
        M::decode(&token[HEADER_BYTES..]).map_err(|_| BadToken::Unreadable)
    }

    /// Verifies a task token and returns the task that it names.
    pub fn open_task(&self, kind: TokenKind, namespace_id: &str, token: &[u8]) -> Result<op::TaskRef, Reject> {
        self.open(kind, namespace_id, token).map_err(bad_task_token)
    }

    /// Verifies a token and returns its namespace id, for requests that carry a token but name no namespace.
    pub fn namespace_of(&self, kind: TokenKind, token: &[u8]) -> Result<String, BadToken> {
        self.authenticate(kind, &binary(token)).map(|id| tables::id_text(&id))
    }

    fn authenticate(&self, kind: TokenKind, token: &[u8]) -> Result<[u8; 16], BadToken> {
        if token.len() < HEADER_BYTES || token[0] != VERSION || token[1] != kind as u8 {
            return Err(BadToken::Unreadable);
        }
        self.mac_of(token).verify_truncated_left(&token[18..HEADER_BYTES]).map_err(|_| BadToken::Unreadable)?;
        token[2..18].try_into().map_err(|_| BadToken::Unreadable)
    }

    fn mac_of(&self, token: &[u8]) -> Hmac<Sha256> {
        let mut mac = self.mac.clone();
        mac.update(&token[..18]);
        mac.update(&token[HEADER_BYTES..]);
        mac
    }
}

/// Returns a token as text. Some SDKs print the tokens that happen to be text on Temporal, and fail on others.
pub fn as_text(token: &[u8]) -> Bytes {
    BASE64_URL_SAFE_NO_PAD.encode(token).into()
}

fn binary(token: &[u8]) -> Cow<'_, [u8]> {
    match token.first() {
        Some(&VERSION) => token.into(),
        _ => BASE64_URL_SAFE_NO_PAD.decode(token).unwrap_or_default().into(),
    }
}

/// Returns the body of a token without verifying it, for a token that another cluster has sealed.
pub fn unverified_body(kind: TokenKind, token: &[u8]) -> Option<&[u8]> {
    token.get(HEADER_BYTES..).filter(|_| token.starts_with(&[VERSION, kind as u8]))
}

/// Temporal's error for a bad token of a task or query.
pub fn bad_task_token(why: BadToken) -> Reject {
    Reject::invalid_argument(match why {
        BadToken::Unreadable => "Error deserializing task token.",
        BadToken::OtherNamespace => "Operation requested with a token from a different namespace.",
    })
}

/// Temporal's error for a bad page token.
pub fn bad_page_token(_: BadToken) -> Reject {
    Reject::invalid_argument("Invalid NextPageToken.")
}

/// Returns the namespace id as bytes, or all zeros for a token that belongs to no namespace.
fn namespace_bytes(namespace_id: &str) -> [u8; 16] {
    tables::id_bytes(namespace_id).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: &str = "32049b68-7872-4094-8e63-d0dd59896a83";
    const THERE: &str = "11111111-2222-4333-8444-555555555555";

    fn task() -> op::TaskRef {
        op::TaskRef { namespace_id: HERE.into(), workflow_id: "w".into(), attempt: 3, ..Default::default() }
    }

    #[test]
    fn a_token_round_trips() {
        let tokens = Tokens::new(b"key");
        let token = tokens.seal(TokenKind::WorkflowTask, HERE, &task());
        assert_eq!(tokens.open(TokenKind::WorkflowTask, HERE, &token), Ok(task()));
        assert_eq!(tokens.namespace_of(TokenKind::WorkflowTask, &token), Ok(HERE.to_owned()));
    }

    #[test]
    fn no_bit_of_a_token_can_be_changed() {
        let tokens = Tokens::new(b"key");
        let token = tokens.seal(TokenKind::ActivityTask, HERE, &task());
        for bit in 0..token.len() * 8 {
            let mut bad = token.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            let opened = tokens.open::<op::TaskRef>(TokenKind::ActivityTask, HERE, &bad);
            assert_eq!(opened, Err(BadToken::Unreadable), "bit {bit}");
        }
        for length in 0..token.len() {
            let opened = tokens.open::<op::TaskRef>(TokenKind::ActivityTask, HERE, &token[..length]);
            assert_eq!(opened, Err(BadToken::Unreadable), "length {length}");
        }
    }

    #[test]
    fn a_token_is_good_in_its_namespace_its_kind_and_its_cluster_only() {
        let tokens = Tokens::new(b"key");
        let token = tokens.seal(TokenKind::WorkflowTask, HERE, &task());
        let opened = tokens.open::<op::TaskRef>(TokenKind::WorkflowTask, THERE, &token);
        assert_eq!(opened, Err(BadToken::OtherNamespace));
        let opened = tokens.open::<op::TaskRef>(TokenKind::ActivityTask, HERE, &token);
        assert_eq!(opened, Err(BadToken::Unreadable));
        let opened = Tokens::new(b"other").open::<op::TaskRef>(TokenKind::WorkflowTask, HERE, &token);
        assert_eq!(opened, Err(BadToken::Unreadable));
    }

    #[test]
    fn bad_task_tokens_get_temporals_error_messages() {
        assert_eq!(bad_task_token(BadToken::Unreadable).message(), "Error deserializing task token.");
        let other = bad_task_token(BadToken::OtherNamespace);
        assert_eq!(other.message(), "Operation requested with a token from a different namespace.");
    }
}
