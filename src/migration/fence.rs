//! Keeps Temporal from giving out the activities that have moved, by a rate limit of 0 on their task queues.
//!
//! A worker that is busy or limits its own rate does not poll, so no watch can tell that it has stopped. The limit's reason
//! holds the earlier limit, and the namespace's data names the queues, so nothing is lost if the command is killed.
//!
//! Temporal cannot compare and set a limit. So the limit is read again and again while a request to replace it is under way, and
//! one that a user has set meanwhile takes the place of the earlier limit.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use anyhow::{bail, ensure, Context};
use everstep_base::client::MIGRATION_CLIENT;
use futures::StreamExt;
use proto::temporal::api::enums::v1::TaskQueueType;
use proto::temporal::api::taskqueue::v1::{RateLimit, RateLimitConfig};
use proto::temporal::api::workflowservice::v1::update_task_queue_config_request::RateLimitUpdate;
use proto::temporal::api::workflowservice::v1::UpdateTaskQueueConfigRequest;

use crate::condition::Condition;
use crate::records::Records;
use crate::server::Failed;
use crate::version::Version;
use crate::{late, owner, runs, settings, Server};

/// Each is a JSON array of task queues.
const RECORDS: Records = Records("everstep-fenced-task-queues");
const QUEUES_MAX: usize = 1000;
const REASON_PREFIX: &str = "Closed for a migration by everstep. Earlier limit: ";
const REASON_SEPARATOR: &str = "; earlier reason: ";
const REASON_BYTES_MAX: usize = 1000;
/// How long a queue's partitions may take to learn of a limit.
const SPREADING_TIME: Duration = Duration::from_secs(1);
/// How often a queue's limit is replaced while users change it too.
const ATTEMPTS_MAX: usize = 5;
const WATCH_INTERVAL: Duration = Duration::from_millis(10);

pub const UNCHECKED: &str =
    "not checked: Temporal cannot show a limit that a user has set in the instant before a migration has \
     closed or reopened that task queue. If you have set one then, read it back";

/// Fails if it is known beforehand that these queues cannot be closed.
pub fn require_possible(source: &Server, queues: &BTreeSet<String>) -> anyhow::Result<()> {
    let (major, minor) = Version::ZERO_RATE_LIMIT;
    ensure!(queues.is_empty() || !source.version.is_before((major, minor)), "that needs Temporal {major}.{minor}");
    ensure!(queues.len() <= QUEUES_MAX, "there are more than {QUEUES_MAX}");
    Ok(())
}

/// Returns once the queues give out no more activities.
pub async fn close(source: &Server, queues: &BTreeSet<String>) -> anyhow::Result<()> {
    require_possible(source, queues)?;
    RECORDS.put(source, serde_json::to_string(&(&recorded(source).await? | queues))?).await?;
    let close = |queue| async move { replace(source, queue, limit(source, queue).await?, closed).await };
    for_each(source, queues, close).await?;
    tokio::time::sleep(SPREADING_TIME).await;
    Ok(())
}

/// Gives the closed queues their earlier limits back, unless somebody has set another since.
pub async fn reopen(source: &Server) -> anyhow::Result<()> {
    let records = RECORDS.read(source).await?;
    if records.is_empty() {
        return Ok(());
    }
    let queues = named_in(source, &records)?;
    let reopen = |queue| async move {
        let present = limit(source, queue).await?;
        match earlier(&present) {
            Some(_) => replace(source, queue, present, unfenced).await,
            None => Ok(()),
        }
    };
    for_each(source, &queues, reopen).await?;
    eprintln!("reopened the task queues of pending activities; {UNCHECKED}");
    Ok(Records::clear(source, records.into_keys().collect()).await?)
}

/// Returns the queues that were to be closed, but give out activities.
pub async fn lifted(source: &Server) -> anyhow::Result<Vec<String>> {
    let mut lifted = Vec::new();
    for queue in recorded(source).await? {
        if limit(source, &queue).await?.rate_limit.is_none_or(|limit| limit.requests_per_second > 0.0) {
            lifted.push(queue);
        }
    }
    Ok(lifted)
}

/// Returns a rate limit as it was before any migration closed its queue.
pub fn unfenced(limit: RateLimitConfig) -> RateLimitUpdate {
    earlier(&limit)
        .unwrap_or(RateLimitUpdate { rate_limit: limit.rate_limit, reason: limit.metadata.unwrap_or_default().reason })
}

fn rate(limit: Option<RateLimit>) -> String {
    limit.map_or("none".into(), |limit| limit.requests_per_second.to_string())
}

fn closed(present: RateLimitConfig) -> RateLimitUpdate {
    let earlier = unfenced(present);
    let reason = format!("{REASON_PREFIX}{}{REASON_SEPARATOR}{}", rate(earlier.rate_limit), earlier.reason);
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

/// Returns whether a user has set a limit since another was read.
fn is_news(limit: &RateLimitConfig, read: &RateLimitConfig) -> bool {
    limit != read && limit.metadata.as_ref().is_some_and(|set| set.update_identity != MIGRATION_CLIENT)
}

/// Replaces the limit that the caller has just read with a function of it, or of the last one that a user sets meanwhile.
async fn replace(
    source: &Server,
    queue: &str,
    mut read: RateLimitConfig,
    new: fn(RateLimitConfig) -> RateLimitUpdate,
) -> anyhow::Result<()> {
    for _ in 0..ATTEMPTS_MAX {
        let mut latest = read.clone();
        let answer = tokio::select! {
            answer = set_limit(source, queue, &read, new(read.clone())) => answer,
            never = watch(source, queue, &mut latest) => match never {},
        };
        answer?;
        if latest == read {
            return Ok(());
        }
        read = latest;
    }
    bail!("a user keeps changing the limit of the task queue {queue:?}: stop that, and run the command again")
}

/// Keeps `latest` at the last limit that a user has set. Prints each at once, because the command may be killed before it restores it.
async fn watch(source: &Server, queue: &str, latest: &mut RateLimitConfig) -> Infallible {
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        if let Some(present) = limit(source, queue).await.ok().filter(|present| is_news(present, latest)) {
            eprintln!("a user has just set the limit of the task queue {queue:?} to {}", rate(present.rate_limit));
            *latest = present;
        }
    }
}

/// Replaces the limit that the caller has just read, unless a user has by the time of a later attempt.
async fn set_limit(source: &Server, queue: &str, read: &RateLimitConfig, new: RateLimitUpdate) -> Result<(), Failed> {
    let (name, read) = (queue.to_owned(), read.clone());
    let source = source.only_while(Condition::seen(source, move |source| {
        let (name, read) = (name.clone(), read.clone());
        async move {
            ensure!(
                !is_news(&limit(&source, &name).await?, &read),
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
    source.call(request).await.map(drop)
}
