//! Clients and operators of standalone activities. Their tasks go to the same workers as those of workflows.

use proto::everstep::standalone::v1::{self as standalone, Op, op::Kind};
use proto::temporal::api::enums::v1::{ActivityIdConflictPolicy, ActivityIdReusePolicy};
use proto::temporal::api::workflowservice::v1::*;
use statemachine::op::op;
use statemachine::tables::{self, List};
use statemachine::time::SECOND;

use crate::known_faults::KnownFault;
use crate::targets::Target;
use crate::values::Draw;
use crate::{Checked, Random, World, sound};

fn call(world: &mut World, random: &mut Random, target: &Target, kind: Kind) -> Checked {
    target.call(world, random, op::Kind::Standalone(Op { kind: Some(kind) })).map(drop)
}

fn activity(world: &World, random: &mut Random) -> Checked<Target> {
    Target::draw(world, random, List::Activities)
}

pub fn start(world: &mut World, random: &mut Random) -> Checked {
    let target = Target::by_name(world, random);
    let draw = &mut target.values(world, random);
    let request = StartActivityExecutionRequest {
        identity: draw.identity(),
        request_id: draw.fresh("start"),
        activity_id: target.id.clone(),
        activity_type: draw.activity_type(),
        task_queue: Some(draw.queue()),
        schedule_to_close_timeout: draw.duration(20),
        schedule_to_start_timeout: draw.duration(20),
        start_to_close_timeout: draw.required(|draw| draw.duration_of([SECOND, 20 * SECOND, 100 * SECOND])),
        heartbeat_timeout: draw.duration(20),
        retry_policy: draw.maybe(70, Draw::retry_policy),
        input: draw.payloads(),
        id_reuse_policy: draw.variant::<ActivityIdReusePolicy>(),
        id_conflict_policy: draw.variant::<ActivityIdConflictPolicy>(),
        search_attributes: draw.maybe(20, Draw::search_attributes),
        header: draw.header(),
        user_metadata: draw.user_metadata(),
        priority: draw.maybe(15, Draw::priority),
        links: draw.links(),
        start_delay: draw.duration(25),
        ..Default::default()
    };
    call(
        world,
        random,
        &target,
        Kind::Start(standalone::Start { namespace: target.metadata(), request: Some(request) }),
    )
}

pub fn cancel(world: &mut World, random: &mut Random) -> Checked {
    let target = activity(world, random)?;
    let draw = &mut target.values(world, random);
    let request = Some(RequestCancelActivityExecutionRequest {
        activity_id: target.id.clone(),
        run_id: target.run_id.clone(),
        identity: draw.identity(),
        request_id: draw.fresh("cancel"),
        reason: draw.text("why"),
        ..Default::default()
    });
    call(
        world,
        random,
        &target,
        Kind::RequestCancel(standalone::RequestCancel { namespace: target.metadata(), request }),
    )
}

pub fn terminate(world: &mut World, random: &mut Random) -> Checked {
    let target = activity(world, random)?;
    terminate_run(world, random, &target)
}

pub fn terminate_run(world: &mut World, random: &mut Random, target: &Target) -> Checked {
    let draw = &mut target.values(world, random);
    let request = Some(TerminateActivityExecutionRequest {
        activity_id: target.id.clone(),
        run_id: target.run_id.clone(),
        identity: draw.identity(),
        request_id: draw.fresh("terminate"),
        reason: draw.text("why"),
        ..Default::default()
    });
    call(world, random, target, Kind::Terminate(standalone::Terminate { namespace: target.metadata(), request }))
}

pub fn delete(world: &mut World, random: &mut Random) -> Checked {
    let target = activity(world, random)?;
    let has_latest = sound(tables::latest_standalone(target.rows(world), &target.namespace.id, &target.id))?.is_some();
    if !has_latest && target.values(world, random).avoids(KnownFault::DeletedActivityLeavesId) {
        return Ok(());
    }
    let (activity_id, run_id) = (target.id.clone(), target.run_id.clone());
    let request = Some(DeleteActivityExecutionRequest { activity_id, run_id, ..Default::default() });
    call(world, random, &target, Kind::Delete(standalone::Delete { namespace: target.metadata(), request }))
}

pub fn pause(world: &mut World, random: &mut Random) -> Checked {
    let target = activity(world, random)?;
    let draw = &mut target.values(world, random);
    let request = Some(PauseActivityExecutionRequest {
        activity_id: target.id.clone(),
        run_id: target.run_id.clone(),
        identity: draw.identity(),
        request_id: draw.fresh("pause"),
        reason: draw.text("why"),
        ..Default::default()
    });
    call(world, random, &target, Kind::Pause(standalone::Pause { namespace: target.metadata(), request }))
}

pub fn unpause(world: &mut World, random: &mut Random) -> Checked {
    let target = activity(world, random)?;
    let draw = &mut target.values(world, random);
    let request = Some(UnpauseActivityExecutionRequest {
        activity_id: target.id.clone(),
        run_id: target.run_id.clone(),
        identity: draw.identity(),
        request_id: draw.fresh("unpause"),
        reason: draw.text("why"),
        jitter: draw.duration(30),
        ..Default::default()
    });
    call(world, random, &target, Kind::Unpause(standalone::Unpause { namespace: target.metadata(), request }))
}

pub fn reset(world: &mut World, random: &mut Random) -> Checked {
    let target = activity(world, random)?;
    let draw = &mut target.values(world, random);
    let request = Some(ResetActivityExecutionRequest {
        activity_id: target.id.clone(),
        run_id: target.run_id.clone(),
        identity: draw.identity(),
        request_id: draw.fresh("reset"),
        keep_paused: draw.percent(30),
        jitter: draw.duration(30),
        restore_original_options: draw.percent(30),
        reset_heartbeat: draw.percent(30),
        ..Default::default()
    });
    call(world, random, &target, Kind::Reset(standalone::Reset { namespace: target.metadata(), request }))
}

pub fn update_options(world: &mut World, random: &mut Random) -> Checked {
    let target = activity(world, random)?;
    let draw = &mut target.values(world, random);
    let (activity_options, update_mask) = draw.maybe(80, |draw| draw.activity_options()).unzip();
    let request = Some(UpdateActivityExecutionOptionsRequest {
        activity_id: target.id.clone(),
        run_id: target.run_id.clone(),
        identity: draw.identity(),
        request_id: draw.fresh("options"),
        restore_original: activity_options.is_none(),
        activity_options,
        update_mask,
        ..Default::default()
    });
    call(
        world,
        random,
        &target,
        Kind::UpdateOptions(standalone::UpdateOptions { namespace: target.metadata(), request }),
    )
}
