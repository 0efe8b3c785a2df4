//! Clients, which create, update, trigger, backfill, pause, suspend and delete schedules.

use proto::everstep::schedule::v1::{Create, Delete, Op, Patch, Resume, Suspend, Update, op::Kind};
use proto::temporal::api::enums::v1::ScheduleOverlapPolicy as Overlap;
use proto::temporal::api::schedule::v1::{
    BackfillRequest, Schedule, ScheduleAction, SchedulePatch, SchedulePolicies, ScheduleState,
    TriggerImmediatelyRequest, schedule_action::Action,
};
use proto::temporal::api::workflow::v1::NewWorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{CreateScheduleRequest, PatchScheduleRequest, UpdateScheduleRequest};
use statemachine::op::{Answer, op};
use statemachine::schedule::{self, BACKFILLS_MAX};
use statemachine::tables::{List, id_text};
use statemachine::time::{MINUTE, SECOND};

use crate::api::ID_BYTES_MAX;
use crate::coverage::Situation;
use crate::targets::Target;
use crate::values::{Draw, texts};
use crate::world::is_reject;
use crate::{Checked, Random, World, sound};

/// Length of the timestamp suffix that a schedule appends to its workflow ids.
const TIME_BYTES: usize = "-2026-01-01T00:00:00Z".len();

fn call(world: &mut World, random: &mut Random, target: &Target, kind: Kind) -> Checked<Answer> {
    target.call(world, random, op::Kind::Schedule(Op { kind: Some(kind) }))
}

fn stored(world: &World, target: &Target) -> Checked<Option<schedule::Schedule>> {
    sound(schedule::Schedule::stored_by_id(target.rows(world), &target.namespace.id, &target.id))
}

pub fn create(world: &mut World, random: &mut Random) -> Checked {
    // Uses only two schedule ids. Otherwise scheduled workflows would crowd out everything else.
    let id = world.settings.workflow_ids[random.index(2)].clone();
    let target = Target { id, ..Target::by_name(world, random) };
    let draw = &mut target.values(world, random);
    let request = CreateScheduleRequest {
        schedule_id: target.id.clone(),
        schedule: Some(definition(draw)),
        initial_patch: draw.maybe(25, any_patch),
        identity: draw.identity(),
        request_id: draw.fresh("create"),
        memo: draw.maybe(10, Draw::memo),
        search_attributes: draw.maybe(20, Draw::search_attributes),
        ..Default::default()
    };
    call(world, random, &target, Kind::Create(Create { namespace: target.metadata(), request: Some(request) }))
        .map(drop)
}

fn definition(draw: &mut Draw<'_>) -> Schedule {
    Schedule {
        spec: Some(draw.spec()),
        action: Some(ScheduleAction { action: Some(Action::StartWorkflow(workflow(draw))) }),
        policies: draw.maybe(90, |draw| SchedulePolicies {
            overlap_policy: draw.variant::<Overlap>(),
            catchup_window: draw.duration(80),
            pause_on_failure: draw.percent(20),
            keep_original_workflow_id: draw.percent(30),
        }),
        state: draw.maybe(60, |draw| ScheduleState {
            notes: draw.text("notes"),
            paused: draw.percent(15),
            limited_actions: draw.percent(50),
            remaining_actions: draw.count(5),
        }),
    }
}

fn workflow(draw: &mut Draw<'_>) -> NewWorkflowExecutionInfo {
    let workflow_id = match draw.random.below(3) {
        0 if draw.is_odd() => String::new(),
        1 if draw.is_odd() => texts::odd_id(draw.random, "s", ID_BYTES_MAX - TIME_BYTES),
        _ => draw.workflow_id(),
    };
    NewWorkflowExecutionInfo {
        workflow_id,
        workflow_type: draw.workflow_type(),
        task_queue: Some(draw.queue()),
        input: draw.payloads(),
        workflow_execution_timeout: draw.duration(20),
        workflow_run_timeout: draw.duration(20),
        workflow_task_timeout: draw.duration(10),
        retry_policy: draw.maybe(20, Draw::retry_policy),
        memo: draw.maybe(10, Draw::memo),
        search_attributes: draw.maybe(10, Draw::search_attributes),
        header: draw.header(),
        user_metadata: draw.user_metadata(),
        versioning_override: draw.rarely(Draw::versioning_override),
        priority: draw.maybe(10, Draw::priority),
        ..Default::default()
    }
}

pub fn update(world: &mut World, random: &mut Random) -> Checked {
    let target = Target::draw(world, random, List::Schedules)?;
    let token = stored(world, &target)?.map(|found| found.row.conflict_token).unwrap_or_default();
    let draw = &mut target.values(world, random);
    let token = draw.maybe(50, |draw| (token - draw.random.one_of([0, 0, 1])).to_be_bytes().to_vec());
    let request = UpdateScheduleRequest {
        schedule: Some(definition(draw)),
        conflict_token: draw.rarely(|_| vec![1]).or(token).unwrap_or_default().into(),
        identity: draw.identity(),
        memo: draw.maybe(10, Draw::memo),
        search_attributes: draw.maybe(20, Draw::search_attributes),
        ..Default::default()
    };
    update_with(world, random, &target, request)
}

pub fn update_with(world: &mut World, random: &mut Random, target: &Target, request: UpdateScheduleRequest) -> Checked {
    let request_id = target.values(world, random).fresh("update");
    let request = Some(UpdateScheduleRequest { schedule_id: target.id.clone(), request_id, ..request });
    call(world, random, target, Kind::Update(Update { namespace: target.metadata(), request })).map(drop)
}

pub fn patch(world: &mut World, random: &mut Random) -> Checked {
    let target = Target::draw(world, random, List::Schedules)?;
    let draw = &mut target.values(world, random);
    let patch = any_patch(draw);
    let backfills = !patch.backfill_request.is_empty();
    let request = PatchScheduleRequest {
        schedule_id: target.id.clone(),
        patch: Some(patch),
        identity: draw.identity(),
        request_id: draw.fresh("patch"),
        ..Default::default()
    };
    let answer =
        call(world, random, &target, Kind::Patch(Patch { namespace: target.metadata(), request: Some(request) }))?;
    world.coverage.note(Situation::Backfill, backfills && !is_reject(&answer));
    Ok(())
}

fn any_patch(draw: &mut Draw<'_>) -> SchedulePatch {
    let backfills = if draw.is_odd() { BACKFILLS_MAX as u64 } else { draw.random.one_of([0, 0, 0, 1, 2]) };
    // The API refuses a whole patch for one unknown policy.
    let overlap_policy = draw.variant::<Overlap>();
    SchedulePatch {
        time_skipping_config: None,
        trigger_immediately: draw.maybe(60, |draw| TriggerImmediatelyRequest {
            overlap_policy: draw.variant::<Overlap>(),
            scheduled_time: draw.maybe(30, |draw| draw.time(-MINUTE, MINUTE)),
        }),
        backfill_request: draw.several(backfills, |draw| BackfillRequest {
            start_time: Some(draw.time(-2 * MINUTE, -10 * SECOND)),
            end_time: Some(draw.time(-MINUTE, 10 * SECOND)),
            overlap_policy,
        }),
        pause: draw.maybe(15, |draw| draw.short_text("paused")).unwrap_or_default(),
        unpause: draw.maybe(35, |draw| draw.short_text("unpaused")).unwrap_or_default(),
    }
}

pub fn suspend_or_resume(world: &mut World, random: &mut Random) -> Checked {
    let target = Target::draw(world, random, List::Schedules)?;
    let (namespace, schedule_id) = (target.metadata(), target.id.clone());
    let suspend = Suspend { namespace: namespace.clone(), schedule_id: schedule_id.clone(), taken_until: 0 };
    let is_paused = stored(world, &target)?.is_some_and(|found| found.is_paused());
    let kind = match is_paused == random.one_of([true, true, false]) {
        true => Kind::Resume(Resume { namespace, schedule_id }),
        false => Kind::Suspend(suspend),
    };
    call(world, random, &target, kind).map(drop)
}

pub fn delete(world: &mut World, random: &mut Random) -> Checked {
    let target = Target::draw(world, random, List::Schedules)?;
    delete_schedule(world, random, &target)
}

pub fn delete_schedule(world: &mut World, random: &mut Random, target: &Target) -> Checked {
    // The API reads the schedule first, to name it by its UUID.
    let Some(found) = stored(world, target)? else { return Ok(()) };
    let op = Delete { namespace: target.metadata(), schedule_id: target.id.clone(), id: id_text(&found.key.run) };
    call(world, random, target, Kind::Delete(op)).map(drop)
}
