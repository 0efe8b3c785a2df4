//! The log's WAL, its rows, and the small files of a data directory.

use everstep::storage::log_rows::{self as rows, Payload};
use everstep::storage::wal::end_before_damage;
use everstep::storage::{LogEntry, failpoint, identity, log_watermark};

use crate::input::{Choices, text};

const BLOCK: usize = 32 << 10;
const HEADER: usize = 7;

/// Input: a WAL, and also choices that write one and damage a byte. Only a damaged last write is cut off.
pub fn wal(input: &[u8]) {
    assert!(end_before_damage(input).is_none_or(|end| end < input.len()));
    let mut choices = Choices(input);
    // The end offset of each write, and each fragment's byte range with the number of its write.
    let (mut wal, mut ends, mut fragments) = (Vec::new(), vec![0], Vec::new());
    for write in 0..=choices.below(4) {
        let mut left = choices.of(&[1, 100, BLOCK - 20, 2 * BLOCK - 30]) + choices.below(32);
        let mut is_first = true;
        while left > 0 {
            let room = BLOCK - wal.len() % BLOCK;
            if room < HEADER {
                wal.resize(wal.len() + room, 0);
                continue;
            }
            let length = left.min(room - HEADER);
            left -= length;
            fragments.push((write, wal.len(), HEADER + length));
            wal.extend(fragment([[3, 4], [2, 1]][usize::from(is_first)][usize::from(left == 0)], length));
            is_first = false;
        }
        ends.push(wal.len());
    }
    assert_eq!(end_before_damage(&wal), None, "nothing is damaged");
    let (write, start, length) = choices.of(&fragments);
    wal[start + choices.number() as usize % length] ^= choices.byte().max(1);
    assert_eq!(end_before_damage(&wal), (write + 2 == ends.len()).then_some(ends[write]));
}

/// Encodes a fragment as RocksDB does.
fn fragment(kind: u8, length: usize) -> Vec<u8> {
    let content = [vec![kind], vec![b'a'; length]].concat();
    let checksum = crc32c::crc32c(&content).rotate_right(15).wrapping_add(0xa282_ead8);
    [&checksum.to_le_bytes()[..], &(length as u16).to_le_bytes(), &content].concat()
}

/// Input: a log store key or value, or the text of a metadata file. Whatever decodes must survive a round trip.
pub fn log_rows(input: &[u8]) {
    rows::decode_entry(input, input).ok();
    if let Ok(row) = rows::decode_entry(&rows::entry_key(1, 2), input) {
        let entry = LogEntry { id: row.id, kind: row.kind, payload: Default::default() };
        let written = match row.payload {
            Payload::InRow(payload) => rows::encode_entry(&LogEntry { payload, ..entry }),
            Payload::InFile(location) => rows::encode_large_entry(&entry, location),
        };
        assert_eq!((row.id.index, written.as_ref()), (2, input));
    }
    if let Some((shard, file)) = rows::decode_file_key(input) {
        assert_eq!(rows::file_key(shard, file), input);
    }
    if let Ok(used) = rows::decode_file_use(input) {
        assert_eq!(rows::encode_file_use(used), input);
    }
    if let Ok(id) = rows::decode_log_id(input) {
        assert_eq!(rows::encode_log_id(id), input);
    }
    if let Ok(vote) = rows::decode_vote(input) {
        assert_eq!(rows::decode_vote(&rows::encode_vote(vote)).ok(), Some(vote));
    }
    let text = text(input);
    if let Some(index) = log_watermark::decode(&text) {
        assert_eq!(log_watermark::encode(index), text);
    }
    if let Ok(incarnation) = identity::read(&text, 1) {
        assert_eq!(identity::read(&format!("1 {}", hex::encode(&incarnation)), 1).ok(), Some(incarnation));
        assert!(identity::read(&text, 2).is_err(), "the directory belongs to two nodes");
    }
    assert!(failpoint::parse(&text).keys().all(|name| text.contains(name)));
}
