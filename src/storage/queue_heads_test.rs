//! Tests that scans of queues skip deleted rows, and never anything else.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use statemachine::slot::SHARD_WIDE;
use statemachine::tables::{KeyWriter, Table};
use statemachine::{Kv, MemoryKv};

use super::queue_heads::QueueHeads;
use super::{LogId, Resources, StateStore, StorageConfig};

fn key(table: Table, number: u64) -> Vec<u8> {
    KeyWriter::new(SHARD_WIDE, table).u64(number).done()
}

fn first_keys(rows: &dyn Kv, from: &[u8], to: &[u8]) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let scanned = rows.scan(from, to, &mut |key, _| {
        keys.push(key.to_vec());
        keys.len() < 3
    });
    scanned.expect("rows can be read");
    keys
}

#[test]
fn a_range_is_skipped_up_to_the_lowest_key_added_since() {
    let (heads, key) = (QueueHeads::default(), |number| key(Table::Deadline, number));
    heads.add(&key(20), 5);
    heads.note_empty(&key(10), &key(90), 5);
    assert_eq!(heads.empty_until(&key(10), 5), Some(key(90)));
    assert_eq!(heads.empty_until(&key(10), 4), None, "an older snapshot may still have rows there");
    for number in [9, 70, 50, 95] {
        heads.add(&key(number), 6);
    }
    assert_eq!(heads.empty_until(&key(10), 9), Some(key(50)));
    for number in 100..100_000 {
        heads.add(&key(number), number);
    }
    assert_eq!(heads.empty_until(&key(10), 100_000), None, "key 50 is forgotten");
}

/// `Visible` is not a queue table, and its keys lie between those of the two queue tables in this test.
#[test]
fn old_and_new_read_views_find_the_same_rows_as_a_map() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = StateStore::open(directory.path(), &Resources::new(StorageConfig::default())).expect("it opens");
    let mut random = StdRng::seed_from_u64(1);
    let any_key = |random: &mut StdRng| {
        key([Table::Ready, Table::Visible, Table::Outbox][random.random_range(0..3)], random.random_range(0..8))
    };
    let mut map = MemoryKv::default();
    let mut views = vec![(store.read_view(), map.clone()); 4];
    for index in 1..3000 {
        let rows: Vec<_> = (0..3).map(|_| (any_key(&mut random), random.random_bool(0.2).then(Vec::new))).collect();
        store.write(rows.clone(), LogId { term: 1, leader: 1, index }, Default::default(), 1).expect("rows are taken");
        map.write(rows);
        views[random.random_range(0..4)] = (store.read_view(), map.clone());
        for (view, expected) in views.iter().cycle().take(16) {
            let (from, to) = (any_key(&mut random), any_key(&mut random));
            assert_eq!(first_keys(view, &from, &to), first_keys(expected, &from, &to), "{from:?} to {to:?}");
        }
    }
}
