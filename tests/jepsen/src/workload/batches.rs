//! Workload `batches`: each client starts some workflows without a worker, signals them all with a batch operation, and ends them
//! when that has completed.

use std::sync::Arc;
use std::time::Duration;

use proto::temporal::api::batch::v1::BatchOperationSignal;
use proto::temporal::api::enums::v1::BatchOperationState;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use proto::temporal::api::workflowservice::v1::{
    DescribeBatchOperationRequest, DescribeBatchOperationResponse, StartBatchOperationRequest,
};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;
use uuid::Uuid;

use super::session::Tasks;
use super::{Context, Session};
use crate::client::{self, NAMESPACE};

/// Workflows of one batch operation.
const TARGETS: usize = 60;
const BETWEEN: Duration = Duration::from_millis(500);

pub fn start(context: &Arc<Context>, clients: &mut JoinSet<()>) {
    for &node in &context.nodes {
        clients.spawn(run(Session::new(context, "batches", node)));
    }
}

async fn run(session: Session) {
    for number in 0.. {
        if session.context.stop.is_cancelled() {
            return;
        }
        let key = format!("batches-{}-{number}", session.process);
        let mut targets = Vec::new();
        for target in 0..TARGETS {
            let workflow = format!("{key}-{target}");
            let run_id = session.start("Signals", &workflow, Tasks::ToNobody, &Value::Null).await;
            targets.extend(run_id.map(|run_id| (workflow, run_id)));
        }
        signal_all(&session, &key).await;
        for (workflow, run_id) in targets {
            session.terminate(&workflow, &run_id).await;
        }
    }
}

/// Signals all workflows whose ids begin with the key, and waits until the batch operation has ended.
async fn signal_all(session: &Session, key: &str) {
    let job_id = Uuid::new_v4().to_string();
    let signal = BatchOperationSignal { signal: "batch".into(), ..BatchOperationSignal::default() };
    let request = StartBatchOperationRequest {
        namespace: NAMESPACE.into(),
        visibility_query: format!("WorkflowId STARTS_WITH '{key}-'"),
        job_id: job_id.clone(),
        reason: "jepsen".into(),
        operation: Some(Operation::SignalOperation(signal)),
        ..StartBatchOperationRequest::default()
    };
    let call = |mut client: client::Client| {
        let request = request.clone();
        async move { client.start_batch_operation(request).await }
    };
    // A retry may find the batch job that the first attempt started.
    let _recorded = session.until_known("batch", key, Value::Null, |_| Value::Null, call).await;
    let request = DescribeBatchOperationRequest { namespace: NAMESPACE.into(), job_id };
    let output = |answer: &DescribeBatchOperationResponse| {
        let state = answer.state().as_str_name().trim_start_matches("BATCH_OPERATION_STATE_").to_lowercase();
        json!({ "state": state, "done": answer.complete_operation_count, "failed": answer.failure_operation_count })
    };
    loop {
        let call = |mut client: client::Client| {
            let request = request.clone();
            async move { client.describe_batch_operation(request).await }
        };
        let described = session.until_known("result", key, Value::Null, output, call).await;
        if !described.is_ok_and(|answer| answer.state() == BatchOperationState::Running) {
            return;
        }
        sleep(BETWEEN).await;
    }
}
