//! Lists and counts workflows, schedules, batch operations and activities, merged over all shards.
//!
//! Every shard stores its records in list order, under keys that compare across shards (`VisibleKey`): open runs by start time,
//! then closed ones by close time, newest first. A page token is the last key read, which gives the position in every shard. A
//! request may read every record; only its deadline limits it.

use everstep_base::clock;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use proto::temporal::api::filter::v1::StartTimeFilter;
use proto::temporal::api::workflowservice::v1::list_closed_workflow_executions_request::Filters as ClosedFilters;
use proto::temporal::api::workflowservice::v1::list_open_workflow_executions_request::Filters as OpenFilters;
use proto::temporal::api::workflowservice::v1::{
    ListClosedWorkflowExecutionsRequest, ListOpenWorkflowExecutionsRequest,
};
use statemachine::reject::Decided;
use statemachine::tables::List;
use statemachine::time::nanos_of_timestamp;
use statemachine::{Kv, Reject, state};

pub use super::count::{count, to_response};
pub use super::page::{Limit, Page, PageRequest};
use super::page::{Merge, start_of_page};
use super::query::{Comparison, Field, Filter, Query, System};
use super::search_attributes::Value;

/// Maximum and default number of entries in a page.
pub const PAGE_ENTRIES_MAX: usize = 1000;

/// Like [`list_at`], at the current time.
pub fn list(shards: &[&dyn Kv], list: (&state::Namespace, List), query: &str, page: &PageRequest<'_>) -> Decided<Page> {
    list_at(shards, list, (query, clock::now()), page)
}

/// Lists the executions of a namespace that match a query. `now` is the value of `NOW()` if this is the first page.
pub fn list_at(
    shards: &[&dyn Kv],
    (namespace, list): (&state::Namespace, List),
    (query, now): (&str, i64),
    page: &PageRequest<'_>,
) -> Decided<Page> {
    let now = match crate::sorted::time_in(page.after) {
        Some(time) => time,
        None => start_of_page(list.id(&namespace.id), page.after)?.1.unwrap_or(now),
    };
    let query = Query::for_page_at(query, &namespace.search_attributes, list, now).map_err(Reject::from)?;
    page_of(shards, (namespace, list), &query, page)
}

/// ListOpenWorkflowExecutions, the older list of open executions.
pub fn list_open(
    shards: &[&dyn Kv],
    namespace: &state::Namespace,
    request: &ListOpenWorkflowExecutionsRequest,
    page: &PageRequest<'_>,
) -> Decided<Page> {
    let mut conditions = vec![equal(System::ExecutionStatus, Value::Integer(Status::Running as i64))];
    conditions.extend(within(System::StartTime, request.start_time_filter.as_ref())?);
    match &request.filters {
        Some(OpenFilters::ExecutionFilter(filter)) => conditions.push(named(System::WorkflowId, &filter.workflow_id)),
        Some(OpenFilters::TypeFilter(filter)) => conditions.push(named(System::WorkflowType, &filter.name)),
        None => {}
    }
    page_of(shards, (namespace, List::Workflows), &Query::of(conditions), page)
}

/// ListClosedWorkflowExecutions, the older list of closed executions. As in Temporal, its start-time filter applies to close
/// times.
pub fn list_closed(
    shards: &[&dyn Kv],
    namespace: &state::Namespace,
    request: &ListClosedWorkflowExecutionsRequest,
    page: &PageRequest<'_>,
) -> Decided<Page> {
    let mut conditions = vec![Filter::Not(Box::new(Filter::IsNull(Field::System(System::CloseTime))))];
    conditions.extend(within(System::CloseTime, request.start_time_filter.as_ref())?);
    match &request.filters {
        Some(ClosedFilters::ExecutionFilter(filter)) => conditions.push(named(System::WorkflowId, &filter.workflow_id)),
        Some(ClosedFilters::TypeFilter(filter)) => conditions.push(named(System::WorkflowType, &filter.name)),
        Some(ClosedFilters::StatusFilter(filter)) => {
            if matches!(filter.status(), Status::Unspecified | Status::Running) {
                let why = "StatusFilter must be specified and must be not Running.";
                return Err(Reject::invalid_argument(why).into());
            }
            conditions.push(equal(System::ExecutionStatus, Value::Integer(filter.status.into())));
        }
        None => {}
    }
    page_of(shards, (namespace, List::Workflows), &Query::of(conditions), page)
}

fn equal(system: System, value: Value<'static>) -> Filter {
    Filter::Compare(Field::System(system), Comparison::Equal, value)
}

fn named(system: System, name: &str) -> Filter {
    equal(system, Value::Text(name.to_owned().into()))
}

/// Converts a time filter to conditions.
fn within(system: System, filter: Option<&StartTimeFilter>) -> Result<Vec<Filter>, Reject> {
    let Some(filter) = filter else { return Ok(Vec::new()) };
    let earliest = filter.earliest_time.as_ref().map(nanos_of_timestamp);
    let latest = filter.latest_time.as_ref().map(nanos_of_timestamp);
    if earliest.zip(latest).is_some_and(|(earliest, latest)| earliest > latest) {
        let why = "EarliestTime in StartTimeFilter should not be larger than LatestTime.";
        return Err(Reject::invalid_argument(why));
    }
    let bound = |comparison, time: i64| Filter::Compare(Field::System(system), comparison, Value::Time(time.into()));
    let from = earliest.map(|time| bound(Comparison::GreaterEqual, time));
    let to = latest.map(|time| bound(Comparison::LessEqual, time));
    Ok(from.into_iter().chain(to).collect())
}

/// Returns one page of the executions that match a checked query.
pub fn page_of(
    shards: &[&dyn Kv],
    (namespace, list): (&state::Namespace, List),
    query: &Query,
    page: &PageRequest<'_>,
) -> Decided<Page> {
    let merge = Merge { namespace, list, query, limit: page.limit(query), as_of: page.as_of, in_time: page.in_time };
    if query.is_sorted() {
        return merge.sorted_page(shards, page.after);
    }
    merge.page(shards, &start_of_page(list.id(&namespace.id), page.after)?.0)
}

#[cfg(test)]
#[path = "visibility_test.rs"]
mod tests;
