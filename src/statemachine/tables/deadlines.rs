//! Deadlines: all internal due times of a shard, in order.
//!
//! The key is [0xFFFF][table][due ns u64][kind u8][slot u16][run 16][entity u64][stamp u64]. The entity is a number
//! that identifies the deadline's owner within the run; [`DeadlineKind`] gives its meaning. The value is a name, such
//! as a timer's id, or empty.

use super::{KeyReader, KeyWriter, RunKey, Table, prefix_end};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn};

/// Kind of a deadline. The numbers never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum DeadlineKind {
    /// The start delay, cron wait or retry backoff before the first workflow task ends. Entity: 0.
    FirstTask = 1,
    /// A started workflow task times out. Entity: scheduled event id.
    TaskStartToClose = 2,
    /// A sticky or speculative workflow task that no worker took times out. Entity: scheduled event id.
    TaskScheduleToStart = 3,
    /// The earliest timeout of an activity. Entity: scheduled event id.
    ActivityTimeout = 4,
    /// The retry backoff of an activity ends. Entity: scheduled event id.
    ActivityRetry = 5,
    /// A user timer fires. Entity: started event id; value: timer id.
    Timer = 6,
    /// The run or its chain times out. Entity: 0.
    RunTimeout = 7,
    /// The retention of a closed run ends. Entity: 0.
    Retention = 8,
    /// A completion callback is retried. Entity: the callback's number.
    CallbackRetry = 9,
    /// A deadline of a schedule. The key's run is the schedule; `schedule` defines the entities.
    Schedule = 10,
    /// A deadline of a batch operation; `batch` defines the entities.
    Batch = 11,
    /// A deadline of a standalone activity; `standalone` defines the entities.
    Standalone = 12,
    /// The cleanup of a closed or deleted run continues. Entity: 0.
    Cleanup = 13,
    /// An unfinished reset is abandoned. The key's run is the reset's base run. Entity: 0.
    ResetDraft = 14,
    /// A release from quarantine continues. Entity: the quarantine's number; value: the subject.
    Release = 15,
    /// A subject that its namespace's deletion failed on is deleted after its release. Entity: the subject's kind.
    Dropped = 16,
    /// A run asks other shards again for the results that it waits for. Entity: the first initiated event to ask about.
    ResyncRun = 17,
    /// A schedule catches up with its shard. Entity 0: it asks for new reports about its open workflows. Entity 1: it
    /// computes its next time with new rules of time zones.
    ResyncSchedule = 18,
    /// A scan for open runs and schedules continues. Entity 0: that of a resync. Entity 1: that after a change of the
    /// rules of time zones.
    Resync = 19,
    /// A Nexus operation times out, or its backoff ends. Entity: scheduled event id.
    NexusOperation = 20,
    /// A standalone Nexus operation times out, its backoff ends, or it is removed. Entity: 0.
    StandaloneOperation = 21,
}

impl DeadlineKind {
    fn from_number(number: u8) -> Option<Self> {
        use DeadlineKind::*;
        let kinds = [
            FirstTask,
            TaskStartToClose,
            TaskScheduleToStart,
            ActivityTimeout,
            ActivityRetry,
            Timer,
            RunTimeout,
            Retention,
            CallbackRetry,
            Schedule,
            Batch,
            Standalone,
            Cleanup,
            ResetDraft,
            Release,
            Dropped,
            ResyncRun,
            ResyncSchedule,
            Resync,
            NexusOperation,
            StandaloneOperation,
        ];
        kinds.into_iter().find(|kind| *kind as u8 == number)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeadlineKey {
    pub due: i64,
    pub kind: DeadlineKind,
    pub run: RunKey,
    pub entity: i64,
    pub stamp: u64,
}

impl DeadlineKey {
    /// Returns the key of a deadline that has no entity and no stamp.
    pub fn new(due: i64, kind: DeadlineKind, run: RunKey) -> Self {
        Self { due, kind, run, entity: 0, stamp: 0 }
    }

    pub fn encode(&self) -> Vec<u8> {
        KeyWriter::new(SHARD_WIDE, Table::Deadline)
            .i64(self.due)
            .u8(self.kind as u8)
            .u16(self.run.slot)
            .raw(&self.run.run)
            .i64(self.entity)
            .u64(self.stamp)
            .done()
    }

    pub fn decode(key: &[u8]) -> Result<Self, Fault> {
        let mut reader = KeyReader::new(key)?;
        let due = reader.i64()?;
        let kind =
            DeadlineKind::from_number(reader.u8()?).ok_or_else(|| Fault::corrupt("deadline key", "unknown kind"))?;
        let run = RunKey { slot: reader.u16()?, run: reader.id()? };
        Ok(Self { due, kind, run, entity: reader.i64()?, stamp: reader.u64()? })
    }

    pub fn put(&self, txn: &mut Txn<'_>, name: &str) {
        txn.put(self.encode(), name.as_bytes().to_vec());
        txn.effect(crate::Effect::DeadlineSet { due: self.due });
    }

    pub fn delete(&self, txn: &mut Txn<'_>) {
        txn.delete(self.encode());
    }

    /// Returns the rows due at or before `now`, earliest first, at most `max`, each with its value.
    pub fn due(kv: &dyn Kv, now: i64, max: usize) -> Result<Vec<(Self, String)>, Fault> {
        let from = KeyWriter::new(SHARD_WIDE, Table::Deadline).done();
        let to = KeyWriter::new(SHARD_WIDE, Table::Deadline).i64(now.saturating_add(1)).done();
        Self::read(kv, &from, &to, max)
    }

    /// Returns the earliest deadline of the shard.
    pub fn first(kv: &dyn Kv) -> Result<Option<Self>, Fault> {
        let from = KeyWriter::new(SHARD_WIDE, Table::Deadline).done();
        Ok(Self::read(kv, &from, &prefix_end(&from), 1)?.pop().map(|(key, _)| key))
    }

    fn read(kv: &dyn Kv, from: &[u8], to: &[u8], max: usize) -> Result<Vec<(Self, String)>, Fault> {
        let mut rows = Vec::new();
        let mut bad = None;
        kv.scan(from, to, &mut |key, value| {
            match Self::decode(key) {
                Ok(key) => rows.push((key, String::from_utf8_lossy(value).into_owned())),
                Err(fault) => bad = Some(fault),
            }
            bad.is_none() && rows.len() < max
        })?;
        bad.map_or(Ok(rows), Err)
    }
}
