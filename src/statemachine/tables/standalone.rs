//! Standalone activities. Key layouts:
//!
//! | table        | key after [slot][table]       | value        |
//! |--------------|-------------------------------|--------------|
//! | Standalone   | run 16, part u8 = 0           | `Execution`  |
//! | Standalone   | run 16, part u8 = 1           | `Definition` |
//! | StandaloneId | namespace id 16, activity id  | `Latest`     |
//!
//! The attempt state is in the `Activity` table, under the same run and scheduled event id 0.

use proto::Message;
use proto::everstep::standalone::v1::{Definition, Execution, Latest};
use proto::weight::Shape;

use super::rows::read;
use super::{KeyWriter, RunKey, Table, id_bytes};
use crate::{Fault, Kv, Txn};

const EXECUTION: u8 = 0;
const DEFINITION: u8 = 1;

fn part(key: RunKey, part: u8) -> Vec<u8> {
    key.in_table(Table::Standalone).u8(part).done()
}

/// Returns the type of the row with this key.
pub(super) fn shape_of_part(key: &[u8]) -> Shape {
    if key.last() == Some(&DEFINITION) { Shape::STANDALONE_DEFINITION } else { Shape::STANDALONE }
}

pub fn standalone(kv: &dyn Kv, key: RunKey) -> Result<Option<Execution>, Fault> {
    read(kv, "standalone row", &part(key, EXECUTION))
}

pub fn put_standalone(txn: &mut Txn<'_>, key: RunKey, row: &Execution) {
    txn.put(part(key, EXECUTION), row.encode_to_vec());
}

pub fn delete_standalone(txn: &mut Txn<'_>, key: RunKey) {
    txn.delete(part(key, EXECUTION));
}

pub fn definition(kv: &dyn Kv, key: RunKey) -> Result<Definition, Fault> {
    read(kv, "definition row", &part(key, DEFINITION))?.ok_or_else(|| Fault::corrupt("definition row", "missing"))
}

pub fn put_definition(txn: &mut Txn<'_>, key: RunKey, row: &Definition) {
    txn.put(part(key, DEFINITION), row.encode_to_vec());
}

pub fn delete_definition(txn: &mut Txn<'_>, key: RunKey) {
    txn.delete(part(key, DEFINITION));
}

fn latest_key(namespace_id: &str, activity_id: &str) -> Vec<u8> {
    KeyWriter::new(crate::slot_of(namespace_id, activity_id), Table::StandaloneId)
        .raw(&id_bytes(namespace_id).unwrap_or_default())
        .raw(activity_id.as_bytes())
        .done()
}

pub fn latest_standalone(kv: &dyn Kv, namespace_id: &str, activity_id: &str) -> Result<Option<Latest>, Fault> {
    read(kv, "latest standalone row", &latest_key(namespace_id, activity_id))
}

pub fn put_latest_standalone(txn: &mut Txn<'_>, namespace_id: &str, activity_id: &str, row: &Latest) {
    txn.put(latest_key(namespace_id, activity_id), row.encode_to_vec());
}

pub fn delete_latest_standalone(txn: &mut Txn<'_>, namespace_id: &str, activity_id: &str) {
    txn.delete(latest_key(namespace_id, activity_id));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_keep_their_bytes() {
        let key = RunKey { slot: 7, run: [9; 16] };
        assert_eq!(part(key, DEFINITION), [&[0, 7, 68][..], &[9; 16], &[1]].concat());
        let namespace_id = "32049b68-7872-4094-8e63-d0dd59896a83";
        let latest = latest_key(namespace_id, "a");
        assert_eq!(latest[..2], crate::slot_of(namespace_id, "a").to_be_bytes());
        assert_eq!(latest[2..], [&[69][..], &id_bytes(namespace_id).expect("a UUID"), b"a"].concat());
    }
}
