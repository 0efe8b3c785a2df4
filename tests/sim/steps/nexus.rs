//! Nexus: operators who manage endpoints, leaders that report handlers' replies, and handlers' completions.

use proto::everstep::nexus::v1::op::Kind as Change;
use proto::everstep::nexus::v1::{outcome, reply, *};
use proto::temporal::api::command::v1::ScheduleNexusOperationCommandAttributes;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::failure::v1::{Failure, NexusHandlerFailureInfo};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::nexus::v1::{EndpointSpec, EndpointTarget, endpoint_target as target};
use statemachine::nexus::{operation, progress};
use statemachine::op::op::Kind;
use statemachine::state::Run;
use statemachine::tables::{self, NexusKey};

use crate::coverage::Situation;
use crate::targets::Target;
use crate::values::Draw;
use crate::view::ShardView;
use crate::world::SYSTEM;
use crate::{Checked, Random, World, sound};

/// Number of due requests that a leader reads at a time.
const PAGE_MAX: usize = 16;

fn propose(world: &mut World, random: &mut Random, shard: usize, kind: Change) -> Checked {
    world.call(random, shard, Kind::Nexus(Op { kind: Some(kind) })).map(drop)
}

pub fn change_endpoint(world: &mut World, random: &mut Random) -> Checked {
    let known = sound(tables::endpoints_after(&world.shards[SYSTEM].kv, "", usize::MAX))?;
    let (name, namespace) = (random.one_of(["ep", "other", "third"]).to_owned(), world.namespace(random).name);
    let variant = Some(match random.percent(30) {
        true => target::Variant::Worker(target::Worker { namespace: namespace.clone(), task_queue: "q".into() }),
        false => target::Variant::External(target::External { url: "https://example.com".into() }),
    });
    let spec = Some(EndpointSpec { name: name.clone(), target: Some(EndpointTarget { variant }), description: None });
    let kind = match (random.pick(&known).cloned(), random.below(4)) {
        (Some(Endpoint { id, version, .. }), 0) => Change::UpdateEndpoint(UpdateEndpoint { id, version, spec }),
        (Some(Endpoint { id, .. }), 1) => Change::DeleteEndpoint(DeleteEndpoint { id }),
        (Some(_), 2) => {
            Change::AllowCallers(AllowCallers { endpoint: name, any_caller: false, namespaces: vec![namespace] })
        }
        _ => Change::CreateEndpoint(CreateEndpoint { spec, any_caller: true }),
    };
    propose(world, random, SYSTEM, kind)
}

/// Deletes all endpoints, because they keep their targets' namespaces from being deleted.
pub fn delete_endpoints(world: &mut World, random: &mut Random) -> Checked {
    for Endpoint { id, .. } in sound(tables::endpoints_after(&world.shards[SYSTEM].kv, "", usize::MAX))? {
        propose(world, random, SYSTEM, Change::DeleteEndpoint(DeleteEndpoint { id }))?;
    }
    Ok(())
}

pub fn schedule_command(draw: &mut Draw<'_>) -> ScheduleNexusOperationCommandAttributes {
    ScheduleNexusOperationCommandAttributes {
        endpoint: draw.unchecked("ep".into()),
        service: draw.unchecked("service".into()),
        operation: draw.unchecked("operation".into()),
        input: draw.payloads().and_then(|mut payloads| payloads.payloads.pop()),
        nexus_header: draw.maybe(20, |draw| (draw.text("Name"), draw.text("value"))).into_iter().collect(),
        schedule_to_close_timeout: draw.duration(30),
        schedule_to_start_timeout: draw.duration(20),
        start_to_close_timeout: draw.duration(20),
    }
}

fn caller(world: &World, of: &OperationRef) -> Target {
    Target {
        namespace: world.namespaces.by_id(&of.namespace_id),
        id: of.workflow_id.clone(),
        run_id: of.run_id.clone(),
    }
}

fn reference(run: &Run, scheduled_event_id: i64, request_id: String) -> Option<OperationRef> {
    let Run { namespace_id, workflow_id, run_id, .. } = run.clone();
    Some(OperationRef { namespace_id, workflow_id, run_id, scheduled_event_id, request_id })
}

fn outcome(draw: &mut Draw<'_>) -> Outcome {
    let kind = match draw.random.below(4) {
        0 => outcome::Kind::Failed(draw.failure()),
        1 => outcome::Kind::Canceled(draw.failure()),
        _ => outcome::Kind::Succeeded(Success {
            result: draw.payloads().and_then(|mut payloads| payloads.payloads.pop()),
        }),
    };
    Outcome { kind: Some(kind) }
}

fn reply(draw: &mut Draw<'_>, is_cancel: bool) -> reply::Kind {
    match (draw.random.below(4), is_cancel) {
        (0, _) => {
            let kind = draw.random.one_of(["UNAVAILABLE", "UNAVAILABLE", "NOT_FOUND"]);
            let info = NexusHandlerFailureInfo { r#type: kind.into(), ..Default::default() };
            reply::Kind::Error(Failure {
                failure_info: Some(FailureInfo::NexusHandlerFailureInfo(info)),
                ..draw.failure()
            })
        }
        (_, true) => reply::Kind::CancelAccepted(CancelAccepted {}),
        (1, false) => reply::Kind::Outcome(outcome(draw)),
        (_, false) => reply::Kind::OperationToken(draw.name("token")),
    }
}

/// Reports the reply to one due request, or drops a request that a leader takes for an orphan.
pub fn settle(world: &mut World, random: &mut Random) -> Checked {
    for shard in world.data_shards() {
        let kv = &world.shards[shard].kv;
        let page = sound(NexusKey::page(kv, None, PAGE_MAX, PAGE_MAX))?;
        let Some(key) = random.pick(&page.ready) else { continue };
        let kind = match sound(progress::of_request(kv, key))?.filter(|_| !random.percent(10)) {
            None => Change::DropRequest(DropRequest { key: key.encode().into() }),
            Some(progress::Pending { of, row, .. }) => {
                let (target, cancel) = (caller(world, &of), operation::is_started(&row));
                let draw = &mut target.values(world, random);
                let (reply, links) = (
                    Some(Reply { kind: Some(reply(draw, cancel)), links: Vec::new(), ..Default::default() }),
                    draw.links(),
                );
                let attempt = operation::attempts(&row);
                world.coverage.note(Situation::NexusRequestRetried, attempt > 0);
                world.coverage.note(Situation::NexusCancelSent, cancel);
                Change::Settle(Settle { operation: Some(of), cancel, attempt, reply, links })
            }
        };
        propose(world, random, shard, kind)?;
    }
    Ok(())
}

/// Drops the requests that outlived their operations in a quarantine.
pub fn drop_orphans(world: &mut World, random: &mut Random, shard: usize) -> Checked {
    for key in sound(NexusKey::page(&world.shards[shard].kv, None, usize::MAX, usize::MAX))?.ready {
        if sound(progress::of_request(&world.shards[shard].kv, &key))?.is_none() {
            propose(world, random, shard, Change::DropRequest(DropRequest { key: key.encode().into() }))?;
        }
    }
    Ok(())
}

/// Completes any operation that a history mentions, whether or not it is still pending.
pub fn complete(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    let mut scheduled = Vec::new();
    let view = ShardView::read(&world.shards[shard].kv)?;
    for Execution { namespace_id, operation_id, run_id, operation, .. } in view.operations.values().cloned() {
        let request_id = operation.unwrap_or_default().request_id;
        let of = OperationRef { namespace_id, workflow_id: operation_id, run_id, scheduled_event_id: 0, request_id };
        scheduled.push((caller(world, &of), Some(of)));
    }
    for rows in view.by_run.values() {
        let Some(run) = rows.row.as_ref().filter(|_| !rows.operations.is_empty() || random.percent(10)) else {
            continue;
        };
        for event in rows.events()? {
            if let Some(Attributes::NexusOperationScheduledEventAttributes(a)) = event.attributes {
                scheduled.push((Target::of_run(world, run), reference(run, event.event_id, a.request_id)));
            }
        }
    }
    drop(view);
    let Some((target, operation)) = random.pick(&scheduled) else { return Ok(()) };
    let draw = &mut target.values(world, random);
    let op = Complete {
        operation: operation.clone(),
        outcome: Some(outcome(draw)),
        operation_token: draw.name("token"),
        links: draw.links(),
        sender: draw.random.one_of(["", "a", "b"]).into(),
    };
    propose(world, random, shard, Change::Complete(op))
}
