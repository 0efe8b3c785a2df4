//! Starts the benchmark's workflows and measures their latency.
//!
//! A closed loop keeps a fixed number of workflows running. An open loop starts workflows at a fixed rate, however slow
//! the server is. Latency counts from the time at which a start was due, not from the time at which it was sent, so a
//! start that is sent late does not look fast.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::HistoryEventFilterType;
use proto::temporal::api::workflowservice::v1::{
    GetWorkflowExecutionHistoryRequest, SignalWorkflowExecutionRequest, StartWorkflowExecutionRequest,
};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connect::{Client, Clients};
use super::histories::Histories;
use super::options::Options;
use super::recorder::Recorder;
use super::scenario::{self, Plan, Scenario};
use super::updates;

/// A workflow that has not completed after this long counts as failed.
const WORKFLOW_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay after a failed start, so that a server that refuses starts is not flooded.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Number of parallel starts before the measurement, for `--idle` and `--backlog`.
const PARALLEL_STARTS: usize = 64;
/// Maximum number of workflows running at the same time in the open loop.
const OUTSTANDING_MAX: usize = 200_000;

#[derive(Debug, Clone, Copy)]
pub(super) enum Load {
    Closed(usize),
    Open(f64),
}

impl std::fmt::Display for Load {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Closed(count) => write!(formatter, "{count} in flight"),
            Self::Open(rate) => write!(formatter, "{rate}/s"),
        }
    }
}

/// State shared by starters and workers.
pub(super) struct Bench {
    pub(super) options: Options,
    pub(super) plan: Plan,
    pub(super) recorder: Arc<Recorder>,
    clients: Vec<Client>,
    worker_clients: Vec<Client>,
    next: AtomicU64,
    /// Number of `--idle` workflows that have completed their first task, after which they wait forever.
    idle: AtomicUsize,
    running: Mutex<HashMap<String, Running>>,
    pub(super) histories: Histories,
}

struct Running {
    due: Instant,
    completed: oneshot::Sender<()>,
}

impl Bench {
    pub(super) fn new(options: Options, queue: String, clients: &Clients, recorder: Arc<Recorder>) -> Self {
        let payloads = scenario::payloads(options.payload);
        let plan = Plan { scenario: options.scenario, steps: options.steps, queue, payloads };
        Self {
            options,
            plan,
            recorder,
            clients: clients.starters.clone(),
            worker_clients: clients.workers.clone(),
            next: AtomicU64::new(0),
            idle: AtomicUsize::new(0),
            running: Mutex::default(),
            histories: Histories::default(),
        }
    }

    pub(super) fn client(&self) -> Client {
        let turn = self.next.fetch_add(1, Ordering::Relaxed) as usize;
        self.clients[turn % self.clients.len()].clone()
    }

    /// Returns the index and the client of the connection that a poller uses. Each task queue's pollers are spread over
    /// all connections.
    pub(super) fn worker_client(&self, poller: usize) -> (usize, Client) {
        let connection = (poller + poller / self.options.task_queues) % self.worker_clients.len();
        (connection, self.worker_clients[connection].clone())
    }

    /// Returns the task queue for the workflow or poller with this number, round robin.
    pub(super) fn queue(&self, number: usize) -> String {
        match self.options.task_queues {
            1 => self.plan.queue.clone(),
            queues => format!("{}-{}", self.plan.queue, number % queues),
        }
    }

    /// Records that an idle workflow has completed its first task.
    pub(super) fn record_idle(&self) {
        self.idle.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits until `count` idle workflows have completed their first task, or until progress stalls. Returns how many
    /// have.
    pub(super) async fn wait_until_idle(&self, count: usize) -> usize {
        let mut seen = (self.idle.load(Ordering::Relaxed), Instant::now());
        while seen.0 < count && seen.1.elapsed() < WORKFLOW_TIMEOUT {
            tokio::time::sleep(RETRY_DELAY).await;
            let now = self.idle.load(Ordering::Relaxed);
            if now > seen.0 {
                seen = (now, Instant::now());
            }
        }
        seen.0
    }

    /// Records that the server has acknowledged the completion of a workflow.
    pub(super) fn completed(&self, workflow_id: &str) {
        let known = self.running.lock().remove(workflow_id);
        self.recorder.completed(known.as_ref().map(|known| known.due));
        // Only workflows of the measured load have a starter that waits for them; `--backlog` workflows, for example,
        // do not.
        let Some(known) = known else { return };
        // The send fails if the starter has already timed out.
        known.completed.send(()).ok();
    }

    /// Runs one workflow from its start to its completion. Returns false if it failed.
    async fn run(&self, due: Instant) -> bool {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let workflow_id = format!("{}-{number}", self.plan.queue);
        let (sender, completed) = oneshot::channel();
        let running = Running { due, completed: sender };
        self.running.lock().insert(workflow_id.clone(), running);
        let done = self.start(&workflow_id, scenario::WORKFLOW, &self.queue(number as usize), due).await
            && self.signal(&workflow_id).await
            && self.update(&workflow_id).await
            && self.await_completion(&workflow_id, completed).await;
        if !done {
            self.running.lock().remove(&workflow_id);
        }
        done
    }

    /// Returns true if the workflow's starter long-polls for the result. The starter then records the completion, so
    /// the worker must not.
    pub(super) fn awaits_result(&self, workflow_id: &str) -> bool {
        self.options.is_like_sdk() && self.running.lock().contains_key(workflow_id)
    }

    async fn await_result(&self, workflow_id: &str) {
        let mut request = GetWorkflowExecutionHistoryRequest {
            namespace: self.options.namespace.clone(),
            execution: Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: String::new() }),
            wait_new_event: true,
            history_event_filter_type: HistoryEventFilterType::CloseEvent as i32,
            ..Default::default()
        };
        loop {
            match self.client().get_workflow_execution_history(request.clone()).await.map(|page| page.into_inner()) {
                Ok(page) if page.next_page_token.is_empty() => return self.completed(workflow_id),
                Ok(page) => request.next_page_token = page.next_page_token,
                Err(status) => {
                    self.recorder.failed("result", &status);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn await_completion(&self, workflow_id: &str, completed: oneshot::Receiver<()>) -> bool {
        let completed = async {
            if self.options.is_like_sdk() {
                self.await_result(workflow_id).await;
            }
            completed.await
        };
        let in_time = matches!(tokio::time::timeout(WORKFLOW_TIMEOUT, completed).await, Ok(Ok(())));
        if !in_time {
            self.recorder.failed("end", &tonic::Status::deadline_exceeded("a workflow did not complete in time"));
        }
        in_time
    }

    async fn start(&self, workflow_id: &str, workflow_type: &str, queue: &str, due: Instant) -> bool {
        let request = StartWorkflowExecutionRequest {
            namespace: self.options.namespace.clone(),
            workflow_id: workflow_id.into(),
            workflow_type: Some(WorkflowType { name: workflow_type.into() }),
            task_queue: Some(scenario::task_queue(queue)),
            input: Some(self.plan.payloads.clone()),
            identity: "everstep-bench".into(),
            request_id: workflow_id.into(),
            ..Default::default()
        };
        match self.client().start_workflow_execution(request).await {
            Ok(_) => self.recorder.started(due),
            Err(status) => {
                self.recorder.failed("start", &status);
                tokio::time::sleep(RETRY_DELAY).await;
                return false;
            }
        }
        true
    }

    async fn signal(&self, workflow_id: &str) -> bool {
        if self.plan.scenario != Scenario::Signals {
            return true;
        }
        for number in 0..self.plan.steps {
            let request = SignalWorkflowExecutionRequest {
                namespace: self.options.namespace.clone(),
                workflow_execution: Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: String::new() }),
                signal_name: "bench".into(),
                input: Some(self.plan.payloads.clone()),
                identity: "everstep-bench".into(),
                request_id: format!("{workflow_id}-{number}"),
                ..Default::default()
            };
            if let Err(status) = self.client().signal_workflow_execution(request).await {
                self.recorder.failed("signal", &status);
                return false;
            }
            self.recorder.transition();
        }
        true
    }

    async fn update(&self, workflow_id: &str) -> bool {
        if self.plan.scenario != Scenario::Updates {
            return true;
        }
        for number in 0..self.plan.steps {
            let request = updates::request(&self.options.namespace, workflow_id, number, &self.plan.payloads);
            if let Err(status) = self.client().update_workflow_execution(request).await {
                self.recorder.failed("update", &status);
                return false;
            }
            self.recorder.transition();
        }
        true
    }
}

/// Starts `count` workflows of a type without waiting for their completion. Returns the number of successful starts.
pub(super) async fn fill(bench: &Arc<Bench>, workflow_type: &'static str, count: usize) -> usize {
    let numbers = Arc::new(AtomicU64::new(0));
    let starters = (0..PARALLEL_STARTS).map(|_| {
        let (bench, numbers) = (bench.clone(), numbers.clone());
        tokio::spawn(async move {
            let mut started = 0;
            loop {
                let number = numbers.fetch_add(1, Ordering::Relaxed);
                if number >= count as u64 {
                    return started;
                }
                let workflow_id = format!("{}-{workflow_type}-{number}", bench.plan.queue);
                let queue = bench.queue(number as usize);
                started += usize::from(bench.start(&workflow_id, workflow_type, &queue, Instant::now()).await);
            }
        })
    });
    futures::future::join_all(starters).await.into_iter().filter_map(Result::ok).sum()
}

/// Starts the load, which runs until `stop` is cancelled.
pub(super) fn start(bench: &Arc<Bench>, load: Load, stop: &CancellationToken) -> JoinHandle<()> {
    let (bench, stop) = (bench.clone(), stop.clone());
    match load {
        Load::Closed(count) => tokio::spawn(closed(bench, count, stop)),
        Load::Open(rate) => tokio::spawn(open(bench, rate, stop)),
    }
}

async fn closed(bench: Arc<Bench>, count: usize, stop: CancellationToken) {
    let slots = TaskTracker::new();
    for _ in 0..count {
        let (bench, stop) = (bench.clone(), stop.clone());
        slots.spawn(async move {
            while !stop.is_cancelled() {
                tokio::select! {
                    _ = bench.run(Instant::now()) => {}
                    () = stop.cancelled() => {}
                }
            }
        });
    }
    slots.close();
    slots.wait().await;
}

async fn open(bench: Arc<Bench>, rate: f64, stop: CancellationToken) {
    let slots = TaskTracker::new();
    let (begun, step) = (Instant::now(), Duration::from_secs_f64(1.0 / rate));
    let mut number = 0_u32;
    while !stop.is_cancelled() {
        let due = begun + step * number;
        if due > Instant::now() {
            tokio::select! {
                () = tokio::time::sleep_until(due.into()) => {}
                () = stop.cancelled() => break,
            }
        }
        number += 1;
        if slots.len() >= OUTSTANDING_MAX {
            bench.recorder.failed(
                "start",
                &tonic::Status::resource_exhausted(
                    "too many workflows are running; the server cannot keep up with --rate",
                ),
            );
            continue;
        }
        let (bench, stop) = (bench.clone(), stop.clone());
        slots.spawn(async move {
            tokio::select! {
                _ = bench.run(due) => {}
                () = stop.cancelled() => {}
            }
        });
    }
    slots.close();
    slots.wait().await;
}
