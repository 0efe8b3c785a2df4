//! Replaces `src/periodic.rs`, whose seconds count from the start of the process. A run must depend on its seed alone.

use std::time::Duration;

pub use tokio::time::sleep as wait;
use tokio::time::Instant;

pub fn next(period: Duration) -> Instant {
    Instant::now() + period
}
