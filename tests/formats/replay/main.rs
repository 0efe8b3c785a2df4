//! Replays the logs of released versions with the current state machine, and checks that it produces the rows that
//! those versions stored. See ../README.md.

mod kinds;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufReader, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use formats::{Change, Entry, Recording, Shard};
use prost::Message;
use statemachine::op::{Proposal, answer};
use statemachine::{MemoryKv, Txn, apply};

#[test]
fn logs_of_0_1_0_give_the_same_rows() {
    replay_release("0.1.0", 6, 115_496_428_319_709);
}

#[test]
fn logs_of_0_2_0_give_the_same_rows() {
    replay_release("0.2.0", 9, 244_772_438_622_342);
}

#[test]
fn logs_of_0_3_0_give_the_same_rows() {
    replay_release("0.3.0", 16, 380_873_347_001_902);
}

#[test]
fn logs_of_0_4_0_give_the_same_rows() {
    replay_release("0.4.0", 19, 397_985_098_873_508);
}

#[derive(Default)]
struct Seen {
    /// The kinds of the accepted ops.
    accepted: BTreeSet<String>,
    hash: u64,
}

/// Replays the `count` recordings of a release, and checks that together they have every kind of op. `hash` is the
/// sum of the hashes of all entries' writes, which replicas of different versions compare.
fn replay_release(release: &str, count: usize, hash: u64) {
    let paths = recordings(release);
    assert_eq!(paths.len(), count, "the recordings of {release} are {paths:?}");
    let mut seen = Seen::default();
    let mut differences = Vec::new();
    for path in paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let shards = read(&path).shards;
        let mut of_data = shards.iter().filter(|shard| shard.number > 0).flat_map(|shard| &shard.stretches);
        assert!(of_data.any(|stretch| !stretch.changes.is_empty()), "{release}/{name} has no data rows to compare");
        for shard in shards {
            let number = shard.number;
            if let Err(difference) = replay_shard(shard, &mut seen) {
                differences.push(format!("{release}/{name}, shard {number}: {difference}"));
            }
        }
    }
    assert!(differences.is_empty(), "today's core differs from {release}:\n\n{}", differences.join("\n\n"));
    kinds::assert_complete(release, &seen.accepted);
    assert_eq!(seen.hash, hash, "some entry writes other rows than before, so a rolling upgrade would stop nodes");
}

fn recordings(release: &str) -> BTreeSet<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("logs").join(release);
    let files = fs_err::read_dir(folder).expect("the release has logs");
    files.map(|file| file.expect("the folder can be read").path()).collect()
}

fn read(path: &Path) -> Recording {
    let file = BufReader::new(fs_err::File::open(path).expect("a recording can be read"));
    let mut bytes = Vec::new();
    lzma_rust2::XzReader::new(file, false).read_to_end(&mut bytes).expect("a recording is compressed with xz");
    Recording::decode(bytes.as_slice()).expect("a recording decodes")
}

/// Replays a shard's log. Fails with a description of the first reading at which the rows differ.
fn replay_shard(shard: Shard, seen: &mut Seen) -> Result<(), String> {
    let mut released = MemoryKv::default();
    released.write(shard.initial_rows.into_iter().map(|Change { key, value }| (key, value)));
    let mut today = released.clone();
    for stretch in shard.stretches {
        // All rows were equal before this stretch of entries, so only rows that the release or the replay has written
        // can differ after it.
        let mut last_writers: BTreeMap<Vec<u8>, Option<&Entry>> = BTreeMap::new();
        for Change { key, value } in stretch.changes {
            last_writers.insert(key.clone(), None);
            released.write([(key, value)]);
        }
        for entry in &stretch.entries {
            let keys = apply_entry(&mut today, entry, seen)?;
            last_writers.extend(keys.into_iter().map(|key| (key, Some(entry))));
        }
        last_writers.retain(|key, _| released.rows.get(key) != today.rows.get(key));
        if !last_writers.is_empty() {
            return Err(report::rows_differ(&stretch.entries, &last_writers, &released, &today));
        }
    }
    assert!(released == today, "a difference was overlooked");
    Ok(())
}

/// Applies an entry and returns the keys that it wrote.
fn apply_entry(rows: &mut MemoryKv, entry: &Entry, seen: &mut Seen) -> Result<Vec<Vec<u8>>, String> {
    let failed = |why: &dyn std::fmt::Display| format!("{} fails: {why}", report::entry(entry));
    let proposal = Proposal::decode(entry.proposal.as_slice()).map_err(|error| failed(&error))?;
    let mut txn = Txn::new(rows);
    let applied = catch_unwind(AssertUnwindSafe(|| apply(&mut txn, &proposal))).map_err(|_| failed(&"it panics"))?;
    let outcome = applied.map_err(|fault| failed(&fault))?;
    if !matches!(outcome.answer.kind, Some(answer::Kind::Reject(_))) {
        seen.accepted.extend(kinds::of(entry));
    }
    seen.hash = seen.hash.wrapping_add(txn.take_hash());
    let writes = txn.into_writes();
    let keys = writes.keys().cloned().collect();
    rows.write(writes);
    Ok(keys)
}

/// Returns a recorded system shard in which `change` has falsified the first row of a namespace.
fn with_changed_namespace(change: impl FnOnce(&mut Vec<Change>, usize)) -> Shard {
    let path = recordings("0.1.0").into_iter().find(|path| path.ends_with("members.xz")).expect("it was recorded");
    let mut shard = read(&path).shards.swap_remove(0);
    let is_namespace = |change: &Change| change.key.get(2) == Some(&(statemachine::tables::Table::Namespace as u8));
    let mut stretches = shard.stretches.iter_mut();
    let found = stretches.find_map(|stretch| Some((stretch.changes.iter().position(is_namespace)?, stretch)));
    let (at, stretch) = found.expect("the system shard has a namespace");
    change(&mut stretch.changes, at);
    shard
}

#[test]
fn a_changed_field_is_reported_with_its_entry() {
    let shard = with_changed_namespace(|changes, at| {
        let row = changes[at].value.as_mut().expect("it was written");
        let name = row.windows(15).position(|bytes| bytes == b"temporal-system").expect("the row has the name");
        row[name] = b'T';
    });
    let report = replay_shard(shard, &mut Seen::default()).expect_err("the rows differ");
    assert!(report.contains("table Namespace") && report.contains("(init_cluster)"), "{report}");
    assert!(report.contains(r#".info.name: released "Temporal-system", today "temporal-system""#), "{report}");
}

#[test]
fn a_row_that_only_one_side_has_is_reported() {
    let extra = with_changed_namespace(|changes, at| drop(changes.remove(at)));
    let report = replay_shard(extra, &mut Seen::default()).expect_err("the rows differ");
    assert!(report.contains("released nothing, today {"), "{report}");

    let missing = with_changed_namespace(|changes, at| {
        changes.push(Change { key: [changes[at].key.as_slice(), b"more"].concat(), value: changes[at].value.clone() });
    });
    let report = replay_shard(missing, &mut Seen::default()).expect_err("the rows differ");
    assert!(report.contains("today nothing"), "{report}");
}
