//! Workload `rollout`: an operator moves a worker deployment with 1,000 open workflows from version 1 to version 2.
//!
//! Half of the workflows are pinned, and half upgrade automatically. Version 2 ramps in steps and becomes current. Then
//! the pinned workflows end, and version 1 is drained, stopped and deleted. At each step, more workflows start, and
//! many get a signal, which makes them run an activity.

mod operator;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::{CountWorkflowExecutionsRequest, CountWorkflowExecutionsResponse};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;
use uuid::Uuid;

use super::session::{Tasks, start_request};
use super::{Context, Session};
use crate::client::{self, NAMESPACE};
use crate::history::Outcome;
use crate::worker::DONE;

/// Name of the workload, and of its deployment and task queue.
const NAME: &str = "rollout";
/// The percentage of version 2 at each step. At the last step it is the current version.
pub const SHARES: [usize; 6] = [0, 10, 25, 50, 75, 100];
const WORKFLOWS: usize = 1000;
const NEW_PER_STEP: usize = 20;
/// One workflow in this many gets a signal at a step. The number is odd, so both behaviors are among them.
const SIGNAL_EVERY: usize = 5;
const SESSIONS: usize = 9;
const BETWEEN_STEPS: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(300);

pub fn start(context: &Arc<Context>, clients: &mut JoinSet<()>) {
    clients.spawn(run(context.clone()));
}

pub fn is_pinned(key: &str) -> bool {
    key.ends_with("pinned")
}

/// Returns the step at which a workflow was started.
pub fn step_of(key: &str) -> Option<usize> {
    key.split('-').nth(1)?.parse().ok()
}

fn queue() -> Option<TaskQueue> {
    Some(TaskQueue { name: NAME.into(), ..TaskQueue::default() })
}

async fn run(context: Arc<Context>) {
    let nodes = context.nodes.iter().cycle().take(SESSIONS);
    let sessions: Vec<_> = nodes.map(|&node| Session::new(&context, NAME, node)).collect();
    let (old_workers, _new_workers) = (worker::start(&context, 1), worker::start(&context, 2));
    let (operator, last) = (&sessions[0], SHARES.len() - 1);
    operator::await_workers(operator).await;
    let mut keys: Vec<String> = Vec::new();
    for (step, share) in SHARES.into_iter().enumerate() {
        operator::route(operator, share).await;
        let numbers = keys.len()..keys.len() + if step == 0 { WORKFLOWS } else { NEW_PER_STEP };
        let new: Vec<_> = numbers.map(|n| format!("{NAME}-{step}-{n}-{}", ["pinned", "auto"][n % 2])).collect();
        ask_all(&sessions, new.clone(), None).await;
        keys.extend(new);
        ask_all(&sessions, some_of(&keys, step), Some(("work", step))).await;
        count_open(operator).await;
        context.pause(BETWEEN_STEPS).await;
    }
    let (old, keys): (Vec<_>, Vec<_>) = keys.into_iter().partition(|key| is_pinned(key) && step_of(key) != Some(last));
    ask_all(&sessions, old, Some((DONE, last))).await;
    operator::await_drained(operator).await;
    drop(old_workers);
    operator::delete_old_version(operator).await;
    for round in 0.. {
        ask_all(&sessions, some_of(&keys, round), Some(("work", last))).await;
        if !context.pause(BETWEEN_STEPS).await {
            break;
        }
    }
    ask_all(&sessions, keys, Some((DONE, last))).await;
    while count_open(operator).await != Some(0) {
        sleep(RETRY).await;
    }
}

fn some_of(keys: &[String], round: usize) -> Vec<String> {
    keys.iter().skip(round % SIGNAL_EVERY).step_by(SIGNAL_EVERY).cloned().collect()
}

/// Starts the workflows, or sends each a signal that names the current step. The sessions share the work.
async fn ask_all(sessions: &[Session], keys: Vec<String>, signal: Option<(&'static str, usize)>) {
    let keys = &keys;
    let each = |at: usize| async move {
        for key in keys.iter().skip(at).step_by(sessions.len()) {
            match signal {
                None => start_one(&sessions[at], key).await,
                Some((name, step)) => {
                    while is_unknown(&sessions[at].signal(key, name, &json!({ "step": step })).await) {}
                }
            }
        }
    };
    stream::iter(0..sessions.len()).for_each_concurrent(None, each).await;
}

fn is_unknown<T>(answer: &Result<T, tonic::Status>) -> bool {
    answer.as_ref().is_err_and(|status| client::outcome_of(status) == Outcome::Info)
}

async fn start_one(session: &Session, key: &str) {
    let mut request = start_request("Rollout", key, Tasks::ToWorkers, &Value::Null, &Uuid::new_v4().to_string());
    request.task_queue = queue();
    let call = |mut client: client::Client| {
        let request = request.clone();
        async move { client.start_workflow_execution(request).await }
    };
    let mut started = Err(tonic::Status::unavailable("not sent yet"));
    while is_unknown(&started) {
        started = session.until_known("start", key, Value::Null, |_| Value::Null, call).await;
    }
    if let Ok(started) = started {
        session.context.remember(NAME, key, &started.run_id);
    }
}

async fn count_open(session: &Session) -> Option<i64> {
    let call = |mut client: client::Client| async move {
        let query = format!("TaskQueue = '{NAME}' AND ExecutionStatus = 'Running'");
        client.count_workflow_executions(CountWorkflowExecutionsRequest { namespace: NAMESPACE.into(), query }).await
    };
    let output = |answer: &CountWorkflowExecutionsResponse| json!({ "open": answer.count });
    session.until_known("count", NAME, Value::Null, output, call).await.ok().map(|answer| answer.count)
}
