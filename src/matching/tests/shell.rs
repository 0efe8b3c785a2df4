//! Tasks and polls find each other on three nodes.

use std::time::Duration;

use futures::FutureExt;
use proto::temporal::api::worker::v1::WorkerHeartbeat;
use statemachine::op;
use tokio::time::{Instant, sleep};

use super::support::{FRESH, queue, sticky_queue, task};
use super::three_nodes::{FROZEN, cluster, cluster_started_at, moment, request, take};
use crate::messages::Reason;
use crate::{LastPoll, Limits, PollRequest, PollResult, Started, Task};

#[tokio::test(start_paused = true)]
async fn a_task_of_one_node_finds_a_poller_of_another() {
    let cluster = cluster(Limits::default());
    let (second, q) = (cluster.nodes[1].clone(), queue("q"));
    let polling = tokio::spawn(async move { take(&second, &queue("q"), "w", 60).await });
    moment().await;
    cluster.nodes[2].offer(vec![task(&q, "a", 3, FRESH)]);
    assert_eq!(polling.await.expect("no panic").as_deref(), Some("a"));
}

#[tokio::test(start_paused = true)]
async fn a_task_that_waits_at_home_comes_to_a_later_poller() {
    let cluster = cluster(Limits::default());
    let q = queue("q");
    cluster.nodes[2].offer(vec![task(&q, "a", 3, FRESH)]);
    moment().await;
    assert_eq!(take(&cluster.nodes[1], &q, "w", 1).await.as_deref(), Some("a"));
    assert_eq!(take(&cluster.nodes[1], &q, "w", 1).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_poll_without_a_task_ends_at_its_deadline() {
    let cluster = cluster(Limits::default());
    let begun = Instant::now();
    assert_eq!(take(&cluster.nodes[1], &queue("q"), "w", 60).await, None);
    assert_eq!(begun.elapsed().as_secs(), 60);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_poll_loses_no_task() {
    let cluster = cluster(Limits::default());
    let q = queue("q");
    for node in 0..3 {
        let mut polling = Box::pin(cluster.nodes[node].poll(request(&q, "gone", 60)));
        assert!(polling.as_mut().now_or_never().is_none());
        moment().await;
        assert!(polling.as_mut().now_or_never().is_none());
        cluster.nodes[node].offer(vec![task(&q, "a", 3, FRESH)]);
        drop(polling);
        moment().await;
        assert_eq!(take(&cluster.nodes[2], &q, "w", 1).await.as_deref(), Some("a"), "dropped at node {node}");
        sleep(Duration::from_secs(3)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_on_its_way_from_home_to_a_dropped_poll_goes_back() {
    let cluster = cluster(Limits::default());
    let q = queue("q");
    let mut polling = Box::pin(cluster.nodes[1].poll(request(&q, "gone", 60)));
    assert!(polling.as_mut().now_or_never().is_none());
    moment().await;
    cluster.nodes[0].offer(vec![task(&q, "a", 3, FRESH)]);
    drop(polling);
    moment().await;
    assert_eq!(take(&cluster.nodes[2], &q, "w", 1).await.as_deref(), Some("a"));
}

#[tokio::test(start_paused = true)]
async fn a_task_for_a_node_that_died_is_offered_again_later() {
    let cluster = cluster(Limits::default());
    let q = queue("q");
    cluster.net.nodes.lock().remove(&1);
    cluster.nodes[1].offer(vec![task(&q, "a", 3, FRESH)]);
    moment().await;
    assert_eq!(take(&cluster.nodes[2], &q, "w", 1).await, None);
    cluster.move_home(2);
    cluster.nodes[1].offer(vec![task(&q, "a", 3, FRESH)]);
    assert_eq!(take(&cluster.nodes[2], &q, "w", 1).await.as_deref(), Some("a"));
}

#[tokio::test(start_paused = true)]
async fn a_task_that_was_not_started_goes_back() {
    let cluster = cluster(Limits::default());
    let q = queue("q");
    cluster.nodes[0].offer(vec![task(&q, "a", 3, FRESH)]);
    let result = cluster.nodes[1].poll(request(&q, "w", 5)).await.expect("within the limits");
    assert!(matches!(&result, PollResult::Task(task) if task.task.run_id == "a"));
    drop(result);
    moment().await;
    assert_eq!(take(&cluster.nodes[2], &q, "w", 1).await.as_deref(), Some("a"));
}

#[tokio::test(start_paused = true)]
async fn a_poller_served_by_its_own_node_takes_no_task_of_the_home() {
    let cluster = cluster(Limits::default());
    let (second, q) = (cluster.nodes[1].clone(), queue("q"));
    let polling = tokio::spawn(async move { take(&second, &queue("q"), "w", 60).await });
    moment().await;
    cluster.nodes[1].offer(vec![task(&q, "a", 3, FRESH)]);
    assert_eq!(polling.await.expect("no panic").as_deref(), Some("a"));
    moment().await;
    cluster.nodes[0].offer(vec![task(&q, "b", 3, FRESH)]);
    assert_eq!(take(&cluster.nodes[2], &q, "w", 1).await.as_deref(), Some("b"));
}

#[tokio::test(start_paused = true)]
async fn pollers_follow_the_home() {
    let cluster = cluster(Limits::default());
    let (second, q) = (cluster.nodes[1].clone(), queue("q"));
    let polling = tokio::spawn(async move { take(&second, &queue("q"), "w", 60).await });
    moment().await;
    cluster.move_home(3);
    cluster.nodes[0].offer(vec![task(&q, "a", 3, FRESH)]);
    let begun = Instant::now();
    assert_eq!(polling.await.expect("no panic").as_deref(), Some("a"));
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn tasks_that_do_not_fit_in_memory_are_pulled_later() {
    let cluster = cluster(Limits { buffered_per_queue: 4, ..Limits::default() });
    let q = queue("q");
    let tasks: Vec<Task> = (0..10).map(|number| task(&q, &format!("{number}"), 3, FRESH + number)).collect();
    *cluster.tables[2].tasks.lock() = tasks.clone();
    cluster.nodes[2].offer(tasks);
    moment().await;
    let mut order = Vec::new();
    while let Some(run) = take(&cluster.nodes[1], &q, "w", 2).await {
        cluster.tables[2].tasks.lock().retain(|task| task.task.run_id != run);
        order.push(run);
    }
    assert_eq!(order, (0..10).map(|number| number.to_string()).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn the_first_poll_finds_a_backlog_that_was_never_offered() {
    let cluster = cluster(Limits::default());
    let q = queue("q");
    let tasks: Vec<Task> = (0..3000).map(|number| task(&q, &format!("{number}"), 3, number)).collect();
    *cluster.tables[2].tasks.lock() = tasks;
    let begun = Instant::now();
    for number in 0..3000 {
        let run = take(&cluster.nodes[1], &q, "w", 2).await.expect("there are more");
        assert_eq!(run, number.to_string());
        cluster.tables[2].tasks.lock().retain(|task| task.task.run_id != run);
    }
    assert!(begun.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_worker_shut_down_ends_its_polls_everywhere() {
    let cluster = cluster(Limits::default());
    let second = cluster.nodes[1].clone();
    let polling = tokio::spawn(async move { take(&second, &queue("q"), "w", 60).await });
    moment().await;
    let begun = Instant::now();
    cluster.nodes[2].shutdown_worker("ns", "sticky", "w-key").await;
    assert_eq!(polling.await.expect("no panic"), None);
    assert_eq!(take(&cluster.nodes[0], &queue("q"), "w", 60).await, None);
    assert!(begun.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_draining_node_ends_its_polls_but_still_offers_its_tasks() {
    let cluster = cluster(Limits::default());
    let third = cluster.nodes[2].clone();
    let polling = tokio::spawn(async move { take(&third, &queue("q"), "w", 60).await });
    moment().await;
    cluster.nodes[2].drain().await;
    assert_eq!(polling.await.expect("no panic"), None);
    assert_eq!(take(&cluster.nodes[2], &queue("q"), "w", 60).await, None);
    cluster.nodes[2].offer(vec![task(&queue("q"), "a", 3, FRESH)]);
    assert_eq!(take(&cluster.nodes[1], &queue("q"), "w", 1).await.as_deref(), Some("a"));
}

/// The worker has to connect to another node first; the workflow must not wait for that.
#[tokio::test(start_paused = true)]
async fn a_sticky_task_does_not_wait_for_a_worker_whose_node_leaves() {
    let cluster = cluster(Limits::default());
    sleep(Duration::from_secs(4)).await;
    let queue = sticky_queue("sticky");
    let (third, polled) = (cluster.nodes[2].clone(), PollRequest { sticky: true, ..request(&queue, "w", 60) });
    let polling = tokio::spawn(async move { third.poll(polled).await });
    moment().await;
    cluster.nodes[2].drain().await;
    assert!(matches!(polling.await.expect("no panic"), Ok(PollResult::Empty)));
    moment().await;
    let mut sticky = task(&queue, "a", 3, FRESH);
    sticky.sticky = true;
    cluster.nodes[1].offer(vec![sticky.clone()]);
    moment().await;
    assert_eq!(*cluster.tables[1].unpolled.lock(), [sticky.clone()]);

    let second = cluster.nodes[1].clone();
    let polling = tokio::spawn(async move { take(&second, &queue, "w", 60).await });
    moment().await;
    cluster.nodes[1].offer(vec![sticky]);
    assert_eq!(polling.await.expect("no panic").as_deref(), Some("a"), "it polls again");
}

#[tokio::test(start_paused = true)]
async fn the_node_that_offers_a_sticky_task_hears_that_nobody_polls() {
    let cluster = cluster(Limits::default());
    sleep(Duration::from_secs(4)).await;
    let mut sticky = task(&sticky_queue("sticky"), "a", 3, FRESH);
    sticky.sticky = true;
    cluster.nodes[2].offer(vec![sticky.clone()]);
    moment().await;
    assert_eq!(*cluster.tables[2].unpolled.lock(), [sticky]);
}

#[tokio::test(start_paused = true)]
async fn a_reserved_poller_outlives_its_deadline_a_little() {
    let cluster = cluster(Limits::default());
    let (first, q) = (cluster.nodes[0].clone(), queue("q"));
    let polling = tokio::spawn(async move { first.poll(request(&queue("q"), "w", 10)).await });
    moment().await;
    let reserved = cluster.nodes[0].reserve(&q).expect("one waits");
    sleep(Duration::from_secs(12)).await;
    let answer = statemachine::op::ReservationAnswer { id: reserved.id, ..Default::default() };
    cluster.nodes[0].fulfil(Started::new(1, answer, Default::default()));
    assert!(matches!(polling.await.expect("no panic"), Ok(PollResult::Started(_))));
}

#[tokio::test(start_paused = true)]
async fn a_description_is_merged_over_the_nodes() {
    let cluster = cluster(Limits::default());
    let q = queue("q");
    *cluster.tables[2].tasks.lock() = vec![task(&q, "a", 3, 7), task(&q, "b", 3, 8)];
    take(&cluster.nodes[0], &q, "one", 1).await;
    take(&cluster.nodes[1], &q, "two", 1).await;
    let described = cluster.nodes[2].describe_together(std::slice::from_ref(&q)).await;
    let identities: Vec<&str> = described.pollers.iter().map(|poller| poller.identity.as_str()).collect();
    assert_eq!(identities, ["one", "two"]);
    assert_eq!((described.levels.total().tasks, described.levels.total().oldest), (2, 7));
    assert!(described.last_poll.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_answer_may_have_pollers() {
    let cluster = cluster(Limits::default());
    let queues = [queue("q")];
    assert_eq!(cluster.nodes[2].last_poll(&queues).await, LastPoll { time: None, is_partial: false });
    cluster.net.nodes.lock().insert(FROZEN, cluster.nodes[0].clone());
    assert_eq!(cluster.nodes[2].last_poll(&queues).await, LastPoll { time: None, is_partial: true });
}

#[tokio::test(start_paused = true)]
async fn tasks_that_no_longer_exist_use_up_no_rate_on_any_node() {
    let cluster = cluster(Limits::default());
    let q = queue("q");
    let names: Vec<String> = (0..50).map(|number| format!("closed {number:02}")).chain(["alive".into()]).collect();
    *cluster.tables[0].tasks.lock() = vec![task(&q, "alive", 3, FRESH + 1)];
    let ready_time = |run: &str| FRESH + i64::from(run == "alive");
    cluster.nodes[0].offer_each(names.iter().map(|run| task(&q, run, 3, ready_time(run))).collect(), Reason::Ready);
    let began = Instant::now();
    loop {
        let poll = PollRequest { max_tasks_per_second: Some(1.0), ..request(&q, "w", 60) };
        let PollResult::Task(task) = cluster.nodes[1].poll(poll).await.expect("within the limits") else {
            panic!("the queue has tasks");
        };
        if task.task.run_id == "alive" {
            task.done();
            break;
        }
        task.refused();
    }
    assert!(began.elapsed() < Duration::from_secs(3), "50 tasks of closed workflows took {:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_latest_worker_heartbeat_wins_despite_wrong_clocks_at_startup() {
    for wrong in [[3600, 0, 0], [0, 0, -3600]] {
        let cluster = cluster_started_at(Limits::default(), wrong);
        for (node, word) in [(0, "first"), (2, "last")] {
            let heartbeat = WorkerHeartbeat {
                worker_instance_key: "w".into(),
                worker_identity: word.into(),
                ..WorkerHeartbeat::default()
            };
            cluster.nodes[node].record_workers("ns", vec![heartbeat]);
            sleep(Duration::from_secs(1)).await;
        }
        let found = cluster.nodes[1].worker("ns", "w").await.expect("it spoke a second ago");
        assert_eq!(found.worker_identity, "last", "{wrong:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sticky_poll_takes_a_more_urgent_task_of_the_normal_queue() {
    for node in [0, 1] {
        let (cluster, normal, sticky) = (cluster(Limits::default()), sticky_queue("normal"), sticky_queue("sticky"));
        assert_eq!(take(&cluster.nodes[0], &normal, "w", 1).await, None);
        cluster.nodes[2].offer(vec![task(&normal, "urgent", 1, FRESH), task(&normal, "equal", 5, FRESH)]);
        cluster.nodes[2].offer(["a", "b", "c"].map(|run| task(&sticky, run, 5, FRESH)).to_vec());
        let mut order = Vec::new();
        for _ in 0..4 {
            moment().await;
            let poll = PollRequest { sticky: true, normal_queue: "normal".into(), ..request(&sticky, "w", 1) };
            let Ok(PollResult::Task(task)) = cluster.nodes[node].poll(poll).await else { panic!("tasks wait") };
            order.push(task.done().task.run_id);
        }
        assert_eq!(order, ["a", "urgent", "b", "c"]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_returns_what_a_dead_node_has_started_for_expected_polls() {
    for (is_dead, returned) in [(true, &["held"][..]), (false, &[])] {
        let cluster = cluster(Limits::default());
        let epoch = u64::from(cluster.nodes[0].with_inner(|inner, _| inner.core.epoch)) << 32;
        let start = |run_id: &str, is_expected: bool| {
            let task = Some(op::TaskRef { run_id: run_id.into(), task_type: 1, ..Default::default() });
            let started = op::WorkflowTaskStarted { task, started_time: cluster.time(), ..Default::default() };
            let id = epoch | (u64::from(is_expected) << 31);
            let answer = op::ReservationAnswer { id, workflow_task: Some(Box::new(started)), ..Default::default() };
            cluster.nodes[1..].iter().for_each(|node| node.fulfil(Started::new(1, answer.clone(), Default::default())));
        };
        start("long ago", true);
        sleep(Duration::from_secs(4)).await;
        [("held", true), ("answered", true), ("parked", false)].into_iter().for_each(|(run, is)| start(run, is));
        sleep(Duration::from_secs(2)).await;
        cluster.net.nodes.lock().retain(|node, _| !is_dead || *node != 1);
        cluster.move_home(2);
        sleep(Duration::from_secs(3)).await;
        let all = cluster.tables.iter().flat_map(|table| table.returned.lock().clone());
        assert_eq!(all.map(|task| task.run_id).collect::<Vec<_>>(), returned);
    }
}
