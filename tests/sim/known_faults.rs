//! Known state machine bugs that frozen formats must keep. In the formats that have such a bug, and only there, the
//! steps avoid the input that triggers it or an invariant tolerates it.

use statemachine::{Format, Rule};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KnownFault {
    /// A paused activity becomes ready if its task comes back from a lost poller.
    PausedActivityReturned,
    /// A task that a worker fails with the cause RESET_WORKFLOW restarts the run and leaves its old row in lists.
    TaskFailedAsReset,
    /// A queue name of 64 KiB or more, in a command for a child or for continue-as-new, gives a ready row whose key decodes wrongly.
    LongQueueName,
    /// The search for the next time of a schedule takes seconds if nearly all its times are excluded.
    CostlySearch,
    /// A standalone activity that has closed becomes ready again if its task comes back from a lost poller.
    ClosedActivityReturned,
    /// A reset without a run id is applied again if it is repeated after its workflow has got yet another run.
    ResetRepeated,
    /// A start whose first events exceed the history limit reports the run as running, but its retry reports it as
    /// terminated.
    StartOverHistoryLimit,
    /// A cron schedule that waits for centuries overflows the end of the execution timeout.
    CronWaitOverflows,
    /// A timeout wraps a maximum-length chain of failure causes in one more failure. The extra cause counts towards the
    /// history size but is never read.
    CauseBeyondKept,
    /// Deleting an earlier run of a standalone activity after its latest run is gone leaks the activity's id row.
    DeletedActivityLeavesId,
    /// A reset that keeps the Started event of an activity without its final event runs the activity as if it had never started.
    ResetWithinActivity,
    /// After a closed run is reset, the new run may never learn of the end of a child that it takes over.
    ResetOfClosedRunLosesChild,
    /// A child's reports reach a reset's new run only through the base run, so they are lost once the base run is
    /// deleted.
    DeletedBaseLosesChild,
    /// A reset terminates the open run of another chain with the same workflow id without telling that run's parent.
    ResetEndsOtherChainSilently,
    /// Unpausing a schedule whose last action is a week old deletes it at once, so a retry of the patch does not find it.
    PatchDeletesSchedule,
}

impl KnownFault {
    /// Returns the rule that fixes the bug, or `None` if even the newest format has the bug.
    fn mended_by(self) -> Option<Rule> {
        match self {
            Self::PausedActivityReturned => Some(Rule::ReturnedActivityStaysPaused),
            Self::TaskFailedAsReset => Some(Rule::WorkerCannotClaimReset),
            Self::LongQueueName => Some(Rule::CommandNamesLimited),
            Self::CostlySearch => Some(Rule::EntryBudget),
            Self::ClosedActivityReturned => Some(Rule::ReturnedActivityStaysClosed),
            Self::DeletedActivityLeavesId => Some(Rule::DeletedActivityLeavesNoRow),
            Self::CronWaitOverflows => Some(Rule::ExpirationSaturates),
            Self::ResetRepeated => Some(Rule::ResetFoundInEarlierRuns),
            Self::ResetWithinActivity => Some(Rule::ResetKeepsActivitiesWhole),
            Self::ResetOfClosedRunLosesChild | Self::DeletedBaseLosesChild => Some(Rule::ResetFollowsChildren),
            Self::ResetEndsOtherChainSilently => Some(Rule::ResetNotifiesOtherParent),
            Self::PatchDeletesSchedule => Some(Rule::PatchKeepsSchedule),
            Self::StartOverHistoryLimit | Self::CauseBeyondKept => None,
        }
    }

    pub fn is_in(self, format: Format) -> bool {
        !self.mended_by().is_some_and(|rule| format.has(rule))
    }
}
