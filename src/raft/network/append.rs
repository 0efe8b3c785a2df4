//! Streams one shard's log entries to one follower. Requests are pipelined: each is sent without waiting for earlier
//! responses.
//!
//! A new commit index normally travels with the next entries. It gets a request of its own only when the follower has
//! responded to everything, and either awaits an entry or gets no entries for `COMMIT_DELAY`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Future, Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, ConflictHint};
use proto::everstep::peer::v1 as peer;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::super::codec;
use super::super::types::TypeConfig;
use super::connection::Connection;
use super::recipients::{BeforeRead, Recipients};
use super::unanswered::{Sent, Unanswered};
use crate::periodic;

/// Maximum requests queued between openraft and the connection. Small, so that waiting entries are combined into larger requests.
const QUEUE_MAX: usize = 2;
/// How long a new commit index waits for entries to travel with, if the follower awaits none.
const COMMIT_DELAY: Duration = Duration::from_millis(20);

pub type Item = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;
type Pump = Pin<Box<dyn Future<Output = Result<(), RPCError<TypeConfig>>> + Send>>;

/// The log that a stream sends.
#[derive(Clone)]
pub struct Source {
    pub shard: u32,
    /// Index of the last entry in the leader's log.
    pub appended: watch::Receiver<u64>,
    pub recipients: Arc<Recipients>,
}

/// The request with which a stream begins.
pub struct FirstRequest {
    pub request: AppendEntriesRequest<TypeConfig>,
    pub read: BeforeRead,
    /// Saves the round trip of waiting for the stream to open. This is only for a node that has just responded, because
    /// a node that is down should not count as a recipient of the entries.
    pub is_sent_at_once: bool,
}

impl Source {
    /// Waits until there is something to send.
    pub async fn first_request(
        &self,
        input: &mut (impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin),
    ) -> Option<FirstRequest> {
        let read = self.recipients.before_read();
        Some(FirstRequest { request: input.next().await?, read, is_sent_at_once: false })
    }

    /// Encodes an append request and records `target` as a recipient of its entries. Fails if an entry may have been
    /// rewritten since it was read.
    fn message(
        &self,
        target: u64,
        request: &AppendEntriesRequest<TypeConfig>,
        read: BeforeRead,
    ) -> Result<peer::AppendRequest, RPCError<TypeConfig>> {
        if let (Some(first), Some(last)) = (request.entries.first(), request.entries.last())
            && !self.recipients.admit(target, first.log_id.index..=last.log_id.index, read)
        {
            return Err(RPCError::Network(NetworkError::from_string("an entry has been rewritten")));
        }
        match request.entries.is_empty() {
            true => metrics::counter!("everstep_peer_requests_total", "kind" => "commit").increment(1),
            false => metrics::counter!("everstep_peer_requests_total", "kind" => "entries").increment(1),
        }
        Ok(request_to_peer(self.shard, request))
    }
}

pub fn request_to_peer(shard: u32, request: &AppendEntriesRequest<TypeConfig>) -> peer::AppendRequest {
    peer::AppendRequest {
        shard,
        vote: Some(codec::vote_to_peer(&request.vote)),
        previous: request.prev_log_id.as_ref().map(codec::log_id_to_peer),
        entries: request.entries.iter().map(codec::entry_to_peer).collect(),
        committed: request.leader_commit.as_ref().map(codec::log_id_to_peer),
    }
}

pub fn result_from_peer(reply: peer::AppendReply) -> Item {
    match reply.result {
        Some(peer::append_reply::Result::Flushed(flushed)) => {
            Ok(Ok(flushed.last.as_ref().map(codec::log_id_from_peer)))
        }
        Some(peer::append_reply::Result::Conflict(id)) => {
            let hint = reply.hint.map(|hint| hint.entries.iter().map(codec::log_id_from_peer).collect());
            Ok(Err(AppendError::Conflict { log_id: codec::log_id_from_peer(&id), hint: hint.map(ConflictHint::new) }))
        }
        Some(peer::append_reply::Result::HigherVote(vote)) => {
            Ok(Err(AppendError::HigherVote(codec::vote_from_peer(Some(&vote)))))
        }
        None => Err(RPCError::Network(NetworkError::from_string("empty answer"))),
    }
}

/// State of one stream. Dropping it ends the stream in both directions.
struct Session {
    connection: Arc<Connection>,
    epoch: u64,
    /// Moves requests from openraft to the connection; `None` once openraft has ended the stream.
    pump: Option<Pump>,
    replies: Streaming<peer::AppendReply>,
    unanswered: watch::Sender<Unanswered>,
    answer_timeout: Duration,
    failed: bool,
}

/// Opens an append stream. It ends with the first error, or when `input` has ended and every request has its response.
pub async fn open<S>(
    connection: Arc<Connection>,
    mut source: Source,
    FirstRequest { request: first, read, is_sent_at_once }: FirstRequest,
    mut input: S,
    answer_timeout: Duration,
) -> Result<impl Stream<Item = Item> + Send, RPCError<TypeConfig>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    let unreachable = |why: String| RPCError::Unreachable(Unreachable::from_string(why));
    if connection.is_cut() {
        return Err(unreachable("cut off".to_owned()));
    }
    let mut connected = connection.connect().map_err(unreachable)?;
    let (requests, queue) = mpsc::channel(QUEUE_MAX);
    let target = connection.target();
    let send_first =
        || requests.try_send(source.message(target, &first, read)?).map_err(|error| unreachable(error.to_string()));
    if is_sent_at_once {
        send_first()?;
    }
    let call = connection.request(ReceiverStream::new(queue));
    let replies = match tokio::time::timeout(answer_timeout, connected.client.append(call)).await {
        Ok(Ok(replies)) => replies.into_inner(),
        Ok(Err(status)) => return Err(unreachable(status.to_string())),
        Err(_) => {
            connection.discard(connected.epoch);
            return Err(unreachable("timed out while opening a stream".to_owned()));
        }
    };
    if !is_sent_at_once {
        send_first()?;
    }
    let (unanswered, mut answers) = watch::channel(Unanswered::default());
    unanswered.send_modify(|unanswered| unanswered.add(Sent::Request));
    let mut last_sent = last_index(&first);
    let sent = unanswered.clone();
    let cut_off = connection.clone();
    let pump: Pump = Box::pin(async move {
        loop {
            // Delay pulling the next request from openraft: it is built on demand, with the newest commit index.
            tokio::select! {
                biased;
                _ = source.appended.wait_for(|last| Some(*last) > last_sent) => {}
                () = commit_is_due(&mut answers) => {}
            }
            let read = source.recipients.before_read();
            let Some(request) = input.next().await else { break };
            last_sent = last_index(&request);
            sent.send_modify(|unanswered| unanswered.add(Sent::Request));
            if cut_off.is_cut() {
                // Simulates a network partition: the request is lost, and no response arrives.
                std::future::pending::<()>().await;
            }
            if requests.send(source.message(target, &request, read)?).await.is_err() {
                break;
            }
        }
        sent.send_modify(|unanswered| unanswered.add(Sent::End));
        Ok(())
    });
    let session = Session {
        connection,
        epoch: connected.epoch,
        pump: Some(pump),
        replies,
        unanswered,
        answer_timeout,
        failed: false,
    };
    Ok(futures::stream::unfold(session, |mut session| async move {
        let item = session.next().await?;
        Some((item, session))
    }))
}

/// Waits until a commit index may be sent without entries.
async fn commit_is_due(answers: &mut watch::Receiver<Unanswered>) {
    let all_answered = answers.wait_for(|unanswered| unanswered.oldest().is_none());
    if all_answered.await.is_ok_and(|unanswered| unanswered.commit_can_wait) {
        tokio::time::sleep(COMMIT_DELAY).await;
    }
}

/// Returns the index at which the follower's log ends after this request.
fn last_index(request: &AppendEntriesRequest<TypeConfig>) -> Option<u64> {
    request.last_log_id().map(|id| id.index)
}

impl Session {
    /// Returns the follower's next response. The first one that is no acknowledgement ends the stream.
    async fn next(&mut self) -> Option<Item> {
        if self.failed {
            return None;
        }
        let item = self.answer().await?;
        self.failed = !matches!(item, Ok(Ok(_)));
        Some(item)
    }

    fn silence(&self) -> Duration {
        self.unanswered.borrow().silence.elapsed()
    }

    async fn answer(&mut self) -> Option<Item> {
        loop {
            let check = periodic::wait(self.answer_timeout.saturating_sub(self.silence()));
            tokio::select! {
                reply = self.replies.message() => {
                    let commit_can_wait = matches!(&reply, Ok(Some(reply)) if reply.commit_can_wait);
                    self.unanswered.send_modify(|unanswered| unanswered.remove_oldest(commit_can_wait));
                    return match reply {
                        Ok(Some(_)) if self.connection.is_cut() => {
                            Some(Err(RPCError::Unreachable(Unreachable::from_string("cut off"))))
                        }
                        Ok(Some(reply)) => {
                            self.connection.note_disk(reply.disk);
                            Some(result_from_peer(reply))
                        }
                        Ok(None) => None,
                        Err(status) => Some(Err(RPCError::Unreachable(Unreachable::from_string(status)))),
                    };
                }
                pumped = run(&mut self.pump) => {
                    self.pump = None;
                    if let Err(error) = pumped {
                        return Some(Err(error));
                    }
                }
                () = check => {
                    if self.silence() < self.answer_timeout {
                        continue;
                    }
                    self.connection.discard(self.epoch);
                    if self.unanswered.borrow().oldest() == Some(Sent::End) {
                        // Only the end of the stream was lost; every request has its response. End the stream here,
                        // because openraft sends nothing else to this node until it ends.
                        return None;
                    }
                    let why = format!("node {} does not answer", self.connection.target());
                    return Some(Err(RPCError::Unreachable(Unreachable::from_string(why))));
                }
            }
        }
    }
}

/// Drives the future that forwards requests to the connection. Never returns if that future has already finished.
async fn run(pump: &mut Option<Pump>) -> Result<(), RPCError<TypeConfig>> {
    match pump {
        Some(pump) => pump.await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_commit_index_waits_only_if_the_follower_allows_it() {
        for (commit_can_wait, delay) in [(false, Duration::ZERO), (true, COMMIT_DELAY)] {
            let mut unanswered = Unanswered::default();
            unanswered.add(Sent::Request);
            unanswered.remove_oldest(commit_can_wait);
            let began = tokio::time::Instant::now();
            commit_is_due(&mut watch::channel(unanswered).1).await;
            assert_eq!(began.elapsed(), delay);
        }
    }
}
