//! `everstep cluster shards` and `everstep cluster replicas`, which let a cluster's capacity grow with its nodes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::ensure;
use everstep_base::output::Output;
use everstep_cluster::splits::{data_shards, describe, progress, shard_count};
use proto::everstep::admin::v1::{
    ChangeResponse, ClusterStatusResponse, SetReplicasRequest, ShardStatus, SplitShardsRequest,
};
use serde_json::json;
use statemachine::state;

use super::change::{Waiting, report, wait};
use crate::nodes::Nodes;

/// Time after which every node that works has applied a change.
const LAG_MAX: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
pub(super) struct Shards {
    /// The number of data shards. If the shards are of equal size, a multiple of their number keeps them so.
    #[arg(required_unless_present = "cancel")]
    count: Option<u32>,
    /// Cancel the splits that have not begun.
    #[arg(long, conflicts_with_all = ["count", "dry_run"])]
    cancel: bool,
    /// Check whether the shards can be split, and print the splits, without changing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    nodes: Nodes,
    #[command(flatten)]
    waiting: Waiting,
}

impl Shards {
    pub(super) async fn run(self, output: Output) -> anyhow::Result<()> {
        let (Self { count, dry_run, nodes, waiting, .. }, mut splits) = (self, Vec::new());
        let (mut client, before) = nodes.first().await?;
        let answer = client.split_shards(SplitShardsRequest { shards: count, dry_run }).await;
        report(
            answer.map(|answer| {
                answer.map(|planned| {
                    splits = planned.splits;
                    ChangeResponse::default()
                })
            }),
            "",
        )?;
        let earlier = before.wanted_shards;
        if !dry_run && earlier > shard_count(&before) && count.is_some_and(|count| count != earlier) {
            output.step(&format!("this replaces the unfinished request for {}", data_shards(earlier)))?;
        }
        let result = match count {
            None => "no further split will begin; `everstep cluster status` shows whether one is under way".into(),
            Some(count) if dry_run => {
                splits.iter().try_for_each(|split| output.step(&describe(split)))?;
                format!("the cluster would have {}; nothing was changed", data_shards(count))
            }
            Some(count) if waiting.no_wait && !splits.is_empty() => {
                format!("the cluster is splitting its shards into {count}")
            }
            Some(count) => {
                if !splits.is_empty() {
                    output.step(
                        "the splits go on if you end this command; `everstep cluster shards --cancel` stops them",
                    )?;
                }
                wait_for_splits(&nodes, count, &waiting, output).await?;
                format!("the cluster has {}", data_shards(count))
            }
        };
        let child = |child: &state::SlotRange| json!({ "id": child.shard, "first_slot": child.first_slot, "last_slot": child.last_slot });
        let splits = splits.iter().map(
            |split| json!({ "parent": split.parent, "children": Vec::from_iter(split.children.iter().map(child)) }),
        );
        output.print(
            &format!("{result}\n"),
            &json!({ "result": result, "dry_run": dry_run, "splits": Vec::from_iter(splits) }),
        )
    }
}

async fn wait_for_splits(nodes: &Nodes, count: u32, waiting: &Waiting, output: Output) -> anyhow::Result<()> {
    // A node that is behind still shows the earlier number, so a lower one counts only after this one, or after a while.
    let (was_set, began) = (Cell::new(false), Instant::now());
    let is_over = |status: &ClusterStatusResponse| {
        was_set.set(was_set.get() || status.wanted_shards >= count || began.elapsed() > LAG_MAX);
        was_set.get() && progress(status).is_none()
    };
    let missed = "the end of the splits was not seen, or another command intervened: see `everstep cluster status`";
    wait(nodes, waiting.timeout, &is_over, missed, output).await?;
    let reached = shard_count(&nodes.status().await?);
    ensure!(reached == count, "another command intervened, and the cluster has {}", data_shards(reached));
    Ok(())
}

#[derive(clap::Args)]
pub(super) struct Replicas {
    /// The nodes that store a data shard.
    on: Holders,
    #[command(flatten)]
    nodes: Nodes,
    #[command(flatten)]
    waiting: Waiting,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Holders {
    /// The three or five nodes that the survival goal needs. The others delete their replicas.
    Voters,
    /// Every node. More nodes then add no capacity.
    All,
}

impl Holders {
    fn is_chosen(self, status: &ClusterStatusResponse) -> bool {
        status.replicas_on_voters == (self == Self::Voters)
    }

    /// Returns whether these nodes, and no others, have each data shard up to its commit index in `committed`. That index is taken
    /// from the first status in which the shard has a leader, so that new writes do not prolong the wait.
    fn have_the_data(self, status: &ClusterStatusResponse, committed: &mut BTreeMap<u32, u64>) -> bool {
        for shard in status.shards.iter().filter(|shard| shard.leader != 0) {
            committed.entry(shard.shard).or_insert(shard.committed);
        }
        let is_placed = |shard: &ShardStatus| {
            let Some(&index) = committed.get(&shard.shard).filter(|_| shard.settled) else { return false };
            status.nodes.iter().all(|node| {
                let replica = node.replicas.iter().find(|replica| replica.shard == shard.shard);
                let applied = replica.map_or(0, |replica| replica.applied);
                let is_holder = self == Self::All || shard.voters.contains(&node.node_id);
                node.up && if is_holder { applied >= index.max(1) } else { applied == 0 }
            })
        };
        self.is_chosen(status) && status.shards.iter().skip(1).all(is_placed)
    }
}

impl Replicas {
    pub(super) async fn run(self, output: Output) -> anyhow::Result<String> {
        let (replicas, who) = match self.on {
            Holders::Voters => (state::Replicas::Voters, "only its voters"),
            Holders::All => (state::Replicas::All, "all nodes"),
        };
        let answer = self.nodes.any().await?.set_replicas(SetReplicasRequest { replicas: replicas.into() }).await;
        let begun = report(answer, &format!("each data shard is to be stored by {who}"))?;
        if self.waiting.no_wait {
            return Ok(begun);
        }
        output.step(&begun)?;
        let (committed, is_reversed, began) = (RefCell::default(), Cell::new(false), Instant::now());
        let is_over = |status: &ClusterStatusResponse| {
            is_reversed.set(!self.on.is_chosen(status) && began.elapsed() > LAG_MAX);
            is_reversed.get() || self.on.have_the_data(status, &mut committed.borrow_mut())
        };
        let missed = "the choice is recorded, but not all nodes have followed it yet: see `everstep cluster status`";
        wait(&self.nodes, self.waiting.timeout, &is_over, missed, output).await?;
        ensure!(!is_reversed.get(), "another command has reversed the choice");
        Ok(format!("each data shard is stored by {who}"))
    }
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::{NodeStatus, ReplicaStatus};

    use super::*;

    #[test]
    fn a_new_replica_counts_once_it_has_what_was_committed_at_the_beginning() {
        let mut indexes = BTreeMap::new();
        let mut is_over = |committed, applied_by_node_2| {
            let node = |(node_id, applied)| {
                let replicas = vec![ReplicaStatus { shard: 1, applied, ..Default::default() }];
                NodeStatus { node_id, up: true, replicas, ..Default::default() }
            };
            let shard = |shard| ShardStatus {
                shard,
                leader: 1,
                voters: vec![1],
                committed,
                settled: true,
                ..Default::default()
            };
            let (nodes, shards) = ([(1, committed), (2, applied_by_node_2)].map(node).into(), [0, 1].map(shard).into());
            Holders::All.have_the_data(&ClusterStatusResponse { nodes, shards, ..Default::default() }, &mut indexes)
        };
        assert_eq!([is_over(90, 0), is_over(95, 25), is_over(99, 90)], [false, false, true]);
    }
}
