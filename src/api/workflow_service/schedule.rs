//! Creates, reads, changes and deletes schedules.

use everstep_base::client::MIGRATION_CLIENT;
use everstep_cluster::{Consistency, Target};
use everstep_reads::requests::list_page::Filter;
use everstep_reads::requests::{CheckTimeZone, DescribeSchedule, GetMatchingTimes, GetSchedule, ListKind};
use proto::Message;
use proto::everstep::migration::v1::PutSchedule;
use proto::everstep::schedule::v1::{Answer, Create, Delete, Op, Patch, Update, answer, op};
use proto::temporal::api::common::v1::SearchAttributes;
use proto::temporal::api::schedule::v1::Schedule;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::op::NamespaceMetadata;
use statemachine::op::answer::Kind as AnswerKind;
use statemachine::op::op::Kind;
use statemachine::time_zones::Rules;
use statemachine::{Reject, Rule};
use tokio::time::Instant;

use super::schedule_actions::await_actions;
use super::visibility::{count_matches, list_page};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, Namespace, accepted, namespace_metadata, require_registered};
use crate::migration::gate;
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
    search_attributes::prepare(&mut request.search_attributes, &metadata, &frontend.settings(&namespace))?;
    validate::schedule::own_memo(request.memo.as_ref(), &mut request.schedule, &frontend.settings(&namespace).limits)?;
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
    search_attributes::prepare(&mut described.search_attributes, &metadata, &frontend.settings(namespace))?;
    validate::schedule::own_memo(
        described.memo.as_ref(),
        &mut described.schedule,
        &frontend.settings(namespace).limits,
    )?;
    check_zone(frontend, namespace, &put.schedule_id, described.schedule.as_ref(), deadline).await
}

fn check_definition(
    frontend: &Frontend,
    schedule: &mut Option<Schedule>,
    metadata: &NamespaceMetadata,
) -> Result<(), ApiError> {
    let config = frontend.live.of(&metadata.name);
    validate::schedule::definition(schedule, &config.limits, frontend.router.directory.format())?;
    let workflow = schedule.as_mut().and_then(validate::schedule::started_workflow);
    Ok(workflow
        .map_or(Ok(()), |workflow| search_attributes::prepare(&mut workflow.search_attributes, metadata, &config))?)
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
    frontend.read(&namespace.id, schedule_id, CheckTimeZone { spec: Some(spec) }, deadline).await.map(drop)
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
    let schedule_id = &call.message.schedule_id;
    await_actions(frontend, &namespace, schedule_id, deadline).await?;
    let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: schedule_id };
    let read = DescribeSchedule { namespace_id: namespace.id.clone(), schedule_id: schedule_id.clone() };
    Ok(frontend.router.fetch(target, read, Consistency::Monotonic, deadline).await?)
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
        search_attributes::prepare(&mut request.search_attributes, &metadata, &frontend.settings(&namespace))?;
        // An empty map removes all search attributes, while an absent map keeps them. `prepare` turns an empty map into
        // `None`, so restore it.
        request.search_attributes.get_or_insert_with(SearchAttributes::default);
    }
    validate::schedule::own_memo(request.memo.as_ref(), &mut request.schedule, &frontend.settings(&namespace).limits)?;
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
    request.patch.iter().try_for_each(|patch| gate::pass_patch(&namespace, patch))?;
    let starts_workflows = request
        .patch
        .as_ref()
        .is_some_and(|patch| patch.trigger_immediately.is_some() || !patch.backfill_request.is_empty());
    let (schedule_id, deadline) = (request.schedule_id.clone(), call.until(CALL_TIMEOUT));
    if call.client_name == MIGRATION_CLIENT {
        // The command of 0.3.0 would take the missed times a second time, or exceed the schedule's limit.
        let read = GetSchedule { namespace_id: namespace.id.clone(), schedule_id: schedule_id.clone() };
        if frontend.read(&namespace.id, &schedule_id, read, deadline).await?.is_suspended {
            return Err(
                Reject::failed_precondition("a newer `everstep` has paused the schedule: use that command").into()
            );
        }
    }
    if starts_workflows {
        await_actions(frontend, &namespace, &schedule_id, deadline).await?;
    }
    let op = op::Kind::Patch(Patch { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) });
    if namespace.migration.is_some() {
        // Only the migration gets here, and its pause passes the seal.
        let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: &schedule_id };
        let op = statemachine::op::Op { kind: Some(Kind::Schedule(Op { kind: Some(op) })) };
        accepted(frontend.router.propose(target, op, deadline).await?)?;
    } else {
        propose(frontend, &namespace, &schedule_id, op, deadline).await?;
    }
    Ok(service::PatchScheduleResponse {})
}

pub async fn matching_times(
    frontend: &Frontend,
    call: Call<service::ListScheduleMatchingTimesRequest>,
) -> Result<service::ListScheduleMatchingTimesResponse, ApiError> {
    let namespace = namespace(frontend, &call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let read = GetMatchingTimes { namespace_id: namespace.id.clone(), request: Some(call.message.clone()) };
    frontend.read(&namespace.id, &call.message.schedule_id, read, deadline).await
}

pub async fn delete(
    frontend: &Frontend,
    call: Call<service::DeleteScheduleRequest>,
) -> Result<service::DeleteScheduleResponse, ApiError> {
    let namespace = namespace(frontend, &call, &call.message.namespace).await?;
    let (deadline, schedule_id) = (call.until(CALL_TIMEOUT), call.message.schedule_id);
    // Name the schedule by its UUID: a repeated op must not delete a later schedule with the same id.
    let read = GetSchedule { namespace_id: namespace.id.clone(), schedule_id: schedule_id.clone() };
    let id = frontend.read(&namespace.id, &schedule_id, read, deadline).await?.uuid;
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
    let (filter, position) = (Filter::Query(query), (maximum_page_size, &next_page_token));
    let (page, next_page_token) =
        list_page(frontend, &namespace, (ListKind::Schedules, filter), position, deadline).await?;
    let schedules = page.into_iter().filter_map(|entry| entry.schedule).collect();
    Ok(service::ListSchedulesResponse { schedules, next_page_token })
}

pub async fn count(
    frontend: &Frontend,
    call: Call<service::CountSchedulesRequest>,
) -> Result<service::CountSchedulesResponse, ApiError> {
    let namespace = namespace(frontend, &call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let query = call.message.query;
    let count = count_matches(frontend, &namespace, (ListKind::Schedules, query), deadline).await?.count;
    Ok(service::CountSchedulesResponse { count, groups: Vec::new() })
}
