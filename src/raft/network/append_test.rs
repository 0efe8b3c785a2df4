//! Tests streams whose follower responds late, or stops responding at the worst moments.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use openraft::raft::AppendEntriesRequest;
use proto::everstep::peer::v1 as peer;
use proto::everstep::peer::v1::raft_server::{Raft, RaftServer};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::append;
use super::connection::Connection;
use super::control::Control;
use crate::storage::LogId;
use crate::types::TypeConfig;
use crate::{Identity, PeerDirectory, codec};

const SHARD: u32 = 0;
/// A timeout longer than any response takes on a busy machine.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Much longer than any stream in these tests may take.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A server that answers the first `answers` requests of a stream and then stays silent, without even ending the stream, as if the network
/// had lost everything after that.
#[derive(Default)]
struct Peer {
    answers: usize,
    delay: Duration,
    /// Has a receiver for each open control stream.
    controls: watch::Sender<()>,
}

#[tonic::async_trait]
impl Raft for Peer {
    async fn control(
        &self,
        request: Request<Streaming<peer::ControlRequest>>,
    ) -> Result<Response<BoxStream<peer::ControlReply>>, Status> {
        let open = (request, self.controls.subscribe());
        Ok(Response::new(Box::pin(futures::stream::once(async move {
            let _open = open;
            std::future::pending().await
        }))))
    }

    async fn append(
        &self,
        request: Request<Streaming<peer::AppendRequest>>,
    ) -> Result<Response<BoxStream<peer::AppendReply>>, Status> {
        let delay = self.delay;
        let flushed = move |request: Result<peer::AppendRequest, Status>| async move {
            tokio::time::sleep(delay).await;
            let flushed = peer::append_reply::Flushed { last: request?.previous };
            Ok(peer::AppendReply { result: Some(peer::append_reply::Result::Flushed(flushed)), ..Default::default() })
        };
        let answers = request.into_inner().then(flushed).take(self.answers);
        Ok(Response::new(Box::pin(answers.chain(futures::stream::pending()))))
    }

    async fn install_snapshot(
        &self,
        _request: Request<Streaming<peer::SnapshotChunk>>,
    ) -> Result<Response<peer::SnapshotReply>, Status> {
        Err(Status::unimplemented("not in this test"))
    }
}

struct At(String);

impl PeerDirectory for At {
    fn address(&self, _node: u64) -> Option<String> {
        Some(self.0.clone())
    }
}

async fn connection_to(peer: Peer) -> Arc<Connection> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let server = tonic::transport::Server::builder().add_service(RaftServer::new(peer));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let identity = Identity::new(1, "test").expect("a plain name");
    Arc::new(Connection::new(identity, 2, Arc::new(At(address))))
}

fn request(index: u64) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: codec::vote_from_peer(Some(&peer::Vote { term: 1, node: 1, committed: true })),
        prev_log_id: Some(codec::log_id_from_store(LogId { term: 1, leader: 1, index })),
        leader_commit: None,
        entries: Vec::new(),
    }
}

async fn open(
    connection: Arc<Connection>,
    appended: watch::Receiver<u64>,
    mut input: impl futures::Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    answer_timeout: Duration,
) -> impl futures::Stream<Item = append::Item> {
    let source = append::Source { shard: SHARD, appended, recipients: Arc::default() };
    let first = source.first_request(&mut input).await.expect("there is a request");
    append::open(connection, source, first, input, answer_timeout).await.expect("it opens")
}

/// Sends `requests` requests on a stream to a server that responds only to the first `answers`. Returns whether each
/// result was a success, and whether the connection was replaced.
async fn outcome(answers: usize, requests: u64) -> (Vec<bool>, bool) {
    let connection = connection_to(Peer { answers, ..Peer::default() }).await;
    let epoch = connection.connect().expect("an address").epoch;
    let input = futures::stream::iter((1..=requests).map(request));
    let (_log, appended) = watch::channel(0);
    let results = open(connection.clone(), appended, input, ANSWER_TIMEOUT).await;
    let items = tokio::time::timeout(TEST_TIMEOUT, results.map(|item| matches!(item, Ok(Ok(_)))).collect::<Vec<_>>());
    (items.await.expect("it ends"), connection.connect().expect("an address").epoch > epoch)
}

#[tokio::test]
async fn a_stream_whose_end_is_lost_ends_all_the_same() {
    assert_eq!(outcome(2, 2).await, (vec![true, true], true));
}

#[tokio::test]
async fn a_stream_whose_answers_are_lost_fails() {
    assert_eq!(outcome(1, 2).await, (vec![true, false], true));
}

/// Runs a stream with two requests and a pause between them. Fails if that ends the stream or replaces the connection.
async fn pause_between_requests(pause: Duration, delay: Duration) {
    let connection = connection_to(Peer { answers: 2, delay, ..Peer::default() }).await;
    let epoch = connection.connect().expect("an address").epoch;
    let (requests, input) = tokio::sync::mpsc::channel(1);
    requests.send(request(1)).await.expect("it is open");
    let input = tokio_stream::wrappers::ReceiverStream::new(input);
    let (_log, appended) = watch::channel(0);
    let results = open(connection.clone(), appended, input, ANSWER_TIMEOUT).await;
    let mut results = Box::pin(results);
    assert!(matches!(results.next().await, Some(Ok(Ok(_)))));
    let silent = tokio::time::timeout(pause, results.next()).await;
    assert!(silent.is_err(), "an idle stream must not end: {silent:?}");
    requests.send(request(2)).await.expect("it is open");
    let answer = results.next().await;
    assert!(matches!(answer, Some(Ok(Ok(_)))), "{answer:?}");
    assert_eq!(connection.connect().expect("an address").epoch, epoch);
}

#[tokio::test]
async fn a_stream_that_has_nothing_to_send_goes_on() {
    pause_between_requests(ANSWER_TIMEOUT * 3, Duration::ZERO).await;
}

#[tokio::test]
async fn a_request_after_a_pause_has_the_whole_time_for_its_answer() {
    pause_between_requests(ANSWER_TIMEOUT * 3 / 4, ANSWER_TIMEOUT / 2).await;
}

/// Offers two requests without entries to a slow follower, while the leader's log ends at `appended`. Returns the number of requests that
/// were taken before the first result, and the entry which that result names.
async fn first_result(appended: u64) -> (usize, Option<u64>) {
    let connection = connection_to(Peer { answers: 2, delay: ANSWER_TIMEOUT / 5, ..Peer::default() }).await;
    let (count, taken) = watch::channel(0);
    let input = futures::stream::iter([1, 2].map(request)).inspect(move |_| count.send_modify(|count| *count += 1));
    let (_log, appended) = watch::channel(appended);
    let results = open(connection, appended, input, TEST_TIMEOUT).await;
    let Some(Ok(Ok(last))) = Box::pin(results).next().await else { panic!("nothing was acknowledged") };
    let taken = *taken.borrow();
    (taken, last.map(|id| id.index))
}

#[tokio::test]
async fn without_new_entries_the_next_request_waits_for_the_answer() {
    assert_eq!(first_result(1).await, (1, Some(1)));
}

#[tokio::test]
async fn with_new_entries_the_next_request_does_not_wait() {
    assert_eq!(first_result(2).await, (2, Some(1)));
}

#[tokio::test]
async fn a_control_stream_without_answers_is_closed_at_the_peer() {
    let controls = watch::Sender::default();
    let connection = connection_to(Peer { controls: controls.clone(), ..Peer::default() }).await;
    let control = Control::new(connection, ANSWER_TIMEOUT);
    let call = |ttl| control.call(SHARD, peer::control_request::Kind::PreVote(Default::default()), ttl);
    let test = async {
        while controls.is_closed() {
            call(ANSWER_TIMEOUT / 100).await.expect_err("the peer is silent");
        }
        call(ANSWER_TIMEOUT).await.expect_err("the peer is silent");
        controls.closed().await;
    };
    tokio::time::timeout(TEST_TIMEOUT, test).await.expect("the stream is closed");
}
