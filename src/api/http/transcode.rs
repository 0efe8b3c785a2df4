//! Handles a request for an RPC: sends it through the gRPC services, and converts their response.

use std::sync::{Arc, OnceLock};

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::{BufMut, Bytes, BytesMut};
use everstep_base::blocking;
use everstep_base::listener::Client;
use futures::stream;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Uri};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};
use tower::ServiceExt;

use super::bindings::{self, Binding};
use super::response::{self, Style};
use super::{Gateway, json};
use crate::call::Call;
use crate::compression::PREFIX_BYTES;
use crate::frontend::Frontend;
use crate::memory::{Reservation, Reserved};

/// The headers that reach the gRPC services, also with the prefix `Grpc-Metadata-`.
const FORWARDED: [&str; 6] =
    ["authorization", "client-name", "client-version", "grpc-timeout", "traceparent", "tracestate"];
/// Temporal's name for a client that does not name itself.
const CLIENT_NAME: &str = "temporal-server-http";
/// Converting more than this takes a millisecond or more, so the thread first hands its other tasks to another thread.
const INLINE_BYTES_MAX: usize = 32 << 10;

pub(super) async fn call(State(gateway): State<Gateway>, request: Request) -> Response {
    let style = Style::of(request.uri(), request.headers());
    match try_call(gateway, request, style).await {
        Ok(body) => response::json(body),
        Err(status) => style.error(&status),
    }
}

async fn try_call(gateway: Gateway, request: Request, style: Style) -> Result<Bytes, Status> {
    let (head, body) = request.into_parts();
    let binding = bindings::find(&head.method, head.uri.path())?;
    // The gRPC services read the message only after they have authenticated the caller. Until then the HTTP body is
    // not read either, so that an unknown client cannot make the node buffer and parse it.
    let reservation = Arc::new(OnceLock::new());
    let message = receive(gateway.frontend.clone(), binding, head.clone(), body, reservation.clone());
    let mut request = grpc_request(binding.grpc_path(), &head, Body::new(StreamBody::new(stream::once(message))));
    request.extensions_mut().insert(Reserved);
    check_timeout(request.headers())?;
    let Ok(response) = gateway.grpc.oneshot(request).await;
    drop(reservation);
    let answer = message_of(response).await?;
    let text = convert(answer.len(), || style.message(binding.rpc.output(), answer))?;
    Ok(gateway.frontend.memory.count_bytes(text.into()))
}

/// Builds a gRPC request with the caller's credentials, address and certificate.
pub(super) fn grpc_request(path: Uri, head: &Parts, body: Body) -> http::Request<Body> {
    let mut request = http::Request::new(body);
    (*request.method_mut(), *request.uri_mut()) = (Method::POST, path);
    let headers = request.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert("client-name", HeaderValue::from_static(CLIENT_NAME));
    for name in FORWARDED {
        if let Some(value) = head.headers.get(name).or_else(|| head.headers.get(format!("grpc-metadata-{name}"))) {
            headers.insert(HeaderName::from_static(name), value.clone());
        }
    }
    if let Some(client) = head.extensions.get::<Client>() {
        request.extensions_mut().insert(client.clone());
    }
    request
}

/// Refuses a `Grpc-Timeout` that the handlers would ignore. People write this header by hand.
fn check_timeout(headers: &http::HeaderMap) -> Result<(), Status> {
    let Some(timeout) = headers.get("grpc-timeout") else { return Ok(()) };
    let request = tonic::Request::from_parts(MetadataMap::from_headers(headers.clone()), Default::default(), ());
    let invalid = || format!("invalid grpc-timeout: {}", json::excerpt(timeout.to_str().unwrap_or_default()));
    Call::new(request).deadline.map(drop).ok_or_else(|| Status::invalid_argument(invalid()))
}

/// Reads the HTTP body, and returns the RPC's request as a gRPC message. Its memory is reserved in `kept`.
async fn receive(
    frontend: Arc<Frontend>,
    binding: &'static Binding,
    head: Parts,
    body: axum::body::Body,
    kept: Arc<OnceLock<Reservation>>,
) -> Result<Frame<Bytes>, Status> {
    let (memory, method, bytes_max) =
        (&frontend.memory, binding.rpc.name(), frontend.live.message_limits().request_bytes);
    let (text, _reservation) = memory.receive_http(method, body, bytes_max).await?;
    let options = json::Options { shorthand: Style::of_body(&head.headers).shorthand, bytes_max, skips_unknown: false };
    let encoded = convert(text.len(), || binding.encode(&head.uri, &text, options))?;
    drop(text);
    kept.get_or_init(|| memory.count_request(method, encoded.len()));
    let mut message = BytesMut::with_capacity(PREFIX_BYTES + encoded.len());
    message.put_u8(0);
    message.put_u32(u32::try_from(encoded.len()).unwrap_or(u32::MAX));
    message.put_slice(&encoded);
    Ok(Frame::data(message.freeze()))
}

/// Returns the message of a gRPC response, or its error, which is in the headers or in the trailers.
async fn message_of(response: http::Response<Body>) -> Result<Bytes, Status> {
    let (head, body) = response.into_parts();
    let body = body.collect().await?;
    let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
    if let Some(status) = status.filter(|status| status.code() != Code::Ok) {
        return Err(status);
    }
    let message = body.to_bytes();
    Ok(message.slice(PREFIX_BYTES.min(message.len())..))
}

fn convert<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    match bytes > INLINE_BYTES_MAX {
        true => blocking::in_place(work),
        false => work(),
    }
}
