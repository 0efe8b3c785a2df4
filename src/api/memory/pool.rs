//! A memory budget, in bytes, that concurrent requests share.

use std::sync::Arc;

use tokio::sync::{Mutex, watch};

/// A byte budget with a FIFO queue of waiters. Unlike a semaphore, it can also be charged for bytes that are already in
/// use, even beyond its limit.
pub(super) struct Pool {
    limit: usize,
    used: watch::Sender<usize>,
    /// Held while a reservation waits, so that reservations are granted in arrival order.
    turn: Mutex<()>,
}

/// Bytes that count as used until this is dropped.
pub(crate) struct Reservation {
    pool: Arc<Pool>,
    bytes: usize,
}

impl Pool {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, used: watch::Sender::new(0), turn: Mutex::new(()) })
    }

    /// Waits until `bytes` fit into the pool. A reservation larger than the pool is granted once the pool is empty.
    pub(super) async fn reserve(self: &Arc<Self>, bytes: usize) -> Reservation {
        let _turn = self.turn.lock().await;
        if !self.has_room(bytes) {
            metrics::counter!("everstep_memory_waits_total").increment(1);
            self.used.subscribe().wait_for(|used| self.fits(*used, bytes)).await.expect("the pool has the sender");
        }
        self.charge(bytes)
    }

    /// Reserves `bytes` if they fit and nobody waits.
    pub(super) fn try_reserve(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        let _turn = self.turn.try_lock().ok()?;
        self.has_room(bytes).then(|| self.charge(bytes))
    }

    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.fits(*self.used.borrow(), bytes)
    }

    fn fits(&self, used: usize, bytes: usize) -> bool {
        used == 0 || used + bytes <= self.limit
    }

    /// Reserves `bytes` without waiting, even if that exceeds the pool's limit.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Reservation {
        self.used.send_modify(|used| *used += bytes);
        Reservation { pool: self.clone(), bytes }
    }

    #[cfg(test)]
    pub(super) fn used(&self) -> usize {
        *self.used.borrow()
    }
}

impl Reservation {
    pub(super) fn shrink_to(&mut self, bytes: usize) {
        let freed = self.bytes.saturating_sub(bytes);
        self.bytes -= freed;
        self.pool.used.send_modify(|used| *used -= freed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn reservations_are_fifo_and_an_oversized_one_waits_for_an_empty_pool() {
        let pool = Pool::new(10);
        let first = pool.reserve(6).await;
        let (mut too_large, mut small) = (pin!(pool.reserve(11)), pin!(pool.reserve(1)));
        assert!(poll!(&mut too_large).is_pending());
        assert!(poll!(&mut small).is_pending(), "it fits, but must not overtake");
        drop(first);
        let mut alone = too_large.await;
        assert!(poll!(&mut small).is_pending());
        alone.shrink_to(9);
        let _small = small.await;
        assert_eq!(pool.used(), 10);
    }
}
