//! No task starts on a worker of the wrong version, and the Pinned table lists exactly the open pinned runs.
//!
//! The allowed versions are worked out here from the run's row and the shard's routing, without the state machine's
//! routing functions.

use std::collections::BTreeSet;

use proto::Message;
use proto::everstep::deployment::v1::StoredRouting;
use proto::temporal::api::enums::v1::VersioningBehavior as Behavior;
use proto::temporal::api::workflow::v1::versioning_override::Override;
use statemachine::deployment::{Version, version};
use statemachine::op::op::Kind;
use statemachine::op::{Answer, Proposal, TaskRef, answer};
use statemachine::state::Run;
use statemachine::tables::{self, RunKey, Table};
use statemachine::{Format, MemoryKv, Rule, TaskType};

use super::stale_tasks;
use crate::coverage::Situation;
use crate::view::ShardView;
use crate::workers::Held;
use crate::{Checked, World, require, sound};

const NAME: &str = "right_versions";

/// A task that an entry gives to a worker.
pub struct Start {
    task: TaskRef,
    worker: Option<Version>,
    /// The worker has asked for another task to finish its local activities, so it may keep an upgrading run.
    is_forced: bool,
}

/// Returns the tasks that an entry starts. Must be called before the entry's rows are written.
pub fn starts(world: &World, proposal: &Proposal, answer: &Answer) -> Vec<Start> {
    let mut starts = Vec::new();
    let mut add = |task: Option<&TaskRef>, options, is_forced| {
        let worker = version::of_worker(Format::NEWEST, options);
        let is_new = |task: &&TaskRef| !stale_tasks::before(world, &Held { task: (*task).clone(), serial: 0 });
        starts.extend(task.filter(is_new).map(|task| Start { task: task.clone(), worker, is_forced }));
    };
    match (proposal.op.as_ref().and_then(|op| op.kind.as_ref()), &answer.kind) {
        (Some(Kind::StartTask(op)), Some(started)) => {
            let task = match started {
                answer::Kind::WorkflowTaskStarted(started) => started.task.as_ref(),
                answer::Kind::ActivityTaskStarted(started) => started.task.as_ref(),
                _ => None,
            };
            add(task, op.poller.as_ref().and_then(|poller| poller.deployment.as_ref()), false);
        }
        (Some(Kind::StartWorkflow(op)), Some(answer::Kind::StartWorkflow(started))) => {
            let options = op.request.as_ref().and_then(|request| request.eager_worker_deployment_options.as_ref());
            add(started.eager_task.as_ref().and_then(|eager| eager.task.as_ref()), options, false);
        }
        (Some(Kind::CompleteWorkflowTask(op)), Some(answer::Kind::CompleteWorkflowTask(done))) => {
            let options = op.request.as_ref().and_then(|request| request.deployment_options.as_ref());
            let is_forced = op.request.as_ref().is_some_and(|request| request.force_create_new_workflow_task);
            add(done.new_task.as_ref().and_then(|new| new.task.as_ref()), options, is_forced);
            done.activities.iter().for_each(|eager| add(eager.task.as_ref(), options, false));
        }
        _ => {}
    }
    for reserved in &answer.reserved {
        let poll = proposal.reservations.iter().find(|poll| poll.id == reserved.id);
        let options = poll.and_then(|poll| poll.poller.as_ref()?.deployment.as_ref());
        add(reserved.workflow_task.as_ref().and_then(|started| started.task.as_ref()), options, false);
        add(reserved.activity_task.as_ref().and_then(|started| started.task.as_ref()), options, false);
    }
    starts
}

/// Checks the tasks that an entry has started, once its rows are written.
pub fn check_starts(world: &mut World, shard: usize, starts: Vec<Start>) -> Checked {
    if !world.shards[shard].format().has(Rule::WorkerDeployments) {
        return Ok(());
    }
    for Start { task, worker, is_forced } in starts {
        let kv = &world.shards[shard].kv;
        let key = RunKey::new(&task.namespace_id, &task.workflow_id, &task.run_id).expect("the core gave out the task");
        let run = sound(tables::run(kv, key))?.unwrap_or_default();
        let is_activity = task.task_type == TaskType::Activity as i32;
        let queue = match sound(tables::activity(kv, key, task.scheduled_event_id))? {
            _ if run.close_time != 0 => continue,
            Some(activity) if is_activity => activity.task_queue,
            _ if is_activity => continue,
            _ => run.task_queue.clone(),
        };
        let offer = Offer::of_queue(kv, &task, &queue);
        let pin = pin_of(&run).filter(|pin| !is_activity || offer.polling.contains(pin));
        let stays = is_forced && run.versioning.as_ref().and_then(|info| info.deployment_version.clone()) == worker;
        let is_right = if pin.is_some() { worker == pin } else { stays || offer.targets.contains(&worker) };
        require(is_right, NAME, || format!("{task:?} started on {worker:?}; pinned to {pin:?}, {offer:?}"))?;
        require(!is_activity || !is_ahead(kv, &run, &task, &worker), NAME, || {
            format!("{task:?} started on {worker:?} before its workflow had moved there")
        })?;
        let is_moving = run.versioning.as_ref().is_some_and(|info| info.version_transition.is_some());
        let has_moved = is_moving && run.versioning.as_ref().is_some_and(|info| info.deployment_version.is_some());
        let is_overridden = run.versioning.as_ref().is_some_and(|info| info.versioning_override.is_some());
        let is_ramped = pin.is_none() && worker.is_some() && offer.ramping.contains(&worker);
        world.coverage.note(Situation::PinnedToOldVersion, pin.is_some() && !offer.targets.contains(&worker));
        world.coverage.note(Situation::PinnedByOverride, pin.is_some() && is_overridden);
        world.coverage.note(Situation::StartedOnRampingVersion, is_ramped);
        world.coverage.note(Situation::MovedToAnotherVersion, has_moved);
    }
    Ok(())
}

/// Returns true if an auto-upgrade run has yet to complete a workflow task on this worker's version, which gets its
/// next one.
fn is_ahead(kv: &MemoryKv, run: &Run, activity: &TaskRef, worker: &Option<Version>) -> bool {
    let Some(info) = run.versioning.as_ref().filter(|info| info.versioning_override.is_none()) else { return false };
    let next_task = TaskRef { task_type: TaskType::Workflow as i32, ..activity.clone() };
    info.behavior() == Behavior::AutoUpgrade
        && info.deployment_version != *worker
        && Offer::of_queue(kv, &next_task, &run.task_queue).targets == [worker.clone()]
}

/// Returns the version that a run must stay on.
fn pin_of(run: &Run) -> Option<Version> {
    let info = run.versioning.as_ref().filter(|info| info.version_transition.is_none())?;
    declared_pin(info)
}

fn declared_pin(info: &proto::temporal::api::workflow::v1::WorkflowExecutionVersioningInfo) -> Option<Version> {
    match info.versioning_override.as_ref().map(|given| given.r#override.clone()) {
        Some(Some(Override::Pinned(pinned))) => pinned.version,
        Some(Some(Override::OneTime(once))) => once.target_deployment_version,
        Some(_) => None,
        None => info.deployment_version.clone().filter(|_| info.behavior() == Behavior::Pinned),
    }
}

/// What the deployments of a shard say about one task queue.
#[derive(Debug, Default)]
struct Offer {
    polling: Vec<Version>,
    /// The versions that may get a task that is not pinned. `None` stands for unversioned workers.
    targets: Vec<Option<Version>>,
    ramping: Vec<Option<Version>>,
}

impl Offer {
    fn of_queue(kv: &MemoryKv, task: &TaskRef, name: &str) -> Self {
        let (mut offer, mut has_current) = (Self::default(), false);
        let rows = kv.rows.iter().filter(|(key, _)| key.starts_with(&[0xff, 0xff, Table::Routing as u8]));
        let routings = rows.filter_map(|(_, value)| StoredRouting::decode(value.as_slice()).ok()?.routing);
        for routing in routings.filter(|routing| routing.namespace_id == task.namespace_id) {
            let queue = routing.queues.iter().find(|queue| queue.task_type == task.task_type && queue.name == name);
            let Some(queue) = queue else { continue };
            let has_bit = |at: usize| queue.versions.get(at / 8).is_some_and(|byte| byte & 1 << (at % 8) != 0);
            let marked = routing.build_ids.iter().enumerate().filter_map(|(at, id)| has_bit(at).then_some(id));
            let build_ids = Vec::from_iter(marked.chain(&queue.build_ids));
            offer.polling.extend(build_ids.iter().map(|build_id| version::new(&routing.name, build_id)));
            let config = routing.config.clone().unwrap_or_default();
            let polls = |version: &Version| build_ids.contains(&&version.build_id);
            if let Some(current) = config.current_deployment_version.filter(polls) {
                has_current = true;
                offer.targets.push(Some(current));
            }
            // A run that has continued as new may ask for the ramping version, whatever its share.
            let ramping = config.ramping_deployment_version;
            if ramping.as_ref().map_or(config.ramping_version_percentage > 0.0, polls) {
                offer.ramping.push(ramping.clone());
                offer.targets.push(ramping);
            }
        }
        if !has_current {
            offer.targets.push(None);
        }
        offer
    }
}

pub fn check(view: &ShardView<'_>) -> Checked {
    let mut pinned = BTreeSet::new();
    for (key, rows) in view.by_run.iter().filter(|(_, rows)| rows.is_open()) {
        let Some((run, info)) = rows.row.as_ref().and_then(|run| Some((run, run.versioning.as_ref()?))) else {
            continue;
        };
        let goes_on = info.version_transition.is_none() || run.task.is_some() || run.pause.is_some();
        require(goes_on, NAME, || format!("{} is moving to another version without a task", run.workflow_id))?;
        if let Some(version) = declared_pin(info) {
            require(run.counted_pin.as_ref() == Some(&version), NAME, || {
                format!("{version:?} is not counted: {run:?}")
            })?;
            pinned.insert(*key);
        }
    }
    let listed: BTreeSet<_> = view.pinned.iter().copied().collect();
    require(listed == pinned && listed.len() == view.pinned.len(), NAME, || {
        format!("the pinned runs are {pinned:?}, and the table lists {:?}", view.pinned)
    })
}
