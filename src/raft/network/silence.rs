//! Measures how long a peer has been silent.

use std::time::{Duration, Instant};

/// Tracks how long requests to a peer have been waiting without any response.
#[derive(Default)]
pub struct Silence {
    /// When the peer's silence began: at its last response if other requests were waiting, otherwise at the next
    /// request.
    since: Option<Instant>,
}

impl Silence {
    pub fn request_sent(&mut self) {
        self.since.get_or_insert_with(Instant::now);
    }

    /// Ends the silence, or begins it anew if other requests still wait.
    pub fn answer_received(&mut self, others_wait: bool) {
        self.since = others_wait.then(Instant::now);
    }

    pub fn elapsed(&self) -> Duration {
        self.since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}
