//! Safety, progress and truth, as clients and operators can see them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use everstep_cluster::{problems, survival};
use futures::future::{join_all, try_join_all};
use proto::everstep::admin::v1::{ShardDigestsRequest, ShardStatus};
use statemachine::state::Loss;

use crate::faults;
use crate::load::{self, Load, SHARED_QUEUE, ledger_of};
use crate::machines::exit_of;
use crate::operator::{admin, eventually, seconds, serving, status, within};
use crate::site::Site;
use crate::workers::{self, client};
use crate::world::{self, pick, require};

/// Seconds after which the nodes must have noticed a fault, and worked around it.
pub const GRACE: u64 = 20;
/// Seconds in which an order must finish. A task that a broken node has taken costs its timeout.
const ORDER_LIMIT: u64 = 60;

pub fn no_node_has_exited(site: &Site) {
    for &node in &site.nodes {
        require(exit_of(node).is_none(), "no_exit", || format!("n{node} has ended: {:?}", exit_of(node)));
    }
}

/// Returns the shards as the nodes with the latest logs see them.
pub async fn shards(site: &Site) -> Vec<ShardStatus> {
    let statuses = join_all(site.running().into_iter().map(status)).await;
    let split =
        BTreeSet::from_iter(statuses.iter().flatten().flat_map(|status| &status.splits).map(|split| split.parent));
    let mut seen = Vec::from_iter(statuses.into_iter().flatten().flat_map(|status| status.shards));
    seen.retain(|shard| !split.contains(&shard.shard));
    seen.sort_by_key(|shard| (shard.committed, shard.term, shard.leader));
    BTreeMap::from_iter(seen.into_iter().map(|shard| (shard.shard, shard))).into_values().collect()
}

/// Returns healthy, connected nodes that are a majority of every shard's voters, if there are such.
pub async fn working_majority(site: &Site) -> Option<BTreeSet<u64>> {
    let shards = shards(site).await;
    let is_majority = |nodes: &BTreeSet<u64>, shard: &ShardStatus| {
        // During a change, the voters are the old and the new ones, and there may be as few as three of either.
        let spare = if shard.settled { shard.voters.len().saturating_sub(1) / 2 } else { 1 };
        !shard.voters.is_empty() && shard.voters.iter().filter(|voter| !nodes.contains(voter)).count() <= spare
    };
    let mut groups = faults::healthy_and_connected(&site.nodes).into_iter();
    groups.find(|nodes| !shards.is_empty() && shards.iter().all(|shard| is_majority(nodes, shard)))
}

/// Requires that some node serves, and that workflows finish at every node for as long as it says SERVING.
pub async fn workflows_finish(site: &Site, load: &Load, invariant: &'static str) {
    let at_node = async |node: u64| {
        let own_queue = format!("only-at-{node}-{}", world::now().as_millis());
        let order = async |queue: &str| {
            let id = format!("{own_queue}-on-{queue}");
            eventually(ORDER_LIMIT, invariant, async || {
                let started = load::start_order(client(node), &id, queue).await;
                match if started.is_ok() { load::result(client(node), &id).await } else { started } {
                    Ok(()) => Ok(true),
                    Err(_) if serving(&[node]).await.is_empty() => Ok(false),
                    Err(error) => {
                        Err(format!("n{node} serves, but {id}: {}; {:?}", error.message(), faults::current()))
                    }
                }
            })
            .await
        };
        tokio::select! {
            finished = join_all([order(&own_queue), order(SHARED_QUEUE)]) => !finished.contains(&false),
            () = workers::work(node, own_queue.clone(), load.handed.clone()) => unreachable!("it never returns"),
        }
    };
    eventually(GRACE, invariant, async || {
        let finished = join_all(serving(&site.nodes).await.into_iter().map(&at_node)).await;
        finished.contains(&true).then_some(()).ok_or_else(|| format!("no node serves; {:?}", faults::current()))
    })
    .await;
}

/// Requires that workflows finish if a healthy, connected majority exists.
pub async fn progress(site: &Site, load: &Load) {
    if let Some(nodes) = working_majority(site).await {
        world::note(format!("{nodes:?} are a working majority"));
        world::count("checks of progress");
        workflows_finish(site, load, "progress").await;
    }
}

/// Takes away something whose loss the status says that the cluster survives, and requires that it goes on.
pub async fn truth(site: &Site, load: &Load) {
    let Ok(status) = status(pick(&site.nodes)).await else { return };
    let mut losses = survival::survived(&status);
    losses.extend(problems(&status).is_empty().then_some(Loss::Node));
    if losses.is_empty() {
        return;
    }
    let (loss, node) = (pick(&losses), pick(&site.nodes));
    world::note(format!("n{} says that the cluster survives {loss:?}", status.answered_by));
    world::count("checks of truth");
    let lost = match loss {
        Loss::Node | Loss::Unspecified => vec![node],
        Loss::TwoNodes => vec![node, pick(&site.nodes)],
        Loss::Zone => site.nodes.iter().copied().filter(|other| Site::zone(*other) == Site::zone(node)).collect(),
        Loss::Region => site.nodes.clone(),
    };
    faults::inject(lost.into_iter().map(faults::crash)).await;
    seconds(GRACE / 2).await;
    workflows_finish(site, load, "truth").await;
}

/// Requires that these nodes have the same rows in every shard, as `everstep cluster scrub` finds out.
pub async fn replicas_are_equal(nodes: &[u64]) {
    eventually(120, "progress", async || {
        let compare = async |ShardStatus { shard, committed, replicas, .. }| {
            let nodes = Vec::from_iter(
                nodes.iter().copied().filter(|node| replicas.iter().any(|replica| is_at(replica.node_id, *node))),
            );
            let request = ShardDigestsRequest { shard, index: committed + 32 };
            let asked = nodes.iter().map(async |&node| within(35, admin(node).shard_digests(request)).await);
            let digests =
                try_join_all(asked).await.map_err(|error| format!("shard {shard} is not compared: {error}"))?;
            let are_equal = digests.iter().all(|digest| *digest == digests[0]);
            require(are_equal, "safety", || format!("the replicas of shard {shard} on {nodes:?} differ"));
            Ok(())
        };
        try_join_all(status(pick(nodes)).await?.shards.into_iter().map(compare)).await
    })
    .await;
}

/// Returns the acknowledged signals that a node lacks, each with its time. Requires that none is there twice.
pub async fn lost_signals(node: u64, load: &Load) -> Vec<(u64, Duration)> {
    let (mut lost, client) = (load.signals.borrow().clone(), client(node));
    for ledger in BTreeSet::from_iter(lost.keys().copied().map(ledger_of)) {
        let read =
            async || load::signals_in(client.clone(), &ledger).await.map_err(|error| format!("{ledger}: {error}"));
        let found = eventually(ORDER_LIMIT, "progress", read).await;
        require(BTreeSet::from_iter(&found).len() == found.len(), "safety", || format!("{ledger} has {found:?}"));
        lost.retain(|signal, _| !found.contains(signal));
    }
    lost.into_iter().collect()
}

/// Requires that all that was acknowledged before `until` is there once, that those orders finish, and that the replicas
/// are equal.
pub async fn nothing_is_lost(site: &Site, load: &Load, until: Duration) {
    load.pause.set(0);
    let node = pick(&site.nodes);
    let lost = lost_signals(node, load).await.into_iter().find(|(_, time)| *time < until);
    require(lost.is_none(), "safety", || format!("n{node} lacks the acknowledged signal {lost:?}"));
    let (orders, client) = (load.orders.borrow().clone(), client(node));
    for (id, _) in orders.iter().filter(|(_, time)| **time < until) {
        let result = async || load::result(client.clone(), id).await.map_err(|error| format!("{id}: {error}"));
        eventually(2 * ORDER_LIMIT, "safety", result).await;
    }
    replicas_are_equal(&site.nodes).await;
    no_node_has_exited(site);
}

/// Requires that nothing acknowledged is lost or doubled, and that no read was stale.
pub async fn safety(site: &Site, load: &Load) {
    nothing_is_lost(site, load, Duration::MAX).await;
    let (doubled, stale) = (load.handed.borrow().doubled.clone(), load.stale_reads.take());
    require(doubled.is_empty() && stale.is_empty(), "safety", || {
        format!("doubled: {doubled:?}; stale reads: {stale:?}")
    });
}

/// Returns whether a node runs on a machine, which gets another id with a new disk.
fn is_at(node_id: u64, machine: u64) -> bool {
    everstep_cluster::lifecycle::is_successor(node_id, machine)
}
