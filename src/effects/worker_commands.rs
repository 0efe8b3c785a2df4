//! Tells workers to cancel running activities. A command is a Nexus task on a queue that only the activity's worker polls.

use std::time::Duration;

use everstep_base::token::{TokenKind, Tokens};
use futures::{StreamExt, stream};
use proto::Message;
use proto::temporal::api::common::v1::Payload;
use proto::temporal::api::nexus::v1::{Request, StartOperationRequest, request};
use proto::temporal::api::nexusservices::workerservice::v1::ExecuteCommandsRequest;
use proto::temporal::api::worker::v1::{CancelActivityCommand, WorkerCommand, worker_command};
use statemachine::op::TaskRef;
use statemachine::{QueueKey, TaskType};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::LeaderContext;

/// Commands beyond this many are dropped, and their activities learn of the cancellation from a heartbeat.
pub(super) const WAITING_MAX: usize = 8192;
const CONCURRENT_MAX: usize = 256;
const ATTEMPTS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(10);

/// A worker's control queue, and the activity to cancel.
pub(super) type Cancellation = (String, Box<TaskRef>);

/// Runs while this node leads the shard.
pub(super) async fn send_all(context: &LeaderContext, waiting: &mut mpsc::Receiver<Cancellation>) {
    let waiting = stream::poll_fn(|task| waiting.poll_recv(task));
    waiting.for_each_concurrent(CONCURRENT_MAX, |cancellation| send(context, cancellation)).await;
}

async fn send(context: &LeaderContext, (name, task): Cancellation) {
    let Some(cluster) = context.router.directory.cluster() else { return };
    // Workers find the activity by the bytes of its token.
    let task_token = Tokens::new(&cluster.token_key).seal(TokenKind::ActivityTask, &task.namespace_id, &*task);
    let command =
        WorkerCommand { r#type: Some(worker_command::Type::CancelActivity(CancelActivityCommand { task_token })) };
    let payload = Payload {
        metadata: [("encoding".into(), "binary/protobuf".into())].into(),
        data: ExecuteCommandsRequest { commands: vec![command] }.encode_to_vec().into(),
        ..Default::default()
    };
    let start = StartOperationRequest {
        service: "temporal.api.nexusservices.workerservice.v1.WorkerService".into(),
        operation: "ExecuteCommands".into(),
        payload: Some(payload),
        ..Default::default()
    };
    let request = Request { variant: Some(request::Variant::StartOperation(start)), ..Default::default() };
    let queue = QueueKey { namespace_id: task.namespace_id, task_type: TaskType::Nexus, name };
    for _ in 0..ATTEMPTS {
        match context.matching.nexus_task(&queue, request.clone(), None, Instant::now() + TIMEOUT).await {
            Ok(_) | Err(everstep_matching::QueryError::NoPoller) => return,
            Err(error) => tracing::debug!(queue = queue.name, %error, "a worker has not answered a command"),
        }
    }
}
