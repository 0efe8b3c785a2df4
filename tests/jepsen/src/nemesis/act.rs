//! Injects a fault, and later undoes it.

use std::time::Duration;

use anyhow::Context;

use super::plan::Step;
use super::{Kind, broken_disk, damage, people};
use crate::cluster::Cluster;
use crate::history::Recorder;
use crate::net::grudge;
use crate::net::links::{Pair, Trouble};

/// Timeout for the cluster to become healthy between two nodes of a rolling restart.
const WHOLE: Duration = Duration::from_secs(40);

/// An injected fault: its description, and how to undo it.
pub struct Done {
    pub what: String,
    pub nodes: Vec<u64>,
    back: Back,
}

enum Back {
    /// There is nothing to undo.
    Nothing,
    Start(Vec<u64>),
    Resume(Vec<u64>),
    Heal(Vec<Pair>),
    Undrain(u64),
    SetClock(u64),
    Unhang(u64),
    /// Repairs the node's disk. The node then rejoins, or is replaced.
    Mend(u64, bool),
    /// Removes two members, selected by this random number.
    Shrink(u64),
    Replace(u64),
    CreateStandby,
}

/// Returns the nodes that a fault will affect, before it is injected. `turn` counts the earlier faults of its kind.
pub fn aim(cluster: &Cluster, step: &Step, turn: usize, target: u64, nodes: &[u64]) -> Vec<u64> {
    match step.kind {
        Kind::KillArea | Kind::CutArea => cluster.areas().into_iter().cycle().nth(turn).unwrap_or_default(),
        Kind::KillTwo => {
            let pairs = grudge::all_pairs(nodes).into_iter().filter(|(one, other)| one < other);
            pairs.cycle().nth(turn).map(|pair| <[u64; 2]>::from(pair).into()).unwrap_or_default()
        }
        Kind::Switch | Kind::KillAll | Kind::LoseUnsyncedAll | Kind::Rolling | Kind::Slow | Kind::Lossy => {
            nodes.to_vec()
        }
        Kind::KillMajority | Kind::LoseUnsyncedMajority | Kind::PauseMajority => {
            let others = nodes.iter().copied().filter(|&node| node != target);
            std::iter::once(target).chain(others).take(nodes.len() / 2 + 1).collect()
        }
        Kind::Halves => nodes[..nodes.len() / 2].to_vec(),
        Kind::OneLink => {
            let others: Vec<u64> = nodes.iter().copied().filter(|&node| node != target).collect();
            vec![target, others[step.choice as usize % others.len()]]
        }
        _ => vec![target],
    }
}

pub async fn act(cluster: &Cluster, recorder: &Recorder, step: &Step, aimed: &[u64]) -> anyhow::Result<Done> {
    let nodes = cluster.ids();
    let one = aimed.first().copied().context("a fault is aimed at a node")?;
    let done = |what: String, back| Done { what, nodes: aimed.to_vec(), back };
    match step.kind {
        Kind::Kill | Kind::KillMajority | Kind::KillAll | Kind::KillArea | Kind::KillTwo => {
            let kills = aimed.iter().map(|&node| cluster.kill(node));
            futures::future::try_join_all(kills).await?;
            Ok(done(format!("kill -9 of {aimed:?}"), Back::Start(aimed.to_vec())))
        }
        Kind::Pause | Kind::PauseMajority => {
            for &node in aimed {
                cluster.pause(node).await?;
            }
            Ok(done(format!("SIGSTOP of {aimed:?}"), Back::Resume(aimed.to_vec())))
        }
        Kind::Switch => cluster.switch(step.choice).await.map(|what| done(what, Back::CreateStandby)),
        Kind::Isolate
        | Kind::Halves
        | Kind::Bridge
        | Kind::Ring
        | Kind::Mute
        | Kind::Deaf
        | Kind::NoClients
        | Kind::OneLink
        | Kind::CutArea => {
            let pairs = pairs(step, aimed, &nodes);
            cut(cluster, &pairs).await?;
            Ok(done(format!("{}: {}", step.kind.name(), arrows(&pairs)), Back::Heal(pairs)))
        }
        Kind::Slow | Kind::Lossy => disturb_links(cluster, step, &nodes).await.map(|(what, back)| done(what, back)),
        Kind::Restart => {
            let took = cluster.terminate(one).await?;
            Ok(done(format!("SIGTERM of {one}, gone after {took:.1?}"), Back::Start(vec![one])))
        }
        Kind::Rolling => roll(cluster, step, &nodes).await.map(|what| done(what, Back::Nothing)),
        Kind::Drain => {
            cluster.drain(one, false).await?;
            Ok(done(format!("drain of {one}"), Back::Undrain(one)))
        }
        Kind::Transfer => {
            let moved = cluster.transfer(step.choice).await?;
            Ok(done(format!("transfer of {moved}"), Back::Nothing))
        }
        Kind::Replace => replace(cluster, step, one).await.map(|what| done(what, Back::Nothing)),
        Kind::Clock | Kind::ClockWrong => {
            let millis = clock_bump(step.kind, step.choice);
            cluster.set_clock(one, millis)?;
            Ok(done(format!("clock of {one} by {millis} ms"), Back::SetClock(one)))
        }
        Kind::LoseUnsynced
        | Kind::LoseUnsyncedMajority
        | Kind::LoseUnsyncedAll
        | Kind::DiskFull
        | Kind::Eio
        | Kind::DiskHang
        | Kind::FsyncStall => act_on_disk(cluster, step, aimed).await.map(|(what, back)| done(what, back)),
        Kind::Corrupt => Ok(done(damage::damage(cluster, one, step.choice).await?, Back::Replace(one))),
        Kind::OldImage => Ok(done(damage::set_back(cluster, one).await?, Back::Replace(one))),
        Kind::People => people::err(cluster, recorder, step, one).await.map(|what| done(what, Back::Nothing)),
        Kind::Resize => {
            let new = [cluster.admit().await?, cluster.admit().await?];
            cluster.settled().await?;
            Ok(done(format!("{new:?} join, then two leave"), Back::Shrink(step.choice)))
        }
    }
}

async fn disturb_links(cluster: &Cluster, step: &Step, nodes: &[u64]) -> anyhow::Result<(String, Back)> {
    let (pairs, trouble) = (grudge::all_pairs(nodes), trouble(step));
    let each: Vec<(Pair, Trouble)> = pairs.iter().map(|&pair| (pair, trouble)).collect();
    cluster.net.trouble(&each).await?;
    Ok((format!("{trouble:?} between all nodes"), Back::Heal(pairs)))
}

fn trouble(step: &Step) -> Trouble {
    match step.kind {
        Kind::Slow => Trouble::Slow { millis: 20 + step.choice % 180, jitter: 1 + (step.choice >> 16) % 60 },
        _ => Trouble::Lossy { percent: u8::try_from(5 + step.choice % 20).unwrap_or(5) },
    }
}

async fn act_on_disk(cluster: &Cluster, step: &Step, aimed: &[u64]) -> anyhow::Result<(String, Back)> {
    let one = aimed[0];
    match step.kind {
        Kind::DiskFull => {
            Ok((broken_disk::fill(cluster, one, step.choice >> 8).await?, Back::Mend(one, step.replaces())))
        }
        Kind::Eio => Ok((broken_disk::fail(cluster, one, step.choice >> 8).await?, Back::Mend(one, step.replaces()))),
        Kind::DiskHang => Ok((broken_disk::hang(cluster, one).await?, Back::Unhang(one))),
        Kind::FsyncStall => {
            cluster.disk(one).volume()?.stall(step.hold);
            Ok((format!("no sync of {one} ends"), Back::Nothing))
        }
        _ => {
            let torn = broken_disk::cut_power(cluster, aimed, step.choice).await?;
            Ok((format!("power cut of {aimed:?}{torn}"), Back::Start(aimed.to_vec())))
        }
    }
}

pub async fn undo(cluster: &Cluster, done: &Done) -> anyhow::Result<()> {
    match &done.back {
        Back::Nothing => Ok(()),
        Back::CreateStandby => cluster.create_other_site().await,
        Back::Start(nodes) => {
            for &node in nodes {
                cluster.start_node(node).await?;
            }
            Ok(())
        }
        Back::Resume(nodes) => {
            for &node in nodes {
                cluster.resume(node).await?;
            }
            Ok(())
        }
        Back::Heal(pairs) => cluster.net.heal(pairs).await,
        Back::Unhang(node) => cluster.disk(*node).volume().map(|volume| volume.hang(false)),
        Back::Undrain(node) => cluster.drain(*node, true).await,
        Back::SetClock(node) => cluster.set_clock(*node, 0),
        Back::Mend(node, false) => broken_disk::mend(cluster, *node).await,
        Back::Mend(node, true) | Back::Replace(node) => {
            let new = cluster.admit().await?;
            damage::left_well(cluster, *node).await;
            cluster.replace(*node, new).await
        }
        Back::Shrink(choice) => {
            for part in [*choice, choice >> 16] {
                let nodes = cluster.ids();
                cluster.remove(nodes[part as usize % nodes.len()]).await?;
            }
            Ok(())
        }
    }
}

async fn roll(cluster: &Cluster, step: &Step, nodes: &[u64]) -> anyhow::Result<String> {
    let mut took = Vec::new();
    for &node in nodes {
        took.push(format!("{node}: {:.1?}", cluster.terminate(node).await?));
        tokio::time::sleep(step.hold).await;
        cluster.start_node(node).await?;
        cluster.await_leaders(WHOLE).await?;
        // Gives the balancer time to move leaderships back before the next node restarts.
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    Ok(format!("SIGTERM of one after the other, gone after {}", took.join(", ")))
}

/// Replaces the node `old`, either while it runs or after killing it.
async fn replace(cluster: &Cluster, step: &Step, old: u64) -> anyhow::Result<String> {
    let dead = step.choice.is_multiple_of(2);
    if dead {
        cluster.kill(old).await?;
    }
    let new = cluster.admit().await?;
    cluster.replace(old, new).await?;
    Ok(format!("node {old}, {}, replaced by node {new}", if dead { "killed" } else { "up" }))
}

fn pairs(step: &Step, aimed: &[u64], nodes: &[u64]) -> Vec<Pair> {
    let one = aimed[0];
    match step.kind {
        Kind::OneLink if (step.choice >> 32).is_multiple_of(2) => vec![(one, aimed[1])],
        Kind::OneLink => grudge::all_pairs(aimed),
        Kind::CutArea => {
            grudge::apart(aimed, &nodes.iter().copied().filter(|node| !aimed.contains(node)).collect::<Vec<_>>())
        }
        Kind::Halves => grudge::halves(nodes),
        Kind::Bridge => grudge::bridge(nodes),
        Kind::Ring => grudge::ring(nodes),
        Kind::Mute => grudge::mute(one, nodes),
        Kind::Deaf => grudge::deaf(one, nodes),
        Kind::NoClients => grudge::apart(&[0], &[one]),
        _ => grudge::isolate(one, nodes),
    }
}

async fn cut(cluster: &Cluster, pairs: &[Pair]) -> anyhow::Result<()> {
    let each: Vec<(Pair, Trouble)> = pairs.iter().map(|&pair| (pair, Trouble::Cut)).collect();
    cluster.net.trouble(&each).await
}

fn arrows(pairs: &[Pair]) -> String {
    pairs.iter().map(|(from, to)| format!("{from}→{to}")).collect::<Vec<_>>().join(" ")
}

/// Returns a clock jump in milliseconds, forward or back: under a second, some seconds, or an hour. `ClockWrong` jumps
/// by at least a second, so that nodes notice the error.
fn clock_bump(kind: Kind, choice: u64) -> i64 {
    let size = match choice % 3 {
        0 if kind == Kind::Clock => 50 + (choice >> 8) % 450,
        0 | 1 => 1_000 + (choice >> 8) % 30_000,
        _ => 3_600_000,
    };
    let size = i64::try_from(size).unwrap_or(1000);
    if (choice >> 40).is_multiple_of(2) { size } else { -size }
}
