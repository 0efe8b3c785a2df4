//! Columns of the workflow list: the default columns, optional built-in columns, and custom search attributes.

use maud::{Markup, html};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use serde_json::Value;

use crate::decode;
use crate::pages::parts::{status_label, taken, task_queue_link, time, workflow_link};

/// URL key, heading and search attribute of each built-in column.
pub(super) const ALL: [(&str, &str, &str); 10] = [
    ("status", "Status", "ExecutionStatus"),
    ("id", "Workflow", "WorkflowId"),
    ("type", "Type", "WorkflowType"),
    ("queue", "Task queue", "TaskQueue"),
    ("start", "Started", "StartTime"),
    ("duration", "Duration", "ExecutionDuration"),
    ("close", "Closed", "CloseTime"),
    ("run", "Run", "RunId"),
    ("events", "Events", "HistoryLength"),
    ("parent", "Parent", "ParentWorkflowId"),
];
const USUAL: [&str; 6] = ["status", "id", "type", "queue", "start", "duration"];

/// Parses the comma-separated `columns` parameter. Returns the default columns if it is empty.
pub(super) fn chosen(columns: &str) -> Vec<&str> {
    let named: Vec<_> = columns.split(',').filter(|key| !key.is_empty()).collect();
    if named.is_empty() { USUAL.to_vec() } else { named }
}

/// Returns a column's heading. Any key that is not a built-in column is a search attribute, and is its own heading.
pub(super) fn name(key: &str) -> &str {
    ALL.iter().find(|(found, ..)| *found == key).map_or(key, |(_, name, _)| name)
}

/// Returns the search attribute that a column shows.
pub(super) fn attribute(key: &str) -> &str {
    ALL.iter().find(|(found, ..)| *found == key).map_or(key, |(.., attribute)| attribute)
}

/// Renders one cell of the workflow list. In the id column, `remark` is shown below the workflow id.
pub(super) fn cell(namespace: &str, key: &str, info: &WorkflowExecutionInfo, remark: &Markup) -> Markup {
    let execution = info.execution.clone().unwrap_or_default();
    match key {
        "status" => html! { td { (status_label(info.status)) } },
        "id" => html! {
            td.id { a href=(workflow_link(namespace, &execution.workflow_id, &execution.run_id)) { (execution.workflow_id) } (remark) }
        },
        "type" => html! { td { (type_of(info)) } },
        "queue" => html! { td { a href=(task_queue_link(namespace, &info.task_queue)) { (info.task_queue) } } },
        "start" => html! { td.time { (time(info.start_time.as_ref())) } },
        "duration" => html! { td.time { (taken(info.start_time.as_ref(), info.close_time.as_ref())) } },
        "close" => html! { td.time { (time(info.close_time.as_ref())) } },
        "run" => html! { td.id { (execution.run_id) } },
        "events" => html! { td.count { @if info.close_time.is_some() { (info.history_length) } } },
        "parent" => html! {
            td.id {
                @if let Some(parent) = &info.parent_execution {
                    a href=(workflow_link(namespace, &parent.workflow_id, &parent.run_id)) { (parent.workflow_id) }
                }
            }
        },
        attribute => html! { td.id { (value_text(&attribute_of(info, attribute))) } },
    }
}

fn type_of(info: &WorkflowExecutionInfo) -> &str {
    info.r#type.as_ref().map_or("", |kind| &kind.name)
}

fn attribute_of(info: &WorkflowExecutionInfo, name: &str) -> Value {
    let fields = info.search_attributes.as_ref().map(|attributes| &attributes.indexed_fields);
    fields.and_then(|fields| fields.get(name)).map_or(Value::Null, decode::value)
}

fn value_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => decode::one_line(other),
    }
}
