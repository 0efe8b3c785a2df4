//! Background tasks that run while this node leads a shard. They need nothing from the previous leader: each starts by
//! reading the shard's tables, and its state is dropped when the leadership ends.

use std::sync::Arc;

use everstep_base::boxed;
use everstep_base::config::Config;
use everstep_cluster::tasks::Tasks;
use everstep_cluster::{Alarms, Router, SYSTEM_SHARD};
use everstep_matching::{Matching, Task};
use futures::future::BoxFuture;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::deadlines::{Alarm, keep_deadlines};
use super::deployments::{check_drainage, copy_routing, reroute_tasks};
use super::left_behind::{delete_left_behind, watch_left_behind};
use super::outbound::send_due;
use super::outbox::deliver;
use super::postings::make_postings;
use super::ready_tasks::offer_ready_tasks;
use super::sweep::sweep;
use super::worker_commands::{self, Cancellation};
use super::{CallbackSender, NexusSender, trouble};

/// Maximum number of ready tasks queued between the apply thread and matching. The scan of the ready table finds the
/// rest.
const READY_MAX: usize = 16_384;

/// Handle to the background tasks of a shard that this node leads. Dropping it stops them.
pub(super) struct ShardLeader {
    alarm: Arc<Alarm>,
    ready: mpsc::Sender<Task>,
    commands: mpsc::Sender<Cancellation>,
    outbox: Arc<Notify>,
    callbacks: Arc<Notify>,
    nexus: Arc<Notify>,
    batches: Arc<Notify>,
    archive: Arc<Notify>,
    namespaces: Arc<Notify>,
    routing: Arc<Notify>,
    own_routing: Arc<Notify>,
    settings: Arc<Notify>,
    _stop: DropGuard,
}

/// A shard that this node has begun to lead: the receiving ends of a [`ShardLeader`]'s channels, which [`lead_shards`]
/// uses to start the background tasks.
pub struct LedShard {
    shard: u32,
    alarm: Arc<Alarm>,
    ready: mpsc::Receiver<Task>,
    commands: mpsc::Receiver<Cancellation>,
    outbox: Arc<Notify>,
    callbacks: Arc<Notify>,
    nexus: Arc<Notify>,
    batches: Arc<Notify>,
    archive: Arc<Notify>,
    namespaces: Arc<Notify>,
    routing: Arc<Notify>,
    own_routing: Arc<Notify>,
    settings: Arc<Notify>,
    stop: CancellationToken,
}

impl ShardLeader {
    /// Creates the handle, and the receiving ends for the background tasks. Effects that arrive before those tasks have
    /// started are buffered.
    pub(super) fn new(shard: u32, tasks: &Tasks) -> (Self, LedShard) {
        let (sender, ready) = mpsc::channel(READY_MAX);
        let (commands, waiting) = mpsc::channel(worker_commands::WAITING_MAX);
        let led = LedShard {
            commands: waiting,
            shard,
            alarm: Arc::default(),
            ready,
            outbox: Arc::default(),
            callbacks: Arc::default(),
            nexus: Arc::default(),
            batches: Arc::default(),
            archive: Arc::default(),
            namespaces: Arc::default(),
            routing: Arc::default(),
            own_routing: Arc::default(),
            settings: Arc::default(),
            stop: tasks.stopping().child_token(),
        };
        let leader = Self {
            alarm: led.alarm.clone(),
            ready: sender,
            commands,
            outbox: led.outbox.clone(),
            callbacks: led.callbacks.clone(),
            nexus: led.nexus.clone(),
            batches: led.batches.clone(),
            archive: led.archive.clone(),
            namespaces: led.namespaces.clone(),
            routing: led.routing.clone(),
            own_routing: led.own_routing.clone(),
            settings: led.settings.clone(),
            _stop: led.stop.clone().drop_guard(),
        };
        (leader, led)
    }

    pub(super) fn alarm(&self, due: i64) {
        self.alarm.set(due);
    }

    /// Wakes the delivery of outbox messages.
    pub(super) fn outbox(&self) {
        self.outbox.notify_one();
    }

    /// Wakes the delivery of completion callbacks.
    pub(super) fn callbacks(&self) {
        self.callbacks.notify_one();
    }

    /// Wakes the sending of Nexus requests.
    pub(super) fn nexus(&self) {
        self.nexus.notify_one();
    }

    /// Wakes the processing of batch operations.
    pub(super) fn batches(&self) {
        self.batches.notify_one();
    }

    /// Makes the runs that wait for the archive due.
    pub(super) fn archive(&self) {
        self.archive.notify_one();
    }

    /// Wakes the namespace sweep after a namespace has changed.
    pub(super) fn namespaces(&self) {
        self.namespaces.notify_one();
    }

    /// Wakes the work that follows a change of a deployment's routing, on the system shard or in this shard's own copy.
    pub(super) fn routing(&self, is_own: bool) {
        self.routing.notify_one();
        if is_own {
            self.own_routing.notify_one();
        }
    }

    /// Wakes the copying of limits.
    pub(super) fn settings(&self) {
        self.settings.notify_one();
    }

    pub(super) fn cancel_activity(&self, cancellation: Cancellation) {
        self.commands.try_send(cancellation).ok();
    }

    pub(super) fn ready(&self, task: Task) {
        // If the channel is full, a scan of the ready table finds the task later. The channel closes only when the node
        // stops.
        let _ = self.ready.try_send(task);
    }
}

/// Work of another package that runs while this node leads a shard. The `Notify` passes on that work's Effects.
pub type ShardWork = Arc<dyn Fn(u32, Arc<Notify>) -> BoxFuture<'static, ()> + Send + Sync>;

/// The node's components that a shard leader's background tasks need.
#[derive(Clone)]
pub struct LeaderContext {
    pub router: Arc<Router>,
    pub alarms: watch::Receiver<Alarms>,
    pub matching: Matching,
    pub callbacks: Arc<CallbackSender>,
    pub nexus: Arc<NexusSender>,
    pub batches: ShardWork,
    pub archive: ShardWork,
    pub config: Arc<Config>,
}

/// Starts the background tasks of every shard that this node begins to lead. Runs until dropped.
#[boxed]
pub async fn lead_shards(context: LeaderContext, tasks: Tasks, mut led: mpsc::Receiver<LedShard>) {
    while let Some(led) = led.recv().await {
        tasks.spawn_until("work of a leader", &led.stop.clone(), led.work(tasks.clone(), context.clone()));
    }
}

impl LedShard {
    /// Does the leader's work whenever the cluster accepts writes.
    async fn work(mut self, tasks: Tasks, context: LeaderContext) {
        let directory = &context.router.directory;
        loop {
            directory.until_running().await;
            tokio::select! {
                biased;
                () = delete_left_behind(self.shard, &context.router) => {}
                () = directory.until_read_only() => continue,
            }
            let stop = self.stop.child_token();
            self.start(&stop, &tasks, &context);
            tokio::select! {
                () = offer_ready_tasks(self.shard, &context, &mut self.ready) => return,
                () = worker_commands::send_all(&context, &mut self.commands) => return,
                () = directory.until_read_only() => stop.cancel(),
            }
        }
    }

    /// Starts deadlines, outbox and callbacks. The system shard also sweeps namespaces; data
    /// shards process batch operations, archive closed runs and backfill the list index.
    fn start(&self, stop: &CancellationToken, tasks: &Tasks, context: &LeaderContext) {
        let (shard, alarm) = (self.shard, self.alarm.clone());
        let [outbox, callbacks, nexus, batches, namespaces, routing, own_routing] = [
            &self.outbox,
            &self.callbacks,
            &self.nexus,
            &self.batches,
            &self.namespaces,
            &self.routing,
            &self.own_routing,
        ]
        .map(Arc::clone);
        let router = context.router.clone();
        tasks.restart_until("deadlines", stop, move || keep_deadlines(shard, router.clone(), alarm.clone()));
        let (router, alarms) = (context.router.clone(), context.alarms.clone());
        tasks.restart_until("outbox", stop, move || deliver(shard, router.clone(), outbox.clone(), alarms.clone()));
        let (router, sender) = (context.router.clone(), context.callbacks.clone());
        tasks.restart_until("callbacks", stop, move || {
            send_due(shard, router.clone(), sender.clone(), callbacks.clone())
        });
        let (router, process) = (context.router.clone(), context.batches.clone());
        if shard == SYSTEM_SHARD {
            tasks.restart_until("sweeps of namespaces", stop, move || sweep(router.clone(), namespaces.clone()));
            let (router, settings) = (context.router.clone(), context.config.deployments.clone());
            tasks.restart_until("drainage of versions", stop, move || {
                check_drainage(router.clone(), settings.clone(), routing.clone())
            });
        } else {
            let (of_nexus, sender) = (router.clone(), context.nexus.clone());
            tasks.restart_until("Nexus requests", stop, move || {
                send_due(shard, of_nexus.clone(), sender.clone(), nexus.clone())
            });
            let (of_limits, settings) = (router.clone(), self.settings.clone());
            tasks.restart_until("copies of limits", stop, move || {
                crate::limits::copy_limits(shard, of_limits.clone(), settings.clone())
            });
            let (copier, mover) = (router.clone(), router.clone());
            tasks
                .restart_until("copies of routing", stop, move || copy_routing(shard, copier.clone(), routing.clone()));
            tasks.restart_until("rerouting", stop, move || reroute_tasks(shard, mover.clone(), own_routing.clone()));
            tasks.restart_until("batch operations", stop, move || process(shard, batches.clone()));
            let (upload, flushed) = (context.archive.clone(), self.archive.clone());
            tasks.restart_until("archive", stop, move || upload(shard, flushed.clone()));
            start_trouble(shard, stop, tasks, context);
            let deleter = router.clone();
            tasks.restart_until("runs left behind", stop, move || watch_left_behind(shard, deleter.clone()));
            tasks.restart_until("index of lists", stop, move || make_postings(shard, router.clone()));
        }
    }
}

fn start_trouble(shard: u32, stop: &CancellationToken, tasks: &Tasks, context: &LeaderContext) {
    let LeaderContext { router, matching, .. } = context.clone();
    tasks.restart_until("dead workers", stop, move || trouble::judge_workers(shard, router.clone(), matching.clone()));
    let LeaderContext { router, matching, .. } = context.clone();
    tasks.restart_until("long waits", stop, move || trouble::note_waits(shard, router.clone(), matching.clone()));
    let LeaderContext { router, config, .. } = context.clone();
    tasks.restart_until("hooks", stop, move || trouble::deliver_notices(shard, router.clone(), config.clone()));
}
