//! Clients that start and end standalone Nexus operations. The steps in `nexus` answer their requests.

use proto::everstep::nexus::v1::{Command, Execution, Op, Start, op::Kind as Change};
use proto::everstep::standalone::v1::Request;
use proto::temporal::api::enums::v1::{NexusOperationIdConflictPolicy, NexusOperationIdReusePolicy};
use proto::temporal::api::workflowservice::v1::StartNexusOperationExecutionRequest;
use statemachine::op::op::Kind;

use super::nexus::schedule_command;
use crate::targets::Target;
use crate::view::ShardView;
use crate::{Checked, Random, World};

pub fn start(world: &mut World, random: &mut Random) -> Checked {
    let target = Target::by_name(world, random);
    let draw = &mut target.values(world, random);
    let sent = schedule_command(draw);
    let request = StartNexusOperationExecutionRequest {
        operation_id: target.id.clone(),
        request_id: if draw.percent(80) { draw.fresh("request") } else { "request".into() },
        endpoint: draw.name("ep"),
        service: draw.name("service"),
        operation: draw.name("operation"),
        input: sent.input,
        schedule_to_close_timeout: sent.schedule_to_close_timeout,
        schedule_to_start_timeout: sent.schedule_to_start_timeout,
        start_to_close_timeout: sent.start_to_close_timeout,
        id_reuse_policy: draw.variant::<NexusOperationIdReusePolicy>(),
        id_conflict_policy: draw.variant::<NexusOperationIdConflictPolicy>(),
        ..Default::default()
    };
    let kind =
        Change::Start(Start { namespace: target.metadata(), request: Some(request), endpoint_id: String::new() });
    target.call(world, random, Kind::Nexus(Op { kind: Some(kind) })).map(drop)
}

pub fn end(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    let all: Vec<_> = ShardView::read(&world.shards[shard].kv)?.operations.into_values().collect();
    let Some(mut row) = random.pick(&all).cloned() else { return Ok(()) };
    if random.percent(50) {
        row.run_id.clear();
    }
    let kind = random.one_of([Change::RequestCancel, Change::RequestCancel, Change::Terminate, Change::Delete]);
    send(world, random, row, kind)
}

pub fn send(world: &mut World, random: &mut Random, row: Execution, kind: fn(Command) -> Change) -> Checked {
    let Execution { namespace_id, operation_id, run_id, .. } = row;
    let shard = world.shard_of(&namespace_id, &operation_id);
    let request = Some(Request { request_id: random.one_of(["a", "b"]).into(), ..Default::default() });
    let kind = kind(Command { namespace_id, operation_id, run_id, request });
    world.call(random, shard, Kind::Nexus(Op { kind: Some(kind) })).map(drop)
}
