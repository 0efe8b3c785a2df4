//! Applies the close policies of parents that have timed out at Temporal before their children arrived. Temporal applies
//! a policy once, and takes a missing child for a closed one.

use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::ParentClosePolicy;
use proto::temporal::api::workflow::v1::PendingChildExecutionInfo;
use proto::temporal::api::workflowservice::v1 as api;

use crate::server::{Failed, Server};
use crate::{Migration, runs, time_of};

/// The reason and the identity with which Temporal itself ends such children.
const REASON: &str = "by parent close policy";
const IDENTITY: &str = "history-service";

/// Ends the children of those `parents` that have closed at the target since the cut.
pub async fn end_all(
    migration: &Arc<Migration>,
    parents: impl Stream<Item = anyhow::Result<WorkflowExecution>>,
    cut: i64,
) -> anyhow::Result<()> {
    let ended = runs::in_parallel(parents, |parent| {
        let migration = migration.clone();
        async move {
            let described = runs::describe(&migration.target, &parent).await?;
            let closed = described.filter(|parent| time_of(parent.info.close_time) > cut);
            for child in closed.map(|parent| parent.rest.pending_children).unwrap_or_default() {
                end(&migration.target, child).await?;
            }
            Ok(())
        }
    });
    ended.try_collect().await
}

async fn end(target: &Server, child: PendingChildExecutionInfo) -> Result<(), Failed> {
    let (namespace, identity, policy) = (target.namespace.clone(), IDENTITY.to_owned(), child.parent_close_policy());
    let workflow_execution = Some(WorkflowExecution { workflow_id: child.workflow_id, run_id: String::new() });
    let first_execution_run_id = child.run_id;
    match policy {
        _ if first_execution_run_id.is_empty() => Ok(()),
        ParentClosePolicy::Abandon => Ok(()),
        ParentClosePolicy::RequestCancel => {
            let request = api::RequestCancelWorkflowExecutionRequest {
                namespace,
                workflow_execution,
                identity,
                first_execution_run_id,
                ..Default::default()
            };
            target.find(request).await.map(drop)
        }
        ParentClosePolicy::Terminate | ParentClosePolicy::Unspecified => {
            let request = api::TerminateWorkflowExecutionRequest {
                namespace,
                workflow_execution,
                identity,
                first_execution_run_id,
                reason: REASON.into(),
                ..Default::default()
            };
            target.find(request).await.map(drop)
        }
    }
}
