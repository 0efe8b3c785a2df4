//! Counts the executions that match a query. A query about types and statuses reads the stored counts. Others use the index alone if it
//! is exact for them, and otherwise read each record.

use std::collections::{BTreeMap, BTreeSet};

use proto::temporal::api::common::v1::WorkflowType;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::CountWorkflowExecutionsResponse;
use proto::temporal::api::workflowservice::v1::count_workflow_executions_response::AggregationGroup;
use statemachine::reject::Decided;
use statemachine::tables::{self, List, ListId};
use statemachine::{Fault, Kv, Reject, state};

use super::page::out_of_time;
use super::plan::is_undivided;
use super::postings::{FIRST, Next, Postings, after};
use super::query::literal::status_name;
use super::query::{DIVISION, Field, Filter, Query, Record, System};
use super::records::{Records, STEP_ROWS};
use super::requests::StatusCounts;
use super::search_attributes::Value;
use statemachine::workflow::keywords::keyword_payload;

/// Maximum number of values that a GROUP BY may find in a shard.
const GROUPS_MAX: usize = 1000;

/// Counts by status. An ungrouped count may be stored under a single status.
type Counts = BTreeMap<i32, i64>;

/// Checks a query, and counts its matches.
pub fn count(
    shards: &[&dyn Kv],
    (namespace, list): (&state::Namespace, List),
    query: &str,
    in_time: &dyn Fn() -> bool,
) -> Decided<CountWorkflowExecutionsResponse> {
    let query = Query::for_count(query, &namespace.search_attributes, list).map_err(Reject::from)?;
    count_of(shards, (namespace, list), &query, in_time).map(to_response)
}

/// Counts the executions that match a query, grouped by status if the query asks for it.
pub fn count_of(
    shards: &[&dyn Kv],
    (namespace, list): (&state::Namespace, List),
    query: &Query,
    in_time: &dyn Fn() -> bool,
) -> Decided<StatusCounts> {
    let (mut counts, mut by_value) = (Counts::new(), BTreeMap::new());
    for rows in shards {
        let list = list.id(&namespace.id);
        if has_stored_counts(*rows, &list, query)? {
            add_stored_counts(*rows, (&list, query), (&mut counts, &mut by_value), in_time)?;
            continue;
        }
        let records = Records::new(*rows, list, query)?;
        match records.by_status(query.is_grouped_by_status()).filter(|_| query.grouped_attribute().is_none()) {
            Some(found) => {
                for (status, postings) in found {
                    *counts.entry(status).or_default() += count_postings(*rows, postings, in_time)?;
                }
            }
            None => count_records(records, query, (&mut counts, &mut by_value), in_time)?,
        }
    }
    counts.retain(|_, count| *count > 0);
    let count = counts.values().sum();
    Ok(StatusCounts { count, by_value, by_status: if query.is_grouped_by_status() { counts } else { Counts::new() } })
}

pub fn to_response(counts: StatusCounts) -> CountWorkflowExecutionsResponse {
    let name = |(status, count)| (status_name(Status::try_from(status).unwrap_or_default()).to_owned(), count);
    let groups = counts.by_status.into_iter().map(name).chain(counts.by_value).map(group).collect();
    CountWorkflowExecutionsResponse { count: counts.count, groups }
}

fn has_stored_counts(rows: &dyn Kv, list: &ListId, query: &Query) -> Result<bool, Fault> {
    let is_stored = |field: &Field| matches!(field, Field::System(System::ExecutionStatus | System::WorkflowType));
    let mut needs_undivided = false;
    let is_covered = query.filter().every_condition(&mut |condition, field| match (condition, field) {
        (Filter::IsNull(_), Field::Attribute { name, .. }) if name == DIVISION => {
            needs_undivided = true;
            true
        }
        _ => is_stored(field),
    });
    Ok(is_covered
        && query.grouped_attribute().is_none_or(is_stored)
        && tables::counts_made(rows)?.all
        && (!needs_undivided || is_undivided(rows, list)?))
}

/// Checks the query once for each type and status, on a record that has nothing else.
fn add_stored_counts(
    rows: &dyn Kv,
    (list, query): (&ListId, &Query),
    (counts, by_value): (&mut Counts, &mut BTreeMap<String, i64>),
    in_time: &dyn Fn() -> bool,
) -> Decided<()> {
    let mut is_in_time = true;
    tables::visit_counts(rows, list, &mut |name, stored| {
        let mut info = WorkflowExecutionInfo { r#type: Some(WorkflowType { name: name.into() }), ..Default::default() };
        for (status, count) in stored.by_status {
            info.status = status;
            if query.matches(&Record(&info)) {
                add(&info, count, query, (counts, by_value));
            }
        }
        is_in_time = in_time();
        is_in_time && by_value.len() <= GROUPS_MAX
    })?;
    check_complete(is_in_time, by_value)
}

fn count_postings(rows: &dyn Kv, mut postings: Postings, in_time: &dyn Fn() -> bool) -> Decided<i64> {
    let (mut from, mut count) = (FIRST, 0);
    while in_time() {
        let mut effort = STEP_ROWS;
        while effort > 0 {
            match postings.next(rows, &from, &mut effort)? {
                Next::Run(place) => {
                    count += 1;
                    from = after(&place);
                }
                Next::NotBefore(place) => from = place,
                Next::End => return Ok(count),
            }
        }
    }
    Err(out_of_time().into())
}

fn count_records(
    mut records: Records<'_>,
    query: &Query,
    (counts, by_value): (&mut Counts, &mut BTreeMap<String, i64>),
    in_time: &dyn Fn() -> bool,
) -> Decided<()> {
    let is_complete = records.visit_all(in_time, &mut |_, info| {
        add(&info, 1, query, (counts, by_value));
        by_value.len() <= GROUPS_MAX
    })?;
    check_complete(is_complete, by_value)
}

/// Counts a record `times` in the group of each of its values, and in none if it has none.
fn add(
    info: &WorkflowExecutionInfo,
    times: i64,
    query: &Query,
    (counts, by_value): (&mut Counts, &mut BTreeMap<String, i64>),
) {
    *counts.entry(info.status).or_default() += times;
    let values = match query.grouped_attribute().and_then(|field| Record(info).value(field)) {
        Some(Value::Text(text)) => BTreeSet::from([text.into_owned()]),
        Some(Value::List(all)) => BTreeSet::from_iter(all),
        _ => BTreeSet::new(),
    };
    values.into_iter().for_each(|value| *by_value.entry(value).or_default() += times);
}

fn check_complete(is_complete: bool, by_value: &BTreeMap<String, i64>) -> Decided<()> {
    if by_value.len() > GROUPS_MAX {
        return Err(Reject::invalid_argument(format!(
            "'GROUP BY' finds more than {GROUPS_MAX} values: narrow the query"
        ))
        .into());
    }
    is_complete.then_some(()).ok_or_else(|| out_of_time().into())
}

fn group((value, count): (String, i64)) -> AggregationGroup {
    AggregationGroup { group_values: vec![keyword_payload(&value)], count }
}
