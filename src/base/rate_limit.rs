//! Rate limits. [`TokenBucket`] only computes, and its caller decides what happens at the limit. [`Pacer`] makes tasks
//! wait.
//!
//! Crates such as `governor` don't fit, because rates change while a bucket is in use, and matching puts tokens back.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// A point in time: an [`Instant`], or nanoseconds as matching counts them.
pub trait Time: Copy + Ord {
    /// Returns the seconds from `earlier` to `self`, or 0 if `earlier` is in fact later.
    fn seconds_since(self, earlier: Self) -> f64;
    fn plus_nanos(self, nanos: i64) -> Self;
}

impl Time for Instant {
    fn seconds_since(self, earlier: Self) -> f64 {
        self.saturating_duration_since(earlier).as_secs_f64()
    }

    fn plus_nanos(self, nanos: i64) -> Self {
        self + Duration::from_nanos(nanos.unsigned_abs())
    }
}

impl Time for i64 {
    fn seconds_since(self, earlier: Self) -> f64 {
        self.saturating_sub(earlier).max(0) as f64 / 1e9
    }

    fn plus_nanos(self, nanos: i64) -> Self {
        self.saturating_add(nanos)
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Limit {
    pub per_second: f64,
    /// Capacity of the bucket: the tokens that can be taken at once after a pause.
    pub burst: f64,
}

impl Limit {
    /// Returns a limit whose burst is one second's tokens, but at least one. A rate that is not a positive number
    /// allows nothing.
    pub fn per_second(rate: f64) -> Self {
        match rate.is_finite() && rate > 0.0 {
            true => Self { per_second: rate, burst: rate.max(1.0) },
            false => Self { per_second: 0.0, burst: 0.0 },
        }
    }
}

/// Gains tokens at a constant rate, up to its capacity. Taking more than it holds leaves a debt, which later tokens pay
/// off.
#[derive(Debug, Clone)]
pub struct TokenBucket<T> {
    limit: Limit,
    tokens: f64,
    refilled: T,
}

impl<T: Time> TokenBucket<T> {
    pub fn full(now: T, limit: Limit) -> Self {
        Self { limit, tokens: limit.burst, refilled: now }
    }

    pub fn empty(now: T, limit: Limit) -> Self {
        Self { limit, tokens: 0.0, refilled: now }
    }

    /// Changes the limit. The new rate also counts for the time since the last refill.
    pub fn set_limit(&mut self, limit: Limit) {
        self.limit = limit;
        self.tokens = self.tokens.min(limit.burst);
    }

    /// Changes the limit from now on.
    pub fn set_limit_from(&mut self, now: T, limit: Limit) {
        if limit != self.limit {
            self.refill(now);
            self.set_limit(limit);
        }
    }

    pub fn has_token(&mut self, now: T) -> bool {
        self.refill(now);
        // Allow for rounding errors: a token must be available at the time that `next_token` returned.
        self.tokens >= 1.0 - 1e-9
    }

    /// Takes a token if there is one.
    pub fn try_take(&mut self, now: T) -> bool {
        let has_token = self.has_token(now);
        self.take(if has_token { 1.0 } else { 0.0 });
        has_token
    }

    /// Takes tokens out, or puts them back if their number is negative.
    pub fn take(&mut self, tokens: f64) {
        self.tokens = (self.tokens - tokens).min(self.limit.burst);
    }

    /// Returns the time of the next token, or `None` if the rate is zero.
    pub fn next_token(&self, now: T) -> Option<T> {
        (self.limit.per_second > 0.0).then(|| self.time_of(1.0, now))
    }

    /// Returns the time at which the bucket holds this many tokens.
    fn time_of(&self, tokens: f64, now: T) -> T {
        let missing = (tokens - self.tokens).max(0.0);
        now.max(self.refilled).plus_nanos((missing / self.limit.per_second * 1e9).ceil() as i64)
    }

    fn refill(&mut self, now: T) {
        let gained = now.seconds_since(self.refilled) * self.limit.per_second;
        self.tokens = (self.tokens + gained).min(self.limit.burst);
        self.refilled = self.refilled.max(now);
    }
}

/// A rate that several tasks share. Each task waits for its turn, in order of arrival.
pub struct Pacer(Option<Mutex<TokenBucket<Instant>>>);

impl Pacer {
    /// Lowest rate: one token an hour.
    const RATE_MIN: f64 = 1.0 / 3600.0;
    /// How many seconds' worth of tokens an idle pacer saves up, so that a late timer does not lower the rate.
    const BURST_SECONDS: f64 = 0.1;

    /// Creates a pacer for `rate` tokens per second. A rate that is not positive means no limit.
    pub fn per_second(rate: f64) -> Self {
        let per_second = rate.clamp(Self::RATE_MIN, f64::MAX);
        let limit = Limit { per_second, burst: per_second * Self::BURST_SECONDS };
        Self((rate > 0.0).then(|| Mutex::new(TokenBucket::empty(Instant::now(), limit))))
    }

    pub fn unlimited() -> Self {
        Self(None)
    }

    /// Waits until the tokens of all earlier callers are paid for. The caller's own tokens delay the next caller.
    pub async fn take(&self, tokens: f64) {
        let now = Instant::now();
        let turn = self.reserve(now, tokens);
        if turn > now {
            sleep_until(turn).await;
        }
    }

    fn reserve(&self, now: Instant, tokens: f64) -> Instant {
        let Some(bucket) = &self.0 else { return now };
        let mut bucket = bucket.lock();
        bucket.refill(now);
        let turn = bucket.time_of(0.0, now);
        bucket.take(tokens);
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_rate_holds_for_all_tasks_together() {
        let (pacer, begun) = (Pacer::per_second(1000.0), Instant::now());
        futures::future::join_all((0..11).map(|_| pacer.take(500.0))).await;
        assert_eq!(begun.elapsed().as_secs(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn turns_are_spread_evenly() {
        let (pacer, begun) = (Pacer::per_second(4.0), Instant::now());
        let turns = [0, 1, 2, 3, 4].map(|_| pacer.reserve(begun, 1.0) - begun);
        assert_eq!(turns, [0, 250, 500, 750, 1000].map(Duration::from_millis));
    }

    #[test]
    fn a_long_pause_is_not_made_up_for() {
        let (pacer, later) = (Pacer::per_second(1000.0), Instant::now() + Duration::from_secs(60));
        assert_eq!((0..).take_while(|_| pacer.reserve(later, 1.0) <= later).count(), 101);
    }

    #[tokio::test(start_paused = true)]
    async fn odd_rates_wait_an_hour_at_most() {
        for (rate, seconds) in [(0.0, 0), (-1.0, 0), (f64::NAN, 0), (f64::INFINITY, 0), (1e-300, 3600)] {
            let (pacer, now) = (Pacer::per_second(rate), Instant::now());
            pacer.reserve(now, 1.0);
            assert_eq!((pacer.reserve(now, 1.0) - now).as_secs(), seconds, "{rate}");
        }
    }
}
