//! Lets a shard's replicas agree on what to do with a log entry that they cannot apply
//! (docs/internals/adr/0011-quarantine.md).
//!
//! A replica cannot skip a failed entry on its own: the failure may be local, and the replica would then diverge. Nor
//! can the decision be a later log entry, because nothing after the failed entry is applied. So each stuck replica asks
//! all members of the shard for the entry's state (`ExamineEntry`), and `verdict` judges the responses.
//!
//! If another member has applied the entry, this replica is at fault, and its node stops unless that would cost a shard
//! its quorum. If every member that may have the entry has failed, a second round collects durable promises never to
//! apply it, and then the entry is refused. Promises are needed because a failed replica might succeed after a restart
//! or an upgrade.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use everstep_base::quorum::{has_quorum, is_majority};
use everstep_raft::{FailedEntry, Group, Stage};
use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use proto::everstep::admin::v1::NodeStatus;
use proto::everstep::peer::v1::ExamineEntryRequest;
use proto::everstep::peer::v1::entry_state::{Empty, Failed, Nodes, State};
use statemachine::quarantine::Refusal;
use statemachine::{Rule, tables};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::verdict::{Answers, Needs, Verdict};
use crate::health::problems::shard_name;
use crate::{Server, membership};

/// The delay between two rounds of `ExamineEntry` RPCs doubles from this minimum up to `ASK_INTERVAL_MAX`.
const ASK_INTERVAL_MIN: Duration = Duration::from_millis(5);
const ASK_INTERVAL_MAX: Duration = Duration::from_millis(200);
/// How long a decision waits for a lagging member even though the failed entry was never sent to that member.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long `everstep cluster refuse` waits for a majority of the voters to adopt the refusal.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a failed entry may stay undecided before an error is logged.
const REPORT_AFTER: Duration = Duration::from_secs(3);

/// For each shard whose local replica is stuck at a failed entry, why the entry is still undecided.
#[derive(Default)]
pub(crate) struct Undecided(Mutex<BTreeMap<u32, String>>);

impl Undecided {
    pub(crate) fn reason(&self, shard: u32) -> String {
        self.lock().get(&shard).cloned().unwrap_or_else(|| "the other replicas are being asked".into())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, String>> {
        self.0.lock()
    }
}

/// Drives a decision for each failed entry at which the shard's local replica gets stuck. Runs until the group stops.
pub(crate) async fn decide_failed_entries(
    server: Arc<Server>,
    shard: u32,
    mut current: watch::Receiver<Option<FailedEntry>>,
) {
    while let Some(index) = current.wait_for(Option::is_some).await.ok().and_then(|failed| index_of(&failed)) {
        let (began, mut interval, mut is_reported) = (Instant::now(), ASK_INTERVAL_MIN, false);
        while index_of(&current.borrow()) == Some(index) {
            let Some(group) = server.groups.group(shard) else { return };
            let needs = if began.elapsed() < PATIENCE { Needs::Answering } else { Needs::Holders };
            let Err(why) = server.decide(&group, index, needs).await else { break };
            if began.elapsed() >= REPORT_AFTER && !std::mem::replace(&mut is_reported, true) {
                tracing::error!(
                    shard,
                    index,
                    why,
                    "the replicas cannot agree on a failed log entry, and the shard waits"
                );
            }
            server.undecided.lock().insert(shard, why);
            drop(group);
            sleep(interval).await;
            interval = (interval * 2).min(ASK_INTERVAL_MAX);
        }
        server.undecided.lock().remove(&shard);
    }
}

fn index_of(failed: &Option<FailedEntry>) -> Option<u64> {
    failed.as_ref().map(|failed| failed.failure.index)
}

impl Server {
    /// Refuses an entry at an operator's request, even if some members are unreachable. Returns a message that lists
    /// the workflows that may lose changes.
    pub(crate) async fn refuse_entry(&self, shard: u32, index: u64) -> Result<String, String> {
        let group = self.groups.group(shard).ok_or_else(|| {
            format!("there is no shard {shard} on this node; `everstep cluster status` names the nodes that have it")
        })?;
        match index_of(&group.failed_entries().current()) {
            Some(failed) if failed == index => {
                let note = self.at_risk(&group, index).await;
                if !note.is_empty() {
                    tracing::warn!(
                        shard,
                        index,
                        note,
                        "an operator asks to refuse an entry, which may set workflows back"
                    );
                }
                self.decide(&group, index, Needs::Majority)
                    .await
                    .map_err(|why| format!("the entry is not refused: {why}"))?;
                match self.wait_until_most_have_refused(&group, index).await {
                    Ok(()) => Ok(note),
                    Err(why) if note.is_empty() => Err(why),
                    Err(why) => Err(format!(
                        "{why}. The log of node {} lists the workflows that may be set back",
                        self.directory.this_node()
                    )),
                }
            }
            Some(failed) => Err(format!("{} waits at entry {failed}, not at {index}", shard_name(shard))),
            None => Err(format!(
                "{} does not wait at an entry on node {}; `everstep cluster status` names the nodes on which one does",
                shard_name(shard),
                self.directory.this_node()
            )),
        }
    }

    /// Waits until a majority of the voters has refused the entry. Before that, the other voters could still form a
    /// quorum with the missing node and apply the entry.
    async fn wait_until_most_have_refused(&self, group: &Group, index: u64) -> Result<(), String> {
        let (voters, deadline) = (group.status().voters, Instant::now() + REFUSAL_TIMEOUT);
        let request = ExamineEntryRequest { shard: group.shard(), index, promise: None, by_operator: false };
        while Instant::now() < deadline {
            let states = self.ask(voters.iter(), &request).await;
            if is_majority(states.values().filter(|state| matches!(state, State::Refused(_))).count(), voters.len()) {
                return Ok(());
            }
            sleep(ASK_INTERVAL_MAX / 4).await;
        }
        Err("this node has refused the entry, but no majority has confirmed that yet, so its change may be lost or kept: see `everstep cluster status`"
            .into())
    }

    /// Retains the log entries of shards in which another node's replica is stuck at a failed entry.
    pub(crate) fn hold_logs_for_waiting(&self, others: &[NodeStatus]) {
        for replica in others.iter().flat_map(|node| &node.replicas) {
            if let (Some(failed), Some(group)) = (&replica.failed, self.groups.group(replica.shard)) {
                group.log_hold().note_waiting(failed.index);
            }
        }
    }

    /// Runs one round of the decision on a failed entry, and acts on the verdict. The error says why the replica is
    /// still stuck.
    async fn decide(&self, group: &Group, index: u64, needs: Needs) -> Result<(), String> {
        let status = group.status();
        let members = status.voters.union(&status.learners).copied().chain([self.directory.this_node()]).collect();
        let mut answers = Answers { voters: status.voters, members, states: BTreeMap::new() };
        let by_operator = needs == Needs::Majority;
        let request = ExamineEntryRequest { shard: group.shard(), index, promise: None, by_operator };
        answers.states = self.ask(answers.members.iter(), &request).await;
        let mut verdict = answers.verdict(needs);
        if let Verdict::Promise(promise) = verdict {
            self.check_all_know_refusals(&answers, by_operator)?;
            let request = ExamineEntryRequest { promise: Some(promise), ..request };
            answers.states = self.ask(answers.states.keys(), &request).await;
            verdict = answers.verdict(needs);
        }
        let is_needed =
            matches!(verdict, Verdict::Applied(_)) && !self.can_do_with(group.shard(), &answers.applied()).await;
        let entries = group.failed_entries();
        let Some(own) = entries.current().filter(|own| own.failure.index == index) else { return Ok(()) };
        let resumed = match (verdict, own.stage) {
            // This node is at fault but must not stop yet: if all failing nodes stopped, some shard would lose its
            // quorum. This happens in an upgrade that has reached only a few nodes.
            (Verdict::Applied(node), Stage::Failed) if is_needed => {
                let followers = group.status().followers;
                let is_slow = |node: &u64| followers.iter().any(|follower| follower.node == *node && follower.is_slow);
                let voter = answers.applied().intersection(&answers.voters).copied().min_by_key(is_slow);
                if let Some(voter) = voter.filter(|_| group.is_leader()) {
                    group.transfer_leader(voter).await.ok();
                }
                let next = match voter {
                    Some(_) => "here".into(),
                    None => format!("on one of the voters {} next", membership::list(&answers.voters)),
                };
                return Err(format!(
                    "node {node} has applied it, but too few nodes can go on: run that node's version {next}"
                ));
            }
            (Verdict::Applied(node), Stage::Failed | Stage::RefusalFailed)
            | (Verdict::Refused(node, _), Stage::RefusalFailed) => {
                let (shard, why) = (group.shard(), own.failure.reason);
                let why = format!(
                    "the replica of shard {shard} ended at entry {index}, which node {node} has applied: {why}"
                );
                self.tasks.fail(why.clone());
                return Err(why);
            }
            (_, Stage::RefusalFailed) => return Err("it was refused, but its refusal cannot be applied either".into()),
            (Verdict::Applied(node), Stage::Promised) if by_operator => {
                return Err(format!("node {node} has applied it"));
            }
            (Verdict::Applied(_), Stage::Promised) => entries.retry(index).await,
            (Verdict::Refused(_, refusal) | Verdict::Refuse(refusal), _) => entries.refuse(&refusal).await,
            (Verdict::Promise(_), _) => return Err("too few replicas have promised not to apply it".into()),
            (Verdict::Open(why), _) => return Err(why),
        };
        resumed.map_err(|error| error.to_string())
    }

    /// Returns whether `nodes`, and those without a replica of `shard`, form a majority in each of this node's shards.
    /// A node that is stuck at an entry of
    /// another shard does not count, because it may be about to stop as well.
    async fn can_do_with(&self, shard: u32, nodes: &BTreeSet<u64>) -> bool {
        let (rows, this_node) = (self.directory.rows(), self.directory.this_node());
        let mut known = self.directory.peers.nodes();
        known.retain(|node| {
            node.node_id != this_node && (nodes.contains(&node.node_id) || !rows.needs_replica(node.node_id, shard))
        });
        let statuses = join_all(known.into_iter().map(|node| self.status_of(node))).await;
        let staying = |shard| statuses.iter().filter(|node| stays(node, shard)).map(|node| node.node_id).collect();
        let mut own =
            self.shards().filter_map(|shard| self.groups.group(shard).filter(|_| rows.needs_replica(this_node, shard)));
        own.all(|group| group.status().voters.is_empty() || has_quorum(&group.status().voters, &staying(group.shard())))
    }

    /// Checks that the cluster's data format supports refusals, unless an operator asks and all members have failed.
    ///
    /// A node of an earlier version would ignore a promise. A refusal also makes a rollback to that version impossible,
    /// so before the format switch the decision is left to an operator.
    fn check_all_know_refusals(&self, answers: &Answers, by_operator: bool) -> Result<(), String> {
        let all_failed = answers.members.iter().all(|node| matches!(answers.states.get(node), Some(State::Failed(_))));
        match by_operator && all_failed {
            true => Ok(()),
            false => self.directory.require("refusals of entries", Rule::Quarantine),
        }
    }

    /// Asks the nodes concurrently for an entry's state. Nodes that do not respond are missing from the result.
    async fn ask(&self, nodes: impl Iterator<Item = &u64>, request: &ExamineEntryRequest) -> BTreeMap<u64, State> {
        let asked = nodes.map(|&node| async move {
            let state =
                timeout(self.answer_timeout(node) + self.groups.log_sync_time(), self.ask_one(node, request.clone()))
                    .await;
            Some((node, state.ok()??))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn ask_one(&self, node: u64, request: ExamineEntryRequest) -> Option<State> {
        if node == self.directory.this_node() {
            return self.examine_entry(request).await.ok();
        }
        let (shard, index) = (request.shard, request.index);
        match self.directory.peers.client(node).ok()?.examine_entry(request).await {
            Ok(answer) => answer.into_inner().state,
            // Earlier versions lack this RPC. They never refuse an entry, so the applied index tells the state.
            Err(status) if status.code() == Code::Unimplemented => {
                let replicas = self.status_of(self.directory.peers.node(node)?).await.replicas;
                let applied = replicas.iter().find(|replica| replica.shard == shard)?.applied;
                Some(if applied >= index { State::Applied(Empty {}) } else { State::Behind(Empty {}) })
            }
            Err(_) => None,
        }
    }

    /// Handles `ExamineEntry`: makes the requested promise, if any, and returns the entry's state on this node.
    pub(crate) async fn examine_entry(&self, request: ExamineEntryRequest) -> Result<State, Status> {
        let ExamineEntryRequest { shard, index, promise, by_operator } = request;
        let group = self.groups.group(shard).ok_or_else(|| Status::unavailable("the shard is not started here"))?;
        // Holding a `Reader` makes a follower apply the entries that it has held back for batching.
        let _reader = group.add_reader(None);
        let entries = group.failed_entries();
        let failed =
            || entries.current().filter(|failed| failed.failure.index == index && failed.stage != Stage::RefusalFailed);
        if let Some(promise) =
            promise.filter(|_| failed().is_some_and(|failed| by_operator || !failed.may_have_applied))
        {
            entries.promise(&Refusal { index, ..promise }).await.map_err(internal)?;
        }
        if let Some(failed) = failed() {
            return Ok(State::Failed(Failed {
                holders: entries.holders(&failed).map(|ids| Nodes { ids: ids.into_iter().collect() }),
                promised: failed.stage == Stage::Promised,
                may_have_applied: failed.may_have_applied,
                failure: Some(failed.failure),
            }));
        }
        let rows = group.read_view();
        if rows.applied().map_err(internal)?.is_none_or(|last| last.index < index) {
            return Ok(State::Behind(Empty {}));
        }
        Ok(tables::refused_entry(&rows, index).map_err(internal)?.map_or(State::Applied(Empty {}), State::Refused))
    }

    /// Returns an explanation if the shard's local replica is stuck at a failed entry.
    pub(crate) fn waits_at_entry(&self, shard: u32) -> Option<String> {
        let index = index_of(&self.groups.group(shard)?.failed_entries().current())?;
        Some(format!("{} cannot apply its log entry {index}: {}", shard_name(shard), self.undecided.reason(shard)))
    }
}

/// Returns whether all of a node's replicas work and the node is not stopping. A node that is shutting down still
/// responds, but reports fewer and fewer replicas.
fn stays(node: &NodeStatus, shard: u32) -> bool {
    let all_work = node.replicas.iter().all(|replica| replica.failed.is_none() && replica.stopped.is_empty());
    node.up && !node.draining && all_work && node.replicas.iter().any(|replica| replica.shard == shard)
}

fn internal(error: impl ToString) -> Status {
    Status::internal(error.to_string())
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::ReplicaStatus;

    use super::*;

    #[test]
    fn a_stopping_or_failed_node_does_not_count_towards_a_quorum() {
        let after = |change: fn(&mut NodeStatus)| {
            let mut node = NodeStatus { up: true, replicas: vec![ReplicaStatus::default(); 2], ..Default::default() };
            change(&mut node);
            stays(&node, 0)
        };
        assert!(after(|_| {}));
        assert!(!after(|node| node.replicas.clear()));
        assert!(!after(|node| node.replicas[1].failed = Some(Default::default())));
        assert!(!after(|node| node.replicas[1].stopped = "the disk failed".into()));
        assert!(!after(|node| node.draining = true));
    }
}
