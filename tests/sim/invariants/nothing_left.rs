//! Once the last execution's retention has passed, a data shard holds only its own metadata.

use statemachine::tables::{self, Table};

use crate::{Checked, Violation, World};

/// Tables with a shard's own metadata.
const OWN: [Table; 8] = [
    Table::ShardTime,
    Table::Inbox,
    Table::NamespaceHere,
    Table::PostingsMade,
    Table::RefusedEntry,
    Table::TimeZones,
    Table::Overrides,
    Table::Fence,
];
/// Tables that keep a row of counters, whose key is only the table.
const COUNTED: [Table; 3] = [Table::Outbox, Table::Quarantine, Table::Counts];

pub fn check(world: &World) -> Checked {
    let is_in = |tables: &[Table], key: &[u8]| tables.iter().any(|table| key.starts_with(&[0xff, 0xff, *table as u8]));
    for shard in &world.shards[world.data_shards()] {
        // The record of an erasure stays as long as its namespace.
        let is_kept = |key: &[u8]| {
            let id = key.get(3..19).and_then(|id| id.try_into().ok()).map(tables::id_text).unwrap_or_default();
            is_in(&[Table::ArchiveErased], key)
                && tables::namespace_here(&shard.kv, &id).is_ok_and(|here| !here.dropped)
        };
        let mut rows = shard.kv.rows.iter().filter(|(key, _)| !is_kept(key));
        if let Some((key, value)) = rows.find(|(key, _)| !(is_in(&OWN, key) || is_in(&COUNTED, key) && key.len() == 3))
        {
            let what = format!("a row of table {}: {key:?} {}", key[2], value.escape_ascii());
            return Err(Violation { invariant: "nothing_left", what });
        }
    }
    Ok(())
}
