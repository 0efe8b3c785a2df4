//! Creates, promotes and deletes worker deployments and their versions.
#![expect(deprecated, reason = "clients still name versions by strings, and read the previous version")]

use bytes::Bytes;
use everstep_cluster::Consistency;
use everstep_cluster::{Target, now};
use everstep_effects::deployments::has_pinned_workflows;
use proto::everstep::deployment::v1::op::Kind;
use proto::everstep::deployment::v1::{
    Answer, Create, CreateVersion, Delete, DeleteVersion, Promotion, SetCurrent, SetManager, SetRamping, UpdateMetadata,
};
use proto::temporal::api::workflowservice::v1::set_worker_deployment_manager_request::NewManagerIdentity;
use proto::temporal::api::workflowservice::v1::*;
use statemachine::deployment::version::{self, UNVERSIONED};
use statemachine::op::answer;
use statemachine::reject::code;
use statemachine::{Reject, tables};

use super::{Changer, named_version, queues_of, routing_of};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, Namespace};
use crate::validate;
use crate::workflow_service::task_queue;

fn changer<'r, T>(
    frontend: &'r Frontend,
    call: &Call<T>,
    namespace: &'r Namespace,
    name: &'r str,
    identity: &'r str,
) -> Result<Changer<'r>, Reject> {
    if name.is_empty() {
        return Err(Reject::invalid_argument("deployment name cannot be empty"));
    }
    version::check_name(name)?;
    validate::length("Identity", identity)?;
    Ok(Changer { frontend, namespace_id: &namespace.id, name, identity, deadline: call.until(CALL_TIMEOUT) })
}

/// Commits a change that is answered with a new conflict token.
async fn commit_for_token(changer: Changer<'_>, kind: Kind) -> Result<(Bytes, Answer), ApiError> {
    match changer.commit(kind).await? {
        answer::Kind::Deployment(answer) => Ok((conflict_token(answer.conflict_token), answer)),
        _ => Err(ApiError::Internal("unexpected answer to a change of a worker deployment")),
    }
}

pub(super) fn conflict_token(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

pub async fn create(
    frontend: &Frontend,
    call: Call<CreateWorkerDeploymentRequest>,
) -> Result<CreateWorkerDeploymentResponse, ApiError> {
    let request = &call.message;
    let namespace = frontend.namespace(&call, &request.namespace).await?;
    let changer = changer(frontend, &call, &namespace, &request.deployment_name, &request.identity)?;
    validate::length("RequestId", &request.request_id)?;
    let (conflict_token, _) =
        commit_for_token(changer, Kind::Create(Create { request_id: request.request_id.clone() })).await?;
    Ok(CreateWorkerDeploymentResponse { conflict_token })
}

pub async fn create_version(
    frontend: &Frontend,
    call: Call<CreateWorkerDeploymentVersionRequest>,
) -> Result<CreateWorkerDeploymentVersionResponse, ApiError> {
    let request = &call.message;
    let namespace = frontend.namespace(&call, &request.namespace).await?;
    let version = request.deployment_version.clone().unwrap_or_default();
    let changer = changer(frontend, &call, &namespace, &version.deployment_name, &request.identity)?;
    if version.build_id.is_empty() {
        return Err(Reject::invalid_argument("build ID cannot be empty").into());
    }
    version::check(&version)?;
    validate::length("RequestId", &request.request_id)?;
    if request.compute_config.as_ref().is_some_and(|config| !config.scaling_groups.is_empty()) {
        return Err(Reject::new(code::UNIMPLEMENTED, "server-scaled workers are not supported").into());
    }
    let create = CreateVersion { build_id: version.build_id.clone(), request_id: request.request_id.clone() };
    changer.commit(Kind::CreateVersion(create)).await?;
    Ok(CreateWorkerDeploymentVersionResponse {})
}

pub async fn set_current(
    frontend: &Frontend,
    call: Call<SetWorkerDeploymentCurrentVersionRequest>,
) -> Result<SetWorkerDeploymentCurrentVersionResponse, ApiError> {
    let request = &call.message;
    let namespace = frontend.namespace(&call, &request.namespace).await?;
    let changer = changer(frontend, &call, &namespace, &request.deployment_name, &request.identity)?;
    let build_id = build_id(changer.name, &request.build_id, &request.version)?;
    let promotion = Promotion {
        lacks_active_queues: !request.ignore_missing_task_queues && lacks_active_queues(changer, &build_id).await?,
        build_id,
        conflict_token: request.conflict_token.clone(),
        allow_no_pollers: request.allow_no_pollers,
        ignore_missing_queues: request.ignore_missing_task_queues,
    };
    let (conflict_token, answer) =
        commit_for_token(changer, Kind::SetCurrent(SetCurrent { promotion: Some(promotion) })).await?;
    let previous = answer.previous.unwrap_or_default().current_deployment_version;
    Ok(SetWorkerDeploymentCurrentVersionResponse {
        conflict_token,
        previous_version: previous.as_ref().map_or(UNVERSIONED.into(), version::dotted),
        previous_deployment_version: previous,
    })
}

pub async fn set_ramping(
    frontend: &Frontend,
    call: Call<SetWorkerDeploymentRampingVersionRequest>,
) -> Result<SetWorkerDeploymentRampingVersionResponse, ApiError> {
    let request = &call.message;
    let namespace = frontend.namespace(&call, &request.namespace).await?;
    let changer = changer(frontend, &call, &namespace, &request.deployment_name, &request.identity)?;
    let build_id = build_id(changer.name, &request.build_id, &request.version)?;
    let promotion = Promotion {
        lacks_active_queues: !request.ignore_missing_task_queues && lacks_active_queues(changer, &build_id).await?,
        build_id,
        conflict_token: request.conflict_token.clone(),
        allow_no_pollers: request.allow_no_pollers,
        ignore_missing_queues: request.ignore_missing_task_queues,
    };
    let set = SetRamping { promotion: Some(promotion), percentage: request.percentage };
    let (conflict_token, answer) = commit_for_token(changer, Kind::SetRamping(set)).await?;
    let previous = answer.previous.unwrap_or_default();
    Ok(SetWorkerDeploymentRampingVersionResponse {
        conflict_token,
        previous_version: previous.ramping_version,
        previous_deployment_version: previous.ramping_deployment_version,
        previous_percentage: previous.ramping_version_percentage,
    })
}

/// Returns the build id that a request names, or an empty one for unversioned workers.
fn build_id(deployment_name: &str, build_id: &str, dotted: &str) -> Result<String, Reject> {
    let version = match (build_id, dotted) {
        ("", "" | UNVERSIONED) => return Ok(String::new()),
        ("", dotted) => version::parse_dotted(dotted)?,
        (build_id, _) => version::new(deployment_name, build_id),
    };
    if version.deployment_name != deployment_name {
        return Err(Reject::invalid_argument(format!(
            "version {dotted:?} does not belong to deployment {deployment_name:?}"
        )));
    }
    version::check(&version).map(|()| version.build_id)
}

/// Returns whether the current version has a backlog or gets new tasks on a queue that the other version does not poll.
async fn lacks_active_queues(changer: Changer<'_>, build_id: &str) -> Result<bool, ApiError> {
    let Changer { frontend, namespace_id, name, deadline, .. } = changer;
    let rows = frontend.router.read(Target::System, deadline).await?;
    let config = tables::routing(&rows, namespace_id, name)?.and_then(|stored| stored.routing?.config);
    let Some(current) = config.and_then(|config| config.current_deployment_version).filter(|_| !build_id.is_empty())
    else {
        return Ok(false);
    };
    let mut missing = Vec::new();
    for queue in queues_of(&rows, namespace_id, &current)? {
        let routing = routing_of(frontend, &queue)?;
        // A queue that another deployment has taken over is not missed.
        let is_ours =
            routing.current().is_some_and(|config| config.current_deployment_version.as_ref() == Some(&current));
        if is_ours && !routing.has(&version::new(name, build_id)) {
            missing.push(queue.for_version(Some(&current)));
        }
    }
    drop(rows);
    let total = task_queue::describe_together(frontend, &missing, true).await?.levels.total();
    Ok(total.tasks > 0 || total.add_rate > 0.0)
}

pub async fn set_manager(
    frontend: &Frontend,
    call: Call<SetWorkerDeploymentManagerRequest>,
) -> Result<SetWorkerDeploymentManagerResponse, ApiError> {
    let request = &call.message;
    let namespace = frontend.namespace(&call, &request.namespace).await?;
    let changer = changer(frontend, &call, &namespace, &request.deployment_name, &request.identity)?;
    if request.identity.is_empty() {
        return Err(Reject::invalid_argument("Identity is required").into());
    }
    let manager = match &request.new_manager_identity {
        Some(NewManagerIdentity::Self_(true)) => request.identity.clone(),
        Some(NewManagerIdentity::ManagerIdentity(manager)) => manager.clone(),
        Some(NewManagerIdentity::Self_(false)) | None => String::new(),
    };
    validate::length("ManagerIdentity", &manager)?;
    let set = SetManager { manager, conflict_token: request.conflict_token.clone() };
    let (conflict_token, answer) = commit_for_token(changer, Kind::SetManager(set)).await?;
    Ok(SetWorkerDeploymentManagerResponse { conflict_token, previous_manager_identity: answer.previous_manager })
}

pub async fn update_metadata(
    frontend: &Frontend,
    call: Call<UpdateWorkerDeploymentVersionMetadataRequest>,
) -> Result<UpdateWorkerDeploymentVersionMetadataResponse, ApiError> {
    let request = &call.message;
    let namespace = frontend.namespace(&call, &request.namespace).await?;
    let version = named_version(request.deployment_version.as_ref(), &request.version)?;
    let changer = changer(frontend, &call, &namespace, &version.deployment_name, &request.identity)?;
    let (upsert, remove) = (request.upsert_entries.clone(), request.remove_entries.clone());
    if upsert.is_empty() && remove.is_empty() {
        return Err(
            Reject::invalid_argument("At least one of remove_entries or upsert_entries must be provided").into()
        );
    }
    changer
        .propose(Kind::UpdateMetadata(UpdateMetadata { build_id: version.build_id.clone(), upsert, remove }))
        .await?;
    let rows = frontend.router.read(Target::System, changer.deadline).await?;
    Ok(UpdateWorkerDeploymentVersionMetadataResponse {
        metadata: tables::version_metadata(&rows, &namespace.id, &version)?,
    })
}

pub async fn delete_version(
    frontend: &Frontend,
    call: Call<DeleteWorkerDeploymentVersionRequest>,
) -> Result<DeleteWorkerDeploymentVersionResponse, ApiError> {
    let request = &call.message;
    let namespace = frontend.namespace(&call, &request.namespace).await?;
    let version = named_version(request.deployment_version.as_ref(), &request.version)?;
    // An op without an identity comes from the server itself, and passes the manager.
    let identity = if request.identity.is_empty() { "unknown" } else { &request.identity };
    let changer = changer(frontend, &call, &namespace, &version.deployment_name, identity)?;
    if let Some(schedule) =
        super::eviction::pinned_by_schedules(changer).await?.get(&version.build_id).filter(|_| !request.skip_drainage)
    {
        let text = format!(
            "version '{}' cannot be deleted since the schedule '{schedule}' is pinned to it",
            version::text(&version)
        );
        return Err(Reject::failed_precondition(text).into());
    }
    changer.commit(Kind::DeleteVersion(deletion(changer, &version.build_id, request.skip_drainage).await?)).await?;
    Ok(DeleteWorkerDeploymentVersionResponse {})
}

/// Returns the op that deletes a version, with what is known about its pollers and workflows.
pub(super) async fn deletion(
    changer: Changer<'_>,
    build_id: &str,
    skip_drainage: bool,
) -> Result<DeleteVersion, ApiError> {
    let Changer { frontend, namespace_id, name, deadline, .. } = changer;
    let version = version::new(name, build_id);
    let queues = queues_of(&frontend.router.read(Target::System, deadline).await?, namespace_id, &version)?;
    let queues: Vec<_> = queues.iter().map(|queue| queue.for_version(Some(&version))).collect();
    let last_poll = frontend.matching.last_poll(&queues).await;
    let since = now().saturating_sub(everstep_base::clock::nanos(frontend.config.deployments.poller_ttl));
    let has_pinned_workflows =
        has_pinned_workflows(&frontend.router, namespace_id, &version, Consistency::Linearizable, deadline).await?;
    let has_pollers = last_poll.time > Some(since);
    if last_poll.is_partial && !has_pollers {
        return Err(ApiError::Unavailable("a node does not tell whether workers poll this version".into()));
    }
    Ok(DeleteVersion { build_id: build_id.into(), skip_drainage, has_pollers, has_pinned_workflows })
}

pub async fn delete(
    frontend: &Frontend,
    call: Call<DeleteWorkerDeploymentRequest>,
) -> Result<DeleteWorkerDeploymentResponse, ApiError> {
    let request = &call.message;
    let namespace = frontend.namespace(&call, &request.namespace).await?;
    changer(frontend, &call, &namespace, &request.deployment_name, &request.identity)?
        .commit(Kind::Delete(Delete {}))
        .await?;
    Ok(DeleteWorkerDeploymentResponse {})
}
