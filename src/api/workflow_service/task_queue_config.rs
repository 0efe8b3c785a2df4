//! Changes the settings of a task queue: its rate limits, its concurrency limit, and the weights of fairness keys.

use proto::temporal::api::enums::v1::TaskQueueType;
use proto::temporal::api::workflowservice::v1::update_task_queue_config_request::RateLimitUpdate;
use proto::temporal::api::workflowservice::v1::{UpdateTaskQueueConfigRequest, UpdateTaskQueueConfigResponse};
use statemachine::concurrency::limits::KEY_BYTES_MAX;
use statemachine::concurrency::{ACTIVITIES, queue_of};
use statemachine::op::op::Kind;
use statemachine::op::{UpdateQueueConfig, answer};
use statemachine::{Reject, Rule};

use super::concurrency::await_fences;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend};
use crate::validate;

/// Maximum length of the reason for changing a limit (Temporal: limit.maxIDLength).
const REASON_CHARACTERS_MAX: usize = 1000;

pub async fn update(
    frontend: &Frontend,
    call: Call<UpdateTaskQueueConfigRequest>,
) -> Result<UpdateTaskQueueConfigResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    check(&call.message)?;
    let has_rule = frontend.has(Rule::QueueConcurrency);
    if call.message.update_queue_concurrency_limit.is_some() && !has_rule {
        let text = "a concurrency limit can be set once the cluster has switched to data format 3";
        return Err(Reject::failed_precondition(text).into());
    }
    let has_fences = call.message.update_queue_concurrency_limit.is_some() && frontend.has(Rule::KeyConcurrency);
    let queue = queue_of(&namespace.id, &call.message.task_queue, ACTIVITIES);
    let op = UpdateQueueConfig { namespace_id: namespace.id.clone(), request: Some(call.message) };
    let done = frontend.configure(&namespace.id, Kind::UpdateQueueConfig(op), deadline).await?;
    if has_fences {
        await_fences(frontend, &queue, deadline).await?;
    }
    match done.answer {
        answer::Kind::QueueConfig(answer) => Ok(UpdateTaskQueueConfigResponse { config: answer.config }),
        _ => Err(ApiError::Internal("unexpected answer to UpdateQueueConfig")),
    }
}

pub fn check(request: &UpdateTaskQueueConfigRequest) -> Result<(), Reject> {
    if request.task_queue.is_empty() {
        return Err(Reject::invalid_argument("missing task queue name"));
    }
    validate::length("TaskQueue", &request.task_queue)?;
    match request.task_queue_type() {
        TaskQueueType::Activity | TaskQueueType::Nexus => {}
        TaskQueueType::Workflow if request.update_queue_rate_limit.is_some() => {
            return Err(Reject::invalid_argument("Setting rate limit on workflow task queues is not allowed."));
        }
        TaskQueueType::Workflow => {}

        TaskQueueType::Unspecified => return Err(Reject::invalid_argument("Task queue type is not set on request.")),
    }
    check_rate("UpdateQueueRateLimit", request.update_queue_rate_limit.as_ref())?;
    check_rate("UpdateFairnessKeyRateLimitDefault", request.update_fairness_key_rate_limit_default.as_ref())?;
    check_concurrency(request)?;
    validate::length("Identity", &request.identity)?;
    for (key, weight) in &request.set_fairness_weight_overrides {
        if key.len() > KEY_BYTES_MAX {
            return Err(Reject::invalid_argument(format!("fairness key {key:?} is longer than allowed")));
        }
        if weight.is_nan() || *weight <= 0.0 {
            let text = format!("invalid fairness weight weight for key {key:?}: must be greater than zero");
            return Err(Reject::invalid_argument(text));
        }
        if request.unset_fairness_weight_overrides.contains(key) {
            let text = format!("fairness weight override key {key:?} present in both set and unset lists");
            return Err(Reject::invalid_argument(text));
        }
    }
    Ok(())
}

fn check_rate(field: &str, update: Option<&RateLimitUpdate>) -> Result<(), Reject> {
    let Some(update) = update else { return Ok(()) };
    let rate = update.rate_limit.map(|limit| limit.requests_per_second).unwrap_or_default();
    if rate.is_nan() || rate < 0.0 {
        let text = format!("RequestsPerSecond for {field} rate limit must be non-negative.");
        return Err(Reject::invalid_argument(text));
    }
    check_reason(field, &update.reason)
}

fn check_concurrency(request: &UpdateTaskQueueConfigRequest) -> Result<(), Reject> {
    let Some(update) = &request.update_queue_concurrency_limit else { return Ok(()) };
    if request.task_queue_type() != TaskQueueType::Activity {
        return Err(Reject::invalid_argument("A concurrency limit can only be set on activity task queues."));
    }
    if update.concurrency_limit.is_some_and(|limit| limit.concurrent_tasks < 0) {
        return Err(Reject::invalid_argument("ConcurrentTasks for UpdateQueueConcurrencyLimit must be non-negative."));
    }
    check_reason("UpdateQueueConcurrencyLimit", &update.reason)
}

fn check_reason(field: &str, reason: &str) -> Result<(), Reject> {
    if reason.len() > REASON_CHARACTERS_MAX {
        let text = format!("{field}.Reason field too long (max {REASON_CHARACTERS_MAX} characters).");
        return Err(Reject::invalid_argument(text));
    }
    Ok(())
}
