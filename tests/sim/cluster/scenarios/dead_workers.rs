//! No live worker loses its activities, whatever happens to the nodes. A dead one does, and each end starts one hook's workflow.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use proto::everstep::trouble::v1::trouble_service_client::TroubleServiceClient;
use proto::everstep::trouble::v1::update_hook_request::Change;
use proto::everstep::trouble::v1::{Hook, Start, UpdateHookRequest, hook};
use proto::temporal::api::common::v1::{ActivityType, WorkflowExecution};
use proto::temporal::api::enums::v1::WorkflowExecutionStatus;
use proto::temporal::api::worker::v1::WorkerHeartbeat;
use proto::temporal::api::workflowservice::v1 as service;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;
use tonic::{Code, Status};

use super::growth::come_to_rest;
use super::settings;
use crate::faults::{self, Fault};
use crate::load;
use crate::operator::{bring_up, channel, eventually, seconds, within};
use crate::site::{API_PORT, Site};
use crate::workers::{CALL_SECONDS, NAMESPACE, POLL_SECONDS, client, queue};
use crate::world::{self, percent, pick, require};

const REPORT_SECONDS: u64 = 5;
/// The report's interval, the grace after it, and the time in which the nodes see each other again and act.
const VERDICT_SECONDS: u64 = REPORT_SECONDS + 30 + 25;
const ENDS: i64 = 6;

/// The tokens of each activity's attempts, by its id.
type Taken = Rc<RefCell<BTreeMap<String, Vec<bytes::Bytes>>>>;

fn time(seconds: u64) -> Option<prost_types::Duration> {
    Duration::from_secs(seconds).try_into().ok()
}

/// Takes one attempt of an activity, and then only reports, to any of these nodes.
fn start_worker(name: String, activity: String, nodes: Vec<u64>, taken: Taken) -> JoinHandle<()> {
    let (namespace, clients) = (NAMESPACE.to_owned(), Vec::from_iter(nodes.into_iter().map(client)));
    let poll = service::PollActivityTaskQueueRequest {
        namespace: namespace.clone(),
        task_queue: queue(&activity),
        worker_instance_key: name.clone(),
        ..Default::default()
    };
    let heartbeat = WorkerHeartbeat {
        worker_instance_key: name,
        elapsed_since_last_heartbeat: time(REPORT_SECONDS),
        ..Default::default()
    };
    let report =
        service::RecordWorkerHeartbeatRequest { namespace, worker_heartbeat: vec![heartbeat], ..Default::default() };
    spawn_local(async move {
        let take = async {
            // The task's row says whether its worker had reported by then.
            seconds(pick(&[0, 1, 1])).await;
            loop {
                match within(POLL_SECONDS, pick(&clients).poll_activity_task_queue(poll.clone())).await {
                    Ok(task) if !task.task_token.is_empty() => {
                        break taken.borrow_mut().entry(task.activity_id).or_default().push(task.task_token);
                    }
                    _ => seconds(1).await,
                }
            }
        };
        let reports = async {
            loop {
                // As SDKs do, it moves on to another node if one fails.
                let first = world::random(|random| random.below(clients.len() as u64)) as usize;
                for mut client in clients.iter().cycle().skip(first).take(clients.len()).cloned() {
                    if within(2, client.record_worker_heartbeat(report.clone())).await.is_ok() {
                        break;
                    }
                }
                seconds(REPORT_SECONDS).await;
            }
        };
        futures::join!(take, reports);
    })
}

async fn until_ok<T>(call: impl AsyncFn() -> Result<T, Status>) -> T {
    eventually(60, "progress", async || call().await.map_err(|error| error.to_string())).await
}

async fn attempt_of(node: u64, activity: &str) -> i32 {
    let request = service::DescribeActivityExecutionRequest {
        namespace: NAMESPACE.into(),
        activity_id: activity.into(),
        ..Default::default()
    };
    until_ok(async || within(CALL_SECONDS, client(node).describe_activity_execution(request.clone())).await)
        .await
        .info
        .unwrap_or_default()
        .attempt
}

async fn set_up(node: u64, activities: &[String]) {
    let target = Some(hook::Target::Start(Start { workflow_type: "Notify".into(), task_queue: "hooks".into() }));
    let hook = Hook {
        name: "ends".into(),
        statuses: vec![WorkflowExecutionStatus::Terminated.into()],
        target,
        per_second: 2,
        ..Default::default()
    };
    let request = UpdateHookRequest { namespace: NAMESPACE.into(), change: Some(Change::Put(hook)) };
    until_ok(async || {
        within(CALL_SECONDS, TroubleServiceClient::new(channel(node, API_PORT)).update_hook(request.clone())).await
    })
    .await;
    for number in 0..ENDS {
        until_ok(async || load::start_order(client(node), &format!("ends-{number}"), "nobody").await).await;
    }
    for id in activities {
        let request = service::StartActivityExecutionRequest {
            namespace: NAMESPACE.into(),
            activity_id: id.clone(),
            request_id: id.clone(),
            activity_type: Some(ActivityType { name: "render".into() }),
            task_queue: queue(id),
            start_to_close_timeout: time(100_000),
            ..Default::default()
        };
        until_ok(async || within(CALL_SECONDS, client(node).start_activity_execution(request.clone())).await).await;
    }
}

/// Terminates the workflows one by one, whenever that is possible.
async fn end_workflows(nodes: Vec<u64>) {
    for number in 0..ENDS {
        let workflow_execution =
            Some(WorkflowExecution { workflow_id: format!("ends-{number}"), ..Default::default() });
        let request = service::TerminateWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            workflow_execution,
            ..Default::default()
        };
        sleep(world::up_to(3000)).await;
        while within(CALL_SECONDS, client(pick(&nodes)).terminate_workflow_execution(request.clone()))
            .await
            .is_err_and(|it| it.code() != Code::NotFound)
        {
            seconds(1).await;
        }
    }
}

pub async fn under_faults(is_outage: bool) {
    let site = Site::new(1..=3, None);
    bring_up(&site).await;
    // One worker uses all nodes, and each of the others only one.
    let homes = Vec::from_iter(site.nodes.iter().map(|node| vec![*node]).chain([site.nodes.clone()]));
    let (activities, taken) =
        (Vec::from_iter((0..homes.len()).map(|number| format!("video-{number}"))), Taken::default());
    set_up(site.nodes[0], &activities).await;
    let workers = Vec::from_iter(
        activities
            .iter()
            .zip(homes)
            .map(|(id, nodes)| start_worker(format!("first-{id}"), id.clone(), nodes, taken.clone())),
    );
    seconds(pick(&[4, 20])).await;
    require(taken.borrow().len() == activities.len(), "progress", || "a worker has got no activity".into());

    let ends = spawn_local(end_workflows(site.nodes.clone()));
    for _ in 0..pick(&[1, 2]) {
        sleep(world::up_to(5000)).await;
        let lost = site
            .nodes
            .iter()
            .filter(|node| **node == 1 || percent(50))
            .map(|&node| pick(&[faults::crash(node), Fault::Paused(node)]));
        faults::inject(if is_outage { lost.collect() } else { faults::random(&site.nodes) }).await;
    }
    seconds(pick(&[45, 90])).await;
    faults::heal();
    come_to_rest(&site).await;
    ends.await.expect("it does not panic");
    lose_a_worker(&site, &activities, &workers, &taken).await;
}

/// Requires that its activity, and no other, goes to a new worker, unless a setting forbids that.
async fn lose_a_worker(site: &Site, activities: &[String], workers: &[JoinHandle<()>], taken: &Taken) {
    let (dead, node) = (world::random(|random| random.below(workers.len() as u64)) as usize, pick(&site.nodes));
    require(attempt_of(node, &activities[dead]).await == 1, "safety", || "a live worker was presumed dead".into());
    // A restarted node must have heard that the worker reports.
    seconds(2 * REPORT_SECONDS).await;
    let exemption = pick(&[
        None,
        Some(("features.dead_worker_retries", "false", "true")),
        Some(("features.dead_worker_retries_except", "other, QUEUE", "other")),
    ]);
    let set = async |key, value: &str| {
        until_ok(async || settings::change(node, NAMESPACE, key, value.replace("QUEUE", &activities[dead])).await).await
    };
    if let Some((key, exempt, _)) = exemption {
        set(key, exempt).await;
    }
    workers[dead].abort();
    start_worker("second".into(), activities[dead].clone(), site.nodes.clone(), taken.clone());
    if let Some((key, _, usual)) = exemption {
        seconds(VERDICT_SECONDS).await;
        require(attempt_of(node, &activities[dead]).await == 1, "safety", || format!("{key} has no effect"));
        set(key, usual).await;
    }
    let is_retried = async || {
        (taken.borrow()[&activities[dead]].len() == 2).then_some(()).ok_or("the dead worker keeps its activity".into())
    };
    eventually(VERDICT_SECONDS, "progress", is_retried).await;
    world::count("dead workers");
    for (number, id) in activities.iter().enumerate() {
        let attempt = attempt_of(node, id).await;
        require(attempt == 1 + i32::from(number == dead), "safety", || format!("{id} has the attempt {attempt}"));
    }
    let tokens = taken.borrow()[&activities[dead]].clone();
    has_one_outcome(node, tokens).await;
    let count = service::CountWorkflowExecutionsRequest {
        namespace: NAMESPACE.into(),
        query: "WorkflowType = 'Notify'".into(),
    };
    let notified = until_ok(async || within(CALL_SECONDS, client(node).count_workflow_executions(count.clone())).await)
        .await
        .count;
    require(notified == ENDS, "safety", || format!("{ENDS} ends have started {notified} workflows"));
}

/// Requires that the first result counts, from whichever attempt it comes.
async fn has_one_outcome(node: u64, mut tokens: Vec<bytes::Bytes>) {
    tokens.rotate_left(percent(50).into());
    for (number, task_token) in tokens.into_iter().enumerate() {
        let request = service::RespondActivityTaskCompletedRequest {
            namespace: NAMESPACE.into(),
            task_token,
            ..Default::default()
        };
        let answer = within(CALL_SECONDS, client(node).respond_activity_task_completed(request)).await;
        require(answer.is_ok() == (number == 0), "safety", || format!("result {number} gets {answer:?}"));
    }
}
