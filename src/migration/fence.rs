//! Keeps Temporal from giving out the activities that have moved, by a rate limit of 0 on their task queues.
//!
//! A worker that is busy or limits its own rate does not poll, so no watch can tell that it has stopped. The limit's reason
//! holds the earlier limit, and the namespace's data names the queues, so nothing is lost if the command is killed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, ensure};
use everstep_base::client::MIGRATION_CLIENT;
use futures::{StreamExt, TryStreamExt};
use proto::temporal::api::enums::v1::TaskQueueType;
use proto::temporal::api::taskqueue::v1::{RateLimit, RateLimitConfig};
use proto::temporal::api::workflowservice::v1::UpdateTaskQueueConfigRequest;
use proto::temporal::api::workflowservice::v1::update_task_queue_config_request::RateLimitUpdate;
use tokio::time::{Instant, sleep};

use crate::condition::Condition;
use crate::records::Records;
use crate::server::Failed;
use crate::version::Version;
use crate::{Server, late, owner, runs, settings};

/// Each is a JSON array of task queues.
const RECORDS: Records = Records("everstep-fenced-task-queues");
const QUEUES_MAX: usize = 1000;
const REASON_PREFIX: &str = "Closed for a migration by everstep. Earlier limit: ";
const REASON_SEPARATOR: &str = "; earlier reason: ";
const REASON_BYTES_MAX: usize = 1000;
/// Temporal stores a limit with the workflow queue of the same name. The activity queue, which descriptions show, may take this long
/// to learn of it.
const SHOWING_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long that queue's other partitions may take then.
const SPREADING_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
#[error(
    "Temporal has accepted a limit for the task queue {0:?}, but does not show it: look at that limit, and run the command again"
)]
pub struct NotShown(String);

/// Fails if it is known beforehand that these queues cannot be closed.
pub fn require_possible(source: &Server, queues: &BTreeSet<String>) -> anyhow::Result<()> {
    if queues.is_empty() {
        return Ok(());
    }
    let (major, minor) = Version::ZERO_RATE_LIMIT;
    ensure!(!source.version.is_before((major, minor)), "that needs Temporal {major}.{minor}");
    ensure!(queues.len() <= QUEUES_MAX, "there are more than {QUEUES_MAX}");
    Ok(settings::require_consent(source)?)
}

/// Returns once the queues give out no more activities.
pub async fn close(source: &Server, queues: &BTreeSet<String>) -> anyhow::Result<()> {
    require_possible(source, queues)?;
    RECORDS.put(source, serde_json::to_string(&(&recorded(source).await? | queues))?).await?;
    let close = |queue| async move {
        let present = limit(source, queue).await?;
        set_limit(source, queue, &present, closed(&unfenced(present.clone()))).await
    };
    for_each(source, queues, close).await?;
    sleep(SPREADING_TIME).await;
    Ok(())
}

/// Gives the closed queues their earlier limits back, unless somebody has set another since.
pub async fn reopen(source: &Server) -> anyhow::Result<()> {
    let records = RECORDS.read(source).await?;
    if records.is_empty() {
        return Ok(());
    }
    let queues = named_in(source, &records)?;
    if let Err(why) = settings::require_consent(source) {
        let are_open = lifted(source, &queues).await?.len() == queues.len();
        ensure!(are_open, "the task queues of pending activities stay closed at {source}: {why}");
        return Ok(Records::clear(source, records.into_keys().collect()).await?);
    }
    let reopen = |queue| async move {
        let present = limit(source, queue).await?;
        match earlier(&present) {
            Some(earlier) => set_limit(source, queue, &present, earlier).await,
            None => Ok(()),
        }
    };
    eprintln!("reopening the task queues of pending activities");
    for_each(source, &queues, reopen).await?;
    Ok(Records::clear(source, records.into_keys().collect()).await?)
}

/// Removes the queues from the records that are open, except those that this command has `closed`. They were recorded for a request that
/// has failed or was never sent, and must not pass for reopened ones. Returns the others.
pub async fn forget_open(source: &Server, closed: &BTreeSet<String>) -> anyhow::Result<BTreeSet<String>> {
    let mut records = RECORDS.read(source).await?;
    let named = named_in(source, &records)?;
    let rest = &named - &BTreeSet::from_iter(lifted(source, &(&named - closed)).await?);
    if rest != named {
        records.remove(&RECORDS.put(source, serde_json::to_string(&rest)?).await?);
        Records::clear(source, records.into_keys().collect()).await?;
    }
    Ok(rest)
}

/// Returns those of the queues that give out activities.
pub async fn lifted(source: &Server, queues: &BTreeSet<String>) -> Result<Vec<String>, Failed> {
    let limits = futures::stream::iter(queues).map(|queue| async move {
        let is_open = limit(source, queue).await?.rate_limit.is_none_or(|limit| limit.requests_per_second > 0.0);
        Ok(is_open.then(|| queue.clone()))
    });
    limits.buffered(runs::CONCURRENCY).try_filter_map(|queue| std::future::ready(Ok(queue))).try_collect().await
}

/// Returns a rate limit as it was before any migration closed its queue.
pub fn unfenced(limit: RateLimitConfig) -> RateLimitUpdate {
    earlier(&limit)
        .unwrap_or(RateLimitUpdate { rate_limit: limit.rate_limit, reason: limit.metadata.unwrap_or_default().reason })
}

fn closed(earlier: &RateLimitUpdate) -> RateLimitUpdate {
    let rate = earlier.rate_limit.map_or("none".into(), |limit| limit.requests_per_second.to_string());
    let reason = format!("{REASON_PREFIX}{rate}{REASON_SEPARATOR}{}", earlier.reason);
    let reason = statemachine::text::truncate(&reason, REASON_BYTES_MAX).into();
    RateLimitUpdate { rate_limit: Some(RateLimit { requests_per_second: 0.0 }), reason }
}

fn earlier(limit: &RateLimitConfig) -> Option<RateLimitUpdate> {
    let (rate, reason) = limit.metadata.as_ref()?.reason.strip_prefix(REASON_PREFIX)?.split_once(REASON_SEPARATOR)?;
    let rate_limit = rate.parse().ok().map(|requests_per_second| RateLimit { requests_per_second });
    Some(RateLimitUpdate { rate_limit, reason: reason.into() })
}

/// Returns the queues that were to be closed.
pub async fn recorded(source: &Server) -> anyhow::Result<BTreeSet<String>> {
    named_in(source, &RECORDS.read(source).await?)
}

fn named_in(source: &Server, records: &BTreeMap<String, String>) -> anyhow::Result<BTreeSet<String>> {
    let mut queues = BTreeSet::new();
    for (key, value) in records {
        queues.extend(owner::names_in(source, key, value).context("cannot tell which task queues are closed")?);
    }
    Ok(queues)
}

/// Lets every request end even if one fails, so that none arrives after the queues are reopened.
async fn for_each<'q, F>(
    source: &Server,
    queues: &'q BTreeSet<String>,
    change: impl Fn(&'q str) -> F,
) -> anyhow::Result<()>
where
    F: std::future::Future<Output = anyhow::Result<()>>,
{
    let changes = futures::stream::iter(queues).map(|queue| change(queue)).buffer_unordered(runs::CONCURRENCY);
    late::watch(source, async { changes.collect::<Vec<_>>().await.into_iter().collect() }).await
}

async fn limit(source: &Server, queue: &str) -> Result<RateLimitConfig, Failed> {
    let config = settings::describe_queue(source, queue, TaskQueueType::Activity).await?.config;
    Ok(config.and_then(|config| config.queue_rate_limit).unwrap_or_default())
}

/// Replaces the limit that the caller has just read, unless a user has by the time of a later attempt. Returns once Temporal shows that.
async fn set_limit(source: &Server, queue: &str, read: &RateLimitConfig, new: RateLimitUpdate) -> anyhow::Result<()> {
    let (name, known) = (queue.to_owned(), [read.rate_limit, new.rate_limit]);
    let source = source.only_while(Condition::seen(source, move |source| {
        let name = name.clone();
        async move {
            let is_known = known.contains(&limit(&source, &name).await?.rate_limit);
            ensure!(
                is_known,
                "a user has changed the limit of the task queue {name:?} meanwhile: run the command again"
            );
            Ok(true)
        }
    }));
    let request = UpdateTaskQueueConfigRequest {
        namespace: source.namespace.clone(),
        identity: MIGRATION_CLIENT.into(),
        task_queue: queue.into(),
        task_queue_type: TaskQueueType::Activity.into(),
        update_queue_rate_limit: Some(new),
        ..Default::default()
    };
    source.call(request).await?;
    let until = Instant::now() + SHOWING_MAX;
    while limit(&source, queue).await? == *read {
        ensure!(Instant::now() < until, NotShown(queue.into()));
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
