//! The HTTP API: every RPC that has an HTTP binding in Temporal's protos, with JSON bodies (docs/http-api.md).
//!
//! ```text
//! connections ─► browsers ─► routes ─┬─► transcode ─► the gRPC services, with all their layers
//!                                    │      bindings: which RPC; parameters, json: its message; response: the answer
//!                                    ├─► nexus ─► a worker, or the workflow whose operation is completed
//!                                    └─► the OpenAPI documents
//! ```
//!
//! A request becomes a gRPC request, and takes the same way as one from the gRPC port. So authentication, roles, quotas,
//! metrics and the audit log need no code here. The protobuf descriptors drive the conversion, and no file names an RPC.

pub mod bindings;
pub mod browsers;
mod connections;
mod guard;
mod nexus;
mod parameters;
mod response;
mod transcode;

use std::convert::Infallible;
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
pub use everstep_base::http_json as json;
use everstep_base::listener::Listener;
use everstep_base::panics;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use prost_reflect::DescriptorPool;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

use self::guard::Guard;
use self::response::Style;
use super::authorization::Authorization;
use super::errors::code_of;
use super::frontend::Frontend;

/// The OpenAPI documents describe the API as gRPC reflection does, and need the same role.
const REFLECTION: &str = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";

/// Decoded at the first request, so that a node without HTTP clients does not spend the memory.
static DESCRIPTORS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(proto::PUBLIC_DESCRIPTORS).expect("made by our own build"));

/// The state of all routes on the HTTP port.
#[derive(Clone)]
pub(super) struct Gateway {
    pub(super) frontend: Arc<Frontend>,
    pub(super) authorization: Authorization,
    /// The services of the gRPC port, inside all their layers.
    pub(super) grpc: BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible>,
    /// Cancelled when the node stops accepting requests.
    pub(super) stop: CancellationToken,
}

/// Serves the HTTP API. After `gateway.stop`, returns once the open connections have closed.
pub(super) async fn serve(listener: Listener, gateway: Gateway) {
    let (windows, stop) = (gateway.frontend.memory.windows, gateway.stop.clone());
    let app = routes()
        .layer(middleware::from_fn_with_state(gateway.clone(), supervise))
        .layer(middleware::from_fn_with_state(gateway.frontend.live.clone(), browsers::protect))
        .with_state(gateway);
    connections::serve(listener, app, windows, stop).await;
}

/// Returns all routes of the port. Routes that are no RPCs are merged here, and identify their callers with
/// a [`Guard`]. Every other path is looked up in the bindings.
fn routes() -> Router<Gateway> {
    let document = |content_type: &'static str, text: &'static [u8]| {
        get(move |State(gateway): State<Gateway>, head: Parts| async move {
            let mut guard = Guard::new(&gateway, REFLECTION, &head);
            let admitted = guard.authenticate().await.map_err(Status::from);
            guard.end(code_of(&admitted));
            match admitted {
                Ok(_) => ([(CONTENT_TYPE, content_type)], text).into_response(),
                Err(error) => Style::of(&head.uri, &head.headers).error(&error),
            }
        })
    };
    Router::new()
        .route("/swagger.json", document("application/json", proto::OPENAPI_V2))
        .route("/openapi.yaml", document("application/yaml", proto::OPENAPI_V3))
        .merge(nexus::routes())
        .fallback(transcode::call)
}

/// Gives a request a response even if its handler panics, or is still waiting when the node has to stop.
async fn supervise(State(gateway): State<Gateway>, request: Request, next: Next) -> Response {
    let style = Style::of(request.uri(), request.headers());
    let drained = async {
        gateway.stop.cancelled().await;
        // The last tenth of the time is for sending the error.
        tokio::time::sleep(gateway.frontend.config.frontend.shutdown_drain.mul_f64(0.9)).await;
    };
    tokio::select! {
        handled = panics::catch(next.run(request)) => handled.unwrap_or_else(|status| style.error(&status)),
        () = drained => style.error(&Status::unavailable("this node is shutting down, please retry")),
    }
}
