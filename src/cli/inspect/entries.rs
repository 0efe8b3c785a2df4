//! Prints log entries as lines of JSON, so that an operator can repeat the requests that a cluster has lost.

use std::path::Path;

use anyhow::{Context, ensure};
use everstep_backup::format_time;
use everstep_base::proto_json;
use everstep_storage::{LogEntry, LogId, StoppedNode, identity, truncated};
use proto::Message;
use statemachine::op::{Proposal, op::Kind};

pub(super) fn print_log(node: &StoppedNode) -> anyhow::Result<()> {
    for shard in node.shards()? {
        let log = node.log(shard)?;
        for index in log.first..=log.last {
            node.entry(shard, index)?.filter(LogEntry::is_proposal).map_or(Ok(()), |entry| print(shard, entry))?;
        }
    }
    Ok(())
}

/// Goes on after a damaged file.
pub(super) fn print_truncated(directory: &Path) -> anyhow::Result<()> {
    ensure!(identity::owner(directory)?.is_some(), "{} contains no data of a node", directory.display());
    let (mut entries, mut errors) = (truncated::Entries::new(), Vec::new());
    for truncated::File { path, .. } in truncated::files(directory)? {
        errors.extend(truncated::read(&path, &mut entries).err().map(|error| error.to_string()));
    }
    entries.into_iter().try_for_each(|((shard, ..), entry)| print(shard, entry))?;
    ensure!(errors.is_empty(), errors.join("\n"));
    Ok(())
}

fn print(shard: u32, entry: LogEntry) -> anyhow::Result<()> {
    let LogId { term, index, .. } = entry.id;
    let proposal = Proposal::decode(entry.payload).with_context(|| format!("entry {index} of shard {shard}"))?;
    let (time, mut op) = (format_time(proposal.time_and_seed.unwrap_or_default().now), proposal.op.unwrap_or_default());
    if let Some(Kind::InitCluster(init)) = &mut op.kind {
        init.cluster.iter_mut().for_each(|cluster| cluster.token_key.clear());
    }
    // JSON has no form for some values, such as times beyond the year 9999.
    let op =
        proto_json::internal_to_text(&op).unwrap_or_else(|| serde_json::Value::from(format!("{op:?}")).to_string());
    crate::print(&(format!(r#"{{"shard":{shard},"term":{term},"index":{index},"time":"{time}","op":{op}}}"#) + "\n"))
}
