//! A shard loses its quorum, while the others keep theirs.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use everstep_base::simulation::DiskAccess;
use futures::future::join_all;
use proto::everstep::admin::v1::ShardStatus;
use proto::temporal::api::command::v1::Command;
use proto::temporal::api::enums::v1::TaskQueueType;
use proto::temporal::api::workflowservice::v1::update_task_queue_config_request::RateLimitUpdate;
use proto::temporal::api::workflowservice::v1::{
    DescribeNamespaceRequest, DescribeTaskQueueRequest, PollWorkflowTaskQueueRequest,
    RespondWorkflowTaskCompletedRequest, UpdateTaskQueueConfigRequest,
};
use statemachine::slot_of;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use super::growth::come_to_rest;
use crate::faults::{self, DiskFault, Fault};
use crate::load;
use crate::operator::{seconds, within};
use crate::site::Site;
use crate::workers::{Handed, NAMESPACE, client, queue, start_child, work};
use crate::world::{pick, require};

/// After a power cut, two voters of a data shard stay off. The other nodes start, and serve the shards that have a quorum. Paused
/// queues stay so, also at a home that is still starting.
pub async fn restarted_without_a_shard() {
    let site = Site::new(1..=6, pick(&[None, Some(1)])).with_shards(4);
    let shards = come_to_rest(&site).await.shards;
    let lost = shards[1].voters[..2].to_vec();
    let has_quorum = |shard: &ShardStatus| lost.iter().any(|node| !shard.voters.contains(node));
    require(shards[2..].iter().any(has_quorum), "scenario", || format!("all shards need {lost:?}"));
    let left = Vec::from_iter(site.nodes.iter().copied().filter(|node| !lost.contains(node)));
    let handed = Rc::<RefCell<Handed>>::default();
    let paused = Vec::from_iter((0..8).map(|number| format!("paused-{number}")));
    join_all(paused.iter().map(|name| pause_activities(left[0], name))).await;
    // A setting reaches the other nodes with the next heartbeat.
    seconds(1).await;
    for name in paused {
        for number in 0..3 {
            load::start_order(client(left[0]), &format!("{name}-{number}"), &name).await.expect("all works");
        }
        spawn_local(work(left[0], name, handed.clone()));
    }
    seconds(1).await;
    faults::inject(site.nodes.iter().copied().map(Fault::PoweredOff)).await;
    seconds(10).await;
    faults::heal();
    for &node in &left {
        site.start(node).await;
    }
    // A leader that restarts at once may lead again before it serves.
    for &node in &left[1..] {
        seconds(7).await;
        faults::inject([Fault::Killed(node)]).await;
        faults::heal();
        site.start(node).await;
    }
    seconds(12).await;
    require(handed.borrow().attempts.is_empty(), "limits", || "a paused queue has given out an activity".into());
    join_all(left.iter().map(|&node| serves_all_queues(node))).await;
    come_to_rest(&site).await;
}

/// A node misses the pause of a queue, and starts while the system shard has no quorum. It alone can lead a data shard.
pub async fn restarted_without_the_system_shard() {
    let site = Site::new(1..=5, None).with_one_shard();
    let shards = come_to_rest(&site).await.shards;
    require(shards[0].voters.len() == 5, "scenario", || "two nodes may be a quorum of the system shard".into());
    let (stale, handed) = (shards[1].leader, Rc::<RefCell<Handed>>::default());
    let followers = Vec::from_iter(shards[1].voters.iter().copied().filter(|node| *node != stale));
    let current = followers[0];
    load::start_order(client(current), "order", "paused").await.expect("all works");
    faults::inject(followers.iter().copied().map(Fault::Killed)).await;
    timeout(Duration::from_millis(200), load::start_order(client(stale), "longer-log", "nobody")).await.ok();
    faults::inject([Fault::Killed(stale)]).await;
    faults::heal();
    site.start(current).await;
    seconds(15).await;
    pause_activities(current, "paused").await;
    spawn_local(work(current, "paused".into(), handed.clone()));
    seconds(1).await;
    let others = site.nodes.iter().copied().filter(|node| ![stale, current].contains(node));
    faults::inject(others.map(Fault::Killed)).await;
    seconds(10).await;
    faults::heal();
    site.start(stale).await;
    seconds(45).await;
    require(handed.borrow().attempts.is_empty(), "limits", || "a paused queue has given out an activity".into());
    serves_all_queues(current).await;
    come_to_rest(&site).await;
}

async fn pause_activities(node: u64, name: &str) {
    let request = UpdateTaskQueueConfigRequest {
        namespace: NAMESPACE.into(),
        task_queue: name.into(),
        task_queue_type: TaskQueueType::Activity.into(),
        update_queue_rate_limit: Some(RateLimitUpdate { rate_limit: Some(Default::default()), ..Default::default() }),
        ..Default::default()
    };
    within(10, client(node).update_task_queue_config(request)).await.expect("all works");
}

/// Two voters of a data shard fail, one of which leads it, and so is the home of some task queues.
pub async fn queues_outlast_their_shard() {
    let site = Site::new(1..=6, None).with_shards(4);
    let ShardStatus { voters, leader, .. } = come_to_rest(&site).await.shards.swap_remove(1);
    let lost = [leader, voters.into_iter().find(|node| *node != leader).expect("it has three voters")];
    faults::inject(lost.map(faults::crash)).await;
    seconds(15).await;
    join_all(site.nodes.iter().filter(|node| !lost.contains(node)).map(|&node| serves_all_queues(node))).await;
    faults::heal();
    come_to_rest(&site).await;
}

/// A shard loses its quorum, and perhaps keeps its leader, while it has the oldest tasks of a queue. A worker with one poller gets
/// the tasks of the other shards meanwhile, and the rest afterwards.
pub async fn backlog_outlasts_a_shard(leader_stays: bool) {
    let site = Site::new(1..=6, None).with_shards(4);
    let shards = come_to_rest(&site).await.shards;
    let ShardStatus { voters, leader, .. } = &shards[1];
    let mut lost = Vec::from_iter(voters.iter().copied().filter(|node| node != leader));
    if !leader_stays {
        lost[0] = *leader;
    }
    let node = pick(&Vec::from_iter(site.nodes.iter().copied().filter(|node| !lost.contains(node))));
    let orders = BTreeSet::from_iter((0..200).map(|number| format!("order-{number}")));
    let began = Instant::now();
    for id in &orders {
        load::start_order(client(node), id, "backlog").await.expect("all works");
    }
    // The time to notice the loss, and two writes for each task at the speed of this seed's disks and links.
    let limit = Duration::from_secs(15) + began.elapsed() * 2;
    let mut taken = BTreeSet::from_iter(take_task(node, "backlog").await);
    faults::inject(lost.iter().copied().map(faults::crash)).await;
    let mut work = async |wanted: &BTreeSet<String>| {
        let all = async {
            while !wanted.is_subset(&taken) {
                taken.extend(take_task(node, "backlog").await);
            }
        };
        timeout(limit, all).await.ok();
        wanted - &taken
    };
    let waiting = work(&orders).await;
    require(!waiting.is_empty(), "scenario", || "no task has waited for the shard".into());
    let exists = join_all(waiting.iter().map(|id| load::start_order(client(node), id, "backlog"))).await;
    let held_up = Vec::from_iter(waiting.iter().zip(exists).filter(|(_, exists)| exists.is_ok()).map(|(id, _)| id));
    require(held_up.is_empty(), "progress", || format!("tasks of shards with a quorum wait: {held_up:?}"));
    faults::heal();
    come_to_rest(&site).await;
    require(work(&waiting).await.is_empty(), "progress", || "tasks wait although their shard is back".into());
}

/// A parent starts more children in a shard without a quorum than its outbox delivers to at a time, and then one in another shard.
pub async fn messages_outlast_a_shard() {
    let site = Site::new(1..=6, None).with_shards(4);
    let shards = come_to_rest(&site).await.shards;
    let lost = &shards[1].voters[..2];
    let whole = shards[2..].iter().find(|shard| lost.iter().any(|node| !shard.voters.contains(node)));
    let whole = whole.expect("not all shards need these nodes");
    let node = pick(&Vec::from_iter(site.nodes.iter().copied().filter(|node| !lost.contains(node))));
    let describe = DescribeNamespaceRequest { namespace: NAMESPACE.into(), ..Default::default() };
    let namespace = within(10, client(node).describe_namespace(describe)).await.expect("all works");
    let namespace_id = namespace.namespace_info.expect("it exists").id;
    let ids_in = |shard: &ShardStatus, count| {
        let slots = shard.first_slot..shard.first_slot + shard.slots;
        let ids = (0..).map(|number| format!("order-{number}"));
        Vec::from_iter(ids.filter(|id| slots.contains(&slot_of(&namespace_id, id).into())).take(count))
    };
    let (late, early) = (ids_in(&shards[1], 520), ids_in(whole, 2));
    faults::inject(lost.iter().copied().map(faults::crash)).await;
    seconds(10).await;
    load::start_order(client(node), &early[0], "parents").await.expect("its shard has a quorum");
    let queues = (1..late.len()).map(|_| "nobody").chain(["late", "early"]);
    let children = late.iter().chain(&early[1..]).zip(queues).map(|(id, name)| start_child(id, name));
    require(complete_task(node, "parents", children.collect()).await.is_some(), "progress", || "no task".into());
    require(take_task(node, "early").await.is_some(), "progress", || "a shard with a quorum gets no message".into());
    faults::heal();
    come_to_rest(&site).await;
    require(take_task(node, "late").await.is_some(), "progress", || "a shard is back, but gets no message".into());
}

async fn take_task(node: u64, name: &str) -> Option<String> {
    complete_task(node, name, Vec::new()).await
}

/// Polls as an SDK does, and completes the workflow task. Returns its workflow's id.
async fn complete_task(node: u64, name: &str, commands: Vec<Command>) -> Option<String> {
    let namespace = || NAMESPACE.to_owned();
    let poll = PollWorkflowTaskQueueRequest { namespace: namespace(), task_queue: queue(name), ..Default::default() };
    let task = within(70, client(node).poll_workflow_task_queue(poll)).await.ok()?;
    let (id, task_token) = (task.workflow_execution?.workflow_id, task.task_token);
    let complete =
        RespondWorkflowTaskCompletedRequest { namespace: namespace(), task_token, commands, ..Default::default() };
    within(1, client(node).respond_workflow_task_completed(complete)).await.ok();
    Some(id)
}

/// Requires that the node accepts some starts, and hands out the first task of each, on whichever queue.
async fn serves_all_queues(node: u64) {
    let served = (0..12).map(async |number| {
        let name = format!("queue-{node}-{number}");
        load::start_order(client(node), &name, &name).await.ok()?;
        let task = timeout(Duration::from_secs(20), take_task(node, &name)).await;
        require(task.is_ok_and(|id| id.is_some()), "progress", || format!("{name} gives no task"));
        Some(())
    });
    require(join_all(served).await.contains(&Some(())), "progress", || format!("n{node} serves no shard"));
}

/// A backlog is whole or an error, also while a shard has no quorum.
pub async fn backlog_without_a_shard() {
    let site = Site::new(1..=5, None).with_one_shard();
    let ShardStatus { voters, leader, .. } = come_to_rest(&site).await.shards.pop().expect("there are shards");
    let node = site.nodes.iter().copied().find(|node| !voters.contains(node)).expect("three of five are voters");
    load::start_order(client(node), "order", "nobody").await.expect("all works");
    let backlog = async || {
        let (namespace, task_queue) = (NAMESPACE.into(), queue("nobody"));
        let request = DescribeTaskQueueRequest { namespace, task_queue, report_stats: true, ..Default::default() };
        within(10, client(node).describe_task_queue(request)).await.ok()?.stats.map(|it| it.approximate_backlog_count)
    };
    require(backlog().await == Some(1), "truth", || "the backlog is wrong".into());
    faults::inject([Fault::Disk(leader, DiskFault::Hangs(Some(DiskAccess::LogSync)))]).await;
    seconds(12).await;
    require(backlog().await == Some(1), "truth", || "a stalled leader spoils the backlog".into());
    faults::inject(voters[..2].iter().copied().map(faults::crash)).await;
    seconds(5).await;
    require(backlog().await.is_none_or(|tasks| tasks == 1), "truth", || "the backlog lacks a shard".into());
}
