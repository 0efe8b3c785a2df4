//! Counts the executions that match a query, from the index alone if it is exact for the query, otherwise by reading each record.

use std::collections::BTreeMap;

use proto::temporal::api::common::v1::Payload;
use proto::temporal::api::enums::v1::{IndexedValueType, WorkflowExecutionStatus as Status};
use proto::temporal::api::workflowservice::v1::CountWorkflowExecutionsResponse;
use proto::temporal::api::workflowservice::v1::count_workflow_executions_response::AggregationGroup;
use statemachine::reject::Decided;
use statemachine::tables::List;
use statemachine::{Kv, Reject, state};

use super::page::out_of_time;
use super::postings::{FIRST, Next, Postings, after};
use super::query::Query;
use super::query::literal::status_name;
use super::records::{Records, STEP_ROWS};
use super::requests::StatusCounts;
use super::search_attributes::type_name;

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
    let mut counts = Counts::new();
    for rows in shards {
        let records = Records::new(*rows, list.id(&namespace.id), query)?;
        match records.by_status(query.is_grouped_by_status()) {
            Some(found) => {
                for (status, postings) in found {
                    *counts.entry(status).or_default() += count_postings(*rows, postings, in_time)?;
                }
            }
            None => count_records(records, &mut counts, in_time)?,
        }
    }
    counts.retain(|_, count| *count > 0);
    let count = counts.values().sum();
    Ok(StatusCounts { count, by_status: if query.is_grouped_by_status() { counts } else { Counts::new() } })
}

pub fn to_response(counts: StatusCounts) -> CountWorkflowExecutionsResponse {
    CountWorkflowExecutionsResponse { count: counts.count, groups: counts.by_status.into_iter().map(group).collect() }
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

fn count_records(mut records: Records<'_>, counts: &mut Counts, in_time: &dyn Fn() -> bool) -> Decided<()> {
    let is_complete = records.visit_all(in_time, &mut |_, info| {
        *counts.entry(info.status).or_default() += 1;
        true
    })?;
    is_complete.then_some(()).ok_or_else(|| out_of_time().into())
}

fn group((status, count): (i32, i64)) -> AggregationGroup {
    let name = status_name(Status::try_from(status).unwrap_or_default());
    let metadata = [("encoding", "json/plain"), ("type", type_name(IndexedValueType::Keyword))]
        .map(|(key, value)| (key.to_owned(), value.as_bytes().to_vec().into()));
    let value = Payload { metadata: metadata.into(), data: format!("\"{name}\"").into(), ..Default::default() };
    AggregationGroup { group_values: vec![value], count }
}
