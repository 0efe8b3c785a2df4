//! Queries find a worker on any of three nodes.

use std::time::Duration;

use proto::everstep::peer::v1 as peer;
use proto::temporal::api::workflowservice::v1::RespondQueryTaskCompletedRequest;
use statemachine::QueueKey;
use tokio::time::{Instant, sleep};

use super::support::sticky_queue;
use super::three_nodes::{FROZEN, cluster, cluster_started_at, moment, request};
use crate::types::span;
use crate::{Limits, Matching, PollResult, QueryError, QueryRequest};

fn query(sticky: Option<QueueKey>, seconds: u64) -> QueryRequest {
    QueryRequest {
        sticky: sticky.map(|queue| (queue, Duration::from_secs(5))),
        normal: sticky_queue("normal"),
        task: peer::QueryTask { workflow_id: "wf".into(), ..Default::default() },
        deadline: Instant::now() + Duration::from_secs(seconds),
    }
}

/// Polls as a worker that answers one query through the node it polls.
fn answer_one(matching: Matching, queue: QueueKey) -> tokio::task::JoinHandle<bool> {
    tokio::spawn(async move {
        let PollResult::Task(task) = matching.poll(request(&queue, "w", 60)).await.expect("within the limits") else {
            panic!("no query came");
        };
        let query = task.done().query.expect("a query");
        let answer = RespondQueryTaskCompletedRequest { error_message: "answered".into(), ..Default::default() };
        matching.complete_query(query.asking_node, query.id, answer).await;
        query.sticky
    })
}

#[tokio::test(start_paused = true)]
async fn a_query_is_answered_from_another_node() {
    let cluster = cluster(Limits::default());
    let worker = answer_one(cluster.nodes[1].clone(), sticky_queue("normal"));
    moment().await;
    let answer = cluster.nodes[2].query(query(None, 10)).await.expect("a worker polls");
    assert_eq!(answer.error_message, "answered");
    assert!(!worker.await.expect("no panic"));
}

#[tokio::test(start_paused = true)]
async fn a_query_follows_the_home() {
    for homes in [&[1, 2][..], &[FROZEN, 2], &[1, FROZEN, 1]] {
        let cluster = cluster(Limits::default());
        let third = cluster.nodes[2].clone();
        let asking = tokio::spawn(async move { third.query(query(None, 10)).await });
        for &home in homes {
            cluster.move_home(home);
            moment().await;
        }
        let begun = Instant::now();
        answer_one(cluster.nodes[1].clone(), sticky_queue("normal"));
        assert!(matches!(asking.await, Ok(Ok(_))), "{homes:?}");
        assert!(begun.elapsed() <= Duration::from_millis(10), "{homes:?}: {:?}", begun.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_started_with_wrong_clocks_answer_queries_for_each_other() {
    for wrong in [[3600, 0, 0], [-3600, 0, 0], [0, 0, 3600], [0, 0, -3600]] {
        let cluster = cluster_started_at(Limits::default(), wrong);
        let late = cluster.nodes[2].clone();
        let asked = tokio::spawn(async move { late.query(query(None, 10)).await });
        sleep(Duration::from_secs(2)).await;
        let worker = answer_one(cluster.nodes[1].clone(), sticky_queue("normal"));
        asked.await.expect("no panic").unwrap_or_else(|error| panic!("{wrong:?}: {error:?}"));
        assert!(!worker.await.expect("no panic"));
        let window = Duration::from_secs(30);
        assert!(cluster.nodes[2].has_recent_poller(&sticky_queue("normal"), window).await, "{wrong:?}");
        sleep(2 * window).await;
        assert!(!cluster.nodes[2].has_recent_poller(&sticky_queue("normal"), window).await, "{wrong:?}");
        let polls = cluster.nodes[2].describe_together(&[sticky_queue("normal")]).await.pollers;
        let ago = 1_000_000 * span::SECOND + cluster.net.began.elapsed().as_nanos() as i64 - polls[0].last_access;
        assert_eq!(ago / span::SECOND, 60, "{wrong:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_falls_back_to_the_normal_queue() {
    let cluster = cluster(Limits::default());
    sleep(Duration::from_secs(4)).await;
    let worker = answer_one(cluster.nodes[1].clone(), sticky_queue("normal"));
    moment().await;
    let begun = Instant::now();
    cluster.nodes[2].query(query(Some(sticky_queue("sticky")), 10)).await.expect("a worker polls");
    assert!(!worker.await.expect("no panic"));
    assert!(begun.elapsed() < Duration::from_secs(1));
    assert_eq!(cluster.tables[2].unanswered.lock().drain(..).collect::<Vec<_>>(), ["wf"]);
    let worker = answer_one(cluster.nodes[0].clone(), sticky_queue("sticky"));
    moment().await;
    cluster.nodes[2].query(query(Some(sticky_queue("sticky")), 10)).await.expect("a worker polls");
    assert!(worker.await.expect("no panic"));
    assert!(cluster.tables[2].unanswered.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_query_timeout_resets_the_sticky_queue_only_after_a_long_enough_wait() {
    let cluster = cluster(Limits::default());
    for (seconds, left) in [(1, 0), (10, 1), (60, 1)] {
        let silent = cluster.nodes[0].clone();
        let silent = tokio::spawn(async move { silent.poll(request(&sticky_queue("sticky"), "silent", 60)).await });
        let worker = answer_one(cluster.nodes[1].clone(), sticky_queue("normal"));
        moment().await;
        cluster.nodes[2].query(query(Some(sticky_queue("sticky")), seconds)).await.expect("the other one answers");
        assert!(!worker.await.expect("no panic"));
        assert_eq!(cluster.tables[2].unanswered.lock().drain(..).count(), left, "after {seconds} s");
        let Ok(Ok(PollResult::Task(taken))) = silent.await else { panic!("it had the query") };
        taken.done();
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_without_a_worker_fails_with_no_poller() {
    let cluster = cluster(Limits::default());
    let begun = Instant::now();
    assert_eq!(cluster.nodes[2].query(query(None, 10)).await, Err(QueryError::NoPoller));
    assert!(begun.elapsed() < Duration::from_secs(10));
    assert!(!cluster.nodes[1].complete_query(3, 1, Default::default()).await);
}
