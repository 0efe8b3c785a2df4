//! Finds the work that a seal has harmed, once the source is open again.
//!
//! A sealed namespace refuses heartbeats and results while its timeouts go on, as in an outage. Its data tells since when it
//! is sealed, until a command has looked at all that was open then.

use std::collections::HashSet;
use std::pin::pin;
use std::time::Duration;

use futures::{Stream, StreamExt, TryStreamExt};
use proto::everstep::migration::v1::standalone::Kind as Rows;
use proto::everstep::migration::v1::standalone_ref::Kind;
use proto::everstep::migration::v1::StandaloneRef;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::{ActivityExecutionStatus, EventType, NexusOperationExecutionStatus};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::workflow::v1::PendingActivityInfo;
use proto::temporal::api::workflowservice::v1::GetWorkflowExecutionHistoryReverseRequest;
use statemachine::time::SECOND;
use tokio::time::sleep;

use crate::attempts::{is_timeout, started};
use crate::progress::Progress;
use crate::report::Problem;
use crate::server::{Failed, Server};
use crate::{owner, rfc3339, runs, standalone, time_of, uncertain};

pub const KEY: &str = "everstep-sealed-since";
/// By how much the times of a cluster's shards may differ, and how long its nodes may take to learn that the seal has ended.
const MARGIN: i64 = SECOND;
/// How long SDKs wait at most before they send a refused result again.
const RETRY_TIME: Duration = Duration::from_secs(6);
const PAGE: i32 = 100;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Harm {
    /// A worker has a workflow task, which hides newer events.
    Hidden,
    Unreported,
    LostTask,
    Retried,
    TimedOut,
}

impl Harm {
    fn text(self) -> Option<&'static str> {
        Some(match self {
            Self::Hidden => return None,
            Self::Unreported => {
                "a task was running during the seal, and runs again if its worker has given up reporting it"
            }
            Self::LostTask => {
                "a workflow task has timed out since the seal began, so its local activities may run again"
            }
            Self::Retried => "an attempt may have timed out for the seal although it has done its work, and is retried",
            Self::TimedOut => "a timeout has passed since the seal began, although a worker may have done the work",
        })
    }
}

/// The time of a seal.
#[derive(Clone, Copy)]
struct Outage {
    began: i64,
    ended: i64,
}

/// Returns the value for [`KEY`] just before a seal.
pub fn beginning(source: &Server) -> String {
    rfc3339(source.time() - MARGIN)
}

/// Names what a seal has harmed, unless that is done. The seal has `ended` by this time.
pub async fn name_harm(source: &Server, ended: i64) -> anyhow::Result<()> {
    let Some(began) = owner::data(source, KEY).await?.as_deref().and_then(crate::parse_rfc3339) else { return Ok(()) };
    let (outage, source) = (Outage { began, ended: ended + MARGIN }, &owner::while_successor(source, [None]));
    eprintln!("{source} is open; looking for work that its seal has harmed. Workers need not wait");
    let query = format!(
        "StartTime <= '{}' AND ({} OR CloseTime >= '{}')",
        rfc3339(outage.ended),
        standalone::OPEN,
        rfc3339(outage.began)
    );
    let all = runs::listed(source, &query).map_ok(|info| runs::execution(&info));
    let of_runs = name_each(source, all, async |run| outage.of_run(source, run).await, Problem::of_run);
    let all = futures::stream::iter([Kind::Activity, Kind::Operation]);
    let all = all.flat_map(|kind| standalone::listed(source, kind, &query)).map(|listed| Ok(listed?.0));
    let of_others = name_each(source, all, async |it| outage.of_standalone(source, it).await, standalone::problem);
    tokio::try_join!(of_runs, of_others)?;
    Ok(owner::put_data(source, KEY, String::new()).await?)
}

/// Gives the workers time to report, and then looks again at what they had.
async fn name_each<T>(
    source: &Server,
    all: impl Stream<Item = anyhow::Result<T>>,
    look: impl AsyncFn(&T) -> Result<Option<Harm>, Failed>,
    problem: impl Fn(&T, &'static str) -> Problem,
) -> anyhow::Result<()> {
    let name = async |item: &T, harm: Harm| match harm.text() {
        Some(text) => uncertain::name(source, problem(item, text).to_string()).await,
        None => Ok(()),
    };
    let (mut running, mut harmed) = (Vec::new(), pin!(harmed_of(all, &look)));
    while let Some((item, harm)) = harmed.try_next().await? {
        match harm {
            Harm::Hidden | Harm::Unreported => running.push((item, harm)),
            _ => name(&item, harm).await?,
        }
    }
    if !running.is_empty() {
        sleep(RETRY_TIME).await;
    }
    let look = async |(item, _): &(T, Harm)| look(item).await;
    let again = harmed_of(futures::stream::iter(running).map(Ok), &look);
    again
        .try_for_each(async |((item, first), harm)| name(&item, if harm == Harm::Hidden { first } else { harm }).await)
        .await
}

fn harmed_of<'s, T: 's>(
    all: impl Stream<Item = anyhow::Result<T>> + 's,
    look: &'s impl AsyncFn(&T) -> Result<Option<Harm>, Failed>,
) -> impl Stream<Item = anyhow::Result<(T, Harm)>> + 's {
    let mut progress = Progress::without_total("looked at", "runs");
    let harms = all.map_ok(move |item| async move { Ok(look(&item).await?.map(|harm| (item, harm))) });
    harms.try_buffer_unordered(standalone::CONCURRENCY).try_filter_map(move |harmed| {
        progress.advance();
        std::future::ready(Ok(harmed))
    })
}

impl Outage {
    async fn of_run(self, source: &Server, run: &WorkflowExecution) -> Result<Option<Harm>, Failed> {
        let Some(described) = runs::describe(source, run).await? else { return Ok(None) };
        let events = self.events_since(source, run).await?;
        let (mut later_events, mut later_ids) = (HashSet::new(), HashSet::new());
        for event in events.iter().filter(|event| time_of(event.event_time) > self.ended) {
            if let Some(Attributes::ActivityTaskScheduledEventAttributes(it)) = &event.attributes {
                later_events.insert(event.event_id);
                later_ids.insert(&it.activity_id);
            }
        }
        let of_events = events.iter().filter_map(|event| self.of_event(event, &later_events));
        let pending = described.rest.pending_activities.iter().filter(|it| !later_ids.contains(&it.activity_id));
        let task = described.rest.pending_workflow_task.filter(|_| described.has_started_task());
        let of_task = task.map(|it| self.of_running(time_of(it.started_time), 0).unwrap_or(Harm::Hidden));
        Ok(of_events.chain(pending.filter_map(|it| self.of_pending(it))).chain(of_task).max())
    }

    /// Returns a run's events since the seal began, newest first.
    async fn events_since(self, source: &Server, run: &WorkflowExecution) -> Result<Vec<HistoryEvent>, Failed> {
        let mut request = GetWorkflowExecutionHistoryReverseRequest {
            namespace: source.namespace.clone(),
            execution: Some(run.clone()),
            maximum_page_size: PAGE,
            ..Default::default()
        };
        let mut events = Vec::new();
        while let Some(page) = source.find(request.clone()).await? {
            for event in page.history.unwrap_or_default().events {
                // An activity's Started event is written when the activity ends.
                if time_of(event.event_time) >= self.began {
                    events.push(event);
                } else if event.event_type() != EventType::ActivityTaskStarted {
                    return Ok(events);
                }
            }
            if page.next_page_token.is_empty() {
                break;
            }
            request.next_page_token = page.next_page_token;
        }
        Ok(events)
    }

    /// The activities of the `later` events were scheduled after the seal.
    fn of_event(self, event: &HistoryEvent, later: &HashSet<i64>) -> Option<Harm> {
        match event.attributes.as_ref()? {
            Attributes::ActivityTaskStartedEventAttributes(it) if !later.contains(&it.scheduled_event_id) => {
                self.of_retry(it.attempt, it.last_failure.as_ref(), time_of(event.event_time))
            }
            Attributes::ActivityTaskTimedOutEventAttributes(it) if !later.contains(&it.scheduled_event_id) => {
                Some(Harm::TimedOut)
            }
            Attributes::WorkflowExecutionTimedOutEventAttributes(_)
            | Attributes::NexusOperationTimedOutEventAttributes(_) => Some(Harm::TimedOut),
            Attributes::WorkflowTaskTimedOutEventAttributes(it) if it.started_event_id > 0 => Some(Harm::LostTask),
            _ => None,
        }
    }

    fn of_pending(self, it: &PendingActivityInfo) -> Option<Harm> {
        // A timeout leaves `last_attempt_complete_time` as an earlier failure has set it.
        let since = match is_timeout(it.last_failure.as_ref()) {
            true => time_of(it.scheduled_time).max(time_of(it.next_attempt_schedule_time)),
            false => time_of(it.last_attempt_complete_time),
        };
        self.of_retry(it.attempt, it.last_failure.as_ref(), since)
            .or(self.of_running(started(it), time_of(it.last_heartbeat_time)))
    }

    async fn of_standalone(self, source: &Server, named: &StandaloneRef) -> Result<Option<Harm>, Failed> {
        Ok(match standalone::read(source, named).await?.and_then(|rows| rows.kind) {
            Some(Rows::Activity(rows)) => rows.execution.zip(rows.activity).and_then(|(row, it)| {
                let running_since = if row.close_time == 0 { it.started_time } else { 0 };
                ((row.status() == ActivityExecutionStatus::TimedOut).then_some(Harm::TimedOut))
                    .or(self.of_retry(it.attempt, it.last_failure.as_ref(), it.last_attempt_complete_time))
                    .or(self.of_running(running_since, it.last_heartbeat_time))
            }),
            Some(Rows::Operation(rows)) => rows
                .execution
                .filter(|row| row.status() == NexusOperationExecutionStatus::TimedOut)
                .map(|_| Harm::TimedOut),
            _ => None,
        })
    }

    /// Judges an attempt whose predecessor has ended by `since`. A failure after the seal hides how the attempt before it has ended.
    fn of_retry(self, attempt: i32, last_failure: Option<&Failure>, since: i64) -> Option<Harm> {
        let may_follow_timeout = match is_timeout(last_failure) {
            true => since >= self.began,
            false => attempt > 2 && since > self.ended - MARGIN,
        };
        may_follow_timeout.then_some(Harm::Retried)
    }

    /// A heartbeat after the seal shows that the worker still has the attempt.
    fn of_running(self, started: i64, last_heartbeat: i64) -> Option<Harm> {
        (started > 0 && started.max(last_heartbeat) <= self.ended - MARGIN).then_some(Harm::Unreported)
    }
}
