//! Completes asynchronous operations, for callbacks from this cluster and for those that arrive over HTTP.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use everstep_base::nexus::failure::handler_error;
use everstep_base::token::{TokenKind, Tokens};
use everstep_cluster::{Router, Target};
use proto::everstep::nexus::v1::op::Kind;
use proto::everstep::nexus::v1::{CallbackToken, Complete, Op as NexusOp};
use proto::temporal::api::failure::v1::Failure;
use statemachine::nexus::operation::TOKEN_BYTES_MAX;
use statemachine::op::{Op, answer, op};
use statemachine::reject::code;
use statemachine::{Rule, budget};
use tokio::time::Instant;

fn tokens(router: &Router) -> Result<Tokens, Failure> {
    let cluster = router.directory.cluster().ok_or_else(|| handler_error("UNAVAILABLE", "this node is starting"))?;
    Ok(Tokens::new(&cluster.token_key))
}

pub(super) fn seal_token(router: &Router, token: &CallbackToken) -> Result<String, Failure> {
    Ok(URL_SAFE_NO_PAD.encode(tokens(router)?.seal(TokenKind::NexusCallback, "", token)))
}

pub fn open_token(router: &Router, text: &str) -> Result<CallbackToken, Failure> {
    let (tokens, sealed) = (tokens(router)?, URL_SAFE_NO_PAD.decode(text).unwrap_or_default());
    tokens
        .open(TokenKind::NexusCallback, "", &sealed)
        .map_err(|_| handler_error("BAD_REQUEST", "invalid callback token"))
}

/// Commits a completion, at a time of the caller's shard that is not before `not_before`. Returns that time.
pub async fn propose(router: &Router, complete: Complete, not_before: i64, deadline: Instant) -> Result<i64, Failure> {
    let unavailable = |why: &str| handler_error("UNAVAILABLE", why);
    if complete.operation_token.len() > TOKEN_BYTES_MAX {
        return Err(handler_error("BAD_REQUEST", "operation token length exceeds allowed limit"));
    }
    router.directory.require("Nexus operations", Rule::Nexus).map_err(|why| unavailable(&why))?;
    let of = complete.operation.clone().unwrap_or_default();
    let target = Target::Workflow { namespace_id: &of.namespace_id, workflow_id: &of.workflow_id };
    let caught_up = router.catch_up_with(target, not_before, deadline).await;
    caught_up.map_err(|error| unavailable(&error.to_string()))?;
    let op = Op { kind: Some(op::Kind::Nexus(NexusOp { kind: Some(Kind::Complete(complete)) })) };
    let committed = router.propose(target, op, deadline).await.map_err(|error| unavailable(&error.to_string()))?;
    match committed.answer.kind {
        Some(answer::Kind::Reject(reject)) if reject.code == code::NOT_FOUND => {
            Err(handler_error("NOT_FOUND", &reject.message))
        }
        Some(answer::Kind::Reject(reject)) if budget::is_too_heavy(&reject.clone().into()) => {
            Err(handler_error("BAD_REQUEST", &format!("the outcome cannot be stored: {}", reject.message)))
        }
        // A quarantined caller takes the outcome after its release.
        Some(answer::Kind::Reject(reject)) => Err(unavailable(&reject.message)),
        _ => Ok(committed.time),
    }
}
