//! Finds an endpoint, and hands a request to one of its workers. Workflows and HTTP callers both come this way.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::nexus::failure::handler_error;
use everstep_cluster::{self as cluster, Router, SYSTEM_SHARD, Target};
use everstep_matching::{Matching, QueryError};
use proto::everstep::nexus::v1::{Endpoint, Reply};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::nexus::v1::{Request, request};
use statemachine::deployment::route::{Routes, Stored};
use statemachine::time::timestamp;
use statemachine::{Fault, Kv, QueueKey, TaskType};
use tokio::time::Instant;

fn unavailable(error: impl ToString) -> Failure {
    handler_error("UNAVAILABLE", &error.to_string())
}

/// Looks an endpoint up in this node's replica. Only the system shard's leader can tell that it does not exist.
pub async fn find_endpoint(
    router: &Arc<Router>,
    find: impl Fn(&dyn Kv) -> Result<Option<Endpoint>, Fault>,
    deadline: Instant,
) -> Result<Option<Endpoint>, Failure> {
    if let Some(Ok(Some(endpoint))) = router.directory.local(SYSTEM_SHARD).map(|rows| find(&rows)) {
        return Ok(Some(endpoint));
    }
    find(&router.read(Target::System, deadline).await.map_err(unavailable)?).map_err(unavailable)
}

pub fn timeout() -> Failure {
    handler_error("UPSTREAM_TIMEOUT", "upstream timeout")
}

/// Waits until a worker of a Nexus task queue has replied to a request. An `Err` means that the queue cannot serve
/// requests. A timeout on a queue with workers is a reply, because only this request may be slow.
pub async fn dispatch(
    router: &Router,
    matching: &Matching,
    (namespace_id, queue): (&str, &str),
    mut request: Request,
    wait_max: Option<Duration>,
    deadline: Instant,
) -> Result<Reply, Failure> {
    if let Some(read_only) = router.directory.read_only() {
        return Err(unavailable(read_only.explain()));
    }
    let version = {
        let rows = router.directory.local(SYSTEM_SHARD).ok_or_else(|| unavailable("this node is starting"))?;
        let routing = Stored(&rows).routing(namespace_id, TaskType::Nexus, queue).map_err(unavailable)?;
        // During a ramp, all attempts of one request go to the same version.
        let id = match &request.variant {
            Some(request::Variant::StartOperation(start)) => start.request_id.as_str(),
            Some(request::Variant::CancelOperation(cancel)) => cancel.operation_token.as_str(),
            None => "",
        };
        routing.target(id, false).version
    };
    let queue = QueueKey { namespace_id: namespace_id.into(), task_type: TaskType::Nexus, name: queue.into() };
    request.scheduled_time.get_or_insert(timestamp(cluster::now()));
    request.capabilities.get_or_insert(request::Capabilities { temporal_failure_responses: true });
    match matching.nexus_task(&queue.for_version(version.as_ref()), request, wait_max, deadline).await {
        Ok(reply) => Ok(reply),
        Err(QueryError::Deadline) => Ok(everstep_base::nexus::error(timeout())),
        Err(QueryError::NoPoller) => Err(timeout()),
        Err(QueryError::Exhausted(error)) => Err(handler_error("RESOURCE_EXHAUSTED", &error.to_string())),
    }
}
