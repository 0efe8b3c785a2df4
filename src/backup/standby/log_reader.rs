//! Reads one shard's log from a backup while it grows, a limited amount ahead of the standby.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::Bytes;
use everstep_base::blocking;
use futures::future::{join_all, try_join_all};
use proto::Message;
use proto::everstep::peer::v1::{Entry, EntryKind};
use statemachine::split::FIRST_INDEX;
use statemachine::standby::{Replay, Standby};
use statemachine::tables::ShardRow;
use statemachine::{Format, op, shard_row_for};
use tokio::time::Instant;

use crate::Storage;
use crate::checks::read_segment;
use crate::metadata::read_description;
use crate::objects::{LogName, Progress, ShardObjects};

/// No further segment is read while this many bytes of entries wait.
const AHEAD_BYTES: usize = 8 << 20;
/// Nor after this time, because a promotion waits only while the standby advances.
const AHEAD_TIME: Duration = Duration::from_secs(10);
/// Lets a standby keep up although each request takes longer than the primary needs for a segment.
const SMALL_SEGMENTS_AT_ONCE: usize = 8;
/// Target size of one `Replay` op. A larger entry has an op of its own.
const REPLAY_BYTES: usize = 64 << 10;
/// How far before the wanted entry each listing begins. The entry usually begins a segment, and a listing of the whole
/// log is slow.
const LOOK_BACK: [u64; 3] = [0, 100_000, u64::MAX];

pub(super) struct LogReader {
    folder: String,
    /// Index of the first entry in `waiting`.
    first: u64,
    /// The entries that the standby lacks, each with the shard's time after it.
    waiting: VecDeque<(i64, Bytes)>,
    /// The primary's shard row after the last entry that was read.
    shard_row: ShardRow,
    /// Listed segments whose entries were not added yet. A read may be canceled at any point.
    listed: VecDeque<LogName>,
}

impl LogReader {
    pub(super) fn new(folder: String, row: &Standby) -> anyhow::Result<Self> {
        let shard_row = ShardRow::decode(&row.shard_row)?;
        Ok(Self { folder, first: row.next, waiting: VecDeque::new(), shard_row, listed: VecDeque::new() })
    }

    fn next(&self) -> u64 {
        self.first + self.waiting.len() as u64
    }

    /// Reads ahead, at least beyond the time `reached`. Returns the time up to which no entry is left to read.
    pub(super) async fn read(
        &mut self,
        storage: &Storage,
        progress: Progress,
        reached: i64,
        format: Format,
    ) -> anyhow::Result<i64> {
        let (began, mut are_small) = (Instant::now(), false);
        while self.next() <= progress.last {
            // Later entries may have the same time as the last one.
            let until = self.shard_row.time.saturating_sub(1);
            let bytes = self.waiting.iter().map(|(_, entry)| entry.len() + 1).sum::<usize>();
            if until > reached && (bytes >= AHEAD_BYTES || began.elapsed() >= AHEAD_TIME) {
                return Ok(until.min(progress.until));
            }
            self.list_segments(storage).await?;
            let due = self.listed.iter().take_while(|name| name.first <= progress.last);
            let names = Vec::from_iter(due.take(if are_small { SMALL_SEGMENTS_AT_ONCE } else { 1 }).copied());
            let read = join_all(names.iter().map(|name| read_segment(storage, &self.folder, *name))).await;
            for (name, entries) in names.into_iter().zip(read) {
                let Some(entries) = entries? else {
                    self.listed.clear();
                    bail!("{storage}/{}/{} is missing or damaged", self.folder, name.path());
                };
                let bytes = entries.iter().map(|entry| entry.payload.len()).sum::<usize>();
                are_small = bytes <= AHEAD_BYTES / SMALL_SEGMENTS_AT_ONCE;
                blocking::in_place(|| self.add(entries, format))?;
                self.listed.pop_front();
            }
        }
        if progress.has_ended {
            // A refused entry may have a later time than the one that has retired the shard.
            self.waiting.iter_mut().for_each(|(time, _)| *time = progress.until.min(*time));
            ensure!(
                !self.waiting.is_empty() || reached < progress.until,
                "the primary's backup lacks the end of this split shard: create the standby again"
            );
        }
        Ok(progress.until)
    }

    /// Returns the progress of a shard that the primary has not begun to copy.
    pub(super) fn no_progress(&self) -> Progress {
        Progress { until: self.shard_row.time, ..Progress::default() }
    }

    /// Makes `listed` begin with a segment that has the next entry.
    async fn list_segments(&mut self, storage: &Storage) -> anyhow::Result<()> {
        let next = self.next();
        for back in LOOK_BACK {
            if self.listed.is_empty() {
                self.listed = segments_from(storage, &self.folder, next, back).await?.into();
            }
        }
        ensure!(
            self.listed.front().is_some_and(|name| name.first <= next),
            "the primary's backup lacks log entry {next}, because it has a gap or was pruned: create the standby again"
        );
        Ok(())
    }

    fn add(&mut self, entries: Vec<Entry>, format: Format) -> anyhow::Result<()> {
        let next = self.next();
        for entry in entries.into_iter().filter(|entry| entry.index >= next) {
            let is_of_raft = [EntryKind::Blank, EntryKind::Membership].map(i32::from).contains(&entry.kind);
            let payload = if is_of_raft { Bytes::new() } else { entry.payload };
            if let Ok(proposal) = op::Proposal::decode(payload.clone()) {
                ensure!(
                    proposal.format <= format.number(),
                    "the primary uses data format {}, and this standby only {}: install a newer version on its nodes, \
                     and run `everstep cluster upgrade`",
                    proposal.format,
                    format.number()
                );
                self.shard_row = shard_row_for(&proposal, self.shard_row)?;
            }
            self.waiting.push_back((self.shard_row.time, payload));
        }
        Ok(())
    }

    /// Returns the op with the next entries up to `moment`, if there are any.
    pub(super) fn replay(&self, moment: i64) -> Option<Replay> {
        let mut bytes = 0;
        let due = self.waiting.iter().take_while(|(time, entry)| {
            let is_first = bytes == 0;
            bytes += entry.len() + 1;
            *time <= moment && (is_first || bytes <= REPLAY_BYTES)
        });
        let entries: Vec<Bytes> = due.map(|(_, entry)| entry.clone()).collect();
        (!entries.is_empty()).then_some(Replay { first: self.first, entries })
    }

    /// Forgets the entries before `next`, which the standby has just applied.
    pub(super) fn applied(&mut self, next: u64) -> anyhow::Result<()> {
        ensure!(next > self.first && self.skip_to(next), "another node has replayed the log meanwhile");
        Ok(())
    }

    /// Forgets the entries before `next`. Returns false if this reader is elsewhere in the log.
    pub(super) fn skip_to(&mut self, next: u64) -> bool {
        let is_within = (self.first..=self.next()).contains(&next);
        if is_within {
            self.waiting.drain(..(next - self.first) as usize);
            self.first = next;
        }
        is_within
    }
}

/// Adds the segments and the splits that a primary has stored since it recorded its progress.
pub(super) async fn listed_progress(
    storage: &Storage,
    uuid: &str,
    recorded: &[Progress],
) -> anyhow::Result<Vec<Progress>> {
    let advance = |(shard, progress): (usize, Progress)| async move {
        let last = segments_from(storage, &format!("{uuid}/{shard}"), progress.last.saturating_add(1), 0).await?.pop();
        anyhow::Ok(last.map_or(progress, |it| Progress {
            last: it.last,
            until: it.time.max(progress.until),
            ..progress
        }))
    };
    let lists = try_join_all(recorded.iter().copied().enumerate().map(advance));
    let (mut listed, description) = tokio::try_join!(lists, read_description(storage, uuid))?;
    for split in description.map(|(file, _)| file.contents.splits).unwrap_or_default() {
        let children = listed.len()..listed.len() + split.children.len();
        let is_next = split.children.iter().map(|child| child.shard as usize).eq(children.clone());
        if let Some(parent) = listed.get_mut(split.parent as usize).filter(|it| is_next && it.until >= split.time) {
            (parent.until, parent.has_ended) = (split.time, true);
            let first = Progress { last: FIRST_INDEX, until: split.time, ..Progress::default() };
            listed.extend(try_join_all(children.map(|shard| advance((shard, first)))).await?);
        }
    }
    Ok(listed)
}

/// Lists the segments of a shard that go on from entry `next` without a gap, and begin at most `back` entries before it.
/// This needs no key, so that a forced promotion sees the log even if the standby cannot read it.
async fn segments_from(storage: &Storage, folder: &str, next: u64, back: u64) -> anyhow::Result<Vec<LogName>> {
    let (offset, mut objects) = (format!("{:020}", next.saturating_sub(back)), ShardObjects::default());
    for object in storage.raw().list_from(&format!("{folder}/log"), &offset).await? {
        objects.add(&format!("log/{}", object.name), object.bytes);
    }
    Ok(objects.log_after(next.saturating_sub(1)))
}

#[cfg(test)]
mod tests {
    use statemachine::split::layout;
    use statemachine::state::Split;

    use super::*;
    use crate::log_segment::SegmentWriter;
    use crate::objects::{CLUSTER, Description};

    /// Stores a segment whose entries have their index as their time.
    async fn store(storage: &Storage, first: u64, last: u64, format: u32) {
        let entry = |index: u64| {
            let time_and_seed = Some(op::TimeAndSeed { now: index as i64, ..Default::default() });
            let payload = op::Proposal { time_and_seed, format, ..Default::default() }.encode_to_vec().into();
            Entry { index, kind: EntryKind::ProposalWithFormat.into(), payload, ..Entry::default() }
        };
        let mut segment = SegmentWriter::new(first);
        segment.add(&(first..=last).map(entry).collect::<Vec<_>>()).expect("they follow each other");
        let path = format!("p/1/{}", LogName { first, last, time: last as i64 }.path());
        storage.write(&path, segment.finish().expect("in memory").2).await.expect("written");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_children_of_a_split_count_before_their_progress_is_recorded() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let storage = Storage::open(&folder.path().to_string_lossy())?;
        let splits =
            layout::splits_towards(layout::ranges(1, []), 2).map(|split| Split { time: 20, ..split }).collect();
        let description = Description::new("c".into(), 1, splits);
        storage.write(&format!("p/{CLUSTER}"), crate::checksum::encode("p", &description)?.into()).await?;
        let recorded = [Progress { last: FIRST_INDEX, until: 10, ..Progress::default() }; 2];
        for (shard, time, expected) in [(0, 50, 10), (2, 40, 10), (1, 20, 20), (3, 30, 30)] {
            let name = LogName { first: FIRST_INDEX + 1, last: FIRST_INDEX + 5, time };
            storage.write(&format!("p/{shard}/{}", name.path()), "entries".into()).await?;
            assert_eq!(Progress::of_all(&listed_progress(&storage, "p", &recorded).await?), expected);
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_reader_goes_on_after_a_failed_read_without_reading_again() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let storage = Storage::open(&folder.path().to_string_lossy())?;
        let path = |index: u64| format!("p/1/{}", LogName { first: index, last: index, time: index as i64 }.path());
        for index in 1..=6 {
            store(&storage, index, index, 3).await;
        }
        storage.write(&path(4), "damaged".into()).await?;
        let row = Standby { next: 1, shard_row: ShardRow::default().encode().into(), ..Standby::default() };
        let (mut reader, progress) =
            (LogReader::new("p/1".into(), &row)?, Progress { last: 6, until: 6, ..Progress::default() });
        assert!(reader.read(&storage, progress, 0, Format::V3).await.is_err());
        storage.delete(&path(3)).await?;
        store(&storage, 4, 4, 3).await;
        assert!(reader.skip_to(2) && !reader.skip_to(1) && !reader.skip_to(5));
        assert_eq!(reader.read(&storage, progress, 0, Format::V3).await?, 6);
        assert_eq!(reader.replay(6).map(|op| (op.first, op.entries.len())), Some((2, 5)));
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_reader_starts_within_a_segment_and_stops_at_a_gap_or_a_newer_format() {
        let folder = tempfile::tempdir().expect("a directory");
        let storage = Storage::open(&folder.path().to_string_lossy()).expect("it exists");
        for (first, last, format) in [(1, 9, 3), (10, 12, 3), (20, 21, 3), (22, 22, 4)] {
            store(&storage, first, last, format).await;
        }
        let read = async |next, last| {
            let row = Standby { next, shard_row: ShardRow::default().encode().into(), ..Standby::default() };
            let mut reader = LogReader::new("p/1".into(), &row).expect("a valid row");
            let until = reader.read(&storage, Progress { last, until: 15, ..Progress::default() }, 0, Format::V3).await;
            until.map(|until| (until, reader)).map_err(|error| error.to_string())
        };
        let (until, mut reader) = read(5, 12).await.expect("nothing is missing");
        let due = |reader: &LogReader, moment| reader.replay(moment).map(|op| (op.first, op.entries.len()));
        assert_eq!((until, due(&reader, 4), due(&reader, 10)), (15, None, Some((5, 6))));
        reader.applied(8).expect("it was read");
        assert_eq!(due(&reader, 15), Some((8, 5)));
        assert!(read(5, 21).await.is_err_and(|error| error.contains("lacks log entry 13")));
        assert!(read(20, 22).await.is_err_and(|error| error.contains("uses data format 4")));
    }
}
