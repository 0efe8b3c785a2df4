//! Columns of the workflow list: the default columns, optional built-in columns, and custom search attributes.

use std::cmp::Ordering;

use maud::{Markup, html};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use serde_json::Value;

use crate::decode;
use crate::pages::parts::{status_label, status_name, taken, task_queue_link, time, workflow_link};

/// URL key and heading of each built-in column.
pub(super) const ALL: [(&str, &str); 10] = [
    ("status", "Status"),
    ("id", "Workflow"),
    ("type", "Type"),
    ("queue", "Task queue"),
    ("start", "Started"),
    ("duration", "Duration"),
    ("close", "Closed"),
    ("run", "Run"),
    ("events", "Events"),
    ("parent", "Parent"),
];
const USUAL: [&str; 6] = ["status", "id", "type", "queue", "start", "duration"];

/// Parses the comma-separated `columns` parameter. Returns the default columns if it is empty.
pub(super) fn chosen(columns: &str) -> Vec<&str> {
    let named: Vec<_> = columns.split(',').filter(|key| !key.is_empty()).collect();
    if named.is_empty() { USUAL.to_vec() } else { named }
}

/// Returns a column's heading. Any key that is not a built-in column is a search attribute, and is its own heading.
pub(super) fn name(key: &str) -> &str {
    ALL.iter().find(|(found, _)| *found == key).map_or(key, |(_, name)| name)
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
        "events" => html! { td.count { (info.history_length) } },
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

/// Sorts workflows by the column with the key `by`. A leading `-` means descending order.
pub(super) fn sort(workflows: &mut [WorkflowExecutionInfo], by: &str) {
    let (key, is_descending) = by.strip_prefix('-').map_or((by, false), |key| (key, true));
    workflows.sort_by(|a, b| {
        let order = compare(key, a, b);
        if is_descending { order.reverse() } else { order }
    });
}

fn compare(key: &str, a: &WorkflowExecutionInfo, b: &WorkflowExecutionInfo) -> Ordering {
    let id = |info: &WorkflowExecutionInfo| info.execution.clone().unwrap_or_default();
    let at = |time: Option<prost_types::Timestamp>| time.map(|at| (at.seconds, at.nanos));
    let duration = |info: &WorkflowExecutionInfo| {
        let now = prost_types::Timestamp::from(std::time::SystemTime::now());
        let (end, start) = (info.close_time.unwrap_or(now), info.start_time.unwrap_or_default());
        (end.seconds - start.seconds, end.nanos - start.nanos)
    };
    match key {
        "status" => status_name(a.status).cmp(&status_name(b.status)),
        "id" => id(a).workflow_id.cmp(&id(b).workflow_id),
        "type" => type_of(a).cmp(type_of(b)),
        "queue" => a.task_queue.cmp(&b.task_queue),
        "start" => at(a.start_time).cmp(&at(b.start_time)),
        "duration" => duration(a).cmp(&duration(b)),
        "close" => at(a.close_time).cmp(&at(b.close_time)),
        "run" => id(a).run_id.cmp(&id(b).run_id),
        "events" => a.history_length.cmp(&b.history_length),
        "parent" => {
            let parent = |info: &WorkflowExecutionInfo| info.parent_execution.clone().unwrap_or_default().workflow_id;
            parent(a).cmp(&parent(b))
        }
        attribute => compare_values(&attribute_of(a, attribute), &attribute_of(b, attribute)),
    }
}

fn compare_values(a: &Value, b: &Value) -> Ordering {
    match (a.as_f64(), b.as_f64()) {
        (Some(a), Some(b)) => a.total_cmp(&b),
        _ => value_text(a).cmp(&value_text(b)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proto::temporal::api::common::v1::SearchAttributes;

    use super::*;
    use crate::input::payload;

    #[test]
    fn numbers_are_sorted_as_numbers() {
        let workflow = |amount: i64| {
            let indexed_fields = BTreeMap::from([("Amount".to_owned(), payload(&amount.to_string()))]);
            WorkflowExecutionInfo { search_attributes: Some(SearchAttributes { indexed_fields }), ..Default::default() }
        };
        let mut workflows = [workflow(9), workflow(100), workflow(20)];
        sort(&mut workflows, "-Amount");
        assert_eq!(workflows, [workflow(100), workflow(20), workflow(9)]);
    }
}
