//! Delivers the messages in a shard's outbox, such as child starts, signals and cancel requests, to their target
//! shards.
//!
//! No log entry can change two shards. So the sending op stores the message as an outbox row, and the shard's leader
//! proposes it to the target shard as a `Deliver` op until it is applied. Only then does an `AckOutbox` op delete the
//! row. A leader change between the two steps repeats the delivery, but the target remembers the message ids it has
//! applied, so each message takes effect once.
//!
//! Messages to different workflows are delivered concurrently. Messages to the same workflow are delivered in order,
//! one batch at a time. Messages to a shard without a quorum stay in the table, so that they do not hold up the others.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use everstep_cluster::{Alarms, Router, Target};
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use statemachine::op::deliver::Later;
use statemachine::op::{AckOutbox, Deliver, Op, answer, op};
use statemachine::{Fault, Rule, SLOTS, slot_of, split, state, tables};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

/// Maximum number of workflows to which messages are being delivered.
const TARGETS_MAX: usize = 512;
/// Maximum number of messages in flight or queued in memory; the rest stay in the table. Only ids are kept, so the
/// limit can be high enough that a flood of messages to one workflow does not block messages to others.
const MESSAGES_MAX: usize = 1_000_000;
/// Maximum number of messages that are read at once.
const READ_MAX: usize = 256;
/// Maximum number and total size of the messages in one `Deliver` op. A workflow task fails if 100 events arrive while
/// it runs, so a batch stays well below that.
const BATCH_MAX: usize = 32;
const BATCH_BYTES_MAX: usize = 64 << 10;
/// Maximum number of messages that one `AckOutbox` op deletes.
const ACKNOWLEDGED_MAX: usize = 512;
/// Timeout of one proposal to the target's shard.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before the first retry. It doubles up to `RETRY_DELAY_MAX`.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);
/// Interval between outbox scans, in case a new message's Effect was lost.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// Target workflow of a message: namespace id, workflow id.
type TargetWorkflow = (String, String);
type Delivery = BoxFuture<'static, (TargetWorkflow, Delivered)>;

#[derive(Default)]
struct Delivered {
    /// Number of messages at the head of the workflow's queue that need no further delivery.
    count: usize,
    /// Ids of the delivered messages whose outbox rows must still be deleted.
    applied: Vec<u64>,
    /// The target shard's time when it applied the messages.
    time: i64,
}

/// Reads new outbox messages, delivers them, and deletes the delivered ones. Runs while this node leads the shard.
pub(super) async fn deliver(shard: u32, router: Arc<Router>, ready: Arc<Notify>, mut alarms: watch::Receiver<Alarms>) {
    let mut sender = OutboxSender::new(shard, router, BTreeSet::new());
    let (mut applied, mut applied_at) = (Vec::new(), 0);
    let mut acknowledging: Option<BoxFuture<'static, Vec<u64>>> = None;
    let mut scans = interval(SCAN_INTERVAL);
    scans.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let has_more = sender.read();
        if acknowledging.is_none() && !applied.is_empty() {
            let ids = applied.drain(..applied.len().min(ACKNOWLEDGED_MAX)).collect();
            acknowledging = Some(acknowledge(shard, sender.router.clone(), ids, applied_at).boxed());
        }
        let acknowledged = async {
            match acknowledging.as_mut() {
                Some(acknowledging) => acknowledging.await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = ready.notified() => {}
            _ = scans.tick() => {}
            Ok(()) = alarms.changed() => {
                let leaderless = alarms.borrow_and_update().leaderless_shards();
                sender.skip_shards(&leaderless);
            }
            () = tokio::task::yield_now(), if has_more => {}
            Some((workflow, delivered)) = sender.under_way.next() => {
                sender.start_next(workflow, delivered.count);
                applied_at = delivered.time.max(applied_at);
                applied.extend(delivered.applied);
            }
            left = acknowledged => {
                acknowledging = None;
                applied.extend(left);
            }
        }
    }
}

/// Delivery state of one shard's outbox.
struct OutboxSender {
    shard: u32,
    router: Arc<Router>,
    /// Id of the last message read. Ids only grow.
    after: u64,
    known: usize,
    /// Ids of the undelivered messages for each target workflow, in order. The first batch of each queue is in flight.
    queued: HashMap<TargetWorkflow, VecDeque<u64>>,
    under_way: FuturesUnordered<Delivery>,
    /// The slots whose messages are left in the table. Unlike its shard, a workflow's slot outlasts a split.
    skipped: BTreeSet<u16>,
}

impl OutboxSender {
    fn new(shard: u32, router: Arc<Router>, skipped: BTreeSet<u16>) -> Self {
        Self { shard, router, after: 0, known: 0, queued: HashMap::new(), under_way: FuturesUnordered::new(), skipped }
    }

    /// Leaves out the messages to these shards. After a change, the sender begins again as a new leader would, which keeps the order.
    fn skip_shards(&mut self, shards: &BTreeSet<u32>) {
        let slots = if shards.is_empty() { 0..0 } else { 0..SLOTS };
        let skipped = slots.filter(|slot| shards.contains(&self.router.directory.owner_of(*slot))).collect();
        if skipped != self.skipped {
            *self = Self::new(self.shard, self.router.clone(), skipped);
        }
    }

    /// Reads new outbox messages up to the limits, and starts deliveries to workflows that had none in flight. Returns
    /// whether more rows may be left to read.
    fn read(&mut self) -> bool {
        let room = (TARGETS_MAX - self.queued.len()).min(MESSAGES_MAX - self.known).min(READ_MAX);
        let Some(rows) = self.router.directory.local(self.shard).filter(|_| room > 0) else { return false };
        let new = tables::outbox_after(&rows, self.after, room).inspect_err(|fault| unreadable(self.shard, fault));
        let (new, mut idle) = (new.unwrap_or_default(), Vec::new());
        let has_more = new.len() == room;
        for state::Outbox { id, namespace_id, workflow_id, .. } in new {
            self.after = id;
            if !self.skipped.is_empty() && self.skipped.contains(&slot_of(&namespace_id, &workflow_id)) {
                continue;
            }
            self.known += 1;
            let queued = self.queued.entry((namespace_id, workflow_id)).or_insert_with_key(|workflow| {
                idle.push(workflow.clone());
                VecDeque::new()
            });
            queued.push_back(id);
        }
        for workflow in idle {
            self.start_next(workflow, 0);
        }
        has_more
    }

    /// Drops the first `done` messages from a workflow's queue, and starts delivering the next batch.
    fn start_next(&mut self, workflow: TargetWorkflow, done: usize) {
        let queued = self.queued.get_mut(&workflow).expect("a workflow stays until its messages are delivered");
        queued.drain(..done);
        self.known -= done;
        if queued.is_empty() {
            self.queued.remove(&workflow);
            return;
        }
        let max = if self.router.directory.format().has(Rule::DeliveryInBatches) { BATCH_MAX } else { 1 };
        let ids = queued.iter().take(max).copied().collect();
        self.under_way.push(deliver_messages(self.shard, self.router.clone(), workflow, ids).boxed());
    }
}

fn unreadable(shard: u32, fault: &Fault) {
    tracing::error!(shard, %fault, "cannot read the outbox");
}

/// Delivers a prefix of these messages, at least one. Retries until the prefix is applied or its rows are gone.
async fn deliver_messages(
    shard: u32,
    router: Arc<Router>,
    workflow: TargetWorkflow,
    mut ids: Vec<u64>,
) -> (TargetWorkflow, Delivered) {
    let mut delay = RETRY_DELAY_MIN;
    loop {
        match delivery(shard, &router, &ids) {
            Ok((count, Some(deliver))) => {
                let applied = [deliver.id].into_iter().chain(deliver.later.iter().map(|later| later.id)).collect();
                let target = Target::Workflow { namespace_id: &workflow.0, workflow_id: &workflow.1 };
                let op = Op { kind: Some(op::Kind::Deliver(deliver)) };
                match router.propose(target, op, Instant::now() + PROPOSE_TIMEOUT).await {
                    Ok(done) if matches!(done.answer.kind, Some(answer::Kind::Done(_))) && !done.answer.repeat => {
                        return (workflow, Delivered { count, applied, time: done.time });
                    }
                    Ok(done) => tracing::debug!(shard, ?ids, ?done.answer, "the target refused a message; retrying"),
                    Err(error) => tracing::debug!(shard, ?ids, %error, "cannot deliver a message; retrying"),
                }
            }
            Ok((count, None)) => return (workflow, Delivered { count, ..Default::default() }),
            Err(fault) => unreadable(shard, &fault),
        }
        // Retry with the first message alone, so that a later message that the target refuses cannot block it.
        ids.truncate(1);
        sleep(delay).await;
        delay = delay.saturating_mul(2).min(RETRY_DELAY_MAX);
    }
}

/// Builds the `Deliver` op for as many of these messages as fit in a batch. Returns how many ids it covers, and the op,
/// which is `None` if their rows are all gone.
fn delivery(shard: u32, router: &Router, ids: &[u64]) -> Result<(usize, Option<Deliver>), Fault> {
    let Some(rows) = router.directory.local(shard) else { return Ok((ids.len(), None)) };
    let (mut messages, mut count, mut bytes) = (VecDeque::new(), 0, 0);
    let lineage = tables::lineage(&rows)?;
    let sender = |id: &u64| split::sender_of(&lineage, shard, *id);
    let from_shard = ids.first().map_or(shard, sender);
    for &id in ids.iter().take_while(|id| sender(id) == from_shard) {
        if let Some(row) = tables::outbox(&rows, id)? {
            bytes += row.op.len();
            if bytes > BATCH_BYTES_MAX && !messages.is_empty() {
                break;
            }
            messages.push_back(Later { id, op: row.op });
        }
        count += 1;
    }
    let Some(Later { id, op }) = messages.pop_front() else { return Ok((count, None)) };
    let (floor, sent) = (tables::outbox_floor(&rows)?, tables::shard_time(&rows)?);
    Ok((count, Some(Deliver { from_shard, id, floor, op, sent, later: messages.into() })))
}

/// Deletes delivered messages from the outbox, and returns the ids that could not be deleted. First waits for this
/// shard's time to reach `applied_at`, so that a point-in-time restore never has the deletion without the delivery.
async fn acknowledge(shard: u32, router: Arc<Router>, ids: Vec<u64>, applied_at: i64) -> Vec<u64> {
    router.directory.catch_up_with(shard, applied_at).await;
    let op = Op { kind: Some(op::Kind::AckOutbox(AckOutbox { ids: ids.clone() })) };
    match router.propose_locally(shard, &op).await {
        Ok(_) => Vec::new(),
        Err(error) => {
            tracing::debug!(shard, %error, "cannot remove delivered messages; retrying");
            sleep(RETRY_DELAY_MIN).await;
            ids
        }
    }
}
