//! The search for workflows that need attention, and its result as a message.

use statemachine::{Kv, TaskType};

use super::lists::share;
use super::stuck_group::Cause;
use super::stuck_run::Failure;
use super::{Cost, FindStuckRuns, InTime, Read, Search, StuckGroup, StuckGroups, StuckRun, open};
use crate::Decided;
use crate::attention::{self, Attention, Group, Reason};
use crate::pending::FailureMessage;

impl Read for FindStuckRuns {
    type Output = StuckGroups;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        self.scope.as_ref().map_or("", |scope| &scope.namespace_id)
    }

    fn run(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Self::Output> {
        self.run_all(&[rows], in_time)
    }
}

impl Search for FindStuckRuns {
    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        one.groups.extend(other.groups);
        one.is_partial |= other.is_partial;
        encode(one.into())
    }

    fn run_all(&self, shards: &[&dyn Kv], in_time: InTime<'_>) -> Decided<Self::Output> {
        let ((namespace, _, now), mut found) = (open(self.scope.as_ref())?, Attention::default());
        for rows in shards {
            attention::search(*rows, &namespace, now, &share(shards.len(), in_time), &mut found)?;
        }
        Ok(encode(found))
    }
}

fn encode(found: Attention) -> StuckGroups {
    let run = |attention::StuckRun { workflow_id, run_id, workflow_type, message, attempt }| {
        let failure = message.map(|message| match message {
            FailureMessage::Text(text) => Failure::Text(text),
            FailureMessage::Encoded(payload) => Failure::Encoded(payload),
        });
        StuckRun { workflow_id, run_id, workflow_type, attempt, failure }
    };
    let group = |(reason, Group { count, runs, is_encoded })| {
        let (cause, detail) = match reason {
            Reason::Quarantined => (None, String::new()),
            Reason::WaitsForParent { queue, lane } => (Some(Cause::LimitedQueue(queue)), lane),
            Reason::TaskFails { workflow_type, pattern } => (Some(Cause::WorkflowType(workflow_type)), pattern),
            Reason::ActivityRetries { activity_type, pattern } => (Some(Cause::ActivityType(activity_type)), pattern),
            Reason::WorkerLost { activity_type } => (Some(Cause::LostActivityType(activity_type)), String::new()),
            Reason::OperationRetries { endpoint, pattern } => (Some(Cause::Endpoint(endpoint)), pattern),
            Reason::NoWorker { queue, task_type: TaskType::Workflow, version } => {
                (Some(Cause::WorkflowQueue(queue)), version)
            }
            Reason::NoWorker { queue, version, .. } => (Some(Cause::ActivityQueue(queue)), version),
        };
        StuckGroup { cause, detail, count: count as u64, is_encoded, runs: runs.into_iter().map(run).collect() }
    };
    StuckGroups { is_partial: found.is_partial, groups: found.groups.into_iter().map(group).collect() }
}

/// Joins the groups that have the same reason.
impl From<StuckGroups> for Attention {
    fn from(stuck: StuckGroups) -> Self {
        let mut found = Self::default();
        for StuckGroup { cause, detail, count, is_encoded, runs } in stuck.groups {
            let (reason, unlisted) = (reason(cause, detail), (count as usize).saturating_sub(runs.len()));
            for StuckRun { workflow_id, run_id, workflow_type, attempt, failure } in runs {
                let message = failure.map(|failure| match failure {
                    Failure::Text(text) => FailureMessage::Text(text),
                    Failure::Encoded(payload) => FailureMessage::Encoded(payload),
                });
                found.add(reason.clone(), attention::StuckRun { workflow_id, run_id, workflow_type, message, attempt });
            }
            if let Some(group) = found.groups.get_mut(&reason) {
                group.count += unlisted;
                group.is_encoded |= is_encoded;
            }
        }
        found.is_partial |= stuck.is_partial;
        found
    }
}

fn reason(cause: Option<Cause>, detail: String) -> Reason {
    match cause {
        None => Reason::Quarantined,
        Some(Cause::LimitedQueue(queue)) => Reason::WaitsForParent { queue, lane: detail },
        Some(Cause::WorkflowType(workflow_type)) => Reason::TaskFails { workflow_type, pattern: detail },
        Some(Cause::ActivityType(activity_type)) => Reason::ActivityRetries { activity_type, pattern: detail },
        Some(Cause::LostActivityType(activity_type)) => Reason::WorkerLost { activity_type },
        Some(Cause::Endpoint(endpoint)) => Reason::OperationRetries { endpoint, pattern: detail },
        Some(Cause::WorkflowQueue(queue)) => Reason::NoWorker { queue, task_type: TaskType::Workflow, version: detail },
        Some(Cause::ActivityQueue(queue)) => Reason::NoWorker { queue, task_type: TaskType::Activity, version: detail },
    }
}
