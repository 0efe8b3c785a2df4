//! The node's clock: the wall clock, corrected by comparison with the other nodes. A leader puts this clock's time into
//! each proposal, and `apply` sees only the proposal's time.
//!
//! If a leader followed a wall clock that was set an hour ahead, timers would fire early. So a jump of the wall clock
//! is ignored at first, and triggers a comparison with the other nodes. The jump is followed once it has lasted a few
//! seconds and a majority shows the same time. A node whose wall clock differs from the majority's uses the majority's
//! time. A single-node cluster has nothing to compare with, and follows every lasting jump. Time that the machine
//! spends suspended does not count as a jump.
//!
//! A shard's time never goes backwards and never stops: if the leader's clock is behind, the shard's time continues
//! from its last log entry (`in_shard`).

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

use crate::platform::time_asleep;
use crate::{quorum, simulation};

/// The target of this file's log lines, as log filters name it.
const TARGET: &str = "everstep::cluster::clock";

/// Largest wall clock correction that is followed immediately, in nanoseconds. A larger change counts as a jump.
const STEP_MAX: i64 = 1_000_000_000;
/// Time that a jump must last before it is followed: a clock that is being set may change several times.
const JUMP_MIN: Duration = Duration::from_secs(3);
/// How long after startup a node trusts its own clock even though it could not compare it with a majority.
const TRUST_AFTER: Duration = Duration::from_secs(60);

static CLOCK: Mutex<Clock> = Mutex::new(Clock::new());

/// The clock of one simulated node.
pub struct NodeClock(Mutex<Clock>);

impl Default for NodeClock {
    fn default() -> Self {
        Self(Mutex::new(Clock::new()))
    }
}

fn with_clock<T>(look: impl FnOnce(&mut Clock) -> T) -> T {
    match simulation::current() {
        Some(simulator) => look(&mut simulator.clock().0.lock()),
        None => look(&mut CLOCK.lock()),
    }
}

/// Returns the corrected time in nanoseconds since the epoch.
pub fn now() -> i64 {
    with_clock(|clock| clock.read(wall(), moment()))
}

/// A reading of the wall clock, for comparison with other clocks.
#[derive(Clone, Copy)]
pub struct Reading {
    wall: i64,
    at: Instant,
}

impl Reading {
    pub fn take() -> Self {
        Self { wall: wall(), at: moment() }
    }

    /// Returns how many nanoseconds another node's clock is ahead, given that it has just reported `time`.
    pub fn ahead(&self, time: i64) -> i64 {
        time.saturating_sub(self.wall).saturating_sub(nanos(moment().saturating_duration_since(self.at)))
    }
}

/// Compares the wall clock with the other nodes' clocks. `ahead` has the offset of each node that responded. `nodes` is
/// the cluster size, including this node and the nodes that did not respond.
pub fn compare(own: Reading, ahead: &[i64], nodes: usize) {
    with_clock(|clock| clock.compare(own, ahead, nodes));
}

/// Returns the time that a majority of the nodes agrees on, as an offset from the local clock. `None` if no majority
/// agrees.
pub fn majority_time(ahead: &[i64], nodes: usize) -> Option<i64> {
    let most = quorum::majority_of(nodes);
    let sorted = with_own(ahead);
    let together = sorted.windows(most).find(|few| few[most - 1].saturating_sub(few[0]) <= STEP_MAX)?;
    Some(together[most / 2])
}

fn with_own(ahead: &[i64]) -> Vec<i64> {
    let mut all: Vec<i64> = ahead.iter().copied().chain([0]).collect();
    all.sort_unstable();
    all
}

/// Returns the uncorrected wall clock in nanoseconds since the epoch.
pub fn wall() -> i64 {
    match simulation::current() {
        Some(simulator) => simulator.wall(),
        None => nanos(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()),
    }
}

/// Converts a duration to nanoseconds, saturating at the 64-bit limit (292 years).
pub fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Returns the monotonic time plus the time that the machine was suspended. The wall clock keeps running during a
/// suspend, and that must not look like a jump.
fn moment() -> Instant {
    Instant::now() + simulation::current().map_or_else(time_asleep, |_| Duration::ZERO)
}

/// Like `moment`, on the runtime's clock, for leases, which a suspend must not lengthen. No timer may wait for such a time.
pub fn lease_time() -> tokio::time::Instant {
    tokio::time::Instant::now() + simulation::current().map_or_else(time_asleep, |_| Duration::ZERO)
}

/// Returns the current time for a shard that this node leads, which is never behind the time `known` from its log
/// entries. Until this node's clock is trusted, the result is derived from the log entries alone.
pub fn in_shard(known: i64) -> i64 {
    let now = now();
    if known > 0 && !is_trusted() { known } else { now.max(known) }
}

/// Returns whether this node's clock is trusted: it has been compared with a majority since startup, or `TRUST_AFTER`
/// has passed without a comparison.
pub fn is_trusted() -> bool {
    with_clock(|clock| clock.is_trusted(moment()))
}

/// Returns whether a clock comparison is due: the clock is not trusted yet, or it has jumped since the last comparison.
pub fn needs_comparison() -> bool {
    with_clock(|clock| {
        let at = moment();
        clock.read(wall(), at);
        clock.needs_comparison(at)
    })
}

struct Clock {
    /// Last trusted time, and when it was read.
    known: Option<(i64, Instant)>,
    /// A wall clock jump that is being ignored: its size, and when it was noticed.
    jump: Option<(i64, Instant)>,
    /// Result of the last comparison. `None` until a majority of the cluster has taken part in one.
    compared: Option<Comparison>,
    /// Time of the first reading.
    first_read: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    /// Most nodes show the same time as this one.
    Agrees,
    /// Most nodes show another time.
    Differs,
    /// No majority agrees on a time, or the local clock has jumped since.
    Unknown,
}

impl Clock {
    const fn new() -> Self {
        Self { known: None, jump: None, compared: None, first_read: None }
    }

    fn read(&mut self, wall: i64, at: Instant) -> i64 {
        self.first_read.get_or_insert(at);
        let Some(expected) = self.expected(at) else { return self.believe(wall, at) };
        let ahead = wall.saturating_sub(expected);
        if ahead.abs() <= STEP_MAX {
            return self.believe(wall, at);
        }
        match self.jump {
            Some((before, since)) if (ahead - before).abs() <= STEP_MAX => {
                if at.saturating_duration_since(since) >= JUMP_MIN && self.may_jump() {
                    tracing::warn!(target: TARGET, seconds = ahead / STEP_MAX, "following the wall clock after its jump has lasted");
                    return self.believe(wall, at);
                }
            }
            _ => {
                tracing::warn!(target: TARGET, seconds = ahead / STEP_MAX, "the wall clock jumped; ignoring it for now");
                self.jump = Some((ahead, at));
                self.compared = self.compared.map(|_| Comparison::Unknown);
            }
        }
        expected
    }

    /// Returns the time expected from the last trusted reading.
    fn expected(&self, at: Instant) -> Option<i64> {
        let (known, then) = self.known?;
        Some(known.saturating_add(nanos(at.saturating_duration_since(then))))
    }

    fn believe(&mut self, wall: i64, at: Instant) -> i64 {
        self.known = Some((wall, at));
        self.jump = None;
        wall
    }

    fn is_trusted(&self, at: Instant) -> bool {
        let is_old = |first_read| at.saturating_duration_since(first_read) >= TRUST_AFTER;
        self.compared.is_some() || self.first_read.is_some_and(is_old)
    }

    fn needs_comparison(&self, at: Instant) -> bool {
        !self.is_trusted(at) || (self.jump.is_some() && self.compared == Some(Comparison::Unknown))
    }

    fn may_jump(&self) -> bool {
        self.compared.is_none_or(|compared| compared == Comparison::Agrees)
    }

    fn compare(&mut self, own: Reading, ahead: &[i64], nodes: usize) {
        // A comparison that began before the jump proves nothing about it.
        if self.jump.is_some_and(|(_, since)| since > own.at) {
            return;
        }
        let is_first = self.compared.is_none();
        if is_first && !quorum::is_majority(ahead.len() + 1, nodes) {
            return;
        }
        let most = majority_time(ahead, nodes).or_else(|| is_first.then(|| cautious_estimate(ahead)));
        let compared = match most {
            None => Comparison::Unknown,
            Some(most) if most.abs() <= STEP_MAX => Comparison::Agrees,
            Some(_) => Comparison::Differs,
        };
        let is_new = self.compared.replace(compared) != Some(compared);
        let Some(most) = most.filter(|_| compared == Comparison::Differs) else { return };
        if is_new {
            let seconds = -most / STEP_MAX;
            tracing::warn!(target: TARGET, seconds, "the wall clock differs from those of most nodes and is not followed");
        }
        self.known = Some((own.wall.saturating_add(most), own.at));
        self.jump = Some((-most, self.jump.map_or(own.at, |(_, since)| since)));
    }
}

/// Returns the clock offset to use when no majority agrees: the median, or the lower of the two middle values. A slow
/// clock does little harm (see `in_shard`), whereas a fast clock would make timers fire early.
fn cautious_estimate(ahead: &[i64]) -> i64 {
    let sorted = with_own(ahead);
    sorted[(sorted.len() - 1) / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    /// Returns the clock's time for each reading: (seconds after the start, wall clock in seconds).
    fn times(readings: &[(u64, i64)]) -> Vec<i64> {
        let begin = Instant::now();
        let mut clock = Clock::new();
        let read = |(after, wall): &(u64, i64)| clock.read(wall * SECOND, begin + Duration::from_secs(*after)) / SECOND;
        readings.iter().map(read).collect()
    }

    #[test]
    fn an_hour_ahead_and_back_is_not_followed() {
        let readings = [(0, 100), (10, 110), (20, 3720), (22, 3722), (23, 123)];
        assert_eq!(times(&readings), [100, 110, 120, 122, 123]);
    }

    #[test]
    fn a_jump_that_lasts_is_followed() {
        let readings = [(0, 100), (10, 3710), (12, 3712), (13, 3713), (80, 3780)];
        assert_eq!(times(&readings), [100, 110, 112, 3713, 3780]);
    }

    #[test]
    fn each_new_jump_has_to_last() {
        let readings = [(0, 0), (30, 3600), (32, 7200), (34, 7202), (35, 7203)];
        assert_eq!(times(&readings), [0, 30, 32, 34, 7203]);
    }

    #[test]
    fn an_hour_back_and_forth_is_not_followed() {
        let readings = [(0, 9000), (10, 5410), (15, 9015), (20, 12_620), (26, 9026)];
        assert_eq!(times(&readings), [9000, 9010, 9015, 9020, 9026]);
    }

    #[test]
    fn a_clock_that_is_set_back_for_good_is_followed() {
        let readings = [(0, 9000), (10, 5410), (12, 5412), (13, 5413), (80, 5480)];
        assert_eq!(times(&readings), [9000, 9010, 9012, 5413, 5480]);
    }

    /// Returns the clock's error after each step: (seconds after the start, error of the wall clock, errors of the
    /// other nodes that respond, size of the cluster).
    fn compared(steps: &[(u64, i64, &[i64], usize)]) -> Vec<i64> {
        let begin = Instant::now();
        let mut clock = Clock::new();
        let step = |&(after, wrong, others, nodes): &(u64, i64, &[i64], usize)| {
            let own = Reading { wall: (after as i64 + wrong) * SECOND, at: begin + Duration::from_secs(after) };
            clock.read(own.wall, own.at);
            let ahead: Vec<i64> = others.iter().map(|other| (other - wrong) * SECOND).collect();
            clock.compare(own, &ahead, nodes);
            clock.read(own.wall, own.at) / SECOND - after as i64
        };
        steps.iter().map(step).collect()
    }

    #[test]
    fn a_clock_that_is_wrong_at_startup_is_corrected_by_the_others() {
        let first = |wrong, others: &[i64], nodes| compared(&[(0, wrong, others, nodes)])[0];
        assert_eq!(first(3600, &[0, 0], 3), 0, "ahead of both");
        assert_eq!(first(-3600, &[0, 0], 3), 0, "behind both");
        assert_eq!(first(0, &[3600, 0], 3), 0, "another one is ahead");
        assert_eq!((first(3600, &[0], 3), first(0, &[3600], 3)), (0, 0), "of two the one behind");
        assert_eq!(first(0, &[60, 3600], 3), 60, "of three that differ the one in the middle");
        assert_eq!((first(5, &[], 3), first(0, &[1, 1], 3)), (5, 0), "nobody else, or hardly another time");
    }

    #[test]
    fn a_clock_is_trusted_after_a_majority_comparison_or_a_minute() {
        let begin = Instant::now();
        let after = |seconds| begin + Duration::from_secs(seconds);
        let mut clock = Clock::new();
        assert!(!clock.is_trusted(begin));
        clock.read(100 * SECOND, begin);
        let own = Reading { wall: 100 * SECOND, at: begin };
        clock.compare(own, &[-3600 * SECOND], 5);
        assert_eq!((clock.is_trusted(begin), clock.read(100 * SECOND, begin)), (false, 100 * SECOND));
        assert_eq!((clock.is_trusted(after(59)), clock.is_trusted(after(60))), (false, true));
        clock.compare(own, &[-3600 * SECOND, -3600 * SECOND], 5);
        assert_eq!((clock.is_trusted(begin), clock.read(100 * SECOND, begin)), (true, -3500 * SECOND));
        let mut alone = Clock::new();
        alone.compare(own, &[], 1);
        assert!(alone.is_trusted(begin));
    }

    #[test]
    fn a_jump_that_the_others_did_not_make_is_never_followed() {
        let mut steps = vec![(0, 0, &[0, 0][..], 3)];
        steps.extend((1..20).map(|round| (round * 10, 3600, &[0, 0][..], 3)));
        steps.extend([(200, -3600, &[0, 0][..], 3), (210, -3600, &[][..], 3), (300, -3600, &[1, -1][..], 3)]);
        assert_eq!(compared(&steps), vec![0; steps.len()]);
    }

    #[test]
    fn a_lasting_jump_on_a_majority_is_followed() {
        let others = &[0, 3600][..];
        let steps = [(0, 0, &[0, 0][..], 3), (10, 3600, others, 3), (12, 3600, others, 3), (13, 3600, others, 3)];
        assert_eq!(compared(&steps), [0, 0, 0, 3600]);
    }

    /// A single node's clock jumps when its machine resumes from suspend. Timers are then due and must not wait another
    /// minute.
    #[test]
    fn a_single_node_follows_a_jump_after_a_few_seconds() {
        assert_eq!(compared(&[(0, 0, &[], 1), (10, 7200, &[], 1), (13, 7200, &[], 1)]), [0, 0, 7200]);
    }

    #[test]
    fn a_jump_needs_a_comparison_that_began_after_it() {
        let begin = Instant::now();
        let after = |seconds| begin + Duration::from_secs(seconds);
        let reading = |after: u64, wrong: i64| Reading {
            wall: (after as i64 + wrong) * SECOND,
            at: begin + Duration::from_secs(after),
        };
        let mut clock = Clock::new();
        clock.read(0, begin);
        clock.compare(reading(0, 0), &[0, 0], 3);
        assert!(!clock.needs_comparison(begin));
        clock.read(3610 * SECOND, after(10));
        assert!(clock.needs_comparison(after(10)));
        clock.compare(reading(9, 0), &[0, 0], 3);
        assert!(clock.needs_comparison(after(10)), "others agreed with the clock as it was before");
        assert_eq!(clock.read(3614 * SECOND, after(14)), 14 * SECOND);
        clock.compare(reading(14, 3600), &[-3600 * SECOND, -3600 * SECOND], 3);
        assert!(!clock.needs_comparison(after(14)));
        assert_eq!(clock.read(3700 * SECOND, after(100)), 100 * SECOND);
    }

    #[test]
    fn an_isolated_member_ignores_a_jump_but_a_single_node_follows_it() {
        let alone = |before: &[i64]| {
            let nodes = before.len() + 1;
            compared(&[(0, 0, before, nodes), (10, 3600, &[], nodes), (80, 3600, &[], nodes)])[2]
        };
        assert_eq!((alone(&[0, 0]), alone(&[])), (0, 3600));
    }

    #[test]
    fn the_majority_counts_all_nodes_not_only_those_that_respond() {
        assert_eq!(majority_time(&[0], 3), Some(0));
        assert_eq!(majority_time(&[5 * SECOND, 5 * SECOND], 3), Some(5 * SECOND));
        assert_eq!(majority_time(&[5 * SECOND, 5 * SECOND], 5), None);
        assert_eq!(majority_time(&[SECOND / 2, 5 * SECOND, 6 * SECOND, -SECOND / 2], 5), Some(0));
        assert_eq!((majority_time(&[], 1), majority_time(&[], 2)), (Some(0), None));
    }

    #[test]
    fn a_suspend_is_not_a_jump() {
        assert_eq!(times(&[(0, 100), (7200, 7300), (7201, 7301)]), [100, 7300, 7301]);
    }

    #[test]
    fn small_corrections_are_followed_at_once() {
        assert_eq!(times(&[(0, 100), (10, 111), (20, 120), (30, 130)]), [100, 111, 120, 130]);
    }
}
