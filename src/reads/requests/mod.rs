//! Reads as messages, so that they can run on whichever node has the rows.

mod archive;
mod concurrency;
mod deployments;
mod entities;
mod hooks;
mod lists;
mod settings;
mod shard;
mod stuck;
mod workflows;

use prost::bytes::Bytes;
use proto::Message;
pub use proto::everstep::read::v1::*;
use statemachine::tables::List;
use statemachine::{Fault, Kv, state};

use crate::Decided;

/// Returns false once the caller has left, or its deadline is near.
pub type InTime<'t> = &'t dyn Fn() -> bool;

/// Where a read runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cost {
    /// In the caller's task.
    Short,
    /// On a thread for reads of one object, which never wait for searches.
    Blocking,
    /// On one of the threads for clients' searches.
    Long,
    /// On a thread for which no client's search waits.
    Background,
}

/// A function of one shard's rows.
pub trait Read: Named + Send + Sync + 'static {
    type Output: Message + Default + 'static;
    const COST: Cost = Cost::Short;

    fn run(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Self::Output>;

    /// Returns the namespace against whose share of the threads the read counts. Reads without one have a share together.
    fn namespace_id(&self) -> &str {
        ""
    }
}

/// A read of all data shards.
pub trait Search: Read {
    /// Combines the results of different shards, in any order. The default value stands for no shard.
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output;

    /// Reads the shards of one node.
    fn run_all(&self, shards: &[&dyn Kv], in_time: InTime<'_>) -> Decided<Self::Output> {
        shards.iter().try_fold(Self::Output::default(), |all, rows| Ok(self.merge(all, self.run(*rows, in_time)?)))
    }
}

/// A message that [`decode`] knows.
pub trait Named: Message {
    fn name(&self) -> &'static str;
}

/// A read that another node has sent.
pub trait Received: Send {
    /// Returns the cost, and the namespace that bears it.
    fn cost(&self) -> (Cost, String);

    /// Returns the encoded output.
    fn answer(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Vec<u8>>;
}

impl<R: Read> Received for R {
    fn cost(&self) -> (Cost, String) {
        (R::COST, self.namespace_id().into())
    }

    fn answer(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Vec<u8>> {
        Ok(self.run(rows, in_time)?.encode_to_vec())
    }
}

macro_rules! reads {
    ($($read:ident),* $(,)?) => {
        $(impl Named for $read {
            fn name(&self) -> &'static str {
                stringify!($read)
            }
        })*

        /// Returns `None` for a read that this version does not know, or that is malformed.
        pub fn decode(name: &str, encoded: Bytes) -> Option<Box<dyn Received>> {
            match name {
                $(stringify!($read) => Some(Box::new($read::decode(encoded).ok()?)),)*
                _ => None,
            }
        }
    };
}

reads! {
    GetRun, GetCurrent, DescribeRun, GetPending, GetHistorySize, GetHistory, GetTaskHistory, GetUpdate, GetUpdateLink,
    GetCopies, DescribeActivity, GetActivityOutcome, DescribeOperation, GetOperationOutcome, GetStandalone,
    GetSchedule, GetLastOutcome, DescribeSchedule, GetMatchingTimes, CheckTimeZone,
    ListPage, CountMatches, CountStoredBytes, CountTrend, FindStuckRuns, CountNotices,
    GetJob, FindTargets, CountTargets, ResolveTarget, FindUnreachedRun, PlanReset,
    CountOtherRoutings, CountUnregistered, CountShardsWithPinned, FindPinningSchedules, CountRunning, CountBacklogs,
    GetShard, GetOutbox, GetTimeZones, ListQuarantines, GetQuarantines, GetLimitsVersion, CountOverLimits, FindHolders,
    GetStub, CountStubs, ListArchiveFiles, CountWaiting, ListWaiting, ListErased, FindStubs,
}

macro_rules! sums {
    ($($read:ident),*) => {
        $(impl Search for $read {
            fn merge(&self, one: Total, other: Total) -> Total {
                Total { value: one.value.saturating_add(other.value) }
            }
        })*
    };
}

sums!(CountStoredBytes, CountTargets, CountOtherRoutings, CountUnregistered, CountShardsWithPinned);

/// Returns the scope of a search that begins now.
pub fn scope(namespace: &state::Namespace, list: ListKind) -> Scope {
    Scope {
        namespace_id: namespace.id.clone(),
        search_attributes: namespace.search_attributes.clone(),
        list: list.into(),
        now: everstep_base::clock::now(),
    }
}

/// Returns the namespace, the list and the time of a scope.
pub(crate) fn open(scope: Option<&Scope>) -> Result<(state::Namespace, List, i64), Fault> {
    let scope = required(scope)?;
    let list = match scope.list() {
        ListKind::Workflows => List::Workflows,
        ListKind::Schedules => List::Schedules,
        ListKind::Batches => List::Batches,
        ListKind::Activities => List::Activities,
        ListKind::Operations => List::Operations,
    };
    let (id, search_attributes) = (scope.namespace_id.clone(), scope.search_attributes.clone());
    Ok((state::Namespace { id, search_attributes, ..Default::default() }, list, scope.now))
}

pub(crate) fn required<T>(part: Option<T>) -> Result<T, Fault> {
    part.ok_or_else(|| Fault::corrupt("read", "a required part is missing"))
}
