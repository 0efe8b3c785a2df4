//! The audit log: who changed what, from where. Each line is a JSON object with ids and names, but never
//! payloads or secrets.
//!
//! ```text
//! API and operator RPCs ── begin ─► Record ── end ─► thread ─► FILE ─► FILE.1
//!                                                               └── read ─► `everstep cluster audit`
//! ```
//! No request waits for the disk: entries go through a bounded queue to a writer thread. If the queue is full or a
//! write fails, the entry is lost and counted in the metric `everstep_audit_lost`.

mod file;
mod subject;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use chrono::{SecondsFormat, Utc};
use parking_lot::Mutex;
use prost::Name;
use proto::Message;
use serde::Serialize;
use tokio::sync::mpsc;
use tonic::Code;

use self::file::LogFile;
use crate::config::Audit;
use crate::listener::Client;

/// Capacity of the queue to the audit writer thread. When it is full, new entries are dropped and counted in a metric.
const WAITING_MAX: usize = 10_000;
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub struct AuditLog {
    node: u64,
    path: PathBuf,
    lines: mpsc::Sender<String>,
}

#[derive(Serialize)]
struct Entry {
    time: String,
    node: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    caller: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<SocketAddr>,
    call: String,
    #[serde(flatten)]
    subject: BTreeMap<String, String>,
    result: String,
}

/// The audit record of a request in progress. Dropping it writes the entry, so a cancelled request is audited too.
pub struct Record {
    log: Arc<AuditLog>,
    entry: Entry,
}

impl AuditLog {
    /// Opens the audit log file and starts its writer thread. Returns `None` if no file is configured.
    pub fn open(settings: &Audit, node: u64) -> anyhow::Result<Option<Arc<Self>>> {
        let Some(path) = settings.file.clone() else { return Ok(None) };
        let mut file = LogFile::open(path.clone(), settings.file_bytes).context("audit.file")?;
        let (lines, mut waiting) = mpsc::channel::<String>(WAITING_MAX);
        tokio::task::spawn_blocking(move || {
            while let Some(line) = waiting.blocking_recv() {
                if let Err(error) = file.append(&line) {
                    lost(&format!("cannot write the audit log: {error}"));
                }
            }
        });
        Ok(Some(Arc::new(Self { node, path, lines })))
    }

    /// Begins the audit record of a request. `caller` is the authenticated client's name, or empty.
    pub fn begin<T: Message + Name>(self: &Arc<Self>, request: &T, caller: &str, client: Option<&Client>) -> Record {
        let mut record = self.record(method_of::<T>(), caller, client);
        record.entry.subject = subject::of(request);
        record
    }

    /// Begins the audit record of a request whose body has not been read yet. `path` is `/package.Service/Method`.
    /// Returns `None` if there is no such method.
    pub fn begin_call(self: &Arc<Self>, path: &str, caller: &str, client: Option<&Client>) -> Option<Record> {
        Some(self.record(subject::method(path)?.name(), caller, client))
    }

    /// Begins the audit record of a request that is no RPC.
    pub fn record(self: &Arc<Self>, call: &str, caller: &str, client: Option<&Client>) -> Record {
        let certificate = || client.and_then(|client| client.certificate.as_deref()).unwrap_or_default();
        let entry = Entry {
            time: Utc::now().to_rfc3339_opts(SecondsFormat::Millis, true),
            node: self.node,
            caller: if caller.is_empty() { certificate().into() } else { caller.into() },
            from: client.and_then(|client| client.address),
            call: call.into(),
            subject: BTreeMap::new(),
            // This result remains if the client disconnects before the request ends.
            result: "Unknown".into(),
        };
        Record { log: self.clone(), entry }
    }

    /// Returns the newest entries, at most `max`, that were written at `since` (RFC 3339 in UTC) or later.
    pub fn read(&self, since: &str, max: usize) -> io::Result<Vec<String>> {
        file::read(&self.path, since, max)
    }
}

/// Returns the name of the RPC whose request type is `T`.
pub fn method_of<T: Name>() -> &'static str {
    T::NAME.strip_suffix("Request").unwrap_or(T::NAME)
}

/// Counts a lost entry, and logs the reason at most once a minute.
fn lost(why: &str) {
    static LOGGED: Mutex<Option<Instant>> = Mutex::new(None);
    metrics::counter!("everstep_audit_lost").increment(1);
    let mut logged = LOGGED.lock();
    if logged.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL) {
        *logged = Some(Instant::now());
        tracing::error!("entries of the audit log are lost: {why}");
    }
}

impl Record {
    /// Sets the request's status code, and writes the audit entry.
    pub fn end(mut self, code: Code) {
        self.set_result(code);
    }

    /// Adds an id or a name to the audit entry.
    pub fn add(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.entry
                .subject
                .insert(name.into(), statemachine::text::truncate(value, subject::VALUE_BYTES_MAX).into());
        }
    }

    pub fn set_result(&mut self, code: Code) {
        self.entry.result = format!("{code:?}");
    }

    /// Adds the ids and names from an encoded request to the audit entry. `path` is the RPC's gRPC path.
    pub fn set_subject(&mut self, path: &str, request: &[u8]) {
        self.entry.subject = subject::of_encoded(subject::method(path).map(|method| method.input()), request);
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let line = serde_json::to_string(&self.entry);
        if line.map_err(|_| ()).and_then(|line| self.log.lines.try_send(line).map_err(|_| ())).is_err() {
            lost("an entry of the audit log is lost: the disk is too slow");
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::WorkflowExecution;
    use proto::temporal::api::workflowservice::v1::TerminateWorkflowExecutionRequest;
    use serde_json::Value;

    use super::*;

    #[tokio::test]
    async fn a_call_becomes_a_line_that_can_be_read_back() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let settings = Audit { file: Some(folder.path().join("audit.jsonl")), ..Audit::default() };
        let log = AuditLog::open(&settings, 7).expect("opened").expect("configured");
        let request = TerminateWorkflowExecutionRequest {
            namespace: "orders".into(),
            workflow_execution: Some(WorkflowExecution { workflow_id: "a\n\"b\"".into(), run_id: String::new() }),
            ..Default::default()
        };
        let client = Client { address: Some(([10, 0, 0, 9], 5000).into()), certificate: None };
        log.begin(&request, "ci", Some(&client)).end(Code::NotFound);
        drop(log.begin(&request, "", None));
        let lines = loop {
            let lines = log.read("", 10).expect("readable");
            if lines.len() == 2 {
                break lines;
            }
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        };
        let entry: Value = serde_json::from_str(&lines[0]).expect("JSON");
        let expected = [
            ("caller", "ci"),
            ("from", "10.0.0.9:5000"),
            ("call", "TerminateWorkflowExecution"),
            ("namespace", "orders"),
            ("workflow_id", "a\n\"b\""),
            ("result", "NotFound"),
        ];
        expected.iter().for_each(|(name, value)| assert_eq!(entry[name], *value));
        assert!(lines[1].ends_with(r#""result":"Unknown"}"#), "{}", lines[1]);
        assert!(log.read("9999", 10).expect("readable").is_empty());
    }
}
