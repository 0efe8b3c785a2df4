//! Limits the memory that large messages take on their way through the API. They wait for their turn, and small ones never do.
//!
//! Requests of clients and of workers have separate pools, because a client's update keeps its share until a worker has answered it.

mod answer;
mod pool;
mod repeat;
mod request;
mod route;

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::time::{timeout_at, Instant};

pub(super) use self::answer::hold_until_sent;
use self::pool::{Pool, Reservation};
use self::repeat::HasRoom;
pub(super) use self::repeat::Repeat;
pub(super) use self::route::route;
use super::call::Call;
use super::errors::ApiError;
use super::frontend::CALL_TIMEOUT;

/// Size from which on a message is counted.
const LARGE_BYTES: usize = 64 << 10;
const STREAM_WINDOW_BYTES_MAX: usize = 1 << 20;
const WAITING_MAX: usize = 1024;

pub struct Memory {
    clients: Arc<Pool>,
    workers: Arc<Pool>,
    answers: Arc<Pool>,
    /// Places for requests that wait.
    waiting: Semaphore,
    pub(super) windows: Windows,
}

/// Bytes that a client may send before they are read (HTTP/2 flow control).
#[derive(Debug, Clone, Copy)]
pub(super) struct Windows {
    pub(super) stream: u32,
    /// More than all waiting requests can fill. Otherwise they would block those that they wait for.
    pub(super) connection: u32,
}

impl Memory {
    /// `bytes`: the node's memory. The pools are small parts of it, because a payload is copied several times on its way to the disk.
    pub fn new(bytes: usize) -> Self {
        let stream = (bytes / 4096).clamp(LARGE_BYTES, STREAM_WINDOW_BYTES_MAX);
        let waiting = (bytes / 16 / stream).clamp(1, WAITING_MAX);
        let window = |bytes: usize| u32::try_from(bytes).expect("the limits keep it below 2 GiB");
        Self {
            clients: Pool::new(bytes / 64),
            workers: Pool::new(bytes / 64),
            answers: Pool::new(bytes / 16),
            waiting: Semaphore::new(waiting),
            windows: Windows { stream: window(stream), connection: window((waiting + 4) * stream) },
        }
    }

    /// Waits until there is room to read an answer of this size. Keep the result until the handler returns.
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
