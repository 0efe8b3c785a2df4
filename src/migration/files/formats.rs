//! Reads the histories in a file, in the forms in which tools write them.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, ensure};
use everstep_base::http_json as json;
use proto::Message;
use proto::temporal::api::history::v1::{History, HistoryEvent};
use proto::temporal::api::workflowservice::v1::GetWorkflowExecutionHistoryResponse;
use serde_json::value::RawValue;

use crate::decoded_payloads;

/// Maximum size of a file, after unpacking.
const FILE_BYTES_MAX: u64 = 512 << 20;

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

pub(super) fn read_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    read_limited(fs_err::File::open(path)?)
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
        None => {
            let binary = History::decode(content.clone())
                .ok()
                .filter(|it| it.events.first().is_some_and(|first| first.event_id > 0 && first.attributes.is_some()));
            let batches = match binary {
                Some(history) => vec![history.events],
                None => from_json(&text(&content)?)?,
            };
            Ok(Box::new(join(batches).into_iter().map(Ok)))
        }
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

/// Puts events into the order of their ids, and joins the batches that continue each other.
fn join(batches: Vec<Vec<HistoryEvent>>) -> Vec<Vec<HistoryEvent>> {
    let mut histories = Vec::<Vec<HistoryEvent>>::new();
    for mut batch in batches {
        if batch.is_sorted_by(|one, next| one.event_id > next.event_id) {
            batch.reverse();
        }
        match histories.last_mut().filter(|_| batch.first().is_some_and(|first| first.event_id > 1)) {
            Some(history) => history.append(&mut batch),
            None => histories.push(batch),
        }
    }
    histories
}

type Object<'t> = BTreeMap<String, &'t RawValue>;

/// Returns the batches of events in JSON values. A value is a history, a list of events or of histories, or an object of
/// Temporal's S3 archive, whose `body` is such a list.
fn from_json(text: &str) -> anyhow::Result<Vec<Vec<HistoryEvent>>> {
    ensure!(text.trim_start().starts_with(['[', '{']), "it is neither JSON nor a whole export of Temporal Cloud");
    let mut batches = Vec::new();
    for value in serde_json::Deserializer::from_str(text).into_iter::<&RawValue>() {
        let value = value.context("invalid JSON")?;
        let fields = |value| serde_json::from_str::<Object<'_>>(RawValue::get(value)).unwrap_or_default();
        let value = fields(value).get("body").copied().unwrap_or(value);
        let is_history = |first| fields(first).keys().any(|name| name == "events" || name == "history");
        match serde_json::from_str::<Vec<&RawValue>>(value.get()) {
            Ok(all) if all.first().copied().is_some_and(is_history) => {
                for one in all {
                    batches.push(events_of(one.get().into())?);
                }
            }
            Ok(_) => batches.push(events_of(format!("{{\"events\":{value}}}"))?),
            Err(_) => batches.push(events_of(value.get().into())?),
        }
    }
    Ok(batches)
}

/// Reads `{"events": […]}` or `{"history": {"events": […]}}`.
fn events_of(mut text: String) -> anyhow::Result<Vec<HistoryEvent>> {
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
    fn batches_are_joined_and_histories_kept_apart() {
        let (first, second) =
            (EVENT.replace("PAYLOAD", ENCODED), r#"{"eventId":"2","eventType":"WorkflowTaskScheduled"}"#);
        let whole = format!(r#"{{"events":[{first},{second}]}}"#);
        let expected = read(whole.as_str()).expect("a history");
        let batches = format!(r#"[{{"events":[{first}]}},{{"events":[{second}]}}]"#);
        let forms: [Vec<u8>; 4] = [
            format!(r#"{{"header":{{}},"body":{batches}}}"#).into(),
            batches.into(),
            format!("[{second},{first}]").into(),
            History::from(expected[0].clone()).encode_to_vec(),
        ];
        for form in forms {
            assert_eq!(read(form).as_ref(), Ok(&expected));
        }
        for two in [format!("[{whole},{whole}]"), format!("{whole}\n{whole}\n")] {
            assert_eq!(read(two), Ok([expected.clone(), expected.clone()].concat()));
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
