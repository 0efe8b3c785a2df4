//! The number of executions in a list, by type and status.
//!
//! The key is [0xFFFF][table][list 16][type]; the value is `state::Counts`. The key [0xFFFF][table] has `state::CountsMade`.

use proto::Message;

use super::rows::{decode, read};
use super::{KeyWriter, ListId, Table, prefix_end};
use crate::slot::SHARD_WIDE;
use crate::state::{Counts, CountsMade};
use crate::{Fault, Kv, Txn};

fn table() -> KeyWriter {
    KeyWriter::new(SHARD_WIDE, Table::Counts)
}

pub fn counts_made(kv: &dyn Kv) -> Result<CountsMade, Fault> {
    Ok(read(kv, "counts-made row", &table().done())?.unwrap_or_default())
}

pub fn put_counts_made(txn: &mut Txn<'_>, row: &CountsMade) {
    txn.put(table().done(), row.encode_to_vec());
}

/// Changes one count. A type without executions has no row.
pub fn add_to_count(txn: &mut Txn<'_>, list: &ListId, (kind, status): (&str, i32), change: i64) -> Result<(), Fault> {
    let key = table().raw(list).raw(kind.as_bytes()).done();
    let mut row: Counts = read(txn, "counts row", &key)?.unwrap_or_default();
    let count = row.by_status.entry(status).or_default();
    *count = count.saturating_add(change);
    row.by_status.retain(|_, count| *count > 0);
    match row.by_status.is_empty() {
        true => txn.delete(key),
        false => txn.put(key, row.encode_to_vec()),
    }
    Ok(())
}

/// Visits the types of a list with their counts, until `visit` returns false.
pub fn visit_counts(kv: &dyn Kv, list: &ListId, visit: &mut dyn FnMut(&str, Counts) -> bool) -> Result<(), Fault> {
    let (prefix, mut bad) = (table().raw(list).done(), None);
    kv.scan(&prefix, &prefix_end(&prefix), &mut |key, value| match decode("counts row", value) {
        Ok(row) => visit(&String::from_utf8_lossy(key.get(prefix.len()..).unwrap_or_default()), row),
        Err(fault) => bad.replace(fault).is_some(),
    })?;
    bad.map_or(Ok(()), Err)
}

/// Deletes the first `max` counts of any list. Returns true if there were fewer.
pub fn clear_counts(txn: &mut Txn<'_>, max: usize) -> Result<bool, Fault> {
    let mut keys = Vec::new();
    txn.scan(&table().u8(0).done(), &prefix_end(&table().done()), &mut |key, _| {
        keys.push(key.to_vec());
        keys.len() < max
    })?;
    let is_last = keys.len() < max;
    keys.into_iter().for_each(|key| txn.delete(key));
    Ok(is_last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryKv;

    #[test]
    fn the_bytes_of_a_count_never_change() {
        let empty = MemoryKv::default();
        let mut txn = Txn::new(&empty);
        add_to_count(&mut txn, &[7; 16], ("Order", 2), 3).expect("readable");
        let key = [&[0xff, 0xff, 133][..], &[7; 16], b"Order"].concat();
        assert_eq!(txn.into_writes(), [(key, Some(vec![10, 4, 8, 2, 16, 3]))].into());
    }
}
