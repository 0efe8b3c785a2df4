//! Imports history files, to be read and searched: the JSON of Temporal's CLI, its Web UI and the SDKs, and the protobuf
//! files of Temporal Cloud's export.

use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure, Context};
use everstep_base::boxed;
use everstep_base::http_json as json;
use proto::everstep::migration::v1::{op::Kind, BeginImport};
use proto::everstep::migration_service::v1::import_request::Item;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::WorkflowTaskFailedCause;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{History, HistoryEvent};
use proto::temporal::api::namespace::v1::NamespaceConfig;
use proto::temporal::api::workflowservice::v1::GetWorkflowExecutionHistoryResponse;
use proto::Message;
use statemachine::limits::Limits;
use statemachine::op::NamespaceMetadata;
use statemachine::time::{duration, TIMEOUT_MAX};

use super::report::{Problem, Report};
use super::server::Server;
use super::settings::{self, refusal, Names};
use super::to_everstep::parts::{parts, State, Trial};
use super::verify::comparable;
use super::{decoded_payloads, events, runs, time_of};

/// Maximum size of a file, after unpacking.
const FILE_BYTES_MAX: u64 = 512 << 20;
const FOLDER_DEPTH_MAX: usize = 32;

/// Temporal Cloud's `export.v1.WorkflowExecutions`.
#[derive(Clone, PartialEq, prost::Message)]
struct CloudExport {
    #[prost(message, repeated, tag = "1")]
    items: Vec<CloudItem>,
}
proto::impl_message!(CloudExport);

/// The history stays encoded, so that only one is decoded at a time.
#[derive(Clone, PartialEq, prost::Message)]
struct CloudItem {
    #[prost(bytes = "bytes", tag = "1")]
    history: bytes::Bytes,
}
proto::impl_message!(CloudItem);

struct Importer<'i> {
    target: &'i Server,
    epoch: i64,
    trial: Trial,
    names: Names,
    report: Report,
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
    let begun =
        target.change_import(0, Kind::BeginImport(BeginImport { info: None, config, history_files: true })).await;
    let namespace = begun.context("history files need a namespace of their own, which this command creates")?;
    let limits = Limits::from_proposal(target.migration().await?.limits.as_ref());
    let trial = Trial { namespace: NamespaceMetadata { id: namespace.id, ..Default::default() }, limits };
    let mut importer =
        Importer { target, epoch: namespace.import_epoch, trial, names: Names::default(), report: Report::default() };
    let mut progress = super::progress::Progress::of_files(files.len());
    for path in &files {
        progress.advance();
        importer.file(path).await?;
    }
    let Importer { names, mut report, .. } = importer;
    report.count("runs", target.count_runs("").await?);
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
        let histories = fs_err::File::open(path).map_err(Into::into).and_then(read_limited).and_then(histories);
        for history in histories.unwrap_or_else(|error| Box::new(std::iter::once(Err(error)))) {
            let refusal = match history.and_then(|events| Ok((execution(&events, path)?, events))) {
                Ok((run, events)) => {
                    self.run(&run, events).await?.map(|reason| format!("workflow {:?}: {reason}", run.workflow_id))
                }
                Err(error) => Some(format!("{error:#}")),
            };
            refusal.into_iter().for_each(|reason| self.report.problem(Problem::new("file", &shown, reason)));
        }
        Ok(())
    }

    /// Returns the reason if the run is refused.
    async fn run(&mut self, run: &WorkflowExecution, mut history: Vec<HistoryEvent>) -> anyhow::Result<Option<String>> {
        let state = State::of_file(&history);
        if let Err(reason) = self.trial.run(run, &history, &state) {
            return Ok(Some(reason));
        }
        let known = self.target.copies(std::slice::from_ref(run)).await?.pop().unwrap_or_default();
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
                .import(self.epoch, Item::RemovedRun(proto::everstep::migration::v1::RemoveRun { workflow_id, run_id }))
                .await?;
        }
        history
            .iter_mut()
            .for_each(|event| self.names.add_attributes(events::search_attributes(event).map(|all| &*all)));
        for part in parts(run, &history, &state) {
            if let Some(reason) = refusal(self.target.import(self.epoch, Item::Run(part)).await)? {
                return Ok(Some(reason));
            }
        }
        Ok(None)
    }
}

fn read_limited(source: impl Read) -> anyhow::Result<Vec<u8>> {
    let mut content = Vec::new();
    source.take(FILE_BYTES_MAX + 1).read_to_end(&mut content)?;
    ensure!(content.len() as u64 <= FILE_BYTES_MAX, "it has more than {FILE_BYTES_MAX} bytes");
    Ok(content)
}

type Histories = Box<dyn Iterator<Item = anyhow::Result<Vec<HistoryEvent>>>>;

/// Returns the histories in a file's content.
pub fn histories(mut content: Vec<u8>) -> anyhow::Result<Histories> {
    ensure!(!content.starts_with(b"PK\x03\x04"), "it is a ZIP archive; unpack it first");
    if content.starts_with(&[0x1f, 0x8b]) {
        content = read_limited(flate2::read::MultiGzDecoder::new(content.as_slice()))?;
    }
    let content = bytes::Bytes::from(content);
    // JSON may begin with a line feed, which is also the first byte of an export.
    let export = CloudExport::decode(content.clone()).ok().filter(|export| {
        export
            .items
            .first()
            .is_some_and(|item| History::decode(item.history.clone()).is_ok_and(|history| !history.events.is_empty()))
    });
    match export {
        Some(export) => Ok(Box::new(export.items.into_iter().map(|item| Ok(History::decode(item.history)?.events)))),
        None => Ok(Box::new(std::iter::once(from_json(&text(&content)?)))),
    }
}

/// Decodes UTF-8, or the UTF-16 that PowerShell writes.
fn text(content: &[u8]) -> anyhow::Result<String> {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16(&rest.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>()).ok()
    };
    let text = match content {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8(rest.into()).ok(),
    };
    text.context("it is neither JSON nor a whole export of Temporal Cloud")
}

/// Reads `{"events": […]}`, `{"history": {"events": […]}}` or `[…]`.
fn from_json(text: &str) -> anyhow::Result<Vec<HistoryEvent>> {
    let mut text = match text.trim_start().chars().next() {
        Some('[') => format!("{{\"events\":{text}}}"),
        Some('{') => text.to_owned(),
        _ => bail!("it is neither JSON nor a whole export of Temporal Cloud"),
    };
    if decoded_payloads::may_occur(&text) {
        text = decoded_payloads::encode_all(&text).context("invalid JSON")?;
    }
    let history = match read::<History>("history.v1.History", &text)? {
        history if history.events.is_empty() => {
            let page = read::<GetWorkflowExecutionHistoryResponse>(
                "workflowservice.v1.GetWorkflowExecutionHistoryResponse",
                &text,
            )?;
            ensure!(page.next_page_token.is_empty(), "it has only one page of a history");
            page.history.unwrap_or_default()
        }
        history => history,
    };
    ensure!(!history.events.is_empty(), "it has no `events`");
    Ok(history.events)
}

fn read<M: Message + Default>(name: &str, text: &str) -> anyhow::Result<M> {
    let descriptor = everstep_base::proto_json::descriptor(&format!("temporal.api.{name}"))
        .context("not a message of Temporal's API")?;
    let options = json::Options { shorthand: true, bytes_max: FILE_BYTES_MAX as usize, skips_unknown: true };
    let encoded =
        json::read(&descriptor, text.as_bytes(), options).map_err(|status| anyhow::anyhow!("{}", status.message()))?;
    Ok(M::decode(bytes::Bytes::from(encoded))?)
}

/// Returns the ids of a history's run. Histories from before Temporal 1.21 lack the workflow id, so the file's name
/// stands in for it.
fn execution(history: &[HistoryEvent], path: &Path) -> anyhow::Result<WorkflowExecution> {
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
    let workflow_id = Some(started.workflow_id.clone()).filter(|id| !id.is_empty()).unwrap_or_else(stem);
    Ok(WorkflowExecution { workflow_id, run_id: reset.unwrap_or(&started.original_execution_run_id).clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVENT: &str = r#"{"eventId":"1","eventType":"EVENT_TYPE_WORKFLOW_EXECUTION_STARTED","workflowExecutionStartedEventAttributes":{"workflowId":"Zoë","input":{"payloads":[PAYLOAD]}}}"#;
    const ENCODED: &str = r#"{"metadata":{"encoding":"anNvbi9wbGFpbg=="},"data":"eyJhIjoxfQ=="}"#;

    fn read(content: impl Into<Vec<u8>>) -> Result<Vec<Vec<HistoryEvent>>, String> {
        histories(content.into()).and_then(Iterator::collect).map_err(|error| error.to_string())
    }

    #[test]
    fn every_way_of_saving_a_history_gives_the_same_events() {
        let event = EVENT.replace("PAYLOAD", ENCODED);
        let plain = format!(r#"{{"events":[{event}]}}"#);
        let expected = read(plain.as_str()).expect("a history");
        let export = CloudExport {
            items: vec![CloudItem { history: History::from(expected[0].clone()).encode_to_vec().into() }],
        };
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), Default::default());
        std::io::Write::write_all(&mut packed, plain.as_bytes()).expect("it is in memory");
        let forms: [Vec<u8>; 10] = [
            format!("\u{feff}\r\n{plain}\r\n").into(),
            format!("\n[{event}]").into(),
            format!(r#"{{"history":{plain}}}"#).into(),
            format!("\u{feff}{plain}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            plain.replace("EVENT_TYPE_WORKFLOW_EXECUTION_STARTED", "WorkflowExecutionStarted").into(),
            plain.replace(r#""eventId""#, r#""fromTheFuture":{"a":[]},"eventId""#).into(),
            plain.replace(ENCODED, r#"{"metadata":{"encoding":"json/plain"},"data":{"a":1}}"#).into(),
            plain.replace(&format!(r#"{{"payloads":[{ENCODED}]}}"#), r#"[{"a":1}]"#).into(),
            export.encode_to_vec(),
            packed.finish().expect("it is in memory"),
        ];
        for (number, form) in forms.into_iter().enumerate() {
            assert_eq!(read(form).as_ref(), Ok(&expected), "form {number}");
        }
    }

    #[test]
    fn other_files_are_refused_with_a_reason() {
        let cases = [
            ("", "neither JSON"),
            ("Progress:\n", "neither JSON"),
            ("{}", "no `events`"),
            (r#"{"events":["#, "invalid JSON"),
        ];
        for (content, reason) in cases {
            assert!(read(content).is_err_and(|error| error.contains(reason)), "{content}");
        }
    }
}
