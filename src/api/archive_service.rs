//! Everstep's own service for the upkeep of a namespace's closed workflows, behind `everstep archive` and
//! `everstep namespace apply-retention`.

use std::sync::Arc;

use everstep_archive::patiently;
use everstep_base::clock;
use everstep_cluster::Target;
use everstep_reads::requests::{CountMatches, ListKind, scope};
use everstep_reads::visibility;
use proto::everstep::archive::v1 as service;
use proto::temporal::api::workflowservice::v1::UpdateNamespaceRequest;
use statemachine::archive::settings;
use statemachine::op::{UpdateNamespace, op};
use statemachine::{Reject, Rule, tables};

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, namespace_metadata};
use crate::serve::serve;

/// Maximum number of workflows that one request erases.
const WORKFLOWS_MAX: usize = 1000;

pub struct ArchiveService {
    pub frontend: Arc<Frontend>,
}

serve! {
    archive_service_server::ArchiveService {
        flush_archive(FlushArchiveRequest) -> FlushArchiveResponse = flush;
        verify_archive(VerifyArchiveRequest) -> VerifyArchiveResponse = verify;
        erase_from_archive(EraseFromArchiveRequest) -> EraseFromArchiveResponse = erase;
        prune_archive(PruneArchiveRequest) -> PruneArchiveResponse = prune;
        give_up_waiting_for_archive(GiveUpWaitingForArchiveRequest) -> GiveUpWaitingForArchiveResponse = give_up;
        apply_retention(ApplyRetentionRequest) -> ApplyRetentionResponse = apply_retention;
    }
}

/// Refuses to change the files, which a standby or a frozen copy shares with the cluster that writes them.
fn require_writable(frontend: &Frontend) -> Result<(), Reject> {
    frontend.router.directory.read_only().map_or(Ok(()), |why| Err(Reject::failed_precondition(why.explain())))
}

async fn flush(
    frontend: &Frontend,
    call: Call<service::FlushArchiveRequest>,
) -> Result<service::FlushArchiveResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let may_be_idle = !settings::archives(&namespace) && call.message.cursor.is_none();
    if may_be_idle && frontend.archive.get().backlog(&namespace, i64::MAX).await?.runs == 0 {
        let why = "the namespace's archival is disabled: no closed workflow waits, and later ones are not archived";
        return Err(Reject::failed_precondition(why).into());
    }
    Ok(patiently(frontend.archive.get().flush(&namespace, call.message.cursor)).await?)
}

async fn verify(
    frontend: &Frontend,
    call: Call<service::VerifyArchiveRequest>,
) -> Result<service::VerifyArchiveResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    if call.message.repair || !call.message.give_up.is_empty() {
        require_writable(frontend)?;
    }
    Ok(patiently(frontend.archive.get().verify(&namespace, call.message)).await?)
}

async fn erase(
    frontend: &Frontend,
    call: Call<service::EraseFromArchiveRequest>,
) -> Result<service::EraseFromArchiveResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let request = call.message;
    if !(1..=WORKFLOWS_MAX).contains(&request.workflow_ids.len()) || request.workflow_ids.contains(&String::new()) {
        return Err(
            Reject::invalid_argument(format!("name 1 to {WORKFLOWS_MAX} workflow ids, none of them empty")).into()
        );
    }
    if !request.run_id.is_empty() && (request.workflow_ids.len() > 1 || tables::id_bytes(&request.run_id).is_none()) {
        return Err(Reject::invalid_argument("a run id must be a UUID, and goes with one workflow id").into());
    }
    require_writable(frontend)?;
    Ok(patiently(frontend.archive.get().erase(&namespace, request)).await?)
}

async fn prune(
    frontend: &Frontend,
    call: Call<service::PruneArchiveRequest>,
) -> Result<service::PruneArchiveResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    require_writable(frontend)?;
    Ok(patiently(frontend.archive.get().prune(&namespace, call.message)).await?)
}

async fn give_up(
    frontend: &Frontend,
    call: Call<service::GiveUpWaitingForArchiveRequest>,
) -> Result<service::GiveUpWaitingForArchiveResponse, ApiError> {
    // Archival may have been disabled a moment ago, through another node.
    frontend.router.read(Target::System, call.until(CALL_TIMEOUT)).await?;
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    require_writable(frontend)?;
    let backlog = Some(frontend.archive.get().give_up_waiting(&namespace, call.message.dry_run).await?);
    Ok(service::GiveUpWaitingForArchiveResponse { backlog })
}

async fn apply_retention(
    frontend: &Frontend,
    call: Call<service::ApplyRetentionRequest>,
) -> Result<service::ApplyRetentionResponse, ApiError> {
    let (request, deadline) = (&call.message, call.until(CALL_TIMEOUT));
    // The retention may have been changed a moment ago, through another node.
    frontend.router.read(Target::System, deadline).await?;
    let namespace = frontend.namespace(&call, &request.namespace).await?;
    frontend.require("retentions for later closes, and this command,", Rule::RetentionSparesClosedRuns)?;
    let (retention, is_archived) = (namespace_metadata(&namespace).retention, settings::archives(&namespace));
    let mut response = service::ApplyRetentionResponse { retention, runs: 0, is_archived };
    if request.dry_run {
        let query = format!("CloseTime <= {}", clock::now().saturating_sub(retention).max(0));
        let count = CountMatches { scope: Some(scope(&namespace, ListKind::Workflows)), query };
        response.runs = visibility::to_response(frontend.search(count, deadline).await?).count.unsigned_abs();
    } else if request.retention <= 0 {
        return Err(Reject::invalid_argument("retention: must be the positive one that a dry run has returned").into());
    } else {
        let update = Some(UpdateNamespaceRequest { namespace: request.namespace.clone(), ..Default::default() });
        let op = UpdateNamespace { request: update, archive_root: None, applied_retention: request.retention };
        frontend.propose_to_system(op::Kind::UpdateNamespace(op), deadline).await?;
    }
    Ok(response)
}
