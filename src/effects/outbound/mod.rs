//! Sends a shard's due requests: completion callbacks, and the requests of Nexus operations. Due requests are rows of
//! the shard, so a new leader continues. A request whose result was not committed is sent again: delivery is at least
//! once.
//!
//! ```text
//!   effect ─► table, a few rows per destination ─► permit ─► Sender::send ─► commit the result
//! ```

pub mod http;
mod permits;

use std::collections::HashSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use everstep_cluster::{Router, Target};
use everstep_raft::UnderWay;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use permits::PermitResult;
pub use permits::{Permit, Permits};
use statemachine::op::{Op, answer, op};
use statemachine::tables::OutboundKey;
use statemachine::{Fault, Reject, budget};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// Number of rows read at a time.
const PAGE_ROWS: usize = 1024;
/// Interval between scans of the table, in case an Effect was lost.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for proposing a request's result.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay after a failed read or a result that was not committed, and between checks of an open breaker.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of requests per shard without a committed result.
const UNDER_WAY_MAX: usize = 1024;

/// Sends the requests of one table.
pub trait Sender<const TABLE: u8>: Send + Sync + 'static {
    fn permits(&self) -> &Arc<Permits>;

    /// Returns the name under which the requests of a stored destination count.
    fn counted_as(destination: &str) -> String {
        destination.to_owned()
    }

    /// Sends one request, and commits its result. Returns `false` if the request may still be due.
    fn send(
        &self,
        shard: u32,
        key: &OutboundKey<TABLE>,
        permit: Permit,
    ) -> impl Future<Output = Result<bool, Fault>> + Send;
}

/// Sends the shard's due requests. Runs while this node leads the shard.
pub(super) async fn send_due<const TABLE: u8, S: Sender<TABLE>>(
    shard: u32,
    router: Arc<Router>,
    sender: Arc<S>,
    ready: Arc<Notify>,
) {
    let permits = sender.permits().clone();
    let (known, under_way) = (HashSet::new(), FuturesUnordered::new());
    let mut queue = Queue { shard, router, sender, after: None, is_waiting: false, known, under_way };
    loop {
        let released = permits.released();
        tokio::pin!(released);
        // Subscribe before acquiring permits, so that a permit released in between still wakes this loop.
        released.as_mut().enable();
        if let Err(fault) = queue.start_requests() {
            tracing::error!(shard, %fault, "cannot read the callbacks or Nexus requests");
        }
        let is_waiting = std::mem::take(&mut queue.is_waiting);
        let scan = sleep(if is_waiting { RETRY_DELAY } else { SCAN_INTERVAL });
        tokio::pin!(scan);
        // A finished request frees no row that a scan has passed over, unless requests are waiting.
        loop {
            tokio::select! {
                () = ready.notified() => break,
                () = &mut released, if is_waiting => break,
                () = &mut scan => break,
                Some((key, is_settled)) = queue.under_way.next() => {
                    queue.known.remove(&key);
                    if is_waiting || !is_settled {
                        break;
                    }
                }
            }
        }
    }
}

/// The state of one shard's requests.
struct Queue<const TABLE: u8, S> {
    shard: u32,
    router: Arc<Router>,
    sender: Arc<S>,
    /// The last destination served before the node ran out of permits. The next scan begins after it, so that
    /// destinations take turns.
    after: Option<String>,
    /// Set if the last scan may have left due requests unsent.
    is_waiting: bool,
    known: HashSet<OutboundKey<TABLE>>,
    under_way: FuturesUnordered<BoxFuture<'static, (OutboundKey<TABLE>, bool)>>,
}

impl<const TABLE: u8, S: Sender<TABLE>> Queue<TABLE, S> {
    /// Starts as many requests as there are permits.
    fn start_requests(&mut self) -> Result<(), Fault> {
        // With a full disk the result could not be stored, and the request would be sent again.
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

    /// Starts requests for destinations after `after`. Returns `false` if no further request may begin.
    fn start_requests_after(&mut self, mut after: Option<String>) -> Result<bool, Fault> {
        let (mut served, permits) = (after.clone(), self.sender.permits().clone());
        loop {
            let Some(rows) = self.router.directory.local(self.shard) else { return Ok(true) };
            let page = OutboundKey::page(&rows, after.as_deref(), permits.per_destination(), PAGE_ROWS)?;
            // A destination that fills its part of the page may have more rows.
            self.is_waiting |= page.ready.len() >= permits.per_destination();
            for key in page.ready {
                if self.known.contains(&key) {
                    continue;
                }
                let directory = &self.router.directory;
                let Some(under_way) = directory.outbound(self.shard).begin().filter(|_| directory.leads(self.shard))
                else {
                    self.is_waiting = true;
                    return Ok(false);
                };
                let acquired = match self.under_way.len() < UNDER_WAY_MAX {
                    true => permits.acquire(S::counted_as(&key.destination)),
                    false => PermitResult::NodeBusy,
                };
                match acquired {
                    PermitResult::Permit(permit) => {
                        served = Some(key.destination.clone());
                        self.start(key, permit, under_way);
                    }
                    PermitResult::DestinationBusy | PermitResult::BreakerOpen => self.is_waiting = true,
                    PermitResult::NodeBusy => {
                        (self.after, self.is_waiting) = (served, true);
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

    fn start(&mut self, key: OutboundKey<TABLE>, permit: Permit, under_way: UnderWay) {
        self.known.insert(key.clone());
        let (shard, sender) = (self.shard, self.sender.clone());
        let request = async move {
            let sent = sender.send(shard, &key, permit).await;
            drop(under_way);
            let is_settled = sent.unwrap_or_else(|fault| {
                tracing::error!(shard, %fault, "cannot read a callback or a Nexus request");
                false
            });
            if !is_settled {
                sleep(RETRY_DELAY).await;
            }
            (key, is_settled)
        };
        self.under_way.push(request.boxed());
    }
}

/// Proposes a request's result until it is committed or this node loses the shard's leadership. Retrying only the
/// proposal keeps a temporary loss of quorum from repeating the request. Returns whether the shard has accepted it,
/// or an error if the result has too many parts for the log.
pub(super) async fn commit(shard: u32, router: &Router, result: op::Kind) -> Result<bool, Reject> {
    let op = Op { kind: Some(result) };
    loop {
        match router.propose(Target::Shard(shard), &op, Instant::now() + PROPOSE_TIMEOUT).await {
            Ok(committed) => {
                let Some(answer::Kind::Reject(reject)) = committed.answer.kind else { return Ok(true) };
                let reject = Reject::from(reject);
                return if budget::is_too_heavy(&reject) { Err(reject) } else { Ok(false) };
            }
            Err(error) => tracing::debug!(shard, %error, "the result of a request was not committed; retrying"),
        }
        sleep(RETRY_DELAY).await;
        if !router.directory.leads(shard) || router.directory.is_retired(shard) {
            return Ok(false);
        }
    }
}
