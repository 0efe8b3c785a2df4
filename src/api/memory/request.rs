//! Receives a large request's body only once memory is reserved for it. Until then, HTTP/2 flow control keeps most of
//! the body with the client.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::body::Body;

use super::{LARGE_BYTES, Memory, Pool, REQUEST_BYTES, Reservation, refused, reserve};
use crate::compression::PREFIX_BYTES;
use crate::errors::ApiError;

/// Time limit for a request to get its memory reservation and arrive in full.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

impl Memory {
    /// Buffers a request's message, and reserves its memory: first, if it is large. Returns the body to hand to tonic, and the
    /// reservation to keep until the response is ready. A message that is truncated or longer than `bytes_max` is
    /// passed on for tonic to refuse.
    pub(crate) async fn receive(
        &self,
        method: &str,
        body: Body,
        bytes_max: usize,
    ) -> Result<(Body, Option<Reservation>), Status> {
        let mut message = Incoming { body, received: Bytes::new() };
        message.read(PREFIX_BYTES).await?;
        let Some((is_compressed, length)) = message.prefix().filter(|(_, length)| *length <= bytes_max) else {
            return Ok((message.into_body(), None));
        };
        let decoded =
            |message: &Incoming| if is_compressed { message.gzip_size().clamp(length, bytes_max) } else { length };
        let deadline = Instant::now() + TIMEOUT;
        let reservation = if length < LARGE_BYTES {
            if message.received.len() < PREFIX_BYTES + length {
                // Thousands of messages may be arriving at once, so each counts meanwhile: in its pool, or else as waiting.
                let (pool, bytes) = self.pool_of(method, length);
                let counted = pool.try_reserve(bytes);
                let _place =
                    counted.is_none().then(|| self.waiting_small.try_acquire()).transpose().map_err(|_| refused())?;
                message.read_until(deadline, PREFIX_BYTES + length).await?;
            }
            self.wait(method, decoded(&message), deadline).await?
        } else {
            // gzip stores the uncompressed size in its trailer, so a compressed message reserves the maximum until it
            // has arrived.
            let mut reservation = self.wait(method, if is_compressed { bytes_max } else { length }, deadline).await?;
            message.read_until(deadline, PREFIX_BYTES + length).await?;
            reservation.shrink_to(decoded(&message));
            reservation
        };
        Ok((message.into_body(), Some(reservation)))
    }

    /// Returns the pool for a request with a message of this size, and what the request takes of it.
    pub(super) fn pool_of(&self, method: &str, bytes: usize) -> (&Arc<Pool>, usize) {
        let is_workers = method.starts_with("Respond") || method.starts_with("Record") || method == "ShutdownWorker";
        let pool = match method {
            _ if bytes >= LARGE_BYTES => return (if is_workers { &self.workers } else { &self.clients }, bytes),
            _ if is_workers => &self.small_of_workers,
            "PollWorkflowTaskQueue" | "PollActivityTaskQueue" | "PollNexusTaskQueue" => &self.polls,
            "GetWorkflowExecutionHistory"
            | "QueryWorkflow"
            | "UpdateWorkflowExecution"
            | "ExecuteMultiOperation"
            | "DescribeActivityExecution"
            | "DescribeNexusOperationExecution" => &self.waits,
            // Searches queue for their namespace's threads.
            _ if ["Poll", "List", "Count", "Scan"].iter().any(|verb| method.starts_with(verb)) => &self.waits,
            _ => &self.small_of_clients,
        };
        (pool, REQUEST_BYTES + bytes)
    }

    pub(super) async fn wait(&self, method: &str, bytes: usize, deadline: Instant) -> Result<Reservation, ApiError> {
        let places = if bytes < LARGE_BYTES { &self.waiting_small } else { &self.waiting };
        let (pool, bytes) = self.pool_of(method, bytes);
        if let Some(reservation) = pool.try_reserve(bytes) {
            return Ok(reservation);
        }
        let _place = places.try_acquire().map_err(|_| refused())?;
        reserve(pool, bytes, deadline).await
    }
}

/// The body of a unary gRPC request, and the part of it that has been received so far.
struct Incoming {
    body: Body,
    received: Bytes,
}

impl Incoming {
    /// Reads until at least `bytes` bytes are buffered, or the body ends.
    async fn read(&mut self, bytes: usize) -> Result<(), Status> {
        if self.received.is_empty() {
            self.received = self.next().await?.unwrap_or_default();
        }
        if self.received.len() < bytes {
            let mut buffer = BytesMut::with_capacity(bytes);
            buffer.extend_from_slice(&self.received);
            while buffer.len() < bytes {
                let Some(data) = self.next().await? else { break };
                buffer.extend_from_slice(&data);
            }
            self.received = buffer.freeze();
        }
        Ok(())
    }

    async fn read_until(&mut self, deadline: Instant, bytes: usize) -> Result<(), Status> {
        timeout_at(deadline, self.read(bytes)).await.map_err(|_| ApiError::DeadlineExceeded)?
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        Ok(self.body.frame().await.transpose()?.and_then(|frame| frame.into_data().ok()))
    }

    /// Returns whether the message is compressed, and its length.
    fn prefix(&self) -> Option<(bool, usize)> {
        let [is_compressed, length @ ..] = *self.received.first_chunk::<PREFIX_BYTES>()?;
        Some((is_compressed != 0, u32::from_be_bytes(length) as usize))
    }

    fn gzip_size(&self) -> usize {
        self.received.last_chunk().map_or(0, |size| u32::from_le_bytes(*size) as usize)
    }

    fn into_body(self) -> Body {
        let frames = [Ok::<_, Status>(Frame::data(self.received))];
        let rest = http_body_util::BodyStream::new(self.body);
        Body::new(StreamBody::new(futures::StreamExt::chain(stream::iter(frames), rest)))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::write::GzEncoder;
    use futures::{StreamExt, poll};
    use tonic::Code;

    use super::*;

    const BYTES_MAX: usize = 4 << 20;
    /// A node memory size that gives each request pool 1 MiB.
    const MEMORY: usize = 64 << 20;
    const START: &str = "StartWorkflowExecution";

    fn framed(is_compressed: bool, message: &[u8]) -> Vec<u8> {
        [&[is_compressed.into()][..], &(message.len() as u32).to_be_bytes(), message].concat()
    }

    fn gzipped(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(message).expect("written");
        framed(true, &encoder.finish().expect("finished"))
    }

    fn frames(data: &[u8], frame_bytes: usize) -> impl futures::Stream<Item = Result<Frame<Bytes>, Status>> + use<> {
        let frames: Vec<_> =
            data.chunks(frame_bytes).map(|data| Ok(Frame::data(Bytes::copy_from_slice(data)))).collect();
        stream::iter(frames)
    }

    fn body(data: &[u8]) -> Body {
        Body::new(StreamBody::new(frames(data, 16 << 10)))
    }

    #[tokio::test]
    async fn every_byte_is_passed_on_however_the_body_is_cut() {
        let (small, large) = (framed(false, b"message"), framed(false, &vec![7; LARGE_BYTES]));
        let too_long = [0, 255, 255, 255, 255, 1, 2, 3];
        let followed = [&small[..], &small].concat();
        for data in [&[][..], &small[..3], &small[..8], &small, &followed, &large, &large[..100], &too_long] {
            for frame_bytes in [1, 2, 5, 6, 1 << 20] {
                let body = Body::new(StreamBody::new(frames(data, frame_bytes)));
                let (body, _) = Memory::new(MEMORY).receive(START, body, BYTES_MAX).await.expect("received");
                assert!(body.collect().await.expect("no error").to_bytes() == data, "{} in {frame_bytes}", data.len());
            }
        }
    }

    #[tokio::test]
    async fn a_message_counts_with_its_size_after_decompression() {
        let random: Vec<u8> = (0..200_000).map(|_| rand::random()).collect();
        for (data, bytes) in [
            (framed(false, &[0; 100]), 0),
            (gzipped(&[0; 100]), 0),
            (framed(false, &random), random.len()),
            (gzipped(&vec![0; 2 << 20]), 2 << 20),
            (gzipped(&[random, vec![0; 100_000]].concat()), 300_000),
            (gzipped(&vec![0; 8 << 20]), BYTES_MAX),
        ] {
            let memory = Memory::new(MEMORY);
            let _received = memory.receive(START, body(&data), BYTES_MAX).await.expect("received");
            assert_eq!(memory.clients.used(), bytes);
        }
    }

    #[tokio::test]
    async fn large_requests_wait_but_not_small_ones_nor_workers_and_too_many_are_refused() {
        let (memory, large) = (Memory::new(MEMORY), framed(false, &vec![0; 600_000]));
        let receive = |method, data: &[u8]| Box::pin(memory.receive(method, body(data), BYTES_MAX));
        let first = receive(START, &large).await.expect("there is room");
        let mut waiting: Vec<_> = (0..memory.waiting.available_permits() - 1).map(|_| receive(START, &large)).collect();
        for call in &mut waiting {
            assert!(poll!(call).is_pending());
        }
        assert!(receive(START, &framed(false, b"small")).await.is_ok());
        assert!(receive("RespondWorkflowTaskCompleted", &large).await.is_ok());

        let mut last = receive(START, &large);
        assert!(poll!(&mut last).is_pending());
        assert_eq!(receive(START, &large).await.err().map(|status| status.code()), Some(Code::ResourceExhausted));
        drop(first);
        for call in waiting {
            assert!(call.await.is_ok());
        }
    }

    #[tokio::test]
    async fn small_requests_fill_only_the_pool_of_their_kind() {
        let (memory, small) = (Memory::new(MEMORY), framed(false, &vec![0; 50_000]));
        let receive = |method| Box::pin(memory.receive(method, body(&small), BYTES_MAX));
        let mut held = Vec::new();
        for method in
            ["SignalWorkflowExecution", "UpdateWorkflowExecution", "PollActivityTaskQueue", "RespondQueryTaskCompleted"]
        {
            let before = held.len();
            while let std::task::Poll::Ready(received) = poll!(receive(method)) {
                held.push(received.expect("there is room"));
            }
            assert!((1..=MEMORY / 4 / 50_000).contains(&(held.len() - before)), "{method}");
        }
    }

    #[tokio::test]
    async fn small_requests_count_while_they_arrive() {
        let (memory, small) = (Memory::new(MEMORY), framed(false, &vec![0; 50_000]));
        let begun = || Body::new(StreamBody::new(frames(&small[..100], 100).chain(stream::pending())));
        let mut arriving = Vec::from_iter((0..1000).map(|_| Box::pin(memory.receive(START, begun(), BYTES_MAX))));
        let mut held = 0;
        for call in &mut arriving {
            held += usize::from(poll!(call).is_pending());
        }
        assert!((1..MEMORY / 10 / 50_000).contains(&held), "{held}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stops_sending_loses_its_reservation() {
        let (memory, large) = (Memory::new(MEMORY), framed(false, &vec![0; 600_000]));
        let stalled = Body::new(StreamBody::new(frames(&large[..100], 100).chain(stream::pending())));
        let refused = memory.receive(START, stalled, BYTES_MAX).await.err().map(|status| status.code());
        assert_eq!((refused, memory.clients.used()), (Some(Code::DeadlineExceeded), 0));
    }
}
