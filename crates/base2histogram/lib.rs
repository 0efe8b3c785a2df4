//! A no-op replacement for the `base2histogram` crate, which openraft uses to record its batch sizes.
//!
//! The real crate fills 25 MB of tables on first use in every process, yet openraft's histograms can only be read with
//! its `runtime-stats` feature, which we do not enable. To use that feature, remove this crate and the `[patch]`
//! section in the root Cargo.toml.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that discards every recorded value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    #[expect(clippy::new_without_default, reason = "openraft calls only new")]
    pub fn new() -> Self {
        Self(PhantomData)
    }

    pub fn record(&mut self, _value: u64) {}

    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Percentiles of the no-op histogram, which are always zero.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not counted")
    }
}

/// A stand-in for the real crate's chart; it draws nothing.
pub struct AsciiChart;

impl AsciiChart {
    #[expect(clippy::new_without_default, reason = "openraft calls only new")]
    pub fn new() -> Self {
        Self
    }

    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
