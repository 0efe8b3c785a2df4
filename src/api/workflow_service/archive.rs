//! The archive in Temporal's API: a namespace's archival settings, reads that fall back to the archive, and archived lists.

use std::future::Future;

use everstep_archive::ArchiveError;
use everstep_base::blocking;
use everstep_base::client::MIGRATION_CLIENT;
use everstep_base::token::ListPage;
use everstep_reads::requests::{GetUpdate, Read, UpdateProgress};
use proto::temporal::api::namespace::v1::NamespaceConfig;
use proto::temporal::api::workflowservice::v1::{
    ListArchivedWorkflowExecutionsRequest, ListArchivedWorkflowExecutionsResponse,
};
use statemachine::archive::{Root, only_archived, settings};
use statemachine::reject::code;
use statemachine::workflow::run::missing;
use statemachine::{Reject, Rule, state};
use tokio::time::{Instant, timeout_at};

use super::visibility::{open_token, page_size, seal_token};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend};

/// Ends work on the archive shortly before the deadline, so that the caller learns what took so long.
async fn in_time<T>(deadline: Instant, work: impl Future<Output = Result<T, ArchiveError>>) -> Result<T, ApiError> {
    let end = deadline - deadline.saturating_duration_since(Instant::now()) / 10;
    let late = || ApiError::Unavailable("the archive's storage has not answered in time".into());
    Ok(timeout_at(end, work).await.map_err(|_| late())??)
}

/// Prepares a change of a namespace's archival. Returns the root for a namespace that gets its archive with this change.
pub(crate) async fn prepare(
    frontend: &Frontend,
    stored: Option<&state::Namespace>,
    wanted: &NamespaceConfig,
    deadline: Instant,
) -> Result<Option<Root>, ApiError> {
    let enables = settings::is_enabled(wanted);
    if let Some(namespace) = stored.filter(|namespace| namespace.archival.is_some()) {
        if enables {
            in_time(deadline, frontend.archive.get().check_storage(namespace)).await?;
        }
        return Ok(None);
    }
    // As on Temporal, a cluster without an archive ignores a URI that it need not use.
    if !enables
        && (!settings::has_uri(wanted) || frontend.archive.get().uri().is_none() || !frontend.has(Rule::Archival))
    {
        return Ok(None);
    }
    frontend.require("archives", Rule::Archival)?;
    in_time(deadline, frontend.archive.get().create_root()).await.map(Some)
}

/// Waits until all shards follow a namespace's archival, so that retention deletes no further run that should be archived.
pub(super) async fn await_shards(
    frontend: &Frontend,
    namespace: &state::Namespace,
    deadline: Instant,
) -> Result<(), ApiError> {
    let late =
        |error| ApiError::Unavailable(format!("the change is stored, but not all shards follow it yet: {error}"));
    frontend.archive.get().configure_shards(namespace, deadline).await.map_err(late)
}

fn is_not_found(error: &ApiError) -> bool {
    matches!(error, ApiError::Reject(reject) if reject.code() == code::NOT_FOUND)
}

/// Repeats a read on the archived run, if `error` says that the shard lacks it. `ids` are the workflow id and the run id.
pub(super) async fn read_instead<T, R: Read>(
    frontend: &Frontend,
    (call, namespace): (&Call<T>, &state::Namespace),
    ids: (&str, &str),
    read: R,
    error: ApiError,
) -> Result<R::Output, ApiError> {
    // An export moves only the runs that the cluster has.
    if namespace.archival.is_none() || !is_not_found(&error) || call.client_name == MIGRATION_CLIENT {
        return Err(error);
    }
    let deadline = call.until(CALL_TIMEOUT);
    let rows = in_time(deadline, frontend.archive.get().open(namespace, ids, deadline)).await?;
    let rows = rows.ok_or_else(|| missing(ids.0, ids.1))?;
    Ok(read.run(&*rows, &|| true)?)
}

/// Reads a run in its shard, or else in the archive.
pub(super) async fn read<T, R: Read + Clone>(
    frontend: &Frontend,
    (call, namespace): (&Call<T>, &state::Namespace),
    ids: (&str, &str),
    read: R,
) -> Result<R::Output, ApiError> {
    match frontend.read(&namespace.id, ids.0, read.clone(), call.until(CALL_TIMEOUT)).await {
        Err(error) => Box::pin(read_instead(frontend, (call, namespace), ids, read, error)).await,
        found => found,
    }
}

/// Reads an update in the archive, if `error` says that its run is only there.
pub(super) async fn update_instead(
    frontend: &Frontend,
    namespace: &state::Namespace,
    read: &GetUpdate,
    error: ApiError,
    deadline: Instant,
) -> Result<UpdateProgress, ApiError> {
    if !matches!(&error, ApiError::Reject(reject) if *reject == only_archived()) {
        return Err(error);
    }
    let archive = frontend.archive.get();
    let opened = archive.open(namespace, (&read.workflow_id, &read.run_id), deadline);
    let rows = in_time(deadline, opened).await?.ok_or_else(|| missing(&read.workflow_id, &read.run_id))?;
    Ok(blocking::in_place(|| everstep_reads::archived::update(&*rows, read))?)
}

pub async fn list(
    frontend: &Frontend,
    call: Call<ListArchivedWorkflowExecutionsRequest>,
) -> Result<ListArchivedWorkflowExecutionsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    if namespace.archival.is_none() {
        let subject = if frontend.archive.get().uri().is_some() { "Namespace" } else { "Cluster" };
        return Err(Reject::invalid_argument(format!("{subject} is not configured for visibility archival.")).into());
    }
    frontend.quotas.admit_visibility(&namespace.id, Instant::now())?;
    let (request, deadline) = (&call.message, call.until(CALL_TIMEOUT));
    let after = open_token(frontend, &namespace, &request.next_page_token)?.after;
    let position = (page_size(frontend, &namespace, request.page_size), after.as_ref());
    let page = frontend.archive.get().list(&namespace, &request.query, position, deadline).await?;
    let next_page_token = seal_token(frontend, &namespace, ListPage { after: page.next.into(), as_of: None })?;
    Ok(ListArchivedWorkflowExecutionsResponse { executions: page.executions, next_page_token })
}
