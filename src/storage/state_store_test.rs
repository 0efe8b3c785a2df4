//! Tests the state store: recovery after a crash, snapshots and their installation.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::everstep::peer::v1::HashFunction;
use statemachine::tables::{Access, ShardRow, put_shard_row};
use statemachine::{Format, Kv, Txn};

use super::test_disk::TestDisk;
use super::{Checkpoint, LogId, Resources, SnapshotReader, StateStore, StorageConfig};

fn open(directory: &std::path::Path) -> StateStore {
    StateStore::open(directory, &Resources::new(StorageConfig::default())).expect("the store opens")
}

fn id(index: u64) -> LogId {
    LogId { term: 1, leader: 1, index }
}

fn write(store: &StateStore, index: u64) {
    let rows = [(vec![1, index as u8], Some(index.to_be_bytes().to_vec()))];
    store
        .write(
            rows,
            id(index),
            crate::Meta { membership: Some(Bytes::from(format!("members at {index}"))), ..Default::default() },
            100,
        )
        .expect("rows are taken");
}

/// Writes a row that gets a blob file. Unlike a table, which a compaction may replace at any time, it stays in later snapshots.
fn write_payload(store: &StateStore, index: u64) {
    store
        .write([(vec![1, index as u8], Some(vec![1; 64 << 10]))], id(index), Default::default(), 100)
        .expect("rows are taken");
}

fn switch_to_format_2(store: &StateStore, index: u64) {
    let rows = store.read_view();
    let mut txn = Txn::new(&rows);
    put_shard_row(&mut txn, ShardRow { time: 1, format: Format::V2, ..Default::default() });
    let writes = txn.into_writes();
    store
        .write(writes.iter().map(|(key, value)| (key, value.as_ref())), id(index), Default::default(), 100)
        .expect("rows are taken");
}

fn keys(store: &StateStore) -> Vec<u8> {
    let mut keys = Vec::new();
    let scanned = store.read_view().scan(&[1], &[2], &mut |key, _| {
        keys.push(key[1]);
        true
    });
    scanned.expect("rows can be read");
    keys
}

fn build(store: &StateStore) -> Arc<Checkpoint> {
    let unfinished = store.begin_checkpoint().expect("a checkpoint can be started");
    store.finish_checkpoint(unfinished).expect("a checkpoint can be finished")
}

fn send(from: &Checkpoint, to: &StateStore, chunk: usize) -> Result<Arc<Checkpoint>, super::StoreError> {
    let mut all = Vec::new();
    for file in &from.manifest().files {
        all.extend(fs_err::read(from.directory().join(&file.name)).expect("a file of the snapshot"));
    }
    let mut receiver = to.receive(from.manifest().clone())?;
    for data in all.chunks(chunk) {
        receiver.write(data)?;
    }
    receiver.finish()
}

/// Returns the name prefixes (such as `gen` or `snap`) of the entries in a store's directory.
fn names(directory: &std::path::Path) -> Vec<String> {
    let entries = fs_err::read_dir(directory).expect("a directory");
    let mut names: Vec<_> =
        entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy()[..3].to_owned()).collect();
    names.sort();
    names
}

#[test]
fn flushed_rows_survive() {
    let directory = tempfile::tempdir().expect("a directory");
    {
        let store = open(directory.path());
        write(&store, 1);
        assert_eq!((store.progress().applied, store.progress().durable), (Some(id(1)), None));
        store.flush().expect("rows can be flushed");
        assert_eq!(store.progress().durable, Some(id(1)));
        assert_eq!((store.progress().unflushed_bytes, store.progress().unflushed_since), (0, None));
    }
    let store = open(directory.path());
    assert_eq!(store.progress().applied, Some(id(1)));
    assert_eq!(store.progress().meta.membership, Some(Bytes::from("members at 1")));
    assert_eq!(keys(&store), [1]);
}

#[test]
fn a_read_view_does_not_see_later_writes() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    write(&store, 1);
    let view = store.read_view();
    write(&store, 2);
    assert_eq!(view.get(&[1, 2]).expect("rows can be read"), None);
    assert_eq!(view.applied().expect("rows can be read"), Some(id(1)));
    assert_ne!(view.digest().expect("rows can be read"), store.read_view().digest().expect("rows can be read"));
    let mut back = Vec::new();
    let scanned = store.read_view().scan_back(&[1], &[2], &mut |key, _| {
        back.push(key[1]);
        true
    });
    scanned.expect("rows can be read");
    assert_eq!(back, [2, 1]);
}

#[test]
fn a_snapshot_moves_to_another_store() {
    let (here, there) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let source = open(here.path());
    (1..=20).for_each(|index| write(&source, index));
    let snapshot = build(&source);
    (21..=30).for_each(|index| write(&source, index));
    {
        let target = open(there.path());
        write(&target, 99);
        let view = target.read_view();
        let received = send(&snapshot, &target, 1000).expect("the snapshot arrives");
        target.install(&received).expect("the snapshot is installed");
        assert_eq!(keys(&target), (1..=20).collect::<Vec<u8>>());
        assert_eq!(target.progress().durable, Some(id(20)));
        assert_eq!(target.checkpoint().and_then(|kept| kept.last()), Some(id(20)));
        assert!(view.get(&[1, 99]).expect("old views still work").is_some());
        write(&target, 21);
        target.flush().expect("rows can be flushed");
    }
    let target = open(there.path());
    assert_eq!(keys(&target), (1..=21).collect::<Vec<u8>>());
    assert_eq!(target.checkpoint().and_then(|kept| kept.last()), Some(id(20)));
    assert_eq!(names(there.path()), ["LIV", "gen", "sna"], "nothing else is left");
}

#[test]
fn large_values_have_files_of_their_own_and_move_with_a_snapshot() {
    let (here, there) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let (source, target) = (open(here.path()), open(there.path()));
    let value = |index: u8| vec![index; 64 << 10];
    for index in 1..=20 {
        source
            .write([(vec![1, index], Some(value(index)))], id(index.into()), Default::default(), 64 << 10)
            .expect("rows are taken");
    }
    let snapshot = build(&source);
    let kinds = |kind: &str| snapshot.manifest().files.iter().filter(|file| file.name.ends_with(kind)).count();
    assert!(kinds(".blob") > 0 && kinds(".sst") > 0, "{:?}", snapshot.manifest().files);
    let received = send(&snapshot, &target, 100_000).expect("the snapshot arrives");
    target.install(&received).expect("the snapshot is installed");
    for index in 1..=20 {
        assert_eq!(target.read_view().get(&[1, index]).expect("rows can be read"), Some(value(index)));
    }
}

#[test]
fn a_new_snapshot_replaces_the_last_once_nobody_reads_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    write(&store, 1);
    let first = build(&store);
    write(&store, 2);
    let second = build(&store);
    let old = first.directory().to_path_buf();
    assert!(old.exists() && second.directory().exists());
    drop(first);
    assert!(!old.exists());
    assert_eq!(second.last(), Some(id(2)));
}

#[test]
fn a_damaged_snapshot_is_refused() {
    let (here, there) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let source = open(here.path());
    write(&source, 1);
    let snapshot = build(&source);
    let target = open(there.path());
    write(&target, 5);

    let mut manifest = snapshot.manifest().clone();
    manifest.files[0].name = "../evil".to_owned();
    assert!(target.receive(manifest).is_err());
    let receiver = target.receive(snapshot.manifest().clone()).expect("a snapshot may come");
    assert!(receiver.finish().is_err(), "nothing came");
    let mut receiver = target.receive(snapshot.manifest().clone()).expect("a snapshot may come");
    assert!(receiver.write(&[0; 1 << 20]).is_err(), "other bytes came");
    drop(receiver);
    assert_eq!(keys(&target), [5]);
    assert_eq!(names(there.path()), ["LIV", "gen"], "nothing of what came is left");
}

fn read_all(snapshot: &Arc<Checkpoint>) -> Result<Vec<u8>, super::StoreError> {
    let (mut chunks, mut all) = (SnapshotReader::new(snapshot.clone()), Vec::new());
    while let Some(data) = chunks.read(1000)? {
        all.extend(data);
    }
    Ok(all)
}

#[test]
fn a_snapshot_that_its_disk_changed_is_not_sent() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    write_payload(&store, 1);
    build(&store);
    switch_to_format_2(&store, 2);
    (3..=100).for_each(|index| write(&store, index));
    let snapshot = build(&store);
    let size: u64 = snapshot.manifest().files.iter().map(|file| file.size).sum();
    assert_eq!(read_all(&snapshot).expect("it is whole").len() as u64, size);

    for file in &snapshot.manifest().files {
        let path = snapshot.directory().join(&file.name);
        let whole = fs_err::read(&path).expect("a file of the snapshot");
        let mut longer = whole.clone();
        longer.push(0);
        let mut damaged = vec![longer];
        if let Some((_, shorter)) = whole.split_last() {
            let mut flipped = whole.clone();
            flipped[whole.len() / 2] ^= 1;
            damaged.extend([flipped, shorter.to_vec()]);
        }
        for bytes in damaged {
            fs_err::write(&path, bytes).expect("a damaged file");
            let error = read_all(&snapshot).expect_err("it is damaged");
            assert_eq!(error.to_string(), format!("corrupt snapshot: {} does not match its hash", file.name));
        }
        fs_err::write(&path, whole).expect("the file as it was");
    }
    assert!(read_all(&snapshot).is_ok(), "it is whole again");
}

/// Changes a byte of a snapshot's blob file as a faulty disk does: in all hard links, and without a new time of modification.
fn damage_blob(snapshot: &Checkpoint) {
    let blob = snapshot.manifest().files.iter().find(|file| file.name.ends_with(".blob")).expect("a blob file");
    let path = snapshot.directory().join(&blob.name);
    let modified = fs_err::metadata(&path).and_then(|found| found.modified()).expect("a time");
    let mut bytes = fs_err::read(&path).expect("it can be read");
    bytes[100] ^= 1;
    fs_err::write(&path, bytes).expect("it can be written");
    fs_err::File::open(&path).and_then(|file| file.file().set_modified(modified)).expect("the time is set");
}

#[test]
fn files_keep_their_hashes_after_a_restart_and_an_installation() {
    let (here, there) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let (source, installed) = (open(here.path()), open(there.path()));
    write_payload(&source, 1);
    installed.install(&send(&build(&source), &installed, 1000).expect("it arrives")).expect("it is installed");
    drop(source);
    for store in [open(here.path()), installed] {
        damage_blob(&store.checkpoint().expect("a snapshot"));
        write(&store, 2);
        let error = read_all(&build(&store)).expect_err("the next snapshot does not hide the damage");
        assert!(error.to_string().contains(".blob does not match its hash"), "{error}");
    }
}

#[test]
fn only_files_made_after_the_switch_to_format_2_get_its_hash_function() {
    let (here, there) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let (source, target) = (open(here.path()), open(there.path()));
    write_payload(&source, 1);
    let before = build(&source);
    assert!(before.manifest().files.iter().all(|file| file.hash_function() == HashFunction::Sha256));

    switch_to_format_2(&source, 2);
    write_payload(&source, 3);
    let after = build(&source);
    let blobs = after.manifest().files.iter().filter(|file| file.name.ends_with(".blob"));
    let functions: Vec<_> = blobs.map(|file| file.hash_function()).collect();
    assert_eq!(functions, [HashFunction::Sha256, HashFunction::Blake3]);

    read_all(&after).expect("it can be sent");
    target.install(&send(&after, &target, 1000).expect("it arrives")).expect("it is installed");
    assert_eq!(keys(&target), [1, 3]);
}

#[test]
fn an_older_checkpoint_does_not_replace_a_newer_snapshot() {
    let (here, there) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let (source, target) = (open(here.path()), open(there.path()));
    (1..=9).for_each(|index| write(&source, index));
    write(&target, 1);
    let unfinished = target.begin_checkpoint().expect("a checkpoint can be started");
    let received = send(&build(&source), &target, 1000).expect("the snapshot arrives");
    target.install(&received).expect("the snapshot is installed");
    drop(received);

    // The log starts after entry 9 now.
    let finished = target.finish_checkpoint(unfinished).expect("it is discarded");
    assert_eq!(finished.last(), Some(id(9)));
    assert_eq!(target.checkpoint().and_then(|newest| newest.last()), Some(id(9)));
    assert_eq!(names(there.path()), ["LIV", "gen", "sna"], "nothing of the discarded one is left");
    write(&target, 10);
    assert_eq!(build(&target).last(), Some(id(10)));
}

#[test]
fn the_newest_snapshot_is_known_while_another_is_made() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = Arc::new(open(&directory.path().join("store")));
    write(&store, 1);
    let first = build(&store);
    write(&store, 2);
    let unfinished = store.begin_checkpoint().expect("a checkpoint can be started");
    let disk = TestDisk::watch(&directory.path().join("store"), &directory.path().join("kept"));
    let stall = disk.stall();
    let making = std::thread::spawn({
        let store = store.clone();
        move || store.finish_checkpoint(unfinished).expect("a checkpoint can be finished")
    });
    stall.is_felt();
    let (answer, answered) = std::sync::mpsc::channel();
    let asking = store.clone();
    // openraft's core task, which also sends the heartbeats, asks for the newest snapshot and must not wait.
    std::thread::spawn(move || answer.send(asking.checkpoint().and_then(|newest| newest.last())));
    let known = answered.recv_timeout(Duration::from_secs(10)).expect("it does not wait for the disk");
    assert_eq!(known, first.last());
    drop(stall);
    assert_eq!(making.join().expect("it ends").last(), Some(id(2)));
    assert_eq!(store.checkpoint().and_then(|newest| newest.last()), Some(id(2)));
}

#[test]
fn a_snapshot_ends_where_it_was_cut() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    (1..=5).for_each(|index| write(&store, index));
    let unfinished = store.begin_checkpoint().expect("a checkpoint can be started");
    write(&store, 6);
    let snapshot = store.finish_checkpoint(unfinished).expect("a checkpoint can be finished");
    // The log is purged up to this entry, and entry 6 is nowhere else on disk.
    assert_eq!(snapshot.last(), Some(id(5)));
    assert!(snapshot.last() <= store.progress().durable, "what the log may lose is flushed");
}

#[test]
fn a_damaged_name_of_the_live_generation_is_refused_and_deletes_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    write(&store, 1);
    let snapshot = store.finish_checkpoint(store.begin_checkpoint().expect("linked")).expect("hashed");
    store.install(&snapshot).expect("installed");
    drop((store, snapshot));
    let path = directory.path().join("LIVE");
    let live = fs_err::read(&path).expect("it exists");
    for damaged in [Some(&b"gen-1"[..]), Some(b"gen-77"), Some(b"g\xe5n"), Some(b""), None] {
        damaged.map_or_else(|| fs_err::remove_file(&path), |name| fs_err::write(&path, name)).expect("damaged");
        let opened = StateStore::open(directory.path(), &Resources::new(StorageConfig::default()));
        assert!(matches!(opened, Err(crate::StoreError::Corrupt { .. })), "{damaged:?}");
    }
    fs_err::write(&path, live).expect("mended");
    assert_eq!(open(directory.path()).progress().applied, Some(id(1)));
}

#[test]
fn a_read_view_keeps_the_access_of_its_time() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    let (sealed, retired) =
        (Access { seal_number: 1, ..Access::default() }, Access { is_retired: true, ..Access::default() });
    let mut views = vec![(store.read_view(), Access::default())];
    for (index, access) in (1..).zip([sealed, sealed, Access::default(), sealed, retired]) {
        let rows = store.read_view();
        let mut txn = Txn::new(&rows);
        put_shard_row(&mut txn, ShardRow { time: index as i64, format: Format::NEWEST, access, lost_at: 0 });
        store
            .write(
                txn.into_writes().iter().map(|(key, value)| (key, value.as_ref())),
                id(index),
                Default::default(),
                100,
            )
            .expect("rows are taken");
        views.push((store.read_view(), access));
        for (view, access) in &views {
            assert_eq!(view.access().expect("readable"), *access, "after entry {index}");
        }
    }
}
