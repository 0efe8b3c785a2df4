//! Formats: numbered sets of the rules that `apply` follows and of the rows that it writes.
//!
//! All replicas of a shard must apply an entry in the same way, even while half of the nodes run an older version. So
//! each entry names the format under which it is applied, and new rules, ops, fields and tables are used only in the
//! format that introduced them and in later formats. Once every node knows a newer format, an entry in the system shard
//! switches the cluster to it. A shard never returns to an older format.
//!
//! Code asks for a [`Rule`] by its name and never compares formats: `ctx.has(Rule::ListIndex)`. A released format is
//! frozen and never retires, because logs and backups of any age must stay readable. Old behaviour that takes more than
//! a branch lives in `legacy`.

use crate::Fault;

/// Defines [`Rule`] from a table in which each rule has a description, a name and the format that introduced it.
macro_rules! rules {
    ($($(#[$sentence:meta])+ $name:ident since $format:ident;)*) => {
        /// A change in behaviour. A rule holds in the format that introduced it and in all later formats.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Rule {
            $($(#[$sentence])+ $name,)*
        }

        impl Rule {
            /// Returns the first format in which the rule holds.
            pub const fn since(self) -> Format {
                match self {
                    $(Self::$name => Format::$format,)*
                }
            }
        }
    };
}

rules! {
    // Features
    /// Schedules exist.
    Schedules since V2;
    /// Batch operations exist.
    BatchOperations since V2;
    /// Activities can run without a workflow.
    StandaloneActivities since V2;
    /// API keys exist.
    ApiKeys since V2;
    /// An operator can set limits for a single namespace.
    NamespaceLimits since V2;
    /// Visibility rows have postings, the index for lists.
    ListIndex since V2;
    /// A log entry starts the ready tasks that its poll reservations name, in addition to applying its op.
    WaitingTasksStartWithOps since V2;

    // Storage and cluster
    /// Log entries and the shard's row name their format, so that older versions refuse them.
    FormatIsStored since V2;
    /// New snapshot files are hashed with BLAKE3 instead of SHA-256.
    Blake3Hashes since V2;
    /// Every RPC between nodes must carry the cluster's origin.
    OriginRequired since V2;
    /// A message between shards is never applied at a time earlier than its send time.
    DeliveryNotBeforeSending since V2;

    // Workflows
    /// Cron schedules of workflows are parsed and searched as Temporal does it.
    CronAsInTemporal since V2;
    /// The interval of a cron schedule `@every 4.1m` is computed without floating point.
    CronIntervalIsExact since V3;
    /// Null fields of a new run's memo are not stored.
    NullMemoFieldsDropped since V2;
    /// A memo field that is updated to the JSON value null keeps that value, as on Temporal.
    UpdatedMemoKeepsJsonNull since V3;
    /// The minimum gap between two runs of a chain counts from the end of the earlier run's start delay.
    RunGapFromExecutionTime since V2;
    /// The request that pushes a history over its limit gets an error.
    CallOverHistoryLimitRefused since V2;
    /// After a reset, the new run asks its started children whether they have closed.
    ResetAsksChildren since V2;
    /// A search attribute value keeps the type that the client sent with it.
    SentAttributeTypeKept since V2;
    /// A single string is not a valid value for a KeywordList search attribute.
    KeywordListMustBeList since V2;
    /// The search attribute TemporalReportedProblems marks workflows whose tasks keep failing.
    ReportedProblems since V2;
    /// The search attribute TemporalPauseInfo names the types of paused activities.
    PausedActivitiesListed since V2;

    // Workflow tasks
    /// Events caused by a task's own commands do not keep that task from closing the run.
    OwnEventsDoNotPreventClosing since V2;
    /// A run that tried to close accepts signals again once its workflow task fails or times out.
    FailedTaskEndsCloseAttempt since V2;
    /// A sticky task that moves to the normal queue keeps its schedule-to-start timeout.
    UnqueuedTaskKeepsDeadline since V2;
    /// Commands cannot name the task queue of Temporal's own workflows.
    InternalQueueRefused since V2;
    /// A workflow result that is too large fails the task with the same cause as on Temporal.
    OversizedResultCause since V2;

    // Updates
    /// An update gets a workflow task at once, even during the run's start delay.
    UpdatesSkipStartDelay since V2;
    /// A speculative workflow task that no worker takes times out and is replaced by a normal task.
    SpeculativeTaskTimesOut since V2;
    /// The first task of a run is recorded even if it only rejects updates.
    FirstTaskNeverDiscarded since V2;
    /// The task that closes a run can still reject updates.
    ClosingTaskRejectsUpdates since V2;
    /// A worker can accept or reject an update that it received with a workflow task that has since been lost.
    UnsentUpdateAnswerable since V2;
    /// A malformed or oversized message about an update fails the workflow task.
    UpdateMessagesValidated since V2;

    // Activities
    /// A paused activity does not become ready when its task is returned because the poller has gone.
    ReturnedActivityStaysPaused since V2;
    /// A heartbeat updates the identity of the activity's last worker.
    HeartbeatSetsIdentity since V2;
    /// A request to restore an activity's options may have an empty update mask.
    RestoreAllowsEmptyMask since V2;

    // Bounded work
    /// A log entry has a budget of steps and bytes. Work that does not fit continues in a later entry or is rejected.
    EntryBudget since V3;
    /// An entry that no replica can apply is refused, and the workflow or other entity that it addresses is
    /// quarantined.
    Quarantine since V3;
    /// Commands cannot name a task queue or a cron schedule of more than 1000 bytes.
    CommandNamesLimited since V3;
    /// A reset is refused if the new run's history would exceed a limit.
    OversizedResetRefused since V3;
    /// A workflow task that a worker fails with the cause RESET_WORKFLOW does not count as a reset.
    WorkerCannotClaimReset since V3;
    /// A workflow's expiration time saturates instead of overflowing when its cron schedule first fires centuries
    /// later.
    ExpirationSaturates since V3;

    // Resets
    /// A retried reset without a run id is recognised even if the workflow id has had another run since the reset.
    ResetFoundInEarlierRuns since V3;
    /// A reset point cannot lie between an activity's Started event and its closing event.
    ResetKeepsActivitiesWhole since V3;
    /// The run that a reset creates is notified when an inherited child closes, even if runs in between were deleted or
    /// reset again.
    ResetFollowsChildren since V3;
    /// A reset that terminates a run of another chain with the same workflow id notifies that chain's parent.
    ResetNotifiesOtherParent since V3;

    // Standalone activities
    /// A closed standalone activity does not become ready when its task is returned because the poller has gone.
    ReturnedActivityStaysClosed since V3;
    /// Deleting an earlier run of a standalone activity leaves no row behind for the activity id.
    DeletedActivityLeavesNoRow since V3;
    /// Standalone activities follow the rules of Temporal 1.32 for pauses, resets and changes of options.
    ActivityCommandsOfTemporal132 since V3;

    // Temporal 1.32
    /// Activities and workflows record the details that Temporal 1.32 reports, such as an activity's last worker.
    DetailsOfTemporal132 since V3;
    /// A workflow task that too many buffered events have ended is followed by attempt 1.
    BufferOverflowKeepsAttempt since V3;
    /// A batch operation that terminates or cancels follows continue-as-new and includes paused workflows.
    BatchFollowsChains since V3;
    /// Workflows, updates and standalone activities keep the serialization context of the Nexus caller that started
    /// them.
    SerializationContextKept since V3;
    /// An activity task queue can limit how many of its tasks run at once.
    QueueConcurrency since V3;

    // Time zones
    /// The rules of time zones are data that the cluster agrees on through the log.
    TimeZonesAreData since V3;
    /// A time of day that occurs twice, because clocks go back, starts one action.
    RepeatedTimeRunsOnce since V3;
    /// A schedule's catch-up window of zero or less means the default.
    CatchupWindowDefault since V3;

    // Worker deployments and Nexus
    /// Worker deployments exist, and tasks are routed by version.
    WorkerDeployments since V3;
    /// Nexus endpoints and operations exist.
    Nexus since V3;

    // Migration
    /// Namespaces can be imported from another server, and sealed for an export.
    Migration since V3;

    // Lost entries
    /// An outbox message's id is at least its send time, so a shard that has lost log entries never reuses an id.
    MessageIdsFromTime since V3;
    /// After shards have lost log entries, workflows and schedules can resend the messages whose replies they await,
    /// and ignore replies that do not match those messages.
    Resync since V3;

    // Load
    /// One entry delivers several messages to a workflow.
    DeliveryInBatches since V3;
    /// A backfill whose workflows may overlap starts them at a limited rate.
    BackfillHasRate since V3;
    /// Pausing a schedule ends its backfills.
    PauseEndsBackfills since V3;

    // Backups
    /// The cluster's record says whether the cluster was restored from a backup, and whether it is frozen.
    RestoreIsRecorded since V3;

    // Zones and regions
    /// Nodes have locations, and the cluster has a survival goal.
    Locations since V3;
    /// A cluster can be sealed, and can be the standby of another.
    Standby since V3;
    /// A data shard knows its slots and refuses the ops of others. A task queue's home follows the slot map.
    SlotRanges since V3;
    /// The idle shards of a promoted standby begin at the primary's time like the others, even if that is ahead of the clock.
    PromotionKeepsTime since V4;
    /// A primary tells its standbys of its lease, because it can no longer be rolled back to a version that has none.
    LeaseIsAnnounced since V4;
    /// A node checks its files for damage before they enter a snapshot. It does so as soon as it knows this format.
    CheckedSnapshots since V4;

    // Large workflow tasks
    /// A workflow task's activities start after its last command, and only if they and their run are still open.
    CommandsTakeEffectTogether since V4;
    /// A completion may come in pages or have large update results, and a large command ends its history batch.
    LargeCompletions since V4;
    /// If the answers to several updates are too large for one completion, the run goes on with one update per task.
    UpdatesSentSingly since V4;
    /// A run counts the payloads that its events keep in external storage.
    ExternalPayloadsCounted since V4;

    // Workers and Nexus
    /// An activity records the queue on which its worker takes commands.
    WorkerCommands since V4;
    /// A workflow can signal-with-start another, through Temporal's system endpoint.
    SystemEndpoint since V4;
    /// The tokens of queries and Nexus tasks are text.
    TextTokens since V4;
    /// The number of a run's callbacks is a limit that the proposal carries.
    CallbackLimit since V4;
    /// A deployment's routing has each build id once, and a version that lacks a refused queue is not promoted.
    CompactRouting since V4;
    /// A reset can name the run that must still be the latest.
    ConditionalReset since V4;
    /// A batch operation can be limited to the workflows that a person has confirmed.
    ConfirmedBatch since V4;
    /// A leader starts tasks for the polls of the forwarding node, and a queue's home serves standing polls.
    RemotePolls since V4;
    /// A node claims a Nexus task from its sender before a worker gets it.
    NexusTaskClaims since V4;

    // Capacity
    /// A node may lack replicas of data shards.
    ReplicasOnVoters since V4;
    /// A data shard can be split.
    Splits since V4;

    // Settings
    /// The cluster stores settings, which override the limits in proposals, also for single namespaces.
    LiveSettings since V4;

    /// Concurrency limits count per fairness key and workflow type, and the shards fence the home that enforces them.
    KeyConcurrency since V4;
    /// Lists have the priority key and the fairness key of a run as search attributes.
    PriorityAttributes since V4;
    /// A namespace can archive its closed runs, which retention deletes only afterwards.
    Archival since V4;
    /// A patch counts as a schedule's last event, so that it never deletes a schedule that has no further actions.
    PatchKeepsSchedule since V4;
    /// A resync can repeat a namespace's sweeps, which a shard that has lost entries may have missed. Retention waits for them.
    /// No execution or message of a deleted namespace reaches a later import with its id.
    SweepsRepeated since V4;
    /// No `finish` can take an import over from an `undo`, which may be reopening the source.
    FinalUndo since V4;
    /// An export suspends the schedules, which keep their waiting actions and make up for their times when they are resumed.
    SuspendedSchedules since V4;
    /// An imported schedule can go on after a nominal time, because Temporal's jitter delays a time by another amount.
    ImportsNominalTimes since V4;
    /// An imported schedule's conflict token follows that of its source.
    ImportsConflictTokens since V4;
    /// The event of a continue-as-new has the backoff that the workflow asked for, even if the next run waits longer, as on Temporal.
    ContinuedEventHasAskedBackoff since V4;
    /// A retry and a cron run keep `run_gap_min`, like a continue-as-new and as on Temporal.
    RunGapBeforeRetries since V4;

    // Policy and restores
    /// The cluster stores its authentication, backup and archive, and whether it has a standby.
    ClusterPolicy since V5;
    /// After a loss, workers' caches of a run are distrusted for a day from the run's next task, however long it has been idle.
    IdleRunsDistrustCaches since V5;

    // Retention and the archive
    /// A namespace that is deleted just after its archival was enabled still hands its closed runs to the archive.
    WaitingRunsReachArchive since V5;
    /// A shorter retention applies to the runs that close later. Earlier ones keep theirs, until an operator asks otherwise.
    RetentionSparesClosedRuns since V5;
    /// The row of an archive's file says when its first run began, and how many of its runs have got a stub.
    ArchiveFileSummaries since V5;
    /// An op on a run that is only in the archive is refused with that reason.
    ArchivedRunsAreNamed since V5;

    // Temporal 1.33
    /// A repeated signal-with-start returns the run that has its signal, also if that run has closed, and says whether it started it.
    SignalWithStartIsRepeatable since V5;
    /// A signal-with-start does not end the backoff of a continue-as-new.
    SignalWithStartKeepsBackoff since V5;
    /// The request to cancel an activity has the metadata and the event groups of its command.
    ActivityCancelHasExtras since V5;
    /// A Datetime attribute is refused unless lists can compare it, as on Temporal.
    TimesMustCompare since V5;
    /// A run's row says whether its first event lacks a serialization context.
    SerializationContextIsNoted since V5;
    /// A run that continues as new passes its serialization context on.
    SerializationContextContinues since V5;
    /// A workflow task that starts for an expected poll gets its Started event later, so that it can return without a trace.
    ExpectedPollsLeaveNoTrace since V5;

    // Concurrency limits
    /// Work that is running when it gets its first limit takes places.
    LimitsAdoptRunningWork since V5;
    /// A run that is canceled while it waits for a place handles the request itself, so that SDKs can replay its history.
    CanceledWaitersRun since V5;

    // Batch operations
    /// A batch can reset each run to before the step that made it fail.
    BatchResetsFailedStep since V5;
    /// A stopped batch names targets that it has not reached.
    BatchNamesUnreached since V5;

    // Trouble
    /// Tasks name their workers, and lose those that are dead. Runs have attributes for their troubles, and hooks report them.
    Troubles since V5;

    // Less work
    /// A shard stores how many executions each list has of each type and status.
    StoredCounts since V5;
    /// The entry that ends an activity's backoff starts the attempt for a reserved poll.
    RetriesTakeReservedPolls since V5;
    /// A run's row has the number of its first buffered event.
    FirstBufferedIsNoted since V5;
}

/// A format version. A release freezes its newest format, so the first new rule after a release needs a new format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Format {
    /// Released with version 0.1.0.
    #[default]
    V1 = 1,
    /// Released with version 0.2.0.
    V2 = 2,
    /// Released with version 0.3.0.
    V3 = 3,
    /// Released with version 0.4.0.
    V4 = 4,
    V5 = 5,
}

impl Format {
    pub const ALL: [Self; 5] = [Self::V1, Self::V2, Self::V3, Self::V4, Self::V5];
    pub const OLDEST: Self = Self::V1;
    pub const NEWEST: Self = Self::V5;

    pub fn has(self, rule: Rule) -> bool {
        self >= rule.since()
    }

    pub fn number(self) -> u32 {
        self as u32
    }

    /// Returns the format for a number from a row, a log entry or another node. 0 means the first format, which was
    /// stored without a number.
    pub fn from_number(number: u32) -> Result<Self, Fault> {
        let known = Self::ALL.into_iter().find(|format| format.number() == number.max(1));
        known.ok_or(Fault::NewerFormat { found: number, known: Self::NEWEST.number() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::Tick;
    use crate::op::op::Kind;
    use crate::tables::{self, ShardRow};
    use crate::testing::Harness;
    use crate::testing::harness::apply_to;

    fn after_tick(harness: &mut Harness, format: Format) -> ShardRow {
        harness.format = format;
        harness.propose(Kind::Tick(Tick { max: 1 }));
        tables::shard_row(&harness.kv).expect("it is readable")
    }

    #[test]
    fn a_shard_never_goes_back_to_an_older_format() {
        let mut harness = Harness::default();
        for (proposed, kept) in [(Format::V1, Format::V1), (Format::V2, Format::V2), (Format::V1, Format::V2)] {
            assert_eq!(after_tick(&mut harness, proposed).format, kept);
        }
    }

    #[test]
    fn the_shard_row_of_format_1_contains_only_the_time() {
        let mut harness = Harness::default();
        after_tick(&mut harness, Format::V1);
        let row = harness.kv.rows.values().find(|row| **row == harness.now.to_be_bytes());
        assert!(row.is_some(), "a binary of format 1 reads the time alone: {:?}", harness.kv.rows);
    }

    #[test]
    fn an_entry_of_an_unknown_format_stops_the_shard() {
        let mut harness = Harness::default();
        let mut proposal = harness.proposal(Kind::Tick(Tick { max: 1 }));
        proposal.format = Format::NEWEST.number() + 1;
        let fault = apply_to(&mut harness.kv, &proposal).expect_err("its rules are not known here").to_string();
        assert!(fault.contains("start a newer version"), "{fault}");
    }
}
