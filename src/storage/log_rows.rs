//! Encodes keys and values of the log database. The numbers in them never change their meaning.
//!
//! ```text
//! entries  shard u32 BE | index u64 BE         ->  version 1 | kind | term u64 | leader u64 | payload
//!                                              or  version 2 | kind | term u64 | leader u64 | numbers: the payload's `Location`
//! meta     shard u32 BE | field                ->  numbers
//!          shard u32 BE | field 4 | file u64   ->  numbers: a `FileUse`
//! numbers  version 1 | u64 BE ...
//! ```

use bytes::{Bytes, BytesMut};
use rocksdb::DB;

use super::payload_files::Location;
use super::{LogEntry, LogId, StoreError, Vote};

pub(super) const ENTRIES: &str = "entries";
pub(super) const META: &str = "meta";

const VERSION: u8 = 1;
/// Version of an entry whose payload is in a payload file.
const VERSION_IN_FILE: u8 = 2;
const ENTRY_HEADER: usize = 2 + 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Field {
    Vote = 1,
    Purged = 2,
    Committed = 3,
    File = 4,
    Tombstone = 5,
}

/// A decoded row of `entries`.
#[derive(Debug, PartialEq, Eq)]
pub struct EntryRow {
    pub id: LogId,
    pub kind: u8,
    pub payload: Payload,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Payload {
    InRow(Bytes),
    InFile(Location),
}

/// A shard's use of a payload file: the last entry that the shard appended to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileUse {
    pub(super) last_index: u64,
    /// File offset just past that entry's payload.
    pub(super) end: u64,
}

pub(super) fn family<'d>(db: &'d DB, name: &'static str) -> Result<&'d rocksdb::ColumnFamily, StoreError> {
    db.cf_handle(name).ok_or_else(|| StoreError::corrupt("log database", format!("no column family {name}")))
}

pub fn entry_key(shard: u32, index: u64) -> [u8; 12] {
    let mut key = [0; 12];
    key[..4].copy_from_slice(&shard.to_be_bytes());
    key[4..].copy_from_slice(&index.to_be_bytes());
    key
}

pub(super) fn meta_key(shard: u32, field: Field) -> [u8; 5] {
    let mut key = [0; 5];
    key[..4].copy_from_slice(&shard.to_be_bytes());
    key[4] = field as u8;
    key
}

pub fn file_key(shard: u32, file: u64) -> Vec<u8> {
    [meta_key(shard, Field::File).as_slice(), &file.to_be_bytes()].concat()
}

/// Decodes the shard and the file number from a `FileUse` row's key. Returns `None` for other `meta` keys.
pub fn decode_file_key(key: &[u8]) -> Option<(u32, u64)> {
    let (shard, rest) = key.split_first_chunk()?;
    Some((u32::from_be_bytes(*shard), number(rest.strip_prefix(&[Field::File as u8])?)?))
}

pub fn encode_entry(entry: &LogEntry) -> BytesMut {
    with_header(VERSION, entry, &entry.payload)
}

pub fn encode_large_entry(entry: &LogEntry, location: Location) -> BytesMut {
    let Location { file, offset, length, checksum } = location;
    with_header(VERSION_IN_FILE, entry, &encode_numbers(&[file, offset, length, checksum]))
}

fn with_header(version: u8, entry: &LogEntry, rest: &[u8]) -> BytesMut {
    let mut value = proto::buffer::with_capacity(ENTRY_HEADER + rest.len());
    value.extend_from_slice(&[version, entry.kind]);
    value.extend_from_slice(&entry.id.term.to_be_bytes());
    value.extend_from_slice(&entry.id.leader.to_be_bytes());
    value.extend_from_slice(rest);
    value
}

pub fn decode_entry(key: &[u8], value: &[u8]) -> Result<EntryRow, StoreError> {
    let corrupt = || StoreError::corrupt("log entry", format!("key {key:?}, {} bytes", value.len()));
    let field = |bytes: Option<&[u8]>| bytes.and_then(number).ok_or_else(corrupt);
    let id = LogId { term: field(value.get(2..10))?, leader: field(value.get(10..18))?, index: field(key.get(4..12))? };
    let payload = match value[0] {
        VERSION => Payload::InRow(Bytes::copy_from_slice(&value[ENTRY_HEADER..])),
        VERSION_IN_FILE => {
            let [file, offset, length, checksum] = decode_numbers("log entry", &value[ENTRY_HEADER..])?;
            Payload::InFile(Location { file, offset, length, checksum })
        }
        _ => return Err(corrupt()),
    };
    Ok(EntryRow { id, kind: value[1], payload })
}

pub fn encode_file_use(used: FileUse) -> Vec<u8> {
    encode_numbers(&[used.last_index, used.end])
}

pub fn decode_file_use(value: &[u8]) -> Result<FileUse, StoreError> {
    let [last_index, end] = decode_numbers("row of a payload file", value)?;
    Ok(FileUse { last_index, end })
}

pub fn encode_vote(vote: Vote) -> Vec<u8> {
    encode_numbers(&[vote.term, vote.node, u64::from(vote.committed)])
}

pub fn decode_vote(value: &[u8]) -> Result<Vote, StoreError> {
    let [term, node, committed] = decode_numbers("vote", value)?;
    Ok(Vote { term, node, committed: committed != 0 })
}

pub fn encode_log_id(id: LogId) -> Vec<u8> {
    encode_numbers(&[id.term, id.leader, id.index])
}

pub fn decode_log_id(value: &[u8]) -> Result<LogId, StoreError> {
    let [term, leader, index] = decode_numbers("log id", value)?;
    Ok(LogId { term, leader, index })
}

fn encode_numbers(numbers: &[u64]) -> Vec<u8> {
    let mut value = Vec::with_capacity(1 + size_of_val(numbers));
    value.push(VERSION);
    for number in numbers {
        value.extend_from_slice(&number.to_be_bytes());
    }
    value
}

fn decode_numbers<const N: usize>(what: &'static str, value: &[u8]) -> Result<[u64; N], StoreError> {
    if value.len() != 1 + 8 * N || value[0] != VERSION {
        return Err(StoreError::corrupt(what, format!("{} bytes", value.len())));
    }
    let mut numbers = [0; N];
    for (slot, part) in numbers.iter_mut().zip(value[1..].as_chunks::<8>().0) {
        *slot = number(part).unwrap_or_default();
    }
    Ok(numbers)
}

fn number(part: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(part.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_row_encoding_is_stable() {
        let entry =
            LogEntry { id: LogId { term: 2, leader: 3, index: 4 }, kind: 1, payload: Bytes::from_static(b"hi") };
        let key = entry_key(7, 4);
        assert_eq!(key, [0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 4]);
        let value = encode_entry(&entry);
        assert_eq!(*value, [1, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, b'h', b'i']);
        let row = EntryRow { id: entry.id, kind: 1, payload: Payload::InRow(entry.payload.clone()) };
        assert_eq!(decode_entry(&key, &value).expect("it was just encoded"), row);
        let vote = Vote { term: 5, node: 6, committed: true };
        assert_eq!(decode_vote(&encode_vote(vote)).expect("it was just encoded"), vote);
        assert!(decode_vote(&encode_log_id(entry.id)[..9]).is_err());
    }

    #[test]
    fn rows_of_payload_files_keep_their_bytes() {
        let wide = |numbers: &[u64]| numbers.iter().flat_map(|number| number.to_be_bytes()).collect::<Vec<u8>>();
        let entry = LogEntry { id: LogId { term: 2, leader: 3, index: 4 }, kind: 3, payload: Bytes::new() };
        let value = encode_large_entry(&entry, Location { file: 5, offset: 6, length: 7, checksum: 8 });
        assert_eq!(value, [vec![2, 3], wide(&[2, 3]), vec![1], wide(&[5, 6, 7, 8])].concat());
        assert_eq!(file_key(7, 5), [vec![0, 0, 0, 7, 4], wide(&[5])].concat());
        assert_eq!(encode_file_use(FileUse { last_index: 4, end: 13 }), [vec![1], wide(&[4, 13])].concat());
    }
}
