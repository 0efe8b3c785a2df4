//! Settings of task queues: rate limits for the queue and for each fairness key, a concurrency limit, and weights of
//! fairness keys.

use proto::temporal::api::taskqueue::v1::{ConcurrencyLimitConfig, ConfigMetadata, RateLimitConfig};
use proto::temporal::api::workflowservice::v1::UpdateTaskQueueConfigRequest;
use proto::temporal::api::workflowservice::v1::update_task_queue_config_request::RateLimitUpdate;

use crate::concurrency::limits;
use crate::op::{QueueConfigAnswer, answer};
use crate::reject::Decided;
use crate::time::timestamp;
use crate::{Context, Effect, QueueKey, Reject, Rule, TaskType, checked, state, tables};

/// Maximum number of fairness weights per queue (Temporal: matching.maxFairnessKeyWeightOverrides).
const OVERRIDES_MAX: usize = 1000;
/// Maximum number of queues with settings in a namespace.
const QUEUES_MAX: usize = 10_000;

pub fn update(ctx: &mut Context<'_, '_>, op: checked::UpdateQueueConfig<'_>) -> Decided<answer::Kind> {
    let request = op.request;
    let task_type = TaskType::from_number(request.task_queue_type)
        .filter(|task_type| *task_type != TaskType::Nexus || ctx.has(Rule::Nexus))
        .ok_or_else(|| Reject::invalid_argument("Task queue type is not supported."))?;
    let queue = QueueKey { namespace_id: op.namespace_id.clone(), task_type, name: request.task_queue.clone() };
    let mut row = load(ctx, &queue, &request.namespace)?;
    if request.update_queue_concurrency_limit.is_some() {
        limits::raise_version(ctx, &mut row);
    }
    let config = row.config.get_or_insert_default();
    if let Some(sent) = &request.update_queue_rate_limit {
        config.queue_rate_limit = Some(rate_limit(ctx, request, sent));
    }
    if let Some(sent) = &request.update_fairness_key_rate_limit_default {
        config.fairness_keys_rate_limit_default = Some(rate_limit(ctx, request, sent));
    }
    if let Some(sent) = request.update_queue_concurrency_limit.as_ref().filter(|_| ctx.has(Rule::QueueConcurrency)) {
        let metadata = Some(metadata(ctx, &request.identity, &sent.reason));
        config.queue_concurrency_limit =
            Some(ConcurrencyLimitConfig { concurrency_limit: sent.concurrency_limit, metadata });
    }
    for key in &request.unset_fairness_weight_overrides {
        config.fairness_weight_overrides.remove(key);
    }
    config.fairness_weight_overrides.extend(request.set_fairness_weight_overrides.clone());
    if config.fairness_weight_overrides.len() > OVERRIDES_MAX {
        return Err(Reject::invalid_argument(format!(
            "fairness weight overrides exceed the limit of {OVERRIDES_MAX} keys"
        ))
        .into());
    }
    store(ctx, &queue, &row);
    Ok(answer(&row))
}

/// Returns a queue's row, or a new one.
pub(crate) fn load(ctx: &Context<'_, '_>, queue: &QueueKey, namespace: &str) -> Decided<state::QueueConfig> {
    if tables::namespace(ctx.txn, &queue.namespace_id)?.is_none() {
        return Err(Reject::namespace_not_found(namespace).into());
    }
    let known = tables::queue_config(ctx.txn, queue)?;
    if known.is_none() && tables::queue_configs(ctx.txn, Some(&queue.namespace_id), QUEUES_MAX)?.len() >= QUEUES_MAX {
        return Err(Reject::failed_precondition("too many task queues with settings in this namespace").into());
    }
    Ok(known.unwrap_or_else(|| state::QueueConfig {
        namespace_id: queue.namespace_id.clone(),
        task_type: queue.task_type as i32,
        name: queue.name.clone(),
        ..Default::default()
    }))
}

pub(crate) fn store(ctx: &mut Context<'_, '_>, queue: &QueueKey, row: &state::QueueConfig) {
    tables::put_queue_config(ctx.txn, queue, row);
    ctx.txn.effect(Effect::QueueConfigChanged { queue: queue.clone() });
}

pub(crate) fn answer(row: &state::QueueConfig) -> answer::Kind {
    answer::Kind::QueueConfig(QueueConfigAnswer { config: row.config.clone() })
}

pub fn key_of(row: &state::QueueConfig) -> Option<QueueKey> {
    let task_type = TaskType::from_number(row.task_type)?;
    Some(QueueKey { namespace_id: row.namespace_id.clone(), task_type, name: row.name.clone() })
}

fn rate_limit(
    ctx: &Context<'_, '_>,
    request: &UpdateTaskQueueConfigRequest,
    sent: &RateLimitUpdate,
) -> RateLimitConfig {
    RateLimitConfig { rate_limit: sent.rate_limit, metadata: Some(metadata(ctx, &request.identity, &sent.reason)) }
}

pub(crate) fn metadata(ctx: &Context<'_, '_>, identity: &str, reason: &str) -> ConfigMetadata {
    ConfigMetadata { reason: reason.into(), update_identity: identity.into(), update_time: Some(timestamp(ctx.now)) }
}

/// Removes the settings of a queue.
pub fn remove(ctx: &mut Context<'_, '_>, row: &state::QueueConfig) {
    let Some(queue) = key_of(row) else { return };
    tables::delete_queue_config(ctx.txn, &queue);
    ctx.txn.effect(Effect::QueueConfigChanged { queue });
}
