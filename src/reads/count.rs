//! Counts the executions that match a query, from the index alone if it is exact for the query, otherwise by reading each record.

use std::collections::{BTreeMap, BTreeSet};

use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use proto::temporal::api::workflowservice::v1::CountWorkflowExecutionsResponse;
use proto::temporal::api::workflowservice::v1::count_workflow_executions_response::AggregationGroup;
use statemachine::reject::Decided;
use statemachine::tables::List;
use statemachine::{Kv, Reject, state};

use super::page::out_of_time;
use super::postings::{FIRST, Next, Postings, after};
use super::query::literal::status_name;
use super::query::{Query, Record};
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
        let records = Records::new(*rows, list.id(&namespace.id), query)?;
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

/// A record counts in the group of each of its values, and in none if it has none.
fn count_records(
    mut records: Records<'_>,
    query: &Query,
    (counts, by_value): (&mut Counts, &mut BTreeMap<String, i64>),
    in_time: &dyn Fn() -> bool,
) -> Decided<()> {
    let is_complete = records.visit_all(in_time, &mut |_, info| {
        *counts.entry(info.status).or_default() += 1;
        let values = match query.grouped_attribute().and_then(|field| Record(&info).value(field)) {
            Some(Value::Text(text)) => BTreeSet::from([text.into_owned()]),
            Some(Value::List(all)) => BTreeSet::from_iter(all),
            _ => BTreeSet::new(),
        };
        values.into_iter().for_each(|value| *by_value.entry(value).or_default() += 1);
        by_value.len() <= GROUPS_MAX
    })?;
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
