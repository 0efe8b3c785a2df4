//! Compares this node's clock with the other nodes' clocks: at startup, because a freshly booted machine may have the
//! wrong time, then periodically, and immediately after a jump.
//!
//! Nodes exchange their raw wall clocks, not their corrected clocks, so that they cannot follow each other in a circle.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::{clock, periodic};
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep};

use super::handshake::{answer_timeout, ask};
use crate::Server;

const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval for checking whether the clock has jumped.
const JUMP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Replaces `JUMP_CHECK_INTERVAL` after startup, until the clock is trusted.
const FIRST_CHECK_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Compares clocks periodically and after each wall clock jump. Runs until dropped.
pub(super) async fn watch_clock(server: Arc<Server>) {
    let mut compared = Instant::now();
    loop {
        periodic::wait(if clock::is_trusted() { JUMP_CHECK_INTERVAL } else { FIRST_CHECK_INTERVAL }).await;
        if clock::needs_comparison() || compared.elapsed() >= COMPARE_INTERVAL {
            compare_clocks(&server, &[]).await;
            compared = Instant::now();
        }
    }
}

/// Compares the clocks. Returns once a majority agrees on a time, or when a greeting times out. `more` has peer addresses to
/// ask in addition to those of known nodes.
pub(crate) async fn compare_clocks(server: &Server, more: &[String]) {
    let this_node = server.directory.this_node();
    let known = server.directory.peers.nodes().into_iter().filter(|node| node.node_id != this_node);
    let addresses: BTreeSet<String> = known.map(|node| node.peer_address).chain(more.iter().cloned()).collect();
    let own = clock::Reading::take();
    let asked = addresses.iter().map(|address| async move { own.ahead(time(address, server).await) });
    let ahead = collect_answers(asked, addresses.len() + 1, answer_timeout(server)).await;
    clock::compare(own, &ahead, addresses.len() + 1);
}

/// Collects the other nodes' clock offsets until a majority agrees or the timeout expires. An unresponsive node does
/// not delay the other responses.
async fn collect_answers<F: Future<Output = i64>>(
    asked: impl Iterator<Item = F>,
    nodes: usize,
    timeout: Duration,
) -> Vec<i64> {
    let asked: FuturesUnordered<F> = asked.collect();
    let mut answers = asked.take_until(Box::pin(sleep(timeout)));
    let mut ahead = Vec::new();
    while clock::majority_time(&ahead, nodes).is_none() {
        let Some(answer) = answers.next().await else { break };
        ahead.push(answer);
    }
    ahead
}

/// Asks a node for its wall clock time, and retries until it responds, because the node may still be starting.
async fn time(address: &str, server: &Server) -> i64 {
    loop {
        match ask(address, server).await {
            Some(answer) if answer.time != 0 => return answer.time,
            _ => sleep(RETRY_DELAY).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_node_does_not_delay_other_responses() {
        let collected = |answers: &'static [Option<i64>]| {
            let one = |answer: &'static Option<i64>| async move {
                match answer {
                    Some(time) => *time,
                    None => std::future::pending().await,
                }
            };
            collect_answers(answers.iter().map(one), answers.len() + 1, RETRY_DELAY)
        };
        let (hour, began) = (3600 * 1_000_000_000, tokio::time::Instant::now());
        assert_eq!(collected(&[]).await, [0; 0]);
        assert_eq!(collected(&[None, Some(7)]).await, [7]);
        assert_eq!(collected(&[Some(7), None, Some(8), None]).await.len(), 2);
        assert_eq!(
            collected(&[Some(3_600_000_000_000), Some(3_600_000_000_000)]).await,
            [hour; 2],
            "both differ from here"
        );
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(collected(&[None, None, Some(7), None]).await, [7]);
        assert_eq!(began.elapsed(), RETRY_DELAY);
    }
}
