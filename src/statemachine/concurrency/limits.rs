//! The values of concurrency limits, which the system shard stores with a queue's other settings.

use std::collections::BTreeMap;

use proto::temporal::api::taskqueue::v1::{ConcurrencyLimit, ConcurrencyLimitConfig};

use super::{ACTIVITIES, Limit, UpdateConcurrencyRequest, lane};
use crate::op::answer;
use crate::reject::Decided;
use crate::state::QueueConfig;
use crate::system::queue_config;
use crate::{Context, QueueKey, Reject, Rule};

pub const UNLIMITED: u32 = u32::MAX;
/// The highest limit, as in Temporal's API.
const VALUE_MAX: u32 = i32::MAX as u32;
/// Temporal's maximum length of a fairness key.
pub const KEY_BYTES_MAX: usize = 64;
/// Maximum numbers of limited workflow types, and of exceptions, in a queue.
const TYPES_MAX: usize = 100;
const EXCEPTIONS_MAX: usize = 1000;

/// Returns a queue's limits by workflow type.
pub fn of_queue(row: &QueueConfig) -> BTreeMap<String, Limit> {
    let mut limits = row.limits.clone();
    if let Some(total) =
        row.config.as_ref().and_then(|config| config.queue_concurrency_limit.as_ref()?.concurrency_limit)
    {
        limits.entry(ACTIVITIES.into()).or_default().total = Some(total.concurrent_tasks.max(0).cast_unsigned());
    }
    limits
}

/// Returns the limit for one fairness key.
pub fn of_key(limit: &Limit, key: &str) -> Option<u32> {
    limit.keys.get(key).copied().or(limit.per_key).filter(|value| *value != UNLIMITED)
}

/// Parses a value that a person has typed.
pub fn parse(text: &str) -> Result<u32, String> {
    match text.trim() {
        "unlimited" => Ok(UNLIMITED),
        number => number
            .parse()
            .ok()
            .filter(|value| *value <= VALUE_MAX)
            .ok_or_else(|| format!("{text:?} is neither a whole number from 0 to {VALUE_MAX} nor \"unlimited\"")),
    }
}

/// Reverses [`parse`].
pub fn text(value: Option<u32>) -> String {
    value.filter(|value| *value != UNLIMITED).map_or("unlimited".into(), |value| value.to_string())
}

/// Makes the data shards refuse the tasks that were dispatched under the earlier limits.
pub(crate) fn raise_version(ctx: &Context<'_, '_>, row: &mut QueueConfig) {
    if ctx.has(Rule::KeyConcurrency) {
        row.limits_version = ctx.now.max(row.limits_version.saturating_add(1));
    }
}

pub fn check(request: &UpdateConcurrencyRequest) -> Result<(), Reject> {
    let (set, refuse) = (request.set.clone().unwrap_or_default(), |text: String| Err(Reject::invalid_argument(text)));
    if request.workflow_type.contains(lane::SEPARATOR) {
        return refuse("the workflow type contains a NUL character".into());
    }
    if set.keys.len().max(request.unset_keys.len()) > EXCEPTIONS_MAX {
        return refuse(format!("a task queue can have exceptions for at most {EXCEPTIONS_MAX} keys"));
    }
    if let Some(key) = set.keys.keys().chain(&request.unset_keys).find(|key| key.len() > KEY_BYTES_MAX) {
        return refuse(format!(
            "the key {:?}… is longer than {KEY_BYTES_MAX} bytes",
            crate::text::truncate(key, KEY_BYTES_MAX)
        ));
    }
    let of_keys = set.keys.iter().map(|(key, value)| (format!("the limit of the key {key:?}"), Some(*value)));
    let mut values =
        [("the total".into(), set.total), ("the limit per key".into(), set.per_key)].into_iter().chain(of_keys);
    match values.find(|(_, value)| value.is_some_and(|value| value > VALUE_MAX && value != UNLIMITED)) {
        Some((name, _)) => refuse(format!("{name} is above {VALUE_MAX}")),
        None => Ok(()),
    }
}

pub(super) fn update(
    ctx: &mut Context<'_, '_>,
    queue: &QueueKey,
    request: &UpdateConcurrencyRequest,
) -> Decided<answer::Kind> {
    check(request)?;
    let mut row = queue_config::load(ctx, queue, &request.namespace)?;
    let before = of_queue(&row).remove(&request.workflow_type).unwrap_or_default();
    let mut limit = changed(before.clone(), request);
    if limit == before {
        return Ok(queue_config::answer(&row));
    }
    if request.workflow_type == ACTIVITIES {
        let total = limit.total.take();
        if total != before.total {
            row.config.get_or_insert_default().queue_concurrency_limit = total.map(|total| ConcurrencyLimitConfig {
                concurrency_limit: Some(ConcurrencyLimit { concurrent_tasks: total.cast_signed() }),
                metadata: Some(queue_config::metadata(ctx, &request.identity, "")),
            });
        }
    }
    row.limits.insert(request.workflow_type.clone(), limit);
    row.limits.retain(|_, limit| *limit != Limit::default());
    if row.limits.len() > TYPES_MAX || row.limits.values().map(|limit| limit.keys.len()).sum::<usize>() > EXCEPTIONS_MAX
    {
        let text =
            format!("a task queue can limit {TYPES_MAX} workflow types, with {EXCEPTIONS_MAX} exceptions in all");
        return Err(Reject::failed_precondition(text).into());
    }
    raise_version(ctx, &mut row);
    if row.limits.is_empty() && row.config.as_ref().is_none_or(|config| *config == Default::default()) {
        queue_config::remove(ctx, &row);
    } else {
        queue_config::store(ctx, queue, &row);
    }
    Ok(queue_config::answer(&row))
}

fn changed(before: Limit, request: &UpdateConcurrencyRequest) -> Limit {
    let (mut kept, set) =
        (if request.unset_all { Limit::default() } else { before }, request.set.clone().unwrap_or_default());
    for key in &request.unset_keys {
        kept.keys.remove(key);
    }
    kept.keys.extend(set.keys);
    let [total, per_key] =
        [set.total.or(kept.total), set.per_key.or(kept.per_key)].map(|it| it.filter(|it| *it != UNLIMITED));
    Limit { total, per_key, keys: kept.keys }
}
