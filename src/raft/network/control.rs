//! Sends small, urgent Raft messages (heartbeats, votes, leadership transfers) to one peer. All shards share one
//! stream. Responses may arrive in any order and are matched to their requests by id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use proto::everstep::peer::v1::{ControlReply, ControlRequest, control_reply, control_request};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::connection::Connection;
use super::silence::Silence;

const QUEUE_MAX: usize = 1024;

/// Reason why a control request got no response.
#[derive(Debug)]
pub enum Failure {
    Unreachable(String),
    Timeout(Duration),
}

pub struct Control {
    connection: Arc<Connection>,
    answer_timeout: Duration,
    link: Mutex<Option<Arc<Link>>>,
}

/// One control stream, with the requests that await a response on it.
struct Link {
    requests: mpsc::Sender<ControlRequest>,
    epoch: u64,
    next_id: AtomicU64,
    closed: AtomicBool,
    state: Mutex<LinkState>,
    /// Cancels the stream. A peer with a stalled disk would never end it, and would run out of connections.
    _reader: DropGuard,
}

#[derive(Default)]
struct LinkState {
    waiting: BTreeMap<u64, oneshot::Sender<Result<control_reply::Kind, String>>>,
    silence: Silence,
}

impl Control {
    pub fn new(connection: Arc<Connection>, answer_timeout: Duration) -> Self {
        Self { connection, answer_timeout, link: Mutex::default() }
    }

    pub async fn call(
        &self,
        shard: u32,
        kind: control_request::Kind,
        ttl: Duration,
    ) -> Result<control_reply::Kind, Failure> {
        if self.connection.is_cut() {
            return Err(Failure::Unreachable("cut off".to_owned()));
        }
        let link = self.link().map_err(Failure::Unreachable)?;
        metrics::counter!("everstep_peer_requests_total", "kind" => "control").increment(1);
        let (id, answer) = link.register();
        let request = ControlRequest { id, shard, kind: Some(kind) };
        if link.requests.try_send(request).is_err() {
            link.forget(id);
            self.discard(&link);
            return Err(Failure::Unreachable("the control stream is closed or full".to_owned()));
        }
        let guard = Forget { link: &link, id };
        let answered = tokio::time::timeout(ttl, answer).await;
        drop(guard);
        match answered {
            _ if self.connection.is_cut() => Err(Failure::Unreachable("cut off".to_owned())),
            Ok(Ok(Ok(kind))) => Ok(kind),
            Ok(Ok(Err(failure))) => Err(Failure::Unreachable(failure)),
            Ok(Err(_)) => Err(Failure::Unreachable("the control stream broke".to_owned())),
            Err(_) => {
                if link.silent_for() > self.answer_timeout {
                    self.discard(&link);
                }
                Err(Failure::Timeout(ttl))
            }
        }
    }

    fn link(&self) -> Result<Arc<Link>, String> {
        let mut current = self.link.lock();
        if let Some(link) = current.as_ref().filter(|link| !link.closed.load(Ordering::Acquire)) {
            return Ok(link.clone());
        }
        let connected = self.connection.connect()?;
        let (requests, queue) = mpsc::channel(QUEUE_MAX);
        let request = self.connection.request(ReceiverStream::new(queue));
        let dropped = CancellationToken::new();
        let link = Arc::new(Link {
            requests,
            epoch: connected.epoch,
            next_id: AtomicU64::new(1),
            closed: AtomicBool::new(false),
            state: Mutex::new(LinkState::default()),
            _reader: dropped.clone().drop_guard(),
        });
        tokio::spawn(dropped.run_until_cancelled_owned(read(connected.client, request, Arc::downgrade(&link))));
        *current = Some(link.clone());
        Ok(link)
    }

    /// Drops an unresponsive control stream, together with its connection.
    fn discard(&self, link: &Arc<Link>) {
        link.closed.store(true, Ordering::Release);
        self.connection.discard(link.epoch);
        let mut current = self.link.lock();
        current.take_if(|current| Arc::ptr_eq(current, link));
    }
}

impl Link {
    fn register(&self) -> (u64, oneshot::Receiver<Result<control_reply::Kind, String>>) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        let mut state = self.lock();
        state.waiting.insert(id, sender);
        state.silence.request_sent();
        (id, receiver)
    }

    fn forget(&self, id: u64) {
        self.lock().waiting.remove(&id);
    }

    fn silent_for(&self) -> Duration {
        self.lock().silence.elapsed()
    }

    fn answer(&self, reply: ControlReply) {
        let waiting = {
            let mut state = self.lock();
            // A late response does not end the silence, because a new connection may take a quicker path.
            let Some(waiting) = state.waiting.remove(&reply.id) else { return };
            let others_wait = !state.waiting.is_empty();
            state.silence.answer_received(others_wait);
            waiting
        };
        let answer = match reply.kind {
            Some(control_reply::Kind::Failure(failure)) => Err(failure),
            Some(kind) => Ok(kind),
            None => Err("empty answer".to_owned()),
        };
        // Fails if the caller has timed out.
        waiting.send(answer).ok();
    }

    fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.lock().waiting.clear();
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, LinkState> {
        self.state.lock()
    }
}

/// A guard that removes a request from the waiting list, even if the caller is cancelled.
struct Forget<'l> {
    link: &'l Link,
    id: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.link.forget(self.id);
    }
}

type Client = proto::everstep::peer::v1::raft_client::RaftClient<tonic::transport::Channel>;

async fn read(
    mut client: Client,
    request: tonic::Request<ReceiverStream<ControlRequest>>,
    link: std::sync::Weak<Link>,
) {
    match client.control(request).await {
        Ok(replies) => {
            let mut replies = replies.into_inner();
            while let Ok(Some(reply)) = replies.message().await {
                let Some(link) = link.upgrade() else { return };
                link.answer(reply);
            }
        }
        Err(status) => tracing::debug!(%status, "the peer refused the control stream"),
    }
    if let Some(link) = link.upgrade() {
        link.close();
    }
}
