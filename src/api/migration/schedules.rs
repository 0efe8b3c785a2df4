//! Suspends the schedules of a sealed namespace, and resumes them once it is open again.

use everstep_cluster::Target;
use proto::everstep::migration_service::v1::{ResumeScheduleRequest, SuspendScheduleRequest};
use proto::everstep::schedule::v1::{Op, Resume, Suspend, op::Kind};
use statemachine::op::op::Kind as OpKind;
use statemachine::state::Namespace;
use statemachine::{Reject, Rule, migration};

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, accepted, namespace_metadata};

async fn find<T>(frontend: &Frontend, call: &Call<T>, name: &str) -> Result<Namespace, ApiError> {
    let namespace = super::find(frontend, call, name).await?;
    frontend.require("suspended schedules", Rule::SuspendedSchedules)?;
    Ok(namespace.ok_or_else(|| Reject::namespace_not_found(name))?)
}

pub async fn suspend(frontend: &Frontend, call: Call<SuspendScheduleRequest>) -> Result<(), ApiError> {
    let (namespace, deadline) = (find(frontend, &call, &call.message.namespace).await?, call.until(CALL_TIMEOUT));
    if !migration::is_sealed(&namespace) {
        return Err(Reject::failed_precondition("the namespace is not sealed for an export").into());
    }
    let SuspendScheduleRequest { schedule_id, taken_until, .. } = call.message;
    let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: &schedule_id };
    let op = Suspend { namespace: Some(namespace_metadata(&namespace)), schedule_id: schedule_id.clone(), taken_until };
    let op = statemachine::op::Op { kind: Some(OpKind::Schedule(Op { kind: Some(Kind::Suspend(op)) })) };
    accepted(frontend.router.propose(target, op, deadline).await?).map(drop)
}

/// This is a client's op, so the shard's leader refuses it if a later export has sealed the namespace again.
pub async fn resume(frontend: &Frontend, call: Call<ResumeScheduleRequest>) -> Result<(), ApiError> {
    let (namespace, id) = (find(frontend, &call, &call.message.namespace).await?, &call.message.schedule_id);
    if namespace.migration.is_some() {
        return Err(Reject::failed_precondition("the namespace is sealed for an export, or being imported").into());
    }
    let op = Kind::Resume(Resume { namespace: Some(namespace_metadata(&namespace)), schedule_id: id.clone() });
    let op = OpKind::Schedule(Op { kind: Some(op) });
    frontend.propose(&namespace.id, id, op, call.until(CALL_TIMEOUT)).await.map(drop)
}
