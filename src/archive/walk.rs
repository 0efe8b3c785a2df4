//! Visits all files of an archive, from the newest day to the oldest: those that the shards know, and those in the storage.
//! The storage also has the files of interrupted uploads, and of the time that a restore has undone.

use std::collections::{BTreeMap, BTreeSet};

use everstep_base::clock;
use futures::future::try_join_all;
use statemachine::Reject;
use statemachine::archive::{Cursor, File, FileId, day_of};
use tokio::time::Instant;

use crate::erased::Erased;
use crate::folders::{Folders, INDEX, RUNS, day_folder, given_up, parse_day, parse_number};
use crate::{Archive, ArchiveError, STEP_TIME};

const DAYS_AT_ONCE_MAX: usize = 16;

/// What is known of a file before it is read.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) id: FileId,
    /// `None` if no shard knows the file.
    pub(crate) row: Option<File>,
    /// The size in the storage's listing.
    pub(crate) bytes: Option<u64>,
    pub(crate) is_given_up: bool,
}

impl Found {
    /// Returns whether at most the index is there, as after an upload that was taken back.
    pub(crate) async fn is_lone_index(&self, folders: &Folders<'_>) -> Result<bool, ArchiveError> {
        Ok(self.row.is_none() && !folders.has_runs(self.id).await?)
    }
}

/// What the shards and the storage have of a day.
struct Day {
    files: BTreeMap<u64, Found>,
    erased: Erased,
    strays: Vec<String>,
}

pub(crate) struct Walk<'a> {
    archive: &'a Archive,
    folders: &'a Folders<'a>,
    cursor: Cursor,
    first_day: u32,
    end: Instant,
    stored_days: BTreeSet<u32>,
    /// The newest day that may come after those in `days`.
    next_day: Option<u32>,
    /// The days after the current one that are listed already. The last is the next.
    days: Vec<Day>,
    /// How many days are listed next. It grows, because a request that reads whole files does not get beyond its first day.
    days_at_once: usize,
    /// The files of the current day that are still to come.
    files: BTreeMap<u64, Found>,
    is_cut: bool,
    has_begun: bool,
    /// Whether the walk completes the records of erasures, on days without files too.
    pub(crate) repairs: bool,
    /// Of the current day.
    pub(crate) erased: Erased,
    /// Parquet files that are no indexes, but that a query over the archive would read.
    pub(crate) strays: Vec<String>,
}

impl<'a> Walk<'a> {
    pub(crate) async fn new(
        archive: &'a Archive,
        folders: &'a Folders<'a>,
        cursor: Cursor,
        first_day: u32,
    ) -> Result<Self, ArchiveError> {
        if first_day > day_of(clock::now()) {
            return Err(Reject::invalid_argument("the first day has not begun yet; days count in UTC").into());
        }
        folders.check_marker().await?;
        let (stored_days, next_day) =
            (stored_days(folders).await?, Some(cursor.last.map_or(u32::MAX, |last| last.day)));
        let (end, (files, is_cut, has_begun, erased, strays)) = (Instant::now() + STEP_TIME, Default::default());
        Ok(Self {
            archive,
            folders,
            cursor,
            first_day,
            end,
            stored_days,
            next_day,
            days: Vec::new(),
            days_at_once: 1,
            files,
            is_cut,
            has_begun,
            repairs: false,
            erased,
            strays,
        })
    }

    /// Returns the next files of one day: at most `count`, and no more once they have `bytes`. Returns `None` after the last file, or
    /// when this request has worked long enough.
    pub(crate) async fn next(&mut self, count: usize, bytes: u64) -> Result<Option<Vec<Found>>, ArchiveError> {
        self.is_cut = std::mem::replace(&mut self.has_begun, true) && Instant::now() >= self.end;
        if self.is_cut {
            return Ok(None);
        }
        while self.files.is_empty() {
            if self.days.is_empty() {
                self.list_days().await?;
            }
            let Some(Day { files, erased, strays }) = self.days.pop() else { return Ok(None) };
            (self.files, self.erased) = (files, erased);
            self.strays.extend(strays);
        }
        let (mut batch, mut taken) = (Vec::new(), 0);
        while batch.len() < count
            && taken < bytes
            && let Some((_, found)) = self.files.pop_first()
        {
            (self.cursor.last, taken) = (Some(found.id), taken + found.bytes.unwrap_or_default());
            batch.push(Found { is_given_up: self.erased.names.contains(&given_up(found.id)), ..found });
        }
        Ok(Some(batch))
    }

    /// Returns where the next request goes on, unless the walk is complete.
    pub(crate) fn into_cursor(self) -> Option<Cursor> {
        self.is_cut.then_some(self.cursor)
    }

    async fn list_days(&mut self) -> Result<(), ArchiveError> {
        let mut days = Vec::new();
        while days.len() < self.days_at_once
            && let Some(last_day) = self.next_day.take()
        {
            // The rows are read first, because a file is in the storage before a shard knows it.
            let rows = self.archive.files(self.folders.namespace, last_day).await?;
            let known = rows.first().and_then(|row| row.id).map(|id| id.day);
            let day = known.max(self.stored_days.range(..=last_day).last().copied());
            if let Some(day) = day.filter(|day| *day >= self.first_day) {
                self.next_day = day.checked_sub(1);
                days.push((day, if known == Some(day) { rows } else { Vec::new() }));
            }
        }
        self.days_at_once = DAYS_AT_ONCE_MAX.min(2 * self.days_at_once);
        self.days = try_join_all(days.into_iter().rev().map(|(day, rows)| self.list_day(day, rows))).await?;
        Ok(())
    }

    async fn list_day(&self, day: u32, rows: Vec<File>) -> Result<Day, ArchiveError> {
        let found = |number| Found { id: FileId { day, number }, ..Found::default() };
        let (mut files, mut strays) = (BTreeMap::new(), Vec::new());
        for row in rows {
            let number = row.id.unwrap_or_default().number;
            files.insert(number, Found { row: Some(row), ..found(number) });
        }
        let mut erased = self.archive.erased(self.folders, day).await?;
        if self.repairs {
            self.archive.complete_records(self.folders, day, &mut erased).await?;
        }
        let resumed = self.cursor.last.filter(|last| last.day == day);
        for folder in self.folders.of_day(day) {
            for object in self.folders.storage.list(&folder).await? {
                if let Some(number) = parse_number(&object.name, RUNS) {
                    files.entry(number).or_insert_with(|| found(number)).bytes = Some(object.bytes);
                } else if let Some(number) = parse_number(&object.name, INDEX) {
                    files.entry(number).or_insert_with(|| found(number));
                } else if object.name.ends_with(INDEX) && resumed.is_none() {
                    strays.push(self.folders.path(&format!("{folder}/{}", object.name)));
                }
            }
        }
        files.retain(|number, _| resumed.is_none_or(|last| *number > last.number));
        Ok(Day { files, erased, strays })
    }
}

impl Folders<'_> {
    /// Returns a day's folder, or its two folders.
    pub(crate) fn of_day(&self, day: u32) -> BTreeSet<String> {
        [&self.of_runs, &self.of_indexes].map(|folder| day_folder(folder, day)).into()
    }
}

/// Returns the days for which the storage has a folder.
pub(crate) async fn stored_days(folders: &Folders<'_>) -> Result<BTreeSet<u32>, ArchiveError> {
    let mut days = BTreeSet::new();
    for folder in BTreeSet::from([&folders.of_runs, &folders.of_indexes]) {
        days.extend(folders.storage.folders_in(folder).await?.iter().filter_map(|name| parse_day(name)));
    }
    Ok(days)
}
