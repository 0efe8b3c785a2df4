//! Receives the body of a request to the HTTP API, under the same rules as a gRPC message: a large one is read only
//! once memory is reserved for it.

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Body as _;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::request::TIMEOUT;
use super::{LARGE_BYTES, Memory, Reservation};

/// Request extension that marks a gRPC request whose sender keeps the reservation for its message. Reserving again
/// could wait for ever for the memory that the first reservation holds.
#[derive(Clone, Copy)]
pub(crate) struct Reserved;

impl Memory {
    /// Returns the body of a request for the RPC `method`, and the reservation to keep as long as the body.
    pub(crate) async fn receive_http(
        &self,
        method: &str,
        mut body: Body,
        bytes_max: usize,
    ) -> Result<(Bytes, Option<Reservation>), Status> {
        let deadline = Instant::now() + TIMEOUT;
        let announced = body.size_hint().exact().map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let (mut received, mut reservation) = (BytesMut::new(), None);
        loop {
            let bytes = received.len().max(announced.unwrap_or_default());
            if bytes > bytes_max {
                return Err(Status::invalid_argument("http: request body too large"));
            }
            if bytes >= LARGE_BYTES && reservation.is_none() {
                // A body without `Content-Length` reserves the maximum.
                let bytes = announced.unwrap_or(bytes_max);
                reservation = Some(self.wait(method, bytes, deadline).await?);
            }
            let late = |_| Status::deadline_exceeded("the request body did not arrive in time");
            let Some(frame) = timeout_at(deadline, body.frame()).await.map_err(late)? else {
                if reservation.is_none() {
                    reservation = Some(self.wait(method, received.len(), deadline).await?);
                }
                return Ok((received.freeze(), reservation));
            };
            let frame = frame.map_err(|error| Status::invalid_argument(format!("cannot read the body: {error}")))?;
            received.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    }

    /// Charges a request that is already in memory to its pool, without waiting.
    pub(crate) fn count_request(&self, method: &str, bytes: usize) -> Reservation {
        let (pool, bytes) = self.pool_of(method, bytes);
        pool.charge(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::{StreamExt, poll, stream};
    use tonic::Code;

    use super::*;

    const BYTES_MAX: usize = 1 << 20;
    /// A node memory size that gives each request pool 1 MiB.
    const MEMORY: usize = 64 << 20;
    const START: &str = "StartWorkflowExecution";

    fn chunks() -> impl futures::Stream<Item = Result<Bytes, Status>> {
        stream::repeat(Ok(Bytes::from(vec![b' '; LARGE_BYTES])))
    }

    #[tokio::test]
    async fn a_large_body_waits_for_memory_and_a_small_one_does_not() {
        let memory = Memory::new(MEMORY);
        let receive = |bytes| memory.receive_http(START, vec![b' '; bytes].into(), BYTES_MAX);
        let first = receive(600_000).await.expect("there is room");
        let mut second = pin!(receive(600_000));
        assert!(poll!(&mut second).is_pending());
        assert!(receive(LARGE_BYTES - 1).await.is_ok());
        drop(first);
        assert_eq!(second.await.expect("there is room again").0.len(), 600_000);
    }

    #[tokio::test(start_paused = true)]
    async fn an_endless_or_stalled_body_is_refused_and_frees_its_memory() {
        let (memory, stalled) = (Memory::new(MEMORY), chunks().take(2).chain(stream::pending()));
        for (body, code) in
            [(Body::from_stream(chunks()), Code::InvalidArgument), (Body::from_stream(stalled), Code::DeadlineExceeded)]
        {
            let refused = memory.receive_http(START, body, BYTES_MAX).await.err().map(|status| status.code());
            assert_eq!((refused, memory.clients.used()), (Some(code), 0));
        }
    }
}
