//! The operator's requests. Each is repeated until it has succeeded.

use proto::temporal::api::deployment::v1::{WorkerDeploymentVersion, WorkerDeploymentVersionInfo};
use proto::temporal::api::enums::v1::{RoutingConfigUpdateState, WorkerDeploymentVersionStatus as Status};
use proto::temporal::api::workflowservice::v1::{
    DeleteWorkerDeploymentVersionRequest, DescribeWorkerDeploymentRequest, DescribeWorkerDeploymentResponse,
    DescribeWorkerDeploymentVersionRequest, DescribeWorkerDeploymentVersionResponse,
    SetWorkerDeploymentCurrentVersionRequest, SetWorkerDeploymentRampingVersionRequest,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{NAME, RETRY};
use crate::client::{Client, NAMESPACE};
use crate::workload::Session;

const IDENTITY: &str = "operator";

fn version(number: u32) -> Option<WorkerDeploymentVersion> {
    Some(WorkerDeploymentVersion { deployment_name: NAME.into(), build_id: number.to_string() })
}

async fn await_version(session: &Session, number: u32, is_ready: fn(&DescribeWorkerDeploymentVersionResponse) -> bool) {
    let call = |mut client: Client| async move {
        let (namespace, deployment_version) = (NAMESPACE.into(), version(number));
        let request = DescribeWorkerDeploymentVersionRequest { namespace, deployment_version, ..Default::default() };
        client.describe_worker_deployment_version(request).await
    };
    let output = |answer: &DescribeWorkerDeploymentVersionResponse| json!({ "drained": is_drained(answer) });
    let input = json!({ "version": number });
    while !session.until_known("version", NAME, input.clone(), output, call).await.is_ok_and(|answer| is_ready(&answer))
    {
        sleep(RETRY).await;
    }
}

fn is_drained(answer: &DescribeWorkerDeploymentVersionResponse) -> bool {
    answer.worker_deployment_version_info.as_ref().map(WorkerDeploymentVersionInfo::status) == Some(Status::Drained)
}

/// Waits until both versions have polled for both types of tasks.
pub async fn await_workers(session: &Session) {
    for number in [1, 2] {
        await_version(session, number, |answer| answer.version_task_queues.len() == 2).await;
    }
}

pub async fn await_drained(session: &Session) {
    await_version(session, 1, is_drained).await;
}

/// Describes the deployment, once every shard has its routing.
async fn describe_settled(session: &Session) -> DescribeWorkerDeploymentResponse {
    let call = |mut client: Client| async move {
        let request = DescribeWorkerDeploymentRequest { namespace: NAMESPACE.into(), deployment_name: NAME.into() };
        client.describe_worker_deployment(request).await
    };
    loop {
        let answer =
            session.until_known("deployment", NAME, Value::Null, |_| Value::Null, call).await.unwrap_or_default();
        let state = answer.worker_deployment_info.as_ref().map(|info| info.routing_config_update_state());
        if state == Some(RoutingConfigUpdateState::Completed) {
            return answer;
        }
        sleep(RETRY).await;
    }
}

/// Gives version 2 this percentage, and waits until every shard knows. The conflict token keeps a request with an
/// unknown outcome from undoing a later step.
pub async fn route(session: &Session, share: usize) {
    loop {
        let (token, input) = (describe_settled(session).await.conflict_token, json!({ "share": share }));
        let call = |mut client: Client| {
            let conflict_token = token.clone();
            let (namespace, deployment_name, identity) = (NAMESPACE.into(), NAME.into(), IDENTITY.into());
            let build_id = if share == 0 { "1" } else { "2" }.into();
            async move {
                if matches!(share, 0 | 100) {
                    let request = SetWorkerDeploymentCurrentVersionRequest {
                        namespace,
                        deployment_name,
                        build_id,
                        conflict_token,
                        identity,
                        ..Default::default()
                    };
                    return Ok(client.set_worker_deployment_current_version(request).await?.map(drop));
                }
                let request = SetWorkerDeploymentRampingVersionRequest {
                    namespace,
                    deployment_name,
                    build_id,
                    conflict_token,
                    identity,
                    percentage: share as f32,
                    ..Default::default()
                };
                Ok(client.set_worker_deployment_ramping_version(request).await?.map(drop))
            }
        };
        if session.until_known("route", NAME, input, |()| Value::Null, call).await.is_ok() {
            break;
        }
    }
    describe_settled(session).await;
}

/// Deletes version 1. The server refuses until its workers have been gone for a while.
pub async fn delete_old_version(session: &Session) {
    let call = |mut client: Client| async move {
        let request = DeleteWorkerDeploymentVersionRequest {
            namespace: NAMESPACE.into(),
            deployment_version: version(1),
            identity: IDENTITY.into(),
            ..Default::default()
        };
        client.delete_worker_deployment_version(request).await
    };
    while session.until_known("delete", NAME, Value::Null, |_| Value::Null, call).await.is_err() {
        sleep(RETRY).await;
    }
}
