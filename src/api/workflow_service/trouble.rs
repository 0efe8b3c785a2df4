//! Everstep's own service for workflows in trouble: the web UI's explanations, resuming failed runs, and hooks.

use std::sync::Arc;
use std::time::Duration;

use everstep_auth::Grant;
use everstep_base::clock::now;
use everstep_cluster::Target;
use everstep_effects::{HookSender, is_held};
use everstep_reads::requests::CountNotices;
use proto::everstep::batch::v1::FailedStep;
use proto::everstep::trouble::v1 as service;
use proto::temporal::api::batch::v1::BatchOperationReset;
use proto::temporal::api::common::v1::callback::{Nexus, Variant};
use proto::temporal::api::common::v1::{Callback, ResetOptions, reset_options};
use proto::temporal::api::enums::v1::WorkflowExecutionStatus;
use proto::temporal::api::workflowservice::v1::StartBatchOperationRequest;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use statemachine::trouble::hook::Target as Receiver;
use statemachine::trouble::op::Step;
use statemachine::trouble::update_hook_request::Change;
use statemachine::trouble::{Hook, Hooks, Notice, hooks};
use statemachine::workflow::task::normal_queue;
use statemachine::{Reject, Rule, tables};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::batch;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, namespace_metadata};
use crate::serve::serve;
use crate::validate;

const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// A hook's backlog is counted up to this number in each shard.
const COUNTED_MAX: u32 = 10_000;

/// The web UI's explanations, as plain text.
#[tonic::async_trait]
pub trait Explainer: Send + Sync {
    async fn describe(
        &self,
        grant: Option<Grant>,
        request: service::DescribeTroubleRequest,
    ) -> Result<service::DescribeTroubleResponse, Status>;

    async fn list(&self, grant: Option<Grant>, namespace: String) -> Result<service::ListTroublesResponse, Status>;
}

pub struct TroubleService {
    pub frontend: Arc<Frontend>,
}

serve! {
    trouble_service_server::TroubleService {
        describe_trouble(DescribeTroubleRequest) -> DescribeTroubleResponse = describe;
        list_troubles(ListTroublesRequest) -> ListTroublesResponse = list;
        resume_workflows(ResumeWorkflowsRequest) -> ResumeWorkflowsResponse = resume;
        update_hook(UpdateHookRequest) -> UpdateHookResponse = update_hook;
        list_hooks(ListHooksRequest) -> ListHooksResponse = list_hooks;
        test_hook(TestHookRequest) -> TestHookResponse = test_hook;
    }
}

fn explainer(frontend: &Frontend) -> Result<Arc<dyn Explainer>, ApiError> {
    frontend
        .explainer
        .get()
        .and_then(std::sync::Weak::upgrade)
        .ok_or_else(|| ApiError::Unavailable("the node is starting or stopping".into()))
}

fn refusal(status: Status) -> ApiError {
    Reject::new(status.code().into(), status.message()).into()
}

async fn describe(
    frontend: &Frontend,
    call: Call<service::DescribeTroubleRequest>,
) -> Result<service::DescribeTroubleResponse, ApiError> {
    frontend.namespace(&call, &call.message.namespace).await?;
    explainer(frontend)?.describe(call.extensions.get().cloned(), call.message).await.map_err(refusal)
}

async fn list(
    frontend: &Frontend,
    call: Call<service::ListTroublesRequest>,
) -> Result<service::ListTroublesResponse, ApiError> {
    frontend.namespace(&call, &call.message.namespace).await?;
    explainer(frontend)?.list(call.extensions.get().cloned(), call.message.namespace).await.map_err(refusal)
}

async fn resume(
    frontend: &Frontend,
    call: Call<service::ResumeWorkflowsRequest>,
) -> Result<service::ResumeWorkflowsResponse, ApiError> {
    let service::ResumeWorkflowsRequest { namespace, job_id, query, reason, identity } = call.message;
    let target = Some(reset_options::Target::LastWorkflowTask(()));
    let options = Some(ResetOptions { target, current_run_only: true, ..Default::default() });
    let operation = Some(Operation::ResetOperation(BatchOperationReset { identity, options, ..Default::default() }));
    let mut request = tonic::Request::new(StartBatchOperationRequest {
        namespace,
        job_id,
        visibility_query: query,
        reason,
        operation,
        ..Default::default()
    });
    *request.extensions_mut() = call.extensions;
    request.extensions_mut().insert(FailedStep {});
    batch::start(frontend, Call::new(request)).await.map(|_| service::ResumeWorkflowsResponse {})
}

async fn stored(frontend: &Frontend, namespace_id: &str, deadline: Instant) -> Result<Hooks, ApiError> {
    let row = tables::namespace(&frontend.router.read(Target::System, deadline).await?, namespace_id)?;
    Ok(row.and_then(|row| row.hooks).unwrap_or_default())
}

fn check_target(frontend: &Frontend, hook: &Hook) -> Result<(), Reject> {
    match &hook.target {
        Some(Receiver::Url(url)) => {
            let variant = Some(Variant::Nexus(Nexus { url: url.clone(), ..Default::default() }));
            if !url.starts_with("http") {
                return Err(Reject::invalid_argument("the URL of a hook must begin with https:// or http://"));
            }
            if url.parse::<http::Uri>().is_ok_and(|uri| uri.authority().is_some_and(|host| host.as_str().contains('@')))
            {
                return Err(Reject::invalid_argument(
                    "the URL of a hook cannot have a password; its requests are signed",
                ));
            }
            validate::callbacks(
                &mut [Callback { variant, ..Default::default() }],
                &frontend.config.callbacks.allowed_addresses,
            )
            .map_err(|why| {
                Reject::invalid_argument(format!(
                    "{}; see callbacks.allowed_addresses in the nodes' files",
                    why.message()
                ))
            })
        }
        Some(Receiver::Start(start)) if start.workflow_type.is_empty() => {
            Err(Reject::invalid_argument("the hook's workflow type is empty"))
        }
        Some(Receiver::Start(start)) => {
            validate::length("WorkflowType", &start.workflow_type)?;
            validate::task_queue(&mut Some(normal_queue(&start.task_queue))).map(drop)
        }
        None => Ok(()),
    }
}

async fn update_hook(
    frontend: &Frontend,
    call: Call<service::UpdateHookRequest>,
) -> Result<service::UpdateHookResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    frontend.require("hooks", Rule::Troubles)?;
    let deadline = call.until(CALL_TIMEOUT);
    let (name, step) = match call.message.change.ok_or_else(|| Reject::invalid_argument("the request has no change"))? {
        Change::Remove(name) => (name.clone(), Step::Remove(name)),
        Change::Put(hook) => {
            hooks::check(&hook).and_then(|()| check_target(frontend, &hook))?;
            let cluster = frontend.router.directory.cluster().map(|cluster| cluster.uuid.clone()).unwrap_or_default();
            (hook.name.clone(), Step::Put(Hook { secret: rand::random::<[u8; 32]>().to_vec().into(), cluster, ..hook }))
        }
    };
    frontend.configure(&namespace.id, hooks::to_op(&namespace.id, step), deadline).await?;
    while Instant::now() < deadline {
        let all = stored(frontend, &namespace.id, deadline).await?;
        let copies = frontend.search(CountNotices { namespace_id: namespace.id.clone(), max: 0 }, deadline).await;
        if copies.is_ok_and(|copies| copies.versions.iter().all(|version| *version == all.version)) {
            let secret = all.hooks.into_iter().find(|hook| hook.name == name).unwrap_or_default().secret;
            return Ok(service::UpdateHookResponse { secret });
        }
        sleep(CHECK_INTERVAL).await;
    }
    Err(ApiError::Unavailable("the change is stored, but not all shards have it yet".into()))
}

async fn list_hooks(
    frontend: &Frontend,
    call: Call<service::ListHooksRequest>,
) -> Result<service::ListHooksResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    frontend.require("hooks", Rule::Troubles)?;
    let deadline = call.until(CALL_TIMEOUT);
    let mut hooks = stored(frontend, &namespace.id, deadline).await?.hooks;
    hooks.iter_mut().for_each(|hook| hook.secret.clear());
    let held =
        hooks.iter().filter(|hook| is_held(&frontend.router.directory, hook)).map(|hook| hook.name.clone()).collect();
    let backlogs =
        frontend.search(CountNotices { namespace_id: namespace.id.clone(), max: COUNTED_MAX }, deadline).await?.by_hook;
    Ok(service::ListHooksResponse { hooks, backlogs, held })
}

async fn test_hook(
    frontend: &Frontend,
    call: Call<service::TestHookRequest>,
) -> Result<service::TestHookResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let (all, name) = (stored(frontend, &namespace.id, call.until(CALL_TIMEOUT)).await?, call.message.name);
    let hook = all
        .hooks
        .iter()
        .find(|hook| hook.name == name)
        .ok_or_else(|| Reject::not_found(format!("there is no hook {name:?}")))?;
    if frontend.router.directory.read_only().is_some() || is_held(&frontend.router.directory, hook) {
        return Err(Reject::failed_precondition("this cluster is a standby or a rehearsal, and calls nobody").into());
    }
    let notice = Notice {
        hook: name.clone(),
        workflow_id: "test".into(),
        run_id: uuid::Uuid::new_v4().to_string(),
        workflow_type: hook.workflow_types.first().map_or("Test", String::as_str).into(),
        task_queue: "test".into(),
        status: hook.statuses.first().copied().unwrap_or(WorkflowExecutionStatus::Running.into()),
        trouble: hook.troubles.first().copied().filter(|_| hook.statuses.is_empty()).unwrap_or_default(),
        start_time: now(),
        time: now(),
        ..Default::default()
    };
    let sender = HookSender::new(frontend.router.clone(), frontend.config.clone());
    let id =
        sender.deliver(&namespace_metadata(&namespace), hook, &notice).await.map_err(Reject::failed_precondition)?;
    Ok(service::TestHookResponse { id })
}
