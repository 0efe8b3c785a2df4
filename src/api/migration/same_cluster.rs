//! Keeps an import or export to the cluster with which it began. The command outlasts a server's absence, after which a restored,
//! recovered or promoted cluster may answer at the same address, without the copies that the command has written.
//! Also refuses a change that the network has held back, because a later command may have taken over.

use everstep_base::client::{CLUSTER_HEADER, OTHER_CLUSTER, TIME_HEADER};
use everstep_cluster::now;
use http::HeaderMap;
use tonic::{Response, Status};

use crate::Frontend;

fn uuid(frontend: &Frontend) -> Result<String, Status> {
    frontend.router.directory.uuid().ok_or_else(|| Status::unavailable(frontend.router.not_ready().to_string()))
}

/// Adds this cluster's UUID, which the command sends with all further requests, and its time.
pub(super) fn name<T>(frontend: &Frontend, mut response: Response<T>) -> Result<Response<T>, Status> {
    let uuid = uuid(frontend)?.parse().map_err(|_| Status::internal("the cluster's UUID is not ASCII"))?;
    response.metadata_mut().insert(CLUSTER_HEADER, uuid);
    response.metadata_mut().insert(TIME_HEADER, now().into());
    Ok(response)
}

/// Refuses a request that names another cluster, or has come too late.
pub(crate) fn require(frontend: &Frontend, headers: &HeaderMap) -> Result<(), Status> {
    if headers
        .get(TIME_HEADER)
        .and_then(|until| until.to_str().ok()?.parse().ok())
        .is_some_and(|until: i64| until < now())
    {
        return Err(Status::unavailable("the request has been under way for too long"));
    }
    match headers.get(CLUSTER_HEADER) {
        Some(named) if *named != uuid(frontend)? => Err(Status::failed_precondition(OTHER_CLUSTER)),
        _ => Ok(()),
    }
}
