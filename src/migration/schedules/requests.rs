//! The latest patches and updates of a schedule on Temporal, from the history of its scheduler.
//!
//! Of the patches that reach a scheduler before its next workflow task, it handles only the last one, and likewise of the updates.
//! So a migration's request can make Temporal drop a user's, and the other way round.

use std::fmt;

use everstep_base::client::MIGRATION_CLIENT;
use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::schedule::v1::{Schedule as Definition, SchedulePatch, ScheduleState};
use proto::temporal::api::workflowservice::v1::GetWorkflowExecutionHistoryReverseRequest;
use proto::temporal::server::api::adminservice::v1::{FullUpdateRequest, StartScheduleArgs};
use statemachine::text::truncate;
use statemachine::time::SECOND;

use super::note::Steps;
use super::{LAG_MAX, Span, Timing, scheduler};
use crate::server::{Failed, Server};
use crate::{now, rfc3339, time_of};

const PAGE: i32 = 250;
/// How long before a command's request a user's can arrive without the command seeing it.
const CROSSING_MAX: i64 = 30 * SECOND;
/// Leaves room below the 255 bytes that Temporal often allows.
const IDENTITY_BYTES_MAX: usize = 200;
/// Ends the identity of a user's request that a migration has repeated.
pub const REPEATED: &str = " (repeated by everstep)";

#[derive(Default)]
pub struct Request {
    pub time: i64,
    /// When the workflow task that has handled it began.
    pub handled: Option<i64>,
    pub identity: String,
    /// Empty for an update.
    pub patch: SchedulePatch,
    pub is_update: bool,
    /// The state that it sets.
    pub state: Option<ScheduleState>,
    /// That of an update, or of the schedule that an export has created.
    pub timing: Option<Timing>,
    /// Whether it is a patch that Temporal has dropped for a later one, or a migration's update whose conflict token was stale.
    pub is_dropped: bool,
    /// A workflow task has failed after it. That has changed no state, but may have started the request's workflows.
    pub may_have_run: bool,
    /// Any later workflow task or start of a workflow has failed.
    pub precedes_failure: bool,
    /// The requests of one workflow task have the same number.
    task: usize,
}

impl Request {
    fn of(event: &HistoryEvent, task: usize, handled: Option<i64>) -> Option<Self> {
        let state_of = |schedule: Option<Definition>| Some(schedule.and_then(|it| it.state).unwrap_or_default());
        let common = Self { time: time_of(event.event_time), handled, task, ..Default::default() };
        if let Some(Attributes::WorkflowExecutionStartedEventAttributes(start)) = &event.attributes {
            // An export creates its schedules as paused by the migration, and a user may create one anew as paused.
            let created = scheduler::decode::<StartScheduleArgs>(start.input.as_ref());
            let definition = created.filter(|_| start.continued_execution_run_id.is_empty())?.schedule;
            let (timing, state) = (definition.as_ref().map(Timing::of), state_of(definition));
            let identity = start.identity.clone();
            // No other request can displace the creation, so it has a task of its own.
            return Some(Self { identity, is_update: true, state, timing, task: task + 1, ..common });
        }
        let (_, signal, patch) = scheduler::request(event)?;
        let update = scheduler::decode::<FullUpdateRequest>(signal.input.as_ref());
        let (identity, is_update) = (signal.identity.clone(), update.is_some());
        let timing = update.as_ref().and_then(|update| update.schedule.as_ref()).map(Timing::of);
        let set = |paused, notes: &str| Some(ScheduleState { paused, notes: notes.into(), ..Default::default() });
        let state = match update {
            Some(update) => state_of(update.schedule),
            None if signal.signal_name != "patch" => return None,
            None if !patch.unpause.is_empty() => set(false, &patch.unpause),
            None if patch.pause.is_empty() => None,
            None => set(true, &patch.pause),
        };
        Some(Self { identity, patch, is_update, state, timing, ..common })
    }

    pub fn is_own(&self) -> bool {
        self.identity == MIGRATION_CLIENT
    }

    /// Returns whether it is a patch of the migration that Temporal has not dropped.
    pub fn is_own_patch(&self) -> bool {
        self.is_own() && !self.is_update && !self.is_dropped
    }

    /// Returns whether it begins a migration's pause.
    pub fn is_own_pause(&self) -> bool {
        let steps = self.steps();
        self.is_own()
            && steps.pause.is_some()
            && steps.counted_until.is_none()
            && self.patch.backfill_request.is_empty()
    }

    /// Returns the identity with which a migration repeats it.
    pub fn repeated_identity(&self) -> String {
        format!("{}{REPEATED}", truncate(&self.identity, IDENTITY_BYTES_MAX))
    }

    pub fn steps(&self) -> Steps {
        self.state.as_ref().map(|state| Steps::parse(state).0).unwrap_or_default()
    }

    fn steps_in_note(&self) -> Steps {
        self.state.as_ref().map(|state| Steps::in_note(&state.notes)).unwrap_or_default()
    }

    /// Returns whether it is the migration's, but pauses the schedule for a user or for a failure.
    pub fn is_repeated_pause(&self) -> bool {
        self.is_own() && !self.patch.pause.is_empty() && self.steps().pause.is_none()
    }
}

impl fmt::Display for Request {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match (self.patch.backfill_request.first(), &self.state) {
            (Some(it), _) => {
                format!("backfill from {} to {}", rfc3339(time_of(it.start_time)), rfc3339(time_of(it.end_time)))
            }
            _ if self.patch.trigger_immediately.is_some() => "trigger".into(),
            (_, Some(state)) if state.paused => "pause".into(),
            (_, Some(_)) => "unpause".into(),
            (None, None) => "request".into(),
        };
        write!(
            formatter,
            "the {kind} (by {:?} at {})",
            truncate(&self.identity, IDENTITY_BYTES_MAX),
            rfc3339(self.time)
        )
    }
}

/// The workflow task that has handled the events which are being read.
#[derive(Default)]
struct Task {
    number: usize,
    began: Option<i64>,
    is_start_next: bool,
    /// Whether one of the later events shows that an earlier attempt of it has failed.
    has_failed: bool,
}

#[derive(Default)]
pub struct Requests {
    /// Newest first.
    all: Vec<Request>,
    /// Whether the events that were read include a failure of the scheduler.
    has_failure: bool,
    /// The time of the oldest event that was read.
    oldest: i64,
    /// The run before that event cannot be read.
    is_cut_short: bool,
}

impl Requests {
    /// Reads back to `since`, or with 0 the scheduler's whole latest run. Includes earlier runs as far as they have the latest request
    /// of this or an interrupted command, or one that may have crossed it. Returns `None` if the latest run cannot be read.
    pub async fn read(server: &Server, id: &str, since: i64) -> Result<Option<Self>, Failed> {
        let (mut all, is_enough) = (Self::default(), |_: &Self, time| time < since - LAG_MAX);
        let Some(earlier) = all.add_run(server, id, String::new(), is_enough).await? else { return Ok(None) };
        let back_to = if since > 0 { since } else { server.interrupted_since().unwrap_or(server.connected_at) };
        if !earlier.is_empty() {
            all.add_runs(server, id, earlier, Request::is_own, back_to - LAG_MAX).await?;
        }
        Ok(Some(all))
    }

    /// Reads back to the latest request that is wanted and those that may have crossed it, or else back to a time.
    /// Returns `None` if the history cannot be read that far.
    pub async fn until(
        server: &Server,
        id: &str,
        is_wanted: impl Fn(&Request) -> bool + Copy,
        back_to: i64,
    ) -> Result<Option<Self>, Failed> {
        let mut all = Self::default();
        Ok(all.add_runs(server, id, String::new(), is_wanted, back_to).await?.then_some(all))
    }

    /// Does that from a run on, and returns whether it has got that far.
    async fn add_runs(
        &mut self,
        server: &Server,
        id: &str,
        mut run_id: String,
        is_wanted: impl Fn(&Request) -> bool + Copy,
        back_to: i64,
    ) -> Result<bool, Failed> {
        let is_enough = |all: &Self, time| match all.last(is_wanted) {
            Some((wanted, _)) => time < wanted.time - CROSSING_MAX,
            None => time < back_to,
        };
        for _ in 0..scheduler::RUNS_MAX {
            match self.add_run(server, id, run_id, is_enough).await? {
                None => {
                    self.is_cut_short = true;
                    break;
                }
                Some(earlier) if earlier.is_empty() => return Ok(true),
                Some(earlier) => run_id = earlier,
            }
        }
        Ok(self.last(is_wanted).is_some())
    }

    /// Adds the requests of a run until they are enough, given the time that is reached. Returns the id of the run before it, which
    /// is empty if there is none or it is not needed, or `None` if the run cannot be read.
    async fn add_run(
        &mut self,
        server: &Server,
        id: &str,
        run_id: String,
        is_enough: impl Fn(&Self, i64) -> bool,
    ) -> Result<Option<String>, Failed> {
        if server.is_everstep() {
            return Ok(None);
        }
        let is_latest = run_id.is_empty();
        let mut read = GetWorkflowExecutionHistoryReverseRequest {
            namespace: server.namespace.clone(),
            execution: Some(scheduler::run_of(id, run_id)),
            maximum_page_size: PAGE,
            ..Default::default()
        };
        let mut task = Task { number: self.all.last().map_or(0, |request| request.task + 1), ..Default::default() };
        loop {
            let page = match server.call(read.clone()).await {
                // Retention deletes earlier runs.
                Err(failed) if failed.is_missing() && !(is_latest && server.requires_histories) => return Ok(None),
                Err(failed) if failed.is_about_item() && !server.requires_histories => return Ok(None),
                page => page?,
            };
            let events = page.history.unwrap_or_default().events;
            events.iter().for_each(|event| self.add_event(event, &mut task));
            if events.last().is_some_and(|oldest| is_enough(self, time_of(oldest.event_time))) {
                return Ok(Some(String::new()));
            }
            if page.next_page_token.is_empty() {
                return Ok(Some(events.last().map(scheduler::continued_run).unwrap_or_default()));
            }
            read.next_page_token = page.next_page_token;
        }
    }

    /// Takes the events of a run from the newest to the oldest.
    fn add_event(&mut self, event: &HistoryEvent, task: &mut Task) {
        // A task that has failed or timed out has handled nothing. The start of a task directly precedes its completion.
        if task.is_start_next {
            (task.number, task.began, task.has_failed) = (task.number + 1, Some(time_of(event.event_time)), false);
        }
        self.oldest = time_of(event.event_time);
        task.has_failed |= scheduler::is_failed_task(event);
        self.has_failure |= task.has_failed || scheduler::is_failed_start(event);
        task.is_start_next = event.event_type() == EventType::WorkflowTaskCompleted;
        if let Some(request) = Request::of(event, task.number, task.began) {
            self.add_earlier(Request { may_have_run: task.has_failed, precedes_failure: self.has_failure, ..request });
        }
    }

    /// A user's pause or unpause makes the migration's next update stale, and one of the same task, which handles patches first.
    fn add_earlier(&mut self, mut request: Request) {
        let is_own_update = |it: &Request| it.is_own() && it.is_update;
        let is_toggle = |it: &Request| !it.is_own() && !it.is_update && !it.is_dropped && it.state.is_some();
        let mut of_task = self.all.iter().rev().take_while(|later| later.task == request.task);
        request.is_dropped = match request.is_update {
            true => is_own_update(&request) && of_task.any(is_toggle),
            false => of_task.any(|later| !later.is_update),
        };
        let next = self.all.iter_mut().rev().find(|later| later.state.is_some());
        next.filter(|next| is_toggle(&request) && is_own_update(next)).into_iter().for_each(|it| it.is_dropped = true);
        self.all.push(request);
    }

    /// Returns the latest request that is wanted, and those that have followed it.
    pub fn last(&self, is_wanted: impl Fn(&Request) -> bool) -> Option<(&Request, &[Request])> {
        let at = self.all.iter().position(is_wanted)?;
        Some((&self.all[at], &self.all[..at]))
    }

    /// Returns the migration's requests since its latest pause, unless they are known to have had no effect.
    pub fn own_since_pause(&self) -> impl Iterator<Item = &Request> {
        let since_pause = self.all.iter().take_while(|it| !it.is_own_pause());
        since_pause.filter(|it| it.is_own() && (!it.is_dropped || it.may_have_run))
    }

    fn patches(&self) -> impl Iterator<Item = &Request> {
        self.all.iter().filter(|request| !request.is_update)
    }

    /// Returns whether a request may have crossed the migration's latest in a run that cannot be read.
    pub fn may_hide_crossing(&self) -> bool {
        self.is_cut_short && self.last(Request::is_own).is_some_and(|(own, _)| own.time - CROSSING_MAX < self.oldest)
    }

    /// Returns the note of the pause that a user has asked for last, if a migration's request has followed it.
    pub fn overwritten_pause(&self) -> Option<&str> {
        // A user's update may pass a migration's pause on.
        let is_own = |it: &Request| it.is_own() || it.steps().pause.is_some();
        let mut states = self.all.iter().filter_map(|it| Some((it, it.state.as_ref()?))).peekable();
        // It may pass the end of that pause on too.
        let mut is_updated = false;
        while states.next_if(|(it, state)| it.is_update && !is_own(it) && !state.paused).is_some() {
            is_updated = true;
        }
        states.next().filter(|(it, state)| is_own(it) && !(is_updated && state.paused))?;
        states.find(|(it, _)| !is_own(it)).filter(|(_, state)| state.paused).map(|(_, state)| state.notes.as_str())
    }

    /// If a user has ended the pause just before the migration's latest backfill of it, returns the span after that backfill in which
    /// the schedule may have skipped times.
    pub fn overtaken(&self) -> Option<Span> {
        let mut all = self.all.iter().filter(|it| !(it.is_own() && it.is_dropped));
        let own = all.find(|it| it.is_own() && !it.is_repeated_pause()).filter(|it| !it.is_update)?;
        let going_on = own.steps().pause.filter(|_| !own.patch.backfill_request.is_empty());
        let after = own.steps().resumed_after.or(going_on.map(|pause| pause.taken_until))?;
        let mut of_users = all.filter(|it| it.state.is_some()).take_while(|it| !it.is_own());
        let last = of_users.find(|it| it.steps().pause.is_none())?;
        let has_paused = last.state.as_ref().is_some_and(|state| state.paused);
        Some((after, if has_paused { last.time } else { own.handled.unwrap_or_else(now) }))
    }

    /// If updates have written notes of earlier steps since the migration's latest patch, returns the earliest time in them. Temporal
    /// handles an update after the patch of the same task.
    pub fn outdated_note(&self) -> Option<i64> {
        let (own, _) = self.last(Request::is_own_patch)?;
        let step = |it: Steps| (it.pause, it.resumed_after);
        let updates = self.all.iter().take_while(|it| it.task <= own.task).filter(|it| it.is_update && !it.is_own());
        updates.map(Request::steps_in_note).filter(|it| step(*it) != step(own.steps())).filter_map(Steps::after).min()
    }

    /// Likewise for the updates just before that patch, which has replaced their note but not their limit.
    pub fn overwritten_note(&self) -> Option<i64> {
        let earlier = &self.all[self.all.iter().position(Request::is_own_patch)? + 1..];
        let step = earlier.iter().position(|it| it.is_own() && !it.is_dropped);
        let updates = earlier[..step.unwrap_or(earlier.len())].iter().filter(|it| it.is_update && !it.is_own());
        let current = step.map(|at| earlier[at].steps());
        updates.map(Request::steps_in_note).filter(|it| Some(*it) != current).filter_map(Steps::after).min()
    }

    /// Returns since when only the migration has set the schedule's state.
    pub fn own_since(&self) -> Option<i64> {
        let states = self.all.iter().filter(|request| request.state.is_some());
        states.take_while(|request| request.is_own()).last().map(|request| request.time)
    }

    /// Returns the user's patch that Temporal has dropped for the migration's latest, and what of it has yet to be repeated. Its pause is
    /// an [overwritten one](Self::overwritten_pause).
    pub fn lost_patch(&self) -> Option<(&Request, SchedulePatch)> {
        let dropped = self.dropped(false)?;
        let mut lost = SchedulePatch { pause: String::new(), ..dropped.patch.clone() };
        let (own, later) = self.last(|it| it.is_own() && !it.is_update)?;
        if own.state.is_some() || later.iter().any(|it| !it.is_own() && !it.is_dropped && it.state.is_some()) {
            lost.unpause.clear();
        }
        let is_repeated =
            self.patches().take_while(|it| !it.is_own()).any(|it| it.identity == dropped.repeated_identity());
        (lost != SchedulePatch::default() && !is_repeated).then_some((dropped, lost))
    }

    /// Returns the other patches of users that Temporal has dropped in the same task as `repeated`, or for its repetition.
    pub fn dropped_with(&self, repeated: &Request) -> Vec<&Request> {
        let is_it = |it: &Request| it.time == repeated.time && it.patch == repeated.patch;
        let is_repetition = |it: &Request| it.time >= repeated.time && it.identity == repeated.repeated_identity();
        let tasks = Vec::from_iter(self.patches().filter(|it| is_it(it) || is_repetition(it)).map(|it| it.task));
        self.patches().filter(|it| it.is_dropped && !it.is_own() && !is_it(it) && tasks.contains(&it.task)).collect()
    }

    pub fn has_dropped_update(&self) -> bool {
        self.dropped(true).is_some()
    }

    fn dropped(&self, is_update: bool) -> Option<&Request> {
        let of_kind = self.all.iter().filter(|request| request.is_update == is_update);
        let mut earlier = of_kind.skip_while(|request| !request.is_own());
        let task = earlier.next()?.task;
        earlier.next().filter(|request| request.task == task && !request.is_own())
    }

    pub fn has_users_update(&self, since: i64) -> bool {
        self.all.iter().any(|it| it.is_update && !it.is_own() && it.time > since)
    }

    pub fn has_backfilled(&self, (after, until): Span) -> bool {
        let mut all = self.patches().flat_map(|request| &request.patch.backfill_request);
        all.any(|backfill| time_of(backfill.start_time) < until && time_of(backfill.end_time) > after)
    }

    pub fn has_unpaused(&self, since: i64) -> bool {
        self.patches().any(|request| request.time > since && !request.patch.unpause.is_empty())
    }

    pub fn last_own_patch(&self) -> Option<&Request> {
        self.patches().find(|request| request.is_own())
    }

    /// Returns whether a user's patch has followed the migration's latest.
    pub fn has_later_patch(&self) -> bool {
        self.last_own_patch().is_some() && self.patches().next().is_some_and(|last| !last.is_own())
    }
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::{Payload, Payloads};
    use proto::temporal::api::enums::v1::TimeoutType;
    use proto::temporal::api::failure::v1::failure::FailureInfo;
    use proto::temporal::api::failure::v1::{ApplicationFailureInfo, Failure};
    use proto::temporal::api::history::v1::{
        MarkerRecordedEventAttributes as Marker, WorkflowExecutionSignaledEventAttributes as Signaled,
        WorkflowExecutionStartedEventAttributes as Started, WorkflowTaskTimedOutEventAttributes as TimedOut,
    };
    use statemachine::time::timestamp;

    use super::*;

    fn input<M: prost::Name>(message: &M) -> Payloads {
        let metadata = [("messageType".into(), M::NAME.into()), ("encoding".into(), "binary/protobuf".into())].into();
        Payloads { payloads: vec![Payload { metadata, data: message.encode_to_vec().into(), ..Default::default() }] }
    }

    fn event(attributes: Attributes) -> HistoryEvent {
        HistoryEvent { attributes: Some(attributes), ..Default::default() }
    }

    fn of_type(kind: EventType) -> HistoryEvent {
        HistoryEvent { event_type: kind.into(), ..Default::default() }
    }

    fn unpause() -> HistoryEvent {
        let input = Some(input(&SchedulePatch { unpause: "go".into(), ..Default::default() }));
        let signal = Signaled { signal_name: "patch".into(), input, ..Default::default() };
        event(Attributes::WorkflowExecutionSignaledEventAttributes(signal))
    }

    /// Reads a history that has an event in each second.
    fn read(events: Vec<HistoryEvent>) -> Vec<Request> {
        let (mut all, mut task) = (Requests::default(), Task::default());
        for (second, event) in events.into_iter().enumerate().rev() {
            all.add_event(&HistoryEvent { event_time: Some(timestamp(second as i64 * SECOND)), ..event }, &mut task);
        }
        all.all
    }

    #[test]
    fn patches_that_are_dropped_with_a_repeated_one_are_found() {
        let trigger = |identity: &str| {
            let input =
                Some(input(&SchedulePatch { trigger_immediately: Some(Default::default()), ..Default::default() }));
            let signal =
                Signaled { signal_name: "patch".into(), input, identity: identity.into(), ..Default::default() };
            event(Attributes::WorkflowExecutionSignaledEventAttributes(signal))
        };
        let tasks = [["a", "b", MIGRATION_CLIENT].as_slice(), &["c", "b (repeated by everstep)"], &["d", "e"]];
        let end = || [EventType::WorkflowTaskStarted, EventType::WorkflowTaskCompleted].map(of_type);
        let events = tasks.iter().flat_map(|senders| senders.iter().map(|it| trigger(it)).chain(end()));
        let requests = Requests { all: read(events.collect()), ..Default::default() };
        let others = requests.dropped_with(requests.dropped(false).expect("b is dropped"));
        assert_eq!(Vec::from_iter(others.iter().map(|it| it.identity.as_str())), ["c", "a"]);
        assert!(others[1].to_string().starts_with(r#"the trigger (by "a" at 1970-01-01T00:00:00"#));
    }

    #[test]
    fn a_later_update_hides_an_overwritten_pause_only_if_it_ends_a_pause() {
        let request = |identity: &str, is_update, paused| {
            let state = Some(ScheduleState { paused, notes: identity.into(), ..Default::default() });
            Request { identity: identity.into(), is_update, state, ..Default::default() }
        };
        let is_found = |is_update, has_own_paused| {
            let own = request(MIGRATION_CLIENT, false, has_own_paused);
            let all = vec![request("later", is_update, false), own, request("stop", false, true)];
            Requests { all, ..Default::default() }.overwritten_pause() == Some("stop")
        };
        assert_eq!([is_found(true, false), is_found(true, true), is_found(false, false)], [true, false, false]);
    }

    #[test]
    fn a_missing_run_hides_only_what_has_crossed_a_request_soon_after_it() {
        let may_hide = |second: i64, is_cut_short| {
            let all = vec![Request { time: second * SECOND, identity: MIGRATION_CLIENT.into(), ..Default::default() }];
            Requests { all, oldest: 100 * SECOND, is_cut_short, ..Default::default() }.may_hide_crossing()
        };
        assert_eq!([may_hide(101, true), may_hide(200, true), may_hide(101, false)], [true, false, false]);
    }

    #[test]
    fn an_unpause_before_the_first_task_does_not_displace_the_creation() {
        let input = Some(input(&StartScheduleArgs::default()));
        let start = Started { identity: MIGRATION_CLIENT.into(), input, ..Default::default() };
        let all = read(vec![event(Attributes::WorkflowExecutionStartedEventAttributes(start.into())), unpause()]);
        assert!(all[1].is_own() && !all[1].is_dropped);
    }

    #[test]
    fn a_request_is_handled_by_the_next_task_that_completes() {
        use EventType::{WorkflowTaskCompleted, WorkflowTaskStarted, WorkflowTaskTimedOut};
        let tasks = [WorkflowTaskStarted, WorkflowTaskTimedOut, WorkflowTaskStarted, WorkflowTaskCompleted];
        let all = read([unpause()].into_iter().chain(tasks.map(of_type)).chain([unpause()]).collect());
        assert_eq!([all[0].handled, all[1].handled], [None, Some(3 * SECOND)]);
        assert_eq!([all[0].may_have_run, all[1].may_have_run], [false, true]);
    }

    #[test]
    fn only_a_failure_that_may_repeat_or_skip_a_start_counts() {
        use EventType::{WorkflowTaskCompleted, WorkflowTaskStarted, WorkflowTaskTimedOut};
        let timed_out = |kind: TimeoutType| {
            let attributes = TimedOut { timeout_type: kind.into(), ..Default::default() };
            let attributes = Some(Attributes::WorkflowTaskTimedOutEventAttributes(attributes));
            HistoryEvent { attributes, ..of_type(WorkflowTaskTimedOut) }
        };
        let failed = |activity: &str, kind: &str| {
            let data = Payload { data: format!(r#"{{"ActivityType":"{activity}"}}"#).into(), ..Default::default() };
            let info = ApplicationFailureInfo { r#type: kind.into(), ..Default::default() };
            let failure =
                Failure { failure_info: Some(FailureInfo::ApplicationFailureInfo(info)), ..Default::default() };
            let details = [("data".into(), Payloads { payloads: vec![data] })].into();
            let marker = Marker { details, failure: Some(failure), ..Default::default() };
            event(Attributes::MarkerRecordedEventAttributes(marker))
        };
        for (later, counts) in [
            (timed_out(TimeoutType::StartToClose), true),
            (timed_out(TimeoutType::ScheduleToStart), false),
            (failed("StartWorkflow", "serviceerror.Unavailable"), true),
            (failed("StartWorkflow", "serviceerror.WorkflowExecutionAlreadyStarted"), false),
            (failed("StartWorkflow", "RateLimited"), false),
            (failed("WatchWorkflow", "serviceerror.Unavailable"), false),
        ] {
            let events =
                vec![unpause(), of_type(WorkflowTaskStarted), of_type(WorkflowTaskCompleted), later, unpause()];
            assert_eq!(Vec::from_iter(read(events).iter().map(|it| it.precedes_failure)), [false, counts]);
        }
    }
}
