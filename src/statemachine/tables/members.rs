//! Tables of the system shard for nodes and the placement of replicas. Key layouts after [0xFFFF][table]:
//!
//! | table      | key             | value                 |
//! |------------|-----------------|-----------------------|
//! | Member     | node id u64     | state::Member         |
//! | Placement  | shard u32       | state::Placement      |
//! | LastHashes | split shard u32 | `ChangeShards.hashes` |

use proto::Message;

use super::rows::{read, read_all};
use super::{KeyWriter, Table};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn, state};

fn key(table: Table) -> KeyWriter {
    KeyWriter::new(SHARD_WIDE, table)
}

pub fn member(kv: &dyn Kv, node_id: u64) -> Result<Option<state::Member>, Fault> {
    read(kv, "member row", &key(Table::Member).u64(node_id).done())
}

/// Returns all members by node id, including removed ones.
pub fn members(kv: &dyn Kv) -> Result<Vec<state::Member>, Fault> {
    read_all(kv, "member row", &key(Table::Member).done(), usize::MAX)
}

pub fn put_member(txn: &mut Txn<'_>, row: &state::Member) {
    txn.put(key(Table::Member).u64(row.node_id).done(), row.encode_to_vec());
}

pub fn delete_member(txn: &mut Txn<'_>, node_id: u64) {
    txn.delete(key(Table::Member).u64(node_id).done());
}

pub fn placement(kv: &dyn Kv, shard: u32) -> Result<Option<state::Placement>, Fault> {
    read(kv, "placement row", &key(Table::Placement).raw(&shard.to_be_bytes()).done())
}

/// Returns the placements of all shards, by shard.
pub fn placements(kv: &dyn Kv) -> Result<Vec<state::Placement>, Fault> {
    read_all(kv, "placement row", &key(Table::Placement).done(), usize::MAX)
}

pub fn put_placement(txn: &mut Txn<'_>, row: &state::Placement) {
    txn.put(key(Table::Placement).raw(&row.shard.to_be_bytes()).done(), row.encode_to_vec());
}

pub fn delete_placement(txn: &mut Txn<'_>, shard: u32) {
    txn.delete(key(Table::Placement).raw(&shard.to_be_bytes()).done());
}

pub fn last_hashes(kv: &dyn Kv, shard: u32) -> Result<Option<Vec<u8>>, Fault> {
    kv.get(&key(Table::LastHashes).raw(&shard.to_be_bytes()).done())
}

/// Deletes the row if `hashes` is empty.
pub fn put_last_hashes(txn: &mut Txn<'_>, shard: u32, hashes: &[u8]) {
    let key = key(Table::LastHashes).raw(&shard.to_be_bytes()).done();
    match hashes {
        [] => txn.delete(key),
        _ => txn.put(key, hashes.to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryKv;

    #[test]
    fn the_bytes_of_the_keys_never_change() {
        let mut kv = MemoryKv::default();
        let base = kv.clone();
        let mut txn = Txn::new(&base);
        put_member(&mut txn, &state::Member { node_id: 4, draining: true, ..Default::default() });
        put_placement(&mut txn, &state::Placement { shard: 2, voters: vec![1, 4], version: 3, ..Default::default() });
        put_last_hashes(&mut txn, 2, &[7]);
        let writes: Vec<_> = txn.into_writes().into_iter().collect();
        let expected: [(Vec<u8>, Option<Vec<u8>>); 3] = [
            (vec![0xff, 0xff, 34, 0, 0, 0, 0, 0, 0, 0, 4], Some(vec![8, 4, 32, 1])),
            (vec![0xff, 0xff, 35, 0, 0, 0, 2], Some(vec![8, 2, 18, 2, 1, 4, 24, 3])),
            (vec![0xff, 0xff, 36, 0, 0, 0, 2], Some(vec![7])),
        ];
        assert_eq!(writes, expected);
        kv.write(writes);
        assert_eq!(members(&kv).expect("readable").len(), 1);
        assert_eq!(placement(&kv, 2).expect("readable").map(|row| row.version), Some(3));
        assert_eq!(placement(&kv, 1).expect("readable"), None);
    }
}
