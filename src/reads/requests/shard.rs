//! Reads of what belongs to a whole shard: its seal, time zones, quarantines and task queues.

use std::collections::BTreeMap;

use everstep_base::blocking;
use proto::everstep::time_zones::v1::Op as Database;
use statemachine::activity::concurrency;
use statemachine::tables::{self, ReadyKey};
use statemachine::{time_zones, Kv};

use super::{
    Backlogs, Cost, CountBacklogs, CountRunning, GetQuarantines, GetShard, GetTimeZones, InTime, LimitedQueue,
    ListQuarantines, Quarantines, Read, Running, RunningByQueue, Search, ShardState,
};
use crate::Decided;

impl Read for GetShard {
    type Output = ShardState;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let row = tables::shard_row(rows)?;
        Ok(ShardState {
            time: row.time,
            seal_number: row.access.seal_number,
            is_standby: row.access.is_standby,
            standby: tables::standby(rows)?,
        })
    }
}

impl Search for GetShard {
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output {
        ShardState {
            time: one.time.max(other.time),
            seal_number: one.seal_number.max(other.seal_number),
            is_standby: one.is_standby || other.is_standby,
            standby: None,
        }
    }
}

impl Read for GetTimeZones {
    type Output = Database;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let zones = self.with_zones.then(|| time_zones::rows::zones(rows)).transpose()?.unwrap_or_default();
        Ok(Database { edition: time_zones::rows::edition(rows)?, zones })
    }
}

impl Read for ListQuarantines {
    type Output = Quarantines;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        Ok(Quarantines { rows: tables::quarantines(rows, self.after.as_ref(), self.max as usize)? })
    }
}

impl Read for GetQuarantines {
    type Output = Quarantines;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let found = self.subjects.iter().filter_map(|subject| tables::quarantine(rows, subject).transpose());
        Ok(Quarantines { rows: found.collect::<Result<_, _>>()? })
    }
}

/// A shard's count and its tasks come from the same view, so a task that is no longer ready is in the count or has ended.
impl Read for CountRunning {
    type Output = RunningByQueue;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let count = |queue: &LimitedQueue| {
            let mut still_ready = Vec::new();
            for (position, task) in (0..).zip(&queue.dispatched) {
                still_ready.extend(concurrency::is_ready(rows, task)?.then_some(position));
            }
            Ok(Running { tasks: tables::running_tasks(rows, &queue.namespace_id, &queue.name)?, still_ready })
        };
        Ok(RunningByQueue { queues: blocking::in_place(|| self.queues.iter().map(count).collect::<Decided<_>>())? })
    }
}

impl Search for CountRunning {
    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        one.queues.resize_with(self.queues.len(), Running::default);
        for (sum, part) in one.queues.iter_mut().zip(other.queues) {
            sum.tasks = sum.tasks.wrapping_add(part.tasks);
            sum.still_ready.extend(part.still_ready);
        }
        one
    }
}

impl Read for CountBacklogs {
    type Output = Backlogs;
    const COST: Cost = Cost::Background;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let mut counts = BTreeMap::<_, u64>::new();
        ReadyKey::count_all(rows, &mut |namespace| *counts.entry(namespace).or_default() += 1)?;
        Ok(Backlogs { by_namespace_id: counts.iter().map(|(id, tasks)| (tables::id_text(id), *tasks)).collect() })
    }
}

impl Search for CountBacklogs {
    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        other.by_namespace_id.into_iter().for_each(|(id, tasks)| *one.by_namespace_id.entry(id).or_default() += tasks);
        one
    }
}
