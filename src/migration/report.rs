//! The result of a step of a migration, as text or JSON.

use everstep_base::output::printable;
use std::collections::BTreeMap;
use std::fmt::Write;

use proto::temporal::api::common::v1::WorkflowExecution;
use serde::Serialize;

/// Maximum number of problems that a report names. The others are counted, and printed when they are found.
const NAMED_MAX: usize = 1000;
/// What has become of the problems of a `finish` with `--leave-refused`.
pub const GIVEN_UP: &str =
    "What is named above has stayed behind, but a schedule may have moved with the loss that is named.";

/// Something that was refused, or that differs between the two sides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Problem {
    pub kind: &'static str,
    pub id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub run_id: String,
    pub reason: String,
    /// `verify` could not tell whether anything is wrong.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub uncertain: bool,
}

impl Problem {
    pub fn new(kind: &'static str, id: &str, reason: impl ToString) -> Self {
        Self { kind, id: id.into(), run_id: String::new(), reason: reason.to_string(), uncertain: false }
    }

    pub fn of_run(run: &WorkflowExecution, reason: impl ToString) -> Self {
        Self { run_id: run.run_id.clone(), ..Self::new("workflow", &run.workflow_id, reason) }
    }
}

/// Ids and reasons may contain users' text, so control characters are escaped.
impl std::fmt::Display for Problem {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let run = if self.run_id.is_empty() { String::new() } else { format!(", run {}", self.run_id.escape_debug()) };
        let prefix = if self.uncertain { "uncertain: " } else { "" };
        write!(formatter, "{prefix}{} {:?}{run}: {}", self.kind, self.id, printable(&self.reason))
    }
}

#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub result: String,
    /// The version of a source that is Temporal.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub source_version: String,
    /// Numbers of runs, schedules and so on, by a name in snake case.
    pub counts: BTreeMap<&'static str, i64>,
    pub problem_count: usize,
    pub problems: Vec<Problem>,
    pub notes: Vec<String>,
    /// False if the command must end with an error.
    pub ok: bool,
}

impl Report {
    pub fn count(&mut self, what: &'static str, more: impl TryInto<i64>) {
        *self.counts.entry(what).or_default() += more.try_into().unwrap_or(i64::MAX);
    }

    pub fn counted(&self, what: &str) -> i64 {
        self.counts.get(what).copied().unwrap_or_default()
    }

    pub fn problem(&mut self, problem: Problem) {
        self.problem_count += 1;
        if self.problems.len() < NAMED_MAX {
            self.problems.push(problem);
        } else if let Some(lesser) = self.problems.iter_mut().find(|named| named.uncertain && !problem.uncertain) {
            eprintln!("{}", std::mem::replace(lesser, problem));
        } else {
            eprintln!("{problem}");
        }
    }

    /// Adds a problem that an earlier pass may have found too.
    pub fn problem_once(&mut self, problem: Problem) {
        if !self.problems.contains(&problem) {
            self.problem(problem);
        }
    }

    pub fn uncertain(&mut self, problem: Problem) {
        let before = self.problem_count;
        self.problem_once(Problem { uncertain: true, ..problem });
        self.count("uncertain", self.problem_count - before);
    }

    pub fn note(&mut self, note: impl Into<String>) {
        let note = note.into();
        if !self.notes.contains(&note) && self.notes.len() < NAMED_MAX {
            self.notes.push(note);
        }
    }

    /// Notes a setting that the target will not have.
    pub fn dropped(&mut self, note: impl Into<String>) {
        self.count("dropped_settings", 1);
        self.note(note);
    }

    /// Ends the report with one of two sentences, depending on whether there were problems.
    pub fn conclude(mut self, without_problems: impl Into<String>, with_problems: impl Into<String>) -> Self {
        self.ok = self.problem_count == 0;
        self.result = if self.ok { without_problems.into() } else { with_problems.into() };
        self
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        if !self.source_version.is_empty() {
            writeln!(text, "source: Temporal {}", printable(&self.source_version)).ok();
        }
        for (what, count) in &self.counts {
            writeln!(text, "{:<28}{count:>9}", what.replace('_', " ")).ok();
        }
        for note in &self.notes {
            writeln!(text, "note: {}", printable(note)).ok();
        }
        for problem in &self.problems {
            writeln!(text, "{problem}").ok();
        }
        if self.problem_count > self.problems.len() {
            writeln!(text, "and {} more, which were printed above", self.problem_count - self.problems.len()).ok();
        }
        text + &self.result + "\n"
    }
}
