//! A busy worker at a node that is not its queue's home.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use statemachine::{QueueKey, op};
use tokio::time::{Instant, sleep};

use super::support::{queue, sticky_queue, task};
use super::three_nodes::{Cluster, cluster, moment, take};
use crate::{Limits, Started};

/// Serves polls at the second node with that node's own tasks, one in each millisecond.
async fn work(cluster: &Cluster, queue: &QueueKey, polls: usize) {
    for _ in 0..polls {
        let (node, run) = (&cluster.nodes[1], cluster.time().to_string());
        let offer = async {
            sleep(Duration::from_millis(1)).await;
            node.offer(vec![task(queue, &run, 3, cluster.time())]);
        };
        assert_eq!(tokio::join!(take(node, queue, "busy", 1), offer).0, Some(run));
    }
}

async fn busy(queue: &QueueKey) -> Cluster {
    let cluster = cluster(Limits::default());
    cluster.move_home(1);
    work(&cluster, queue, 200).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn polls_that_are_served_locally_send_no_message() {
    let (cluster, messages) = (busy(&queue("q")).await, Arc::new(AtomicUsize::new(0)));
    let counter = messages.clone();
    *cluster.net.link.lock() = Box::new(move || {
        counter.fetch_add(1, Ordering::Relaxed);
        Some(Duration::ZERO)
    });
    work(&cluster, &queue("q"), 500).await;
    assert_eq!(messages.load(Ordering::Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn no_new_task_overtakes_one_at_the_home() {
    let q = sticky_queue("q");
    let cluster = busy(&q).await;
    cluster.nodes[1].release(cluster.nodes[1].reserve(&q).expect("a poll is expected").id);
    cluster.nodes[0].offer(vec![task(&q, "waits", 3, cluster.time())]);
    moment().await;
    assert_eq!(cluster.nodes[1].reserve(&q), None);
    assert_eq!(take(&cluster.nodes[1], &q, "busy", 1).await.as_deref(), Some("waits"));
    assert!(cluster.nodes[1].reserve(&q).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_task_whose_poll_does_not_come_goes_to_another_worker() {
    for (q, milliseconds) in [(queue("q"), 20), (sticky_queue("q"), 110)] {
        let (cluster, began) = (busy(&q).await, Instant::now());
        cluster.nodes[0].offer(vec![task(&q, "left", 3, cluster.time())]);
        assert_eq!(take(&cluster.nodes[2], &q, "other", 5).await.as_deref(), Some("left"));
        assert!(began.elapsed() <= Duration::from_millis(milliseconds), "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_poll_that_outlasts_the_load_waits_at_the_home() {
    let q = queue("q");
    let cluster = busy(&q).await;
    let offer = async {
        sleep(Duration::from_secs(20)).await;
        cluster.nodes[0].offer(vec![task(&q, "late", 3, cluster.time())]);
    };
    assert_eq!(tokio::join!(take(&cluster.nodes[1], &q, "busy", 21), offer).0.as_deref(), Some("late"));
}

#[tokio::test(start_paused = true)]
async fn a_task_that_the_replica_brings_too_late_is_returned_once() {
    let q = sticky_queue("q");
    let cluster = busy(&q).await;
    let node = &cluster.nodes[1];
    let [prompt, late, dropped] = [(); 3].map(|()| node.reserve(&q).expect("polls are expected").id);
    let started = |id, run| {
        let task = Some(task(&q, run, 3, cluster.time()).task);
        let workflow_task = Some(Box::new(op::WorkflowTaskStarted { task, ..Default::default() }));
        Started::new(1, op::ReservationAnswer { id, workflow_task, ..Default::default() }, Default::default())
    };
    node.fulfil(started(prompt, "prompt"));
    node.return_unfulfilled(started(prompt, "prompt"));
    node.return_unfulfilled(started(late, "late"));
    node.fulfil(started(late, "late"));
    node.give_up(dropped);
    node.fulfil(started(dropped, "dropped"));
    let returned = Vec::from_iter(cluster.tables[1].returned.lock().iter().map(|task| task.run_id.clone()));
    assert_eq!(returned, ["late", "dropped"]);
}
