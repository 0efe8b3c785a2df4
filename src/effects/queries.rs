//! Queries that travel with a workflow task. While a run has a workflow task pending, its queries wait in memory on the
//! shard's leader. The next workflow task to start takes them to a worker, and that task's completion carries the
//! answers. A query that is left without a task is released, and goes to a worker through matching instead.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use everstep_cluster::{Buffered, Directory, LeaderHooks, Queries, QueryResults};
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use proto::everstep::peer::v1::RunRef;
use proto::temporal::api::query::v1::WorkflowQuery;
use statemachine::Rule;
use statemachine::tables::{self, RunKey};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Maximum number of queries waiting on one node.
const WAITING_MAX: usize = 10_000;
/// Maximum number of queries that one workflow task carries.
const PER_TASK_MAX: usize = 5;
/// Interval at which a waiting query checks its run, as the notification that ends the wait may have been lost.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Queries waiting on this node.
pub struct QueryRegistry {
    directory: Arc<Directory>,
    per_run_max: usize,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    runs: HashMap<String, Vec<Waiting>>,
    waiting: usize,
}

struct Waiting {
    id: String,
    shard: u32,
    query: WorkflowQuery,
    /// A workflow task completion that carries this query's answer is being committed.
    answering: bool,
    /// Channel for the query's outcome. `None` is sent if this node has lost the shard's leadership.
    answer: oneshot::Sender<Option<Buffered>>,
}

/// Removes a waiting query when its caller is gone.
struct Ticket {
    state: Arc<Mutex<State>>,
    run_id: String,
    id: String,
}

impl QueryRegistry {
    pub fn new(directory: Arc<Directory>, per_run_max: usize) -> Arc<Self> {
        Arc::new(Self { directory, per_run_max, state: Arc::default() })
    }

    /// Releases a closed run's queries, which then go to a worker through matching. Keeps the queries whose answer is
    /// being committed, because the completion that answers a query may also be the one that closes the run.
    pub(super) fn run_closed(&self, run_id: &str) {
        let mut state = self.lock();
        if state.waiting > 0 {
            state.answer(run_id, |waiting| (!waiting.answering).then_some(Some(Buffered::Dispatch)));
        }
    }

    /// Returns the queries to send with a workflow task that was just started.
    pub(super) fn of_started(&self, task: &statemachine::op::TaskRef) -> Queries {
        self.of_run(&task.run_id)
    }

    fn of_run(&self, run_id: &str) -> Queries {
        let state = self.lock();
        let waiting = state.runs.get(run_id).map(Vec::as_slice).unwrap_or_default();
        // The answers must fit into one completion.
        let max = if self.directory.format().has(Rule::LargeCompletions) { PER_TASK_MAX } else { 1 };
        waiting.iter().take(max).map(|waiting| (waiting.id.clone(), waiting.query.clone())).collect()
    }

    pub(super) fn leadership_lost(&self, shard: u32) {
        let mut state = self.lock();
        let runs: Vec<String> = state.runs.keys().cloned().collect();
        for run_id in runs {
            state.answer(&run_id, |waiting| (waiting.shard == shard).then_some(None));
        }
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, State> {
        self.state.lock()
    }

    fn add(
        &self,
        shard: u32,
        run: &RunRef,
        query: WorkflowQuery,
    ) -> Option<(Ticket, oneshot::Receiver<Option<Buffered>>)> {
        let mut state = self.lock();
        let full = state.runs.get(&run.run_id).is_some_and(|waiting| waiting.len() >= self.per_run_max);
        if full || state.waiting >= WAITING_MAX {
            return None;
        }
        state.waiting += 1;
        let id = uuid::Uuid::new_v4().to_string();
        let (answer, receiver) = oneshot::channel();
        state.runs.entry(run.run_id.clone()).or_default().push(Waiting {
            id: id.clone(),
            shard,
            query,
            answering: false,
            answer,
        });
        Some((Ticket { state: self.state.clone(), run_id: run.run_id.clone(), id }, receiver))
    }
}

impl State {
    /// Ends the wait of each of the run's queries for which `answer` returns an outcome.
    fn answer(&mut self, run_id: &str, mut answer: impl FnMut(&Waiting) -> Option<Option<Buffered>>) {
        let Some(waiting) = self.runs.remove(run_id) else { return };
        let mut left = Vec::new();
        for one in waiting {
            match answer(&one) {
                Some(answer) => {
                    self.waiting -= 1;
                    // Fails if the caller is gone.
                    let _ = one.answer.send(answer);
                }
                None => left.push(one),
            }
        }
        if !left.is_empty() {
            self.runs.insert(run_id.to_owned(), left);
        }
    }
}

impl Ticket {
    fn answering(&self) -> bool {
        let state = self.state.lock();
        let of_run = state.runs.get(&self.run_id).map(Vec::as_slice).unwrap_or_default();
        of_run.iter().any(|waiting| waiting.id == self.id && waiting.answering)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.answer(&self.run_id, |waiting| (waiting.id == self.id).then_some(Some(Buffered::Dispatch)));
    }
}

/// Returns whether the run has a pending workflow task, according to the local replica.
fn task_outstanding(directory: &Directory, shard: u32, run: &RunRef) -> bool {
    let Some(rows) = directory.local(shard).filter(|_| !directory.is_retired(shard)) else { return false };
    let Some(key) = RunKey::new(&run.namespace_id, &run.workflow_id, &run.run_id) else { return false };
    match tables::run(&rows, key) {
        Ok(row) => row.is_some_and(|row| row.task.is_some()),
        Err(fault) => {
            tracing::error!(shard, %fault, "cannot read a run");
            false
        }
    }
}

async fn wait(
    directory: Arc<Directory>,
    shard: u32,
    run: RunRef,
    ticket: &Ticket,
    mut receiver: oneshot::Receiver<Option<Buffered>>,
) -> Option<Buffered> {
    loop {
        if !directory.leads(shard) {
            return None;
        }
        let outstanding = task_outstanding(&directory, shard, &run);
        let time_limit = if outstanding || ticket.answering() { CHECK_INTERVAL } else { Duration::ZERO };
        match timeout(time_limit, &mut receiver).await {
            Ok(answer) => return answer.unwrap_or(Some(Buffered::Dispatch)),
            Err(_) if outstanding => {}
            Err(_) => return Some(Buffered::Dispatch),
        }
    }
}

impl LeaderHooks for QueryRegistry {
    fn task_started(&self, run: &RunRef) -> Queries {
        self.of_run(&run.run_id)
    }

    fn task_completing(&self, run: &RunRef, results: &QueryResults) {
        if results.is_empty() {
            return;
        }
        for waiting in self.lock().runs.get_mut(&run.run_id).into_iter().flatten() {
            waiting.answering |= results.contains_key(&waiting.id);
        }
    }

    fn task_completed(&self, run: &RunRef, mut results: QueryResults, next: bool) {
        self.lock().answer(&run.run_id, |waiting| match results.remove(&waiting.id) {
            Some(result) => Some(Some(Buffered::Answered(result))),
            // The query was not part of this task. It waits for the next workflow task if there is one, and
            // otherwise goes through matching.
            None => (!next).then_some(Some(Buffered::Dispatch)),
        });
    }

    fn buffer_query(&self, shard: u32, run: RunRef, query: WorkflowQuery) -> BoxFuture<'static, Option<Buffered>> {
        if !self.directory.leads(shard) {
            return std::future::ready(None).boxed();
        }
        let Some((ticket, receiver)) = self.add(shard, &run, query) else {
            return std::future::ready(Some(Buffered::Full)).boxed();
        };
        let directory = self.directory.clone();
        async move {
            let answer = wait(directory, shard, run, &ticket, receiver).await;
            drop(ticket);
            answer
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use everstep_cluster::Peers;
    use proto::temporal::api::query::v1::WorkflowQueryResult;

    use super::*;

    fn registry() -> Arc<QueryRegistry> {
        let peers = Peers::new("test", 1, Vec::new()).expect("a printable cluster id");
        QueryRegistry::new(
            Directory::new(Arc::new(peers), everstep_base::config::LiveConfig::new(Default::default())),
            2,
        )
    }

    fn run() -> RunRef {
        RunRef { namespace_id: "n".into(), workflow_id: "w".into(), run_id: "r".into() }
    }

    #[test]
    fn a_completed_task_answers_its_queries_and_releases_the_others() {
        let registry = registry();
        let (_one, mut first) = registry.add(1, &run(), WorkflowQuery::default()).expect("there is room");
        let sent = registry.task_started(&run());
        let (_two, mut second) = registry.add(1, &run(), WorkflowQuery::default()).expect("there is room");
        assert!(registry.add(1, &run(), WorkflowQuery::default()).is_none());
        let results: QueryResults = sent.keys().map(|id| (id.clone(), WorkflowQueryResult::default())).collect();
        registry.task_completed(&run(), results, false);
        assert_eq!(first.try_recv(), Ok(Some(Buffered::Answered(WorkflowQueryResult::default()))));
        assert_eq!(second.try_recv(), Ok(Some(Buffered::Dispatch)));
        assert_eq!(registry.lock().waiting, 0);
    }

    #[test]
    fn closing_a_run_keeps_queries_whose_answer_is_being_committed() {
        let registry = registry();
        let (_one, mut first) = registry.add(1, &run(), WorkflowQuery::default()).expect("there is room");
        let sent = registry.task_started(&run());
        let (_two, mut second) = registry.add(1, &run(), WorkflowQuery::default()).expect("there is room");
        let results: QueryResults = sent.keys().map(|id| (id.clone(), WorkflowQueryResult::default())).collect();
        registry.task_completing(&run(), &results);
        registry.run_closed("r");
        assert!(first.try_recv().is_err());
        assert_eq!(second.try_recv(), Ok(Some(Buffered::Dispatch)));
        registry.task_completed(&run(), results, false);
        assert_eq!(first.try_recv(), Ok(Some(Buffered::Answered(WorkflowQueryResult::default()))));
    }

    #[test]
    fn a_task_that_follows_at_once_takes_the_query_along() {
        let registry = registry();
        let (ticket, mut receiver) = registry.add(1, &run(), WorkflowQuery::default()).expect("there is room");
        registry.task_completed(&run(), QueryResults::new(), true);
        assert!(receiver.try_recv().is_err());
        assert_eq!(registry.task_started(&run()).len(), 1);
        drop(ticket);
        assert!(registry.task_started(&run()).is_empty());
        assert_eq!(registry.lock().waiting, 0);
    }

    #[test]
    fn losing_the_shard_sends_its_queries_to_the_next_leader() {
        let registry = registry();
        let (_one, mut lost) = registry.add(1, &run(), WorkflowQuery::default()).expect("there is room");
        let (_two, mut kept) = registry.add(2, &run(), WorkflowQuery::default()).expect("there is room");
        registry.leadership_lost(1);
        assert_eq!(lost.try_recv(), Ok(None));
        assert!(kept.try_recv().is_err());
        registry.run_closed("r");
        assert_eq!(kept.try_recv(), Ok(Some(Buffered::Dispatch)));
    }
}
