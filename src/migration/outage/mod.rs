//! Finds the work that a seal has harmed, when the source is opened again.
//!
//! A sealed namespace refuses heartbeats and results while its timeouts go on, as in an outage. What workers do afterwards can
//! erase the traces of that, so pending tasks are read before the seal ends, and histories after it. The namespace's data tells
//! since when it is sealed, until a command has done both.

mod run;
mod standalone;

use std::collections::HashMap;
use std::time::Duration;

use futures::stream::{self, LocalBoxStream};
use futures::{StreamExt, TryStreamExt};
use proto::everstep::migration::v1::StandaloneRef;
use proto::everstep::migration::v1::standalone_ref::Kind;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::failure::v1::Failure;
use statemachine::time::SECOND;
use tokio::time::{sleep, timeout};

pub use self::run::has_timed_out;
use crate::attempts::is_timeout;
use crate::progress::Progress;
use crate::report::Problem;
use crate::server::{Failed, Server};
use crate::standalone::{CONCURRENCY, OPEN};
use crate::{endpoints, owner, parse_rfc3339, rfc3339, runs, uncertain};

pub const KEY: &str = "everstep-sealed-since";
/// By how much the times of a cluster's shards may differ, and how long its nodes may take to learn that the seal has ended.
const MARGIN: i64 = SECOND;
/// The most by which the reading of pending tasks prolongs a seal.
const READING_MAX: Duration = Duration::from_secs(30);
/// How long SDKs wait at most before they send a refused result again.
const RETRY_TIME: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Harm {
    Unreported,
    Unreadable,
    LostTask,
    Retried,
    TimedOut,
}

impl Harm {
    fn text(self) -> &'static str {
        match self {
            Self::Unreported => {
                "a task was running during the seal, and may run again, because its worker has not reported it"
            }
            Self::Unreadable => "it cannot be read, so it is unknown whether the seal has harmed it",
            Self::LostTask => "a workflow task has timed out during the seal, so its local activities may run again",
            Self::Retried => {
                "an attempt has timed out during the seal, although it may have done its work, and is retried"
            }
            Self::TimedOut => "a timeout has passed during the seal, although a worker may have done the work",
        }
    }
}

/// A task that a worker has.
struct Task {
    /// `None` for a workflow task.
    activity_id: Option<String>,
    attempt: i32,
    started: i64,
    last_heartbeat: i64,
}

impl Task {
    /// Returns whether an activity's present attempt shows that this one's worker has sent a heartbeat or a failure since.
    fn is_reported(&self, attempt: i32, started: i64, last_heartbeat: i64, last_failure: Option<&Failure>) -> bool {
        started == self.started && last_heartbeat > self.last_heartbeat
            || attempt == self.attempt.saturating_add(1) && !is_timeout(last_failure)
    }
}

/// What is pending in a run or a standalone activity.
#[derive(Default)]
struct Pending {
    harm: Option<Harm>,
    running: Vec<Task>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Item {
    Run(WorkflowExecution),
    Standalone(StandaloneRef),
}

impl Item {
    async fn pending(&self, source: &Server, began: i64) -> Result<Pending, Failed> {
        let pending = match self {
            Self::Run(it) => run::pending(source, it, began).await,
            Self::Standalone(it) => standalone::pending(source, it, began).await,
        };
        or_unreadable(pending, Pending { harm: Some(Harm::Unreadable), ..Default::default() })
    }

    async fn harm(&self, source: &Server, seal: (i64, i64), pending: Option<&Pending>) -> Result<Option<Harm>, Failed> {
        let running = pending.map_or(&[][..], |pending| &pending.running);
        let harm = match self {
            Self::Run(it) => run::harm(source, it, seal, running).await,
            Self::Standalone(it) => standalone::harm(source, it, seal, running).await,
        };
        Ok(or_unreadable(harm, Some(Harm::Unreadable))?.max(pending.and_then(|pending| pending.harm)))
    }

    async fn name(&self, source: &Server, harm: Harm) -> anyhow::Result<()> {
        let problem = match self {
            Self::Run(it) => Problem::of_run(it, harm.text()),
            Self::Standalone(it) => crate::standalone::problem(it, harm.text()),
        };
        uncertain::name(source, problem.to_string()).await
    }
}

fn or_unreadable<T>(read: Result<T, Failed>, unreadable: T) -> Result<T, Failed> {
    read.or_else(|failed| if failed.is_about_item() { Ok(unreadable) } else { Err(failed) })
}

/// What was pending at the end of a seal, where that is of interest.
pub struct Outage(HashMap<Item, Pending>);

/// Returns the value for [`KEY`] just before a seal. It also covers an earlier one that another command is still looking at.
pub async fn beginning(source: &Server) -> anyhow::Result<String> {
    Ok(rfc3339(began(source).await?.unwrap_or(source.time() - MARGIN)))
}

/// Returns when a seal has begun that no command has looked at.
pub async fn began(source: &Server) -> anyhow::Result<Option<i64>> {
    Ok(owner::data(source, KEY).await?.as_deref().and_then(parse_rfc3339))
}

impl Outage {
    /// Reads a source whose seal is about to end. Returns `None` if that fails, because it must not keep the source closed.
    pub async fn read_in_time(source: &Server, began: i64) -> Option<Self> {
        timeout(READING_MAX, Self::read(source, began)).await.ok()?.inspect_err(|error| eprintln!("{error:#}")).ok()
    }

    async fn read(source: &Server, began: i64) -> anyhow::Result<Self> {
        let read = items(source, OPEN).map_ok(|item| async move { Ok((item.pending(source, began).await?, item)) });
        let (mut read, mut all) = (read.try_buffer_unordered(CONCURRENCY), HashMap::new());
        while let Some((pending, item)) = read.try_next().await? {
            all.extend((pending.harm.is_some() || !pending.running.is_empty()).then_some((item, pending)));
        }
        Ok(Self(all))
    }
}

/// Names what a seal has harmed, unless that is done. It has `ended` by this time, after this command has read the `outage`.
pub async fn name_harm(source: &Server, outage: Option<Outage>, ended: i64) -> anyhow::Result<()> {
    let Some(began) = began(source).await? else { return Ok(()) };
    let (seal, source) = ((began, ended + MARGIN), &owner::while_successor(source, [None]));
    eprintln!("{source} is open; looking for work that its seal has harmed. Workers need not wait");
    let Outage(mut pending) = match outage {
        Some(outage) => outage,
        None => {
            let finding = format!(
                "the seal of {} has ended before a command had looked at all work, so more may have run twice than is named",
                rfc3339(began)
            );
            uncertain::name(source, finding).await?;
            Outage::read(source, began).await?
        }
    };
    let query = format!("StartTime <= '{}' AND ({OPEN} OR CloseTime >= '{}')", rfc3339(seal.1), rfc3339(began));
    let mut progress = Progress::without_total("looked at", "runs");
    let listed = items(source, &query).inspect(|_| progress.advance()).map_ok(|item| (pending.remove(&item), item));
    let mut unreported = name_each(source, seal, listed, false).await?;
    // The others were deleted meanwhile.
    unreported.extend(pending.into_iter().map(|(item, pending)| (Some(pending), item)));
    if !unreported.is_empty() {
        sleep(RETRY_TIME).await;
        name_each(source, seal, stream::iter(unreported).map(Ok), true).await?;
    }
    for problem in endpoints::refused_answers(source).await? {
        uncertain::name(source, problem.to_string()).await?;
    }
    eprintln!("not checked: which timeouts will pass later, because the seal has used some of their time");
    Ok(owner::put_data(source, KEY, String::new()).await?)
}

/// Names the harmed items. Unless this `is_last` look at them, returns those instead whose workers may still report.
async fn name_each(
    source: &Server,
    seal: (i64, i64),
    all: impl futures::Stream<Item = anyhow::Result<(Option<Pending>, Item)>>,
    is_last: bool,
) -> anyhow::Result<Vec<(Option<Pending>, Item)>> {
    let harms = all
        .map_ok(|(pending, item)| async move { Ok((item.harm(source, seal, pending.as_ref()).await?, pending, item)) });
    let (mut harms, mut unreported) = (std::pin::pin!(harms.try_buffer_unordered(CONCURRENCY)), Vec::new());
    while let Some((harm, pending, item)) = harms.try_next().await? {
        match harm {
            Some(Harm::Unreported) if !is_last => unreported.push((pending, item)),
            Some(harm) => item.name(source, harm).await?,
            None => {}
        }
    }
    Ok(unreported)
}

fn items<'s>(source: &'s Server, query: &'s str) -> LocalBoxStream<'s, anyhow::Result<Item>> {
    let others =
        stream::iter([Kind::Activity, Kind::Operation]).flat_map(|kind| crate::standalone::listed(source, kind, query));
    let runs = runs::listed(source, query).map_ok(|info| Item::Run(runs::execution(&info)));
    runs.chain(others.map(|listed| Ok(Item::Standalone(listed?.0)))).boxed_local()
}
