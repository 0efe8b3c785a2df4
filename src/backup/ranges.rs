//! Computes the moments to which a shard can be restored, and the entries that its stored log lacks.
//!
//! A complete snapshot restores every moment from its own time to the end of the contiguous log that follows it. If
//! that log reaches the last copied entry, the range extends to the idle time in `progress.json`.

use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use everstep_base::clock;
use statemachine::time::MILLISECOND;

use super::objects::{LogName, Missing, ShardObjects, SnapshotName};

/// An inclusive time range, in nanoseconds since the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimeRange {
    pub from: i64,
    pub until: i64,
}

impl TimeRange {
    pub(super) const ALL: Self = Self { from: i64::MIN, until: i64::MAX };

    pub fn contains(&self, time: i64) -> bool {
        (self.from..=self.until).contains(&time)
    }

    /// Shrinks the range to whole milliseconds, so that both printed ends are restorable. Returns `None` if nothing
    /// remains.
    pub(super) fn in_milliseconds(self) -> Option<Self> {
        let down = |time: i64| time - time.rem_euclid(MILLISECOND);
        let (from, until) = (down(self.from.saturating_add(MILLISECOND - 1)), down(self.until));
        (from <= until).then_some(Self { from, until })
    }
}

/// Formats a time in nanoseconds since the epoch as RFC 3339, with millisecond precision.
pub fn format_time(time: i64) -> String {
    DateTime::from_timestamp_nanos(time).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Returns the beginning of a period that ends now.
pub(super) fn ago(period: Duration) -> i64 {
    clock::now().saturating_sub(clock::nanos(period))
}

impl ShardObjects {
    /// Merges adjacent and overlapping log segments, and returns each contiguous stretch as if it were one segment.
    pub(super) fn stretches(&self) -> Vec<LogName> {
        let mut stretches: Vec<LogName> = Vec::new();
        for segment in self.log.keys() {
            match stretches.last_mut() {
                Some(stretch) if segment.first.saturating_sub(1) <= stretch.last => {
                    (stretch.last, stretch.time) = (stretch.last.max(segment.last), stretch.time.max(segment.time));
                }
                _ => stretches.push(*segment),
            }
        }
        stretches
    }

    /// Returns the log segments that follow entry `index`, up to the first gap.
    pub fn log_after(&self, index: u64) -> Vec<LogName> {
        let mut found: Vec<LogName> = Vec::new();
        for segment in self.log.keys() {
            let Some(next) = found.last().map_or(index, |last| last.last).checked_add(1) else { break };
            if segment.first > next {
                break;
            }
            if segment.last >= next {
                found.push(*segment);
            }
        }
        found
    }

    /// Returns each usable snapshot with the times that it and the log after it restore, the oldest first.
    /// `inherited` stands for the rows that the shard's parent gives it.
    fn snapshot_ranges(&self, inherited: Option<SnapshotName>) -> Vec<(SnapshotName, TimeRange)> {
        let stretches = self.stretches();
        let range = |snapshot: SnapshotName| {
            let follows = |log: &&LogName| (log.first.saturating_sub(1)..=log.last).contains(&snapshot.index);
            let log = stretches.iter().find(follows);
            let last = log.map_or(snapshot.index, |log| log.last);
            let idle = self.progress.filter(|progress| progress.last <= last).map(|progress| progress.until);
            let until =
                log.map(|log| log.time).max(idle).max((Some(snapshot) == inherited).then_some(snapshot.time))?;
            (until >= snapshot.time).then_some((snapshot, TimeRange { from: snapshot.time, until }))
        };
        inherited.into_iter().chain(self.complete_snapshots().map(|(snapshot, _)| snapshot)).filter_map(range).collect()
    }

    pub(super) fn ranges(&self, inherited: Option<SnapshotName>) -> Vec<TimeRange> {
        merge(self.snapshot_ranges(inherited).into_iter().map(|(_, range)| range).collect())
    }

    /// Returns the snapshots from which a time can be restored, the newest first.
    pub fn snapshots_for(&self, time: i64, inherited: Option<SnapshotName>) -> Vec<SnapshotName> {
        let ranges = self.snapshot_ranges(inherited).into_iter().rev();
        ranges.filter(|(_, range)| range.contains(time)).map(|(snapshot, _)| snapshot).collect()
    }

    /// Returns the time up to which the shard was copied, whether or not everything before is still there.
    pub(super) fn copied_until(&self) -> Option<i64> {
        self.log.keys().map(|segment| segment.time).chain(self.progress.map(|progress| progress.until)).max()
    }

    /// Returns the log entries that the storage has lost: those missing between the first snapshot and the last copied
    /// entry, and not covered by a gap record.
    pub fn lost_entries(&self, inherited: Option<SnapshotName>) -> Vec<Missing> {
        let Some(mut reached) = inherited.as_ref().or(self.snapshots.keys().next()).map(|snapshot| snapshot.index)
        else {
            return Vec::new();
        };
        let mut known: Vec<(u64, u64)> = self.stretches().iter().map(|log| (log.first, log.last)).collect();
        known.extend(self.gaps.iter().map(|gap| (gap.first, gap.last)));
        known.extend(self.progress.map(|progress| (progress.last.saturating_add(1), progress.last)));
        known.sort_unstable();
        let mut lost = Vec::new();
        for (first, last) in known {
            if first.saturating_sub(1) > reached {
                lost.push(Missing { first: reached + 1, last: first - 1 });
            }
            reached = reached.max(last);
        }
        lost
    }
}

pub(super) fn merge(mut ranges: Vec<TimeRange>) -> Vec<TimeRange> {
    ranges.sort_unstable();
    let mut merged: Vec<TimeRange> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(last) if range.from <= last.until.saturating_add(1) => last.until = last.until.max(range.until),
            _ => merged.push(range),
        }
    }
    merged
}

pub(super) fn intersect(one: &[TimeRange], other: &[TimeRange]) -> Vec<TimeRange> {
    let pairs = one.iter().flat_map(|one| other.iter().map(move |other| (one, other)));
    let common = pairs.map(|(a, b)| TimeRange { from: a.from.max(b.from), until: a.until.min(b.until) });
    merge(common.filter(|range| range.from <= range.until).collect())
}

/// Returns the times from `oldest` on that precede or separate the sorted `ranges`, or follow them until `end`.
pub(super) fn missing(ranges: &[TimeRange], oldest: i64, end: Option<i64>) -> Vec<TimeRange> {
    let late = Vec::from_iter(ranges.iter().filter(|range| range.until >= oldest));
    let starts = std::iter::once(oldest).chain(late.iter().map(|range| range.until));
    let ends = late.iter().map(|range| range.from).chain(end);
    starts.zip(ends).filter(|(from, until)| from < until).map(|(from, until)| TimeRange { from, until }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::Progress;

    fn ranges(objects: &ShardObjects) -> Vec<(i64, i64)> {
        objects.ranges(None).iter().map(|range| (range.from, range.until)).collect()
    }

    #[test]
    fn a_snapshot_and_its_log_restore_any_time_between() {
        let shard = ShardObjects::example(&[(10, 100), (22, 160)], &[(11, 20, 150), (21, 25, 170)]);
        assert_eq!(ranges(&shard), [(100, 170)]);
        let indexes = |time| shard.snapshots_for(time, None).iter().map(|snapshot| snapshot.index).collect::<Vec<_>>();
        assert_eq!([99, 100, 170, 171].map(indexes), [vec![], vec![10], vec![22, 10], vec![]]);
        assert_eq!(ranges(&ShardObjects::example(&[(10, 100)], &[])), []);
    }

    #[test]
    fn a_snapshot_without_its_manifest_or_a_file_restores_nothing() {
        let intact = ShardObjects::example(&[(10, 100)], &[(11, 20, 150)]);
        let (mut damaged, mut cut, mut lost) = (intact.clone(), intact.clone(), intact);
        damaged.snapshots.values_mut().for_each(|manifest| *manifest = None);
        cut.files.values_mut().for_each(|size| *size = 0);
        lost.files.clear();
        assert!([damaged, cut, lost].iter().all(|shard| shard.ranges(None).is_empty()));
    }

    #[test]
    fn a_log_gap_is_not_restorable_and_is_a_loss_unless_recorded() {
        let mut shard = ShardObjects::example(&[(10, 100), (40, 300)], &[(1, 2, 50), (5, 20, 150), (41, 50, 350)]);
        assert_eq!(ranges(&shard), [(100, 150), (300, 350)]);
        assert_eq!(shard.lost_entries(None), [Missing { first: 21, last: 40 }]);
        shard.gaps.push(Missing { first: 26, last: 40 });
        assert_eq!(shard.lost_entries(None), [Missing { first: 21, last: 25 }]);
    }

    #[test]
    fn the_time_of_an_idle_shard_advances_only_if_its_log_is_complete() {
        let mut shard = ShardObjects::example(&[(10, 100)], &[(11, 20, 150)]);
        shard.progress = Some(Progress { last: 20, until: 900, ..Progress::default() });
        assert_eq!((ranges(&shard), shard.lost_entries(None)), (vec![(100, 900)], vec![]));
        shard.progress = Some(Progress { last: 23, until: 900, ..Progress::default() });
        assert_eq!(
            (ranges(&shard), shard.lost_entries(None)),
            (vec![(100, 150)], vec![Missing { first: 21, last: 23 }])
        );
    }

    #[test]
    fn segments_of_two_writers_may_overlap() {
        let shard = ShardObjects::example(&[(10, 100)], &[(11, 20, 150), (15, 18, 140), (15, 30, 200), (31, 31, 210)]);
        assert_eq!(ranges(&shard), [(100, 210)]);
        assert_eq!(shard.log_after(10).iter().map(|segment| segment.last).collect::<Vec<_>>(), [20, 30, 31]);
    }

    #[test]
    fn a_period_lacks_what_precedes_or_separates_its_ranges_or_follows_them() {
        let ranges = [TimeRange { from: 10, until: 20 }, TimeRange { from: 30, until: 40 }];
        let missing = |oldest, end| Vec::from_iter(missing(&ranges, oldest, end).iter().map(|it| (it.from, it.until)));
        assert_eq!(
            [5, 10, 25, 30, 40].map(|oldest| missing(oldest, None)),
            [vec![(5, 10), (20, 30)], vec![(20, 30)], vec![(25, 30)], vec![], vec![]]
        );
        assert_eq!([30, 45].map(|oldest| missing(oldest, Some(50))), [[(40, 50)], [(45, 50)]]);
    }

    #[test]
    fn both_ends_of_a_range_are_whole_milliseconds_within_it() {
        let rounded = |from, until| TimeRange { from, until }.in_milliseconds().map(|range| (range.from, range.until));
        assert_eq!(rounded(1_200_001, 5_900_000), Some((2 * MILLISECOND, 5 * MILLISECOND)));
        assert_eq!(rounded(1_200_001, 1_900_000), None);
    }
}
