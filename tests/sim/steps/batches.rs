//! Clients, which start and stop batch operations, and leaders, which advance them.
//!
//! The simulated leaders invent targets and results without touching any workflow. A real leader proposes an ordinary
//! op for each target, and other steps already generate those ops.

use proto::everstep::batch::v1::op::Kind;
use proto::everstep::batch::v1::{self as batch, Advance, Beginning, Job, Op, Start, Stop};
use proto::temporal::api::batch::v1::*;
use proto::temporal::api::enums::v1::BatchOperationState;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use proto::temporal::api::workflowservice::v1::{StartBatchOperationRequest, StopBatchOperationRequest};
use statemachine::batch::is_running;
use statemachine::op::op;
use statemachine::tables::{self, List, RunKey};

use super::resets;
use crate::coverage::Situation;
use crate::targets::Target;
use crate::values::Draw;
use crate::{Checked, Random, World, sound};

fn call(world: &mut World, random: &mut Random, target: &Target, kind: Kind) -> Checked {
    target.call(world, random, op::Kind::Batch(Op { kind: Some(kind) })).map(drop)
}

fn stored(world: &World, target: &Target) -> Checked<Option<(RunKey, Job)>> {
    sound(tables::batch_named(target.rows(world), &target.namespace.id, &target.id))
}

pub fn start(world: &mut World, random: &mut Random) -> Checked {
    let mut target = Target::by_name(world, random);
    if random.percent(50) {
        target.id = target.values(world, random).fresh("job");
    }
    let draw = &mut target.values(world, random);
    let request = StartBatchOperationRequest {
        job_id: target.id.clone(),
        visibility_query: "WorkflowType = '語'".into(),
        reason: draw.name("why"),
        max_operations_per_second: draw.rarely(|draw| draw.random.one_of([-1.0, f32::NAN])).unwrap_or_default(),
        operation: Some(operation(draw)),
        ..Default::default()
    };
    call(
        world,
        random,
        &target,
        Kind::Start(Start { namespace: target.metadata(), request: Some(request), ..Default::default() }),
    )
}

fn operation(draw: &mut Draw<'_>) -> Operation {
    let identity = draw.identity();
    match draw.random.below(12) {
        0 => Operation::TerminationOperation(BatchOperationTermination { details: draw.payloads(), identity }),
        1 => Operation::SignalOperation(BatchOperationSignal {
            signal: draw.name("signal"),
            input: draw.payloads(),
            header: draw.header(),
            identity,
        }),
        2 => Operation::CancellationOperation(BatchOperationCancellation { identity }),
        3 => Operation::DeletionOperation(BatchOperationDeletion { identity }),
        4 => Operation::ResetOperation(BatchOperationReset {
            identity,
            post_reset_operations: vec![resets::operation(draw)],
            ..Default::default()
        }),
        5 => Operation::UpdateWorkflowOptionsOperation(Default::default()),
        6 => Operation::UnpauseActivitiesOperation(Default::default()),
        7 => Operation::ResetActivitiesOperation(Default::default()),
        8 => Operation::UpdateActivityOptionsOperation(Default::default()),
        9 => Operation::CancelActivitiesOperation(Default::default()),
        10 => Operation::TerminateActivitiesOperation(Default::default()),
        _ => Operation::DeleteActivitiesOperation(Default::default()),
    }
}

pub fn stop(world: &mut World, random: &mut Random) -> Checked {
    let target = Target::draw(world, random, List::Batches)?;
    let draw = &mut target.values(world, random);
    let request = StopBatchOperationRequest {
        job_id: target.id.clone(),
        reason: draw.name("why"),
        identity: draw.identity(),
        ..Default::default()
    };
    call(world, random, &target, Kind::Stop(Stop { namespace_id: target.namespace.id.clone(), request: Some(request) }))
}

pub fn advance(world: &mut World, random: &mut Random) -> Checked {
    let Some(target) = Target::listed(world, random, List::Batches)? else { return Ok(()) };
    advance_job(world, random, &target)
}

/// Proposes a batch job's next turn. While the world winds down, that turn finishes the job.
pub fn advance_job(world: &mut World, random: &mut Random, target: &Target) -> Checked {
    let Some((key, job)) = stored(world, target)? else { return Ok(()) };
    let mut begun = sound(tables::batch_targets(target.rows(world), key))?;
    let ends = world.winding_down;
    begun.retain(|_| ends || random.percent(70));
    let draw = &mut target.values(world, random);
    let result = |target: batch::Target| batch::Result {
        number: target.number,
        failure: draw.maybe(30, |draw| draw.text("failed")).unwrap_or_default(),
    };
    let results = begun.into_iter().map(result).collect();
    let count = if ends || job.has_all { 0 } else { draw.random.one_of([0, 1, 3, 30]) };
    let next = |number| batch::Target { number, workflow_id: draw.workflow_id(), ..Default::default() };
    let targets = (job.read + 1..=job.read + count).map(next).collect();
    let op = Advance {
        namespace_id: job.namespace_id.clone(),
        job_id: job.job_id.clone(),
        run_id: job.run_id.clone(),
        // Sometimes uses an old turn number, like a deposed leader that does not know it yet.
        turn: job.turn.saturating_sub(u64::from(!ends && draw.percent(10))),
        beginning: (job.turn == 0).then(|| Beginning { total: draw.count(9), until: draw.world.now }),
        results,
        targets,
        position: draw.maybe(50, |draw| draw.text("position")).unwrap_or_default().into(),
        has_all: ends || !is_running(&job) || draw.percent(35),
        error: draw.maybe(5, |draw| draw.text("cannot read")).unwrap_or_default(),
    };
    call(world, random, target, Kind::Advance(op))?;
    let is_completed = stored(world, target)?.is_some_and(|(_, job)| job.state() == BatchOperationState::Completed);
    world.coverage.note(Situation::BatchCompleted, is_completed && !ends);
    Ok(())
}
