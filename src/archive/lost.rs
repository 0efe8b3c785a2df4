//! The second part of a verification: counts the runs of missing and damaged files, saves those that the storage or the cluster
//! still has, and gives up the rest. One pass over the namespace's stubs serves many such files.

use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use everstep_cluster::Consistency;
use everstep_reads::requests::{FindStubs, StubPage};
use statemachine::archive::{Cursor, LostFile, Requeue, VerifyArchiveResponse, file_of, op, settings, to_op};
use tokio::time::Instant;

use crate::folders::{Folders, given_up};
use crate::salvage::Salvage;
use crate::verify::Mode;
use crate::{Archive, ArchiveError};

/// The time for a page of stubs, and for the search of one file's runs in the cluster.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(120);

impl Archive {
    /// Handles one page of stubs. Returns the cursor, unless neither stubs nor files are left.
    pub(crate) async fn trace_lost_runs(
        &self,
        folders: &Folders<'_>,
        mut cursor: Cursor,
        mode: Mode,
        response: &mut VerifyArchiveResponse,
    ) -> Result<Option<Cursor>, ArchiveError> {
        let files = cursor.lost.iter().filter_map(|lost| lost.file.as_ref()?.id).collect();
        let from = cursor.next_stub.take().unwrap_or_default();
        let search = FindStubs { namespace_id: folders.namespace.id.clone(), files, from };
        let StubPage { mut stubs, next } =
            self.router.search(search, Consistency::Linearizable, Instant::now() + SEARCH_TIMEOUT).await?;
        for lost in &mut cursor.lost {
            let file = lost.file.clone().unwrap_or_default();
            let own = Vec::from_iter(stubs.extract_if(.., |listed| listed.stub.as_ref().map(file_of) == file.id));
            if own.is_empty() {
                continue;
            }
            let Salvage { found, wanted } = self.find_records(folders, &file, own).await?;
            let in_cluster = wanted.values().filter(|stub| stub.is_in_cluster).count();
            lost.in_storage += found.runs.len() as u64;
            lost.in_cluster += in_cluster as u64;
            lost.gone += (wanted.len() - in_cluster) as u64;
            if mode.saves() && !found.runs.is_empty() {
                response.requeued += found.runs.len() as u64;
                self.save_records(folders, found).await?;
            }
        }
        if !next.is_empty() {
            return Ok(Some(Cursor { next_stub: Some(next), ..cursor }));
        }
        for lost in cursor.lost {
            if let Err(error) = self.conclude(folders, lost, mode, response).await {
                response.problems.push(error.into_problem()?);
            }
        }
        Ok(cursor.last.map(|last| Cursor { last: Some(last), ..Cursor::default() }))
    }

    /// Fails with the file's problem, unless it is given up and has nothing left to save.
    async fn conclude(
        &self,
        folders: &Folders<'_>,
        mut lost: LostFile,
        mode: Mode,
        response: &mut VerifyArchiveResponse,
    ) -> Result<(), ArchiveError> {
        if mode.saves() && lost.in_cluster > 0 {
            let requeued = self.requeue(folders, &lost).await?;
            // Retention may have deleted some since they were counted.
            lost.gone += lost.in_cluster.saturating_sub(requeued);
            response.requeued += requeued;
        }
        let (file, LostFile { path, problem, gone, .. }) = (lost.file.clone().unwrap_or_default(), &lost);
        let unsaved = if mode == Mode::Check { lost.in_storage + lost.in_cluster } else { 0 };
        if unsaved > 0 || !problem.is_empty() {
            let problem = if problem.is_empty() { &format!("{path} was given up") } else { problem };
            let [first, last] = [file.first_close_time, file.last_close_time]
                .map(|time| DateTime::from_timestamp_nanos(time).to_rfc3339_opts(SecondsFormat::Secs, true));
            let advice = match unsaved {
                0 => "put a copy back, or see `--give-up`".into(),
                _ => format!("run `--repair` at once, which saves {unsaved}"),
            };
            let runs = format!("runs: {}, closed from {first} to {last}; lost without a copy: {gone}", file.runs);
            return Err(ArchiveError::Damaged(format!("{problem} ({runs}); {advice}")));
        }
        if let Some(id) = file.id.filter(|_| mode == Mode::GiveUp) {
            folders.storage.delete(&folders.index(id)).await?;
            folders.note_erased(id.day, &given_up(id)).await?;
        }
        response.given_up.insert(lost.path, lost.gone);
        Ok(())
    }

    /// Makes those of a file's runs wait for the archive again that the cluster still has. Returns their number.
    async fn requeue(&self, folders: &Folders<'_>, lost: &LostFile) -> Result<u64, ArchiveError> {
        if !folders.namespace.config.as_ref().is_some_and(settings::is_enabled) {
            let advice = "enable archival first, so that the runs which the cluster still has can be uploaded again";
            return Err(ArchiveError::Damaged(format!("{} is missing or damaged: {advice}", lost.path)));
        }
        let page = |from| to_op(&folders.namespace.id, op::Kind::Requeue(Requeue { file: lost.file.clone(), from }));
        Ok(self.on_all_shards(page, Instant::now() + SEARCH_TIMEOUT).await?.changed)
    }
}
