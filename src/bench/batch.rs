//! `everstep bench --batch`: runs a batch operation that signals the idle workflows.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use proto::temporal::api::batch::v1::BatchOperationSignal;
use proto::temporal::api::enums::v1::BatchOperationState;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use proto::temporal::api::workflowservice::v1::{DescribeBatchOperationRequest, StartBatchOperationRequest};

use super::load::Bench;
use super::scenario;

const DESCRIBE_INTERVAL: Duration = Duration::from_millis(200);
/// The batch operation counts as failed if it makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Signals every idle workflow once. Returns a one-line summary for the report.
pub(super) async fn signal_idle_workflows(bench: &Bench) -> anyhow::Result<String> {
    let job_id = uuid::Uuid::new_v4().to_string();
    let signal = BatchOperationSignal {
        signal: "bench".into(),
        input: Some(bench.plan.payloads.clone()),
        identity: "everstep-bench".into(),
        ..Default::default()
    };
    let start = StartBatchOperationRequest {
        namespace: bench.options.namespace.clone(),
        visibility_query: format!("WorkflowId STARTS_WITH '{}-{}-'", bench.plan.queue, scenario::IDLE),
        job_id: job_id.clone(),
        reason: "everstep bench".into(),
        operation: Some(Operation::SignalOperation(signal)),
        ..Default::default()
    };
    let begun = Instant::now();
    bench.client().start_batch_operation(start).await.context("StartBatchOperation")?;
    let (mut done, mut progress) = (0, begun);
    loop {
        tokio::time::sleep(DESCRIBE_INTERVAL).await;
        let describe =
            DescribeBatchOperationRequest { namespace: bench.options.namespace.clone(), job_id: job_id.clone() };
        let job =
            bench.client().describe_batch_operation(describe).await.context("DescribeBatchOperation")?.into_inner();
        let results = job.complete_operation_count + job.failure_operation_count;
        if job.state != BatchOperationState::Running as i32 {
            let rate = results as f64 / begun.elapsed().as_secs_f64();
            return Ok(format!("{results} workflows signalled, {rate:.0}/s, {} failed", job.failure_operation_count));
        }
        if results > done {
            (done, progress) = (results, Instant::now());
        }
        ensure!(progress.elapsed() < STALL_TIMEOUT, "the batch operation stopped after {done} workflows");
    }
}
