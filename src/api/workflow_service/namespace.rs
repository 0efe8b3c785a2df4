//! Registers, describes, changes and lists namespaces.

use everstep_base::token::{ListPage, TokenKind, bad_page_token};
use everstep_cluster::Target;
use everstep_reads as reads;
use proto::temporal::api::enums::v1::{ArchivalState, NamespaceState, ReplicationState};
use proto::temporal::api::namespace::v1::{NamespaceConfig, namespace_info};
use proto::temporal::api::workflowservice::v1::{
    DeprecateNamespaceRequest, DeprecateNamespaceResponse, DescribeNamespaceRequest, DescribeNamespaceResponse,
    ListNamespacesRequest, ListNamespacesResponse, RegisterNamespaceRequest, RegisterNamespaceResponse,
    UpdateNamespaceRequest, UpdateNamespaceResponse,
};
use statemachine::archive::settings::of_registration;
use statemachine::op::op::Kind as OpKind;
use statemachine::op::{DeprecateNamespace, RegisterNamespace, UpdateNamespace, answer};
use statemachine::time::nanos_or_zero;
use statemachine::{Reject, Rule, state, tables};
use tokio::time::Instant;

use super::archive;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Done, Frontend, name_of, namespace_error, namespace_metadata};
use crate::validate;

const LIST_PAGE_DEFAULT: i32 = 100;
const LIST_PAGE_MAX: i32 = 1000;

pub async fn register(
    frontend: &Frontend,
    call: Call<RegisterNamespaceRequest>,
) -> Result<RegisterNamespaceResponse, ApiError> {
    let request = &call.message;
    require_name(&request.namespace)?;
    if request.namespace.contains(char::is_control) {
        return Err(
            Reject::invalid_argument("Namespace must not contain control characters, such as a line break.").into()
        );
    }
    frontend.authorize(&call, &request.namespace)?;
    let retention = request.workflow_execution_retention_period.as_ref();
    validate::namespace::retention(retention, &frontend.live.cluster().limits)?;
    if request.is_global_namespace {
        return Err(Reject::invalid_argument("Cannot register global namespace when not enabled").into());
    }
    let named = request.clusters.iter().map(|cluster| &cluster.cluster_name);
    let active = Some(&request.active_cluster_name).filter(|name| !name.is_empty());
    if let Some(other) = active.into_iter().chain(named).find(|name| **name != frontend.config.cluster_name) {
        return Err(Reject::invalid_argument(format!("Invalid cluster name: {other}")).into());
    }
    let deadline = call.until(CALL_TIMEOUT);
    let name = request.namespace.clone();
    let archive_root = archive::prepare(frontend, None, &of_registration(request), deadline).await?;
    let op = RegisterNamespace { request: Some(call.message), archive_root };
    let done = frontend.propose_to_system(OpKind::RegisterNamespace(op), deadline).await?;
    if let answer::Kind::Namespace(answer) = done.answer {
        archive::await_shards(frontend, &answer.namespace.unwrap_or_default(), deadline).await?;
    }
    frontend.await_limits_of(&name, deadline).await;
    Ok(RegisterNamespaceResponse {})
}

pub async fn describe(
    frontend: &Frontend,
    call: Call<DescribeNamespaceRequest>,
) -> Result<DescribeNamespaceResponse, ApiError> {
    let DescribeNamespaceRequest { namespace: name, id, weak_consistency } = &call.message;
    if !name.is_empty() && !id.is_empty() {
        let text = "GetNamespace operation failed.  Both ID and Name specified in request.";
        return Err(Reject::invalid_argument(text).into());
    }
    if id.is_empty() {
        require_name(name)?;
        frontend.authorize(&call, name)?;
    }
    if !weak_consistency {
        frontend.router.read(Target::System, call.until(CALL_TIMEOUT)).await?;
    }
    let found = match id.is_empty() {
        true => frontend.namespaces.by_name(name).await.map_err(|error| namespace_error(error, name))?,
        false => frontend.namespace_by_id(&call, id).await?,
    };
    Ok(describe_fully(frontend, &found))
}

fn state_of(namespace: &state::Namespace) -> NamespaceState {
    namespace.info.as_ref().map(|info| info.state()).unwrap_or_default()
}

/// Describes a namespace with its capabilities, from which workers choose the features they use.
fn describe_fully(frontend: &Frontend, namespace: &state::Namespace) -> DescribeNamespaceResponse {
    let config = frontend.settings(namespace);
    let has_nexus = frontend.has(Rule::Nexus);
    let has_activities = frontend.has(Rule::StandaloneActivities);
    let mut response = reads::namespaces::describe(namespace, &config.cluster_name);
    let info = response.namespace_info.get_or_insert_default();
    info.supports_schedules = true;
    info.capabilities = Some(namespace_info::Capabilities {
        eager_workflow_start: config.features.eager_workflow_start,
        sync_update: true,
        async_update: true,
        reported_problems_search_attribute: true,
        worker_heartbeats: config.features.worker_heartbeats,
        worker_commands: super::worker::has_commands(frontend),
        workflow_task_completion_pagination: frontend.has(Rule::LargeCompletions),
        poller_autoscaling: true,
        workflow_pause: true,
        workflow_update_callbacks: has_nexus,
        standalone_nexus_operation: has_nexus,
        standalone_activities: has_activities,
        standalone_activity_start_delay: has_activities,
        standalone_activity_batch_operations: has_activities,
        standalone_activity_operator_commands: has_activities,
        worker_poll_complete_on_shutdown: config.features.end_polls_on_shutdown,
        ..Default::default()
    });
    let size = |bytes: usize| i64::try_from(bytes).unwrap_or(i64::MAX);
    info.limits = Some(namespace_info::Limits {
        blob_size_limit_error: size(config.reachable(config.limits.blob_bytes)),
        memo_size_limit_error: size(config.reachable(config.limits.memo_bytes)),
        workflow_task_completion_size_limit_error: size(config.completion_bytes()),
    });
    response
}

pub async fn update(
    frontend: &Frontend,
    call: Call<UpdateNamespaceRequest>,
) -> Result<UpdateNamespaceResponse, ApiError> {
    let name = call.message.namespace.clone();
    require_name(&name)?;
    frontend.authorize(&call, &name)?;
    let found = frontend.namespaces.by_name(&name).await.map_err(|error| namespace_error(error, &name))?;
    if let Some(retention) = call.message.config.as_ref().and_then(|c| c.workflow_execution_retention_ttl.as_ref()) {
        validate::namespace::retention(Some(retention), &frontend.live.cluster().limits)?;
    }
    if let Some(replication) = &call.message.replication_config {
        validate::namespace::replication(replication, state_of(&found), &frontend.config.cluster_name)?;
    }
    if call.message.promote_namespace {
        let text = "global namespace is not enabled on this cluster, cannot update global namespace or promote local \
                    namespace: ";
        return Err(Reject::invalid_argument(format!("{text}{name}")).into());
    }
    let deadline = call.until(CALL_TIMEOUT);
    let wanted = call.message.config.clone().unwrap_or_default();
    refuse_shortening_the_past(frontend, &found, &wanted, deadline).await?;
    let archive_root = archive::prepare(frontend, Some(&found), &wanted, deadline).await?;
    let op = UpdateNamespace { request: Some(call.message), archive_root, applied_retention: 0 };
    let done = frontend.propose_to_system(OpKind::UpdateNamespace(op), deadline).await?;
    let Done { answer: answer::Kind::Namespace(answer), .. } = done else {
        return Err(ApiError::Internal("unexpected answer to UpdateNamespace"));
    };
    let changed = answer.namespace.unwrap_or_default();
    if wanted.history_archival_state() != ArchivalState::Unspecified {
        archive::await_shards(frontend, &changed, deadline).await?;
    }
    let response = describe_fully(frontend, &changed);
    Ok(UpdateNamespaceResponse {
        namespace_info: response.namespace_info,
        config: response.config,
        replication_config: response.replication_config,
        failover_version: response.failover_version,
        is_global_namespace: response.is_global_namespace,
    })
}

/// Refuses a shorter retention in an older format, in which it would at once delete the runs that have closed before.
async fn refuse_shortening_the_past(
    frontend: &Frontend,
    namespace: &state::Namespace,
    wanted: &NamespaceConfig,
    deadline: Instant,
) -> Result<(), ApiError> {
    let wanted = nanos_or_zero(wanted.workflow_execution_retention_ttl.as_ref());
    if wanted == 0 || frontend.has(Rule::RetentionSparesClosedRuns) {
        return Ok(());
    }
    let stored = tables::namespace(&frontend.router.read(Target::System, deadline).await?, &namespace.id)?;
    match stored.is_some_and(|stored| wanted < namespace_metadata(&stored).retention) {
        true => frontend.require("shorter retentions, which spare closed workflows,", Rule::RetentionSparesClosedRuns),
        false => Ok(()),
    }
}

pub async fn deprecate(
    frontend: &Frontend,
    call: Call<DeprecateNamespaceRequest>,
) -> Result<DeprecateNamespaceResponse, ApiError> {
    require_name(&call.message.namespace)?;
    frontend.authorize(&call, &call.message.namespace)?;
    let deadline = call.until(CALL_TIMEOUT);
    let op = DeprecateNamespace { namespace: call.message.namespace };
    frontend.propose_to_system(OpKind::DeprecateNamespace(op), deadline).await?;
    Ok(DeprecateNamespaceResponse {})
}

pub async fn list(frontend: &Frontend, call: Call<ListNamespacesRequest>) -> Result<ListNamespacesResponse, ApiError> {
    let request = &call.message;
    let after = match request.next_page_token.is_empty() {
        true => ListPage::default(),
        false => {
            frontend.tokens()?.open(TokenKind::NamespacePage, "", &request.next_page_token).map_err(bad_page_token)?
        }
    };
    let size = if request.page_size <= 0 { LIST_PAGE_DEFAULT } else { request.page_size.min(LIST_PAGE_MAX) };
    let deleted_too = request.namespace_filter.as_ref().is_some_and(|filter| filter.include_deleted);
    let rows = frontend.router.read(Target::System, call.until(CALL_TIMEOUT)).await?;
    let shows = |row: &state::Namespace| {
        (deleted_too || state_of(row) != NamespaceState::Deleted) && frontend.may_call(&call, name_of(row))
    };
    let (found, next) = reads::namespaces::list(&rows, size, &after.after, shows)?;
    let namespaces = found.iter().map(|namespace| list_entry(frontend, namespace)).collect();
    let next_page_token = match next {
        Some(name) => {
            frontend.tokens()?.seal(TokenKind::NamespacePage, "", &ListPage { after: name.into(), as_of: None })
        }
        None => Default::default(),
    };
    Ok(ListNamespacesResponse { namespaces, next_page_token })
}

/// Same as [`describe_fully`], without the replication state, which Temporal leaves out of lists.
fn list_entry(frontend: &Frontend, namespace: &state::Namespace) -> DescribeNamespaceResponse {
    let mut response = describe_fully(frontend, namespace);
    response.replication_config.get_or_insert_default().state = ReplicationState::Unspecified as i32;
    response
}

fn require_name(name: &str) -> Result<(), Reject> {
    if name.is_empty() {
        return Err(Reject::invalid_argument("Namespace not set on request."));
    }
    validate::length("Namespace", name)
}
