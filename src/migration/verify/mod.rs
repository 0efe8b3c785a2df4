//! Compares the source with the target, run by run.
//!
//! Before the hand-over, the target must equal the source. After it, both sides go their own ways, so the events that were
//! moved must be equal, and the source must have no later event that a worker or a client has caused.

mod namespace;
mod standalone;
mod timeouts;
mod unrecorded;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use anyhow::Context;
use futures::{Stream, StreamExt, TryStreamExt};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflowservice::v1::DescribeNamespaceResponse;
use statemachine::migration::fill_in;
use statemachine::state::migration::Stage;
use statemachine::time::nanos_or_zero;

use super::progress::Progress;
use super::report::{Problem, Report};
use super::runs::{self, Described};
use super::server::Failed;
use super::{Migration, callbacks, durable, events, now, rfc3339, schedules, settings, time_of, to_temporal};
use crate::references::References;
use crate::settings::Names;
use crate::to_everstep::is_recovered_since_finish;

const DELETED: &str = "it has gone on at the target, but was deleted at the source";
const RECOVERED: &str = "the target has had a recovery or a resync since the hand-over, so it may have older copies";
const OWED_CALLBACK: &str = "only the source delivers its callback, which has not arrived yet";

/// How far the migration has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Copying,
    /// Temporal has only closed runs.
    CopyingClosed,
    /// An Everstep cluster has taken over, after a last pass that began at this time.
    Finished(i64),
    /// Temporal has the runs as they were at this time.
    Cut(i64),
}

enum Verdict {
    Equal,
    /// The servers do not show whether the move has done harm.
    Uncertain(&'static str),
    /// The run was not meant to be moved, or no longer exists.
    Skipped,
    Differs(String),
}

pub async fn all(migration: &Arc<Migration>, allow_uncertain: bool) -> anyhow::Result<Report> {
    let (source, target) = (&migration.source, &migration.target);
    let (began, phase, mut report) = (now(), phase(migration).await?, Report::default());
    let query =
        if phase == Phase::CopyingClosed { "ExecutionStatus != 'Running' AND ExecutionStatus != 'Paused'" } else { "" };
    let progress = Progress::new("compared", source.count_runs(query).await?);
    let mut pass = Pass { migration, phase, progress, open: HashSet::new(), met: Met::default() };
    report.count("equal_runs", 0);
    pass.compare(runs::listed(source, query).map_ok(|info| runs::execution(&info)), &mut report).await?;
    let is_recovered = matches!(phase, Phase::Finished(_)) && is_recovered_since_finish(target).await?;
    if is_recovered {
        report.uncertain(Problem::new("namespace", &source.namespace, RECOVERED));
    }
    if !source.is_everstep() || matches!(phase, Phase::Finished(_)) {
        pass.compare_unlisted(began, &mut report).await?;
    }
    if phase == Phase::Copying && target.count_runs("").await? > report.counted("equal_runs") {
        let mut extra = runs::in_parallel(runs::listed(target, ""), |info| {
            let (migration, run) = (migration.clone(), runs::execution(&info));
            async move { Ok(runs::describe(&migration.source, &run).await?.is_none().then_some(run)) }
        });
        while let Some(run) = extra.try_next().await? {
            run.into_iter().for_each(|run| report.problem(Problem::of_run(&run, "only the target has it")));
        }
    }
    if target.is_everstep() {
        standalone::compare(migration, phase, &mut pass.met.names, &mut report).await?;
    } else if phase != Phase::CopyingClosed {
        crate::standalone::report_unmoved(source, &mut report).await?;
    }
    namespace::check_owner(migration, phase, &mut report).await?;
    if matches!(phase, Phase::Finished(_) | Phase::Cut(_)) {
        let (at_source, at_target) = tokio::try_join!(durable::obstacle(source), durable::obstacle(target))?;
        for (obstacle, loss) in [(at_source, "the seal"), (at_target, "the import: keep the source")] {
            let reason = obstacle.map(|obstacle| format!("{obstacle}, so a recovery or restore could lose {loss}"));
            reason
                .into_iter()
                .for_each(|reason| report.uncertain(Problem::new("namespace", &source.namespace, reason)));
        }
    }
    namespace::compare(migration, phase, is_recovered, pass.met.names, &mut report).await?;
    settings::report_denied(source, &mut report);
    let covered = crate::references::covered(source, &mut report);
    let rest = match phase {
        Phase::Copying | Phase::CopyingClosed => {
            " The move is NOT finished: keep the source's namespace, and run `finish`, after any `undo` that has begun."
        }
        Phase::Finished(_) | Phase::Cut(_) => "",
    };
    let are_all_uncertain = report.problem_count as i64 == report.counted("uncertain");
    let otherwise = match (are_all_uncertain, allow_uncertain) {
        (false, _) => "The two sides differ in what is named above.",
        (true, false) => {
            "No difference was found, but what is named above is NOT verified. Look at it, and then pass --allow-uncertain."
        }
        (true, true) => "No difference was found. What is named above is not verified.",
    };
    let report = report.conclude(format!("The target has everything {covered}.{rest}"), format!("{otherwise}{rest}"));
    Ok(Report { ok: report.ok || (are_all_uncertain && allow_uncertain), ..report })
}

/// What the compared runs refer to.
#[derive(Default)]
struct Met {
    references: References,
    names: Names,
    is_open: bool,
}

impl Met {
    fn of(original: &Described, has_gone_on: bool, history: &[HistoryEvent]) -> Self {
        let (mut references, mut names) = (References::of(original), Names::default());
        references.add_events(original, history);
        names.add_attributes(original.info.search_attributes.as_ref());
        names.add_queue(&original.info.task_queue);
        history.iter().filter_map(events::activity_queue).for_each(|queue| names.add_queue(queue));
        Self { references, names, is_open: original.is_open() || has_gone_on }
    }
}

struct Pass<'p> {
    migration: &'p Arc<Migration>,
    phase: Phase,
    progress: Progress,
    /// The ids of the compared runs that are open on either side, or were at the hand-over.
    open: HashSet<String>,
    met: Met,
}

impl Pass<'_> {
    async fn compare(
        &mut self,
        all: impl Stream<Item = anyhow::Result<WorkflowExecution>>,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let (migration, phase) = (self.migration, self.phase);
        let mut verdicts = runs::in_parallel(all, |run| {
            let (migration, mut met) = (migration.clone(), Met::default());
            async move {
                match compare_run(&migration, phase, &run, &mut met).await {
                    Err(failed) if failed.is_about_item() => Ok((Verdict::Differs(failed.to_string()), run, met)),
                    verdict => Ok((verdict?, run, met)),
                }
            }
        });
        while let Some((verdict, run, met)) = verdicts.try_next().await? {
            self.progress.advance();
            self.open.extend(met.is_open.then(|| run.run_id.clone()));
            self.met.references.merge(&run, met.references);
            self.met.names.merge(met.names);
            match verdict {
                Verdict::Equal => report.count("equal_runs", 1),
                Verdict::Uncertain(why) => report.uncertain(Problem::of_run(&run, why)),
                Verdict::Skipped => report.count("skipped_runs", 1),
                Verdict::Differs(how) => report.problem_once(Problem::of_run(&run, how)),
            }
        }
        Ok(())
    }

    /// Compares the runs that only the target's list, a schedule or another run names.
    async fn compare_unlisted(&mut self, began: i64, report: &mut Report) -> anyhow::Result<()> {
        let (source, target) = (&self.migration.source, &self.migration.target);
        let cut = if let Phase::Finished(cut) = self.phase { cut } else { i64::MAX };
        let mut query = target.open_runs_query().await?.to_owned();
        if let Phase::Finished(cut) = self.phase {
            query += &format!(" OR (StartTime <= '{0}' AND CloseTime > '{0}')", rfc3339(cut));
        }
        let copies = runs::listed(target, &query).try_filter_map(|info| {
            let run = Some(runs::execution(&info))
                .filter(|run| time_of(info.start_time) <= cut && !self.open.contains(&run.run_id));
            std::future::ready(Ok(run))
        });
        let mut unlisted: Vec<_> = copies.try_collect().await?;
        for id in schedules::ids(source).await? {
            let actions =
                schedules::describe(source, &id).await?.map(|it| it.info().recent_actions).unwrap_or_default();
            actions.into_iter().filter_map(|it| it.start_workflow_result).for_each(|run| self.met.references.add(&run));
        }
        loop {
            self.compare(futures::stream::iter(unlisted).map(Ok), report).await?;
            unlisted = self.met.references.follow(source, began, report).await?;
            if unlisted.is_empty() {
                return Ok(schedules::report_unlisted(source, &self.met.names.schedules, report).await?);
            }
        }
    }
}

/// Returns whether an attempt that began at this time was given out after the hand-over.
fn is_late(migration: &Migration, phase: Phase, started: i64) -> bool {
    // The polls that an Everstep source had admitted end after the last pass has begun.
    let margin =
        if migration.source.is_everstep() { 2 * crate::to_everstep::SEALING_TIME.as_nanos() as i64 } else { 0 };
    matches!(phase, Phase::Finished(cut) | Phase::Cut(cut) if started > cut + margin)
}

async fn phase(migration: &Migration) -> anyhow::Result<Phase> {
    let target = &migration.target;
    let missing = || format!("{target} has no copy of the namespace {:?}", target.namespace);
    if !migration.target.is_everstep() {
        return Ok(to_temporal::find(migration)
            .await?
            .with_context(missing)?
            .cut
            .map_or(Phase::CopyingClosed, Phase::Cut));
    }
    let namespace = target.migration().await?.namespace;
    let namespace = namespace
        .filter(|namespace| namespace.id == migration.namespace_id() && namespace.import_epoch != 0)
        .with_context(missing)?;
    let is_copying = namespace.migration.is_some_and(|migration| migration.stage() == Stage::Copying);
    Ok(if is_copying { Phase::Copying } else { Phase::Finished(namespace.import_cut) })
}

async fn compare_run(
    migration: &Migration,
    phase: Phase,
    run: &WorkflowExecution,
    met: &mut Met,
) -> Result<Verdict, Failed> {
    let (source, target) = (&migration.source, &migration.target);
    let (original, copy) = (runs::describe(source, run).await?, runs::describe(target, run).await?);
    let Some(original) = original else { return Ok(without_original(phase, copy)) };
    let longer = copy.as_ref().filter(|copy| copy.info.history_length > original.info.history_length);
    let _memory = migration.memory.reserve(longer.unwrap_or(&original)).await;
    let Some(history) = runs::history(source, run, original.info.history_length).await? else {
        return Ok(Verdict::Skipped);
    };
    *met = Met::of(&original, copy.as_ref().is_some_and(|copy| has_gone_on(phase, copy)), &history);
    let moved = match phase {
        _ if copy.is_none() => 0,
        Phase::Copying | Phase::Finished(_) => {
            target.copies(std::slice::from_ref(run)).await?.first().map_or(0, |copy| copy.history_length) as usize
        }
        Phase::CopyingClosed => history.len(),
        Phase::Cut(cut) => events::length_at(&history, cut),
    };
    let has_expired = has_expired(migration, time_of(original.info.close_time));
    let later = history.get(moved..).unwrap_or_default();
    let is_handed_over = matches!(phase, Phase::Finished(_) | Phase::Cut(_));
    let Some(copy) = copy else { return Ok(without_copy(phase, &original, &history, has_expired)) };
    if let Some(task) = unrecorded::late_task(migration, phase, &original, &history, moved) {
        return Ok(Verdict::Differs(format!("a worker has run its {task} at the source after the hand-over")));
    }
    // An activity's Started event is written when the activity ends, which may be by a timeout long after the hand-over.
    let is_used = |event: &HistoryEvent| match event.event_type() {
        EventType::ActivityTaskStarted => is_late(migration, phase, time_of(event.event_time)),
        _ => events::is_from_outside(event),
    };
    if let Some(event) = later.iter().find(|event| !is_handed_over || is_used(event)) {
        let (id, kind) = (event.event_id, event.event_type());
        return Ok(Verdict::Differs(format!("the target lacks event {id} ({kind:?}) and what follows it")));
    }
    let length = if is_handed_over { copy.info.history_length } else { moved as i64 };
    let copied = runs::history(target, run, length).await?.unwrap_or_default();
    let both =
        timeouts::Run { migration, phase, original: &original, copy: &copy, history: &history, copied: &copied, moved };
    if let Some(how) = history_difference(run, &history, &copied, moved).or_else(|| both.lost_activity()) {
        return Ok(Verdict::Differs(how));
    }
    let owes_callback = original.rest.callbacks.iter().any(|callback| callbacks::is_due(callback.state()));
    if is_handed_over && owes_callback && (original.is_open() || later.is_empty()) {
        return Ok(Verdict::Differs(OWED_CALLBACK.into()));
    }
    let equal = both
        .doubt()
        .or_else(|| unrecorded::doubt(migration, phase, &original, &copy))
        .map_or(Verdict::Equal, Verdict::Uncertain);
    let is_at_rest = !is_handed_over || (!original.is_open() && later.is_empty());
    Ok(is_at_rest
        .then(|| difference(&original, &copy, migration.target.is_everstep()))
        .flatten()
        .map_or(equal, |what| Verdict::Differs(format!("its {what} differs"))))
}

/// Compares the events that were moved.
fn history_difference(
    run: &WorkflowExecution,
    original: &[HistoryEvent],
    copied: &[HistoryEvent],
    moved: usize,
) -> Option<String> {
    let comparable = |event: Option<&HistoryEvent>| event.map(|event| comparable(event.clone(), run));
    let at = (0..moved).find(|at| comparable(original.get(*at)) != comparable(copied.get(*at)))?;
    Some(format!("event {} differs", at + 1))
}

/// Returns whether a copy is open, or has closed since the hand-over.
fn has_gone_on(phase: Phase, copy: &Described) -> bool {
    copy.is_open() || matches!(phase, Phase::Finished(cut) if time_of(copy.info.close_time) > cut)
}

fn without_copy(phase: Phase, original: &Described, history: &[HistoryEvent], has_expired: bool) -> Verdict {
    let missing = if has_expired { Verdict::Skipped } else { Verdict::Differs("the target does not have it".into()) };
    let (Phase::Finished(cut) | Phase::Cut(cut)) = phase else { return missing };
    if time_of(original.info.start_time) <= cut || history.iter().any(events::is_from_outside) {
        return missing;
    }
    match events::scheduled_time(history) {
        Some(time) if time > cut => {
            Verdict::Differs("a schedule has started it at the source after the hand-over".into())
        }
        // A pause does not hold back a time that waits as part of a backfill.
        Some(_) => Verdict::Uncertain(
            "the source has started this time of a schedule for a backfill: see whether the target has it too, and leave no worker at the source",
        ),
        // The source goes on starting retries and cron runs, which have never had a worker.
        None => Verdict::Skipped,
    }
}

fn without_original(phase: Phase, copy: Option<Described>) -> Verdict {
    match (phase, copy) {
        (Phase::Finished(cut), Some(copy)) if time_of(copy.info.start_time) <= cut && has_gone_on(phase, &copy) => {
            Verdict::Uncertain(DELETED)
        }
        _ => Verdict::Skipped,
    }
}

fn retention(namespace: &DescribeNamespaceResponse) -> i64 {
    nanos_or_zero(namespace.config.as_ref().and_then(|config| config.workflow_execution_retention_ttl.as_ref()))
}

fn has_expired(migration: &Migration, close_time: i64) -> bool {
    close_time != 0 && close_time.saturating_add(retention(&migration.namespace)) <= now()
}

/// Removes from an event what a server chooses for itself.
pub fn comparable(mut event: HistoryEvent, run: &WorkflowExecution) -> HistoryEvent {
    fill_in(&mut event, "", &run.workflow_id, &run.run_id);
    (event.version, event.task_id) = (0, 0);
    events::namespace_id(&mut event).into_iter().for_each(String::clear);
    events::remove_callbacks(&mut event);
    if let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = &mut event.attributes {
        let points = started.prev_auto_reset_points.iter_mut().flat_map(|all| &mut all.points);
        points.for_each(|point| point.expire_time = None);
        // An export names the run that a reset has made of the parent.
        started.parent_workflow_execution.iter_mut().for_each(|parent| parent.run_id.clear());
    }
    for value in events::search_attributes(&mut event).into_iter().flat_map(|all| all.indexed_fields.values_mut()) {
        value.metadata.remove("type");
    }
    event
}

/// Returns a part in which the descriptions of two runs with the same history differ.
fn difference(original: &Described, copy: &Described, keeps_attempts: bool) -> Option<&'static str> {
    let attributes = |run: &Described| -> BTreeMap<_, _> {
        let all = run.info.search_attributes.clone().unwrap_or_default().indexed_fields.into_iter();
        let custom =
            all.filter(|(name, value)| settings::is_custom(name) && !statemachine::workflow::evolve::is_null(value));
        custom.map(|(name, value)| (name, value.data)).collect()
    };
    let memo = |run: &Described| run.info.memo.clone().unwrap_or_default().fields;
    let activities = |run: &Described| -> BTreeMap<_, _> {
        let all = run.rest.pending_activities.iter().filter(|_| run.is_open() && keeps_attempts);
        let details =
            |details: &Option<proto::temporal::api::common::v1::Payloads>| details.clone().unwrap_or_default().payloads;
        all.map(|one| (one.activity_id.clone(), (one.attempt.max(1), one.paused, details(&one.heartbeat_details))))
            .collect()
    };
    let parts = [
        ("status", original.info.status == copy.info.status),
        ("workflow type", original.info.r#type == copy.info.r#type),
        ("task queue", original.info.task_queue == copy.info.task_queue),
        ("memo", memo(original) == memo(copy)),
        ("set of search attributes", attributes(original) == attributes(copy)),
        ("state of pending activities", activities(original) == activities(copy)),
    ];
    parts.into_iter().find(|(_, is_equal)| !is_equal).map(|(what, _)| what)
}
