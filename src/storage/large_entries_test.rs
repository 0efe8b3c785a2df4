//! Tests the log with entries in payload files: what is read back, when files are removed, and what crashes and damage leave.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use proto::everstep::peer::v1::EntryKind;

use super::large_entries::{BATCH_BYTES_MIN, FILE_BYTES};
use super::log_store_test::{append, id, open, purge};
use super::payload_files::{self, FileWriter};
use super::{LogEntry, LogStore, Resources, ShardLog, StoppedNode, StorageConfig, test_disk};

/// Returns entries whose bytes depend on their term, index and place.
fn entries(term: u64, indexes: Range<u64>, bytes: usize) -> Vec<LogEntry> {
    let entry = |index| {
        let pattern: Vec<u8> = (0..251).map(|at| (at + 7 * index + 100 * term) as u8).collect();
        let mut payload = pattern.repeat(bytes.div_ceil(pattern.len()));
        payload.truncate(bytes);
        LogEntry { id: id(term, index), kind: EntryKind::ProposalWithFormat as u8, payload: payload.into() }
    };
    indexes.map(entry).collect()
}

fn large(term: u64, indexes: Range<u64>) -> Vec<LogEntry> {
    entries(term, indexes, BATCH_BYTES_MIN + 1)
}

fn shard(store: &LogStore, shard: u32) -> Arc<ShardLog> {
    store.shard(shard).expect("a log")
}

fn read_all(log: &ShardLog) -> Vec<LogEntry> {
    log.read(0, u64::MAX, usize::MAX).expect("the log can be read")
}

fn files(directory: &Path) -> Vec<u64> {
    let mut files = payload_files::list(directory).expect("a directory");
    files.sort_unstable();
    files
}

#[test]
fn entries_of_all_sizes_are_read_back_before_and_after_reopening() {
    let data = tempfile::tempdir().expect("a directory");
    let directory = data.path().join("log");
    let sizes = [1 << 20, 0, 100, 4096, 8192, 70_001, (1 << 20) - 1, (3 << 20) + 5];
    let written: Vec<_> = (0..16).flat_map(|at| entries(1, at..at + 1, sizes[at as usize % 8])).collect();
    {
        let store = open(&directory);
        append(&shard(&store, 1), written[..8].to_vec());
        written[8..].iter().for_each(|entry| append(&shard(&store, 1), vec![entry.clone()]));
        assert!(read_all(&shard(&store, 1)) == written);
    }
    assert_eq!(files(&directory), [1]);
    assert!(read_all(&shard(&open(&directory), 1)) == written);
    let stored = StoppedNode::open(data.path()).and_then(|node| node.log(1)).expect("it can be inspected");
    assert!(stored.bytes > 2 * sizes.iter().sum::<usize>() as u64, "{stored:?}");
}

#[test]
fn small_batches_small_entries_and_the_first_format_need_no_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    let log = shard(&store, 1);
    append(&log, entries(1, 0..1, BATCH_BYTES_MIN - 1));
    append(&log, entries(1, 1..1000, 1000));
    append(&log, vec![LogEntry { kind: EntryKind::Proposal as u8, ..large(1, 1000..1001).remove(0) }]);
    assert!(files(directory.path()).is_empty());
}

#[test]
fn a_file_stays_until_every_shard_has_purged_its_entries() {
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path();
    {
        let store = open(directory);
        append(&shard(&store, 2), large(1, 0..2));
        append(&shard(&store, 1), entries(1, 0..2, FILE_BYTES as usize / 2));
        append(&shard(&store, 1), large(1, 2..3));
    }
    for (number, index, left) in [(1, 1, &[1, 2][..]), (2, 0, &[1, 2]), (2, 1, &[2]), (1, 2, &[])] {
        let store = open(directory);
        purge(&shard(&store, number), id(1, index));
        store.close();
        assert_eq!(files(directory), left, "after entry {index} of shard {number}");
    }
}

#[test]
fn entries_that_follow_a_purge_or_replace_others_are_read_back() {
    let directory = tempfile::tempdir().expect("a directory");
    {
        let store = open(directory.path());
        let log = shard(&store, 1);
        append(&log, large(1, 0..2));
        purge(&log, id(1, 1));
        append(&log, large(1, 2..9));
        log.truncate_after(Some(id(1, 3))).expect("the log can be cut");
        append(&log, large(2, 4..6));
        purge(&log, id(1, 2));
    }
    assert_eq!(files(directory.path()), [2]);
    assert!(read_all(&shard(&open(directory.path()), 1)) == [large(1, 3..4), large(2, 4..6)].concat());
}

#[test]
fn payloads_whose_rows_were_never_written_do_no_harm() {
    let directory = tempfile::tempdir().expect("a directory");
    let (live, crashed) = (directory.path().join("live"), directory.path().join("crashed"));
    let store = open(&live);
    append(&shard(&store, 1), large(1, 0..1));
    test_disk::copy(&live, &crashed);
    append(&shard(&store, 1), large(1, 1..2));
    for file in [1, 2] {
        fs_err::copy(payload_files::path(&live, 1), payload_files::path(&crashed, file)).expect("a copy");
    }
    let store = open(&crashed);
    append(&shard(&store, 1), large(2, 1..2));
    assert_eq!(files(&crashed), [1, 3]);
    assert!(read_all(&shard(&store, 1)) == [large(1, 0..1), large(2, 1..2)].concat());
}

#[test]
fn a_damaged_short_or_missing_file_is_an_error_that_names_it() {
    let directory = tempfile::tempdir().expect("a directory");
    append(&shard(&open(directory.path()), 1), large(1, 0..2));
    let path = payload_files::path(directory.path(), 1);
    let mut bytes = fs_err::read(&path).expect("a file");
    let opening = || LogStore::open(directory.path(), &Resources::new(StorageConfig::default())).err();

    bytes[1000] ^= 1;
    fs_err::write(&path, &bytes).expect("written");
    let damaged = shard(&open(directory.path()), 1).read(0, 1, usize::MAX).err();
    fs_err::write(&path, &bytes[..2 * BATCH_BYTES_MIN + 1]).expect("written");
    let short = opening();
    fs_err::remove_file(&path).expect("removed");
    for error in [damaged, short, opening()] {
        assert!(error.as_ref().is_some_and(|error| error.to_string().contains("000001.payloads")), "{error:?}");
    }
}

#[test]
fn a_file_that_disappears_from_an_open_log_is_no_end_of_the_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    append(&shard(&store, 1), [entries(1, 0..1, 10), large(1, 1..2)].concat());
    fs_err::remove_file(payload_files::path(directory.path(), 1)).expect("removed");
    let error = shard(&store, 1).read(0, 2, usize::MAX).err().map(|error| error.to_string());
    assert_eq!(error.as_deref(), Some("corrupt log: shard 1 has no entry 1"));
}

#[test]
fn a_payload_after_a_sync_begins_in_a_new_block() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut writer = FileWriter::create(directory.path(), 1, false).expect("a file");
    for (payload, offset) in [(b"one", 0), (b"two", 4096)] {
        let location = writer.append(payload).expect("appended");
        writer.sync().expect("synced");
        assert_eq!(location.offset, offset);
        assert_eq!(payload_files::read(directory.path(), location).expect("readable").as_deref(), Some(&payload[..]));
    }
}
