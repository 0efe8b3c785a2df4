//! Turns a panic in the handler of a call into an error for its caller.

use std::future::Future;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use http::Response;
use tonic::body::Body;
use tonic::Status;

/// Runs a handler. The details of a panic go to the log only, because they may contain the data of others.
pub async fn catch<T>(handler: impl Future<Output = T>) -> Result<T, Status> {
    AssertUnwindSafe(handler).catch_unwind().await.map_err(|_| {
        tracing::error!("the handler of a call panicked; the caller gets Internal");
        metrics::counter!("everstep_panics_total", "in" => "handler").increment(1);
        Status::internal("the server failed on this call; its log has the details")
    })
}

/// Runs the handler of a gRPC call.
pub async fn answer_internal<E>(handler: impl Future<Output = Result<Response<Body>, E>>) -> Result<Response<Body>, E> {
    catch(handler).await.unwrap_or_else(|status| Ok(status.into_http()))
}
