//! What can be wrong with a backup, and how it is told to the operator.

use std::fmt;

use statemachine::time::SECOND;

use super::describe_successor;
use super::objects::{CLUSTER, Missing, PROGRESS, SnapshotName, in_cluster};
use super::ranges::{TimeRange, format_time};

/// A missing or damaged part of a backup, or a reason to doubt that it is up to date.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Problem {
    NoDescription,
    OldDescription,
    NoCopyOfDescription { path: &'static str },
    ForeignRows { uuid: String, cluster_id: String },
    NoProgress,
    TooManyShards { recorded: usize },
    NoSnapshot { shard: usize },
    NoSnapshotAfterGap,
    LostManifest { shard: usize, snapshot: SnapshotName },
    LostFile { shard: usize, snapshot: SnapshotName, path: String },
    LostEntries { shard: usize, entries: Missing },
    Damaged { shard: usize, path: String },
    ShardAhead(Lead),
    MissingMoments(TimeRange),
    Stopped { latest: i64, now: i64 },
    InTheFuture { latest: i64, now: i64 },
    OldProgress,
    OtherClusterAnswers { uuid: String },
    Replaced { successor: String },
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoDescription => write!(f, "{CLUSTER} is missing, damaged or another cluster's"),
            Self::OldDescription => write!(f, "{CLUSTER} is from before a split, and hides all later changes"),
            Self::NoCopyOfDescription { path } => {
                write!(f, "{path} is missing, damaged or outdated; its copy stands in until the next backup writes it")
            }
            Self::ForeignRows { uuid, cluster_id } => {
                write!(f, "the data is that of {uuid} (`{cluster_id}`), so {CLUSTER} or the folder's name is wrong")
            }
            Self::NoProgress => write!(
                f,
                "{PROGRESS} is missing, damaged or another cluster's, or a version before 0.4.0 has written it for data format 4, so \
                 later changes may be lost unnoticed"
            ),
            Self::TooManyShards { recorded } => write!(
                f,
                "{CLUSTER} names more data shards than the {recorded} in {PROGRESS}, so one of the files is wrong"
            ),
            Self::NoSnapshot { shard } => write!(f, "shard {shard} has no snapshot"),
            Self::NoSnapshotAfterGap => f.write_str(
                "a snapshot after the last gap is missing or has yet to be copied, so later changes cannot be restored",
            ),
            Self::LostManifest { shard, snapshot } => {
                let record = in_cluster(*shard, &snapshot.expected_path());
                write!(f, "{shard}/{} is damaged or missing; {record} names it", snapshot.path())
            }
            Self::LostFile { shard, snapshot, path } => {
                write!(f, "{shard}/{path} is missing or damaged; {shard}/{} needs it", snapshot.path())
            }
            Self::LostEntries { shard, entries: Missing { first, last } } => {
                write!(f, "the log of shard {shard} has lost the entries {first} to {last}")
            }
            Self::Damaged { shard, path } => write!(f, "{shard}/{path} is damaged"),
            Self::ShardAhead(lead) => write!(f, "{lead}"),
            Self::MissingMoments(TimeRange { from, until }) if from == until => {
                let time = format_time(*from);
                write!(f, "the one-off backup of {time} cannot be restored; `prune` gives it up once it is old enough")
            }
            Self::MissingMoments(TimeRange { from, until }) => {
                write!(f, "the moments from {} to {} cannot be restored", format_time(*from), format_time(*until))
            }
            Self::Stopped { latest, now } => write!(
                f,
                "the latest moment, {}, is more than an hour or --keep before now, {}: the backup has stopped or was set back, \
                 or a clock is wrong",
                format_time(*latest),
                format_time(*now)
            ),
            Self::InTheFuture { latest, now } => write!(
                f,
                "the latest moment, {}, is later than now, {}, so the backup may have stopped unnoticed: a clock has been \
                 wrong, or the cluster has gone back to earlier data",
                format_time(*latest),
                format_time(*now)
            ),
            Self::OldProgress => write!(
                f,
                "a version before 0.4.0 has last written the backup, so nothing shows that its latest moment is this cluster's"
            ),
            Self::OtherClusterAnswers { uuid } => write!(
                f,
                "this is not the backup of the cluster at --address, which is {uuid}; --cluster chooses a backup"
            ),
            Self::Replaced { successor } => {
                write!(f, "this backup lacks all changes since {}", describe_successor(successor))
            }
        }
    }
}

/// How far a shard's time is ahead of the slowest shard's. All shards are restored to the time of that one, which looks recent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lead {
    pub shard: usize,
    pub by: i64,
}

impl Lead {
    /// Returns for how long the shard may have acknowledged writes that the latest moment lacks. A time that is ahead runs an eighth
    /// slower.
    pub(super) fn unrestorable(self) -> i64 {
        self.by.saturating_add(self.by / 7)
    }
}

impl fmt::Display for Lead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the time of shard {} is ahead of the other shards, as after a wrong clock, so its changes of up to {} s cannot be \
             restored until they have caught up",
            self.shard,
            self.unrestorable() / SECOND + 1
        )
    }
}
