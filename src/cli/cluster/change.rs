//! Requests membership changes and prints their progress until they are done.

use std::time::{Duration, Instant};

use anyhow::bail;
use everstep_base::config::duration;
use everstep_base::output::Output;
use everstep_cluster::{VOTERS_MIN, member_state};
use proto::everstep::admin::v1 as admin;
use proto::everstep::admin::v1::{ClusterStatusResponse, ShardStatus};
use statemachine::state::MemberState;
use tonic::{Response, Status};

use crate::confirm::Confirm;
use crate::nodes::{Nodes, refusal};

const STATUS_INTERVAL: Duration = Duration::from_millis(300);

#[derive(clap::Args)]
pub(super) struct Waiting {
    /// Return as soon as the change is recorded. The cluster completes it in the background.
    #[arg(long)]
    pub(super) no_wait: bool,
    /// How long to wait for the change, in seconds or with a unit. A timeout does not cancel the change.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration::parse_argument)]
    pub(super) timeout: Duration,
}

#[derive(clap::Args)]
pub(super) struct Join {
    /// Id of the joining node.
    node: u64,
    #[command(flatten)]
    nodes: Nodes,
    /// How long to wait for the node, in seconds or with a unit.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration::parse_argument)]
    timeout: Duration,
}

#[derive(clap::Args)]
struct Removal {
    /// Remove the node even if it may have the only copy of acknowledged writes, now or before the removal has ended.
    #[arg(long)]
    force: bool,
}

#[derive(clap::Args)]
pub(super) struct Remove {
    /// Id of the node to remove. The id can never be used again.
    node: u64,
    #[command(flatten)]
    removal: Removal,
    #[command(flatten)]
    nodes: Nodes,
    #[command(flatten)]
    waiting: Waiting,
}

#[derive(clap::Args)]
pub(super) struct Replace {
    /// Id of the node to remove.
    old: u64,
    /// Id of the replacement node, which must have joined already.
    new: u64,
    #[command(flatten)]
    removal: Removal,
    #[command(flatten)]
    nodes: Nodes,
    #[command(flatten)]
    waiting: Waiting,
}

#[derive(clap::Args)]
pub(super) struct Transfer {
    /// Shard number; 0 is the system shard.
    shard: u32,
    /// Id of the new leader, or `any` to let the balancer choose again.
    #[arg(value_parser = node_or_any)]
    node: u64,
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(clap::Args)]
pub(super) struct Drain {
    /// Id of the node to drain.
    node: u64,
    /// End the drain, so that the node can lead shards again.
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(clap::Args)]
pub(super) struct Upgrade {
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(clap::Args)]
pub(super) struct Resync {
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(clap::Args)]
pub(super) struct Refuse {
    /// Shard number; 0 is the system shard.
    shard: u32,
    /// Index of the log entry, as shown by `everstep cluster status`.
    entry: u64,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    nodes: Nodes,
}

fn node_or_any(text: &str) -> Result<u64, String> {
    match text {
        "any" => Ok(0),
        _ => text.parse().ok().filter(|node| *node > 0).ok_or_else(|| "expected a node id or `any`".into()),
    }
}

impl Join {
    pub(super) async fn run(self, output: Output) -> anyhow::Result<String> {
        let id = self.node;
        if self.nodes.status().await.is_ok_and(|status| status.removed_nodes.contains(&id)) {
            bail!(
                "node {id} was removed, and an id is used only once: start it with a new one, and an empty data directory"
            );
        }
        let joined = |status: &ClusterStatusResponse| {
            status
                .nodes
                .iter()
                .any(|node| node.node_id == id && node.up && member_state(&node.member) == MemberState::Active)
                && everstep_cluster::has_its_share(status, id)
        };
        let missing = format!(
            "node {id} is not in its place yet: see `everstep cluster status`. If that does not list it, start it with \
             `join` in its configuration"
        );
        wait(&self.nodes, self.timeout, &joined, &missing, output).await?;
        Ok(format!("node {id} is in its place"))
    }
}

impl Remove {
    pub(super) async fn run(self, output: Output) -> anyhow::Result<String> {
        let request = admin::RemoveNodeRequest { node_id: self.node, ignore_goal: false, force: self.removal.force };
        let nodes = self.nodes.outlasting(self.node).await?;
        let begun = report(nodes.any().await?.remove_node(request).await, &format!("node {} leaves", self.node))?;
        wait_until_removed(&nodes, self.node, &self.waiting, begun, output).await
    }
}

impl Replace {
    pub(super) async fn run(self, output: Output) -> anyhow::Result<String> {
        let (old, new) = (self.old, self.new);
        let request = admin::ReplaceNodeRequest { node_id: old, replaced_by: new, force: self.removal.force };
        let done = format!("node {old} leaves and node {new} takes its place");
        let nodes = self.nodes.outlasting(old).await?;
        let begun = report(nodes.any().await?.replace_node(request).await, &done)?;
        let removed = wait_until_removed(&nodes, old, &self.waiting, begun, output).await?;
        if !self.waiting.no_wait {
            // The old node can leave although its replacement has failed meanwhile.
            let is_in_place = |status: &ClusterStatusResponse| {
                status.nodes.iter().any(|node| node.node_id == new && node.up)
                    && status.shards.iter().all(|shard| shard.voters.len() >= status.nodes.len().min(VOTERS_MIN))
            };
            if !nodes.status().await.is_ok_and(|status| is_in_place(&status)) {
                output.step(&format!("  waiting for node {new}"))?;
            }
            let missed = format!("{removed}, but node {new} has not taken its place");
            wait(&nodes, self.waiting.timeout, &is_in_place, &missed, output).await?;
        }
        Ok(removed)
    }
}

impl Transfer {
    pub(super) async fn run(self) -> anyhow::Result<String> {
        let request = admin::TransferLeaderRequest { shard: self.shard, node_id: self.node };
        let done = match self.node {
            0 => format!("the balancer chooses the leader of shard {} again", self.shard),
            node => format!("node {node} leads shard {}", self.shard),
        };
        report(self.nodes.any().await?.transfer_leader(request).await, &done)
    }
}

impl Drain {
    pub(super) async fn run(self) -> anyhow::Result<String> {
        let request = admin::DrainNodeRequest { node_id: self.node, undo: self.undo };
        let done = match self.undo {
            true => format!("node {} may lead again", self.node),
            false => format!("node {} leads no shard until `drain --undo`", self.node),
        };
        report(self.nodes.any().await?.drain_node(request).await, &done)
    }
}

impl Upgrade {
    pub(super) async fn run(self) -> anyhow::Result<String> {
        let answer = self.nodes.any().await?.switch_format(admin::SwitchFormatRequest {}).await;
        report(answer, "the cluster uses the newest format")
    }
}

impl Resync {
    pub(super) async fn run(self) -> anyhow::Result<String> {
        let answer = self.nodes.any().await?.resync(admin::ResyncRequest {}).await;
        report(answer, "open workflows and schedules have begun to ask again for what they wait for")
    }
}

impl Refuse {
    pub(super) async fn run(self) -> anyhow::Result<String> {
        let (shard, index) = (self.shard, self.entry);
        self.confirm.ask(&format!(
            "If a missing node or an earlier version has applied entry {index} of shard {shard}, its change may have been acknowledged.\n\
             It is then lost, with the later changes in the log that depend on it: those of the same workflow, and possibly those of\n\
             any workflow of the shard with a timer since then. They may repeat activities and signals. What their lost steps did\n\
             in other shards stays. The command and the log of its node list the workflows that may lose steps.\n\
             In shard 0, everything that depends on the entry is lost, such as all workflows of a namespace that it has created.\n"
        ))?;
        let answer = self.nodes.any().await?.refuse_entry(admin::RefuseEntryRequest { shard, index }).await;
        report(answer, &format!("entry {index} of shard {shard} is refused; see `everstep quarantine list`"))
    }
}

pub(super) fn report(answer: Result<Response<admin::ChangeResponse>, Status>, done: &str) -> anyhow::Result<String> {
    let note = answer.map_err(refusal)?.into_inner().note;
    Ok(if note.is_empty() { done.into() } else { format!("{done}; note: {note}") })
}

async fn wait_until_removed(
    nodes: &Nodes,
    id: u64,
    waiting: &Waiting,
    begun: String,
    output: Output,
) -> anyhow::Result<String> {
    if waiting.no_wait {
        return Ok(begun);
    }
    output.step(&begun)?;
    let gone = |status: &ClusterStatusResponse| {
        status.nodes.iter().all(|node| node.node_id != id)
            && status.shards.iter().all(|shard| !shard.voters.contains(&id))
    };
    let missed = "the removal is recorded, but its end was not seen: see `everstep cluster status`";
    wait(nodes, waiting.timeout, &gone, missed, output).await?;
    Ok(format!("node {id} is removed"))
}

/// Polls the cluster's status until `done` returns true, and prints each shard's progress when it changes. Keeps
/// polling while no node responds. `before` is the error message for a timeout at which no shard is changing. The cluster's
/// problems follow either message.
pub(super) async fn wait(
    nodes: &Nodes,
    timeout: Duration,
    done: &dyn Fn(&ClusterStatusResponse) -> bool,
    before: &str,
    output: Output,
) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut printed: Vec<String> = Vec::new();
    loop {
        let answer = nodes.status().await;
        if let Ok(status) = &answer {
            if is_current(status) && done(status) {
                return Ok(());
            }
            let moves = status.shards.iter().filter_map(progress).chain(everstep_cluster::lack_of_room(status));
            let waits = [
                everstep_cluster::wait_for_backup(status),
                everstep_cluster::wait_for_only_copy(status),
                everstep_cluster::wait_for_successor(status),
                everstep_cluster::splits::progress(status),
            ];
            let lines = Vec::from_iter(moves.chain(waits.into_iter().flatten()));
            lines
                .iter()
                .filter(|line| !printed.contains(line))
                .try_for_each(|line| output.step(&format!("  {line}")))?;
            printed = lines;
        }
        if began.elapsed() >= timeout {
            let missed = match printed.is_empty() {
                true => before.to_owned(),
                false => format!(
                    "not finished after {}, but still in progress: {}",
                    duration::format(timeout),
                    printed.join("; ")
                ),
            };
            let problems = everstep_cluster::problems(&answer?).into_iter().filter(|line| !printed.contains(line));
            bail!(problems.fold(missed, |text, problem| format!("{text}\n  {problem}")));
        }
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// Returns whether the answering node has applied what the system shard's leader has committed. One that has just started shows
/// the members of an earlier time.
fn is_current(status: &ClusterStatusResponse) -> bool {
    let lags = |shard: &ShardStatus| shard.replicas.iter().any(|its| its.node_id == status.answered_by && its.lag > 0);
    !status.cluster_id.is_empty()
        && status.shards.iter().any(|shard| shard.shard == 0 && shard.leader != 0 && !lags(shard))
}

fn progress(shard: &ShardStatus) -> Option<String> {
    // If the Raft group already has the target voters, its leader is about to mark the placement as settled.
    if shard.settled || shard.voters == shard.target {
        return None;
    }
    let list = |nodes: &[u64]| nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let name = if shard.shard == 0 { "the system shard".into() } else { format!("shard {}", shard.shard) };
    let late = shard.replicas.iter().filter(|replica| replica.learner && shard.target.contains(&replica.node_id));
    let late: Vec<String> = late.map(|replica| format!("node {} is catching up", replica.node_id)).collect();
    let late = if late.is_empty() { String::new() } else { format!(": {}", late.join(", ")) };
    Some(format!("{name}: voters {} become {}{late}", list(&shard.voters), list(&shard.target)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starting_node_does_not_end_the_wait() {
        let status = |(leader, lag)| {
            let replicas = vec![admin::ShardReplica { node_id: 1, lag, ..Default::default() }];
            let shards = vec![ShardStatus { leader, replicas, ..Default::default() }];
            ClusterStatusResponse { cluster_id: "c".into(), answered_by: 1, shards, ..Default::default() }
        };
        assert_eq!([(0, 0), (2, 7), (2, 0)].map(status).each_ref().map(is_current), [false, false, true]);
    }

    #[test]
    fn progress_of_a_shard_is_one_line() {
        let replica = |node_id, learner| admin::ShardReplica { node_id, learner, ..Default::default() };
        let mut shard = ShardStatus {
            shard: 2,
            voters: vec![1, 2, 3],
            target: vec![1, 2, 4],
            replicas: vec![replica(1, false), replica(4, true), replica(5, true)],
            ..Default::default()
        };
        let line = progress(&shard).expect("it is changing");
        assert_eq!(line, "shard 2: voters 1, 2, 3 become 1, 2, 4: node 4 is catching up");
        shard.voters = vec![1, 2, 4];
        assert_eq!(progress(&shard), None, "nothing changes any more");
        (shard.voters, shard.settled) = (vec![1, 2, 3], true);
        assert_eq!(progress(&shard), None);
    }

    #[test]
    fn the_new_leader_is_a_node_id_or_any() {
        assert_eq!((node_or_any("3"), node_or_any("any")), (Ok(3), Ok(0)));
        assert!(node_or_any("0").is_err() && node_or_any("some").is_err());
    }
}
