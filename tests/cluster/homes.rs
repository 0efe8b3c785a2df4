//! Tests that tasks reach the polls of other nodes, also after their task queue's home moves. The home is the node that
//! matches the queue's tasks with polls.

use std::collections::BTreeSet;
use std::time::Duration;

use everstep::cluster::Target;
use everstep::effects::QueueHomes;
use everstep::matching::{PollRequest, PollResult, Topology};
use everstep::node::Node;
use futures::future::{join_all, try_join_all};
use statemachine::{QueueKey, TaskType};
use tokio::time::{Instant, sleep};

use crate::in_process::{configs, soon, start};

/// The periodic scan of ready tasks offers only tasks that are at least this old. A task that arrives sooner did not
/// depend on that scan.
const SCANNED_AGE: Duration = Duration::from_secs(1);
/// The test is repeated up to this many times, because on a busy machine moving the home can take longer than
/// `SCANNED_AGE`.
const ROUNDS_MAX: usize = 10;

#[tokio::test(flavor = "multi_thread")]
async fn a_task_is_dispatched_before_the_periodic_scan_when_its_queue_moves() {
    let mut ages = Vec::new();
    while ages.last().is_none_or(|age| *age >= SCANNED_AGE) {
        assert!(ages.len() < ROUNDS_MAX, "the task came after {ages:?}");
        ages.push(age_of_task_after_move().await);
    }
}

async fn age_of_task_after_move() -> Duration {
    let data = testkit::tempdir();
    let mut nodes = try_join_all(configs(data.path()).into_iter().map(Node::start)).await.expect("three nodes start");
    let namespace = nodes[0].namespaces().by_name("default").await.expect("it was bootstrapped");
    let (directory, deadline) = (nodes[0].router().directory.clone(), soon());
    while (1..=3).filter_map(|shard| directory.leader_of(shard)).collect::<BTreeSet<_>>().len() < 3 {
        assert!(Instant::now() < deadline, "the leaders do not spread");
        sleep(Duration::from_millis(50)).await;
    }
    let queue = QueueKey { namespace_id: namespace.id.clone(), task_type: TaskType::Workflow, name: "orders".into() };
    let home = QueueHomes::new(directory.clone()).home(&queue).expect("every shard has a leader");
    // Pick a workflow whose shard is not led by the leaving node: a new leader would offer all ready tasks anyway, and
    // the test would prove nothing.
    let is_led_elsewhere = |workflow_id: &String| {
        let shard = directory.shard_of(Target::Workflow { namespace_id: &namespace.id, workflow_id });
        directory.leader_of(shard) != Some(home)
    };
    let workflow_id = (0..100).map(|number| format!("order-{number}")).find(is_led_elsewhere).expect("ids spread");

    let begun = Instant::now();
    let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: &workflow_id };
    nodes[0].router().propose(target, start(&namespace, &workflow_id), soon()).await.expect("it is committed");
    let leaving = tokio::spawn(nodes.remove(home as usize - 1).shutdown());
    let (homes, deadline) = (QueueHomes::new(nodes[0].router().directory.clone()), soon());
    while homes.home(&queue) == Some(home) {
        assert!(Instant::now() < deadline, "the home does not move");
        sleep(Duration::from_millis(5)).await;
    }

    let polled = nodes[0].matching().poll(poll(queue)).await;
    let age = begun.elapsed();
    assert!(matches!(&polled, Ok(PollResult::Task(task)) if task.task.workflow_id == workflow_id), "{polled:?}");
    leaving.await.expect("no panic");
    join_all(nodes.into_iter().map(Node::shutdown)).await;
    age
}

fn poll(queue: QueueKey) -> PollRequest {
    PollRequest {
        queue,
        sticky: false,
        normal_queue: String::new(),
        poller: Default::default(),
        max_tasks_per_second: None,
        deadline: soon(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_op_starts_its_task_for_a_poll_of_the_forwarding_node() {
    let data = testkit::tempdir();
    let nodes = try_join_all(configs(data.path()).into_iter().map(Node::start)).await.expect("three nodes start");
    let namespace = nodes[0].namespaces().by_name("default").await.expect("it was bootstrapped");
    let queue = QueueKey { namespace_id: namespace.id.clone(), task_type: TaskType::Workflow, name: "orders".into() };
    let mut number = 0;
    // An election during a try makes its task take the usual way.
    testkit::until("a poll of a follower gets a started task", soon() - Instant::now(), async || {
        number += 1;
        let (node, workflow_id) = (&nodes[number % 3], format!("order-{number}"));
        let (router, target) =
            (node.router(), Target::Workflow { namespace_id: &namespace.id, workflow_id: &workflow_id });
        let proposed = router.propose(target, start(&namespace, &workflow_id), soon());
        let (polled, committed) = tokio::join!(node.matching().poll(poll(queue.clone())), proposed);
        match polled.expect("within the limits") {
            PollResult::Started(_) => return !router.directory.leads(committed.expect("it is committed").shard),
            PollResult::Task(task) => drop(task.done()),
            PollResult::Empty => {}
        }
        false
    })
    .await;
    join_all(nodes.into_iter().map(Node::shutdown)).await;
}
