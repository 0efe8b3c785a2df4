//! Turns a run into the ops that copy it, and tries them out in memory.

use std::collections::BTreeMap;

use prost::Message;
use proto::everstep::migration::v1::{CopiedRun, Op, PutRun, RunState, Standalone, op::Kind};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::workflow::v1::PendingActivityInfo;
use statemachine::MemoryKv;
use statemachine::callback::is_done;
use statemachine::limits::Limits;
use statemachine::migration::{copied, dry_run};
use statemachine::op::NamespaceMetadata;
use statemachine::reject::Stop;

use crate::now;
use crate::runs::Described;

/// Maximum size of the events or activities in one op, unless one alone is larger, and their maximum number.
const PART_BYTES: usize = 256 << 10;
const PART_ITEMS: usize = 256;

/// A run's state without events.
#[derive(Default)]
pub struct State {
    pub history_length: i64,
    activities: Vec<PendingActivityInfo>,
    signal_request_ids: Vec<String>,
    rest: RunState,
}

impl State {
    pub fn of(run: &Described) -> Self {
        let extended = run.rest.workflow_extended_info.clone().unwrap_or_default();
        let (signals, request_ids): (BTreeMap<_, _>, _) = extended
            .request_id_infos
            .into_iter()
            .partition(|(_, info)| info.event_type() == EventType::WorkflowExecutionSignaled);
        let mut activities = run.rest.pending_activities.clone();
        activities.sort_by(|one, other| one.activity_id.cmp(&other.activity_id));
        let rest = RunState {
            has_workflow_task: run.rest.pending_workflow_task.is_some(),
            request_ids,
            reset_run_id: extended.reset_run_id,
            // The source delivers the callbacks of its closed runs.
            callbacks: run
                .rest
                .callbacks
                .iter()
                .filter(|callback| run.is_open() || is_done(callback.state()))
                .cloned()
                .collect(),
            state_transitions: run.info.state_transition_count,
            ..Default::default()
        };
        let signal_request_ids = signals.into_keys().collect();
        Self { history_length: run.info.history_length, activities, signal_request_ids, rest }.with_digest()
    }

    /// Returns the state of a run that is known only by its history.
    pub fn of_file(events: &[HistoryEvent]) -> Self {
        let rest = RunState { for_reading: true, ..Default::default() };
        Self { history_length: events.len() as i64, rest, ..Default::default() }.with_digest()
    }

    fn with_digest(mut self) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.rest.encode_length_delimited_to_vec());
        for activity in &self.activities {
            hasher.update(&activity.encode_length_delimited_to_vec());
        }
        hasher.update(self.signal_request_ids.join("\n").as_bytes());
        self.rest.digest =
            hasher.finalize().as_bytes().first_chunk().map_or(1, |first| u64::from_be_bytes(*first).max(1));
        self
    }

    /// Adds request ids that the description lacks. They are no part of the digest, which later descriptions must match.
    pub fn add_signals(&mut self, request_ids: Vec<String>) {
        self.signal_request_ids.extend(request_ids.into_iter().filter(|id| !id.is_empty()));
    }

    pub fn is_in(&self, copy: &CopiedRun) -> bool {
        (copy.history_length, copy.digest) == (self.history_length, self.rest.digest)
    }
}

/// Splits items into groups that fit into an op.
pub fn groups<T>(items: &[T], bytes_of: impl Fn(&T) -> usize, mut ends_group: impl FnMut(&T) -> bool) -> Vec<&[T]> {
    let (mut groups, mut first, mut bytes) = (Vec::new(), 0, 0);
    for (at, item) in items.iter().enumerate() {
        let size = bytes_of(item);
        if at > first && (at - first == PART_ITEMS || bytes + size > PART_BYTES || ends_group(&items[at - 1])) {
            groups.push(&items[first..at]);
            (first, bytes) = (at, 0);
        }
        bytes += size;
    }
    groups.extend(items.get(first..).filter(|rest| !rest.is_empty()));
    groups
}

/// Returns the ops that add `events` to a run's copy and then give it its state. A small run takes one op.
pub fn parts<'r>(
    run: &'r WorkflowExecution,
    events: &'r [HistoryEvent],
    state: &'r State,
) -> impl Iterator<Item = PutRun> + 'r {
    let new = |history_length| PutRun {
        workflow_id: run.workflow_id.clone(),
        run_id: run.run_id.clone(),
        history_length,
        ..Default::default()
    };
    let mut of_events = groups(events, Message::encoded_len, |_| false);
    let mut of_activities = groups(&state.activities, Message::encoded_len, |_| false);
    let mut of_signals = groups(&state.signal_request_ids, String::len, |_| false);
    let is_small = |bytes: usize| bytes <= PART_BYTES;
    let is_one = of_activities.len() <= 1
        && of_signals.len() <= 1
        && is_small(state.activities.iter().map(Message::encoded_len).sum());
    let mut last = PutRun { state: Some(state.rest.clone()), ..new(state.history_length) };
    if is_one {
        last.events = of_events.pop().unwrap_or_default().to_vec();
        last.activities = of_activities.pop().unwrap_or_default().to_vec();
        last.signal_request_ids = of_signals.pop().unwrap_or_default().to_vec();
    }
    let events = of_events.into_iter().map(move |events| PutRun { events: events.to_vec(), ..new(0) });
    let activities =
        of_activities.into_iter().map(move |some| PutRun { activities: some.to_vec(), ..new(state.history_length) });
    let signals = of_signals
        .into_iter()
        .map(move |some| PutRun { signal_request_ids: some.to_vec(), ..new(state.history_length) });
    events.chain(activities).chain(signals).chain([last])
}

/// The target's namespace and limits, against which runs are tried before they are sent.
pub struct Trial {
    pub namespace: NamespaceMetadata,
    pub limits: Limits,
}

impl Trial {
    /// Refuses a history that is far too long, before it is read.
    pub fn check_size(&self, run: &Described) -> Result<(), String> {
        let (events, bytes) = (run.info.history_length, run.info.history_size_bytes);
        match events / 2 > self.limits.history_events || bytes / 2 > self.limits.history_bytes {
            true => Err(format!(
                "its history of {events} events and {bytes} bytes exceeds limits.history_events or limits.history_bytes"
            )),
            false => Ok(()),
        }
    }

    /// Returns the copy that a whole history gives, or the reason why the target would refuse it.
    pub fn run(&self, run: &WorkflowExecution, events: &[HistoryEvent], state: &State) -> Result<CopiedRun, String> {
        let rows = self.apply(parts(run, events, state).map(Kind::PutRun))?;
        copied(&rows, &self.namespace.id, run).map_err(|fault| fault.to_string())
    }

    /// Returns the reason why the target would refuse a copy.
    pub fn standalone(&self, copy: &Standalone) -> Result<(), String> {
        self.apply([Kind::PutStandalone(copy.clone())]).map(drop)
    }

    fn apply(&self, all: impl IntoIterator<Item = Kind>) -> Result<MemoryKv, String> {
        let op = |kind| Op { namespace: Some(self.namespace.clone()), epoch: 1, kind: Some(kind) };
        dry_run(all.into_iter().map(op), &self.limits, now()).map_err(|stop| match stop {
            Stop::Reject(reject) => reject.message().to_owned(),
            Stop::Fault(fault) => fault.to_string(),
        })
    }
}
