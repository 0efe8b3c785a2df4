//! History: one row per batch of events, with the key [slot][table][run 16][first event id u64]. The value is an
//! encoded `temporal.api.history.v1.History`, so concatenated values are a valid longer history.

use prost::encoding::{DecodeContext, decode_key, skip_field};
use proto::Message;
use proto::temporal::api::history::v1::{History, HistoryEvent};

use super::{KeyReader, RunKey, Table};
use crate::{Fault, Kv, Txn};

/// First byte of each event in an encoded `History`: field 1, length-delimited.
const EVENTS_TAG: u8 = 0x0a;
/// Maximum number of point lookups before falling back to a scan. A lookup skips most of the store's files by their
/// filters, while a scan reads a block of each file.
const LOOKUPS_MAX: usize = 4;
/// Longest event range that is tried with point lookups. Longer ranges rarely fit into `LOOKUPS_MAX` batches.
const LOOKED_UP_EVENTS_MAX: i64 = 16;

/// A stored batch of events.
#[derive(Debug, Clone, PartialEq)]
pub struct HistoryBatch {
    pub first_event_id: i64,
    pub bytes: Vec<u8>,
}

impl HistoryBatch {
    pub fn events(&self) -> Result<Vec<HistoryEvent>, Fault> {
        History::decode(self.bytes.as_slice())
            .map(|history| history.events)
            .map_err(|error| Fault::corrupt("history batch", error))
    }

    /// Returns the event id that follows the batch. Ids have no gaps, so the events are counted without decoding them.
    pub fn end_event_id(&self) -> Result<i64, Fault> {
        let mut rest = self.bytes.as_slice();
        let mut end = self.first_event_id;
        let bad = |error| Fault::corrupt("history batch", error);
        while !rest.is_empty() {
            let (tag, wire_type) = decode_key(&mut rest).map_err(bad)?;
            skip_field(wire_type, tag, &mut rest, DecodeContext::default()).map_err(bad)?;
            end += 1;
        }
        Ok(end)
    }

    /// Returns one event of the batch. Ids have no gaps, so the events before it are skipped without decoding them.
    pub fn event(&self, event_id: i64) -> Result<Option<HistoryEvent>, Fault> {
        let bad = |error: &dyn std::fmt::Display| Fault::corrupt("history batch", error);
        let Ok(before) = usize::try_from(event_id.saturating_sub(self.first_event_id)) else { return Ok(None) };
        let mut rest = self.bytes.as_slice();
        let mut at = 0;
        while let Some((tag, value)) = rest.split_first() {
            if *tag != EVENTS_TAG {
                return Err(bad(&"unexpected field"));
            }
            rest = value;
            let length = prost::decode_length_delimiter(&mut rest).map_err(|error| bad(&error))?;
            let Some((event, after)) = rest.split_at_checked(length) else { return Err(bad(&"truncated event")) };
            if at == before {
                return HistoryEvent::decode(event).map(Some).map_err(|error| bad(&error));
            }
            rest = after;
            at += 1;
        }
        Ok(None)
    }

    fn from_row(key: &[u8], value: &[u8]) -> Result<Self, Fault> {
        let mut reader = KeyReader::new(key)?;
        reader.id()?;
        Ok(Self { first_event_id: reader.i64()?, bytes: value.to_vec() })
    }
}

/// Stores a batch and returns its size in bytes.
pub fn append_batch(txn: &mut Txn<'_>, key: RunKey, events: Vec<HistoryEvent>) -> usize {
    let Some(first) = events.first().map(|event| event.event_id) else { return 0 };
    let bytes = History::from(events).encode_to_vec();
    let size = bytes.len();
    txn.put(key.in_table(Table::History).i64(first).done(), bytes);
    size
}

/// Returns the batch that begins with this event.
fn batch(kv: &dyn Kv, key: RunKey, first_event_id: i64) -> Result<Option<HistoryBatch>, Fault> {
    let bytes = kv.get(&key.in_table(Table::History).i64(first_event_id).done())?;
    Ok(bytes.map(|bytes| HistoryBatch { first_event_id, bytes }))
}

/// Returns the batches whose first event is in [first, end), at most `max`. A batch is never split: use
/// [`batch_at_or_before`] if `first` may be inside a batch.
pub fn read_batches(kv: &dyn Kv, key: RunKey, first: i64, end: i64, max: usize) -> Result<Vec<HistoryBatch>, Fault> {
    read_batches_up_to(kv, key, first, end, max, usize::MAX)
}

/// Like [`read_batches`], but also stops after the batch that brings the total size to `bytes_max`.
pub fn read_batches_up_to(
    kv: &dyn Kv,
    key: RunKey,
    first: i64,
    end: i64,
    max: usize,
    bytes_max: usize,
) -> Result<Vec<HistoryBatch>, Fault> {
    let (mut batches, mut next, mut bytes) = (Vec::new(), first, 0);
    let is_short = first < end && end.saturating_sub(first) <= LOOKED_UP_EVENTS_MAX;
    while is_short && batches.len() < LOOKUPS_MAX {
        let Some(batch) = batch(kv, key, next)? else { break };
        next = batch.end_event_id()?;
        bytes += batch.bytes.len();
        batches.push(batch);
        if next >= end || batches.len() >= max || bytes >= bytes_max {
            return Ok(batches);
        }
    }
    let from = key.in_table(Table::History).i64(next).done();
    let to = key.in_table(Table::History).i64(end).done();
    let mut bad = None;
    kv.scan(&from, &to, &mut |row_key, value| {
        match HistoryBatch::from_row(row_key, value) {
            Ok(batch) => {
                bytes += batch.bytes.len();
                batches.push(batch);
            }
            Err(fault) => bad = Some(fault),
        }
        bad.is_none() && batches.len() < max && bytes < bytes_max
    })?;
    bad.map_or(Ok(batches), Err)
}

/// Returns one event of a run's history.
pub fn event(kv: &dyn Kv, key: RunKey, event_id: i64) -> Result<HistoryEvent, Fault> {
    let batch = batch_at_or_before(kv, key, event_id)?;
    let found = batch.map(|batch| batch.event(event_id)).transpose()?.flatten();
    found.ok_or_else(|| Fault::corrupt("history", format!("no event {event_id}")))
}

/// Returns the batch that contains the event, or the last batch before it.
pub fn batch_at_or_before(kv: &dyn Kv, key: RunKey, event_id: i64) -> Result<Option<HistoryBatch>, Fault> {
    for first in (1..=event_id).rev().take(LOOKUPS_MAX) {
        if let Some(batch) = batch(kv, key, first)? {
            return Ok(Some(batch));
        }
    }
    let from = key.in_table(Table::History).done();
    let to = key.in_table(Table::History).i64(event_id.saturating_add(1)).done();
    let mut found = None;
    kv.scan_back(&from, &to, &mut |row_key, value| {
        found = Some(HistoryBatch::from_row(row_key, value));
        false
    })?;
    found.transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryKv;
    use crate::kv::Visit;

    const RUN: RunKey = RunKey { slot: 1, run: [7; 16] };
    /// The first event of each batch, and the id after the last event.
    const FIRSTS: [i64; 9] = [1, 4, 5, 7, 8, 9, 20, 21, 40];

    fn stored() -> MemoryKv {
        let mut kv = MemoryKv::default();
        let mut txn = Txn::new(&kv);
        for ids in FIRSTS.windows(2) {
            let events = (ids[0]..ids[1]).map(|event_id| HistoryEvent { event_id, ..Default::default() });
            append_batch(&mut txn, RUN, events.collect());
        }
        let writes = txn.into_writes();
        kv.write(writes);
        kv
    }

    fn firsts(batches: impl IntoIterator<Item = HistoryBatch>) -> Vec<i64> {
        batches.into_iter().map(|batch| batch.first_event_id).collect()
    }

    #[test]
    fn every_range_gets_the_batches_that_begin_in_it() -> Result<(), Fault> {
        let (kv, all) = (stored(), &FIRSTS[..FIRSTS.len() - 1]);
        for first in 0..45 {
            let before = all.iter().rfind(|id| **id <= first).copied();
            assert_eq!(firsts(batch_at_or_before(&kv, RUN, first)?), Vec::from_iter(before), "{first}");
            for (end, max) in (0..45).chain([i64::MAX]).flat_map(|end| [1, 2, 4, 5, 100].map(|max| (end, max))) {
                let expected: Vec<_> = all.iter().copied().filter(|id| (first..end).contains(id)).take(max).collect();
                assert_eq!(firsts(read_batches(&kv, RUN, first, end, max)?), expected, "{first}..{end}, {max}");
            }
        }
        Ok(())
    }

    struct WithoutScans(MemoryKv);

    impl Kv for WithoutScans {
        fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
            self.0.get(key)
        }

        fn scan(&self, _: &[u8], _: &[u8], _: &mut Visit<'_>) -> Result<(), Fault> {
            Err(Fault::Storage("a scan".into()))
        }

        fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fault> {
            self.scan(from, to, visit)
        }
    }

    #[test]
    fn a_few_batches_and_single_events_need_no_scan() -> Result<(), Fault> {
        let kv = WithoutScans(stored());
        assert_eq!(firsts(read_batches(&kv, RUN, 1, 8, 100)?), [1, 4, 5, 7]);
        assert_eq!(event(&kv, RUN, 3)?.event_id, 3);
        Ok(())
    }
}
