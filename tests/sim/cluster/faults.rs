//! The faults that last until they are healed, and which nodes they leave able to work together.

use std::collections::BTreeSet;

use everstep_base::simulation::DiskAccess;

use crate::machines::{self, Order, is_running};
use crate::world::{self, percent, pick};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Killed(u64),
    Terminated(u64),
    /// Unlike after a kill, nothing closes or refuses the machine's connections.
    PoweredOff(u64),
    /// The process does not run, as when all its threads wait for the disk.
    Paused(u64),
    Disk(u64, DiskFault),
    /// From one machine to another.
    Link(u64, u64, LinkFault),
    /// The wall clock is wrong by so many seconds.
    Clock(u64, i64),
    Bucket(u64, BucketFault),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// One kind of access hangs, or all do.
    Hangs(Option<DiskAccess>),
    /// A sync takes up to so many milliseconds.
    Slow(u64),
    Full {
        percent_of_reserve: u64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkFault {
    LosesPackets,
    /// Only the connections that the other machine opens work.
    Firewall,
    Slow(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketFault {
    Refuses,
    Hangs,
    Full,
    /// Objects can be read and written, but not listed.
    RefusesLists,
    Slow(u64),
}

pub async fn inject(faults: impl IntoIterator<Item = Fault>) {
    for fault in faults {
        world::note(format!("{fault:?}"));
        world::count("faults");
        world::with(|world| world.faults.push(fault));
        match fault {
            Fault::Killed(node) => machines::order(node, Order::Kill).await,
            Fault::PoweredOff(node) => {
                machines::order(node, Order::Kill).await;
                machines::remove(&machines::shared_memory(node));
            }
            Fault::Terminated(node) => machines::order(node, Order::Terminate).await,
            _ => {}
        }
    }
}

pub fn current() -> Vec<Fault> {
    world::with(|world| world.faults.clone())
}

/// Ends all faults. Nodes that have ended stay down.
pub fn heal() {
    world::note("all faults end");
    world::with(|world| world.faults.clear());
}

pub fn crash(node: u64) -> Fault {
    pick(&[Fault::Killed(node), Fault::PoweredOff(node)])
}

pub fn of_bucket(nodes: &[u64]) -> Vec<Fault> {
    use BucketFault::{Full, Hangs, Refuses, Slow};
    let (fault, share) = (pick(&[Refuses, Hangs, Full, Slow(1100), Slow(1100), Slow(4000)]), pick(&[100, 100, 50]));
    nodes.iter().filter(|_| percent(share)).map(|&node| Fault::Bucket(node, fault)).collect()
}

/// Returns the faults of one mishap.
pub fn random(nodes: &[u64]) -> Vec<Fault> {
    let node = pick(nodes);
    let disk = |fault| vec![Fault::Disk(node, fault)];
    match world::random(|random| random.below(14)) {
        0 => vec![crash(node)],
        1 => vec![pick(&[Fault::Terminated(node), Fault::Paused(node)])],
        2 => nodes.iter().filter(|_| percent(70)).map(|&node| crash(node)).collect(),
        3..=5 => disk(DiskFault::Hangs(pick(&[None, Some(DiskAccess::LogSync), Some(DiskAccess::Other)]))),
        6 => disk(DiskFault::Full { percent_of_reserve: pick(&[0, 0, 60, 90]) }),
        7 => disk(DiskFault::Slow(pick(&[100, 1500, 9000]))),
        8 => vec![Fault::Clock(node, pick(&[-3600, -5, 5, 3600]))],
        _ => of_links(node, nodes),
    }
}

/// Returns faults of one link, of all links of a node, of those between two sides, or of any links.
fn of_links(node: u64, nodes: &[u64]) -> Vec<Fault> {
    use LinkFault::{Firewall, LosesPackets, Slow};
    let mut links: Vec<_> =
        nodes.iter().flat_map(|&a| nodes.iter().map(move |&b| (a, b))).filter(|(a, b)| a != b).collect();
    let side: BTreeSet<u64> = nodes.iter().copied().filter(|_| percent(50)).collect();
    match world::random(|random| random.below(6)) {
        0 | 1 => links = vec![pick(&links)],
        2 => links.retain(|(from, _)| *from == node),
        3 => links.retain(|(_, to)| *to == node),
        4 => links.retain(|(from, to)| side.contains(from) && !side.contains(to)),
        _ => links.retain(|_| percent(25)),
    }
    if percent(30) {
        links.extend(links.clone().into_iter().map(|(from, to)| (to, from)));
    }
    let fault = pick(&[LosesPackets, LosesPackets, Firewall, Firewall, Slow(pick(&[300, 2000]))]);
    links.into_iter().map(|(from, to)| Fault::Link(from, to, fault)).collect()
}

fn is_healthy(node: u64) -> bool {
    let harms =
        |fault: &Fault| matches!(fault, Fault::Paused(at) | Fault::Terminated(at) | Fault::Disk(at, _) if *at == node);
    is_running(node) && !current().iter().any(harms)
}

fn can_call(from: u64, to: u64) -> bool {
    !current().iter().any(|fault| match *fault {
        Fault::Link(a, b, fault) => (a, b) == (from, to) || ((b, a) == (from, to) && fault != LinkFault::Firewall),
        _ => false,
    })
}

/// Returns the sets of healthy nodes that can all call each other, if need be through one another.
pub fn healthy_and_connected(nodes: &[u64]) -> BTreeSet<BTreeSet<u64>> {
    let healthy: Vec<u64> = nodes.iter().copied().filter(|node| is_healthy(*node)).collect();
    let reached_from = |start: u64| {
        healthy.iter().fold(BTreeSet::from([start]), |reached, _| {
            healthy.iter().copied().filter(|&to| reached.iter().any(|&from| can_call(from, to))).collect()
        })
    };
    let around =
        |&node: &u64| reached_from(node).into_iter().filter(|&other| reached_from(other).contains(&node)).collect();
    healthy.iter().map(around).collect()
}
