//! Workload `troubles`: a worker on each node holds one activity through all faults, while ends of workflows fire a hook. When the
//! cluster has healed, the worker falls silent, another one takes over, and both report a result.

use std::sync::Arc;
use std::time::Duration;

use proto::everstep::trouble::v1::trouble_service_client::TroubleServiceClient;
use proto::everstep::trouble::v1::update_hook_request::Change;
use proto::everstep::trouble::v1::{Hook, Start, UpdateHookRequest, hook};
use proto::temporal::api::common::v1::ActivityType;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::worker::v1::WorkerHeartbeat;
use proto::temporal::api::workflowservice::v1::{
    PollActivityTaskQueueRequest, PollActivityTaskQueueResponse as Task, RecordWorkerHeartbeatRequest,
    RespondActivityTaskCompletedRequest, StartActivityExecutionRequest,
};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::session::{NOBODY, Tasks};
use super::{Context, Session};
use crate::client::{self, Client, NAMESPACE};

pub const NAME: &str = "troubles";
const BETWEEN: Duration = Duration::from_secs(1);

pub fn start(context: &Arc<Context>, clients: &mut JoinSet<()>) {
    for &node in &context.nodes {
        clients.spawn(end_workflows(Session::new(context, NAME, node), node));
        clients.spawn(hold([0, 1, 2].map(|_| Session::new(context, NAME, node))));
    }
}

async fn end_workflows(session: Session, node: u64) {
    let hook = Hook {
        name: NAME.into(),
        statuses: vec![WorkflowExecutionStatus::Terminated.into()],
        workflow_types: vec!["Ending".into()],
        target: Some(hook::Target::Start(Start { workflow_type: "Notify".into(), task_queue: NOBODY.into() })),
        per_second: 100,
        ..Hook::default()
    };
    let request = UpdateHookRequest { namespace: NAMESPACE.into(), change: Some(Change::Put(hook)) };
    let mut service = TroubleServiceClient::new(client::channel(&session.context.cluster, node, 10 * BETWEEN));
    while service.update_hook(request.clone()).await.is_err() && session.context.pause(BETWEEN).await {}
    for number in 0.. {
        if !session.context.pause(BETWEEN).await {
            return;
        }
        let key = format!("{NAME}-{}-{number}", session.process);
        if let Some(run_id) = session.start("Ending", &key, Tasks::ToNobody, &Value::Null).await {
            session.terminate(&key, &run_id).await;
        }
    }
}

/// Records a call, which is repeated until its outcome is known.
macro_rules! call {
    ($session:expr, $f:literal, $key:expr, $method:ident, $request:expr, $read:expr) => {
        $session.until_known($f, $key, Value::Null, $read, |mut client: Client| {
            let request = $request.clone();
            async move { client.$method(request).await }
        })
    };
}

async fn hold([first, reporter, second]: [Session; 3]) {
    let key = format!("held-{}", first.process);
    let request = StartActivityExecutionRequest {
        namespace: NAMESPACE.into(),
        activity_id: key.clone(),
        request_id: key.clone(),
        activity_type: Some(ActivityType { name: "hold".into() }),
        task_queue: Some(TaskQueue { name: key.clone(), ..TaskQueue::default() }),
        start_to_close_timeout: client::duration(Duration::from_secs(86_400)),
        ..StartActivityExecutionRequest::default()
    };
    let _recorded = call!(first, "schedule", &key, start_activity_execution, request, |_| Value::Null).await;
    let heartbeat = WorkerHeartbeat {
        worker_instance_key: first.process.to_string(),
        elapsed_since_last_heartbeat: client::duration(BETWEEN),
        ..WorkerHeartbeat::default()
    };
    let report = RecordWorkerHeartbeatRequest {
        namespace: NAMESPACE.into(),
        worker_heartbeat: vec![heartbeat],
        ..RecordWorkerHeartbeatRequest::default()
    };
    let reports = async {
        while !reporter.context.stop.is_cancelled() {
            let _recorded = call!(reporter, "report", &key, record_worker_heartbeat, report, |_| Value::Null).await;
            sleep(BETWEEN).await;
        }
    };
    let attempts = async { [take(&first, &key).await, take(&second, &key).await] };
    let ((), mut tasks) = tokio::join!(reports, attempts);
    tasks.rotate_left(first.process as usize % 2);
    for Task { task_token, .. } in tasks {
        let result =
            RespondActivityTaskCompletedRequest { namespace: NAMESPACE.into(), task_token, ..Default::default() };
        let _recorded = call!(second, "result", &key, respond_activity_task_completed, result, |_| Value::Null).await;
    }
}

/// Polls until it gets an attempt of the activity.
async fn take(session: &Session, key: &str) -> Task {
    let poll = PollActivityTaskQueueRequest {
        namespace: NAMESPACE.into(),
        task_queue: Some(TaskQueue { name: key.into(), ..TaskQueue::default() }),
        worker_instance_key: session.process.to_string(),
        ..PollActivityTaskQueueRequest::default()
    };
    loop {
        let read = |task: &Task| json!({ "attempt": task.attempt });
        match call!(session, "take", key, poll_activity_task_queue, poll, read).await {
            Ok(task) if !task.task_token.is_empty() => return task,
            _ => sleep(BETWEEN).await,
        }
    }
}
