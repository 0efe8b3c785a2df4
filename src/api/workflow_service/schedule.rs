//! Creates, reads, changes and deletes schedules.

use std::time::{SystemTime, UNIX_EPOCH};

use everstep_reads::schedules;
use everstep_reads::visibility::PageRequest;
use proto::everstep::migration::v1::PutSchedule;
use proto::everstep::schedule::v1::{answer, op, Answer, Create, Delete, Op, Patch, Update};
use proto::temporal::api::common::v1::SearchAttributes;
use proto::temporal::api::schedule::v1::Schedule;
use proto::temporal::api::workflowservice::v1 as service;
use proto::Message;
use statemachine::op::answer::Kind as AnswerKind;
use statemachine::op::op::Kind;
use statemachine::op::NamespaceMetadata;
use statemachine::time_zones::Rules;
use statemachine::{schedule, tables, Rule};
use tokio::time::Instant;

use super::schedule_actions::up_to_date_rows;
use super::visibility::{open_token, seal_token, search_shards};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{namespace_metadata, require_registered, Frontend, Namespace, CALL_TIMEOUT};
use crate::{search_attributes, validate};

/// Looks up the request's namespace. Fails if the cluster's data format is too old for schedules.
async fn namespace<T: Message + prost::Name>(
    frontend: &Frontend,
    call: &Call<T>,
    name: &str,
) -> Result<Namespace, ApiError> {
    let namespace = frontend.namespace(call, name).await?;
    frontend.require("schedules", Rule::Schedules)?;
    Ok(namespace)
}

pub async fn create(
    frontend: &Frontend,
    mut call: Call<service::CreateScheduleRequest>,
) -> Result<service::CreateScheduleResponse, ApiError> {
    let namespace = namespace(frontend, &call, &call.message.namespace).await?;
    require_registered(&namespace)?;
    let request = &mut call.message;
    validate::required("ScheduleId", &request.schedule_id)?;
    validate::required("RequestId", &request.request_id)?;
    let metadata = namespace_metadata(&namespace);
    check_definition(frontend, &mut request.schedule, &metadata)?;
    search_attributes::prepare(&mut request.search_attributes, &metadata)?;
    validate::schedule::own_memo(request.memo.as_ref(), &mut request.schedule, &frontend.config.limits)?;
    if request.initial_patch.is_some() {
        validate::schedule::patch(request.initial_patch.as_ref())?;
    }
    let (schedule_id, deadline) = (request.schedule_id.clone(), call.until(CALL_TIMEOUT));
    check_zone(frontend, &namespace, &schedule_id, call.message.schedule.as_ref(), deadline).await?;
    let op = op::Kind::Create(Create { namespace: Some(metadata), request: Some(call.message) });
    match propose(frontend, &namespace, &schedule_id, op, deadline).await? {
        AnswerKind::Schedule(Answer { kind: Some(answer::Kind::Created(created)) }) => {
            let conflict_token = created.conflict_token.to_be_bytes().to_vec().into();
            Ok(service::CreateScheduleResponse { conflict_token })
        }
        _ => Err(ApiError::Internal("unexpected answer to CreateSchedule")),
    }
}

/// Validates an imported schedule as if a client had created it.
pub async fn check_imported(
    frontend: &Frontend,
    namespace: &Namespace,
    put: &mut PutSchedule,
    deadline: Instant,
) -> Result<(), ApiError> {
    let (described, metadata) = (put.described.get_or_insert_default(), namespace_metadata(namespace));
    check_definition(frontend, &mut described.schedule, &metadata)?;
    search_attributes::prepare(&mut described.search_attributes, &metadata)?;
    validate::schedule::own_memo(described.memo.as_ref(), &mut described.schedule, &frontend.config.limits)?;
    check_zone(frontend, namespace, &put.schedule_id, described.schedule.as_ref(), deadline).await
}

fn check_definition(
    frontend: &Frontend,
    schedule: &mut Option<Schedule>,
    metadata: &NamespaceMetadata,
) -> Result<(), ApiError> {
    validate::schedule::definition(schedule, &frontend.config.limits, frontend.router.directory.format())?;
    let workflow = schedule.as_mut().and_then(validate::schedule::started_workflow);
    Ok(workflow.map_or(Ok(()), |workflow| search_attributes::prepare(&mut workflow.search_attributes, metadata))?)
}

/// Refuses a schedule whose time zone its shard does not know. A shard never forgets a zone, so the result still holds
/// when the op is applied.
async fn check_zone(
    frontend: &Frontend,
    namespace: &Namespace,
    schedule_id: &str,
    definition: Option<&Schedule>,
    deadline: Instant,
) -> Result<(), ApiError> {
    let spec = definition.and_then(|definition| definition.spec.as_ref());
    let Some(spec) = spec.filter(|spec| !Rules::always_have(&spec.timezone_name)).cloned() else { return Ok(()) };
    let rows = frontend.read(&namespace.id, schedule_id, deadline).await?;
    let check = move |_: &dyn Fn() -> bool| schedule::spec::check_zone(&spec, Rules::of_shard(&rows)?);
    Ok(frontend.searches.run(deadline, check).await??)
}

async fn propose(
    frontend: &Frontend,
    namespace: &Namespace,
    schedule_id: &str,
    op: op::Kind,
    deadline: Instant,
) -> Result<AnswerKind, ApiError> {
    let op = Kind::Schedule(Op { kind: Some(op) });
    Ok(frontend.propose(&namespace.id, schedule_id, op, deadline).await?.answer)
}

pub async fn describe(
    frontend: &Frontend,
    call: Call<service::DescribeScheduleRequest>,
) -> Result<service::DescribeScheduleResponse, ApiError> {
    let namespace = namespace(frontend, &call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let rows = up_to_date_rows(frontend, &namespace, &call.message.schedule_id, deadline).await?;
    let search =
        move |_: &dyn Fn() -> bool| schedules::describe(&rows, &namespace.id, &call.message.schedule_id, now());
    Ok(frontend.searches.run(deadline, search).await??)
}

/// Returns the current time in nanoseconds.
fn now() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_nanos()).unwrap_or(i64::MAX)
}

pub async fn update(
    frontend: &Frontend,
    mut call: Call<service::UpdateScheduleRequest>,
) -> Result<service::UpdateScheduleResponse, ApiError> {
    let namespace = namespace(frontend, &call, &call.message.namespace).await?;
    let request = &mut call.message;
    validate::request_id(&mut request.request_id)?;
    let metadata = namespace_metadata(&namespace);
    check_definition(frontend, &mut request.schedule, &metadata)?;
    if request.search_attributes.is_some() {
        search_attributes::prepare(&mut request.search_attributes, &metadata)?;
        // An empty map removes all search attributes, while an absent map keeps them. `prepare` turns an empty map into
        // `None`, so restore it.
        request.search_attributes.get_or_insert_with(SearchAttributes::default);
    }
    validate::schedule::own_memo(request.memo.as_ref(), &mut request.schedule, &frontend.config.limits)?;
    let (schedule_id, deadline) = (request.schedule_id.clone(), call.until(CALL_TIMEOUT));
    check_zone(frontend, &namespace, &schedule_id, call.message.schedule.as_ref(), deadline).await?;
    let op = op::Kind::Update(Update { namespace: Some(metadata), request: Some(call.message) });
    propose(frontend, &namespace, &schedule_id, op, deadline).await?;
    Ok(service::UpdateScheduleResponse {})
}

pub async fn patch(
    frontend: &Frontend,
    mut call: Call<service::PatchScheduleRequest>,
) -> Result<service::PatchScheduleResponse, ApiError> {
    let namespace = namespace(frontend, &call, &call.message.namespace).await?;
    let request = &mut call.message;
    validate::request_id(&mut request.request_id)?;
    validate::schedule::patch(request.patch.as_ref())?;
    let starts_workflows = request
        .patch
        .as_ref()
        .is_some_and(|patch| patch.trigger_immediately.is_some() || !patch.backfill_request.is_empty());
    let (schedule_id, deadline) = (request.schedule_id.clone(), call.until(CALL_TIMEOUT));
    if starts_workflows {
        drop(up_to_date_rows(frontend, &namespace, &schedule_id, deadline).await?);
    }
    let op = op::Kind::Patch(Patch { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) });
    propose(frontend, &namespace, &schedule_id, op, deadline).await?;
    Ok(service::PatchScheduleResponse {})
}

pub async fn matching_times(
    frontend: &Frontend,
    call: Call<service::ListScheduleMatchingTimesRequest>,
) -> Result<service::ListScheduleMatchingTimesResponse, ApiError> {
    let namespace = namespace(frontend, &call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let rows = frontend.read(&namespace.id, &call.message.schedule_id, deadline).await?;
    let search =
        move |goes_on: &dyn Fn() -> bool| schedules::matching_times(&rows, &namespace.id, &call.message, goes_on);
    Ok(frontend.searches.run(deadline, search).await??)
}

pub async fn delete(
    frontend: &Frontend,
    call: Call<service::DeleteScheduleRequest>,
) -> Result<service::DeleteScheduleResponse, ApiError> {
    let namespace = namespace(frontend, &call, &call.message.namespace).await?;
    let (deadline, schedule_id) = (call.until(CALL_TIMEOUT), call.message.schedule_id);
    // Name the schedule by its UUID: a repeated op must not delete a later schedule with the same id.
    let rows = frontend.read(&namespace.id, &schedule_id, deadline).await?;
    let found = schedule::Schedule::load(&rows, &namespace.id, &schedule_id)?;
    let id = tables::id_text(&found.key.run);
    let metadata = Some(namespace_metadata(&namespace));
    let op = op::Kind::Delete(Delete { namespace: metadata, schedule_id: schedule_id.clone(), id });
    propose(frontend, &namespace, &schedule_id, op, deadline).await?;
    Ok(service::DeleteScheduleResponse {})
}

pub async fn list(
    frontend: &Frontend,
    call: Call<service::ListSchedulesRequest>,
) -> Result<service::ListSchedulesResponse, ApiError> {
    let namespace = namespace(frontend, &call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::ListSchedulesRequest { query, maximum_page_size, next_page_token, .. } = call.message;
    let after = open_token(frontend, &namespace, &next_page_token)?;
    let max = frontend.config.frontend.list_page_max;
    let size = if maximum_page_size <= 0 { max } else { maximum_page_size.min(max) };
    let (page, schedules) = search_shards(frontend, &namespace, deadline, move |rows, namespace, in_time| {
        schedules::Search::new(rows, namespace, &query, now())?.list(&PageRequest { size, after: &after, in_time })
    })
    .await?;
    let next_page_token = seal_token(frontend, &namespace, &page)?;
    Ok(service::ListSchedulesResponse { schedules, next_page_token })
}

pub async fn count(
    frontend: &Frontend,
    call: Call<service::CountSchedulesRequest>,
) -> Result<service::CountSchedulesResponse, ApiError> {
    let namespace = namespace(frontend, &call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let query = call.message.query;
    let count = search_shards(frontend, &namespace, deadline, move |rows, namespace, in_time| {
        schedules::Search::new(rows, namespace, &query, now())?.count(in_time)
    })
    .await?;
    // Counts can only be grouped by ExecutionStatus, which a query for schedules may not name.
    Ok(service::CountSchedulesResponse { count, groups: Vec::new() })
}
