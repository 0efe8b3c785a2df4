//! Finds the runs that Temporal's lists lack, by following what other runs and schedules say about them. A visibility store
//! can lose rows, and an index can be rebuilt in part.

use std::collections::{BTreeMap, HashSet};

use futures::{StreamExt, TryStreamExt};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use proto::temporal::api::history::v1::HistoryEvent;

use crate::report::Problem;
use crate::runs::{self, Described};
use crate::server::Failed;
use crate::{Report, Server, events, time_of};

/// Returns the words that limit a step's result to what it can have seen of the source, and notes what it cannot.
pub fn covered(source: &Server, report: &mut Report) -> &'static str {
    if source.is_everstep() {
        return "of the source";
    }
    report.note(
"not checked: Temporal's API cannot show a workflow or schedule that its visibility store has lost and that nothing refers \
         to. It stays behind; after a loss in that store, rebuild it before `finish`",
);
    "that Temporal lists or refers to"
}

/// The runs that others name and that nobody has read. An empty run id stands for the latest run of a workflow id.
#[derive(Default)]
pub struct References {
    /// By workflow id and run id, each with the open parent that waits for it, if there is one.
    wanted: BTreeMap<(String, String), Option<WorkflowExecution>>,
    read: HashSet<[u8; 16]>,
}

fn hash((workflow_id, run_id): &(String, String)) -> [u8; 16] {
    blake3::hash([run_id, "/", workflow_id].concat().as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default()
}

fn key(run: &WorkflowExecution) -> (String, String) {
    (run.workflow_id.clone(), run.run_id.clone())
}

impl References {
    /// Returns what a run's description refers to.
    pub fn of(run: &Described) -> Self {
        let mut all = Self::default();
        for child in &run.rest.pending_children {
            let parent = (run.is_open() && !child.run_id.is_empty()).then(|| run.execution.clone());
            all.want((child.workflow_id.clone(), String::new()), parent);
        }
        run.info.parent_execution.iter().for_each(|parent| all.add(parent));
        all.mark_as_read(&run.execution, run.is_open());
        let is_reset = run.rest.workflow_extended_info.as_ref().is_some_and(|info| !info.reset_run_id.is_empty());
        if is_reset || !matches!(run.info.status(), Status::Completed | Status::Canceled) {
            all.add(&run.execution);
        }
        all
    }

    /// Adds the neighbours of a run in its chain, its children, and the workflows that it has sent messages to.
    pub fn add_events(&mut self, run: &Described, history: &[HistoryEvent]) {
        for other in history.iter().filter_map(|event| events::related_run(&run.execution.workflow_id, event)) {
            self.want(key(&other), None);
        }
    }

    /// Adds a run and the latest run of its workflow id, since the runs between the two may have expired.
    pub fn add(&mut self, run: &WorkflowExecution) {
        self.want(key(run), None);
        self.want((run.workflow_id.clone(), String::new()), None);
    }

    fn want(&mut self, run: (String, String), parent: Option<WorkflowExecution>) {
        if !self.read.contains(&hash(&run)) {
            let waiting = self.wanted.entry(run).or_default();
            *waiting = waiting.take().or(parent);
        }
    }

    pub fn mark_as_read(&mut self, run: &WorkflowExecution, is_open: bool) {
        for run in std::iter::once(key(run)).chain(is_open.then(|| (run.workflow_id.clone(), String::new()))) {
            self.read.insert(hash(&run));
            self.wanted.remove(&run);
        }
    }

    /// Adds what was found in one run.
    pub fn merge(&mut self, run: &WorkflowExecution, found: Self) {
        self.wanted.remove(&key(run));
        self.read.extend(found.read);
        found.wanted.into_iter().for_each(|(other, parent)| self.want(other, parent));
    }

    /// Returns the wanted runs whose ids are known.
    pub fn named(&self) -> Vec<WorkflowExecution> {
        let named = self.wanted.keys().filter(|(_, run_id)| !run_id.is_empty()).cloned();
        named.map(|(workflow_id, run_id)| WorkflowExecution { workflow_id, run_id }).collect()
    }

    /// Returns the unread runs that have started by the time `until`, and reports the awaited ones that cannot be found.
    /// Reading them may add references, so call it until it returns none.
    pub async fn follow(
        &mut self,
        source: &Server,
        until: i64,
        report: &mut Report,
    ) -> Result<Vec<WorkflowExecution>, Failed> {
        let mut unread = Vec::new();
        // Everstep's lists are exact.
        while !source.is_everstep() && !self.wanted.is_empty() {
            let mut wanted = std::mem::take(&mut self.wanted);
            wanted.retain(|run, _| !self.read.contains(&hash(run)));
            let described = futures::stream::iter(wanted).map(|((workflow_id, run_id), parent)| async move {
                let named = WorkflowExecution { workflow_id, run_id };
                match runs::describe(source, &named).await {
                    Err(failed) if !failed.is_about_item() => Err(failed),
                    found => Ok((named, parent, found)),
                }
            });
            let mut described = described.buffer_unordered(runs::CONCURRENCY);
            while let Some((named, parent, found)) = described.try_next().await? {
                match (found, parent) {
                    (Ok(Some(run)), _) => {
                        let is_new =
                            time_of(run.info.start_time) <= until && self.read.insert(hash(&key(&run.execution)));
                        unread.extend(is_new.then_some(run.execution));
                    }
                    (Ok(None), None) => self.add(&named),
                    (Ok(None), Some(parent)) => {
                        let reason = format!(
                            "it waits for the child {:?}, which {source} does not have; the target would report that child as terminated",
                            named.workflow_id
                        );
                        report.problem_once(Problem::of_run(&parent, reason));
                    }
                    (Err(failed), _) => report.problem_once(Problem::of_run(&named, failed)),
                }
                self.mark_as_read(&named, false);
            }
        }
        Ok(unread)
    }
}
