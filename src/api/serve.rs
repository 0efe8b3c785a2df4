//! Implements the generated traits of the gRPC services: one line for each call, with its handler.

use tonic::{Response, Status};

use super::errors::{code_of, ApiError};
use crate::audit::Record;

/// Maps each RPC of a service to its handler.
macro_rules! serve {
    ($module:ident::$service:ident { $($rpc:ident($request:ident) -> $response:ident = $handler:path;)* }) => {
        #[tonic::async_trait]
        impl service::$module::$service for $service {
            $(async fn $rpc(
                &self,
                request: tonic::Request<service::$request>,
            ) -> Result<tonic::Response<service::$response>, tonic::Status> {
                let call = $crate::api::call::Call::new(request);
                let record = self.frontend.record(service::$module::SERVICE_NAME, &call);
                let result = $handler(&self.frontend, call).await;
                $crate::api::serve::answer(record, result)
            })*
        }
    };
}
pub(super) use serve;

/// Returns the response to a call, and ends its record in the audit log.
pub(super) fn answer<M>(record: Option<Record>, result: Result<M, ApiError>) -> Result<Response<M>, Status> {
    let result = result.map_err(Status::from);
    if let Some(record) = record {
        record.end(code_of(&result));
    }
    result.map(Response::new)
}
