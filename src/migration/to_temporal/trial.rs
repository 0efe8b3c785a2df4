//! Finds out before the cut which runs and schedules Temporal would refuse or fail.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use futures::TryStreamExt;
use proto::Message;
use proto::temporal::api::common::v1::{SearchAttributes, WorkflowExecution};
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::schedule::v1::schedule_action::Action;
use proto::temporal::api::workflowservice::v1::DescribeNamespaceRequest;
use statemachine::limits::Limits;
use statemachine::time::{SECOND, nanos_or_zero};

use super::run::{self, Target};
use super::survey::{self, SYSTEM_NAMESPACE};
use crate::limits::{self, Excess};
use crate::progress::Progress;
use crate::report::Problem;
use crate::runs::{self, Described};
use crate::schedules::Schedule;
use crate::server::{Failed, Server};
use crate::{Migration, Report, events, now, schedules, settings, time_of};

/// The time from the end of an export until workers poll Temporal.
const WORKERS_TIME: i64 = 30 * SECOND;
/// How many times as long as its trial an export may take. It sends about three times as many requests.
const EXPORT_FACTOR: i64 = 4;
/// The largest request that Temporal's frontend takes. No setting raises it.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
pub const ID_IS_TAKEN: &str = "somebody has created a schedule with this id at the target: delete it there";

struct Trial {
    migration: Arc<Migration>,
    target: Option<Target>,
    attributes: BTreeMap<String, i32>,
    /// Temporal's limit for payloads, if it tells it. It tells no other.
    blob_bytes: Option<usize>,
    running_activity: OnceLock<String>,
}

pub struct Tried {
    /// The time for which an activity must be able to wait during the export.
    pub wait: i64,
    /// A schedule with a running workflow beside which its overlap policy allows no other.
    pub overlapping: Option<String>,
    /// An activity that a worker has, in words.
    pub running_activity: Option<String>,
}

/// Tries the schedules, and the runs that match a query. With a `target`, Temporal itself rebuilds each open run, without
/// creating it.
pub async fn all(
    migration: &Arc<Migration>,
    query: &str,
    target: Option<Target>,
    report: &mut Report,
) -> anyhow::Result<Tried> {
    let source = &migration.source;
    let described = migration.target.describe_namespace().await?;
    let has_target = described.is_some();
    let described = match described {
        None => {
            migration
                .target
                .call_if_possible(DescribeNamespaceRequest { namespace: SYSTEM_NAMESPACE.into(), ..Default::default() })
                .await?
        }
        own => own,
    };
    let blob_bytes = described
        .and_then(|it| it.namespace_info?.limits)
        .map(|it| it.blob_size_limit_error as usize)
        .filter(|bytes| *bytes > 0);
    let attributes = settings::search_attributes(source).await?.unwrap_or_default();
    let trial = Arc::new(Trial {
        migration: migration.clone(),
        target,
        attributes,
        blob_bytes,
        running_activity: OnceLock::new(),
    });
    let (began, count) = (now(), source.count_runs(query).await?);
    let in_pause =
        if trial.target.is_some() { count } else { source.count_runs(source.open_runs_query().await?).await? };
    let mut progress = Progress::new("tried", count);
    let mut tried = runs::in_parallel(runs::listed(source, query), |info| {
        let (trial, run) = (trial.clone(), runs::execution(&info));
        async move { Ok((trial.run(&run).await?, run)) }
    });
    while let Some((tried, run)) = tried.try_next().await? {
        progress.advance();
        match tried {
            Ok(exceeded) => {
                for Excess { key, .. } in exceeded {
                    let advice = "raise its counterpart there, or they will fail";
                    report.note(format!("open workflows exceed Temporal's default for {key}: {advice}"));
                }
            }
            Err(reason) => report.problem(Problem::of_run(&run, reason)),
        }
    }
    let mut overlapping = None;
    for id in schedules::ids(source).await? {
        let Some(schedule) = schedules::describe(source, &id).await? else { continue };
        if schedule.runs_exclusively() {
            overlapping.get_or_insert_with(|| id.clone());
            let risk = "Temporal starts the next one beside it, whatever the overlap policy";
            report
                .note(format!("the schedule {id:?} has a running workflow, and {risk} (`finish --overlap-schedules`)"));
        }
        if has_target && schedules::is_foreign(&migration.target, &id).await? {
            report.problem(Problem::new("schedule", &id, ID_IS_TAKEN));
        }
        trial.schedule(&id, schedule, report).await?;
    }
    let wait = WORKERS_TIME + (now() - began) / count.max(1) * in_pause * EXPORT_FACTOR;
    Ok(Tried { wait, overlapping, running_activity: trial.running_activity.get().cloned() })
}

/// Names the time that jitter delays on a paused schedule. Temporal takes none from before a schedule's creation.
async fn note_skipped_time(source: &Server, id: &str, schedule: &Schedule, report: &mut Report) -> Result<(), Failed> {
    if !schedule.is_paused_by_user() || schedules::taken_early(source, id, schedule).await?.is_some() {
        return Ok(());
    }
    if let Some(due) = schedules::delayed_at(source, id, schedule, now()).await?.map(crate::rfc3339) {
        report.note(format!(
            "the schedule {id:?} is paused, and Temporal skips the time that jitter delays until {due} even if you unpause it before"
        ));
    }
    Ok(())
}

/// Reports a schedule whose waiting actions a backfill on Temporal would not bring back as they are.
pub async fn report_waiting_actions(
    source: &Server,
    id: &str,
    schedule: &Schedule,
    report: &mut Report,
) -> Result<(), Failed> {
    let reason = "Temporal can start a skipped time after its waiting action; let it catch up";
    let may_start_another = schedule.info().buffer_size > 0 && schedule.buffers_one();
    let lost = schedules::lost_actions(source, id, schedule).await?;
    let problem = lost.or_else(|| may_start_another.then(|| Problem::new("schedule", id, reason)));
    problem.into_iter().for_each(|problem| report.problem(problem));
    Ok(())
}

impl Trial {
    /// Reports what Temporal would refuse or lose of a schedule.
    async fn schedule(&self, id: &str, schedule: Schedule, report: &mut Report) -> anyhow::Result<()> {
        let source = &self.migration.source;
        if let Err(error) = schedules::require_no_skips(source, id, &schedule).await {
            report.problem(Problem::new("schedule", id, error.downcast::<schedules::Refused>()?));
        }
        note_skipped_time(source, id, &schedule, report).await?;
        if self.target.is_none() {
            // `finish` does this once it has paused the schedule.
            report_waiting_actions(source, id, &schedule, report).await?;
        }
        let schedule = schedule.described;
        let is_large =
            schedule.schedule.as_ref().map_or(0, Message::encoded_len) > self.blob_bytes.unwrap_or(MESSAGE_BYTES_MAX);
        let of_workflow = schedule
            .schedule
            .and_then(|it| it.action?.action)
            .and_then(|Action::StartWorkflow(it)| it.search_attributes);
        let unknown = schedule.search_attributes.iter().chain(&of_workflow).find_map(|all| self.unknown_attribute(all));
        let reason = unknown.or_else(|| is_large.then(|| "it exceeds Temporal's limit.blobSize.error".into()));
        reason.into_iter().for_each(|reason| report.problem(Problem::new("schedule", id, reason)));
        Ok(())
    }

    fn unknown_attribute(&self, all: &SearchAttributes) -> Option<String> {
        let name =
            all.indexed_fields.keys().find(|name| settings::is_custom(name) && !self.attributes.contains_key(*name))?;
        Some(format!(
            "it uses the removed search attribute {name:?}, which Temporal would refuse; create the attribute again"
        ))
    }

    /// Returns the default limits that an open run exceeds, or the reason why the run is refused.
    async fn run(&self, run: &WorkflowExecution) -> Result<Result<Vec<Excess>, String>, Failed> {
        let migration = &self.migration;
        let described = runs::describe(&migration.source, run).await?;
        // The survey reports obstacles.
        let Some(described) = described.filter(|it| run::obstacle(migration, it).is_none()) else {
            return Ok(Ok(Vec::new()));
        };
        if let Some(running) = survey::running_activities(&described, None).next() {
            self.running_activity.get_or_init(|| running);
        }
        let _memory = migration.memory.reserve(&described).await;
        let mut history =
            runs::history(&migration.source, run, described.info.history_length).await?.unwrap_or_default();
        if let Some(reason) =
            history.iter_mut().filter_map(events::search_attributes).find_map(|all| self.unknown_attribute(all))
        {
            return Ok(Err(reason));
        }
        let limits =
            Limits { blob_bytes: self.blob_bytes.unwrap_or(Limits::default().blob_bytes), ..Limits::default() };
        let mut exceeded = limits::exceeded(&described, &history, &limits, MESSAGE_BYTES_MAX);
        exceeded.retain(|it| described.is_open() || it.key == limits::MESSAGE_KEY);
        let is_certain = |it: &&Excess| {
            it.key == limits::MESSAGE_KEY || (it.key == limits::PAYLOAD_KEY && self.blob_bytes.is_some())
        };
        if let Some(Excess { needed, .. }) = exceeded.iter().find(is_certain) {
            return Ok(Err(format!(
                "its payload of {needed} bytes exceeds Temporal's limit.blobSize.error, or its largest request"
            )));
        }
        if let Some(target) = self.target.as_ref().filter(|_| described.is_open() && !history.is_empty())
            && let Some(reason) = settings::refusal(run::rehearse(migration, target, run, history).await)?
        {
            return Ok(Err(reason));
        }
        Ok(Ok(exceeded))
    }
}

/// Returns why a pending activity would fail before `wait` is over. Temporal counts its timeouts from its Scheduled event,
/// whatever attempts, pauses and changes of options have followed.
pub async fn expired_activity(migration: &Migration, run: &Described, wait: i64) -> Result<Option<String>, Failed> {
    let pending: HashMap<_, _> = run.rest.pending_activities.iter().map(|it| (&it.activity_id, it)).collect();
    if pending.is_empty() || !run.is_open() {
        return Ok(None);
    }
    let _memory = migration.memory.reserve(run).await;
    let history = runs::history(&migration.source, &run.execution, run.info.history_length).await?.unwrap_or_default();
    let scheduled = |event: HistoryEvent| match event.attributes? {
        Attributes::ActivityTaskScheduledEventAttributes(a) => {
            Some((a.activity_id.clone(), (time_of(event.event_time), a)))
        }
        _ => None,
    };
    let latest: BTreeMap<_, _> = history.into_iter().filter_map(scheduled).collect();
    Ok(latest.iter().find_map(|(id, (time, a))| {
        let present = pending
            .get(id)?
            .activity_options
            .as_ref()
            .map_or(a.schedule_to_close_timeout, |it| it.schedule_to_close_timeout);
        // A timeout that ends the activity at the source too is no loss.
        let is_lost = |timeout: i64| {
            timeout > 0 && timeout != nanos_or_zero(present.as_ref()) && time.saturating_add(timeout) < now() + wait
        };
        let timeouts =
            [("schedule-to-close", a.schedule_to_close_timeout), ("schedule-to-start", a.schedule_to_start_timeout)];
        let (kind, _) = timeouts.into_iter().find(|(_, timeout)| is_lost(nanos_or_zero(timeout.as_ref())))?;
        let why = format!("which counts the {kind} timeout from the first attempt");
        Some(format!("its activity {id:?} would fail on Temporal, {why}; let the activity end"))
    }))
}
