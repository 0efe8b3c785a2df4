//! Converts between the types of matching and those of peer.proto.

use proto::everstep::peer::v1 as peer;
use proto::everstep::peer::v1::offer_tasks_response::Offered as WireOffered;
use statemachine::op::TaskRef;
use statemachine::{QueueKey, TaskType};

use super::backlog::Page;
use super::messages::{Offered, Reason};
use super::types::{LaneKey, Place, Task};

pub(super) fn queue(key: &QueueKey) -> peer::MatchingQueue {
    peer::MatchingQueue {
        namespace_id: key.namespace_id.clone(),
        task_type: key.task_type as i32,
        name: key.name.clone(),
    }
}

pub(super) fn queue_of(task: &TaskRef) -> peer::MatchingQueue {
    peer::MatchingQueue { namespace_id: task.namespace_id.clone(), task_type: task.task_type, name: task.queue.clone() }
}

pub(super) fn queue_from(wire: Option<peer::MatchingQueue>) -> Result<QueueKey, tonic::Status> {
    let wire = wire.ok_or_else(|| tonic::Status::invalid_argument("missing queue"))?;
    let task_type = TaskType::from_number(wire.task_type)
        .ok_or_else(|| tonic::Status::invalid_argument(format!("unknown task type {}", wire.task_type)))?;
    Ok(QueueKey { namespace_id: wire.namespace_id, task_type, name: wire.name })
}

pub(super) fn task(task: &Task, reason: Reason) -> peer::MatchingTask {
    peer::MatchingTask {
        queue: Some(queue(&task.queue)),
        task: Some(task.task.clone()),
        priority: task.priority,
        fairness_key: task.fairness_key.clone(),
        fairness_weight: task.fairness_weight,
        ready_time: task.ready_time,
        sticky: task.sticky,
        more_pollers: task.more_pollers,
        backlog: task.backlog,
        query: task.query.as_deref().cloned(),
        returned: reason == Reason::Returned,
        listed: reason == Reason::Listed,
    }
}

pub(super) fn task_from(wire: peer::MatchingTask) -> Result<(Task, Reason), tonic::Status> {
    let task = Task {
        queue: queue_from(wire.queue)?,
        task: wire.task.unwrap_or_default(),
        priority: wire.priority,
        fairness_key: wire.fairness_key,
        fairness_weight: wire.fairness_weight,
        ready_time: wire.ready_time,
        sticky: wire.sticky,
        more_pollers: wire.more_pollers,
        backlog: wire.backlog,
        query: wire.query.map(Box::new),
    };
    let reason = match (wire.returned, wire.listed) {
        (true, _) => Reason::Returned,
        (false, true) => Reason::Listed,
        (false, false) => Reason::Ready,
    };
    Ok((task, reason))
}

pub(super) fn page(page: &Page) -> peer::LanePage {
    let Page { lane: LaneKey { priority, fairness_key }, from: Place { ready_time, slot, run_id, event_id }, max } =
        page.clone();
    peer::LanePage { priority, fairness_key, ready_time, slot: slot.into(), run_id, event_id, max: max as u32 }
}

pub(super) fn page_from(wire: peer::LanePage) -> Page {
    let peer::LanePage { priority, fairness_key, ready_time, slot, run_id, event_id, max } = wire;
    let from = Place { ready_time, slot: slot as u16, run_id, event_id };
    Page { lane: LaneKey { priority, fairness_key }, from, max: max as usize }
}

pub(super) fn offered(offered: &Offered) -> WireOffered {
    match offered {
        Offered::Taken => WireOffered::Taken,
        Offered::Kept => WireOffered::Kept,
        Offered::Known => WireOffered::Known,
        Offered::Full => WireOffered::Full,
        Offered::Unpolled(_) => WireOffered::Unpolled,
        Offered::Away(_) => WireOffered::Moved,
    }
}
