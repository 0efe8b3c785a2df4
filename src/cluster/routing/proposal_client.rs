//! Client side of the `Proposals` stream, which forwards proposals to leaders on other nodes. There is one stream per
//! peer. It carries batches of requests and responses in any order, which is several times cheaper than one RPC per
//! proposal. The server side is `proposal_server`.
//!
//! When one direction of a stream ends, the other direction is closed too, so that no request is sent whose response
//! cannot arrive. Proposals that have no response by then have an unknown outcome. The router retries them, and the
//! shard recognises ops that were already committed. Keepalive pings detect a silent peer (`peers`).
//!
//! An old request may also be stuck in the network, and arrive after a retry was refused and the client got an error.
//! Two rules keep such a request from being committed: each proposal names the Raft term in which it is valid, and each
//! new stream invalidates the earlier streams (`sessions`).

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use futures::StreamExt;
use parking_lot::Mutex;
use proto::Message;
use proto::everstep::peer::v1 as peer;
use proto::everstep::peer::v1::cluster_client::ClusterClient;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Streaming};

use super::sessions::Session;
use crate::Peer;

/// Maximum number of in-flight proposals per peer. Further proposals wait.
pub(crate) const IN_FLIGHT_MAX: usize = 1024;
/// Maximum number of proposals or responses per stream message. A batch of the largest proposals still fits the message
/// size limit.
pub(crate) const BATCH_MAX: usize = 8;
/// Maximum size of a proposal on the stream. Larger proposals use the unary `Propose` RPC.
const REQUEST_BYTES_MAX: usize = 1 << 20;

type Answered = Result<peer::ProposeResponse, Failure>;

/// Why a forwarded proposal got no response.
#[derive(Debug, Clone)]
pub(crate) enum Failure {
    /// The request did not reach the node.
    Unsent,
    /// The request needs the unary `Propose` RPC: it is too large, or the node runs a version without streams.
    NeedsUnaryCall,
    /// The op may have been committed.
    Unknown(String),
}

/// Streams to the other nodes. A stream is opened when first needed and reopened after it broke.
pub(crate) struct ProposalClient {
    streams: Mutex<PeerStreams>,
    /// A random number that identifies this process, so that peers can tell its streams from those before a restart.
    process: u64,
}

#[derive(Default)]
struct PeerStreams {
    open: BTreeMap<u64, Arc<PeerStream>>,
    /// Number of streams opened so far.
    opened: u64,
}

impl Default for ProposalClient {
    fn default() -> Self {
        Self { streams: Mutex::default(), process: rand::random() }
    }
}

struct PeerStream {
    requests: mpsc::Sender<peer::NumberedProposal>,
    next_id: AtomicU64,
    /// The callers that wait for a response, by proposal id. `None` once the stream has ended.
    waiting: Mutex<Option<HashMap<u64, oneshot::Sender<Answered>>>>,
}

impl ProposalClient {
    pub(crate) async fn call(&self, node: u64, client: ClusterClient<Peer>, request: peer::ProposeRequest) -> Answered {
        if request.encoded_len() > REQUEST_BYTES_MAX {
            return Err(Failure::NeedsUnaryCall);
        }
        let stream = self.stream(node, client);
        let id = stream.next_id.fetch_add(1, Ordering::Relaxed);
        let Some(mut answer) = stream.register(id) else { return Err(Failure::Unsent) };
        let _registered = PendingAnswer { stream: &stream, id };
        let broken = || Failure::Unknown(format!("the stream to node {node} broke"));
        tokio::select! {
            biased;
            sent = stream.requests.send(peer::NumberedProposal { id, request: Some(request) }) => {
                sent.map_err(|_| broken())?;
            }
            // The stream ended while this request waited for capacity in the send queue.
            ended = &mut answer => return match ended {
                Ok(Err(Failure::NeedsUnaryCall)) => Err(Failure::NeedsUnaryCall),
                _ => Err(Failure::Unsent),
            },
        }
        answer.await.unwrap_or_else(|_| Err(broken()))
    }

    fn stream(&self, node: u64, client: ClusterClient<Peer>) -> Arc<PeerStream> {
        let mut streams = self.streams.lock();
        if let Some(stream) = streams.open.get(&node).filter(|stream| stream.is_open()) {
            return stream.clone();
        }
        let (requests, queue) = mpsc::channel(IN_FLIGHT_MAX);
        let waiting = Mutex::new(Some(HashMap::new()));
        let stream = Arc::new(PeerStream { requests, next_id: AtomicU64::new(1), waiting });
        // The spawned task ends with the stream: when the peer closes it, or when the `PeerStream` is dropped.
        streams.opened += 1;
        let session = Session { process: self.process, number: streams.opened };
        tokio::spawn(run_stream(client, queue, Arc::downgrade(&stream), session));
        streams.open.insert(node, stream.clone());
        stream
    }
}

impl PeerStream {
    fn is_open(&self) -> bool {
        self.lock().is_some()
    }

    fn register(&self, id: u64) -> Option<oneshot::Receiver<Answered>> {
        let (sender, receiver) = oneshot::channel();
        self.lock().as_mut()?.insert(id, sender);
        Some(receiver)
    }

    fn is_waiting(&self, id: u64) -> bool {
        self.lock().as_ref().is_some_and(|waiting| waiting.contains_key(&id))
    }

    fn answered(&self, reply: peer::NumberedOutcome) {
        let waiting = self.lock().as_mut().and_then(|waiting| waiting.remove(&reply.id));
        if let Some(waiting) = waiting {
            // The send fails if the caller was cancelled, which is harmless.
            waiting.send(Ok(reply.response.unwrap_or_default())).ok();
        }
    }

    fn close(&self, failure: &Failure) {
        let waiting = self.lock().take();
        for (_, waiting) in waiting.into_iter().flatten() {
            waiting.send(Err(failure.clone())).ok();
        }
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Option<HashMap<u64, oneshot::Sender<Answered>>>> {
        self.waiting.lock()
    }
}

/// A guard that removes a proposal from the stream's `waiting` map when dropped, even if the caller is cancelled.
struct PendingAnswer<'l> {
    stream: &'l PeerStream,
    id: u64,
}

impl Drop for PendingAnswer<'_> {
    fn drop(&mut self) {
        if let Some(waiting) = self.stream.lock().as_mut() {
            waiting.remove(&self.id);
        }
    }
}

async fn run_stream(
    mut client: ClusterClient<Peer>,
    queue: mpsc::Receiver<peer::NumberedProposal>,
    stream: Weak<PeerStream>,
    session: Session,
) {
    let is_waiting = {
        let stream = stream.clone();
        move |proposal: &peer::NumberedProposal| stream.upgrade().is_some_and(|stream| stream.is_waiting(proposal.id))
    };
    let frames = ReceiverStream::new(queue).ready_chunks(BATCH_MAX).map(move |mut proposals| {
        // Skips proposals whose callers are gone.
        proposals.retain(&is_waiting);
        peer::ProposalFrame { proposals }
    });
    // `_answering` is dropped when the response stream ends, which ends the request stream too.
    let (_answering, ended) = oneshot::channel::<()>();
    let mut request = Request::new(frames.take_until(ended));
    session.put(request.metadata_mut());
    let failure = match client.proposals(request).await {
        Ok(replies) => read_answers(replies.into_inner(), &stream).await,
        Err(status) if crate::routing::router::refused_at_connect(&status) => Failure::Unsent,
        Err(status) if status.code() == Code::Unimplemented => Failure::NeedsUnaryCall,
        Err(status) => Failure::Unknown(status.to_string()),
    };
    if let Some(stream) = stream.upgrade() {
        stream.close(&failure);
    }
}

async fn read_answers(mut replies: Streaming<peer::OutcomeFrame>, stream: &Weak<PeerStream>) -> Failure {
    loop {
        let frame = match replies.message().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Failure::Unknown("the node closed the stream".to_owned()),
            Err(status) => return Failure::Unknown(status.to_string()),
        };
        let Some(stream) = stream.upgrade() else { return Failure::Unknown("this node is shutting down".to_owned()) };
        frame.outcomes.into_iter().for_each(|outcome| stream.answered(outcome));
    }
}
