//! `observe DATA_DIR OUTPUT`: reads the rows of a running node each time it has flushed them. Once standard input ends,
//! reads the log of the stopped node and writes an uncompressed [`Recording`].
//!
//! It opens RocksDB itself and uses none of the server's code, so today's version has no influence on a recording. The
//! layouts are those of `src/storage/log_rows.rs` and `state_store.rs`.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use formats::{Change, Entry, Recording, Shard, Stretch};
use prost::Message;
use rocksdb::{DB, Direction, IteratorMode, Options};

/// Interval between two readings of the rows. A node flushes at most once a second.
const READ_INTERVAL: Duration = Duration::from_millis(200);
/// Key prefix of a state store's metadata.
const META_PREFIX: &[u8] = &[0xff; 4];
const META_APPLIED: &[u8] = &[0xff, 0xff, 0xff, 0xff, 1];
/// The values of `peer.v1.EntryKind` that carry a proposal.
const PROPOSAL_KINDS: [u8; 2] = [1, 3];

/// Everything read so far from one shard's state store.
#[derive(Default)]
struct Observed {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Changes since the previous reading, by the index of the last applied entry.
    moments: BTreeMap<u64, Vec<Change>>,
    /// The log at the latest reading, because a node deletes that of a shard which it has split.
    log: BTreeMap<u64, Option<Vec<u8>>>,
}

fn main() -> Result<()> {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let [data, output] = arguments.as_slice() else { bail!("usage: observe DATA_DIR OUTPUT") };
    let mut shards: BTreeMap<u32, Observed> = BTreeMap::new();
    let input = std::thread::spawn(|| std::io::stdin().lines().count());
    while !input.is_finished() {
        for number in shard_numbers(data) {
            // A reading fails if the node removes a file meanwhile. The next reading then includes the missed changes.
            shards.entry(number).or_default().read(data, number).ok();
        }
        std::thread::sleep(READ_INTERVAL);
    }
    let mut recording = Recording::default();
    for (number, mut observed) in shards {
        if data.join(format!("state/{number}/LIVE")).exists() {
            observed.read(data, number)?;
        }
        recording.shards.push(observed.with_log(data, number).with_context(|| format!("shard {number}"))?);
    }
    Ok(fs_err::write(output, recording.encode_to_vec())?)
}

fn shard_numbers(data: &Path) -> Vec<u32> {
    let folders = fs_err::read_dir(data.join("state")).into_iter().flatten().flatten();
    folders.filter_map(|folder| folder.file_name().to_str()?.parse().ok()).collect()
}

impl Observed {
    /// Reads the shard's rows, and records their changes if the shard has flushed new entries.
    fn read(&mut self, data: &Path, shard: u32) -> Result<()> {
        let folder = data.join("state").join(shard.to_string());
        let live = folder.join(fs_err::read_to_string(folder.join("LIVE"))?.trim());
        let store = DB::open_for_read_only(&Options::default(), live, false)?;
        let applied = number_at(&store.get(META_APPLIED)?.context("no entry was applied")?, 17)?;
        if self.moments.last_key_value().is_some_and(|(last, _)| *last >= applied) {
            return Ok(());
        }
        self.log.append(&mut read_log(data, shard)?);
        let mut rows = BTreeMap::new();
        for row in store.iterator(IteratorMode::Start) {
            let (key, value) = row?;
            if !key.starts_with(META_PREFIX) {
                rows.insert(key.into_vec(), value.into_vec());
            }
        }
        let written = rows.iter().filter(|(key, value)| self.rows.get(*key) != Some(value));
        let written = written.map(|(key, value)| Change { key: key.clone(), value: Some(value.clone()) });
        let deleted = self.rows.keys().filter(|key| !rows.contains_key(*key));
        let deleted = deleted.map(|key| Change { key: key.clone(), value: None });
        self.moments.insert(applied, written.chain(deleted).collect());
        self.rows = rows;
        Ok(())
    }

    /// Groups the log's entries by the readings that they lie between. Entries after the last reading may be
    /// uncommitted and are left out.
    fn with_log(mut self, data: &Path, number: u32) -> Result<Shard> {
        let mut log = self.log;
        log.append(&mut read_log(data, number)?);
        let mut shard = Shard { number, ..Default::default() };
        let mut next = 0;
        if !log.contains_key(&0) {
            let (applied, rows) = self.moments.pop_first().context("the rows were never read")?;
            (next, shard.initial_rows) = (applied + 1, rows);
        }
        for (applied, changes) in self.moments {
            let mut entries = Vec::new();
            for index in next..=applied {
                let proposal = log.remove(&index).with_context(|| format!("the log lacks entry {index}"))?;
                entries.extend(proposal.map(|proposal| Entry { index, proposal }));
            }
            // The child of a split first deletes its sibling's rows, without a log entry.
            match entries.is_empty() && shard.stretches.is_empty() && !shard.initial_rows.is_empty() {
                true => shard.initial_rows.extend(changes),
                false => shard.stretches.push(Stretch { entries, changes }),
            }
            next = applied + 1;
        }
        Ok(shard)
    }
}

/// Returns the proposals of a shard by their indexes; `None` for Raft's own entries.
fn read_log(data: &Path, shard: u32) -> Result<BTreeMap<u64, Option<Vec<u8>>>> {
    let folder = data.join("log");
    let store = DB::open_cf_for_read_only(&Options::default(), &folder, ["entries", "meta"], false)?;
    let entries = store.cf_handle("entries").context("the log has no entries")?;
    let prefix = shard.to_be_bytes();
    let mut log = BTreeMap::new();
    for row in store.iterator_cf(entries, IteratorMode::From(&prefix, Direction::Forward)) {
        let (key, value) = row?;
        if !key.starts_with(&prefix) {
            break;
        }
        let ([version, kind, ..], rest) = value.split_first_chunk::<18>().context("an entry is too short")?;
        let payload = match version {
            1 => rest.to_vec(),
            2 => read_payload_file(&folder, rest)?,
            other => bail!("an entry has the unknown version {other}"),
        };
        log.insert(number_at(&key, 4)?, PROPOSAL_KINDS.contains(kind).then_some(payload));
    }
    Ok(log)
}

fn read_payload_file(folder: &Path, location: &[u8]) -> Result<Vec<u8>> {
    ensure!(location.first() == Some(&1), "the location of a payload has an unknown version");
    let (file, offset, length) = (number_at(location, 1)?, number_at(location, 9)?, number_at(location, 17)?);
    let mut payload = vec![0; usize::try_from(length)?];
    fs_err::File::open(folder.join(format!("{file:06}.payloads")))?.file().read_exact_at(&mut payload, offset)?;
    Ok(payload)
}

fn number_at(bytes: &[u8], offset: usize) -> Result<u64> {
    let number = bytes.get(offset..).and_then(<[u8]>::first_chunk).context("a key or value is too short")?;
    Ok(u64::from_be_bytes(*number))
}
