//! Reads of what belongs to a whole shard: its seal, outbox, time zones, quarantines and task queues.

use std::collections::BTreeMap;

use proto::everstep::time_zones::v1::Op as Database;
use statemachine::tables::{self, ReadyKey};
use statemachine::{Kv, time_zones};

use super::{
    Backlogs, Cost, CountBacklogs, GetOutbox, GetQuarantines, GetShard, GetTimeZones, InTime, ListQuarantines,
    OutboxIds, Quarantines, Read, Search, ShardState,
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

impl Read for GetOutbox {
    type Output = OutboxIds;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        Ok(OutboxIds { first_undelivered: tables::outbox_floor(rows)?, last_sent: tables::last_outbox_id(rows)? })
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
