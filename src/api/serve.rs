//! The `serve!` macro, which implements a generated gRPC service trait from a table of RPCs and their handlers.

use everstep_base::audit::Record;
use futures::future::BoxFuture;
use tonic::{Response, Status};

use super::errors::{ApiError, code_of};

pub(super) type Answering<'a, M> = BoxFuture<'a, Result<Response<M>, Status>>;

/// Maps each RPC of a service to its handler, and wraps every handler in the same steps: write the audit record, repeat
/// a read whose response had to wait for memory, recheck the API key, and count the response's memory.
///
/// The futures are boxed in inner functions rather than by `async_trait`. Under that macro's lifetime bounds, the compiler proves
/// anew for each RPC that the whole server is `Sync`, which takes most of the time of checking this package.
macro_rules! serve {
    ($module:ident::$service:ident { $($rpc:ident($request:ident) -> $response:ident = $handler:path;)* }) => {
        impl service::$module::$service for $service {
            $(fn $rpc<'service: 'future, 'future>(
                &'service self,
                request: tonic::Request<service::$request>,
            ) -> $crate::serve::Answering<'future, service::$response> {
                fn answer(
                    frontend: &std::sync::Arc<$crate::frontend::Frontend>,
                    request: tonic::Request<service::$request>,
                ) -> $crate::serve::Answering<'_, service::$response> {
                    Box::pin(async move {
                        let mut call = $crate::call::Call::new(request);
                        let method = everstep_base::audit::method_of::<service::$request>();
                        let timed = everstep_base::telemetry::requests::Timed::begin(method, &mut call.extensions);
                        let record = frontend.record(service::$module::SERVICE_NAME, &call);
                        let (grant, received) = (call.extensions.get::<everstep_auth::Grant>().cloned(), call.received);
                        let memory = &frontend.memory;
                        let mut repeat = $crate::memory::Repeat::of(stringify!($rpc), &call);
                        let result = loop {
                            if let Some(result) = repeat.keep(memory, $handler(frontend, call).await) {
                                break result;
                            }
                            match repeat.when_there_is_room(memory).await {
                                Ok(again) => call = again,
                                Err(error) => break Err(error),
                            }
                        };
                        let result = frontend.unless_revoked(grant.as_ref(), received, result);
                        let result = $crate::serve::answer(record, result);
                        timed.into_iter().for_each(|timed| timed.end($crate::errors::code_of(&result)));
                        result.map(|response| memory.count(response))
                    })
                }
                answer(&self.frontend, request)
            })*
        }
    };
}
pub(super) use serve;

/// Converts a handler's result to a gRPC response, and completes the request's audit record.
pub(super) fn answer<M>(record: Option<Record>, result: Result<M, ApiError>) -> Result<Response<M>, Status> {
    let result = result.map_err(Status::from);
    if let Some(record) = record {
        record.end(code_of(&result));
    }
    result.map(Response::new)
}
