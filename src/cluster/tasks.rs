//! A node's background tasks. Each task has a name, and all tasks are stopped together. A panic in a task stops the
//! node, unless the task was spawned as restartable.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Why a node has to stop.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The node was removed from its cluster. Starting it again does not help.
    #[error("{0}")]
    Removed(String),
    #[error("{0}")]
    Failed(String),
}

/// Owns the tasks spawned through it. Clones own the same tasks.
#[derive(Clone)]
pub struct Tasks {
    inner: Arc<Inner>,
}

struct Inner {
    runtime: Handle,
    tracker: TaskTracker,
    stop: CancellationToken,
    /// Cancelled when a task has failed. The node must not keep running without that task.
    failed: CancellationToken,
    failure: Mutex<Option<Fatal>>,
}

impl Tasks {
    /// Must be called within a Tokio runtime, which will run the tasks.
    pub fn new() -> Self {
        let inner = Inner {
            runtime: Handle::current(),
            tracker: TaskTracker::new(),
            stop: CancellationToken::new(),
            failed: CancellationToken::new(),
            failure: Mutex::new(None),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns a token that [`Tasks::shutdown`] cancels, for work that has to end cleanly. Tasks spawned through
    /// `Tasks` are simply dropped at shutdown.
    pub fn stopping(&self) -> CancellationToken {
        self.inner.stop.clone()
    }

    /// Runs `task` until it ends or the tasks are shut down.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_until(name, &self.inner.stop, task);
    }

    /// Runs `task` until it ends or `stop` is cancelled, which must be a child of [`Tasks::stopping`].
    pub fn spawn_until(
        &self,
        name: &'static str,
        stop: &CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let (inner, stop) = (self.inner.clone(), stop.clone());
        let watched = async move {
            let caught = AssertUnwindSafe(task).catch_unwind();
            let outcome = tokio::select! {
                () = stop.cancelled() => return,
                outcome = caught => outcome,
            };
            if outcome.is_err() {
                inner.fail(Fatal::Failed(format!("the task \"{name}\" panicked")));
            }
        };
        self.inner.tracker.spawn_on(watched, &self.inner.runtime);
    }

    /// Like [`Tasks::spawn_until`], but restarts the task after a panic. Meant for tasks that process users' data:
    /// stopping the node would not help, because the next leader would panic on the same data.
    pub fn restart_until<F>(&self, name: &'static str, stop: &CancellationToken, task: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_until(name, stop, async move {
            loop {
                let caught = AssertUnwindSafe(task()).catch_unwind();
                if caught.await.is_ok() {
                    return;
                }
                tracing::error!(task = name, "a background task panicked; it starts again");
                metrics::counter!("everstep_panics_total", "in" => "task").increment(1);
                tokio::time::sleep(RESTART_DELAY).await;
            }
        });
    }

    /// Reports a fatal error: the node has to stop.
    pub fn fail(&self, why: String) {
        self.inner.fail(Fatal::Failed(why));
    }

    pub(crate) fn end_as_removed(&self, why: String) {
        self.inner.fail(Fatal::Removed(why));
    }

    /// Waits until a task has panicked or failed. Returns the reason.
    pub async fn failed(&self) -> Fatal {
        self.inner.failed.cancelled().await;
        self.inner.failure.lock().clone().expect("the reason is stored first")
    }

    /// Stops all tasks and waits for them, at most for `time_limit`.
    pub async fn shutdown(&self, time_limit: Duration) {
        self.inner.stop.cancel();
        self.inner.tracker.close();
        if tokio::time::timeout(time_limit, self.inner.tracker.wait()).await.is_err() {
            tracing::warn!(left = self.inner.tracker.len(), "background tasks did not stop in time");
        }
    }
}

impl Inner {
    fn fail(&self, why: Fatal) {
        tracing::error!("this node ends: {why}");
        self.failure.lock().get_or_insert(why);
        self.failed.cancel();
    }
}

impl Default for Tasks {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_is_reported_with_the_name_of_the_task() {
        let tasks = Tasks::new();
        tasks.spawn("doomed", async { panic!("on purpose") });
        assert!(tasks.failed().await.to_string().contains("doomed"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_can_start_again_does_not_stop_the_node() {
        let (tasks, (starts, mut started)) = (Tasks::new(), tokio::sync::watch::channel(0));
        tasks.restart_until("stubborn", &tasks.stopping(), move || {
            starts.send_modify(|count| *count += 1);
            async { panic!("on purpose") }
        });
        started.wait_for(|count| *count == 3).await.expect("the task has the sender");
        assert!(!tasks.inner.failed.is_cancelled());
    }

    #[tokio::test]
    async fn cancelling_the_token_ends_the_task() {
        let tasks = Tasks::new();
        let (sender, receiver) = tokio::sync::oneshot::channel::<()>();
        let stop = tasks.stopping().child_token();
        tasks.spawn_until("kept", &stop, async move {
            let _sender = sender;
            std::future::pending::<()>().await;
        });
        stop.cancel();
        assert!(receiver.await.is_err());
        tasks.shutdown(Duration::from_secs(1)).await;
    }
}
