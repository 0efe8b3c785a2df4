//! Turns a panic in a request handler into an Internal error for the client.

use std::future::Future;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use http::Response;
use tonic::Status;
use tonic::body::Body;

/// Runs a handler and catches its panic. The panic's details go only to the log, because they may contain other users'
/// data.
pub async fn catch<T>(handler: impl Future<Output = T>) -> Result<T, Status> {
    AssertUnwindSafe(handler).catch_unwind().await.map_err(|_| {
        tracing::error!("the handler of a call panicked; the caller gets Internal");
        metrics::counter!("everstep_panics_total", "in" => "handler").increment(1);
        Status::internal("the server failed on this call; its log has the details")
    })
}

/// Runs a gRPC handler, and responds with the status Internal if the handler panics.
pub async fn answer_internal<E>(handler: impl Future<Output = Result<Response<Body>, E>>) -> Result<Response<Body>, E> {
    catch(handler).await.unwrap_or_else(|status| Ok(status.into_http()))
}
