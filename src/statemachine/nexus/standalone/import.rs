//! Stores the copy of a closed standalone operation from another server. A running one cannot move, because its handler
//! reports to that server.

use proto::everstep::migration::v1::OperationRows;
use proto::everstep::nexus::v1::{Execution as Row, Operation};
use proto::everstep::standalone::v1::Latest;
use proto::temporal::api::enums::v1::NexusOperationExecutionStatus as Status;
use proto::temporal::api::workflowservice::v1::StartNexusOperationExecutionRequest as Request;

use super::{Execution, NO_EVENT, list_entry, removal};
use crate::migration::check::{self, require};
use crate::migration::standalone::incomplete;
use crate::op::NamespaceMetadata;
use crate::reject::Decided;
use crate::{Context, tables};

pub fn put(ctx: &mut Context<'_, '_>, namespace: &NamespaceMetadata, rows: &OperationRows) -> Decided<()> {
    let (row, request) = rows.execution.as_ref().zip(rows.request.as_ref()).ok_or_else(incomplete)?;
    require(!matches!(row.status(), Status::Running | Status::Unspecified), || "it is running".into())?;
    let has_outcome = row.outcome.as_ref().is_some_and(|outcome| outcome.kind.is_some());
    let operation = row.operation.as_ref().filter(|_| has_outcome && !row.deleted).ok_or_else(incomplete)?;
    let (id, key) = (&row.operation_id, check::key(&namespace.id, ("operation id", &row.operation_id), &row.run_id)?);
    let names = [("endpoint", &request.endpoint), ("service", &request.service), ("operation", &request.operation)];
    names.into_iter().try_for_each(|(what, name)| check::name(what, name))?;
    check::name("request id", &operation.request_id)?;
    check::attributes(ctx, request.search_attributes.as_ref())?;
    check::time(ctx, operation.scheduled_time)?;
    check::time(ctx, row.close_time)?;
    let earlier = tables::operation_execution(ctx.txn, key)?;
    let is_free = earlier.is_none_or(|earlier| earlier.namespace_id == namespace.id && earlier.operation_id == *id);
    require(is_free, || "another run has this run id".into())?;
    removal::remove(ctx, key)?;

    let latest = Execution::find(ctx.txn, &namespace.id, id, "")?.and_then(|latest| latest.row.operation);
    if latest.is_none_or(|latest| latest.scheduled_time <= operation.scheduled_time) {
        let latest = Latest { run_id: row.run_id.clone(), calls: Vec::new() };
        tables::put_latest_operation(ctx.txn, &namespace.id, id, &latest);
    }
    let operation = Operation { scheduled_event_id: NO_EVENT, ready_time: 0, backing_off: false, ..operation.clone() };
    let row = Row {
        namespace_id: namespace.id.clone(),
        namespace: namespace.name.clone(),
        operation: Some(operation),
        retention: namespace.retention,
        removal_due: 0,
        writes: check::count(row.writes).max(1) - 1,
        ..row.clone()
    };
    let (mut execution, request) = (Execution { key, row }, Request { operation_id: id.clone(), ..request.clone() });
    tables::put_operation_request(ctx.txn, key, &request);
    list_entry::add(ctx, &execution, &request)?;
    list_entry::close(ctx, &execution)?;
    removal::arm(ctx, &mut execution)?;
    execution.store(ctx);
    Ok(())
}
