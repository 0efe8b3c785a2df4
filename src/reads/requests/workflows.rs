//! Reads of one workflow.

use everstep_base::nexus::links;
use everstep_base::{blocking, clock};
use proto::everstep::migration_service::v1::GetCopiesResponse;
use proto::temporal::api::common::v1::Link;
use proto::temporal::api::enums::v1::UpdateWorkflowExecutionLifecycleStage as Stage;
use proto::temporal::api::workflowservice::v1::DescribeWorkflowExecutionResponse;
use statemachine::deployment::route;
use statemachine::time::SECOND;
use statemachine::update::outcome::{self, Progress};
use statemachine::{Kv, migration, tables};

use super::{
    Cost, DescribeRun, FoundCurrent, FoundRun, GetCopies, GetCurrent, GetHistory, GetHistorySize, GetPending, GetRun,
    GetTaskHistory, GetUpdate, GetUpdateLink, HistoryPage, InTime, Pending, Read, Total, UpdateProgress, required,
};
use crate::describe::{self, resolve};
use crate::history::{self, Step};
use crate::{Decided, pending};

/// The events of a run younger than this are assumed to be still in memory, so reading them does not block on the disk.
const WRITTEN_LATELY: i64 = 60 * SECOND;

impl Read for GetRun {
    type Output = FoundRun;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let (_, run) = resolve(rows, &self.namespace_id, &self.workflow_id, &self.run_id)?;
        let may_be_stale = statemachine::workflow::stale_cache::may_be_stale(&tables::shard_row(rows)?, &run);
        Ok(FoundRun { version: route::of_workflow(&route::Stored(rows), &run)?, may_be_stale, run: Some(*run) })
    }
}

impl Read for GetCurrent {
    type Output = FoundCurrent;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        Ok(FoundCurrent { current: tables::current(rows, &self.namespace_id, &self.workflow_id)? })
    }
}

impl Read for DescribeRun {
    type Output = DescribeWorkflowExecutionResponse;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let mut described =
            describe::describe(rows, &self.namespace_id, &self.workflow_id, &self.run_id, clock::now())?;
        if self.with_signals {
            describe::add_signals(rows, &self.namespace_id, &mut described)?;
        }
        Ok(described)
    }
}

impl Read for GetPending {
    type Output = Pending;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        blocking::in_place(|| pending::pending(rows, &self.namespace_id, &self.workflow_id, &self.run_id))
    }
}

impl Read for GetHistorySize {
    type Output = Total;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let request = required(self.request.as_ref())?;
        Ok(Total { value: history::page_bytes(rows, &self.namespace_id, request, self.payload_bytes as usize)? as i64 })
    }
}

impl Read for GetHistory {
    type Output = HistoryPage;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let request = required(self.request.as_ref())?;
        if self.is_reverse {
            let (history, next) = blocking::in_place(|| history::read_reverse(rows, &self.namespace_id, request))?;
            return Ok(HistoryPage { history: Some(history), next, ..Default::default() });
        }
        let (key, run) = history::find(rows, &self.namespace_id, request)?;
        let read = || history::read_of(rows, key, &run, request);
        // The close event is one recently written row, but reading a full page may block on the disk.
        Ok(match if request.close_event_only { read() } else { blocking::in_place(read) }? {
            Step::Page { history, raw, next } => {
                let serialization_context = describe::serialization_context(rows, key, &run)?;
                HistoryPage { history: Some(history), raw, next, serialization_context, ..Default::default() }
            }
            Step::Wait { token, .. } => HistoryPage { next: Some(token), must_wait: true, ..Default::default() },
        })
    }
}

impl Read for GetTaskHistory {
    type Output = HistoryPage;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let task = required(self.task.as_ref())?;
        let (key, run) = resolve(rows, &task.namespace_id, &task.workflow_id, &task.run_id)?;
        let page = if self.is_query { history::query_history } else { history::task_history };
        let read = || page(rows, key, &run, self.first_event_id);
        let is_new = self.first_event_id > 1 || clock::now() - run.start_time < WRITTEN_LATELY;
        let (history, next) = if is_new && !self.is_query { read()? } else { blocking::in_place(read)? };
        let updates = if self.is_query { Vec::new() } else { outcome::sent_with(rows, key, &run, task.stamp)? };
        Ok(HistoryPage { history: Some(history), next, updates, ..Default::default() })
    }
}

impl Read for GetUpdate {
    type Output = UpdateProgress;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let (key, run) = resolve(rows, &self.namespace_id, &self.workflow_id, &self.run_id)?;
        let find = if self.is_admitted { outcome::of_admitted } else { outcome::look_up };
        let (stage, outcome) = match find(rows, key, &run, &self.update_id)? {
            Progress::Admitted => (Stage::Admitted, None),
            Progress::Accepted => (Stage::Accepted, None),
            Progress::Done(outcome) => (Stage::Completed, Some(outcome)),
        };
        let request = outcome.as_ref().map(|_| outcome::accepted_request(rows, key, &self.update_id)).transpose()?;
        let serialization_context = request.flatten().and_then(|it| it.propagated_nexus_serialization_context);
        Ok(UpdateProgress { run_id: run.run_id, stage: stage.into(), outcome, serialization_context })
    }
}

impl Read for GetUpdateLink {
    type Output = Link;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let named = required(self.update.as_ref())?;
        let (key, run) = resolve(rows, &named.namespace_id, &named.workflow_id, &named.run_id)?;
        let update = tables::update(rows, key, &named.update_id)?.unwrap_or_default();
        Ok(match update.accepted_event_id {
            0 if self.has_outcome => links::to_run(&run, "Update rejected"),
            _ if self.request_id.is_empty() => links::to_update(&run, &update),
            _ => links::to_update_request(&run, self.request_id.clone()),
        })
    }
}

impl Read for GetCopies {
    type Output = GetCopiesResponse;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        &self.namespace_id
    }

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let copied = self.runs.iter().map(|run| migration::copied(rows, &self.namespace_id, run));
        let signal_request_ids = match self.runs.first().filter(|_| self.with_signals) {
            Some(run) => migration::signal_request_ids(rows, &self.namespace_id, run)?,
            None => Vec::new(),
        };
        Ok(GetCopiesResponse { runs: copied.collect::<Result<_, _>>()?, signal_request_ids })
    }
}
