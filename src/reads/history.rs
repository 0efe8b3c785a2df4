//! Pages of a run's history, forwards, backwards, and for workers.
//!
//! A page consists of whole batches, up to a number and a size. The events of a transient workflow task are not stored; they are
//! generated and added after the last stored event.

use proto::Message;
use proto::temporal::api::common::v1::DataBlob;
use proto::temporal::api::enums::v1::{EncodingType, WorkflowExecutionStatus as Status};
use proto::temporal::api::history::v1::{History, HistoryEvent};
use statemachine::reject::Decided;
use statemachine::tables::{self, RunKey, batch_at_or_before, read_batches_up_to};
use statemachine::workflow::task;
use statemachine::{Fault, Kv, Reject, state};

use super::describe::resolve;
pub use super::requests::{HistoryRequest as Request, HistoryToken as Token};
use super::successor::as_continued;

/// Marker names of local activities: in the SDKs built on Temporal's Rust SDK Core, and in the Go and Java SDKs.
pub const LOCAL_ACTIVITY: [&str; 2] = ["core_local_activity", "LocalActivity"];
/// Maximum and default number of batches in a page (Temporal: frontend.historyMaxPageSize).
pub const PAGE_BATCHES_MAX: usize = 256;
/// A page ends with the batch that reaches this size. Clients accept responses of up to 4 MB.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// Request extension with which the web UI starts a history read at this event id instead of the first event.
#[derive(Debug, Clone, Copy)]
pub struct FromEvent(pub i64);

/// Result of a history read.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    Page {
        history: History,
        /// Encoded batches, if requested instead of the history.
        raw: Vec<DataBlob>,
        next: Option<Token>,
    },
    /// Nothing new on an open run. Read again with the token once the run has changed; after a timeout, return an empty history
    /// with the token.
    Wait { run: RunKey, run_id: String, next_event_id: i64, token: Token },
}

/// Estimates a page's size before it is read.
pub fn page_bytes(kv: &dyn Kv, namespace_id: &str, request: &Request, payload_bytes: usize) -> Decided<usize> {
    let (_, run) = find(kv, namespace_id, request)?;
    // The last batch of a page may be as large as the rest, or as the largest payload.
    Ok(usize::try_from(run.history_size)
        .unwrap_or_default()
        .min(payload_bytes.max(PAGE_BYTES_MAX).saturating_add(PAGE_BYTES_MAX)))
}

/// Reads the next page of a history, oldest event first.
pub fn read(kv: &dyn Kv, namespace_id: &str, request: &Request) -> Decided<Step> {
    let (key, run) = find(kv, namespace_id, request)?;
    read_of(kv, key, &run, request)
}

/// Like [`read`], for the run that [`find`] has returned.
pub(crate) fn read_of(kv: &dyn Kv, key: RunKey, run: &state::Run, request: &Request) -> Decided<Step> {
    let open = run.close_time == 0;
    let token = |event_id| Token { run_id: run.run_id.clone(), event_id };
    let wait = |event_id| Step::Wait {
        run: key,
        run_id: run.run_id.clone(),
        next_event_id: run.next_event_id,
        token: token(event_id),
    };
    if request.close_event_only {
        let (mut history, mut raw) = (History::default(), Vec::new());
        match (run.status(), request.wait) {
            (Status::Running | Status::Paused, true) => return Ok(wait(run.next_event_id)),
            (Status::Running, false) => {}
            // The last event of a paused run does not close it, but the CLI cannot describe the run without an event.
            _ if request.raw => raw.push(last_batch(kv, key, run)?),
            _ => {
                let event = tables::event(kv, key, run.next_event_id - 1)?;
                history.events.push(if request.follows_next_run { event } else { as_continued(event) });
            }
        }
        return Ok(Step::Page { history, raw, next: None });
    }
    let first = request.token.as_ref().map_or(1, |token| token.event_id.max(1));
    if first >= run.next_event_id && open && request.wait {
        return Ok(wait(first));
    }
    let mut page = page(kv, key, run, first, request.page_size)?;
    let is_last = page.next_event_id >= run.next_event_id;
    let goes_on = open && request.wait;
    let transient = if is_last && !goes_on && request.transient { transient_events(run) } else { Vec::new() };
    let next = (!is_last || goes_on).then(|| token(page.next_event_id));
    if request.raw {
        if !transient.is_empty() {
            page.batches.push(History::from(transient).encode_to_vec());
        }
        let raw = page.batches.into_iter().map(blob).collect();
        return Ok(Step::Page { history: History::default(), raw, next });
    }
    let history = History { events: transient, ..page.into_history() };
    Ok(Step::Page { history, raw: Vec::new(), next })
}

/// Reads the next page of a history, newest event first.
pub fn read_reverse(kv: &dyn Kv, namespace_id: &str, request: &Request) -> Decided<(History, Option<Token>)> {
    let (key, run) = find(kv, namespace_id, request)?;
    let mut end = request.token.as_ref().map_or(run.next_event_id, |token| token.event_id.min(run.next_event_id));
    let batches_max = page_batches(request.page_size);
    let (mut events, mut batches, mut bytes) = (Vec::new(), 0, 0);
    while end > 1 && batches < batches_max && bytes < PAGE_BYTES_MAX {
        let batch = batch_at_or_before(kv, key, end - 1)?.ok_or_else(|| Fault::corrupt("history", "it has a gap"))?;
        let in_page = batch.events()?.into_iter().filter(|event| event.event_id < end);
        events.extend(in_page.collect::<Vec<_>>().into_iter().rev());
        end = batch.first_event_id;
        batches += 1;
        bytes += batch.bytes.len();
    }
    let next = (end > 1).then(|| Token { run_id: run.run_id.clone(), event_id: end });
    Ok((events.into(), next))
}

/// Reads the history sent with a workflow task, from an event on: the first page, with the events of a transient task if there
/// are no more pages.
pub fn task_history(
    kv: &dyn Kv,
    key: RunKey,
    run: &state::Run,
    first_event_id: i64,
) -> Decided<(History, Option<Token>)> {
    let (mut history, next) = query_history(kv, key, run, first_event_id)?;
    if next.is_none() {
        history.events.extend(transient_events(run));
    }
    Ok((history, next))
}

/// Reads the history sent with a query: the first page of the stored events.
pub fn query_history(
    kv: &dyn Kv,
    key: RunKey,
    run: &state::Run,
    first_event_id: i64,
) -> Decided<(History, Option<Token>)> {
    let page = page(kv, key, run, first_event_id, 0)?;
    let more = page.next_event_id < run.next_event_id;
    let next = more.then(|| Token { run_id: run.run_id.clone(), event_id: page.next_event_id });
    Ok((page.into_history(), next))
}

/// Generates the unwritten events of the run's workflow task. Returns none if an event written since then has taken their id.
pub fn transient_events(run: &state::Run) -> Vec<HistoryEvent> {
    let events = run.task.as_ref().map(|task| task::unwritten_events(run, task));
    events.filter(|events| events.first().is_some_and(|first| first.event_id == run.next_event_id)).unwrap_or_default()
}

/// Finds the run that a request or its token names.
pub(crate) fn find(kv: &dyn Kv, namespace_id: &str, request: &Request) -> Decided<(RunKey, Box<state::Run>)> {
    let run_id = match &request.token {
        Some(token) if !request.run_id.is_empty() && request.run_id != token.run_id => {
            let why = "RunId in the request does not match the NextPageToken.";
            return Err(Reject::invalid_argument(why).into());
        }
        Some(token) => &token.run_id,
        None => &request.run_id,
    };
    resolve(kv, namespace_id, &request.workflow_id, run_id)
}

fn page_batches(page_size: i32) -> usize {
    usize::try_from(page_size).ok().filter(|size| (1..=PAGE_BATCHES_MAX).contains(size)).unwrap_or(PAGE_BATCHES_MAX)
}

struct Page {
    /// Batches, each an encoded `History`.
    batches: Vec<Vec<u8>>,
    /// Id of the first event after the page.
    next_event_id: i64,
}

impl Page {
    fn into_history(self) -> History {
        let mut history = History::default();
        self.batches.into_iter().for_each(|batch| history.append(batch));
        history
    }
}

/// Wraps an encoded batch in Temporal's message.
fn blob(batch: Vec<u8>) -> DataBlob {
    DataBlob { encoding_type: EncodingType::Proto3 as i32, data: batch.into() }
}

/// Reads a page of stored events from `first` on, still encoded.
fn page(kv: &dyn Kv, key: RunKey, run: &state::Run, first: i64, page_size: i32) -> Result<Page, Fault> {
    let mut page = Page { batches: Vec::new(), next_event_id: first };
    let mut batches_left = page_batches(page_size);
    let mut bytes = 0;
    // `first` may lie within a batch: the history of a sticky task starts after the events that its worker has.
    let before = if first > 1 { batch_at_or_before(kv, key, first)? } else { None };
    if let Some(batch) = before {
        bytes += batch.bytes.len();
        page.next_event_id = batch.end_event_id()?;
        if batch.first_event_id == first {
            page.batches.push(batch.bytes);
            batches_left -= 1;
        } else {
            let events: Vec<_> = batch.events()?.into_iter().filter(|event| event.event_id >= first).collect();
            page.batches.push(History::from(events).encode_to_vec());
        }
    }
    while page.next_event_id < run.next_event_id && batches_left > 0 && bytes < PAGE_BYTES_MAX {
        let from = page.next_event_id;
        let batches = read_batches_up_to(kv, key, from, run.next_event_id, batches_left, PAGE_BYTES_MAX - bytes)?;
        if batches.is_empty() {
            return Err(Fault::corrupt("history", format!("no event {from}")));
        }
        for batch in batches {
            if batch.first_event_id != page.next_event_id {
                return Err(Fault::corrupt("history", format!("no event {}", page.next_event_id)));
            }
            bytes += batch.bytes.len();
            page.next_event_id = batch.end_event_id()?;
            page.batches.push(batch.bytes);
            batches_left -= 1;
        }
    }
    Ok(page)
}

/// Returns the whole batch with the last event, as Temporal does.
fn last_batch(kv: &dyn Kv, key: RunKey, run: &state::Run) -> Result<DataBlob, Fault> {
    let batch = batch_at_or_before(kv, key, run.next_event_id - 1)?;
    let batch = batch.ok_or_else(|| Fault::corrupt("history", "a run has no events"))?;
    Ok(blob(batch.bytes))
}

#[cfg(test)]
#[path = "history_test.rs"]
mod tests;
