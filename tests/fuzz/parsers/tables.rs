//! Keys of the tables, and ids.

use statemachine::MemoryKv;
use statemachine::tables::{self, CallbackKey, DeadlineKey, ReadyKey, RunKey, RunningBatch, Table, VisibleKey};

use crate::input::text;

/// Input: a key suffix, also used as the row's value. A damaged row may cause a Fault but no panic. Decoded keys must
/// survive a round trip, and ids must agree with the uuid crate.
pub fn keys(input: &[u8]) {
    let text = text(input);
    let uuid = text.parse::<uuid::fmt::Hyphenated>().ok();
    assert_eq!(tables::id_bytes(&text), uuid.map(|uuid| uuid.into_uuid().into_bytes()));
    assert_eq!(tables::id_bytes(&text).as_ref().map(tables::id_text), uuid.map(|uuid| uuid.to_string()));

    let key = |table: Table| [&[0xff, 0xff, table as u8], input].concat();
    for ready in [Table::Ready, Table::Lane].into_iter().filter_map(|table| ReadyKey::decode(&key(table)).ok()) {
        // Negative numbers are written as 0.
        let written = ReadyKey {
            ready_time: ready.ready_time.max(0),
            scheduled_event_id: ready.scheduled_event_id.max(0),
            ..ready
        };
        assert_eq!(ReadyKey::decode(&written.encode()).ok(), Some(written));
    }
    if let Ok(visible) = VisibleKey::decode(&key(Table::Visible)) {
        assert_eq!(
            VisibleKey::decode(&visible.encode()).ok(),
            Some(VisibleKey { time: visible.time.max(0), ..visible })
        );
        assert_eq!(RunKey::of_place(&visible.place()), visible.run);
    }
    let longer = [input, &[0xff; 3]].concat();
    assert!(input.iter().all(|byte| *byte == 0xff) || longer < tables::prefix_end(input));

    let run = RunKey { slot: 0, run: [0; 16] };
    let of_shard = [
        Table::Deadline,
        Table::Ready,
        Table::Lane,
        Table::CallbackReady,
        Table::BatchReady,
        Table::Visible,
        Table::Outbox,
    ];
    let of_run = [Table::History, Table::Buffered, Table::SignalId].map(|table| run.in_table(table).raw(input).done());
    let keys = of_shard.map(key).into_iter().chain(of_run).chain([vec![0xff, 0xff, Table::ShardTime as u8]]);
    let kv = MemoryKv { rows: keys.map(|key| (key, input.to_vec())).collect() };
    DeadlineKey::first(&kv).ok();
    if let Ok(Some((ready, _))) = ReadyKey::first_of_shard(&kv, None) {
        ReadyKey::page(&kv, &ready.queue, 10).ok();
    }
    CallbackKey::page(&kv, None, 10, 10).ok();
    RunningBatch::first(&kv, 10).ok();
    VisibleKey::page(&kv, &[], 10).ok();
    tables::outbox_after(&kv, 0, 10).ok();
    tables::outbox_floor(&kv).ok();
    tables::shard_row(&kv).ok();
    tables::buffered(&kv, run, 0).ok();
    tables::signals_seen(&kv, run).ok();
    tables::read_batches(&kv, run, 1, i64::MAX, 10).ok();
    tables::batch_at_or_before(&kv, run, i64::MAX - 1).ok();
}
