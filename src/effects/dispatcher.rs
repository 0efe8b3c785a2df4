//! Receives effects from the apply threads and dispatches them without waiting.

use std::collections::HashMap;
use std::sync::Arc;

use everstep_base::telemetry::tasks as telemetry;
use everstep_cluster::tasks::Tasks;
use everstep_cluster::{Directory, Progress, SYSTEM_SHARD};
use everstep_matching::{Matching, Started};
use everstep_raft::EffectSink;
use parking_lot::Mutex;
use statemachine::op::ReservationAnswer;
use statemachine::quarantine::{Quarantine, Refusal, describe};
use statemachine::system::queue_config::key_of;
use statemachine::{Effect, QueueKey, tables};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use super::QueryRegistry;
use super::ready_tasks::ready_task;
use super::recover::{LedShard, ShardLeader};

/// Capacity of the channel that hands newly led shards to [`lead_shards`](super::lead_shards), which drains it without
/// delay.
pub const LEADERSHIPS_MAX: usize = 1024;

/// The node's components that the dispatcher uses. The router is built after the dispatcher, so work that needs the
/// router is handed over through `led`.
pub struct DispatcherParts {
    pub tasks: Tasks,
    pub directory: Arc<Directory>,
    pub queries: Arc<QueryRegistry>,
    pub matching: Matching,
    /// Receives the shards that this node begins to lead.
    pub led: mpsc::Sender<LedShard>,
}

/// Dispatches the effects of all shards of this node.
pub struct EffectDispatcher {
    parts: DispatcherParts,
    shard_leaders: Mutex<HashMap<u32, ShardLeader>>,
    /// Held while queues are configured, so that older rows cannot overtake newer ones.
    configuring: Mutex<()>,
}

impl EffectDispatcher {
    pub fn new(parts: DispatcherParts) -> Arc<Self> {
        Arc::new(Self { parts, shard_leaders: Mutex::default(), configuring: Mutex::default() })
    }

    /// Delivers a task that was started for a reserved poller, if the poller waits on this node.
    fn started(&self, shard: u32, answer: ReservationAnswer) {
        let task = answer.workflow_task.as_ref().and_then(|started| started.task.as_ref());
        let queries = task.map(|task| self.parts.queries.of_started(task)).unwrap_or_default();
        self.parts.matching.fulfil(Started::new(shard, answer, queries));
    }

    /// Updates matching after a queue's configuration has changed.
    fn configure(&self, queue: QueueKey) {
        let _configuring = self.configuring.lock();
        let Some(rows) = self.parts.directory.local(SYSTEM_SHARD) else { return };
        match tables::queue_config(&rows, &queue) {
            Ok(row) => self.parts.matching.configure(vec![(queue, row.unwrap_or_default())]),
            Err(fault) => tracing::error!(%fault, "cannot read the configuration of a task queue"),
        }
    }

    /// Reads the live settings and the configuration of all queues, after the node has opened the system shard or installed a
    /// snapshot of it.
    pub fn configure_all(&self) {
        let _configuring = self.configuring.lock();
        self.parts.directory.update_settings();
        let Some(rows) = self.parts.directory.local(SYSTEM_SHARD) else { return };
        match tables::queue_configs(&rows, None, usize::MAX) {
            Ok(rows) => {
                self.parts.matching.configure(rows.into_iter().filter_map(|row| Some((key_of(&row)?, row))).collect())
            }
            Err(fault) => tracing::error!(%fault, "cannot read the configuration of task queues"),
        }
    }

    fn report_quarantine(&self, shard: u32, Quarantine { subject, op, reason, .. }: Quarantine) {
        let subject = subject.unwrap_or_default();
        let (namespace, what) = (self.parts.directory.namespace_of(&subject), describe(&subject));
        tracing::error!(shard, namespace, %what, op, reason, "quarantined until it is released, terminated or deleted");
    }

    fn dispatch(&self, shard: u32, effect: Effect, leader: Option<&ShardLeader>) {
        match effect {
            Effect::TaskStarted(answer) => self.started(shard, *answer),
            Effect::TaskReady { queue, task, sticky, priority } => {
                if let Some(leader) = leader {
                    leader.ready(ready_task(queue, *task, sticky, priority.as_ref()));
                }
            }
            Effect::DeadlineSet { due } => {
                if let Some(leader) = leader {
                    leader.alarm(due);
                }
            }
            Effect::RunChanged { run_id, next_event_id, closed, .. } => {
                self.parts.directory.watchers.changed(&run_id, Progress { next_event_id, closed });
                if closed {
                    self.parts.queries.run_closed(&run_id);
                }
            }
            Effect::NamespaceChanged { .. } => {
                self.parts.directory.row_versions.namespaces_changed();
                if let Some(leader) = leader {
                    leader.namespaces();
                }
            }
            Effect::QueueConfigChanged { queue } => self.configure(queue),
            Effect::Ended(labels, ending) if leader.is_some() => telemetry::ended(*labels, ending),
            Effect::PlaceFreed { queue, lane } if leader.is_some() => self.parts.matching.place_freed(queue, lane),
            Effect::Ended(..) | Effect::PlaceFreed { .. } | Effect::RoutingChanged => {}
            Effect::SettingsChanged => self.parts.directory.update_settings(),
            Effect::VersionDeleted(queues) => self.parts.matching.retire(&queues),
            Effect::ClusterChanged => {
                self.parts.directory.row_versions.cluster_changed();
                self.parts.directory.row_versions.namespaces_changed();
                self.parts.directory.watchers.wake_all();
                self.configure_all();
            }
            Effect::ScheduleCounted { namespace, what } => {
                if leader.is_some() {
                    telemetry::schedule_event(&namespace, what);
                }
            }
            Effect::EntryRefused(refusal) => report_refusal(shard, *refusal),
            Effect::Quarantined(row) => self.report_quarantine(shard, *row),
            Effect::CancelActivity { control_queue, task } => {
                if let Some(leader) = leader {
                    leader.cancel_activity((control_queue, task));
                }
            }
            Effect::ArchiveFlushed => leader.into_iter().for_each(ShardLeader::archive),
            Effect::BatchReady => leader.into_iter().for_each(ShardLeader::batches),
            Effect::CallbackReady => leader.into_iter().for_each(ShardLeader::callbacks),
            Effect::NexusReady => leader.into_iter().for_each(ShardLeader::nexus),
            Effect::OutboxReady { .. } => leader.into_iter().for_each(ShardLeader::outbox),
        }
    }
}

fn report_refusal(shard: u32, Refusal { index, op, reason, .. }: Refusal) {
    tracing::error!(shard, index, op, reason, "the replicas have refused a log entry that could not be applied");
    metrics::counter!("everstep_refused_entries_total").increment(1);
}

impl EffectSink for EffectDispatcher {
    fn applied(&self, shard: u32, _is_leader: bool, effects: Vec<Effect>) {
        if effects.contains(&Effect::ClusterChanged) && self.parts.directory.is_retired(shard) {
            self.leadership(shard, None);
        }
        let leaders = self.shard_leaders.lock();
        let leader = leaders.get(&shard);
        for effect in effects {
            // A snapshot of the system shard, which ClusterChanged announces, may bring new routing too.
            if matches!(effect, Effect::RoutingChanged | Effect::ClusterChanged) {
                leaders.iter().for_each(|(led, leader)| leader.routing(*led == shard));
            }
            let may_change_settings =
                matches!(effect, Effect::SettingsChanged | Effect::ClusterChanged | Effect::QueueConfigChanged { .. });
            self.dispatch(shard, effect, leader);
            if may_change_settings {
                leaders.values().for_each(ShardLeader::settings);
            }
        }
    }

    fn leadership(&self, shard: u32, term: Option<u64>) {
        let mut leaders = self.shard_leaders.lock();
        // Dropping the previous term's handle stops its background tasks.
        let before = leaders.remove(&shard);
        // The work of a split shard has gone to its children.
        match term.filter(|_| !self.parts.directory.is_retired(shard)) {
            Some(term) => {
                tracing::debug!(shard, term, "this node leads the shard; starting its background tasks");
                metrics::counter!("everstep_effects_recoveries").increment(1);
                let (leader, led) = ShardLeader::new(shard, &self.parts.tasks);
                leaders.insert(shard, leader);
                // The channel is closed when the node stops.
                if let Err(TrySendError::Full(_)) = self.parts.led.try_send(led) {
                    self.parts.tasks.fail(format!("the background tasks of shard {shard} did not start"));
                }
            }
            None if before.is_some() => self.parts.queries.leadership_lost(shard),
            None => {}
        }
    }
}
