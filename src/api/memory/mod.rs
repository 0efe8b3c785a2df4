//! Backpressure for gRPC messages, which bounds the memory that they use on their way through the API. A request must reserve
//! its size in a pool, and waits while the pool is full.
//!
//! Clients, workers and responses have separate pools, because a client's update request holds its reservation until a worker
//! has handled the update. With one pool, waiting updates could lock out the very worker requests that they wait for. Small
//! requests have pools of their own, so that they never wait behind large ones, nor behind long polls.
//!
//! A waiting request is not read from its connection, so HTTP/2 flow control leaves most of its bytes with the client
//! (`request`). A response's size is often known only after it has been built; if the pool is full then, a read-only
//! RPC drops the response and runs again later (`repeat`). The HTTP API's bodies use the same pools (`http_body`).

mod answer;
mod http_body;
mod pool;
mod repeat;
mod request;
mod route;

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

pub(super) use self::answer::hold_until_sent;
pub(super) use self::http_body::Reserved;
use self::pool::Pool;
pub(super) use self::pool::Reservation;
use self::repeat::HasRoom;
pub(super) use self::repeat::Repeat;
pub(super) use self::route::{reserve_decoded, route};
use super::call::Call;
use super::errors::ApiError;
use super::frontend::CALL_TIMEOUT;

/// Messages of this size or more count as large.
const LARGE_BYTES: usize = 64 << 10;
/// What a request takes beside its message: its stream, its headers and its task.
const REQUEST_BYTES: usize = 8 << 10;
const STREAM_WINDOW_BYTES_MAX: usize = 1 << 20;
const WAITING_MAX: usize = 1024;

pub struct Memory {
    clients: Arc<Pool>,
    workers: Arc<Pool>,
    small_of_clients: Arc<Pool>,
    small_of_workers: Arc<Pool>,
    /// For small requests that may wait long: workers' polls, and clients' waits for results.
    polls: Arc<Pool>,
    waits: Arc<Pool>,
    answers: Arc<Pool>,
    /// For the parts of decoded requests. A request is refused while this pool is full.
    decoded: Arc<Pool>,
    /// For completions that are put together from pages, whose last page may hold a part of `workers`.
    joined: Arc<Pool>,
    /// The memory of which all these are fractions.
    pub bytes: usize,
    /// Limit how many large and how many small requests may wait for memory. Further requests are refused. Large ones get fewer
    /// places, because every connection may buffer a stream window for each.
    waiting: Semaphore,
    waiting_small: Semaphore,
    pub(super) windows: Windows,
}

/// HTTP/2 flow-control windows: how many bytes a client may send before the server has read them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Windows {
    pub(super) stream: u32,
    /// The connection window is larger than the stream windows of all waiting requests together. Otherwise waiting
    /// requests could use it up, and stall the admitted requests whose memory they are waiting for.
    pub(super) connection: u32,
}

impl Memory {
    /// Sizes the pools for a node with `bytes` of memory. Each pool gets only a small fraction, because a payload is
    /// copied several times on its way to the disk.
    pub fn new(bytes: usize) -> Self {
        let stream = (bytes / 4096).clamp(LARGE_BYTES, STREAM_WINDOW_BYTES_MAX);
        let waiting = (bytes / 64 / stream).clamp(1, WAITING_MAX);
        let window = |bytes: usize| u32::try_from(bytes).expect("the limits keep it below 2 GiB");
        Self {
            clients: Pool::new(bytes / 64),
            workers: Pool::new(bytes / 64),
            small_of_clients: Pool::new(bytes / 32),
            small_of_workers: Pool::new(bytes / 32),
            polls: Pool::new(bytes / 4),
            waits: Pool::new(bytes / 4),
            answers: Pool::new(bytes / 16),
            decoded: Pool::new(bytes / 8),
            joined: Pool::new(bytes / 64),
            bytes,
            waiting: Semaphore::new(waiting),
            waiting_small: Semaphore::new((bytes / 16 / LARGE_BYTES).clamp(1, WAITING_MAX)),
            windows: Windows { stream: window(stream), connection: window((waiting + 4) * stream) },
        }
    }

    pub(super) async fn reserve_joined(&self, bytes: usize) -> Result<Reservation, ApiError> {
        reserve(&self.joined, bytes, Instant::now() + CALL_TIMEOUT).await
    }

    /// Waits until the response pool has capacity for a response of this size. Keep the reservation until the handler
    /// returns.
    pub(super) async fn reserve_answer<T>(
        &self,
        call: &Call<T>,
        bytes: usize,
    ) -> Result<Option<Reservation>, ApiError> {
        match bytes < LARGE_BYTES || call.extensions.get::<HasRoom>().is_some() {
            true => Ok(None),
            false => reserve(&self.answers, bytes, call.until(CALL_TIMEOUT)).await.map(Some),
        }
    }
}

async fn reserve(pool: &Arc<Pool>, bytes: usize, deadline: Instant) -> Result<Reservation, ApiError> {
    timeout_at(deadline, pool.reserve(bytes)).await.map_err(|_| refused())
}

fn refused() -> ApiError {
    metrics::counter!("everstep_memory_refusals_total").increment(1);
    ApiError::Overloaded
}
