//! Proposes the ops that matching needs: moving tasks out of a sticky queue, and returning started tasks whose poller
//! has left.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::boxed;
use everstep_cluster::tasks::Tasks;
use everstep_cluster::{Router, Target};
use everstep_matching::{Task, TaskKey};
use parking_lot::Mutex;
use proto::everstep::peer::v1::QueryTask;
use statemachine::op::{NamespaceMetadata, Op, ResetSticky, ReturnTask, TaskRef, UnqueueTask, op};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

/// Capacity of the channel to [`TaskProposer::run`], which drains it without waiting for proposals to commit.
pub const TASK_REQUESTS_MAX: usize = 16_384;
/// Timeout of one proposal. Matching reports a task again if it still waits.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long `ReturnTask` is retried. After that, the started task is left to time out.
const RETURN_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum number of concurrent `UnqueueTask` proposals.
const MOVING_MAX: usize = 1024;

/// An op that matching wants proposed. The methods of `matching::TaskSource` describe each variant.
pub enum TaskRequest {
    Unpolled(Box<Task>),
    Unanswered(Box<QueryTask>),
    Return { shard: u32, task: Box<TaskRef> },
}

pub struct TaskProposer {
    router: Arc<Router>,
    tasks: Tasks,
    moving: Arc<Mutex<HashSet<TaskKey>>>,
}

impl TaskProposer {
    pub fn new(router: Arc<Router>, tasks: Tasks) -> Self {
        Self { router, tasks, moving: Arc::default() }
    }

    /// Spawns a proposal for each request. Runs until dropped.
    #[boxed]
    pub async fn run(self, mut requests: mpsc::Receiver<TaskRequest>) {
        while let Some(request) = requests.recv().await {
            match request {
                TaskRequest::Unpolled(task) => self.unqueue(*task),
                TaskRequest::Unanswered(query) => self.reset_sticky(*query),
                TaskRequest::Return { shard, task } => self.return_task(shard, *task),
            }
        }
    }

    fn unqueue(&self, task: Task) {
        let key = task.key();
        {
            let mut moving = self.moving.lock();
            if moving.len() >= MOVING_MAX || !moving.insert(key.clone()) {
                return;
            }
        }
        let (router, moving) = (self.router.clone(), self.moving.clone());
        self.tasks.spawn("unqueue a sticky task", async move {
            let (namespace_id, workflow_id) = (task.task.namespace_id.clone(), task.task.workflow_id.clone());
            let target = Target::Workflow { namespace_id: &namespace_id, workflow_id: &workflow_id };
            let op = Op { kind: Some(op::Kind::UnqueueTask(UnqueueTask { task: Some(task.task) })) };
            if let Err(error) = router.propose(target, op, Instant::now() + PROPOSE_TIMEOUT).await {
                tracing::debug!(%error, "cannot move a task out of its unpolled sticky queue yet");
            }
            moving.lock().remove(&key);
        });
    }

    fn reset_sticky(&self, query: QueryTask) {
        let router = self.router.clone();
        self.tasks.spawn("leave a sticky queue", async move {
            let QueryTask { namespace_id, namespace, workflow_id, run_id, .. } = query;
            let metadata = NamespaceMetadata { id: namespace_id.clone(), name: namespace, ..Default::default() };
            let reset =
                ResetSticky { namespace: Some(metadata), workflow_id: workflow_id.clone(), run_id, evicts: false };
            let target = Target::Workflow { namespace_id: &namespace_id, workflow_id: &workflow_id };
            let op = Op { kind: Some(op::Kind::ResetSticky(reset)) };
            if let Err(error) = router.propose(target, op, Instant::now() + PROPOSE_TIMEOUT).await {
                tracing::debug!(%error, "cannot reset the sticky queue of an unresponsive worker");
            }
        });
    }

    fn return_task(&self, shard: u32, task: TaskRef) {
        let router = self.router.clone();
        self.tasks.spawn("give a started task back", async move {
            let until = Instant::now() + RETURN_TIMEOUT;
            let op = Op { kind: Some(op::Kind::ReturnTask(ReturnTask { task: Some(task.clone()) })) };
            // Repeating the op is safe: it names the task attempt that it returns.
            while let Err(error) = router.propose(Target::of_task(&task), &op, Instant::now() + PROPOSE_TIMEOUT).await {
                if Instant::now() > until {
                    tracing::warn!(shard, %error, "cannot return a task whose poller left; it will time out");
                    return;
                }
                sleep(RETRY_DELAY).await;
            }
        });
    }
}
