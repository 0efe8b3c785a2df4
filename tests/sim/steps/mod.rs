//! Steps of the simulation, one file for each acting party. A step is a kind of action and a random number that determines its details, in
//! whatever state it finds the world.

pub mod activities;
mod archive;
pub mod batches;
pub mod callbacks;
pub mod clients;
pub mod commands;
mod concurrency;
pub mod delivery;
pub mod deployments;
pub mod failures;
pub mod faults;
pub mod formats;
pub mod members;
pub mod migration;
pub mod namespaces;
pub mod nexus;
pub mod operations;
pub mod operators;
pub mod resets;
pub mod schedules;
mod settings;
mod splits;
pub mod standalone;
pub mod standby;
pub mod sweeps;
pub mod tasks;
pub mod time;
pub mod troubles;
pub mod updates;
pub mod wind_down;

use statemachine::Rule;

use crate::{Checked, Random, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    pub kind: StepKind,
    pub entropy: u64,
}

/// A group of step kinds that a world enables or disables together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Theme {
    /// Steps that every world has.
    Vital,
    Clients,
    Endings,
    Activities,
    Resets,
    Operators,
    Schedules,
    Batches,
    Standalone,
    Deployments,
    Namespaces,
    Members,
    Upkeep,
    Faults,
    Failures,
}

macro_rules! kinds {
    ($($kind:ident $weight:literal $theme:ident $(since $rule:ident)? => $run:path,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum StepKind { $($kind),* }

        pub const STEP_KINDS: &[StepKind] = &[$(StepKind::$kind),*];

        impl StepKind {
            /// Returns this step kind's relative frequency, which the seed may change.
            pub fn weight(self) -> u64 {
                match self { $(Self::$kind => $weight),* }
            }

            pub fn theme(self) -> Theme {
                match self { $(Self::$kind => Theme::$theme),* }
            }
        }

        pub fn carry_out(world: &mut World, step: &Step) -> Checked {
            let random = &mut Random::new(step.entropy);
            world.now += random.between(0, world.settings.time_step_max);
            world.step = Some(step.kind);
            match step.kind {
                $(StepKind::$kind => {
                    // The API refuses requests that the cluster's format does not support.
                    $(if !world.format().has(Rule::$rule) { return Ok(()); })?
                    $run(world, random)
                })*
            }
        }
    };
}

kinds! {
    Start 18 Vital => clients::start,
    Signal 20 Clients => clients::signal,
    SignalWithStart 6 Clients => clients::signal_with_start,
    Cancel 6 Endings => clients::cancel,
    Terminate 3 Endings => clients::terminate,
    Delete 2 Endings => clients::delete,
    Update 12 Clients => clients::update,
    UpdateWithStart 6 Clients => clients::update_with_start,

    PollWorkflow 60 Vital => tasks::poll,
    CompleteTask 60 Vital => tasks::complete,
    FailTask 6 Faults => tasks::fail,
    LoseTask 2 Faults => tasks::lose,
    ReturnTask 2 Faults => tasks::give_back,
    JudgeWorker 5 Faults since Troubles => troubles::judge,
    NoteWait 2 Upkeep since Troubles => troubles::note_wait,
    UseHooks 2 Upkeep since Troubles => troubles::use_hooks,
    Unqueue 2 Faults => tasks::unqueue,
    ResetSticky 2 Clients => tasks::reset_sticky,
    PollActivity 28 Vital => activities::poll,
    CompleteActivity 12 Vital => activities::complete,
    FailActivity 10 Activities => activities::fail,
    CancelActivity 6 Activities => activities::cancel,
    Heartbeat 6 Activities => activities::heartbeat,
    ActivityById 4 Activities => activities::by_id,

    Reset 6 Resets => resets::reset,
    Pause 2 Operators => operators::pause,
    Unpause 4 Operators => operators::unpause,
    UpdateOptions 3 Operators => operators::update_options,
    PauseActivity 3 Operators => operators::pause_activity,
    UnpauseActivity 4 Operators => operators::unpause_activity,
    ResetActivity 4 Operators => operators::reset_activity,
    UpdateActivityOptions 4 Operators => operators::update_activity_options,

    CreateSchedule 2 Schedules since Schedules => schedules::create,
    UpdateSchedule 2 Schedules since Schedules => schedules::update,
    PatchSchedule 4 Schedules since Schedules => schedules::patch,
    SuspendSchedule 1 Schedules since SuspendedSchedules => schedules::suspend_or_resume,
    DeleteSchedule 1 Schedules since Schedules => schedules::delete,
    StartBatch 1 Batches since BatchOperations => batches::start,
    StopBatch 1 Batches since BatchOperations => batches::stop,
    AdvanceBatch 3 Batches since BatchOperations => batches::advance,
    StartStandalone 6 Standalone since StandaloneActivities => standalone::start,
    CancelStandalone 2 Standalone since StandaloneActivities => standalone::cancel,
    TerminateStandalone 1 Standalone since StandaloneActivities => standalone::terminate,
    DeleteStandalone 1 Standalone since StandaloneActivities => standalone::delete,
    PauseStandalone 2 Standalone since StandaloneActivities => standalone::pause,
    UnpauseStandalone 2 Standalone since StandaloneActivities => standalone::unpause,
    ResetStandalone 2 Standalone since StandaloneActivities => standalone::reset,
    UpdateStandalone 2 Standalone since StandaloneActivities => standalone::update_options,

    CreateDeployment 1 Deployments since WorkerDeployments => deployments::create,
    RegisterVersion 5 Deployments since WorkerDeployments => deployments::register,
    SetCurrentVersion 4 Deployments since WorkerDeployments => deployments::set_current,
    SetRampingVersion 3 Deployments since WorkerDeployments => deployments::set_ramping,
    AnnotateDeployment 1 Deployments since WorkerDeployments => deployments::annotate,
    DeleteDeployment 1 Deployments since WorkerDeployments => deployments::delete,
    CheckDrainage 1 Deployments since WorkerDeployments => deployments::check_drainage,
    OverrideVersion 3 Deployments since WorkerDeployments => deployments::set_override,
    CopyRouting 8 Vital since WorkerDeployments => deployments::copy_routing,
    Reroute 6 Vital since WorkerDeployments => deployments::reroute,

    ChangeEndpoint 2 Namespaces since Nexus => nexus::change_endpoint,
    SettleOperation 8 Vital since Nexus => nexus::settle,
    CompleteOperation 3 Clients since Nexus => nexus::complete,
    StartOperation 3 Standalone since Nexus => operations::start,
    EndOperation 3 Standalone since Nexus => operations::end,

    RefreshNamespaces 4 Vital => namespaces::refresh,
    RegisterNamespace 1 Namespaces => namespaces::register,
    UpdateNamespace 1 Namespaces => namespaces::update,
    DeprecateNamespace 1 Namespaces => namespaces::deprecate,
    DeleteNamespace 1 Namespaces => namespaces::delete,
    ChangeAttributes 1 Namespaces => namespaces::change_attributes,
    NamespaceLimits 1 Namespaces since NamespaceLimits => namespaces::set_limits,
    QueueConfig 1 Namespaces => namespaces::configure_queue,
    CreateKey 1 Namespaces since ApiKeys => namespaces::create_key,
    RevokeKey 1 Namespaces since ApiKeys => namespaces::revoke_key,
    InitCluster 1 Members => members::init,
    PutNode 1 Members => members::put,
    JoinNode 1 Members => members::join,
    RemoveNode 1 Members => members::remove,
    FinishNode 1 Members => members::finish,
    DrainNode 1 Members => members::drain,
    PlaceShard 2 Members => members::place,
    SettleShard 2 Members => members::settle,
    PreferLeader 1 Members => members::prefer,
    ChangePolicy 1 Members since ClusterPolicy => members::change_policy,
    SetSurvival 1 Members since Locations => members::set_survival,
    AssignSlots 1 Members since SlotRanges => members::assign_slots,
    SetReplicas 1 Members since ReplicasOnVoters => members::set_replicas,
    PutSettings 1 Members since LiveSettings => settings::put,
    CopyLimits 2 Members since LiveSettings => settings::copy,
    LimitConcurrency 3 Members since KeyConcurrency => concurrency::limit,
    Archive 6 Members since Archival => archive::any,
    Split 2 Members since Splits => splits::split_a_copy,
    SealCluster 1 Members since Standby => standby::seal_and_unseal,
    Standby 2 Members since Standby => standby::begin_or_promote,
    RecoverCluster 1 Members => members::recover,
    RestoreCluster 1 Members => members::restore,
    // Never drawn at random: a trial inserts the upgrade in the middle of its steps.
    Upgrade 0 Members => formats::upgrade,
    ConfirmFormat 1 Members => formats::confirm,
    LearnFormat 6 Vital => formats::learn,

    Advance 14 Vital => time::advance,
    Jump 1 Faults => time::jump,
    Tick 24 Vital => time::tick,
    Deliver 60 Vital => delivery::deliver,
    Acknowledge 16 Vital => delivery::acknowledge,
    SettleCallback 5 Upkeep => callbacks::settle,
    Sweep 6 Vital => sweeps::sweep,
    MakePostings 1 Upkeep => formats::make_postings,
    TimeZones 1 Upkeep since TimeZonesAreData => time::change_zones,

    FailEntries 3 Failures since Quarantine => failures::fail_entries,
    Release 8 Vital since Quarantine => failures::release,
    LoseMessage 2 Failures since Resync => failures::lose_message,
    Resync 1 Failures since Resync => failures::resync,
    GoOn 24 Vital => faults::go_on,
    Straggle 4 Faults => delivery::straggle,
    Repeat 12 Faults => faults::repeat,
    StaleTask 10 Faults => faults::stale,
    Recover 18 Vital => faults::recover,
    RestartFollower 2 Faults => faults::restart_follower,
    Reopen 2 Faults => faults::reopen,
    Elect 3 Faults => faults::elect,
    // Never drawn at random: a trial ends with it.
    Migrate 0 Namespaces since Migration => migration::migrate,
}
