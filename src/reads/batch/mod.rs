//! What a batch operation reads: its job, its targets, and the run or event to which its operation applies.

mod chains;
mod reset;

use std::collections::BTreeSet;

use everstep_base::blocking;
use proto::everstep::batch::v1::Target;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use statemachine::op::Op;
use statemachine::workflow::run;
use statemachine::{Fault, Kv, Reject, standalone, tables};

use crate::page::{Limit, PageRequest, merge_pages};
use crate::query::Query;
use crate::requests::{
    Cost, CountTargets, FindTargets, FindUnreachedRun, FoundJob, GetJob, InTime, ListKind, Listed, PlanReset, Read,
    ResolveTarget, Search, Total, open, required,
};
use crate::{Decided, count, visibility};

impl Read for GetJob {
    type Output = FoundJob;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let (key, job) = tables::batch_named(rows, &self.namespace_id, &self.job_id)?
            .ok_or_else(|| Reject::not_found(format!("workflow not found for ID: {}", self.job_id)))?;
        Ok(FoundJob { job: Some(job), request: tables::batch_start(rows, key)?.unwrap_or_default().request })
    }
}

impl Read for FindTargets {
    type Output = Listed;
    const COST: Cost = Cost::Background;

    fn run(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Self::Output> {
        self.run_all(&[rows], in_time)
    }
}

impl Search for FindTargets {
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output {
        merge_pages(one, other, Limit::of_page(self.size))
    }

    fn run_all(&self, shards: &[&dyn Kv], in_time: InTime<'_>) -> Decided<Self::Output> {
        let (namespace, list, until) = open(self.scope.as_ref())?;
        let checked =
            |text: &str| Query::for_list_at(text, &namespace.search_attributes, list, until).map_err(Reject::from);
        let query = checked(&match self.is_continued {
            true => chains::closed_since(until),
            false => self.query.clone(),
        })?;
        let request = PageRequest::new(self.size, &self.after, in_time);
        let mut page = Listed::from(visibility::page_of(shards, (&namespace, list), &query, &request)?);
        let continued = chains::Continued {
            namespace_id: &namespace.id,
            job: &self.job,
            query: &checked(&self.visibility_query)?,
            in_progress: self.in_progress.iter().cloned().collect(),
        };
        let only = BTreeSet::from_iter(&self.only);
        for entry in &mut page.entries {
            let info = entry.execution.take().unwrap_or_default();
            // Only the run's own shard finds it.
            let target = |rows: &&dyn Kv| match self.is_continued {
                true => continued.target(*rows, info.clone()).transpose(),
                false => matching(self, *rows, &namespace.id, info.execution.clone()?).transpose(),
            };
            let is_confirmed =
                |it: &Target| only.is_empty() || only.contains(&it.workflow_id) || only.contains(&it.run_id);
            entry.target = shards.iter().find_map(target).transpose()?.filter(is_confirmed);
        }
        Ok(page)
    }
}

/// Returns the target for an execution that matches the query.
fn matching(
    wanted: &FindTargets,
    rows: &dyn Kv,
    namespace_id: &str,
    WorkflowExecution { workflow_id, run_id }: WorkflowExecution,
) -> Result<Option<Target>, Fault> {
    let target = Target { workflow_id, run_id, ..Default::default() };
    if !wanted.only_latest && !wanted.follows_chains {
        return Ok(Some(target));
    }
    let Some(run) = run::find(rows, namespace_id, &target.workflow_id, &target.run_id)? else { return Ok(None) };
    if wanted.follows_chains {
        return Ok(Some(Target { first_run_id: run.row.first_run_id, ..target }));
    }
    let latest = tables::current(rows, namespace_id, &target.workflow_id)?;
    Ok(latest.is_none_or(|latest| latest.run_id == target.run_id).then_some(target))
}

impl Read for CountTargets {
    type Output = Total;
    const COST: Cost = Cost::Background;

    fn run(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Self::Output> {
        let targets = required(self.targets.as_ref())?;
        if !self.is_exact {
            let (namespace, list, until) = open(targets.scope.as_ref())?;
            let query =
                Query::for_list_at(&targets.query, &namespace.search_attributes, list, until).map_err(Reject::from)?;
            return Ok(Total { value: count::count_of(&[rows], (&namespace, list), &query, in_time)?.count });
        }
        let (mut targets, mut value) = (targets.clone(), 0);
        loop {
            let page = targets.run(rows, in_time)?;
            value += page.entries.iter().filter(|entry| entry.target.is_some()).count() as i64;
            if page.next.is_empty() && (targets.is_continued || !targets.follows_chains) {
                return Ok(Total { value });
            }
            targets.is_continued |= page.next.is_empty();
            targets.after = page.next;
        }
    }
}

/// Names the latest run. A workflow's target also has its chain's first run id, so that the operation can follow the chain.
impl Read for ResolveTarget {
    type Output = Target;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let mut target = Target { workflow_id: self.id.clone(), ..Default::default() };
        if self.list() == ListKind::Activities {
            let found = standalone::find(rows, &self.namespace_id, &self.id, "")?;
            target.run_id = found.map(|(_, execution)| execution.run_id).unwrap_or_default();
        } else if let Some(run) = run::find(rows, &self.namespace_id, &self.id, "")? {
            (target.run_id, target.first_run_id) = (run.row.run_id, run.row.first_run_id);
        }
        Ok(target)
    }
}

/// The run id is empty if there is no such run.
impl Read for FindUnreachedRun {
    type Output = Target;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let target = required(self.target.clone())?;
        let found = blocking::in_place(|| chains::unreached_run(rows, &self.namespace_id, &self.job, &target))?;
        Ok(Target { run_id: found.unwrap_or_default(), ..target })
    }
}

impl Read for PlanReset {
    type Output = Op;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let (start, target) = required(self.start.as_ref().zip(self.target.as_ref()))?;
        let Some(Operation::ResetOperation(operation)) = &required(start.request.as_ref())?.operation else {
            return Err(Fault::corrupt("read", "the job is no reset").into());
        };
        let target =
            if target.run_id.is_empty() { reset::failed_end(rows, start, target)? } else { Some(target.clone()) };
        Ok(Op { kind: target.map(|target| reset::op(rows, (start, &self.job), operation, &target)).transpose()? })
    }
}
