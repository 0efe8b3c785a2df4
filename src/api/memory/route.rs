//! Lets large requests to the WorkflowService wait for memory before they are read.

use std::convert::Infallible;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt};
use http::{Request, Response};
use proto::temporal::api::workflowservice::v1::workflow_service_server::SERVICE_NAME;
use tonic::body::Body;
use tonic::service::Routes;
use tower::ServiceExt;

use super::Reserved;
use crate::frontend::Frontend;
use crate::interceptor::method_of;

/// Passes a request to its gRPC service. A large WorkflowService request first waits for a memory reservation.
pub(crate) fn route(
    routes: Routes,
    frontend: Arc<Frontend>,
    request: Request<Body>,
) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
    if !is_of_workflow_service(request.uri().path()) || request.extensions().get::<Reserved>().is_some() {
        return routes.oneshot(request).boxed();
    }
    let answer = async move {
        let ((parts, body), bytes_max) = (request.into_parts(), frontend.config.frontend.message_bytes_max);
        match frontend.memory.receive(method_of(parts.uri.path()), body, bytes_max).await {
            Ok((body, _reservation)) => routes.oneshot(Request::from_parts(parts, body)).await,
            Err(status) => Ok(status.into_http()),
        }
    };
    answer.boxed()
}

/// Returns true for paths of the form `/temporal.api.workflowservice.v1.WorkflowService/Method`.
fn is_of_workflow_service(path: &str) -> bool {
    let method = path.strip_prefix('/').and_then(|path| path.strip_prefix(SERVICE_NAME));
    method.is_some_and(|method| method.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_of_the_workflow_service_wait_for_memory() {
        assert!(is_of_workflow_service("/temporal.api.workflowservice.v1.WorkflowService/PollWorkflowTaskQueue"));
        assert!(!is_of_workflow_service("/temporal.api.workflowservice.v1.WorkflowServiceOfMine/Poll"));
        assert!(!is_of_workflow_service("/temporal.api.operatorservice.v1.OperatorService/DeleteNamespace"));
        assert!(!is_of_workflow_service("/grpc.health.v1.Health/Check"));
    }
}
