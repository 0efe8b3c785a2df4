//! Writes one batch of the syncer's jobs.
//!
//! The order matters for crash safety. Large payloads are synced to their file first, so that no durable row points to
//! missing bytes. Then all rows are written as one RocksDB batch with one WAL sync. Only after that do the callbacks
//! acknowledge the writes, and only then are the files of purged entries removed.

use std::time::{Duration, Instant};

use rocksdb::{DB, WriteBatch};

use super::large_entries::{self, LargeEntries};
use super::log_rows::{self, ENTRIES, Field, META, family};
use super::options::batch_with_room;
use super::syncer::Job;
use super::{StoreError, failpoint, metric};

fn io(error: impl ToString) -> StoreError {
    StoreError::io("writing the log", error)
}

/// `synced` runs before the jobs' callbacks.
pub(super) fn write(
    db: &DB,
    large: &mut LargeEntries,
    jobs: Vec<Job>,
    synced: impl FnOnce(),
) -> Result<(), StoreError> {
    let file_bytes = bytes_for_files(&jobs);
    let mut batch = batch_with_room(jobs.len(), jobs.iter().map(Job::size).sum::<usize>() - file_bytes);
    let mut kinds = Kinds { payload_files: file_bytes > 0, ..Kinds::default() };
    let started = Instant::now();
    for job in &jobs {
        add(db, large, &mut batch, job, &mut kinds)?;
    }
    let mut sync_time = Duration::ZERO;
    if kinds.payload_files {
        large.sync().map_err(io)?;
        // Count the payload writes as sync time, because O_DIRECT writes also wait for the disk.
        sync_time = started.elapsed();
    }
    if kinds.votes {
        failpoint::hit("log.before_vote").map_err(io)?;
    }
    if kinds.entries > 0 {
        failpoint::hit("log.before_append").map_err(io)?;
    }
    if kinds.purges {
        failpoint::hit("log.before_purge").map_err(io)?;
    }
    db.write(batch).map_err(io)?;
    if kinds.entries > 0 {
        failpoint::hit("log.after_append").map_err(io)?;
    }
    if cfg!(feature = "bug-ack-before-fsync") {
        return finish(db, jobs); // Planted bug: acknowledges writes before they are synced.
    }
    let is_awaited = kinds.entries > 0 || kinds.votes || kinds.purges;
    if is_awaited {
        failpoint::hit("log.before_sync").map_err(io)?;
    }
    // Sync even if nobody waits for this write: crash repair (`wal`) assumes that only the WAL's last write can be
    // unfinished.
    // Planted bug: a vote alone is not synced.
    let syncs = kinds.entries > 0 || kinds.purges || !cfg!(feature = "bug-vote-nosync");
    let started = Instant::now();
    db.flush_wal(syncs).map_err(|error| StoreError::io("syncing the log", error))?;
    #[cfg(any(test, feature = "testing"))]
    if syncs {
        super::test_disk::synced(db.path());
    }
    if is_awaited {
        failpoint::hit("log.after_sync").map_err(io)?;
        sync_time += started.elapsed();
        metrics::histogram!(metric::LOG_SYNC_SECONDS).record(sync_time.as_secs_f64());
        metrics::histogram!(metric::LOG_BATCH_ENTRIES).record(kinds.entries as f64);
    }
    if kinds.votes {
        failpoint::hit("log.after_vote").map_err(io)?;
    }
    synced();
    finish(db, jobs)?;
    if kinds.purges {
        large.remove_unused();
    }
    Ok(())
}

/// Returns the size of the payloads that go to a payload file: all large ones, or none.
fn bytes_for_files(jobs: &[Job]) -> usize {
    let large = jobs.iter().flat_map(Job::entries).filter(|entry| large_entries::is_large(entry));
    let bytes = large.map(|entry| entry.payload.len()).sum();
    if bytes < large_entries::BATCH_BYTES_MIN { 0 } else { bytes }
}

/// The kinds of writes in a batch, which decide the syncs, failpoints and cleanup that it needs.
#[derive(Default)]
struct Kinds {
    entries: usize,
    payload_files: bool,
    votes: bool,
    purges: bool,
}

fn add(
    db: &DB,
    large: &mut LargeEntries,
    batch: &mut WriteBatch,
    job: &Job,
    kinds: &mut Kinds,
) -> Result<(), StoreError> {
    let entries_family = family(db, ENTRIES)?;
    let meta_family = family(db, META)?;
    match job {
        Job::Append { log, entries, .. } => {
            kinds.entries += entries.len();
            for entry in entries {
                let key = log_rows::entry_key(log.shard(), entry.id.index);
                let value = if kinds.payload_files && large_entries::is_large(entry) {
                    let location = large.append(batch, meta_family, log.shard(), entry).map_err(io)?;
                    log_rows::encode_large_entry(entry, location)
                } else {
                    log_rows::encode_entry(entry)
                };
                batch.put_cf(entries_family, key, value);
            }
        }
        Job::Replace { shard, entry, .. } => {
            batch.put_cf(entries_family, log_rows::entry_key(*shard, entry.id.index), log_rows::encode_entry(entry));
        }
        Job::Vote { shard, vote, .. } => {
            kinds.votes = true;
            batch.put_cf(meta_family, log_rows::meta_key(*shard, Field::Vote), log_rows::encode_vote(*vote));
        }
        Job::Committed { shard, id } => {
            let key = log_rows::meta_key(*shard, Field::Committed);
            match id {
                Some(id) => batch.put_cf(meta_family, key, log_rows::encode_log_id(*id)),
                None => batch.delete_cf(meta_family, key),
            }
        }
        Job::Truncate { shard, from, to } => {
            let (from, to) = (log_rows::entry_key(*shard, *from), log_rows::entry_key(*shard, to + 1));
            batch.delete_range_cf(entries_family, from, to);
        }
        Job::Erase { shard, tombstone, .. } => {
            kinds.purges = true;
            large.purge(batch, meta_family, *shard, u64::MAX);
            let key = |field| log_rows::meta_key(*shard, field);
            if let Some(tombstone) = tombstone {
                batch.put_cf(meta_family, key(Field::Tombstone), log_rows::encode_log_id(*tombstone));
            } else {
                batch.delete_cf(meta_family, key(Field::Tombstone));
                batch.delete_cf(meta_family, key(Field::Vote));
            }
            batch.delete_cf(meta_family, key(Field::Purged));
            batch.delete_cf(meta_family, key(Field::Committed));
            batch.delete_range_cf(
                entries_family,
                log_rows::entry_key(*shard, 0),
                log_rows::entry_key(*shard, u64::MAX),
            );
        }
        Job::Purge { shard, from, id, .. } => {
            kinds.purges = true;
            large.purge(batch, meta_family, *shard, id.index);
            batch.put_cf(meta_family, log_rows::meta_key(*shard, Field::Purged), log_rows::encode_log_id(*id));
            let (from, to) = (log_rows::entry_key(*shard, *from), log_rows::entry_key(*shard, id.index + 1));
            batch.delete_range_cf(entries_family, from, to);
        }
    }
    Ok(())
}

/// Runs the callbacks in order, and removes the tables of purged entries.
fn finish(db: &DB, jobs: Vec<Job>) -> Result<(), StoreError> {
    for job in jobs {
        match job {
            Job::Append { log, epoch, entries, done } => {
                if let Some(last) = entries.last() {
                    log.mark_written(epoch, last.id.index);
                }
                done();
            }
            Job::Replace { done, .. } | Job::Vote { done, .. } | Job::Erase { done, .. } => done(),
            Job::Committed { .. } | Job::Truncate { .. } => {}
            Job::Purge { shard, from, id, done } => {
                let (from, to) = (log_rows::entry_key(shard, from), log_rows::entry_key(shard, id.index));
                db.delete_file_in_range_cf(family(db, ENTRIES)?, from, to)
                    .map_err(|error| StoreError::io("purging the log", error))?;
                failpoint::hit("log.after_purge").map_err(io)?;
                done();
            }
        }
    }
    Ok(())
}
