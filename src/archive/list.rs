//! Lists archived runs from the files' tables of contents. It reads the files in batches, the last to close first.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use everstep_base::{blocking, boxed, clock, kept};
use everstep_cluster::{Consistency, Target};
use everstep_reads::archived::{ArchivedPage, Matches};
use everstep_reads::requests::{CountStubs, ListArchiveFiles, StubCount};
use everstep_reads::visibility::Page;
use futures::stream::{self, StreamExt, TryStreamExt};
use statemachine::Reject;
use statemachine::archive::{File, day_of, start_of};
use statemachine::reject::code;
use statemachine::state::Namespace;
use tokio::time::{Instant, timeout_at};

use crate::folders::{Folders, given_up};
use crate::open::note_damage;
use crate::runs_file::{Head, info};
use crate::{Archive, ArchiveError, CALL_TIMEOUT, LISTS_MAX, READS_MAX, STEP_TIME};

/// The work of a list is counted in runs. The request for a file counts like so many.
const FILE_WORK: usize = 256;
/// The first batch has the work of a page and of eight files. Each further one has twice as much, up to this.
const BATCH_WORK_MAX: usize = 64 << 10;
/// Files overlap in time, so a page reads some again that an earlier page has read. It then reads so many times as much, for the
/// next pages.
const AHEAD_FACTOR: usize = 4;
/// A list that runs out of time blames the storage only if that has been silent for this long.
const SILENCE: Duration = Duration::from_secs(5);

fn work_of(file: &File) -> usize {
    FILE_WORK + file.runs as usize
}

/// The files that a page has read, and those that it may still need.
struct Scan<'a> {
    archive: &'a Archive,
    folders: &'a Folders<'a>,
    page: &'a ArchivedPage<'a>,
    /// The day and the number of each file that has the workflow which the query names.
    only: Option<BTreeSet<(u32, u64)>>,
    /// The unread files of the current day. The last is the next.
    files: Vec<File>,
    /// The newest day that may come after it.
    next_day: Option<u32>,
    /// What was erased on the days of the latest batch. A file that was put back from a copy may have such runs.
    erased: BTreeMap<u32, BTreeSet<String>>,
    /// While the storage has requests: since when it has answered none.
    silent_since: Option<Instant>,
}

impl Scan<'_> {
    /// Collects the matches of the page, and maybe of later ones. From `hurry` on, it settles for a short page if it can.
    async fn run(&mut self, hurry: Instant) -> Result<Matches, ArchiveError> {
        // There is room for at least two large pages.
        let (page, bytes_max) = (self.page, self.archive.kept_matches.list_bytes_max().max(4 << 20));
        let (mut matches, mut batch_work) = (page.no_matches(bytes_max), page.size() + 8 * FILE_WORK);
        let (mut work, mut repeated_work) = (0, 0);
        while let Some(unread) = self.last_unread_close_time() {
            let is_enough = page.is_complete_above(&matches, unread) && work >= AHEAD_FACTOR * repeated_work;
            let is_late = Instant::now() >= hurry && page.may_end_above(unread);
            if is_enough || is_late || page.is_full_above(&matches, unread) {
                page.end_above(&mut matches, unread);
                break;
            }
            let batch = self.next_batch(batch_work, hurry).await?;
            work += batch.iter().map(work_of).sum::<usize>();
            repeated_work +=
                batch.iter().filter(|file| file.last_close_time > page.reached()).map(work_of).sum::<usize>();
            self.silent_since = Some(Instant::now());
            self.read(&batch, &mut matches).await?;
            (self.silent_since, batch_work) = (None, BATCH_WORK_MAX.min(2 * batch_work));
        }
        Ok(matches)
    }

    /// Returns a time by which all unread runs had closed, or `None` if none is left.
    fn last_unread_close_time(&self) -> Option<i64> {
        let end_of_day = self.next_day.map(|day| start_of(day + 1) - 1);
        self.files.last().map(|file| file.last_close_time).or(end_of_day)
    }

    async fn next_batch(&mut self, work_max: usize, hurry: Instant) -> Result<Vec<File>, ArchiveError> {
        let (mut batch, mut work) = (Vec::new(), 0);
        while work < work_max {
            if let Some(file) = self.files.pop() {
                work += work_of(&file);
                batch.push(file);
            } else if !self.open_day().await? || self.files.is_empty() && Instant::now() >= hurry {
                break;
            }
        }
        Ok(batch)
    }

    /// Asks the shards for the files of the next day that has any. Returns false if there is none.
    async fn open_day(&mut self) -> Result<bool, ArchiveError> {
        let mut day = self.next_day.take();
        if let Some(only) = &self.only {
            day = day.and_then(|day| only.range(..=(day, u64::MAX)).next_back()).map(|(day, _)| *day);
        }
        let Some(day) = day.filter(|day| *day >= day_of(self.page.close_times().from)) else { return Ok(false) };
        self.files = self.archive.files(self.folders.namespace, day).await?;
        self.next_day = self.files.first().and_then(|file| file.id?.day.checked_sub(1));
        self.files.retain(self.page.needs());
        if let Some(only) = &self.only {
            self.files.retain(|file| file.id.is_some_and(|id| only.contains(&(id.day, id.number))));
        }
        self.files.sort_by_key(|file| file.last_close_time);
        Ok(true)
    }

    async fn read(&mut self, batch: &[File], matches: &mut Matches) -> Result<(), ArchiveError> {
        let (archive, folders, page) = (self.archive, self.folders, self.page);
        let days = BTreeSet::from_iter(batch.iter().filter_map(|file| Some(file.id?.day)));
        self.erased.retain(|day, _| days.contains(day));
        let new_days = days.into_iter().filter(|day| !self.erased.contains_key(day));
        let erased =
            Vec::from_iter(new_days.map(|day| async move { archive.erased(folders, day).await.map(|it| (day, it)) }));
        let mut erased = stream::iter(erased).buffer_unordered(READS_MAX);
        while let Some((day, erased)) = erased.try_next().await? {
            self.silent_since = Some(Instant::now());
            self.erased.insert(day, erased.names);
        }
        let heads = Vec::from_iter(batch.iter().map(|file| async move { (file.id, read_head(folders, file).await) }));
        let mut heads = stream::iter(heads).buffer_unordered(READS_MAX);
        while let Some((id, head)) = heads.next().await {
            let id = id.unwrap_or_default();
            let erased = self.erased.entry(id.day).or_default();
            if head.is_ok() || !erased.contains(&given_up(id)) {
                let entries = head.inspect_err(note_damage)?.contents.entries;
                let runs = entries.iter().rev().filter_map(info);
                let kept = runs.filter(|run| run.execution.as_ref().is_some_and(|ids| !erased.contains(&ids.run_id)));
                blocking::in_place(|| kept.for_each(|run| page.add(matches, &run)));
            }
            self.silent_since = Some(Instant::now());
        }
        Ok(())
    }

    /// Returns the error for a page that has run out of time. SDKs repeat Unavailable, which helps only if the storage is at fault.
    fn too_late(&self) -> ArchiveError {
        if self.silent_since.is_some_and(|since| since.elapsed() >= SILENCE) {
            return ArchiveError::Storage("it has not answered in time".into());
        }
        let why = "the list needs more of the archive than can be read in its time: narrow the query by CloseTime or WorkflowId, \
                   or leave out ORDER BY";
        Reject::new(code::DEADLINE_EXCEEDED, why).into()
    }
}

async fn read_head(folders: &Folders<'_>, file: &File) -> Result<Head, ArchiveError> {
    let id = file.id.unwrap_or_default();
    let head = Head::read(folders, id).await?;
    match head.digest() == file.digest {
        true => Ok(head),
        false => Err(folders.damaged(&folders.runs(id), "it has other runs than the cluster has written")),
    }
}

impl Archive {
    /// Returns a page of the runs that match a query, before the deadline. If few match, the page may end early, even before the
    /// first match.
    #[boxed]
    pub async fn list(
        &self,
        namespace: &Namespace,
        query: &str,
        size_and_start: (i32, &[u8]),
        deadline: Instant,
    ) -> Result<Page, ArchiveError> {
        let page = ArchivedPage::new(namespace, query, size_and_start, clock::now())?;
        // A list that begins after an erasure has another id.
        let id = kept::list_id(&[namespace.id.as_bytes(), page.list_id(), query.as_bytes()]);
        let matches = match self.kept_matches.take(id).filter(|kept| page.is_within(kept)) {
            Some(kept) => kept,
            None => self.collect(namespace, &page, deadline).await?,
        };
        let finished = page.finish(&matches);
        if !finished.next.is_empty() {
            let bytes = matches.bytes();
            self.kept_matches.keep(id, matches, bytes);
        }
        Ok(finished)
    }

    async fn collect(
        &self,
        namespace: &Namespace,
        page: &ArchivedPage<'_>,
        deadline: Instant,
    ) -> Result<Matches, ArchiveError> {
        let (folders, left) = (&self.folders(namespace)?, || deadline.saturating_duration_since(Instant::now()));
        let Ok(_reading) = timeout_at(deadline - left() / 2, self.lists.acquire()).await else {
            let why = format!("{LISTS_MAX} other lists are reading the archive on this node: try again");
            return Err(Reject::new(code::RESOURCE_EXHAUSTED, why).into());
        };
        let (hurry, end) = (Instant::now() + STEP_TIME.min(left() / 3), deadline - left() / 10);
        let mut scan = Scan {
            archive: self,
            folders,
            page,
            only: self.files_of_workflow(namespace, page.workflow_id()).await?,
            files: Vec::new(),
            next_day: Some(day_of(page.close_times().to)),
            erased: BTreeMap::new(),
            silent_since: None,
        };
        let collected = timeout_at(end, scan.run(hurry)).await;
        collected.unwrap_or_else(|_| Err(scan.too_late()))
    }

    /// Returns the files of the newest day up to `last_day` that has any, as the shards know them.
    pub(crate) async fn files(&self, namespace: &Namespace, last_day: u32) -> Result<Vec<File>, ArchiveError> {
        let search = ListArchiveFiles { namespace_id: namespace.id.clone(), last_day };
        Ok(self.router.search(search, Consistency::Linearizable, Instant::now() + CALL_TIMEOUT).await?.files)
    }

    pub(crate) async fn count_stubs(&self, count: CountStubs) -> Result<StubCount, ArchiveError> {
        let target = Target::Workflow { namespace_id: &count.namespace_id, workflow_id: &count.workflow_id };
        Ok(self.router.fetch(target, count.clone(), Consistency::Linearizable, Instant::now() + CALL_TIMEOUT).await?)
    }

    /// Returns the day and the number of each file that has a run of the workflow, or `None` if any file may match.
    async fn files_of_workflow(
        &self,
        namespace: &Namespace,
        workflow_id: Option<String>,
    ) -> Result<Option<BTreeSet<(u32, u64)>>, ArchiveError> {
        let Some(workflow_id) = workflow_id else { return Ok(None) };
        let found = self
            .count_stubs(CountStubs { namespace_id: namespace.id.clone(), workflow_id, ..Default::default() })
            .await?;
        Ok((!found.has_more_files).then(|| found.files.iter().map(|id| (id.day, id.number)).collect()))
    }
}
