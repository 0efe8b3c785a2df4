//! `everstep inspect`: shows what a stopped node has stored.

mod entries;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context;
use everstep_base::output::Output;
use everstep_storage::{StoppedNode, recorded_cluster};
use proto::Message;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use serde_json::{Value, json};
use statemachine::tables::Table;
use statemachine::text::pascal_case;
use statemachine::{Kv, state};

/// The table groups whose sizes `inspect` reports. Tables not listed here count as `other`.
const GROUPS: [(&str, &[Table]); 4] = [
    ("runs", &[Table::Current, Table::Run]),
    ("histories", &[Table::History]),
    ("lists", &[Table::Visible, Table::Posting, Table::Counts]),
    ("tasks", &[Table::Ready, Table::Deadline]),
];

#[derive(clap::Args)]
pub(super) struct Args {
    /// Data directory of a node that is not running.
    directory: PathBuf,
    /// Print each workflow run as a line of JSON.
    #[arg(long, group = "lines")]
    runs: bool,
    /// Print each operation in the Raft logs as a line of JSON, with its payloads.
    #[arg(long, group = "lines")]
    log: bool,
    /// Like --log, for the entries that new leaders have replaced in the last seven days. The node may be running.
    #[arg(long, group = "lines")]
    truncated: bool,
    #[command(flatten)]
    output: Output,
}

/// Number and size of rows.
#[derive(Default, serde::Serialize)]
struct Rows {
    count: u64,
    bytes: u64,
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    if args.truncated {
        return entries::print_truncated(&args.directory);
    }
    let node = StoppedNode::open(&args.directory)
        .with_context(|| format!("cannot read {}: is the node stopped?", args.directory.display()))?;
    if args.log {
        return entries::print_log(&node);
    }
    let groups = || GROUPS.iter().map(|(name, _)| *name).chain(["other"]);
    let cluster = recorded_cluster(&args.directory)?.unwrap_or_else(|| "unknown".into());
    let mut text = format!("cluster {cluster}\n\n{:<6} {:>22} {:>10} {:>10}", "SHARD", "LOG", "LOG BYTES", "APPLIED");
    text.extend(groups().map(|name| format!(" {:>18}", name.to_uppercase())));
    let (mut shards, mut unapplied) = (Vec::new(), 0);
    for shard in node.shards()? {
        let rows = node.rows(shard)?;
        let (log, applied) = (node.log(shard)?, rows.applied()?.map_or(0, |applied| applied.index));
        unapplied += log.last.saturating_sub(applied);
        if args.runs {
            print_runs(&rows)?;
            continue;
        }
        let (range, sizes) = (format!("{} to {}", log.first, log.last), sizes(&rows)?);
        text += &format!("\n{shard:<6} {range:>22} {:>10} {applied:>10}", log.bytes);
        let group =
            |name| sizes.get(name).map_or("0".into(), |rows| format!("{} ({} KB)", rows.count, rows.bytes >> 10));
        text.extend(groups().map(|name| format!(" {:>18}", group(name))));
        let log = json!({ "first": log.first, "last": log.last, "bytes": log.bytes });
        shards.push(json!({ "id": shard, "log": log, "applied": applied, "rows": sizes }));
    }
    if !args.runs {
        args.output.print(&(text + "\n"), &json!({ "cluster": cluster, "shards": shards }))?;
    }
    if unapplied > 0 {
        eprintln!(
            "note: the changes of {unapplied} log entries are not shown; the node applies them at its next start"
        );
    }
    Ok(())
}

fn sizes(rows: &dyn Kv) -> anyhow::Result<BTreeMap<&'static str, Rows>> {
    let mut sizes = BTreeMap::<_, Rows>::new();
    rows.scan(&[], &[0xff; 4], &mut |key, value| {
        let has = |tables: &[Table]| key.get(2).is_some_and(|found| tables.iter().any(|table| *table as u8 == *found));
        let group = GROUPS.iter().find(|(_, tables)| has(tables)).map_or("other", |(name, _)| name);
        let size = sizes.entry(group).or_default();
        size.count += 1;
        size.bytes += (key.len() + value.len()) as u64;
        true
    })?;
    Ok(sizes)
}

fn print_runs(rows: &dyn Kv) -> anyhow::Result<()> {
    let mut result = Ok(());
    rows.scan(&[], &[0xff; 4], &mut |key, value| {
        if key.get(2) == Some(&(Table::Visible as u8)) {
            result = run_of(value).and_then(|run| super::print(&format!("{run}\n")));
        }
        result.is_ok()
    })?;
    result
}

fn run_of(row: &[u8]) -> anyhow::Result<Value> {
    let info = state::Visible::decode(row)?.info.unwrap_or_default();
    let run = info.execution.unwrap_or_default();
    let status = Status::try_from(info.status).unwrap_or_default();
    Ok(json!({
        "workflow_id": run.workflow_id,
        "run_id": run.run_id,
        "type": info.r#type.unwrap_or_default().name,
        "status": pascal_case(status.as_str_name(), "WORKFLOW_EXECUTION_STATUS_"),
        "task_queue": info.task_queue,
        "started": info.start_time.map(|time| time.seconds),
        "closed": info.close_time.map(|time| time.seconds),
    }))
}
