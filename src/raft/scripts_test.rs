//! Runs the state machine's test scripts on a real store that is reopened after every line, and checks that its rows
//! match the in-memory store's.

use std::path::{Path, PathBuf};

use statemachine::op::Proposal;
use statemachine::testing::harness::Mode;
use statemachine::testing::{Harness, script};
use statemachine::{Kv, MemoryKv, Txn};

use crate::storage::{LogId, Resources, StateStore, StorageConfig};

fn open(directory: &Path) -> StateStore {
    StateStore::open(directory, &Resources::new(StorageConfig::default())).expect("the store opens")
}

fn apply(store: &StateStore, proposal: &Proposal, index: u64) {
    let rows = store.read_view();
    let mut txn = Txn::new(&rows);
    statemachine::apply(&mut txn, proposal).expect("no fault");
    let id = LogId { term: 1, leader: 1, index };
    store.write(txn.into_writes(), id, Default::default(), 100).expect("rows are taken");
}

fn rows(store: &StateStore) -> MemoryKv {
    let mut all = MemoryKv::default();
    let scanned = store.read_view().scan(&[], &[0xff; 4], &mut |key, value| {
        all.rows.insert(key.to_vec(), value.to_vec());
        true
    });
    scanned.expect("rows can be read");
    all
}

/// Runs one script. The store is not reopened after lines that propose nothing.
fn run(path: &Path) {
    let text = fs_err::read_to_string(path).expect("a script");
    let directory = testkit::tempdir();
    let (mut applied, mut reopened) = (0, None);
    script::run_in(Harness::new(Mode::Plain), &text, |harness| {
        if applied == harness.log.len() {
            return;
        }
        let store = reopened.take().unwrap_or_else(|| open(directory.path()));
        for (at, proposal) in harness.log.iter().enumerate().skip(applied) {
            apply(&store, proposal, at as u64 + 1);
        }
        applied = harness.log.len();
        store.flush().expect("rows can be flushed");
        drop(store);
        let stored = rows(reopened.insert(open(directory.path())));
        assert!(stored == harness.kv, "{}: after {applied} ops the store holds other rows", path.display());
    });
    assert!(applied > 0, "{}: nothing was proposed", path.display());
}

#[test]
fn every_script_on_a_store_that_is_reopened_after_every_line() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../statemachine/testscripts");
    let scripts: Vec<PathBuf> =
        fs_err::read_dir(folder).expect("scripts").map(|entry| entry.expect("an entry").path()).collect();
    assert!(scripts.len() > 30, "only {} scripts", scripts.len());
    // Opening a store mostly waits for the disk.
    std::thread::scope(|threads| {
        for part in scripts.chunks(scripts.len().div_ceil(4)) {
            threads.spawn(move || part.iter().for_each(|path| run(path)));
        }
    });
}
