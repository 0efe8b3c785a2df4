//! Reads every byte of an archive, and compares it with what the cluster has written.

use std::collections::BTreeSet;

use everstep_base::{blocking, boxed};
use futures::future::join_all;
use statemachine::Reject;
use statemachine::archive::{Cursor, LostFile, VerifyArchiveRequest, VerifyArchiveResponse};
use statemachine::state::Namespace;

use crate::erased::Erased;
use crate::folders::{Folders, RUNS, given_up};
use crate::runs_file::{Head, again_if_damaged, digest, info, is_among};
use crate::walk::{Found, Walk};
use crate::{Archive, ArchiveError, READS_MAX};

/// Records are read together until they have this size.
const PART_BYTES: u64 = 8 << 20;
/// The walk pauses to look for the runs of lost files once there are so many of either.
const LOST_FILES_MAX: usize = 50;
const LOST_RUNS_MAX: u64 = 100_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Check,
    Repair,
    /// Counts what `GiveUp` would lose.
    Count,
    GiveUp,
}

impl Mode {
    fn of(request: &VerifyArchiveRequest) -> Self {
        match (request.give_up.is_empty(), request.dry_run) {
            (false, true) => Self::Count,
            (false, false) => Self::GiveUp,
            (true, false) if request.repair => Self::Repair,
            (true, _) => Self::Check,
        }
    }

    pub(crate) fn saves(self) -> bool {
        matches!(self, Self::Repair | Self::GiveUp)
    }
}

#[derive(Default)]
struct Checked {
    /// The problem of a file that may have lost runs. It is empty if the file was given up.
    lost: Option<String>,
    runs: u64,
    is_repaired: bool,
}

impl Archive {
    #[boxed]
    pub async fn verify(
        &self,
        namespace: &Namespace,
        request: VerifyArchiveRequest,
    ) -> Result<VerifyArchiveResponse, ArchiveError> {
        let (folders, _maintaining) = (self.folders(namespace)?, self.maintaining.lock().await);
        if let Some(name) = request
            .give_up
            .iter()
            .find(|name| !name.starts_with(&folders.path(&folders.of_runs)) || !name.ends_with(RUNS))
        {
            let why =
                format!("{name:?} is no file of histories in this archive: give its whole name, as `verify` prints it");
            return Err(Reject::invalid_argument(why).into());
        }
        let (mode, mut response) = (Mode::of(&request), VerifyArchiveResponse::default());
        match folders.storage.check_key_object().await.map_err(ArchiveError::from) {
            Err(ArchiveError::Key(_)) if mode == Mode::Repair => {
                folders.storage.prepare_writes().await?;
                folders.storage.check_key_object().await?;
                response.has_new_key_object = true;
            }
            checked => checked?,
        }
        response.cursor = match request.cursor.clone().filter(|cursor| cursor.next_stub.is_some()) {
            Some(cursor) => self.trace_lost_runs(&folders, cursor, mode, &mut response).await?,
            None => self.check_files(&folders, request, &mut response).await?,
        };
        if response.cursor.is_none() {
            response.backlog = Some(self.backlog(namespace, i64::MAX).await?);
        }
        Ok(response)
    }

    /// Returns the cursor, unless all files are checked and none is lost.
    async fn check_files(
        &self,
        folders: &Folders<'_>,
        request: VerifyArchiveRequest,
        response: &mut VerifyArchiveResponse,
    ) -> Result<Option<Cursor>, ArchiveError> {
        let (mode, mut cursor) = (Mode::of(&request), request.cursor.unwrap_or_default());
        let (mut lost, mut paused_at) = (std::mem::take(&mut cursor.lost), None);
        let mut walk = Walk::new(self, folders, cursor, request.first_day).await?;
        walk.repairs = mode == Mode::Repair;
        let path_of = |found: &Found| folders.path(&folders.runs(found.id));
        while let Some(mut files) = walk.next(READS_MAX, self.file_bytes as u64).await? {
            let last = files.last().map(|found| found.id).unwrap_or_default();
            if mode == Mode::Check && !std::mem::take(&mut walk.erased.unrecorded).is_empty() {
                let records = folders.path(&folders.erased_folder(last.day));
                response.problems.push(format!("{records} lacks records of erasures; `--repair` mends that"));
            }
            files.retain(|found| request.give_up.is_empty() || request.give_up.contains(&path_of(found)));
            let checks =
                Vec::from_iter(files.iter().map(|found| self.check_in_mode(folders, found, &walk.erased, mode)));
            for (checked, found) in join_all(checks).await.into_iter().zip(files) {
                response.files += u64::from(found.bytes.is_some() || !found.is_given_up);
                match checked {
                    Ok(Checked { lost: problem, runs, is_repaired }) => {
                        response.runs += runs;
                        response.repaired += u64::from(is_repaired);
                        if let Some(problem) = problem.filter(|_| found.row.is_some()) {
                            lost.push(LostFile {
                                path: path_of(&found),
                                file: found.row,
                                problem,
                                ..Default::default()
                            });
                        }
                    }
                    Err(error) => response.problems.push(error.into_problem()?),
                }
            }
            let runs: u64 = lost.iter().flat_map(|lost| &lost.file).map(|file| u64::from(file.runs)).sum();
            if lost.len() >= LOST_FILES_MAX || runs >= LOST_RUNS_MAX {
                paused_at = Some(last);
                break;
            }
        }
        if request.give_up.is_empty() {
            response.problems.extend(walk.strays.iter().map(|name| format!("{name} is no index of this archive")));
        }
        let first_stub = (!lost.is_empty()).then(|| Cursor {
            last: paused_at,
            next_stub: Some(Default::default()),
            ..Cursor::default()
        });
        Ok(walk.into_cursor().or(first_stub).map(|cursor| Cursor { lost, ..cursor }))
    }

    async fn check_in_mode(
        &self,
        folders: &Folders<'_>,
        found: &Found,
        erased: &Erased,
        mode: Mode,
    ) -> Result<Checked, ArchiveError> {
        match mode {
            Mode::Check | Mode::Repair => self.check_file(folders, found, erased, mode.saves()).await,
            _ if found.bytes.is_none() => Ok(Checked { lost: Some(String::new()), ..Checked::default() }),
            _ => Err(ArchiveError::Damaged(format!(
                "{} is not missing, so it is not given up; run `--repair`, and move it away first",
                folders.path(&folders.runs(found.id))
            ))),
        }
    }

    async fn check_file(
        &self,
        folders: &Folders<'_>,
        found: &Found,
        Erased { names: erased, is_pruned, .. }: &Erased,
        repair: bool,
    ) -> Result<Checked, ArchiveError> {
        if found.is_given_up && found.bytes.is_none() || found.is_lone_index(folders).await? {
            let is_repaired = check_lone_index(folders, found, repair).await?;
            return Ok(Checked { lost: found.is_given_up.then(String::new), runs: 0, is_repaired });
        }
        let problem = |what| Err(ArchiveError::Damaged(format!("{} {what}", folders.path(&folders.runs(found.id)))));
        if *is_pruned && found.row.is_none() {
            return problem("belongs to a day that was pruned; run `everstep archive prune` again");
        } else if found.is_given_up && !repair {
            return problem("was given up, and is back; `--repair` takes it into the archive again");
        } else if found.is_given_up {
            folders.storage.delete(&format!("{}/{}", folders.erased_folder(found.id.day), given_up(found.id))).await?;
        }
        let head = match again_if_damaged(|| check_runs(folders, found)).await {
            Err(ArchiveError::Damaged(problem)) if found.row.is_some() => {
                return Ok(Checked { lost: Some(problem), ..Checked::default() });
            }
            checked => checked?,
        };
        let entries = || head.contents.entries.iter();
        let is_repaired = match check_rest(folders, found, &head, erased).await {
            Err(ArchiveError::Damaged(_)) if repair => {
                let runs = entries().filter_map(info).filter_map(|run| run.execution);
                let runs = runs.filter(|run| erased.contains(&run.run_id)).map(|run| (run.run_id, run.workflow_id));
                self.erase_runs(folders, found.id, &runs.collect()).await?;
                true
            }
            checked => checked.map(|()| false)?,
        };
        let runs = entries().filter(|entry| found.row.is_some() && !entry.info.is_empty() && !is_among(entry, erased));
        Ok(Checked { lost: None, runs: runs.count() as u64, is_repaired })
    }
}

/// Reports or deletes an index without a file of runs. Returns whether it was deleted.
pub(crate) async fn check_lone_index(folders: &Folders<'_>, found: &Found, repair: bool) -> Result<bool, ArchiveError> {
    let index = folders.index(found.id);
    match folders.storage.read_plain(&index).await? {
        None => Ok(false),
        Some(_) if repair => Ok(folders.storage.delete(&index).await.map(|()| true)?),
        Some(_) => Err(folders
            .damaged(&index, "it is the index of no file; put that back, or let `verify --repair` delete the index")),
    }
}

/// Checks what cannot be repaired: the table of contents and the records.
async fn check_runs(folders: &Folders<'_>, found: &Found) -> Result<Head, ArchiveError> {
    let (name, head) = (folders.runs(found.id), Head::read(folders, found.id).await?);
    if found.row.as_ref().is_some_and(|row| row.digest != head.digest()) {
        return Err(folders.damaged(&name, "it has other runs than the cluster has written"));
    }
    if found.bytes.is_some_and(|bytes| bytes != head.file_bytes()) {
        return Err(folders.damaged(&name, "it was cut short or extended"));
    }
    let records = Vec::from_iter(head.records());
    let mut rest = records.as_slice();
    while let Some((_, first)) = rest.first() {
        let count = rest.partition_point(|(_, range)| range.end - first.start <= PART_BYTES).max(1);
        let (part, start) = (rest.split_off(..count).unwrap_or_default(), first.start);
        let data = folders.read(&name, start..part.last().map_or(start, |(_, range)| range.end)).await?;
        let is_sound = |(entry, range): &(&statemachine::archive::Entry, std::ops::Range<u64>)| {
            let record = &data[(range.start - start) as usize..(range.end - start) as usize];
            if entry.info.is_empty() { record.iter().all(|byte| *byte == 0) } else { digest(record) == entry.digest }
        };
        if !blocking::in_place(|| part.iter().all(is_sound)) {
            return Err(folders.damaged(&name, "a record was changed"));
        }
    }
    Ok(head)
}

/// Checks what writing the file again would mend: its index, and that its erased runs are gone.
async fn check_rest(
    folders: &Folders<'_>,
    found: &Found,
    head: &Head,
    erased: &BTreeSet<String>,
) -> Result<(), ArchiveError> {
    let name = folders.index(found.id);
    let problem = if blocking::in_place(|| head.contents.entries.iter().any(|entry| is_among(entry, erased))) {
        folders.damaged(&folders.runs(found.id), "it still has a run that was erased")
    } else {
        match folders.storage.read_plain(&name).await? {
            Some(index) if digest(&index) == head.contents.index_digest => return Ok(()),
            Some(_) => folders.damaged(&name, "it was changed, or belongs to another file"),
            // The upload was interrupted or is under way, so the runs are in another file too, or still in the cluster.
            None if found.row.is_none() => return Ok(()),
            None => folders.missing(&name),
        }
    };
    Err(ArchiveError::Damaged(format!("{problem}; `--repair` mends that")))
}
