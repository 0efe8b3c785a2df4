//! Describes rows that differ: their table, the entry that wrote them, and the fields.

use std::collections::{BTreeMap, BTreeSet};

use formats::Entry;
use prost_reflect::{DynamicMessage, SerializeOptions};
use serde_json::Value;
use statemachine::MemoryKv;
use statemachine::tables::Table;

use crate::kinds;

const ROWS_MAX: usize = 3;
const FIELDS_MAX: usize = 6;
const LETTERS_MAX: usize = 400;
/// Placeholder for the message name of a table whose values are plain bytes.
const BYTES: &str = "";

/// The protobuf message stored in each table. A table that is not listed is named by its number. Its values, and
/// values that do not decode, are shown in hex.
const TABLES: &[(Table, &str)] = &[
    (Table::Cluster, "everstep.state.v1.Cluster"),
    (Table::Node, "everstep.state.v1.Node"),
    (Table::Namespace, "everstep.state.v1.Namespace"),
    (Table::Current, "everstep.state.v1.Current"),
    (Table::Run, "everstep.state.v1.Run"),
    (Table::History, "temporal.api.history.v1.History"),
    (Table::Activity, "everstep.state.v1.Activity"),
    (Table::Timer, "everstep.state.v1.Timer"),
    (Table::Child, "everstep.state.v1.Child"),
    (Table::Buffered, "everstep.state.v1.BufferedEvent"),
    (Table::External, "everstep.state.v1.External"),
    (Table::Update, "everstep.state.v1.Update"),
    (Table::NamespaceHere, "everstep.state.v1.NamespaceHere"),
    (Table::Lane, "everstep.state.v1.ReadyTask"),
    (Table::QueueConfig, "everstep.state.v1.QueueConfig"),
    (Table::SystemCall, "everstep.state.v1.SystemCall"),
    (Table::Member, "everstep.state.v1.Member"),
    (Table::Placement, "everstep.state.v1.Placement"),
    (Table::Callback, "everstep.state.v1.Callback"),
    (Table::Deadline, BYTES),
    (Table::Ready, "everstep.state.v1.ReadyTask"),
    (Table::Visible, "everstep.state.v1.Visible"),
    (Table::Outbox, "everstep.state.v1.Outbox"),
    (Table::ShardTime, BYTES),
    (Table::Inbox, BYTES),
    (Table::Posting, BYTES),
    (Table::Schedule, "everstep.schedule.v1.Schedule"),
    (Table::Batch, "everstep.batch.v1.Job"),
    (Table::Standalone, "everstep.standalone.v1.Execution"),
    (Table::ApiKey, "everstep.key.v1.Key"),
    (Table::Cleanup, "everstep.state.v1.Cleanup"),
    (Table::ResetDraft, "everstep.state.v1.ResetDraft"),
    (Table::Quarantine, "everstep.quarantine.v1.Quarantine"),
    (Table::Deployment, "everstep.deployment.v1.Deployment"),
    (Table::Routing, "everstep.deployment.v1.StoredRouting"),
    (Table::QueueVersions, "everstep.deployment.v1.QueueVersions"),
    (Table::Endpoint, "everstep.nexus.v1.Endpoint"),
    (Table::NexusOperation, "everstep.nexus.v1.Operation"),
    (Table::OperationExecution, "everstep.nexus.v1.Execution"),
    (Table::Standby, "everstep.standby.v1.Standby"),
];

/// Describes the rows that differ after a stretch of entries, in the order in which the replay last wrote them.
pub fn rows_differ(
    stretch: &[Entry],
    last_writers: &BTreeMap<Vec<u8>, Option<&Entry>>,
    released: &MemoryKv,
    today: &MemoryKv,
) -> String {
    let index = |entry: Option<&Entry>| entry.map(|entry| entry.index).unwrap_or_default();
    let (first, last) = (index(stretch.first()), index(stretch.last()));
    let mut lines = vec![format!("{} rows differ after the entries {first} to {last}", last_writers.len())];
    let mut rows: Vec<_> = last_writers.iter().collect();
    rows.sort_by_key(|(_, writer)| writer.map_or(u64::MAX, |entry| entry.index));
    for (key, writer) in rows.into_iter().take(ROWS_MAX) {
        let number = key.get(2).copied().unwrap_or_default();
        let table = TABLES.iter().find(|(table, _)| *table as u8 == number);
        let name = table.map_or_else(|| number.to_string(), |(table, _)| format!("{table:?}"));
        let writer = writer.map_or_else(|| "none of these entries".to_owned(), entry);
        lines.push(format!("  table {name}, key {}, written today by {writer}", hex::encode(key)));
        let message = table.map_or(BYTES, |(_, message)| message);
        let fields = row_differences(message, released.rows.get(key), today.rows.get(key));
        lines.extend(fields.iter().take(FIELDS_MAX).map(|field| format!("    {field}")));
    }
    lines.join("\n")
}

/// Names an entry by its index, its kind and the workflow or other entity that it is about.
pub fn entry(entry: &Entry) -> String {
    let proposal = decoded("everstep.op.v1.Proposal", &entry.proposal).unwrap_or_default();
    let id = ["workflow_id", "schedule_id", "activity_id", "job_id"].iter().find_map(|id| find(&proposal["op"], id));
    let subject = id.map(|id| format!(" of {}", shown(id))).unwrap_or_default();
    format!("entry {} ({}{subject})", entry.index, kinds::of(entry).join(" "))
}

fn find<'v>(value: &'v Value, name: &str) -> Option<&'v Value> {
    let fields = value.as_object()?;
    fields.get(name).or_else(|| fields.values().find_map(|field| find(field, name)))
}

fn row_differences(message: &str, released: Option<&Vec<u8>>, today: Option<&Vec<u8>>) -> Vec<String> {
    let as_bytes = |row: Option<&Vec<u8>>| row.map_or(Value::Null, |row| hex::encode(row).into());
    let as_message = |row: Option<&Vec<u8>>| row.and_then(|row| decoded(message, row)).unwrap_or_else(|| as_bytes(row));
    let fields = differences("value", &as_message(released), &as_message(today));
    if fields.is_empty() {
        // The fields are equal but encoded differently, so compare the bytes.
        return differences("bytes", &as_bytes(released), &as_bytes(today));
    }
    fields
}

fn differences(path: &str, released: &Value, today: &Value) -> Vec<String> {
    match (released, today) {
        _ if released == today => Vec::new(),
        (Value::Object(left), Value::Object(right)) => {
            let names: BTreeSet<&String> = left.keys().chain(right.keys()).collect();
            let of_field = |name: &String| differences(&format!("{path}.{name}"), &released[name], &today[name]);
            names.into_iter().flat_map(of_field).collect()
        }
        (Value::Array(left), Value::Array(right)) => {
            let of_item = |at| differences(&format!("{path}[{at}]"), &released[at], &today[at]);
            (0..left.len().max(right.len())).flat_map(of_item).collect()
        }
        _ => vec![format!("{path}: released {}, today {}", shown(released), shown(today))],
    }
}

fn decoded(message: &str, bytes: &[u8]) -> Option<Value> {
    if message == BYTES {
        return None;
    }
    let message = DynamicMessage::decode(kinds::descriptor(message), bytes).ok()?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    message.serialize_with_options(serde_json::value::Serializer, &options).ok()
}

fn shown(value: &Value) -> String {
    let text = if value.is_null() { "nothing".to_owned() } else { value.to_string() };
    let more = if text.chars().count() > LETTERS_MAX { "…" } else { "" };
    text.chars().take(LETTERS_MAX).chain(more.chars()).collect()
}
