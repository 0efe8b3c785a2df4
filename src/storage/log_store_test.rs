//! Tests the log store: when entries become readable, what survives reopening, and the separation of shards.

use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;

use super::{LogEntry, LogId, LogStore, Resources, ShardLog, StorageConfig, Vote};

const TEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn open(directory: &std::path::Path) -> Arc<LogStore> {
    let config = StorageConfig { log_tail_bytes: 4096, ..StorageConfig::default() };
    LogStore::open(directory, &Resources::new(config)).expect("the log opens")
}

pub(super) fn id(term: u64, index: u64) -> LogId {
    LogId { term, leader: 1, index }
}

fn entries(term: u64, indexes: std::ops::Range<u64>) -> Vec<LogEntry> {
    let payload = |index: u64| Bytes::from(format!("{term}/{index}/{}", "x".repeat(100)));
    indexes.map(|index| LogEntry { id: id(term, index), kind: 1, payload: payload(index) }).collect()
}

/// Appends entries and waits until they are durable.
pub(super) fn append(log: &Arc<ShardLog>, new: Vec<LogEntry>) {
    let (done, durable) = mpsc::channel();
    log.append(new, Box::new(move || done.send(()).expect("the test waits"))).expect("the log takes entries");
    durable.recv_timeout(TEST_TIMEOUT).expect("the entries become durable");
}

pub(super) fn purge(log: &ShardLog, id: LogId) {
    let (done, durable) = mpsc::channel();
    log.purge(id, Box::new(move || done.send(()).expect("the test waits"))).expect("the log can be purged");
    durable.recv_timeout(TEST_TIMEOUT).expect("the purge becomes durable");
}

fn indexes(log: &ShardLog, from: u64, to: u64) -> Vec<(u64, u64)> {
    let found = log.read(from, to, usize::MAX).expect("the log can be read");
    found.iter().map(|entry| (entry.id.term, entry.id.index)).collect()
}

#[test]
fn everything_survives_reopening() {
    let directory = tempfile::tempdir().expect("a directory");
    let vote = Vote { term: 3, node: 2, committed: true };
    {
        let store = open(directory.path());
        let log = store.shard(7).expect("a log");
        append(&log, entries(1, 0..200));
        purge(&log, id(1, 49));
        log.truncate_after(Some(id(1, 149))).expect("the log can be cut");
        append(&log, entries(2, 150..160));
        let (done, durable) = mpsc::channel();
        log.save_vote(vote, Box::new(move || done.send(()).expect("the test waits"))).expect("a vote is taken");
        durable.recv_timeout(TEST_TIMEOUT).expect("the vote becomes durable");
        log.save_committed(Some(id(2, 155))).expect("a mark is taken");
        store.close();
    }
    let store = open(directory.path());
    let log = store.shard(7).expect("a log");
    assert_eq!(log.bounds(), (Some(id(1, 49)), Some(id(2, 159))));
    assert_eq!((log.vote(), log.committed()), (Some(vote), Some(id(2, 155))));
    let expected: Vec<_> = (50..150).map(|index| (1, index)).chain((150..160).map(|index| (2, index))).collect();
    assert_eq!(indexes(&log, 0, u64::MAX), expected);
    assert_eq!(store.shard(8).expect("another log").bounds(), (None, None));
}

#[test]
fn entries_are_readable_as_soon_as_append_returns() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    let log = store.shard(1).expect("a log");
    for round in 0..200u64 {
        let new = entries(1, round * 3..round * 3 + 3);
        log.append(new, Box::new(|| {})).expect("the log takes entries");
        assert_eq!(indexes(&log, 0, u64::MAX).len() as u64, round * 3 + 3, "in round {round}");
    }
}

#[test]
fn reads_are_capped_but_never_empty() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    let log = store.shard(1).expect("a log");
    append(&log, entries(1, 0..500));
    for from in [0, 250, 470, 499] {
        assert_eq!(log.read(from, 500, 1).expect("the log can be read").len(), 1, "from {from}");
    }
    let some = log.read(0, 500, 1000).expect("the log can be read");
    assert!((2..20).contains(&some.len()), "{} entries", some.len());
    assert_eq!(indexes(&log, 460, 480), (460..480).map(|index| (1, index)).collect::<Vec<_>>());
}

#[test]
fn shards_share_the_store_without_mixing() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    std::thread::scope(|scope| {
        for shard in 0..8u32 {
            let log = store.shard(shard).expect("a log");
            scope.spawn(move || {
                for round in 0..50u64 {
                    append(&log, entries(u64::from(shard), round * 4..round * 4 + 4));
                    if round % 10 == 9 {
                        purge(&log, id(u64::from(shard), round * 4 - 20));
                    }
                }
            });
        }
    });
    for shard in 0..8u32 {
        let log = store.shard(shard).expect("a log");
        let expected: Vec<_> = (177..200).map(|index| (u64::from(shard), index)).collect();
        assert_eq!(indexes(&log, 0, u64::MAX), expected, "shard {shard}");
    }
}

/// Returns the bytes of the files that hold large entries.
fn blob_bytes(directory: &std::path::Path) -> u64 {
    let files = fs_err::read_dir(directory).expect("the log's directory").map(|file| file.expect("a file").path());
    let blobs = files.filter(|path| path.extension().is_some_and(|kind| kind == "blob"));
    // RocksDB may remove a file meanwhile.
    blobs.map(|path| path.metadata().map_or(0, |file| file.len())).sum()
}

#[test]
fn large_entries_survive_reopening_and_leave_the_disk_after_a_purge() {
    const ENTRY_BYTES: usize = 1 << 20;
    /// Three times what is on disk when a compaction removes purged entries.
    const WRITTEN_MAX: u64 = 1200;
    let directory = tempfile::tempdir().expect("a directory");
    let entry = |index: u64| LogEntry { id: id(1, index), kind: 1, payload: vec![index as u8; ENTRY_BYTES].into() };
    let store = open(directory.path());
    append(&store.shard(1).expect("a log"), (0..40).map(entry).collect());
    store.close();
    drop(store);

    let store = open(directory.path());
    let log = store.shard(1).expect("a log");
    assert_eq!(log.read(0, 40, usize::MAX).expect("the log can be read"), (0..40).map(entry).collect::<Vec<_>>());
    let (mut most, mut next) = (blob_bytes(directory.path()), 40);
    assert!(most > 0);
    while blob_bytes(directory.path()) > most / 2 {
        assert!(next < WRITTEN_MAX, "purged entries still take {most} bytes");
        append(&log, (next..next + 20).map(entry).collect());
        purge(&log, id(1, next - 1));
        next += 20;
        most = most.max(blob_bytes(directory.path()));
    }
}

#[test]
fn a_purge_beyond_the_end_moves_the_log_on() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    let log = store.shard(1).expect("a log");
    append(&log, entries(1, 0..5));
    purge(&log, id(3, 100));
    assert_eq!(log.bounds(), (Some(id(3, 100)), Some(id(3, 100))));
    assert!(indexes(&log, 0, u64::MAX).is_empty());
    append(&log, entries(3, 101..103));
    assert_eq!(indexes(&log, 0, u64::MAX), [(3, 101), (3, 102)]);
    assert!(log.append(entries(3, 110..111), Box::new(|| {})).is_err(), "a hole is refused");
}

#[test]
fn a_directory_is_opened_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let _store = open(directory.path());
    let second = LogStore::open(directory.path(), &Resources::new(StorageConfig::default()));
    let why = second.err().expect("it is in use").to_string();
    assert_eq!(why, "opening the log: another everstep process is using this data directory");
}

#[test]
fn a_replaced_entry_survives_reopening() {
    let directory = tempfile::tempdir().expect("a directory");
    let replaced = LogEntry { id: id(1, 3), kind: 1, payload: Bytes::from_static(b"replaced") };
    let store = open(directory.path());
    let log = store.shard(7).expect("a log");
    append(&log, entries(1, 0..10));
    log.replace(replaced.clone(), Box::new(|| {})).expect("the entry is taken");
    assert_eq!(log.read(3, 4, 1).expect("readable")[0].payload, replaced.payload);
    store.close();
    drop((log, store));
    let log = open(directory.path()).shard(7).expect("a log");
    assert_eq!(
        (log.read(3, 4, 1).expect("readable")[0].payload.clone(), log.bounds().1),
        (replaced.payload, Some(id(1, 9)))
    );
}

#[test]
fn a_new_binary_inherits_the_log_up_to_its_last_entry() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(&directory.path().join("log"));
    let log = store.shard(7).expect("a log");
    let inherited_by = |binary| super::inherited(directory.path(), &log, binary).expect("readable");
    assert_eq!(inherited_by("0.3.0 abc "), None);
    append(&log, entries(1, 0..10));
    assert_eq!((inherited_by("0.3.0 abc "), inherited_by("0.4.0 def")), (None, Some(id(1, 9))));
    append(&log, entries(1, 10..20));
    assert_eq!(inherited_by("0.4.0 def"), Some(id(1, 9)));
}
