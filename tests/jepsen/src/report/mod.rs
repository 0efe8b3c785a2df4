//! The report of a run: counts, pauses and failover times (`stats`), and a self-contained page (`html`).

mod chart;
mod html;
pub mod others;
pub mod stats;

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::history::{Nanos, Op};
use crate::nemesis::Fault;
use crate::verdict::{Checked, Verdict};
use others::Others;
use stats::{Counts, Failover, Pause};

/// Who led each shard at a moment.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Leaders {
    pub at: Nanos,
    pub shards: BTreeMap<u32, u64>,
}

/// `summary.json`; the page shows the same.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Summary {
    pub verdict: Verdict,
    /// The command that repeats the run.
    pub command: String,
    pub net: String,
    pub seed: u64,
    pub seconds: f64,
    pub operations: Counts,
    pub faults: Vec<Struck>,
    pub pauses: Vec<Pause>,
    pub failovers: BTreeMap<String, Failover>,
    pub others: Option<Others>,
    /// What SDK workers did, by checker; null without them.
    #[serde(default)]
    pub sdk: serde_json::Value,
    pub checked: Vec<Checked>,
    /// Error lines from the nodes' logs. They are informational and do not affect the verdict.
    pub log_lines: Vec<String>,
}

/// A fault and its effect on clients.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Struck {
    pub fault: Fault,
    pub operations: Counts,
    /// For each shard that lost its leader to the fault: the milliseconds until its next acknowledged write.
    pub next_write_ms: BTreeMap<u32, f64>,
}

pub fn write(folder: &Path, summary: &Summary, ops: &[Op], leaders: &[Leaders]) -> anyhow::Result<()> {
    fs_err::write(folder.join("summary.json"), serde_json::to_string_pretty(summary)?)?;
    fs_err::write(folder.join("report.html"), html::page(summary, ops, leaders))?;
    Ok(())
}
