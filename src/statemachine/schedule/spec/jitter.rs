//! Jitter: delays that spread the actions of schedules with equal times.

use proto::temporal::api::schedule::v1::ScheduleSpec;

use crate::time::{MILLISECOND, nanos_or_zero};

#[derive(Debug)]
pub struct Jitter {
    seed: u64,
    /// Longest delay in milliseconds. 0 if there is no jitter.
    most: i64,
}

impl Jitter {
    pub fn new(spec: &ScheduleSpec, seed: &str) -> Self {
        let seed = seed.bytes().fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        Self { seed, most: (nanos_or_zero(spec.jitter.as_ref()) / MILLISECOND).max(0) }
    }

    pub fn is_none(&self) -> bool {
        self.most == 0
    }

    /// Returns the jitter for a nominal time, in nanoseconds. The delay is less than the maximum jitter and less than
    /// `gap`, the distance to the next nominal time. It depends only on the seed and the arguments, so all replicas
    /// agree.
    pub fn delay(&self, nominal: i64, gap: i64) -> i64 {
        let most = self.most.min(gap / MILLISECOND);
        let scaled = (u128::from(mix(self.seed ^ nominal as u64)) * most as u128) >> 64;
        scaled as i64 * MILLISECOND
    }
}

/// Finalizer of splitmix64: each bit of the input changes about half of the result's bits.
fn mix(mut hash: u64) -> u64 {
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}
