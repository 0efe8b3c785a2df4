//! A shard never returns to an older format. It accepts no op and has no table that the oldest binary supporting its
//! format would not know.

use statemachine::tables::Table;
use statemachine::{Format, Rule};

use crate::ops::OpName;
use crate::shard::Shard;
use crate::{Checked, require};

const NAME: &str = "formats";

/// The tables that the first format does not have.
const NEWER_TABLES: [(Table, Rule); 35] = [
    (Table::LastHashes, Rule::Splits),
    (Table::Posting, Rule::ListIndex),
    (Table::PostingsMade, Rule::ListIndex),
    (Table::Schedule, Rule::Schedules),
    (Table::ScheduleId, Rule::Schedules),
    (Table::Batch, Rule::BatchOperations),
    (Table::BatchId, Rule::BatchOperations),
    (Table::BatchReady, Rule::BatchOperations),
    (Table::Standalone, Rule::StandaloneActivities),
    (Table::StandaloneId, Rule::StandaloneActivities),
    (Table::ApiKey, Rule::ApiKeys),
    (Table::Cleanup, Rule::EntryBudget),
    (Table::ResetDraft, Rule::EntryBudget),
    (Table::Resync, Rule::Resync),
    (Table::Quarantine, Rule::Quarantine),
    (Table::Parked, Rule::Quarantine),
    (Table::RefusedEntry, Rule::Quarantine),
    (Table::TimeZones, Rule::TimeZonesAreData),
    (Table::Deployment, Rule::WorkerDeployments),
    (Table::VersionMetadata, Rule::WorkerDeployments),
    (Table::Routing, Rule::WorkerDeployments),
    (Table::QueueVersions, Rule::WorkerDeployments),
    (Table::Pinned, Rule::WorkerDeployments),
    (Table::Endpoint, Rule::Nexus),
    (Table::NexusOperation, Rule::Nexus),
    (Table::NexusCompletion, Rule::Nexus),
    (Table::NexusReady, Rule::Nexus),
    (Table::OperationExecution, Rule::Nexus),
    (Table::OperationRequest, Rule::Nexus),
    (Table::OperationId, Rule::Nexus),
    (Table::ArchiveWaiting, Rule::Archival),
    (Table::ArchiveStub, Rule::Archival),
    (Table::ArchiveFile, Rule::Archival),
    (Table::ArchiveErased, Rule::Archival),
    (Table::Counts, Rule::StoredCounts),
];

pub fn check_order(before: Format, after: Format) -> Checked {
    require(before <= after, NAME, || format!("from {before:?} to {after:?}"))
}

pub fn check_accepted(op: OpName, format: Format) -> Checked {
    // The sender's format decides whether this message is sent. The receiving shard accepts it in every format.
    let is_asked = op == OpName::AskChild;
    require(op.is_in(format) || is_asked, NAME, || format!("{op:?} was accepted in {format:?}"))
}

pub fn check_rows(shard: &Shard) -> Checked {
    let format = shard.format();
    for (table, _) in NEWER_TABLES.into_iter().filter(|(_, rule)| !format.has(*rule)) {
        let has_rows = shard.kv.rows.keys().any(|key| key[2] == table as u8);
        require(!has_rows, NAME, || format!("a row of the table {table:?} in {format:?}"))?;
    }
    Ok(())
}
