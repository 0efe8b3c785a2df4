//! Workload `nexus`: workflows that call Nexus operations one after the other, and the handlers of those operations.
//!
//! A handler refuses some requests. It answers a synchronous one with a value that no other attempt gives, and an
//! asynchronous one by starting a workflow whose callback completes the operation.

use std::sync::Arc;
use std::time::Duration;

use proto::temporal::api::common::v1::{Callback, callback};
use proto::temporal::api::failure::v1::{Failure, NexusHandlerFailureInfo, failure::FailureInfo};
use proto::temporal::api::nexus::v1::endpoint_target::{Variant as Target, Worker};
use proto::temporal::api::nexus::v1::start_operation_response::{Async, Sync, Variant as Started};
use proto::temporal::api::nexus::v1::{
    EndpointSpec, EndpointTarget, Response, StartOperationRequest, StartOperationResponse, request, response,
};
use proto::temporal::api::operatorservice::v1::CreateNexusEndpointRequest;
use proto::temporal::api::operatorservice::v1::operator_service_client::OperatorServiceClient;
use proto::temporal::api::workflowservice::v1::{
    PollNexusTaskQueueRequest, RespondNexusTaskCompletedRequest, RespondNexusTaskFailedRequest,
};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tonic::Code;
use uuid::Uuid;

use super::session::{Tasks, start_request};
use super::{Context, Session};
use crate::client::{self, Client, NAMESPACE, QUEUE};
use crate::worker::{POLL, pause};

/// Name of the workload and of its endpoint.
pub const NAME: &str = "nexus";
const BETWEEN: Duration = Duration::from_millis(1000);
const OPERATIONS: u32 = 4;
/// Share of the requests that a handler refuses with an error that is retried.
const REFUSED: f64 = 0.1;

pub fn start(context: &Arc<Context>, clients: &mut JoinSet<()>) {
    for &node in &context.nodes {
        let session = Session::new(context, NAME, node);
        clients.spawn(async move {
            create_endpoint(&session.context, node).await;
            for number in 0.. {
                if !session.context.pause(BETWEEN).await {
                    return;
                }
                let key = format!("caller-{}-{number}", session.process);
                session.start("Caller", &key, Tasks::ToWorkers, &json!({ "operations": OPERATIONS })).await;
            }
        });
    }
}

async fn create_endpoint(context: &Context, node: u64) {
    let mut operator = OperatorServiceClient::new(client::channel(&context.cluster, node, POLL));
    let variant = Some(Target::Worker(Worker { namespace: NAMESPACE.into(), task_queue: QUEUE.into() }));
    let spec = EndpointSpec { name: NAME.into(), target: Some(EndpointTarget { variant }), description: None };
    loop {
        let created = operator.create_nexus_endpoint(CreateNexusEndpointRequest { spec: Some(spec.clone()) }).await;
        if created.err().is_none_or(|status| status.code() == Code::AlreadyExists) || !context.pause(BETWEEN).await {
            return;
        }
    }
}

/// Polls a node for Nexus tasks, and answers them.
pub async fn handle(context: Arc<Context>, node: u64) {
    let (mut polling, session) = (client::connect(&context.cluster, node, POLL), Session::new(&context, NAME, node));
    let poll =
        PollNexusTaskQueueRequest { namespace: NAMESPACE.into(), task_queue: client::queue(), ..Default::default() };
    loop {
        let Ok(task) = polling.poll_nexus_task_queue(poll.clone()).await.map(tonic::Response::into_inner) else {
            pause(&context, node).await;
            continue;
        };
        let Some(request::Variant::StartOperation(start)) = task.request.and_then(|request| request.variant) else {
            continue;
        };
        let (namespace, task_token, value) = (NAMESPACE.to_owned(), task.task_token, json!(Uuid::new_v4().to_string()));
        let started = match (rand::random_bool(REFUSED), start.operation.as_str()) {
            (true, _) => None,
            (false, "sync") => {
                let payload = client::payloads(&value).and_then(|mut all| all.payloads.pop());
                Some(Started::SyncSuccess(Sync { payload, links: Vec::new() }))
            }
            (false, _) => start_handler(&session, &start).await,
        };
        let input = json!({ "operation": client::value_of(start.payload.as_ref()), "value": value });
        let reply = |mut client: Client| async move {
            if started.is_none() {
                let info = NexusHandlerFailureInfo { r#type: "INTERNAL".into(), ..Default::default() };
                let failure = Some(Failure {
                    failure_info: Some(FailureInfo::NexusHandlerFailureInfo(info)),
                    ..Default::default()
                });
                let request = RespondNexusTaskFailedRequest { namespace, task_token, failure, ..Default::default() };
                return Ok(client.respond_nexus_task_failed(request).await?.map(drop));
            }
            let variant = Some(response::Variant::StartOperation(StartOperationResponse { variant: started }));
            let response = Some(Response { variant });
            let request = RespondNexusTaskCompletedRequest { namespace, task_token, response, ..Default::default() };
            Ok(client.respond_nexus_task_completed(request).await?.map(drop))
        };
        // A reply may come too late. The caller's node then sends the request again.
        let _answer = session.once(0, "reply", &start.request_id, input, |()| Value::Null, reply).await;
    }
}

/// Starts the workflow behind an asynchronous operation, once for all attempts, as the SDKs do.
async fn start_handler(session: &Session, start: &StartOperationRequest) -> Option<Started> {
    let key = format!("handler-{}", start.request_id);
    let mut request = start_request("Child", &key, Tasks::ToWorkers, &Value::Null, &start.request_id);
    let to = callback::Nexus { url: start.callback.clone(), header: start.callback_header.clone() };
    request.completion_callbacks = vec![Callback { variant: Some(callback::Variant::Nexus(to)), links: Vec::new() }];
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.start_workflow_execution(request).await }
    };
    let started = session.until_known("start", &key, Value::Null, |_| Value::Null, call).await.ok()?;
    session.context.remember(NAME, &key, &started.run_id);
    Some(Started::AsyncSuccess(Async { operation_token: key, ..Default::default() }))
}
