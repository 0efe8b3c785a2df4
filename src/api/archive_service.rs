//! Everstep's own service for the upkeep of a namespace's archive, behind `everstep archive`.

use std::sync::Arc;

use proto::everstep::archive::v1 as service;
use statemachine::archive::settings;
use statemachine::{Reject, tables};

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::Frontend;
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
    if !namespace.config.as_ref().is_some_and(settings::is_enabled) {
        return Err(Reject::failed_precondition(
            "the namespace's archival is disabled, so its closed workflows are not archived",
        )
        .into());
    }
    Ok(frontend.archive.flush(&namespace, call.message.cursor).await?)
}

async fn verify(
    frontend: &Frontend,
    call: Call<service::VerifyArchiveRequest>,
) -> Result<service::VerifyArchiveResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    if call.message.repair || !call.message.give_up.is_empty() {
        require_writable(frontend)?;
    }
    Ok(frontend.archive.verify(&namespace, call.message).await?)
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
    Ok(frontend.archive.erase(&namespace, request).await?)
}

async fn prune(
    frontend: &Frontend,
    call: Call<service::PruneArchiveRequest>,
) -> Result<service::PruneArchiveResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    require_writable(frontend)?;
    Ok(frontend.archive.prune(&namespace, call.message).await?)
}
