//! The verdict of a run, and its exit code (semantics.md).

use std::process::ExitCode;

use serde::{Deserialize, Serialize};

/// Something that Everstep must never do, found by a checker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Violation {
    /// The name of the checker that found the violation.
    pub checker: String,
    /// The affected workflow id or shard.
    pub key: String,
    pub what: String,
    /// A minimal list of operations that show the violation, one per line.
    pub example: Vec<String>,
}

impl Violation {
    pub fn new(checker: &str, key: impl Into<String>, what: impl Into<String>) -> Self {
        Self { checker: checker.into(), key: key.into(), what: what.into(), example: Vec::new() }
    }
}

/// The result of one checker.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Checked {
    pub checker: String,
    /// Number of things compared. A checker that compared nothing has proved nothing.
    pub compared: u64,
    pub violations: Vec<Violation>,
    /// What the checker could neither accept nor reject. Each entry is a harness failure.
    #[serde(default)]
    pub undecided: Vec<String>,
}

impl Checked {
    pub fn new(checker: &str) -> Self {
        Self { checker: checker.into(), ..Self::default() }
    }

    pub fn violation(&mut self, key: &str, what: impl Into<String>) {
        self.violations.push(Violation::new(&self.checker, key, what));
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Pass,
    /// Everstep did what it must not do.
    Violation,
    /// The run proves nothing, for these reasons: the harness failed, or a fault affected no operation.
    HarnessFailure(Vec<String>),
}

impl Verdict {
    /// Returns the verdict. An observed violation counts even if the harness also failed.
    pub fn of(violations: bool, failures: Vec<String>) -> Self {
        match (violations, failures.is_empty()) {
            (true, _) => Self::Violation,
            (false, true) => Self::Pass,
            (false, false) => Self::HarnessFailure(failures),
        }
    }

    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Pass => 0,
            Self::Violation => 1,
            Self::HarnessFailure(_) => 2,
        })
    }

    pub fn word(&self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Violation => "VIOLATION",
            Self::HarnessFailure(_) => "harness failure",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_outweighs_a_harness_failure() {
        assert_eq!(Verdict::of(true, vec!["no fault hit anything".into()]), Verdict::Violation);
        assert_eq!(Verdict::of(false, Vec::new()), Verdict::Pass);
        assert_ne!(Verdict::of(false, vec!["x".into()]), Verdict::Pass);
    }
}
