//! Nexus tasks while their queue's home moves.

use std::time::Duration;

use statemachine::{QueueKey, TaskType};
use tokio::time::Instant;

use super::support::queue;
use super::three_nodes::{cluster, moment, request};
use crate::{Limits, PollResult};

#[tokio::test(start_paused = true)]
async fn only_one_copy_of_a_task_can_be_claimed() {
    let (cluster, q) = (cluster(Limits::default()), QueueKey { task_type: TaskType::Nexus, ..queue("q") });
    let take_at = async |home: usize| {
        cluster.move_home(home as u64);
        let node = &cluster.nodes[home - 1];
        let Ok(PollResult::Task(task)) = node.poll(request(&q, "w", 5)).await else { panic!("no task") };
        let asked = task.done().query.expect("a Nexus task");
        (node.claim_nexus_task(asked.asking_node, asked.id).await, asked)
    };
    let workers = async {
        let ((first, asked), (second, copy)) = (take_at(2).await, take_at(3).await);
        assert!(first && !second);
        cluster.nodes[2].answer_too_late(&copy);
        moment().await;
        assert!(cluster.nodes[1].complete_nexus_task(asked.asking_node, asked.id, Default::default()).await);
    };
    let sent = cluster.nodes[0].nexus_task(&q, Default::default(), None, Instant::now() + Duration::from_secs(10));
    assert_eq!(tokio::join!(biased; workers, sent).1, Ok(Default::default()));
}
