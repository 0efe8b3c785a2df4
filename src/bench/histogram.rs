//! Histogram of durations, to three significant digits.

use std::time::Duration;

/// Records microseconds and reports milliseconds.
#[derive(Debug, Clone)]
pub struct Histogram(hdrhistogram::Histogram<u64>);

impl Default for Histogram {
    fn default() -> Self {
        Self(hdrhistogram::Histogram::new(3).expect("three digits are supported"))
    }
}

impl Histogram {
    pub fn record(&mut self, value: Duration) {
        self.0 += value.as_micros() as u64;
    }

    pub fn add(&mut self, other: &Self) {
        self.0 += &other.0;
    }

    /// Returns the latency in milliseconds at a quantile between 0 and 1, or 0 if the histogram is empty.
    pub fn percentile(&self, share: f64) -> f64 {
        self.0.value_at_quantile(share) as f64 / 1000.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn max(&self) -> f64 {
        self.0.max() as f64 / 1000.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_within_a_thousandth() {
        let mut histogram = Histogram::default();
        for micros in 1..=100_000 {
            histogram.record(Duration::from_micros(micros));
        }
        for (share, expected) in [(0.5, 50.0), (0.95, 95.0), (0.99, 99.0)] {
            let found = histogram.percentile(share);
            assert!((found / expected - 1.0).abs() < 0.001, "{share}: {found}");
        }
        assert!((100.0..100.1).contains(&histogram.max()));
        assert_eq!(Histogram::default().percentile(0.5), 0.0);
    }
}
