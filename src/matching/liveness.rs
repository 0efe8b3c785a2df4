//! The signs of life that workers have given this node, and what the signs of all nodes say about a worker
//! (docs/internals/adr/0022-dead-workers.md).
//!
//! Nodes tell each other ages, not times, so their clocks need not agree. Silence counts only while a node could have heard.

use std::collections::{BTreeMap, HashMap};

use everstep_base::simulation::{Safeguard, omits};
use futures::future::join_all;
use parking_lot::Mutex;
use proto::everstep::peer::v1::get_signs_response::Signs;
use proto::everstep::peer::v1::{GetSignsRequest, GetSignsResponse};
use statemachine::state::Worker;
use statemachine::trouble::workers::{GRACE, report_patience};
use tokio::time::Instant;

use super::calls::{Call, Reply};
use super::service::Matching;
use super::types::span::SECOND;

/// A node that has not noted for this long that it listens was frozen or suspended.
const GAP_MAX: i64 = 5 * SECOND;
const REMEMBERED: i64 = 1800 * SECOND;
const WORKERS_MAX: usize = 200_000;

pub struct Liveness {
    started: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By a worker's id. Under a queue's id, the last call is the first poll of its newest worker.
    heard: HashMap<u64, Heard>,
    is_listening: bool,
    /// When `is_listening` last changed, and when it was last noted.
    changed: i64,
    noted: i64,
    pruned: i64,
    /// Whether each other node is missing, and since when that has been so, or not so.
    others: BTreeMap<u64, (bool, i64)>,
}

#[derive(Default, Clone, Copy)]
struct Heard {
    call: i64,
    empty_poll: Option<i64>,
    reports: bool,
    report_interval: i64,
    has_stopped: bool,
    polls_workflows: bool,
}

impl Default for Liveness {
    fn default() -> Self {
        Self { started: Instant::now(), state: Mutex::default() }
    }
}

impl Liveness {
    fn now(&self) -> i64 {
        everstep_base::clock::nanos(self.started.elapsed())
    }

    fn change(&self, id: u64, change: impl FnOnce(&mut Heard, i64)) -> Heard {
        let (now, mut state) = (self.now(), self.state.lock());
        if state.heard.len() >= WORKERS_MAX {
            // What is forgotten must not look like silence.
            (state.heard, state.changed) = (HashMap::new(), now);
        }
        let heard = state.heard.entry(id).or_insert(Heard { call: now, ..Default::default() });
        change(heard, now);
        *heard
    }

    /// Notes a call of a worker, or that it has been given a task. Returns what a task's row should say of it.
    pub fn note_call(&self, id: u64) -> Option<Worker> {
        let heard = (id != 0).then(|| self.change(id, |heard, now| heard.call = now))?;
        Some(Worker { id, reports: heard.reports, report_interval: heard.report_interval })
    }

    /// Notes a poll for workflow tasks. A worker's first one may bring corrected code to the queue.
    pub fn note_workflow_poll(&self, id: u64, queue_id: impl FnOnce() -> u64) {
        let mut is_known = false;
        self.change(id, |heard, _| is_known = std::mem::replace(&mut heard.polls_workflows, true));
        if !is_known {
            self.note_call(queue_id());
        }
    }

    /// Notes that a poll has ended without a task, so that its worker has a free slot, and will poll again.
    pub fn note_empty_poll(&self, id: u64) {
        self.change(id, |heard, now| heard.empty_poll = Some(now));
    }

    /// Notes a worker heartbeat. `elapsed` is the time since the one before, or 0.
    pub fn note_report(&self, id: u64, elapsed: i64) {
        self.change(id, |heard, now| {
            // A report that follows a late one comes early, so the longest time counts.
            (heard.call, heard.reports) = (now, true);
            heard.report_interval = heard.report_interval.max(elapsed);
        });
    }

    pub fn note_stop(&self, id: u64) {
        self.change(id, |heard, now| (heard.call, heard.has_stopped) = (now, true));
    }

    /// Notes, every second, whether workers can use this node, and whether each other node is missing.
    pub fn note_nodes(&self, is_listening: bool, missing: impl Iterator<Item = (u64, bool)>) {
        let (now, mut state) = (self.now(), self.state.lock());
        let had_gap = now - std::mem::replace(&mut state.noted, now) > GAP_MAX;
        if std::mem::replace(&mut state.is_listening, is_listening) != is_listening || had_gap {
            state.changed = now;
        }
        let since =
            |node, is_missing| state.others.get(&node).filter(|old| old.0 == is_missing).map_or(now, |old| old.1);
        state.others = missing.map(|(node, is_missing)| (node, (is_missing, since(node, is_missing)))).collect();
        if now - state.pruned > REMEMBERED / 10 {
            state.heard.retain(|_, heard| now - heard.call < REMEMBERED);
            state.pruned = now;
        }
    }

    pub(super) fn signs(&self, request: &GetSignsRequest) -> GetSignsResponse {
        let (now, state) = (self.now(), self.state.lock());
        let of = |id: &u64| {
            let Heard { call, empty_poll, reports, report_interval, has_stopped, .. } = *state.heard.get(id)?;
            Some((
                *id,
                Signs {
                    call: now - call,
                    empty_poll: empty_poll.map(|end| now - end),
                    reports,
                    report_interval,
                    has_stopped,
                },
            ))
        };
        let since = if now - state.noted > GAP_MAX { 0 } else { now - state.changed };
        GetSignsResponse { by_id: request.ids.iter().filter_map(of).collect(), is_listening: state.is_listening, since }
    }

    /// Returns another node's answer as this node may use it. A missing node stands for one that workers cannot use.
    fn qualified(&self, node: u64, answer: Option<GetSignsResponse>) -> GetSignsResponse {
        let known =
            self.state.lock().others.get(&node).copied().filter(|(is_missing, _)| *is_missing == answer.is_none());
        let since = known.map_or(0, |(_, since)| self.now() - since);
        answer.map_or(GetSignsResponse { since, ..Default::default() }, |answer| GetSignsResponse {
            since: since.min(answer.since),
            ..answer
        })
    }
}

impl Matching {
    pub fn liveness(&self) -> &Liveness {
        &self.shared.liveness
    }

    /// Asks all the cluster's nodes about these workers and queues.
    pub async fn gather_signs(&self, members: &[u64], ids: Vec<u64>) -> AllSigns {
        let (request, this) = (GetSignsRequest { ids }, self.shared.topology.this_node());
        let ask = async |node: u64| {
            let reply = self.call(node, Call::GetSigns(request.clone())).await;
            self.liveness().qualified(node, if let Some(Reply::GetSigns(answer)) = reply { Some(answer) } else { None })
        };
        let mut all = join_all(members.iter().copied().filter(|node| *node != this).map(ask)).await;
        all.push(self.liveness().signs(&request));
        AllSigns(all)
    }
}

/// One answer for each node.
pub struct AllSigns(Vec<GetSignsResponse>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Life {
    Alive,
    /// It has begun to stop in good order.
    Stopped,
    Dead,
    Unknown,
}

impl AllSigns {
    fn of(&self, id: u64) -> impl Iterator<Item = &Signs> {
        self.0.iter().filter_map(move |answer| answer.by_id.get(&id))
    }

    /// Returns for how long no node has heard of this id.
    pub fn last_call(&self, id: u64) -> Option<i64> {
        self.of(id).map(|signs| signs.call).min()
    }

    /// `worker` is what a task's row says.
    pub fn life(&self, worker: Worker) -> Life {
        let signs = || self.of(worker.id);
        if signs().any(|it| it.has_stopped) {
            return Life::Stopped;
        }
        let call = self.last_call(worker.id).unwrap_or(i64::MAX);
        let interval = signs().map(|it| it.report_interval).fold(worker.report_interval, i64::max);
        let patience = report_patience(interval);
        if call < patience {
            return Life::Alive;
        }
        // Without reports, a busy worker is silent too. But one whose last poll got no task is not busy.
        let owes_poll = signs().filter_map(|it| it.empty_poll).min().is_some_and(|end| (GRACE..call).contains(&end));
        let owes_call = worker.reports || signs().any(|it| it.reports) || owes_poll;
        // A worker may still be calling a node that is cut off, unless it has called another one since.
        let could_hear = |node: &GetSignsResponse| node.since >= if node.is_listening { patience } else { call };
        let is_heard_out = omits(Safeguard::HearingNodes) || self.0.iter().all(could_hear);
        if owes_call && is_heard_out { Life::Dead } else { Life::Unknown }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const ID: u64 = 7;

    async fn pass(nodes: &[&Liveness], seconds: u32) {
        for _ in 0..seconds {
            nodes.iter().for_each(|node| node.note_nodes(true, [].into_iter()));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    }

    fn signs(nodes: &[&Liveness]) -> AllSigns {
        AllSigns(nodes.iter().map(|node| node.signs(&GetSignsRequest { ids: vec![ID] })).collect())
    }

    fn life(nodes: &[&Liveness]) -> Life {
        signs(nodes).life(Worker { id: ID, ..Default::default() })
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_is_dead_when_its_report_is_thirty_seconds_late_on_all_nodes() {
        let nodes = [&Liveness::default(), &Liveness::default()];
        nodes[0].note_report(ID, 30 * SECOND);
        nodes[0].note_report(ID, SECOND);
        pass(&nodes, 59).await;
        nodes[1].note_call(ID);
        pass(&nodes, 59).await;
        assert_eq!(life(&nodes), Life::Alive);
        pass(&nodes, 1).await;
        assert_eq!(life(&nodes), Life::Dead);
        nodes[1].note_stop(ID);
        assert_eq!(life(&nodes), Life::Stopped);
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_without_reports_is_dead_only_if_it_had_a_free_slot() {
        let nodes = [&Liveness::default()];
        nodes[0].note_empty_poll(ID);
        pass(&nodes, 1).await;
        nodes[0].note_call(ID);
        pass(&nodes, 1000).await;
        assert_eq!(life(&nodes), Life::Unknown);
        nodes[0].note_empty_poll(ID);
        pass(&nodes, 29).await;
        assert_eq!(life(&nodes), Life::Unknown);
        pass(&nodes, 1).await;
        assert_eq!(life(&nodes), Life::Dead);
    }

    #[tokio::test(start_paused = true)]
    async fn silence_counts_only_while_all_nodes_could_hear() {
        let node = Liveness::default();
        pass(&[&node], 100).await;
        node.note_report(ID, 30 * SECOND);
        tokio::time::advance(Duration::from_secs(100)).await;
        assert_eq!(life(&[&node]), Life::Unknown, "it was frozen");
        pass(&[&node], 60).await;
        assert_eq!(life(&[&node]), Life::Dead);
        assert_eq!(life(&[&node, &Liveness::default()]), Life::Unknown, "another one has restarted");
        for (missing_for, expected) in [(150, Life::Unknown), (170, Life::Dead)] {
            let mut all = signs(&[&node]);
            all.0.push(GetSignsResponse { since: missing_for * SECOND, ..Default::default() });
            assert_eq!(all.life(Worker { id: ID, ..Default::default() }), expected);
        }
    }
}
