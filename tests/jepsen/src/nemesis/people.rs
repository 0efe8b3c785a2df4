//! Operator mistakes and everyday events, such as a copied configuration or a machine that moved or was suspended. None
//! may lose data, and a node must refuse a setup that cannot work and log the reason.

use std::time::Duration;

use anyhow::Context;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::plan::Step;
use crate::cluster::{Cluster, STRANGER};
use crate::history::Recorder;

/// Time within which a misconfigured node must join the cluster or log why it does not.
const TOLD: Duration = Duration::from_secs(15);
/// Time within which the other nodes must find a node at its new address.
const FOUND: Duration = Duration::from_secs(30);
/// The usual limit of open files, and more idle clients than that.
const FILES: u32 = 1024;
const IDLE_CLIENTS: usize = 1_100;
/// Idle timeout of the simulated proxy.
const PROXY_SILENCE: Duration = Duration::from_secs(60);
const NIGHT: Duration = Duration::from_secs(2 * 60 * 60);
/// Initial free space on each disk, which then shrinks by `SHRINKS_BY` per step.
const ROOM: u64 = 48 << 20;
const SHRINKS_BY: u64 = 4 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    WrongPeers,
    StrangerWithPeers,
    CopiedDirectory,
    ChangedAddress,
    FewFiles,
    DisksFillSlowly,
    ProxyOfAMinute,
    Sleep,
}

const MISTAKES: [Mistake; 8] = [
    Mistake::WrongPeers,
    Mistake::StrangerWithPeers,
    Mistake::CopiedDirectory,
    Mistake::ChangedAddress,
    Mistake::FewFiles,
    Mistake::DisksFillSlowly,
    Mistake::ProxyOfAMinute,
    Mistake::Sleep,
];

/// Injects one mistake or event, undoes it, and describes what was observed.
pub async fn err(cluster: &Cluster, recorder: &Recorder, step: &Step, one: u64) -> anyhow::Result<String> {
    let mistake = MISTAKES[(step.choice % MISTAKES.len() as u64) as usize];
    let choice = step.choice >> 8;
    match mistake {
        Mistake::WrongPeers => wrong_peers(cluster, one, choice).await,
        Mistake::StrangerWithPeers => stranger(cluster, one).await,
        Mistake::CopiedDirectory => copied_directory(cluster, one).await,
        Mistake::ChangedAddress => changed_address(cluster, one, step.hold).await,
        Mistake::FewFiles => few_files(cluster, one, step.hold).await,
        Mistake::DisksFillSlowly => disks_fill(cluster, step.hold).await,
        Mistake::ProxyOfAMinute => proxy_of_a_minute(cluster, one).await,
        Mistake::Sleep => sleep(cluster, recorder, step.hold).await,
    }
    .with_context(|| format!("{mistake:?}"))
}

/// Restarts a node with a wrong `peers` list, and then with its original list.
async fn wrong_peers(cluster: &Cluster, node: u64, choice: u64) -> anyhow::Result<String> {
    let right = cluster.configuration(node)?;
    let entries: Vec<&str> = right.lines().filter(|line| line.trim_start().starts_with("{ id = ")).collect();
    let (what, wrong) = match (choice % 3, &entries[..]) {
        (0, [.., last]) => ("one of its peers left out", right.replace(&format!("{last}\n"), "")),
        (1, [first, .., last]) => {
            let address = |line: &str| line.split('"').nth(1).unwrap_or_default().to_owned();
            ("two peers at one address", right.replace(&address(last), &address(first)))
        }
        _ => ("no peers", entries.iter().fold(right.clone(), |text, line| text.replace(&format!("{line}\n"), ""))),
    };
    cluster.terminate(node).await?;
    cluster.configure(node, &wrong)?;
    let from = cluster.log_end(node);
    cluster.start_node(node).await?;
    let seen = outcome(cluster, node, from).await;
    cluster.terminate(node).await?;
    cluster.configure(node, &right)?;
    cluster.start_node(node).await?;
    Ok(format!("node {node} started with {what}: {seen}"))
}

/// Waits until a node joins or refuses to start, and checks that a refusal has a logged reason.
async fn outcome(cluster: &Cluster, node: u64, from: u64) -> String {
    let began = Instant::now();
    while began.elapsed() < TOLD {
        if let Some((_, how)) = cluster.await_end(node, Duration::from_millis(200)).await {
            let said = cluster.log_since(node, from).into_iter().rfind(|line| !line.contains(" INFO "));
            if said.is_none() {
                cluster.complain(node, format!("it ended ({how}) and did not say why"));
            }
            return format!("it refuses: {}", said.unwrap_or(how));
        }
        if cluster.takes_part(node).await {
            return "it takes part".into();
        }
    }
    cluster.complain(node, format!("after {TOLD:?} it neither takes part nor has refused to"));
    "it waits".into()
}

/// A new machine runs alone under the cluster's name, and is then given the nodes of the cluster as its `peers`.
async fn stranger(cluster: &Cluster, model: u64) -> anyhow::Result<String> {
    let mut stranger = cluster.stranger(model).await?;
    stranger.start_alone().await?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    stranger.start_with_peers().await?;
    let said = stranger.refusal(TOLD).await?;
    if cluster.status().await.is_some_and(|status| status.nodes.iter().any(|node| node.node_id == STRANGER)) {
        cluster.complain(model, "another cluster of the same name joined this one".into());
    }
    // All the peers in the copied configuration may have been replaced by now.
    let said = said.unwrap_or_else(|| "it found none of them and continues alone".into());
    Ok(format!("another cluster with these nodes as its peers: {said}"))
}

/// A second process runs on a copy of a node's data directory.
async fn copied_directory(cluster: &Cluster, node: u64) -> anyhow::Result<String> {
    cluster.terminate(node).await?;
    let mut copy = cluster.copy(node).await?;
    cluster.start_node(node).await?;
    copy.start_with_peers().await?;
    let refused = copy.refusal(TOLD).await?;
    let original_ended = cluster.await_end(node, Duration::from_millis(100)).await;
    drop(copy);
    if original_ended.is_some() {
        cluster.start_node(node).await?;
    }
    match (refused, original_ended) {
        (Some(said), _) => Ok(format!("a copy of node {node}'s data was refused: {said}")),
        (None, Some((_, how))) => Ok(format!("node {node} ended over a copy of its data: {how}")),
        (None, None) => {
            cluster.complain(node, "it runs twice, on its data and on a copy".into());
            Ok(format!("node {node} ran twice"))
        }
    }
}

/// Restarts a node at a different address, and later at its original address.
async fn changed_address(cluster: &Cluster, node: u64, hold: Duration) -> anyhow::Result<String> {
    let before = cluster.configuration(node)?;
    cluster.terminate(node).await?;
    let address = cluster.change_address(node).await?;
    cluster.start_node(node).await?;
    let began = Instant::now();
    while !cluster.takes_part(node).await {
        if began.elapsed() > FOUND {
            cluster.complain(node, format!("it moved to {address} and is not found there after {FOUND:?}"));
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let found = began.elapsed();
    tokio::time::sleep(hold).await;
    cluster.terminate(node).await?;
    cluster.configure(node, &before)?;
    cluster.start_node(node).await?;
    Ok(format!("node {node} moved to {address} and takes part after {found:.1?}"))
}

/// A node may open as many files as a login shell usually allows, and more idle clients than that connect to it.
async fn few_files(cluster: &Cluster, node: u64, hold: Duration) -> anyhow::Result<String> {
    cluster.terminate(node).await?;
    cluster.start_node_with_files(node, FILES).await?;
    cluster.await_leaders(FOUND).await?;
    let mut clients = Vec::new();
    while clients.len() < IDLE_CLIENTS {
        match tokio::time::timeout(Duration::from_secs(1), TcpStream::connect(cluster.own_api(node))).await {
            Ok(Ok(client)) => clients.push(client),
            Ok(Err(_)) | Err(_) => break,
        }
    }
    // Long enough for a flush, which needs a file.
    tokio::time::sleep(hold + Duration::from_secs(5)).await;
    let connected = clients.len();
    drop(clients);
    cluster.terminate(node).await?;
    cluster.start_node(node).await?;
    Ok(format!("node {node} with {FILES} files and {connected} idle clients"))
}

/// Fills all disks at the same pace until the cluster accepts no more writes. No node may exit because of it.
async fn disks_fill(cluster: &Cluster, hold: Duration) -> anyhow::Result<String> {
    let nodes = cluster.ids();
    let mut room = ROOM;
    while room > SHRINKS_BY {
        for &node in &nodes {
            cluster.disk(node).volume()?.fill(room);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        room -= SHRINKS_BY;
    }
    tokio::time::sleep(hold).await;
    let alive = cluster.alive().await;
    for &node in &nodes {
        cluster.disk(node).volume()?.free();
        if !alive.contains(&node) {
            cluster.complain(node, "it ended over a disk that filled slowly".into());
            cluster.start_node(node).await?;
        }
    }
    Ok(format!("the disks of {nodes:?} filled slowly"))
}

/// Polls an empty queue through a proxy that closes connections after one idle minute.
async fn proxy_of_a_minute(cluster: &Cluster, node: u64) -> anyhow::Result<String> {
    let before = cluster.configuration(node)?;
    // Uses the default poll timeout instead of the harness's short timeout.
    let ordinary = before.lines().filter(|line| !line.contains("poll_timeout"));
    cluster.terminate(node).await?;
    cluster.configure(node, &ordinary.map(|line| format!("{line}\n")).collect::<String>())?;
    cluster.start_node(node).await?;
    cluster.await_leaders(FOUND).await?;
    let polled = cluster.poll_through_proxy(node, PROXY_SILENCE).await?;
    cluster.terminate(node).await?;
    cluster.configure(node, &before)?;
    cluster.start_node(node).await?;
    match polled {
        Ok(after) => Ok(format!("an idle poll through a proxy of a minute ended by itself after {after:.1?}")),
        Err(why) => {
            cluster.complain(node, format!("an idle poll was cut by a proxy of a minute: {why}"));
            Ok("an idle poll through a proxy of a minute was cut".into())
        }
    }
}

/// Simulates a two-hour suspension of all machines, including the clients'.
async fn sleep(cluster: &Cluster, recorder: &Recorder, hold: Duration) -> anyhow::Result<String> {
    let nodes = cluster.ids();
    for &node in &nodes {
        cluster.pause(node).await?;
    }
    tokio::time::sleep(hold.min(Duration::from_secs(2))).await;
    cluster.sleep_through(NIGHT)?;
    recorder.sleep_through(NIGHT);
    for &node in &nodes {
        cluster.resume(node).await?;
    }
    Ok(format!("{nodes:?} slept for two hours"))
}
