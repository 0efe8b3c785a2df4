//! Sends requests that are written as JSON to a namespace of their own.

use everstep_base::{http_json, proto_json};
use prost::Name;
use proto::Message;
use proto::temporal::api::history::v1::History;
use proto::temporal::api::workflowservice::v1::{
    PollWorkflowTaskQueueResponse as Task, RespondWorkflowTaskCompletedRequest, RespondWorkflowTaskCompletedResponse,
    StartWorkflowExecutionResponse,
};
use serde_json::{Value, json};
use tonic::{Request, Status};

use crate::support::Client;

pub(crate) fn request<M: Message + Name + Default>(json: &Value) -> Request<M> {
    let descriptor = proto_json::descriptor(&M::full_name()).expect("a message of the API");
    let options = http_json::Options { shorthand: true, bytes_max: 1 << 24, skips_unknown: false };
    let encoded = http_json::read(&descriptor, json.to_string().as_bytes(), options).expect("a valid request");
    Request::new(<M as Message>::decode(bytes::Bytes::from(encoded)).expect("it was just encoded"))
}

/// Returns an object with the fields of both.
pub(crate) fn merged(mut one: Value, other: Value) -> Value {
    let (Value::Object(fields), Value::Object(more)) = (&mut one, other) else { panic!("two objects are needed") };
    fields.extend(more);
    one
}

/// Calls an RPC in a probe's namespace.
macro_rules! call {
    ($probe:expr, $method:ident, $($json:tt)+) => {
        Box::pin($probe.client.clone().$method($probe.request(serde_json::json!($($json)+)))).await.map(tonic::Response::into_inner)
    };
}

pub(crate) use call;

/// Most probes use the workflow `w` on the task queue `q`.
pub(crate) struct Probe {
    pub(crate) client: Client,
    pub(crate) namespace: String,
}

impl Probe {
    pub(crate) async fn new(client: Client, namespace: &str) -> Self {
        let probe = Self { client, namespace: namespace.into() };
        call!(probe, register_namespace, {"workflowExecutionRetentionPeriod": "86400s"}).expect("a new namespace");
        probe
    }

    pub(crate) fn request<M: Message + Name + Default>(&self, json: Value) -> Request<M> {
        let mut request = request(&merged(json!({"namespace": self.namespace}), json));
        request.set_timeout(std::time::Duration::from_secs(30));
        request
    }

    pub(crate) async fn try_start(&self, more: Value) -> Result<StartWorkflowExecutionResponse, Status> {
        let plain = json!({"workflowId": "w", "workflowType": {"name": "order"}, "taskQueue": {"name": "q"}});
        call!(self, start_workflow_execution, merged(plain, more))
    }

    pub(crate) async fn start(&self, more: Value) {
        self.try_start(more).await.expect("it starts");
    }

    pub(crate) async fn first_task(&self) -> Task {
        self.start(json!({})).await;
        call!(self, poll_workflow_task_queue, {"taskQueue": {"name": "q"}}).expect("a task")
    }

    pub(crate) async fn answer(&self, task: Task, json: Value) -> Result<RespondWorkflowTaskCompletedResponse, Status> {
        let request =
            RespondWorkflowTaskCompletedRequest { task_token: task.task_token, ..self.request(json).into_inner() };
        Ok(self.client.clone().respond_workflow_task_completed(request).await?.into_inner())
    }

    /// Starts the workflow, and answers its first task with commands of a kind.
    pub(crate) async fn command(
        &self,
        kind: &str,
        all: &[Value],
    ) -> Result<RespondWorkflowTaskCompletedResponse, Status> {
        let field = format!("{kind}_command_attributes");
        let commands =
            all.iter().map(|it| json!({"commandType": format!("COMMAND_TYPE_{}", kind.to_uppercase()), &field: it}));
        self.answer(self.first_task().await, json!({"commands": Vec::from_iter(commands)})).await
    }

    pub(crate) async fn signal_twice(&self) -> Result<(), Status> {
        for _ in 0..2 {
            call!(self, signal_workflow_execution, {"workflowExecution": {"workflowId": "w"}, "signalName": "s"})?;
        }
        Ok(())
    }

    pub(crate) async fn history(&self) -> History {
        call!(self, get_workflow_execution_history, {"execution": {"workflowId": "w"}})
            .expect("a history")
            .history
            .unwrap_or_default()
    }

    /// Returns whether the history, as Rust prints it, has this text.
    pub(crate) async fn history_has(&self, text: &str) -> bool {
        format!("{:?}", self.history().await.events).contains(text)
    }
}
