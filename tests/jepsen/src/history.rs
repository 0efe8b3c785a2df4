//! The history of a run as clients saw it, with one record per operation. It is kept in memory for the checkers, and
//! written as JSON lines to the run's folder.

use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::Context;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Nanoseconds since the run began.
pub type Nanos = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Acknowledged: the operation took effect once, between `invoke` and `complete`.
    Ok,
    /// Refused: the operation had no effect and never will.
    Fail,
    /// Unknown: the operation may have taken effect, may do so later, or never.
    Info,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Op {
    pub id: u64,
    pub workload: String,
    /// The logical client, called a process as in Jepsen. A process runs one operation at a time.
    pub process: u32,
    /// The node that the request was sent to.
    pub node: u64,
    /// The operation's name: `signal`, `start`, `describe`.
    pub f: String,
    /// The workflow id.
    pub key: String,
    pub input: Value,
    pub invoke: Nanos,
    pub complete: Nanos,
    pub outcome: Outcome,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub output: Value,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

impl Op {
    pub fn ok(&self) -> bool {
        self.outcome == Outcome::Ok
    }

    pub fn text(&self, field: &str) -> &str {
        self.output.get(field).or_else(|| self.input.get(field)).and_then(Value::as_str).unwrap_or_default()
    }

    pub fn number(&self, field: &str) -> i64 {
        self.output.get(field).or_else(|| self.input.get(field)).and_then(Value::as_i64).unwrap_or_default()
    }

    /// Formats the operation as one line of a counterexample.
    pub fn line(&self) -> String {
        format!(
            "{:>9.3}–{:>9.3} s  process {:<3} node {}  {} {} {} → {:?} {} {}",
            self.invoke as f64 / 1e9,
            self.complete as f64 / 1e9,
            self.process,
            self.node,
            self.f,
            self.key,
            self.input,
            self.outcome,
            if self.output.is_null() { String::new() } else { self.output.to_string() },
            self.error,
        )
    }
}

/// A workflow history event, reduced to the fields that the checkers need.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Event {
    pub id: i64,
    /// The event's time according to the server, in nanoseconds since the epoch.
    pub time: i64,
    /// The event type, such as `WorkflowExecutionSignaled`.
    pub kind: String,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub facts: Value,
}

impl Event {
    pub fn text(&self, field: &str) -> &str {
        self.facts.get(field).and_then(Value::as_str).unwrap_or_default()
    }

    pub fn number(&self, field: &str) -> i64 {
        self.facts.get(field).and_then(Value::as_i64).unwrap_or_default()
    }
}

/// A workflow run, as read from the healed cluster at the end of the test.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Run {
    pub workload: String,
    pub key: String,
    pub run_id: String,
    /// `Running`, `Completed`, …, as Describe says; empty if there is no such workflow.
    pub status: String,
    pub events: Vec<Event>,
    /// Describes each node whose response differed from the others'.
    pub differences: Vec<String>,
}

/// Everything that checkers get to see.
#[derive(Debug, Clone, Default)]
pub struct History {
    pub ops: Vec<Op>,
    pub runs: Vec<Run>,
    /// Other final observations by name, such as workflow lists and shard digests.
    pub finals: std::collections::BTreeMap<String, Value>,
}

impl History {
    pub fn of<'a>(&'a self, workload: &'a str) -> impl Iterator<Item = &'a Op> {
        self.ops.iter().filter(move |op| op.workload == workload)
    }

    pub fn runs_of<'a>(&'a self, workload: &'a str) -> impl Iterator<Item = &'a Run> {
        self.runs.iter().filter(move |run| run.workload == workload)
    }

    pub fn load(folder: &Path) -> anyhow::Result<Self> {
        let finals = fs_err::read_to_string(folder.join("finals.json"))?;
        // The file is in the order of completion, and the checkers need the order of invocation.
        let mut ops: Vec<Op> = read_lines(&folder.join("operations.jsonl"))?;
        ops.sort_by_key(|op| (op.invoke, op.id));
        Ok(Self {
            ops,
            runs: read_lines(&folder.join("runs.jsonl"))?,
            finals: serde_json::from_str(&finals).context("finals.json")?,
        })
    }
}

pub fn read_lines<T: DeserializeOwned>(path: &Path) -> anyhow::Result<Vec<T>> {
    let text = fs_err::read_to_string(path)?;
    let parse = |line: &str| serde_json::from_str(line).with_context(|| format!("{}: {line}", path.display()));
    text.lines().map(parse).collect()
}

pub fn write_lines<T: Serialize>(path: &Path, rows: &[T]) -> anyhow::Result<()> {
    let mut file = BufWriter::new(fs_err::File::create(path)?);
    for row in rows {
        serde_json::to_writer(&mut file, row)?;
        file.write_all(b"\n")?;
    }
    Ok(file.flush()?)
}

/// Records operations during the run.
pub struct Recorder {
    began: Instant,
    sleeps: Mutex<Vec<Sleep>>,
    next: AtomicU64,
    kept: Mutex<Kept>,
}

/// A simulated suspension of all machines, during which clocks advance but processes do not run.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Sleep {
    /// End of the sleep, on the run's clock.
    pub woke: Nanos,
    pub nanos: Nanos,
}

struct Kept {
    ops: Vec<Op>,
    file: BufWriter<fs_err::File>,
}

impl Recorder {
    pub fn create(folder: &Path) -> anyhow::Result<Arc<Self>> {
        let file = BufWriter::new(fs_err::File::create(folder.join("operations.jsonl"))?);
        let kept = Mutex::new(Kept { ops: Vec::new(), file });
        Ok(Arc::new(Self { began: Instant::now(), sleeps: Mutex::default(), next: AtomicU64::new(1), kept }))
    }

    pub fn now(&self) -> Nanos {
        let elapsed = u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let sleeps = self.sleeps.lock();
        sleeps.iter().fold(elapsed, |now, sleep| now.saturating_add(sleep.nanos))
    }

    /// Moves the run's clock on by the time that all machines have slept.
    pub fn sleep_through(&self, time: std::time::Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let woke = self.now().saturating_add(nanos);
        self.sleeps.lock().push(Sleep { woke, nanos });
    }

    pub fn sleeps(&self) -> Vec<Sleep> {
        self.sleeps.lock().clone()
    }

    /// Returns an operation id that is unique within the run.
    pub fn id(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    pub fn push(&self, op: Op) {
        let mut kept = self.kept.lock();
        // The file is for people and for `jep check`. The run itself checks the copy in memory.
        let written = serde_json::to_writer(&mut kept.file, &op).map_err(std::io::Error::from);
        if let Err(error) = written.and_then(|()| kept.file.write_all(b"\n")) {
            eprintln!("operations.jsonl: {error}");
        }
        kept.ops.push(op);
    }

    /// Returns all operations recorded so far, in invocation order.
    pub fn take(&self) -> anyhow::Result<Vec<Op>> {
        let mut kept = self.kept.lock();
        kept.file.flush()?;
        let mut ops = std::mem::take(&mut kept.ops);
        ops.sort_by_key(|op| (op.invoke, op.id));
        Ok(ops)
    }
}
