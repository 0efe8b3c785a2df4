//! Disk faults: power loss, I/O errors and a full disk. A node with a failed or full disk must give up its leaderships
//! quickly, and log why.

use std::time::Duration;

use anyhow::Context;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::disk::Failing;

/// Time within which a node must give up all leaderships after its disk fails or fills up.
const FENCED: Duration = Duration::from_secs(5);
/// The same after its disk has begun to hang.
const STALL_NOTICED: Duration = Duration::from_secs(10);
/// The message that a node logs when it exits because of a disk failure (docs/repair.md).
pub const SAID: &str = "storage failed; this node stops without acknowledging";
/// Bytes left on a disk that is nearly full: less than the nodes' reserve (`cluster/layout.rs`).
const NEARLY: u64 = 6 << 20;
const LOOK: Duration = Duration::from_millis(100);

/// Kills the nodes and discards their unsynced data. In two of three cases, files that grew keep part of that data.
pub async fn cut_power(cluster: &Cluster, nodes: &[u64], choice: u64) -> anyhow::Result<&'static str> {
    futures::future::try_join_all(nodes.iter().map(|&node| cluster.kill(node))).await?;
    let torn = (!choice.is_multiple_of(3)).then_some(choice);
    for &node in nodes {
        cluster.disk(node).volume()?.lose(torn).with_context(|| format!("the disk of node {node}"))?;
    }
    Ok(if torn.is_some() { ", files torn" } else { "" })
}

/// Makes a node's writes, syncs or all disk operations fail, and checks that the node exits.
pub async fn fail(cluster: &Cluster, node: u64, choice: u64) -> anyhow::Result<String> {
    let (failing, what) = match choice % 3 {
        0 => (Failing { reads: true, writes: true, syncs: true }, "everything"),
        1 => (Failing { reads: false, writes: true, syncs: false }, "writes"),
        _ => (Failing { reads: false, writes: false, syncs: true }, "syncs"),
    };
    let from = cluster.log_end(node);
    cluster.disk(node).volume()?.fail(failing);
    let Some((after, how)) = cluster.await_end(node, FENCED).await else {
        cluster.complain(node, format!("it still runs {FENCED:?} after {what} on its disk began to fail"));
        cluster.kill(node).await?;
        return Ok(format!("EIO for {what} of {node}, killed"));
    };
    let lines = cluster.log_since(node, from);
    let errors: Vec<&String> = lines.iter().filter(|line| line.contains(" ERROR ")).collect();
    if errors.len() != 1 || !errors[0].contains(SAID) {
        cluster.complain(node, format!("EIO for {what}: it ended ({how}) with these errors: {errors:?}"));
    }
    Ok(format!("EIO for {what} of {node}, gone after {after:.1?}"))
}

/// Fills a node's disk completely or nearly, and checks that the node gives up its leaderships or exits.
pub async fn fill(cluster: &Cluster, node: u64, choice: u64) -> anyhow::Result<String> {
    let from = cluster.log_end(node);

    let room = if choice.is_multiple_of(2) { 0 } else { NEARLY };
    cluster.disk(node).volume()?.fill(room);
    let after = leads_nothing(cluster, node, FENCED, "was full").await;
    // A node checks its free space once a second, so give it time to log that the disk is full.
    tokio::time::sleep(FENCED.saturating_sub(after).min(Duration::from_secs(2))).await;
    let said = |line: &String| line.contains("disk full") || line.contains(SAID);
    if !cluster.log_since(node, from).iter().any(said) {
        cluster.complain(node, "its disk is full and its log does not say so".into());
    }
    let full = if room == 0 { "full" } else { "nearly full" };
    let end = if cluster.alive().await.contains(&node) { "up" } else { "gone" };
    Ok(format!("disk of {node} {full}, leads nothing after {after:.1?}, {end}"))
}

/// Makes a node's disk hang, and checks that the node gives up its leaderships.
pub async fn hang(cluster: &Cluster, node: u64) -> anyhow::Result<String> {
    cluster.disk(node).volume()?.hang(true);
    let after = leads_nothing(cluster, node, STALL_NOTICED, "began to hang").await;
    Ok(format!("disk of {node} hangs, leads nothing after {after:.1?}"))
}

/// Waits until a node leads no shard, and returns how long that took. Complains after `limit`.
async fn leads_nothing(cluster: &Cluster, node: u64, limit: Duration, what: &str) -> Duration {
    let began = Instant::now();
    while cluster.leaders().await.values().any(|leader| *leader == node) {
        if began.elapsed() > limit {
            cluster.complain(node, format!("it still leads {limit:?} after its disk {what}"));
            break;
        }
        tokio::time::sleep(LOOK).await;
    }
    began.elapsed()
}

/// Repairs a node's disk and frees its space. If the node has exited, restarts it with only its synced data.
pub async fn mend(cluster: &Cluster, node: u64) -> anyhow::Result<()> {
    let volume = cluster.disk(node).volume()?;
    volume.fail(Failing::default());
    volume.free();
    // A node that cannot write its log fences itself by exiting, so it may be about to exit.
    cluster.await_end(node, Duration::from_millis(100)).await;
    if !cluster.alive().await.contains(&node) {
        volume.lose(None)?;
        cluster.start_node(node).await?;
    }
    Ok(())
}
