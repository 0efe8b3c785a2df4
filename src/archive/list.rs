//! Lists archived runs from the files' tables of contents, the last to close first.

use std::collections::BTreeSet;

use everstep_base::{blocking, boxed, clock};
use everstep_cluster::{Consistency, Target};
use everstep_reads::archived::ArchivedPage;
use everstep_reads::requests::{CountStubs, ListArchiveFiles, StubCount};
use everstep_reads::visibility::Page;
use statemachine::archive::{File, day_of};
use statemachine::state::Namespace;
use tokio::time::Instant;

use crate::folders::given_up;
use crate::open::note_damage;
use crate::runs_file::{Head, info};
use crate::{Archive, ArchiveError, CALL_TIMEOUT, STEP_TIME};

impl Archive {
    /// Returns a page of the runs that match a query. If few match, the page may end early, even before the first match.
    #[boxed]
    pub async fn list(
        &self,
        namespace: &Namespace,
        query: &str,
        size_and_start: (i32, &[u8]),
        deadline: Instant,
    ) -> Result<Page, ArchiveError> {
        let (folders, begun) = (self.folders(namespace)?, Instant::now());
        let mut page = ArchivedPage::new(namespace, query, size_and_start, clock::now())?;
        let end = begun + (deadline.saturating_duration_since(begun) / 3).min(STEP_TIME);
        let (times, only) = (page.close_times(), self.files_of_workflow(namespace, page.workflow_id()).await?);
        let _reading = self.lists.acquire().await;
        let mut last_day = Some(day_of(times.to));
        while let Some(day) = last_day {
            let day =
                only.as_ref().map_or(Some(day), |only| only.range(..=(day, u64::MAX)).last().map(|(day, _)| *day));
            let Some(day) = day.filter(|day| *day >= day_of(times.from)) else { break };
            let mut files = self.files(namespace, day).await?;
            last_day = files.first().and_then(|file| file.id?.day.checked_sub(1));
            files.retain(|file| file.first_close_time <= times.to && file.last_close_time >= times.from);
            files
                .retain(|file| only.as_ref().zip(file.id).is_none_or(|(only, id)| only.contains(&(id.day, id.number))));
            files.sort_by_key(|file| std::cmp::Reverse(file.last_close_time));
            // A file that was put back from a copy may have runs that were erased since.
            let erased = match files.first().and_then(|file| file.id) {
                Some(id) => self.erased(&folders, id.day).await?.names,
                None => BTreeSet::new(),
            };
            for File { id, last_close_time, digest, .. } in files {
                if page.is_complete_above(last_close_time)
                    || Instant::now() >= end && page.may_end_above(last_close_time)
                {
                    return Ok(page.finish(Some(last_close_time)));
                }
                let id = id.unwrap_or_default();
                let head = Head::read(&folders, id).await.and_then(|head| match head.digest() == digest {
                    true => Ok(head),
                    false => Err(folders.damaged(&folders.runs(id), "it has other runs than the cluster has written")),
                });
                if head.is_err() && erased.contains(&given_up(id)) {
                    continue;
                }
                let entries = head.inspect_err(note_damage)?.contents.entries;
                let runs = entries.iter().rev().filter_map(info);
                let kept = runs.filter(|run| run.execution.as_ref().is_some_and(|ids| !erased.contains(&ids.run_id)));
                blocking::in_place(|| kept.for_each(|run| page.add(run)));
            }
        }
        Ok(page.finish(None))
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
