//! Lets requests to Temporal's services wait for memory before they are read, and counts what they take once decoded.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response, Uri};
use proto::unary::Check;
use proto::weight::Shape;
use statemachine::budget::{BYTES_PER_WEIGHT, limit_weight};
use tonic::Status;
use tonic::body::Body;
use tower::{Service, ServiceExt};

use super::{LARGE_BYTES, Reservation, Reserved, refused};
use crate::Frontend;
use crate::errors::ApiError;
use crate::interceptor::{TEMPORAL_PREFIX, method_of};

/// A shorter message is not weighed.
const WEIGHED_BYTES_MIN: usize = 4 << 10;

/// Passes a request of at most `bytes_max` to its gRPC service.
pub(crate) fn route(
    routes: impl Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send> + Send + 'static,
    frontend: Arc<Frontend>,
    request: Request<Body>,
    bytes_max: usize,
) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
    if !request.uri().path().starts_with(TEMPORAL_PREFIX) {
        return routes.oneshot(request).boxed();
    }
    let answer = async move {
        let (mut parts, body) = request.into_parts();
        let received = match parts.extensions.get::<Reserved>() {
            Some(_) => Ok((body, None)),
            None => frontend.memory.receive(method_of(parts.uri.path()), body, bytes_max).await,
        };
        let decoded: Arc<dyn Check> =
            Arc::new(Decoded { frontend, uri: parts.uri.clone(), reservation: OnceLock::new() });
        parts.extensions.insert(decoded.clone());
        match received {
            Ok((body, _reservation)) => routes.oneshot(Request::from_parts(parts, body)).await,
            Err(status) => Ok(status.into_http()),
        }
    };
    answer.boxed()
}

/// Holds the memory for a request's parts. An empty link has two bytes on the wire, and hundreds in memory.
struct Decoded {
    frontend: Arc<Frontend>,
    uri: Uri,
    reservation: OnceLock<Option<Reservation>>,
}

impl Check for Decoded {
    fn check(&self, encoded: &[u8]) -> Result<(), Status> {
        if encoded.len() >= WEIGHED_BYTES_MIN {
            self.reservation.set(reserve_decoded(&self.frontend, method_of(self.uri.path()), encoded)?).ok();
        }
        Ok(())
    }
}

/// Reserves the memory for decoding the request of an RPC, or refuses the request.
pub(crate) fn reserve_decoded(
    frontend: &Frontend,
    method: &str,
    encoded: &[u8],
) -> Result<Option<Reservation>, ApiError> {
    let weight = Shape::of_request(method).map_or(0, |shape| shape.weigh(encoded));
    // This is above the limit of an op, so that a workflow task with too many commands fails with that reason.
    limit_weight(weight, frontend.live.entry_steps() / 2)?;
    match ((weight * BYTES_PER_WEIGHT) as usize, &frontend.memory.decoded) {
        (..LARGE_BYTES, _) => Ok(None),
        (bytes, pool) if pool.has_room(0) => Ok(Some(pool.charge(bytes))),
        _ => Err(refused()),
    }
}
