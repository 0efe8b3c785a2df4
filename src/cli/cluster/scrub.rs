//! `everstep cluster scrub`: compares the replicas of each shard.
//!
//! Replicas can only be compared at the same log index, and they keep applying entries. So the command picks an index
//! slightly in the future and asks every replica for a digest of its rows at exactly that index. The leader appends
//! filler entries so that an idle shard reaches the index too. If a replica is already past it, the command retries
//! with a later index.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use everstep_base::output::Output;
use futures::future::join_all;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{ClusterStatusResponse, ShardDigestsRequest, ShardStatus};
use serde_json::json;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::nodes::{Nodes, is_of_connection};

/// Distance from the commit index to the log index at which replicas are compared. Doubled for the next attempt
/// whenever a replica has already passed that index.
const AHEAD: u64 = 32;
const TRIES_MAX: u32 = 12;
/// How often a comparison is repeated because the shard was moved or split meanwhile.
const REPEATS_MAX: u32 = 5;
/// Maximum time for reading all rows of a replica.
const READ_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// How much earlier the followers are asked than the leader. Once asked, the leader fills the log up to the comparison
/// index, and the followers must be waiting by then.
const HEAD_START: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
pub(super) struct Scrub {
    #[command(flatten)]
    nodes: Nodes,
}

/// A replica's digest, or the error that prevented reading it.
type Found = Result<Vec<u8>, Status>;

impl Scrub {
    /// Compares all shards. Returns false if replicas differ or could not be read.
    pub(super) async fn run(self, output: Output) -> anyhow::Result<bool> {
        let (mut results, mut all_equal, mut any_differs) = (Vec::new(), true, false);
        let status = self.nodes.status().await?;
        ensure!(
            !status.frozen && !status.awaits_nodes,
            "a restored cluster that only answers reads cannot be scrubbed"
        );
        let (mut scrubbed, mut unread, mut repeats) = (BTreeSet::new(), BTreeSet::new(), 0);
        loop {
            let started = Instant::now();
            // Reading the previous shard may have taken hours, so the shards, leaders and commit indexes are read again.
            let (latest, mut clients) = match self.look_again().await {
                // A node that has reported damage stops, and may be the only one that this command can ask.
                Err(error) if !all_equal => break output.step(&format!("no further shard is compared: {error:#}"))?,
                looked => looked?,
            };
            let Some(shard) = latest.shards.iter().find(|shard| !scrubbed.contains(&shard.shard)) else { break };
            let nodes = holders(&latest, shard.shard);
            clients.retain(|node, _| nodes.contains(node));
            // A frozen node costs a timeout, so one that was not read is asked again only once it is up.
            unread.retain(|id| !latest.nodes.iter().any(|node| node.node_id == *id && node.up));
            let found = compare(shard, &clients, &unread).await?;
            let may_repeat = repeats < REPEATS_MAX && found.values().any(Result::is_err) && !differ(&found);
            if may_repeat && self.nodes.status().await.is_ok_and(|now| holders(&now, shard.shard) != nodes) {
                repeats += 1;
                continue;
            }
            scrubbed.insert(shard.shard);
            repeats = 0;
            unread.extend(found.iter().filter(|(_, found)| found.is_err()).map(|(node, _)| *node));
            let (is_equal, text) = verdict(&found);
            output.step(&format!("shard {}: {text} ({:.1} s)", shard.shard, started.elapsed().as_secs_f64()))?;
            results.push(json!({ "shard": shard.shard, "equal": is_equal, "result": text }));
            all_equal &= is_equal;
            any_differs |= differ(&found);
        }
        let advice = match (all_equal, any_differs) {
            (true, _) => "",
            (false, true) => {
                "Stop a node whose replica differs from the others, and keep its data directory: it may have the only copy of \
                 some writes. See docs/repair.md#a-node-has-diverged.\n"
            }
            (false, false) => "Not all replicas were read. Those that were do not differ.\n",
        };
        output.print(advice, &json!({ "equal": all_equal, "shards": results }))?;
        Ok(all_equal)
    }

    async fn look_again(&self) -> anyhow::Result<(ClusterStatusResponse, BTreeMap<u64, AdminClient<Channel>>)> {
        Ok((self.nodes.status().await?, BTreeMap::from_iter(self.nodes.all_within(READ_TIMEOUT).await?)))
    }
}

/// Returns the nodes whose replicas of a shard are compared. A shard that was split has none.
fn holders(status: &ClusterStatusResponse, shard: u32) -> BTreeSet<u64> {
    let Some(found) = status.shards.iter().find(|found| found.shard == shard) else { return BTreeSet::new() };
    let nodes = status.nodes.iter().map(|node| node.node_id);
    nodes.filter(|node| shard == 0 || !status.replicas_on_voters || found.voters.contains(node)).collect()
}

fn differ(found: &BTreeMap<u64, Found>) -> bool {
    found.values().flatten().collect::<BTreeSet<_>>().len() > 1
}

/// Returns the digest of each of a shard's replicas, all taken at the same log index. Does not ask the nodes in `down`.
async fn compare(
    shard: &ShardStatus,
    clients: &BTreeMap<u64, AdminClient<Channel>>,
    down: &BTreeSet<u64>,
) -> anyhow::Result<BTreeMap<u64, Found>> {
    let is_past = |found: &BTreeMap<u64, Found>| {
        found.values().any(|found| found.as_ref().is_err_and(|status| status.code() == Code::OutOfRange))
    };
    let mut ahead = AHEAD;
    for _ in 0..TRIES_MAX {
        let index = shard.committed + ahead;
        let asked = clients.iter().map(|(node, client)| async move {
            if down.contains(node) {
                return (*node, Err(Status::unavailable("it is down")));
            }
            if *node == shard.leader {
                tokio::time::sleep(HEAD_START).await;
            }
            (*node, ask(client.clone(), shard.shard, index).await)
        });
        let found = join_all(asked).await.into_iter().collect();
        if !is_past(&found) {
            return Ok(found);
        }
        ahead *= 2;
    }
    bail!("shard {} grows too fast to be compared; try again later", shard.shard)
}

async fn ask(mut client: AdminClient<Channel>, shard: u32, index: u64) -> Found {
    let explain = |status: Status| match is_of_connection(&status) {
        true => Status::unavailable(format!("it does not answer ({})", status.message())),
        false => status,
    };
    let answer = client.shard_digests(ShardDigestsRequest { shard, index }).await.map_err(explain)?.into_inner();
    match answer.shards.as_slice() {
        [digest] if digest.applied == index => Ok(digest.digest.to_vec()),
        _ => Err(Status::unimplemented("its version cannot compare replicas")),
    }
}

/// Returns whether all replicas are equal, and a one-line summary for the operator.
fn verdict(found: &BTreeMap<u64, Found>) -> (bool, String) {
    let mut nodes_of: BTreeMap<&[u8], Vec<u64>> = BTreeMap::new();
    let mut unread = Vec::new();
    for (node, found) in found {
        match found {
            Ok(digest) => nodes_of.entry(digest).or_default().push(*node),
            Err(status) => unread.push(format!("node {node} was not read: {}", status.message())),
        }
    }
    let list = |nodes: &Vec<u64>| nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let groups: Vec<_> = nodes_of.values().map(list).collect();
    let compared = match groups.as_slice() {
        [] => "no replica was read".into(),
        [nodes] => format!("equal on the nodes {nodes}"),
        several => format!("DIFFERENT on the nodes {}", several.join(" | ")),
    };
    let text = std::iter::once(compared).chain(unread.iter().cloned()).collect::<Vec<_>>().join("; ");
    (groups.len() == 1 && unread.is_empty(), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_differs_is_named() {
        let found =
            |digests: [&[u8]; 3]| digests.iter().zip(1..).map(|(digest, node)| (node, Ok(digest.to_vec()))).collect();
        assert_eq!(verdict(&found([b"a", b"a", b"a"])), (true, "equal on the nodes 1, 2, 3".into()));
        assert_eq!(verdict(&found([b"b", b"a", b"b"])), (false, "DIFFERENT on the nodes 2 | 1, 3".into()));
        let mut unread: BTreeMap<u64, Found> = found([b"a", b"a", b"a"]);
        unread.insert(3, Err(Status::unavailable("down")));
        assert_eq!(verdict(&unread), (false, "equal on the nodes 1, 2; node 3 was not read: down".into()));
    }
}
