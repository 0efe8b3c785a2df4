//! Backpressure for append streams: limits the bytes that a follower has received but not yet acknowledged. A disk that
//! is slower than the network then slows down the leader instead of filling the follower's memory.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const WINDOW_BYTES: u32 = 16 << 20;

/// The request side of a stream's flow-control window, which reserves bytes for each incoming request.
#[derive(Clone)]
pub struct Window(Arc<Shared>);

/// The response side of a stream's flow-control window, which releases each request's bytes in order. Dropping it ends
/// the stream.
pub struct Releaser(Arc<Shared>);

struct Shared {
    free: Arc<Semaphore>,
    reserved: Mutex<VecDeque<OwnedSemaphorePermit>>,
}

/// Creates the flow-control window for a new append stream.
pub fn window() -> (Window, Releaser) {
    let free = Arc::new(Semaphore::new(WINDOW_BYTES as usize));
    let shared = Arc::new(Shared { free, reserved: Mutex::default() });
    (Window(shared.clone()), Releaser(shared))
}

impl Window {
    /// Waits until `bytes` fit into the window. A request larger than the window waits until the window is empty.
    /// Returns `false` once the `Releaser` is dropped.
    pub async fn reserve(&self, bytes: usize) -> bool {
        let bytes = u32::try_from(bytes).unwrap_or(WINDOW_BYTES).min(WINDOW_BYTES);
        match self.0.free.clone().acquire_many_owned(bytes).await {
            Ok(permit) => {
                self.0.lock().push_back(permit);
                true
            }
            Err(_) => false,
        }
    }
}

impl Releaser {
    /// Releases the bytes of the oldest unanswered request.
    pub fn release_oldest(&self) {
        let oldest = self.0.lock().pop_front();
        drop(oldest);
    }
}

impl Drop for Releaser {
    fn drop(&mut self) {
        self.0.free.close();
    }
}

impl Shared {
    fn lock(&self) -> parking_lot::MutexGuard<'_, VecDeque<OwnedSemaphorePermit>> {
        self.reserved.lock()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_response_frees_window_capacity() {
        let (window, releaser) = window();
        let half = WINDOW_BYTES as usize / 2;
        for _ in 0..2 {
            assert_eq!(window.reserve(half).now_or_never(), Some(true));
        }
        assert_eq!(window.reserve(1).now_or_never(), None);
        releaser.release_oldest();
        assert_eq!(window.reserve(half).now_or_never(), Some(true));
        assert_eq!(window.reserve(1).now_or_never(), None);
        releaser.release_oldest();
        releaser.release_oldest();
        assert_eq!(window.reserve(usize::MAX).now_or_never(), Some(true), "alone");
        assert_eq!(window.reserve(1).now_or_never(), None);
    }

    #[test]
    fn dropping_the_releaser_ends_a_waiting_reservation() {
        let (window, releaser) = window();
        assert_eq!(window.reserve(usize::MAX).now_or_never(), Some(true));
        let mut waiting = Box::pin(window.reserve(1));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        drop(releaser);
        assert_eq!(waiting.now_or_never(), Some(false));
    }
}
