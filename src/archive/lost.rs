//! What can be done about a file of runs that is missing or damaged: save what the storage or the cluster still has, and
//! give up the rest.

use chrono::{DateTime, SecondsFormat};
use everstep_base::clock;
use statemachine::archive::{op, settings, Cursor, File, FileId, Requeue};
use statemachine::time::nanos_or_zero;
use tokio::time::Instant;

use crate::folders::{given_up, Folders};
use crate::{Archive, ArchiveError};

/// A file has a few pages of runs in one shard, and the other shards have as many in its period.
const REQUEUE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(120);

impl Archive {
    /// Returns the number of runs that are in a new file now, or wait for one.
    pub(crate) async fn save_runs(&self, folders: &Folders<'_>, file: &File) -> Result<u64, ArchiveError> {
        Ok(self.salvage(folders, file).await? + self.requeue(folders, file).await?)
    }

    /// Fails if runs of a file that was given up can be saved. A restore can bring back stubs that name it.
    pub(crate) async fn check_given_up(&self, folders: &Folders<'_>, file: &File) -> Result<(), ArchiveError> {
        let path = folders.path(&folders.runs(file.id.unwrap_or_default()));
        match self.find_records(folders, file).await?.workflow_ids.len() {
            0 => Ok(()),
            runs => {
                Err(ArchiveError::Damaged(format!("{path} was given up, but `--repair` can save {runs} of its runs")))
            }
        }
    }

    /// Makes those of a file's runs wait for the archive again that the cluster still has. Returns their number.
    async fn requeue(&self, folders: &Folders<'_>, file: &File) -> Result<u64, ArchiveError> {
        let path = folders.path(&folders.runs(file.id.unwrap_or_default()));
        if let Some(config) = folders.namespace.config.as_ref().filter(|config| !settings::is_enabled(config)) {
            if clock::now() - file.last_close_time > nanos_or_zero(config.workflow_execution_retention_ttl.as_ref()) {
                return Ok(0);
            }
            let advice = "enable archival first, so that the runs which the cluster still has can be uploaded again";
            return Err(ArchiveError::Damaged(format!("{path} is missing or damaged: {advice}")));
        }
        let page = |from| op::Kind::Requeue(Requeue { file: Some(file.clone()), from });
        let runs =
            self.sweep(folders.namespace, page, &mut Cursor::default(), Instant::now() + REQUEUE_TIMEOUT).await?;
        runs.ok_or_else(|| {
            ArchiveError::Damaged(format!("the search for the runs of {path} takes too long; try again"))
        })
    }
}

/// Lets lists and the index go on without a missing file.
pub(crate) async fn give_up(folders: &Folders<'_>, file: FileId) -> Result<(), ArchiveError> {
    folders.storage.delete(&folders.index(file)).await?;
    folders.note_erased(file.day, &given_up(file)).await
}

/// Says what a file had.
pub(crate) fn describe(file: &File) -> String {
    let [first, last] = [file.first_close_time, file.last_close_time]
        .map(|time| DateTime::from_timestamp_nanos(time).to_rfc3339_opts(SecondsFormat::Secs, true));
    format!("runs: {}, closed from {first} to {last}", file.runs)
}
