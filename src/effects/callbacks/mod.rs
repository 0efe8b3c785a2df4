//! Delivers the completion callbacks of closed runs. Sends an HTTP request for each and proposes the outcome. Pending
//! callbacks are rows of the shard, so a new leader continues. A request whose outcome was not committed is sent again:
//! delivery is at least once.
//!
//! ```text
//!   CallbackReady ─► table, a few per destination ─► Caller: permit ─► POST ─► propose SettleCallback
//! ```

pub mod caller;
pub mod completion;
mod failure;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use statemachine::op::{op, Op, SettleCallback};
use statemachine::tables::CallbackKey;
use statemachine::Fault;
use tokio::sync::Notify;
use tokio::time::{interval, sleep, Instant, MissedTickBehavior};

pub use caller::CallbackCaller;
use caller::{Outcome, Permit, PermitResult};
use completion::Completion;

use crate::cluster::{Router, Target};

/// Number of rows read at a time.
const PAGE_ROWS: usize = 1024;
/// Interval between scans of the callback table, in case a new callback's Effect was lost.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for proposing a callback's outcome.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay after a failed read or an outcome that was not committed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of requests per shard without a committed outcome.
const UNDER_WAY_MAX: usize = 1024;

/// Delivers the shard's pending callbacks. Runs while this node leads the shard.
pub(super) async fn call_back(shard: u32, router: Arc<Router>, caller: Arc<CallbackCaller>, ready: Arc<Notify>) {
    let mut sender = CallbackSender {
        shard,
        router,
        caller,
        after: None,
        known: HashSet::new(),
        under_way: FuturesUnordered::new(),
    };
    let mut scans = interval(SCAN_INTERVAL);
    scans.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let caller = sender.caller.clone();
        let released = caller.released();
        tokio::pin!(released);
        // Subscribe before acquiring permits, so that a permit released in between still wakes this loop.
        released.as_mut().enable();
        if let Err(fault) = sender.start_requests() {
            tracing::error!(shard, %fault, "cannot read the callbacks");
        }
        tokio::select! {
            () = ready.notified() => {}
            () = &mut released => {}
            _ = scans.tick() => {}
            Some(key) = sender.under_way.next() => {
                sender.known.remove(&key);
            }
        }
    }
}

/// Delivery state of one shard's callbacks.
struct CallbackSender {
    shard: u32,
    router: Arc<Router>,
    caller: Arc<CallbackCaller>,
    /// The last destination served before the node ran out of permits. The next scan begins after it, so that
    /// destinations take turns.
    after: Option<String>,
    known: HashSet<CallbackKey>,
    under_way: FuturesUnordered<BoxFuture<'static, CallbackKey>>,
}

impl CallbackSender {
    /// Starts as many requests as there are permits.
    fn start_requests(&mut self) -> Result<(), Fault> {
        // With a full disk the outcome could not be stored, and the request would be sent again.
        if self.router.disk_is_full() {
            return Ok(());
        }
        let from = self.after.take();
        let wrapped = from.is_some();
        if self.start_requests_after(from)? && wrapped {
            self.start_requests_after(None)?;
        }
        Ok(())
    }

    /// Starts requests for destinations after `after`. Returns `false` if the node has no permit left.
    fn start_requests_after(&mut self, mut after: Option<String>) -> Result<bool, Fault> {
        let mut served = after.clone();
        loop {
            let Some(rows) = self.router.directory.local(self.shard) else { return Ok(true) };
            let page = CallbackKey::page(&rows, after.as_deref(), self.caller.per_destination(), PAGE_ROWS)?;
            for key in page.ready {
                if self.known.contains(&key) {
                    continue;
                }
                if self.under_way.len() >= UNDER_WAY_MAX {
                    self.after = served;
                    return Ok(false);
                }
                match self.caller.acquire(&key.destination) {
                    PermitResult::Permit(permit) => {
                        served = Some(key.destination.clone());
                        self.start(key, permit);
                    }
                    PermitResult::DestinationBusy => {}
                    PermitResult::NodeBusy => {
                        self.after = served;
                        return Ok(false);
                    }
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(true);
            }
        }
    }

    fn start(&mut self, key: CallbackKey, permit: Permit) {
        self.known.insert(key.clone());
        let (shard, router) = (self.shard, self.router.clone());
        self.under_way.push(
            async move {
                if !deliver(shard, &router, &key, permit).await {
                    sleep(RETRY_DELAY).await;
                }
                key
            }
            .boxed(),
        );
    }
}

/// Delivers one callback. Returns `true` if it needs no further attention: its outcome is committed, or its row is
/// gone.
async fn deliver(shard: u32, router: &Arc<Router>, key: &CallbackKey, permit: Permit) -> bool {
    let read = match router.directory.local(shard) {
        Some(rows) => Completion::read(&rows, key),
        None => return false,
    };
    let completion = match read {
        Ok(Some(completion)) => completion,
        Ok(None) => return true,
        Err(fault) => {
            tracing::error!(shard, %fault, "cannot read a callback");
            return false;
        }
    };
    let outcome = permit.call(&completion).await;
    drop(permit);
    settle(shard, router, settlement(completion, key.number, outcome)).await
}

/// Proposes a callback's outcome until it is committed or this node loses the shard's leadership. Retrying only the
/// proposal keeps a temporary loss of quorum from repeating the HTTP request.
async fn settle(shard: u32, router: &Arc<Router>, settle: SettleCallback) -> bool {
    let (namespace_id, workflow_id) = (settle.namespace_id.as_str(), settle.workflow_id.as_str());
    let target = Target::Workflow { namespace_id, workflow_id };
    loop {
        let op = Op { kind: Some(op::Kind::SettleCallback(settle.clone())) };
        match router.propose(target, op, Instant::now() + PROPOSE_TIMEOUT).await {
            Ok(_) => return true,
            Err(error) => tracing::debug!(shard, %error, "the outcome of a callback was not committed; retrying"),
        }
        sleep(RETRY_DELAY).await;
        if !router.directory.leads(shard) {
            return false;
        }
    }
}

fn settlement(completion: Completion, number: u64, outcome: Outcome) -> SettleCallback {
    let (delivered, message, retryable) = match outcome {
        Outcome::Delivered => (true, String::new(), false),
        Outcome::Failed { message, retryable } => (false, message, retryable),
    };
    let label = match (delivered, retryable) {
        (true, _) => "delivered",
        (false, true) => "retried",
        (false, false) => "failed",
    };
    metrics::counter!("everstep_callback_requests", "outcome" => label).increment(1);
    SettleCallback {
        namespace_id: completion.namespace_id,
        workflow_id: completion.workflow_id,
        run_id: completion.run_id,
        number,
        attempt: completion.attempt,
        delivered,
        message,
        retryable,
    }
}
