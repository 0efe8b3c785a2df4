//! Imports history files, to be read and searched: the JSON of Temporal's CLI, its Web UI and the SDKs, the protobuf
//! files of Temporal Cloud's export, and Temporal's archives.

mod archive;
mod formats;

use std::cell::OnceCell;
use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use everstep_base::boxed;
use futures::TryStreamExt;
use proto::everstep::migration::v1::BeginImport;
use proto::everstep::migration::v1::op::Kind;
use proto::everstep::migration_service::v1::import_request::Item;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::WorkflowTaskFailedCause;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::namespace::v1::NamespaceConfig;
use statemachine::limits::Limits;
use statemachine::op::NamespaceMetadata;
use statemachine::time::{TIMEOUT_MAX, duration};

use self::archive::Record;
pub use self::formats::histories;
use self::formats::read_file;
use super::report::{Problem, Report};
use super::server::Server;
use super::settings::{self, Names, refusal};
use super::to_everstep::parts::{State, Trial, parts};
use super::verify::comparable;
use super::{events, runs, time_of};

const FOLDER_DEPTH_MAX: usize = 32;

struct Importer<'i> {
    target: &'i Server,
    epoch: i64,
    trial: Trial,
    names: Names,
    report: Report,
    files: &'i [PathBuf],
    /// The files that were read as a part of another file's history.
    parts: HashSet<PathBuf>,
    workflow_ids: OnceCell<HashMap<String, String>>,
}

/// Imports files, and the files in folders, into a namespace that holds nothing else.
#[boxed(?Send)]
pub async fn import(target: &Server, paths: &[PathBuf]) -> anyhow::Result<Report> {
    let mut files = Vec::new();
    paths.iter().try_for_each(|path| find_files(path, 0, &mut files))?;
    ensure!(!files.is_empty(), "there are no files to import");
    ensure!(target.is_everstep(), "--address: {target} is not an Everstep cluster that can import");
    let config =
        Some(NamespaceConfig { workflow_execution_retention_ttl: Some(duration(TIMEOUT_MAX)), ..Default::default() });
    let begun = target
        .change_import(
            0,
            Kind::BeginImport(BeginImport { info: None, config, history_files: true, archive_root: None }),
        )
        .await;
    let namespace = begun.context("history files need a namespace of their own, which this command creates")?;
    let limits = Limits::from_proposal(target.migration().await?.limits.as_ref());
    let trial = Trial { namespace: NamespaceMetadata { id: namespace.id, ..Default::default() }, limits };
    let mut importer = Importer {
        target,
        epoch: namespace.import_epoch,
        trial,
        names: Names::default(),
        report: Report::default(),
        files: &files,
        parts: HashSet::new(),
        workflow_ids: OnceCell::new(),
    };
    let mut progress = super::progress::Progress::of_files(files.len());
    for path in &files {
        progress.advance();
        importer.file(path).await?;
    }
    let Importer { names, mut report, .. } = importer;
    report.count("runs", target.count_runs("").await?);
    ensure!(
        report.counted("runs") > 0 || report.problem_count > 0,
        "the files hold no history; name an archive's histories as well as its visibility records"
    );
    for name in names.attributes.keys().filter(|name| archive::is_column(name)) {
        report.note(format!(
            "the files name a search attribute by its column in Temporal's database; search for it as {name}"
        ));
    }
    settings::add_search_attributes(target, names.attributes, &mut report).await?;
    let done = format!("The runs can be read in the namespace {:?}.", target.namespace);
    Ok(report.conclude(&done, "What is named above was refused."))
}

fn find_files(path: &Path, depth: usize, found: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    if !fs_err::metadata(path)?.is_dir() {
        found.push(path.into());
        return Ok(());
    }
    ensure!(depth < FOLDER_DEPTH_MAX, "{}: the folders are nested too deeply", path.display());
    let mut entries: Vec<_> = fs_err::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<_>>()?;
    entries.retain(|entry| entry.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(b".")));
    entries.sort();
    entries.iter().try_for_each(|entry| find_files(entry, depth + 1, found))
}

impl Importer<'_> {
    async fn file(&mut self, path: &Path) -> anyhow::Result<()> {
        let shown = path.display().to_string();
        let content = read_file(path);
        let record = content.as_deref().map(Record::of).unwrap_or_default();
        if self.parts.remove(path) || record.is_for_visibility() {
            return Ok(());
        }
        let histories = content.and_then(histories);
        for history in histories.unwrap_or_else(|error| Box::new(std::iter::once(Err(error)))) {
            let refusal = match history.and_then(|events| self.complete(events, path, record.header.as_deref())) {
                Ok((run, events)) => {
                    self.run(&run, events).await?.map(|reason| format!("workflow {:?}: {reason}", run.workflow_id))
                }
                Err(error) => Some(format!("{error:#}")),
            };
            refusal.into_iter().for_each(|reason| self.report.problem(Problem::new("file", &shown, reason)));
        }
        Ok(())
    }

    /// Adds the later parts of an archived history and what old writers leave out, and returns the history with its run.
    fn complete(
        &mut self,
        mut history: Vec<HistoryEvent>,
        path: &Path,
        header: Option<&Record>,
    ) -> anyhow::Result<(WorkflowExecution, Vec<HistoryEvent>)> {
        let mut is_whole = header.is_none_or(|header| header.is_last);
        for part in std::iter::successors(archive::next_part(path), |part| archive::next_part(part)) {
            let Ok(content) = read_file(&part) else { break };
            let is_last = Record::of(&content).header.is_none_or(|header| header.is_last);
            let continues = |events: &Vec<HistoryEvent>| {
                events.first().is_some_and(|first| first.event_id == history.len() as i64 + 1)
            };
            let Some(events) = histories(content).ok().and_then(|mut all| all.next()?.ok()).filter(continues) else {
                break;
            };
            ensure!(
                history.len() as i64 / 2 <= self.trial.limits.history_events,
                "its history exceeds limits.history_events"
            );
            history.extend(events);
            self.parts.insert(part);
            is_whole = is_last;
        }
        ensure!(is_whole, "the next part of its history is missing");
        events::fill_in_references(&mut history);
        let archived_id = |run_id: &str| match header {
            Some(header) => Some(header.workflow_id.clone()),
            None => self.workflow_ids.get_or_init(|| archive::workflow_ids(self.files)).get(run_id).cloned(),
        };
        let run = execution(&history, path, archived_id)?;
        if lacks_workflow_id(&history) && path.file_stem().is_some_and(|stem| *stem == *run.workflow_id) {
            self.report.note("histories without a workflow id got their file's name as their id; an archive has the ids in its visibility records");
        }
        Ok((run, history))
    }

    /// Returns the reason if the run is refused.
    async fn run(&mut self, run: &WorkflowExecution, mut history: Vec<HistoryEvent>) -> anyhow::Result<Option<String>> {
        let state = State::of_file(&history);
        if let Err(reason) = self.trial.run(run, &history, &state) {
            return Ok(Some(reason));
        }
        let known = self.target.copies(std::slice::from_ref(run)).await?.pop().unwrap_or_default();
        if known.history_length == 0 && lacks_workflow_id(&history) {
            // The trial has made sure that the run id is a UUID.
            let same = runs::listed(self.target, &format!("RunId = '{}'", run.run_id)).try_collect::<Vec<_>>().await?;
            if let Some(other) = same.first().map(runs::execution) {
                return Ok(Some(format!("its run was imported as the workflow {:?} before", other.workflow_id)));
            }
        }
        if known.history_length > 0 && !known.is_open {
            let stored = runs::history(self.target, run, known.history_length).await?.unwrap_or_default();
            let differs =
                |(old, new): (HistoryEvent, &HistoryEvent)| comparable(old, run) != comparable(new.clone(), run);
            let is_closed = history.len() >= stored.len();
            return Ok((is_closed && stored.into_iter().zip(&history).any(differs))
                .then(|| "an earlier file has another history for this run".into()));
        }
        let last_known = usize::try_from(known.history_length - 1).ok().and_then(|at| history.get(at));
        if last_known.is_some_and(|event| time_of(event.event_time) != known.last_event_time) {
            // An open run's file may end with the events of a workflow task that the server never stored.
            let (workflow_id, run_id) = (run.workflow_id.clone(), run.run_id.clone());
            self.target
                .import(
                    self.epoch,
                    0,
                    Item::RemovedRun(proto::everstep::migration::v1::RemoveRun { workflow_id, run_id }),
                )
                .await?;
        }
        history
            .iter_mut()
            .for_each(|event| self.names.add_attributes(events::search_attributes(event).map(|all| &*all)));
        for part in parts(run, &history, &state) {
            if let Some(reason) = refusal(self.target.import(self.epoch, 0, Item::Run(part)).await)? {
                return Ok(Some(reason));
            }
        }
        Ok(None)
    }
}

fn lacks_workflow_id(history: &[HistoryEvent]) -> bool {
    let first = history.first().and_then(|event| event.attributes.as_ref());
    matches!(first, Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) if a.workflow_id.is_empty())
}

/// Returns the ids of a history's run. Histories from before Temporal 1.21 lack the workflow id, so the file's name
/// stands in for it, unless an archive has it.
fn execution(
    history: &[HistoryEvent],
    path: &Path,
    archived_id: impl FnOnce(&str) -> Option<String>,
) -> anyhow::Result<WorkflowExecution> {
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) =
        history.first().and_then(|event| event.attributes.as_ref())
    else {
        bail!("it does not begin with a WorkflowExecutionStarted event");
    };
    // A run that a reset has created begins with the events of another run.
    let reset = history.iter().rev().find_map(|event| match &event.attributes {
        Some(Attributes::WorkflowTaskFailedEventAttributes(a))
            if a.cause() == WorkflowTaskFailedCause::ResetWorkflow =>
        {
            Some(&a.new_run_id)
        }
        _ => None,
    });
    let stem = || path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let run_id = reset.unwrap_or(&started.original_execution_run_id).clone();
    let named = Some(started.workflow_id.clone()).filter(|id| !id.is_empty()).or_else(|| archived_id(&run_id));
    let named = named.filter(|id| !id.is_empty());
    Ok(WorkflowExecution { workflow_id: named.unwrap_or_else(stem), run_id })
}
