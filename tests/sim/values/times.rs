//! Durations, timestamps and cron schedules.

use prost_types::{Duration, Timestamp};
use statemachine::time::{MILLISECOND, MINUTE, SECOND, TIMEOUT_MAX, duration, timestamp};

use super::Draw;
use crate::api::ID_BYTES_MAX;
use crate::known_faults::KnownFault;

/// The longest duration that protobuf defines: 10,000 years.
const SECONDS_MAX: i64 = 315_576_000_000;

/// Seconds and nanoseconds of durations that are not negative. The wire format allows more than protobuf defines.
const ODD_DURATIONS: [(i64, i32); 9] = [
    (0, 0),
    (0, 1),
    (0, i32::MAX),
    (TIMEOUT_MAX / SECOND - 1, 999_999_999),
    (TIMEOUT_MAX / SECOND + 1, 0),
    (i64::MAX / SECOND, 0),
    (SECONDS_MAX, 999_999_999),
    (i64::MAX, 0),
    (i64::MAX, i32::MAX),
];

const WRONG_DURATIONS: [(i64, i32); 6] =
    [(0, -1), (-1, 0), (1, -1), (-1, i32::MAX), (-SECONDS_MAX, 0), (i64::MIN, i32::MIN)];

/// Extreme timestamps: the epoch, the limits of 64-bit nanoseconds, of protobuf's years 1 to 9999 and of the wire
/// format, and the last year that calendars support.
const ODD_TIMES: [(i64, i32); 10] = [
    (0, 0),
    (-1, 999_999_999),
    (i64::MAX / SECOND, 0),
    (i64::MIN / SECOND, 0),
    (-62_135_596_800, 0),
    (253_402_300_799, 999_999_999),
    (i64::MAX, i32::MAX),
    (i64::MIN, i32::MIN),
    (4_133_980_799, 0),
    (1_767_225_600, -1),
];

/// The longest wait that a cron schedule can have.
const LONGEST_CRON: &str = "@every 2562047h";

const ODD_CRONS: [&str; 12] = [
    "@yearly",
    "@every 1ns",
    LONGEST_CRON,
    "@every 1.5s",
    "0 0 29 2 *",
    "0 0 30 2 *",
    "59 23 31 DEC SAT",
    "*/59 0-23/23 ? * 0-6",
    "CRON_TZ=Australia/Lord_Howe 30 2 * * *",
    "TZ=Pacific/Apia @daily",
    "  *  * * * *  ",
    "0/9223372036854775807 * * * *",
];

const WRONG_CRONS: [&str; 7] =
    [" ", "@every", "@every -1s", "CRON_TZ=語", "à * * * *", "*/0 * * * *", "@every 99999999999999999999h"];

impl Draw<'_> {
    /// Returns one of the plain durations, in ns, or an odd or wrong one.
    pub fn duration_of<const N: usize>(&mut self, plain: [i64; N]) -> Duration {
        let (seconds, nanos) = if self.is_wrong() {
            self.random.one_of(WRONG_DURATIONS)
        } else if self.is_odd() {
            self.random.one_of(ODD_DURATIONS)
        } else {
            return duration(self.random.one_of(plain));
        };
        Duration { seconds, nanos }
    }

    /// Returns a duration in `chance` percent of the cases.
    pub fn duration(&mut self, chance: u64) -> Option<Duration> {
        self.maybe(chance, |draw| draw.duration_of([MILLISECOND, SECOND, 3 * SECOND, 30 * SECOND, 10 * MINUTE]))
    }

    /// Returns a time between `from` and `to` ns from now, or an odd one.
    pub fn time(&mut self, from: i64, to: i64) -> Timestamp {
        if self.is_odd() {
            let (seconds, nanos) = self.random.one_of(ODD_TIMES);
            return Timestamp { seconds, nanos };
        }
        timestamp(self.world.now + self.random.between(from, to))
    }

    /// Returns the execution timeout of a workflow with this cron schedule.
    pub fn execution_timeout(&mut self, cron: &str) -> Option<Duration> {
        // A child is started on another shard, which may have an older format.
        let overflows = cron == LONGEST_CRON && KnownFault::CronWaitOverflows.is_in(self.world.oldest_format());
        self.duration(12).filter(|_| !overflows)
    }

    pub fn cron(&mut self) -> String {
        if self.is_wrong() {
            self.random.one_of(WRONG_CRONS).into()
        } else if self.is_wrong() {
            "0,".repeat(ID_BYTES_MAX) + "0 * * * *"
        } else if self.is_odd() || self.is_odd() {
            self.random.one_of(ODD_CRONS).into()
        } else {
            self.random.one_of(["@every 2s", "* * * * *", "@every 20s"]).into()
        }
    }
}
