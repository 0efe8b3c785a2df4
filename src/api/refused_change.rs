//! Writes audit records for mutating requests that authorization refuses before they reach a handler.

use std::sync::Arc;
use std::time::Duration;

use everstep_auth::{Access, Caller};
use everstep_base::audit::AuditLog;
use everstep_base::listener::Client;
use http::Request;
use proto::codec::Undecoded;
use proto::weight::Shape;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::{Code, Streaming};

use super::interceptor::method_of;

/// Time limit for receiving a refused request's body. After it, the audit record is written without the ids from the
/// body.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The ids of a request with more parts are left out too.
const WEIGHT_MAX: u64 = 1000;

/// Audits a request for which the caller has no role, if the RPC would have changed something.
pub(super) async fn record(log: &Arc<AuditLog>, caller: &Caller, request: Request<Body>, bytes_max: usize) {
    let (head, body) = request.into_parts();
    if !Access::of(head.uri.path()).is_change() {
        return;
    }
    let Some(mut record) = log.begin_call(head.uri.path(), &caller.name, head.extensions.get::<Client>()) else {
        return;
    };
    record.set_result(Code::PermissionDenied);
    let is_compressed = head.headers.get("grpc-encoding").is_some_and(|encoding| encoding == "gzip");
    let encoding = is_compressed.then_some(CompressionEncoding::Gzip);
    let mut messages = Streaming::new_request(Undecoded, body, encoding, Some(bytes_max));
    if let Ok(Ok(Some(message))) = tokio::time::timeout(READ_TIMEOUT, messages.message()).await
        && Shape::of_request(method_of(head.uri.path())).is_none_or(|shape| shape.weigh(&message) <= WEIGHT_MAX)
    {
        record.set_subject(head.uri.path(), &message);
    }
}
