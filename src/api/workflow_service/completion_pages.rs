//! Puts together a workflow task's completion whose commands come in pages (Temporal: respondworkflowtaskcompleted).

use bytes::Bytes;
use proto::Message;
use proto::temporal::api::command::v1::Command;
use proto::temporal::api::errordetails::v1::WorkflowTaskCompletionBufferLostFailure;
use proto::temporal::api::workflowservice::v1::RespondWorkflowTaskCompletedRequest as Request;
use statemachine::{Reject, Rule};
use tonic::Code;

use crate::Frontend;
use crate::errors::ApiError;
use crate::memory::{Reservation, reserve_decoded};

const PAGES_MAX: i32 = 1024;
const METHOD: &str = "RespondWorkflowTaskCompleted";

fn check(frontend: &Frontend, number: i32) -> Result<(), ApiError> {
    frontend.require("workflow task completions in pages", Rule::LargeCompletions)?;
    let why = match number {
        ..0 => "page number must be non-negative".into(),
        0..PAGES_MAX => return Ok(()),
        PAGES_MAX.. => format!("supports at most {PAGES_MAX} pages"),
    };
    Err(Reject::invalid_argument(format!("workflow task completion pagination {why}")).into())
}

/// Makes the worker send all pages again.
fn lost(why: &str) -> ApiError {
    let text = format!("workflow task completion buffer {why}");
    Reject::with_detail(Code::Aborted as i32, text, &WorkflowTaskCompletionBufferLostFailure {}).into()
}

pub(super) fn keep(frontend: &Frontend, token: &[u8], number: i32, commands: Vec<Command>) -> Result<(), ApiError> {
    check(frontend, number)?;
    if commands.is_empty() {
        return Err(Reject::invalid_argument("intermediate workflow task page must carry at least one command").into());
    }
    let page = Request { commands, ..Default::default() }.encode_to_vec().into();
    let bytes_max = (frontend.memory.bytes / 16).max(frontend.live.message_limits().completion_bytes / 4 * 5);
    match frontend.matching.keep_page(token, number, page, bytes_max) {
        true => Ok(()),
        false => Err(lost(&format!("memory limit reached while buffering page {number}"))),
    }
}

/// Puts the commands of the earlier pages in front of the last page's. Returns the memory for them, or `None` if they are
/// too large.
pub(super) async fn join(
    frontend: &Frontend,
    token: Bytes,
    last: &mut Request,
) -> Result<Option<[Option<Reservation>; 2]>, ApiError> {
    let (count, mut joined) = (std::mem::take(&mut last.page_number), Vec::new());
    check(frontend, count)?;
    let bytes_max = frontend.live.message_limits().completion_bytes;
    let reserved = frontend.memory.reserve_joined(bytes_max).await?;
    for number in 0..count {
        let page = frontend.matching.take_page(token.clone(), number).await;
        joined.extend_from_slice(&page.ok_or_else(|| lost(&format!("missing page {number} of {count}")))?);
        if joined.len() > bytes_max {
            return Ok(None);
        }
    }
    let decoded = match reserve_decoded(frontend, METHOD, &joined) {
        Err(ApiError::Reject(_)) => return Ok(None),
        reserved => reserved?,
    };
    let earlier =
        Request::decode(Bytes::from(joined)).map_err(|_| ApiError::Internal("a kept page cannot be decoded"))?;
    last.commands.splice(..0, earlier.commands);
    Ok((last.encoded_len() <= bytes_max.saturating_add(frontend.live.message_limits().request_bytes))
        .then_some([Some(reserved), decoded]))
}
