//! The latest patches and updates of a schedule on Temporal, from the history of its scheduler.
//!
//! Of the patches that reach a scheduler before its next workflow task, it handles only the last one, and likewise of the updates.
//! So a migration's request can make Temporal drop a user's, and the other way round.

use everstep_base::client::MIGRATION_CLIENT;
use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::schedule::v1::{SchedulePatch, ScheduleState};
use proto::temporal::api::workflowservice::v1::GetWorkflowExecutionHistoryReverseRequest;
use proto::temporal::server::api::adminservice::v1::FullUpdateRequest;

use super::{scheduler, Pause, Span, LAG_MAX};
use crate::server::{Failed, Server};
use crate::time_of;

const PAGE: i32 = 100;

pub struct Request {
    pub time: i64,
    pub identity: String,
    /// Empty for an update.
    pub patch: SchedulePatch,
    is_update: bool,
    /// The state that it sets.
    state: Option<ScheduleState>,
    /// The requests of one workflow task have the same number.
    task: usize,
}

impl Request {
    fn is_own(&self) -> bool {
        self.identity == MIGRATION_CLIENT
    }
}

/// Newest first.
#[derive(Default)]
pub struct Requests(Vec<Request>);

impl Requests {
    /// Reads back to `since` at least, within the scheduler's latest run. Returns `None` if that cannot be read.
    pub async fn read(server: &Server, id: &str, since: i64) -> Result<Option<Self>, Failed> {
        if server.is_everstep() {
            return Ok(None);
        }
        let mut read = GetWorkflowExecutionHistoryReverseRequest {
            namespace: server.namespace.clone(),
            execution: Some(scheduler::run_of(id, String::new())),
            maximum_page_size: PAGE,
            ..Default::default()
        };
        let (mut all, mut task) = (Vec::new(), 0);
        loop {
            let page = match server.call(read.clone()).await {
                Err(failed) if failed.is_missing() || failed.is_about_item() => return Ok(None),
                page => page?,
            };
            let events = page.history.unwrap_or_default().events;
            for event in &events {
                task += usize::from(event.event_type() == EventType::WorkflowTaskStarted);
                let Some((time, signal, patch)) = scheduler::request(event) else { continue };
                let update = scheduler::decode::<FullUpdateRequest>(signal.input.as_ref());
                let (identity, is_update) = (signal.identity.clone(), update.is_some());
                let state = match update {
                    Some(update) => Some(update.schedule.and_then(|schedule| schedule.state).unwrap_or_default()),
                    None if signal.signal_name != "patch" => continue,
                    None if !patch.unpause.is_empty() => Some(ScheduleState::default()),
                    None if patch.pause.is_empty() => None,
                    None => Some(ScheduleState { paused: true, notes: patch.pause.clone(), ..Default::default() }),
                };
                all.push(Request { time, identity, patch, is_update, state, task });
            }
            let is_enough = events.last().is_none_or(|oldest| time_of(oldest.event_time) < since - LAG_MAX);
            if is_enough || page.next_page_token.is_empty() {
                return Ok(Some(Self(all)));
            }
            read.next_page_token = page.next_page_token;
        }
    }

    fn patches(&self) -> impl Iterator<Item = &Request> {
        self.0.iter().filter(|request| !request.is_update)
    }

    /// Returns the note of the pause that a user has asked for last, if a migration's request has followed it.
    pub fn overwritten_pause(&self) -> Option<&str> {
        let mut states = self.0.iter().filter_map(|request| {
            let state = request.state.as_ref()?;
            // A user's update may pass a migration's pause on.
            Some((request.is_own() || state.paused && Pause::parse(&state.notes).is_some(), state))
        });
        states.next().filter(|(is_own, _)| *is_own)?;
        states.find(|(is_own, _)| !is_own).filter(|(_, state)| state.paused).map(|(_, state)| state.notes.as_str())
    }

    /// Returns since when only the migration has set the schedule's state.
    pub fn own_since(&self) -> Option<i64> {
        let states = self.0.iter().filter(|request| request.state.is_some());
        states.take_while(|request| request.is_own()).last().map(|request| request.time)
    }

    /// Returns the user's patch that Temporal has dropped for the migration's latest.
    pub fn dropped_patch(&self) -> Option<&Request> {
        self.dropped(false)
    }

    pub fn has_dropped_update(&self) -> bool {
        self.dropped(true).is_some()
    }

    fn dropped(&self, is_update: bool) -> Option<&Request> {
        let of_kind = self.0.iter().filter(|request| request.is_update == is_update);
        let mut earlier = of_kind.skip_while(|request| !request.is_own());
        let task = earlier.next()?.task;
        earlier.next().filter(|request| request.task == task && !request.is_own())
    }

    pub fn has_backfilled(&self, (after, until): Span) -> bool {
        let mut all = self.patches().flat_map(|request| &request.patch.backfill_request);
        all.any(|backfill| time_of(backfill.start_time) < until && time_of(backfill.end_time) > after)
    }

    pub fn last_own_patch(&self) -> Option<&Request> {
        self.patches().find(|request| request.is_own())
    }

    /// Returns whether a user's patch has followed the migration's latest.
    pub fn has_later_patch(&self) -> bool {
        self.last_own_patch().is_some() && self.patches().next().is_some_and(|last| !last.is_own())
    }
}
