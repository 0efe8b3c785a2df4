//! Hands one run to Temporal's AdminService, which rebuilds the run's state from its history.

use proto::Message;
use proto::temporal::api::common::v1::{DataBlob, WorkflowExecution};
use proto::temporal::api::enums::v1::{CallbackState, EncodingType, EventType, WorkflowExecutionStatus};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{History, HistoryEvent, WorkflowExecutionStartedEventAttributes as Started};
use proto::temporal::server::api::adminservice::v1::versions::Item;
use proto::temporal::server::api::adminservice::v1::{ImportWorkflowExecutionRequest, Versions};
use statemachine::migration::update_of;
use statemachine::time::SECOND;

use crate::server::{Failed, Server};
use crate::to_everstep::parts::groups;
use crate::{Migration, events, runs, time_of};

/// Maximum size of the batches in one request, unless one alone is larger.
const REQUEST_BYTES: usize = 1 << 20;
/// Maximum number of resets of a parent that are followed.
const RESETS_MAX: usize = 100;

/// The target's namespace.
#[derive(Clone)]
pub struct Target {
    pub namespace_id: String,
    pub failover_version: i64,
}

pub enum Exported {
    Now,
    /// The target has the run already, or the run has started after the cut or been deleted.
    Skipped,
    Refused(String),
}

/// Exports a run as it was at the time `cut`.
pub async fn export(
    migration: &Migration,
    target: &Target,
    run: &WorkflowExecution,
    cut: i64,
) -> anyhow::Result<Exported> {
    let exported = async {
        if let Some(copy) = runs::describe(&migration.target, run).await? {
            return compare_closed(migration, run, &copy, cut).await;
        }
        let Some(described) = runs::describe(&migration.source, run).await? else { return Ok(Exported::Skipped) };
        if let Some(reason) = obstacle(migration, &described) {
            return Ok(Exported::Refused(reason.into()));
        }
        // `finish` looks for those from before the cut at once.
        if cut != i64::MAX && is_id_taken(migration, run).await? {
            return Ok(Exported::Refused(
                "somebody has started a workflow with this id at the target: delete it there".into(),
            ));
        }
        if let Some(reason) = super::trial::expired_activity(migration, &described, 0).await? {
            return Ok(Exported::Refused(reason));
        }
        let _memory = migration.memory.reserve(&described).await;
        let mut history =
            runs::history(&migration.source, run, described.info.history_length).await?.unwrap_or_default();
        let length = events::length_at(&history, cut);
        let is_open = described.is_open() || length < history.len();
        history.truncate(length);
        if history.is_empty() || time_of(described.info.start_time) > cut {
            return Ok(Exported::Skipped);
        }
        if let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) =
            history[0].attributes.as_mut().filter(|_| is_open)
        {
            follow_resets(&migration.source, run, started).await?;
        }
        adapt(&mut history, migration.namespace_id(), target, is_open);
        migration.target.call(send(migration, run, &history).await?).await.map(|_| Exported::Now)
    };
    match exported.await {
        Err(failed) if failed.status.message().contains("global namespace mode") => Err(anyhow::Error::new(failed)
            .context("Temporal imports runs only with `clusterMetadata.enableGlobalNamespace: true`")),
        Err(failed) if failed.is_about_item() && !failed.is_not_offered() => {
            Ok(Exported::Refused(failed.status.message().into()))
        }
        exported => Ok(exported?),
    }
}

/// Returns whether a client has started the run's workflow id at the target. Temporal would stop that workflow without a trace.
async fn is_id_taken(migration: &Migration, run: &WorkflowExecution) -> Result<bool, Failed> {
    let latest = runs::describe(&migration.target, &WorkflowExecution { run_id: String::new(), ..run.clone() }).await?;
    let is_started = |it: &runs::Described| {
        it.is_open() && it.info.first_run_id == it.execution.run_id && it.info.parent_execution.is_none()
    };
    let Some(latest) = latest.filter(is_started) else { return Ok(false) };
    Ok(runs::describe(&migration.source, &latest.execution).await?.is_none())
}

/// Refuses a run that `copy` has taken as closed, if the source has lost its end since, as in a restore or a recovery.
async fn compare_closed(
    migration: &Migration,
    run: &WorkflowExecution,
    copy: &runs::Described,
    cut: i64,
) -> Result<Exported, Failed> {
    let closed = time_of(copy.info.close_time);
    if copy.is_open() || closed >= cut - super::CLOCK_MARGIN {
        return Ok(Exported::Skipped);
    }
    let goes_on = |own: runs::Described| own.is_open() || time_of(own.info.close_time) > closed + SECOND;
    Ok(match runs::describe(&migration.source, run).await?.is_some_and(goes_on) {
        true => {
            Exported::Refused("its copy has an end that the source has lost: delete the workflow at the target".into())
        }
        false => Exported::Skipped,
    })
}

/// Returns why an open run cannot go on at Temporal.
pub fn obstacle(migration: &Migration, run: &runs::Described) -> Option<&'static str> {
    let is_paused = run.info.status() == WorkflowExecutionStatus::Paused;
    let mut waiting = run.rest.callbacks.iter().filter(|callback| callback.state() == CallbackState::Standby);
    let reports_update = run.is_open() && waiting.any(|callback| !update_of(callback).is_empty());
    run.obstacle(migration.namespace_id())
        .or(reports_update.then_some("Temporal cannot import the callback of an update; wait until that has completed"))
        .or(is_paused.then_some("Temporal cannot import a paused workflow; unpause it"))
}

/// Names the run that waits for a child as its parent. Temporal would not find that run if the parent has been reset,
/// because no event links a run to its reset.
async fn follow_resets(source: &Server, child: &WorkflowExecution, started: &mut Started) -> Result<(), Failed> {
    let Some(parent) = started.parent_workflow_execution.as_mut() else { return Ok(()) };
    let mut run = parent.clone();
    for _ in 0..RESETS_MAX {
        let Some(described) = runs::describe(source, &run).await? else { break };
        let reset_run_id = described.rest.workflow_extended_info.unwrap_or_default().reset_run_id;
        if reset_run_id.is_empty() {
            let mut awaited = described.rest.pending_children.iter();
            if awaited
                .any(|it| it.workflow_id == child.workflow_id && it.initiated_id == started.parent_initiated_event_id)
            {
                *parent = run;
            }
            break;
        }
        run.run_id = reset_run_id;
    }
    Ok(())
}

fn adapt(history: &mut [HistoryEvent], namespace_id: &str, target: &Target, is_open: bool) {
    let mut clock = 0;
    for event in history {
        // Of a workflow id's runs, Temporal takes the one with the highest task id for the latest. A run may begin in the
        // instant in which the one before it closes.
        clock = time_of(event.event_time).max(clock);
        (event.version, event.task_id) = (target.failover_version, clock / 1000 + i64::from(is_open));
        if let Some(id) = events::namespace_id(event).filter(|id| *id == namespace_id) {
            id.clone_from(&target.namespace_id);
        }
        if !is_open {
            // Temporal would call them again.
            events::remove_callbacks(event);
        }
    }
}

/// Lets Temporal rebuild an open run, without creating it.
pub async fn rehearse(
    migration: &Migration,
    target: &Target,
    run: &WorkflowExecution,
    mut history: Vec<HistoryEvent>,
) -> Result<(), Failed> {
    adapt(&mut history, migration.namespace_id(), target, true);
    send(migration, run, &history).await.map(drop)
}

/// Sends a history, and returns the request that creates the run.
async fn send(
    migration: &Migration,
    run: &WorkflowExecution,
    history: &[HistoryEvent],
) -> Result<ImportWorkflowExecutionRequest, Failed> {
    // Temporal resets a run only to the end of a batch.
    let batches = groups(history, Message::encoded_len, |event| event.event_type() == EventType::WorkflowTaskStarted);
    let last = history.last().map(|last| Item { event_id: last.event_id, version: last.version });
    let mut request = ImportWorkflowExecutionRequest {
        namespace: migration.target.namespace.clone(),
        execution: Some(run.clone()),
        version_history: Some(Versions { items: last.into_iter().collect() }),
        ..Default::default()
    };
    let batches: Vec<_> = batches.into_iter().map(|events| History::from(events.to_vec()).encode_to_vec()).collect();
    let mut batches = batches.into_iter().peekable();
    while batches.peek().is_some() {
        let mut bytes = 0;
        while let Some(batch) = batches.next_if(|batch| bytes == 0 || bytes + batch.len() <= REQUEST_BYTES) {
            bytes += batch.len();
            request.history_batches.push(DataBlob { encoding_type: EncodingType::Proto3 as i32, data: batch.into() });
        }
        request.token = migration.target.call(request.clone()).await?.token;
        request.history_batches.clear();
    }
    Ok(request)
}
