//! Finds the runs that Temporal's lists lack, by following what other runs and schedules say about them. A visibility store
//! can lose rows, and an index can be rebuilt in part.

use std::collections::{BTreeMap, HashSet};

use futures::{StreamExt, TryStreamExt};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::{EventType, WorkflowExecutionStatus as Status};
use proto::temporal::api::history::v1::HistoryEvent;

use crate::report::Problem;
use crate::runs::{self, Described};
use crate::server::Failed;
use crate::{events, Report, Server};

/// The workflow ids that may have an open run which nobody has read.
#[derive(Default)]
pub struct References {
    /// Each with the open parent that waits for it, if there is one.
    wanted: BTreeMap<String, Option<WorkflowExecution>>,
    /// Hashes of the ids whose latest run has been looked at.
    known: HashSet<[u8; 16]>,
}

fn hash(workflow_id: &str) -> [u8; 16] {
    blake3::hash(workflow_id.as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default()
}

impl References {
    /// Returns what a run's description refers to.
    pub fn of(run: &Described) -> Self {
        let mut all = Self::default();
        for child in &run.rest.pending_children {
            all.add(&child.workflow_id, (run.is_open() && !child.run_id.is_empty()).then(|| run.execution.clone()));
        }
        run.info.parent_execution.iter().for_each(|parent| all.add(&parent.workflow_id, None));
        match run.info.status() {
            Status::Running | Status::Paused => all.mark_as_read(&run.execution.workflow_id),
            Status::Completed | Status::Canceled => {}
            _ => all.add(&run.execution.workflow_id, None),
        }
        all
    }

    /// Adds the next run of the chain, and the workflows that an open run has sent messages to. Children that have not
    /// closed are in the description.
    pub fn add_events(&mut self, run: &Described, history: &[HistoryEvent]) {
        let is_message =
            |event: &&HistoryEvent| run.is_open() && event.event_type() != EventType::ChildWorkflowExecutionStarted;
        for event in history.iter().filter(is_message).chain(history.last()) {
            events::related_run(&run.execution.workflow_id, event)
                .into_iter()
                .for_each(|other| self.add(&other.workflow_id, None));
        }
    }

    pub fn add(&mut self, workflow_id: &str, parent: Option<WorkflowExecution>) {
        if !self.known.contains(&hash(workflow_id)) {
            let waiting = self.wanted.entry(workflow_id.into()).or_default();
            *waiting = waiting.take().or(parent);
        }
    }

    pub fn mark_as_read(&mut self, workflow_id: &str) {
        self.known.insert(hash(workflow_id));
    }

    pub fn merge(&mut self, other: Self) {
        self.known.extend(other.known);
        other.wanted.into_iter().for_each(|(id, parent)| self.add(&id, parent));
    }

    /// Returns the unread runs that are open or awaited, and reports those that cannot be found. Reading them may add
    /// references, so call it until it returns none.
    pub async fn follow(&mut self, source: &Server, report: &mut Report) -> Result<Vec<WorkflowExecution>, Failed> {
        let mut wanted = std::mem::take(&mut self.wanted);
        // Everstep's lists are exact.
        wanted.retain(|id, _| !source.is_everstep() && self.known.insert(hash(id)));
        let described = futures::stream::iter(wanted).map(|(workflow_id, parent)| async move {
            let latest = WorkflowExecution { workflow_id, run_id: String::new() };
            match runs::describe(source, &latest).await {
                Err(failed) if !failed.is_about_item() => Err(failed),
                found => Ok((latest, parent, found)),
            }
        });
        let (mut described, mut unread) = (described.buffer_unordered(runs::CONCURRENCY), Vec::new());
        while let Some((latest, parent, found)) = described.try_next().await? {
            match (found, parent) {
                (Ok(Some(run)), parent) => unread.extend((run.is_open() || parent.is_some()).then_some(run.execution)),
                (Ok(None), None) => {}
                (Ok(None), Some(parent)) => {
                    let reason = format!("it waits for the child {:?}, which {source} does not have; the target would report that child as terminated", latest.workflow_id);
                    report.problem_once(Problem::of_run(&parent, reason));
                }
                (Err(failed), _) => report.problem_once(Problem::of_run(&latest, failed)),
            }
        }
        Ok(unread)
    }
}
