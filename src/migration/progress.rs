//! Reports the progress of a pass over runs on standard error, with an estimate of the time that is left.

use std::time::Duration;

use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(2);

pub struct Progress {
    verb: &'static str,
    noun: &'static str,
    total: i64,
    done: i64,
    began: Instant,
    printed: Instant,
}

impl Progress {
    pub fn new(verb: &'static str, total: i64) -> Self {
        Self { verb, noun: "runs", total, done: 0, began: Instant::now(), printed: Instant::now() }
    }

    pub fn of_files(total: usize) -> Self {
        Self { noun: "files", ..Self::new("read", total as i64) }
    }

    /// For a pass whose lists cannot all be counted beforehand.
    pub fn without_total(verb: &'static str, noun: &'static str) -> Self {
        Self { noun, ..Self::new(verb, 0) }
    }

    /// Counts a run or a file.
    pub fn advance(&mut self) {
        self.done += 1;
        if self.printed.elapsed() >= INTERVAL {
            self.printed = Instant::now();
            eprintln!("{}", self.line(self.began.elapsed()));
        }
    }

    fn line(&self, elapsed: Duration) -> String {
        // The source may have got more runs since they were counted.
        let (verb, done, total) = (self.verb, self.done, self.total.max(self.done));
        let rate = done as f64 / elapsed.as_secs_f64();
        if self.total == 0 {
            return format!("{verb} {done} {}, {rate:.0} a second", self.noun);
        }
        let left = ((total - done) as f64 / rate).ceil();
        let left = if left < 120.0 { format!("{left} s") } else { format!("{} min", (left / 60.0).round()) };
        format!("{verb} {done} of {total} {}, {rate:.0} a second, about {left} left", self.noun)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_rate() {
        let line = |done, total| Progress { done, ..Progress::new("copied", total) }.line(Duration::from_secs(10));
        assert_eq!(line(1000, 1500), "copied 1000 of 1500 runs, 100 a second, about 5 s left");
        assert_eq!(line(1000, 61_000), "copied 1000 of 61000 runs, 100 a second, about 10 min left");
        assert_eq!(line(1000, 900), "copied 1000 of 1000 runs, 100 a second, about 0 s left");
    }
}
