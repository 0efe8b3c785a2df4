//! Transfers a shard's leadership to another voter.
//!
//! A transfer stops all writes, and if it fails, only an election resumes them. So the voter first has to show that it
//! keeps up with the log: one that answers heartbeats may still get no entries.

use std::collections::BTreeMap;
use std::time::Duration;

use everstep_base::boxed;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::EmptyNode;
use openraft::network::RPCOption;
use openraft::raft::TransferLeaderRequest;
use openraft::{RaftMetrics, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::network::Factory;
use super::types::{RaftLogId, RaftVote, TypeConfig};
use super::{ChangeError, FollowerStatus, Group, GroupStatus};

/// How long a voter counts as slow, so that the next transfers go to others.
const SLOW_FOR: Duration = Duration::from_secs(3);

/// The times at which voters were too far behind to take over.
#[derive(Default)]
pub(super) struct SlowVoters(Mutex<BTreeMap<u64, Instant>>);

impl SlowVoters {
    fn add(&self, node: u64) {
        let mut voters = self.0.lock();
        voters.retain(|_, since| since.elapsed() < SLOW_FOR);
        voters.insert(node, Instant::now());
    }

    pub(super) fn contains(&self, node: u64) -> bool {
        self.0.lock().get(&node).is_some_and(|since| since.elapsed() < SLOW_FOR)
    }
}

impl Group {
    /// Transfers leadership to the voter `to`, and waits until that voter leads or the attempt has failed.
    #[boxed]
    pub async fn transfer_leader(&self, to: u64) -> Result<(), ChangeError> {
        self.wait_for_voter(to).await?;
        let mut leadership = self.leadership();
        let asked = self.raft.trigger().transfer_leader(to).await;
        asked.map_err(|fatal| ChangeError::Refused { why: fatal.to_string() })?;
        let limit = self.config.election_max * 3;
        let taken = async { leadership.wait_for(|leadership| leadership.leader == Some(to)).await.map(|_| ()) };
        match timeout(limit, taken).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(ChangeError::Unknown { why: "the group has stopped on this node".to_owned() }),
            Err(_) => Err(ChangeError::Unknown { why: format!("node {to} did not take over within {limit:?}") }),
        }
    }

    /// Waits until a voter has the entries that the log has now. In a transfer, openraft gives it `election_min` for that.
    async fn wait_for_voter(&self, node: u64) -> Result<(), ChangeError> {
        let last = self.raft.metrics().borrow_watched().last_log_index;
        let is_decided = |metrics: &RaftMetrics<TypeConfig>| {
            let matching = |followers: &BTreeMap<_, Option<RaftLogId>>| followers.get(&node).copied().flatten();
            metrics.replication.as_ref().is_none_or(|followers| matching(followers).map(|id| id.index) >= last)
        };
        match self.raft.wait(Some(self.config.election_min)).metrics(is_decided, "transfer").await {
            Ok(metrics) if metrics.replication.is_some() => Ok(()),
            Err(_) if self.is_leader() => {
                self.slow_voters.add(node);
                Err(ChangeError::Refused { why: format!("node {node} is behind") })
            }
            _ => Err(ChangeError::NotLeader { leader: self.leader() }),
        }
    }
}

/// Returns the followers that have answered within `time`.
pub(super) fn answering(status: &GroupStatus, time: Duration) -> impl Iterator<Item = &FollowerStatus> {
    status.followers.iter().filter(move |follower| follower.has_answered_within(time))
}

/// Asks the answering voter with the longest log to start an election at once. It need not win. Unlike a transfer, this needs nothing from
/// the disk of the leader, which has this `status` and `vote`.
pub(super) async fn call_election(mut network: Factory, status: GroupStatus, vote: RaftVote, election_max: Duration) {
    let voters = answering(&status, election_max).filter(|follower| status.voters.contains(&follower.node));
    let Some(voter) = voters.max_by_key(|follower| follower.matching).map(|follower| follower.node) else { return };
    let mut client = network.new_client(voter, &EmptyNode::default()).await;
    let request = TransferLeaderRequest::new(vote, voter, None);
    if let Err(error) = client.transfer_leader(request, RPCOption::new(election_max)).await {
        tracing::debug!(shard = status.shard, voter, %error, "cannot ask for an election");
    }
}
