//! Coverage of the simulation: the ops accepted in each format, and rare situations that take several steps to arise.

use std::collections::{BTreeMap, BTreeSet};

use statemachine::Format;

use crate::ops::OpName;
use crate::steps::StepKind;

#[derive(Debug, Clone, Copy, Default)]
pub struct Count {
    pub accepted: u64,
    pub refused: u64,
}

macro_rules! situations {
    ($($(#[$doc:meta])+ $name:ident,)*) => {
        /// A situation that the fixed seeds must reach.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Situation { $($(#[$doc])+ $name,)* }

        impl Situation {
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

situations! {
    /// A message is delivered between shards of different formats.
    MessageBetweenFormats,
    /// Visibility rows that predate the list index get their postings.
    OldRowsIndexed,
    /// A run that has continued as new is reset.
    ResetAlongChain,
    /// The new run of a reset has pending children.
    ResetWithChildren,
    /// A reset has post-reset operations.
    ResetWithOperations,
    /// The last shard has deleted the executions of a namespace.
    NamespaceRemoved,
    /// A callback is delivered after a failed attempt.
    CallbackRetried,
    /// A Nexus request gets its reply after a failed attempt.
    NexusRequestRetried,
    /// The cancel request of a Nexus operation gets its reply.
    NexusCancelSent,
    /// A schedule accepts a backfill.
    Backfill,
    /// A batch operation has processed all its targets.
    BatchCompleted,
    /// A worker completes a standalone activity.
    StandaloneCompleted,
    /// A reset is completed after several entries.
    ResetContinued,
    /// Closing or deleting a run is left to later entries.
    CleanupContinued,
    /// The subject of an entry that failed is quarantined.
    FailureQuarantined,
    /// The subject of an entry that exceeded its budget is quarantined.
    CostQuarantined,
    /// A deadline of a quarantined subject is parked.
    DeadlineParked,
    /// A message of a quarantined subject is parked.
    MessageParked,
    /// A quarantined subject's ready task, callback or running batch operation is parked.
    TaskParked,
    /// A pinned run's task starts on a version that is no longer current or ramping.
    PinnedToOldVersion,
    /// A task starts on the version that an override names.
    PinnedByOverride,
    /// A task starts on a ramping version.
    StartedOnRampingVersion,
    /// A run that is not pinned moves from one version to another.
    MovedToAnotherVersion,
    /// An activity waits until its run has moved to the activity worker's version.
    ActivityHeldForVersion,
    /// A ready task is moved out of a version's queue.
    TaskLeftItsVersion,
}

#[derive(Debug, Clone, Default)]
pub struct Coverage {
    pub ops: BTreeMap<(OpName, Format), Count>,
    /// Ops that were accepted when proposed by their designated step, [`OpName::step`].
    pub generated: BTreeSet<OpName>,
    pub situations: BTreeSet<Situation>,
}

impl Coverage {
    pub fn accepted(&mut self, op: OpName, format: Format, step: Option<StepKind>) {
        self.ops.entry((op, format)).or_default().accepted += 1;
        if step == Some(op.step()) {
            self.generated.insert(op);
        }
    }

    pub fn refused(&mut self, op: OpName, format: Format) {
        self.ops.entry((op, format)).or_default().refused += 1;
    }

    /// Records the situation as reached if `has_come` is true.
    pub fn note(&mut self, situation: Situation, has_come: bool) {
        if has_come {
            self.situations.insert(situation);
        }
    }

    pub fn count(&self, op: OpName, format: Format) -> Count {
        self.ops.get(&(op, format)).copied().unwrap_or_default()
    }

    pub fn add(&mut self, other: &Self) {
        for (key, count) in &other.ops {
            let sum = self.ops.entry(*key).or_default();
            sum.accepted += count.accepted;
            sum.refused += count.refused;
        }
        self.generated.extend(&other.generated);
        self.situations.extend(&other.situations);
    }

    /// Describes everything that was not reached.
    pub fn gaps(&self) -> Vec<String> {
        let mut gaps = Vec::new();
        for &op in OpName::ALL {
            if !self.generated.contains(&op) {
                gaps.push(format!("{op:?} was never accepted from the step {:?}", op.step()));
            }
            let formats = Format::ALL.into_iter().filter(|format| op.is_in(*format));
            let missed = formats.filter(|format| self.count(op, *format).accepted == 0);
            gaps.extend(missed.map(|format| format!("{op:?} was never accepted in format {}", format.number())));
        }
        let missed = Situation::ALL.iter().filter(|situation| !self.situations.contains(situation));
        gaps.extend(missed.map(|situation| format!("the situation {situation:?} never came about")));
        gaps
    }
}
