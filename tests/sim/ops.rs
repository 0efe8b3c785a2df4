//! Every op of the state machine, with the step that generates it.
//!
//! The table becomes one `match` without a wildcard, so a new op does not compile until it has a line here. The fixed seeds then
//! fail until its step makes the core accept it, in every format that has it.

use proto::Message;
use proto::everstep::{batch, deployment, key, migration, nexus, schedule, standalone, standby};
use statemachine::op::Op;
use statemachine::op::op::Kind;
use statemachine::{Format, Rule};

use crate::steps::StepKind;

macro_rules! ops {
    (
        $($name:ident $(since $rule:ident)? by $step:ident;)*
        --
        $($family:ident in $package:ident since $family_rule:ident {
            $($nested:ident = $variant:ident $(since $nested_rule:ident)? by $nested_step:ident;)*
        })*
    ) => {
        /// A kind of op. An op with nested kinds has a separate name for each nested kind.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum OpName { $($name,)* $($($nested,)*)* }

        impl OpName {
            pub const ALL: &[Self] = &[$(Self::$name,)* $($(Self::$nested,)*)*];

            /// Returns the name of an op, or `None` if its nested kind is missing.
            pub fn of(kind: &Kind) -> Option<Self> {
                Some(match kind {
                    $(Kind::$name(_) => Self::$name,)*
                    $(Kind::$family(op) => match op.kind.as_ref()? {
                        $($package::v1::op::Kind::$variant(_) => Self::$nested,)*
                    },)*
                })
            }

            /// Returns the step that proposes the op, or delivers it if it is a message.
            pub fn step(self) -> StepKind {
                match self {
                    $(Self::$name => StepKind::$step,)*
                    $($(Self::$nested => StepKind::$nested_step,)*)*
                }
            }

            /// Returns true if the server uses the op in this format.
            pub fn is_in(self, format: Format) -> bool {
                match self {
                    $(Self::$name => true $(&& format.has(Rule::$rule))?,)*
                    $($(Self::$nested => format.has(Rule::$family_rule) $(&& format.has(Rule::$nested_rule))?,)*)*
                }
            }
        }
    };
}

ops! {
    // The system shard
    InitCluster by InitCluster;
    PutNode by PutNode;
    JoinNode by JoinNode;
    RemoveNode by RemoveNode;
    FinishNode by FinishNode;
    DrainNode by DrainNode;
    PlaceShard by PlaceShard;
    SettleShard by SettleShard;
    PreferLeader by PreferLeader;
    SetSurvival since Locations by SetSurvival;
    Policy since ClusterPolicy by ChangePolicy;
    SetReplicas since ReplicasOnVoters by SetReplicas;
    ChangeShards since Splits by Split;
    PutSettings since LiveSettings by PutSettings;
    CopyLimits since LiveSettings by CopyLimits;
    Concurrency since KeyConcurrency by LimitConcurrency;
    Archive since Archival by Archive;
    RecoverCluster by RecoverCluster;
    RestoreCluster by RestoreCluster;
    SwitchFormat by ConfirmFormat;
    RegisterNamespace by RegisterNamespace;
    UpdateNamespace by UpdateNamespace;
    DeprecateNamespace by DeprecateNamespace;
    DeleteNamespace by DeleteNamespace;
    ChangeSearchAttributes by ChangeAttributes;
    SetNamespaceLimits since NamespaceLimits by NamespaceLimits;
    UpdateQueueConfig by QueueConfig;
    EndSweep by Sweep;
    // Clients and operators
    StartWorkflow by Start;
    SignalWorkflow by Signal;
    SignalWithStart by SignalWithStart;
    RequestCancelWorkflow by Cancel;
    TerminateWorkflow by Terminate;
    DeleteWorkflow by Delete;
    AdmitUpdate by Update;
    UpdateWithStart by UpdateWithStart;
    ResetWorkflow by Reset;
    PauseWorkflow by Pause;
    UnpauseWorkflow by Unpause;
    UpdateWorkflowOptions by UpdateOptions;
    PauseActivity by PauseActivity;
    UnpauseActivity by UnpauseActivity;
    ResetActivity by ResetActivity;
    UpdateActivityOptions by UpdateActivityOptions;
    Release since Quarantine by Release;
    Resync since Resync by Resync;
    SealShard since Standby by SealCluster;
    // Workers
    StartTask by PollWorkflow;
    CompleteWorkflowTask by CompleteTask;
    FailWorkflowTask by FailTask;
    ResetSticky by ResetSticky;
    HeartbeatActivity by Heartbeat;
    CompleteActivity by CompleteActivity;
    FailActivity by FailActivity;
    CancelActivity by CancelActivity;
    // Leaders
    Tick by Tick;
    JudgeWorker since Troubles by JudgeWorker;
    NoteWait since Troubles by NoteWait;
    Hooks since Troubles by UseHooks;
    UnqueueTask by Unqueue;
    ReturnTask by ReturnTask;
    ChangeRetention by Sweep;
    DropNamespace by Sweep;
    MakePostings since ListIndex by MakePostings;
    TimeZones since TimeZonesAreData by TimeZones;
    AssignSlots since SlotRanges by AssignSlots;
    RetireShard since Splits by Split;
    SettleCallback by SettleCallback;
    Deliver by Deliver;
    AckOutbox by Acknowledge;
    // Messages that the state machine sends to other shards
    StartChild by Deliver;
    ReportChildStart by Deliver;
    ScheduleFirstTask by Deliver;
    ReportChildClose by Deliver;
    EndChild by Deliver;
    AskChild since ResetAsksChildren by Deliver;
    SignalExternal by Deliver;
    CancelExternal by Deliver;
    ReportExternal by Deliver;
    --
    Schedule in schedule since Schedules {
        CreateSchedule = Create by CreateSchedule;
        UpdateSchedule = Update by UpdateSchedule;
        PatchSchedule = Patch by PatchSchedule;
        DeleteSchedule = Delete by DeleteSchedule;
        SuspendSchedule = Suspend since SuspendedSchedules by SuspendSchedule;
        ResumeSchedule = Resume since SuspendedSchedules by SuspendSchedule;
        StartScheduled = Start by Deliver;
        StopScheduled = Stop by Deliver;
        AskScheduled = Ask since Resync by Deliver;
        ReportScheduledStart = ReportStart by Deliver;
        ReportScheduledClose = ReportClose by Deliver;
    }
    Batch in batch since BatchOperations {
        StartBatch = Start by StartBatch;
        StopBatch = Stop by StopBatch;
        AdvanceBatch = Advance by AdvanceBatch;
    }
    Standalone in standalone since StandaloneActivities {
        StartStandalone = Start by StartStandalone;
        CancelStandalone = RequestCancel by CancelStandalone;
        TerminateStandalone = Terminate by TerminateStandalone;
        DeleteStandalone = Delete by DeleteStandalone;
        PauseStandalone = Pause by PauseStandalone;
        UnpauseStandalone = Unpause by UnpauseStandalone;
        ResetStandalone = Reset by ResetStandalone;
        UpdateStandalone = UpdateOptions by UpdateStandalone;
    }
    Deployment in deployment since WorkerDeployments {
        CreateDeployment = Create by CreateDeployment;
        CreateVersion = CreateVersion by CreateDeployment;
        RegisterVersion = Register by RegisterVersion;
        SetCurrentVersion = SetCurrent by SetCurrentVersion;
        SetRampingVersion = SetRamping by SetRampingVersion;
        SetManager = SetManager by AnnotateDeployment;
        UpdateVersionMetadata = UpdateMetadata by AnnotateDeployment;
        DeleteVersion = DeleteVersion by DeleteDeployment;
        DeleteDeployment = Delete by DeleteDeployment;
        PurgeDeployment = Purge by DeleteDeployment;
        SetDrainage = SetDrainage by CheckDrainage;
        CopyRouting = CopyRouting by CopyRouting;
        Reroute = Reroute by Reroute;
        ImportDeployment = Import since Migration by Migrate;
    }
    Migration in migration since Migration {
        BeginImport = BeginImport by Migrate;
        RecordCopy = RecordCopy by Migrate;
        FinishImport = FinishImport by Migrate;
        UndoImport = UndoImport by Migrate;
        Claim = Claim by Migrate;
        Seal = Seal by Migrate;
        Unseal = Unseal by Migrate;
        PutRun = PutRun by Migrate;
        RemoveRun = RemoveRun by Migrate;
        PutSchedule = PutSchedule by Migrate;
        RemoveSchedule = RemoveSchedule by Migrate;
        PutStandalone = PutStandalone by Migrate;
        RemoveStandalone = RemoveStandalone by Migrate;
        Wake = Wake by Migrate;
    }
    Nexus in nexus since Nexus {
        CreateEndpoint = CreateEndpoint by ChangeEndpoint;
        UpdateEndpoint = UpdateEndpoint by ChangeEndpoint;
        DeleteEndpoint = DeleteEndpoint by ChangeEndpoint;
        AllowCallers = AllowCallers by ChangeEndpoint;
        SettleOperation = Settle by SettleOperation;
        DropRequest = DropRequest by SettleOperation;
        CompleteOperation = Complete by CompleteOperation;
        StartOperation = Start by StartOperation;
        CancelOperation = RequestCancel by EndOperation;
        TerminateOperation = Terminate by EndOperation;
        DeleteOperation = Delete by EndOperation;
    }
    Standby in standby since Standby {
        BeginStandby = Begin by Standby;
        Replay = Replay by Standby;
        AdvanceStandby = Advance by Standby;
        CutStandby = Cut by Standby;
        EndStandby = End by Standby;
        Fenced = Fenced by Standby;
    }
    Key in key since ApiKeys {
        CreateKey = Create by CreateKey;
        RevokeKey = Revoke by RevokeKey;
    }
}

/// Returns the message that an op delivers, if it is a delivery.
pub fn message_of(kind: &Kind) -> Option<Kind> {
    let Kind::Deliver(deliver) = kind else { return None };
    Op::decode(deliver.op.clone()).ok()?.kind
}
