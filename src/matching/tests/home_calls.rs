//! Calls at the home that outlive their polls. The first node is the home, and the worker polls at the second.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, Instant};

use super::support::{queue, task};
use super::three_nodes::{cluster, moment, take, Cluster};
use crate::matching::{Call, Limits};

/// Makes a poll for each run. They wait at the home and then get tasks of their own node.
async fn served_locally(cluster: &Cluster, runs: &[&str], seconds: u64) {
    let (node, q) = (&cluster.nodes[1], queue("q"));
    let offering = async {
        moment().await;
        node.offer(runs.iter().map(|run| task(&q, run, 3, 1)).collect());
    };
    let (taken, ()) = tokio::join!(join_all(runs.iter().map(|_| take(node, &q, "w", seconds))), offering);
    assert_eq!(taken.into_iter().flatten().count(), runs.len());
}

/// Polls at `node` while the home gets a task after `delay`. Returns the task and the time that it took to arrive.
async fn served_by_the_home(
    cluster: &Cluster,
    node: usize,
    home: usize,
    delay: Duration,
) -> (Option<String>, Duration) {
    let (q, begun) = (queue("q"), Instant::now());
    let offering = async {
        sleep(delay).await;
        cluster.nodes[home].offer(vec![task(&q, "home", 3, 1)]);
    };
    let (taken, ()) = tokio::join!(take(&cluster.nodes[node], &q, "w", 60), offering);
    (taken, begun.elapsed() - delay)
}

/// Returns the number of registered polls, cancelled polls and offers.
fn calls(cluster: &Cluster) -> (usize, usize, usize) {
    let mut counts = (0, 0, 0);
    for call in cluster.net.calls.lock().expect("test").iter() {
        match call {
            Call::PollTask(_) => counts.0 += 1,
            Call::CancelPolls(request) => counts.1 += request.poll_ids.len(),
            Call::OfferTasks(_) => counts.2 += 1,
            _ => {}
        }
    }
    counts
}

fn at_once() -> (Option<String>, Duration) {
    (Some("home".into()), Duration::ZERO)
}

#[tokio::test(start_paused = true)]
async fn polls_of_a_worker_share_one_call_which_ends_within_a_second() {
    let cluster = cluster(Limits::default());
    for run in ["a", "b", "c"] {
        served_locally(&cluster, &[run], 60).await;
    }
    assert_eq!(calls(&cluster), (1, 0, 0));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(calls(&cluster), (1, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_later_poll_gets_the_task_of_a_spare_call() {
    // Before and after the poll has taken the call over.
    for delay in [1, 20].map(Duration::from_millis) {
        let cluster = cluster(Limits::default());
        served_locally(&cluster, &["a"], 60).await;
        assert_eq!(served_by_the_home(&cluster, 1, 0, delay).await, at_once());
        assert_eq!(calls(&cluster).2, 0, "the task did not go back");
    }
}

#[tokio::test(start_paused = true)]
async fn a_poll_stays_at_the_home_when_its_spare_call_ends() {
    let cluster = cluster(Limits::default());
    served_locally(&cluster, &["a"], 1).await;
    assert_eq!(served_by_the_home(&cluster, 1, 0, Duration::from_millis(1020)).await, at_once());
    assert_eq!(calls(&cluster), (2, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn spare_calls_do_not_keep_a_task_from_a_poll_of_another_node() {
    let cluster = cluster(Limits::default());
    served_locally(&cluster, &["a", "b", "c", "d", "e", "f", "g", "h"], 60).await;
    assert_eq!(served_by_the_home(&cluster, 2, 0, Duration::from_millis(20)).await, at_once());
    let (_, _, returned) = calls(&cluster);
    assert!((1..=2).contains(&returned), "{returned}");
}

#[tokio::test(start_paused = true)]
async fn another_worker_registers_itself() {
    let cluster = cluster(Limits::default());
    served_locally(&cluster, &["a"], 60).await;
    assert_eq!(take(&cluster.nodes[1], &queue("q"), "other", 1).await, None);
    assert_eq!(calls(&cluster).0, 2);
}

#[tokio::test(start_paused = true)]
async fn a_poll_follows_the_home_in_spite_of_a_spare_call() {
    let cluster = cluster(Limits::default());
    served_locally(&cluster, &["a"], 60).await;
    cluster.move_home(3);
    assert_eq!(served_by_the_home(&cluster, 1, 2, Duration::from_millis(20)).await, at_once());
}
