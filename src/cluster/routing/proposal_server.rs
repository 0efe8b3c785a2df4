//! Server side of the `Proposals` stream (client side: `proposal_client`). Commits each proposal independently and
//! responds as soon as it is committed.

use std::future::{Future, ready};
use std::pin::pin;
use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use proto::everstep::peer::v1 as peer;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::proposal_client::{BATCH_MAX, IN_FLIGHT_MAX};

/// Serves a peer's stream of proposals. `commit` returns `None` if this node accepts no more proposals from the stream.
/// The stream then ends at once, as it does after an unreadable message, because the peer's later proposals would never
/// be read.
pub(crate) fn serve<C, F>(
    frames: Streaming<peer::ProposalFrame>,
    commit: C,
) -> impl Stream<Item = Result<peer::OutcomeFrame, Status>> + Send
where
    C: Fn(peer::ProposeRequest) -> Option<F> + Send + 'static,
    F: Future<Output = peer::ProposeResponse> + Send + 'static,
{
    let (replies, queue) = mpsc::channel(IN_FLIGHT_MAX);
    let (broken, why) = oneshot::channel();
    tokio::spawn(async move {
        if let Err(status) = receive(frames, commit, replies).await {
            // The send fails if the whole connection is lost, in which case nobody needs the error.
            broken.send(status).ok();
        }
    });
    let answers = ReceiverStream::new(queue).ready_chunks(BATCH_MAX);
    let answers = answers.map(|outcomes| Ok(peer::OutcomeFrame { outcomes }));
    // An error ends the response, even if some proposals are still being committed.
    let end = stream::once(why).filter_map(|why| ready(why.ok().map(Err)));
    stream::select(answers, end)
}

/// Reads proposals and spawns their commits, until the peer closes either direction of the stream. Returns an error if
/// this node ends the stream.
async fn receive<C, F>(
    mut frames: Streaming<peer::ProposalFrame>,
    commit: C,
    replies: mpsc::Sender<peer::NumberedOutcome>,
) -> Result<(), Status>
where
    C: Fn(peer::ProposeRequest) -> Option<F>,
    F: Future<Output = peer::ProposeResponse> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let mut answers_closed = pin!(replies.closed());
    loop {
        let frame = tokio::select! {
            frame = frames.message() => frame?,
            () = &mut answers_closed => return Ok(()),
        };
        let Some(frame) = frame else { return Ok(()) };
        for peer::NumberedProposal { id, request } in frame.proposals {
            let Ok(permit) = permits.clone().acquire_owned().await else { return Ok(()) };
            let Some(committed) = commit(request.unwrap_or_default()) else {
                return Err(Status::unavailable("this node accepts no more proposals on this stream"));
            };
            let replies = replies.clone();
            // A task for each proposal: a shard that waits for its quorum must not delay the others.
            tokio::spawn(async move {
                let response = Some(committed.await);
                replies.send(peer::NumberedOutcome { id, response }).await.ok();
                drop(permit);
            });
        }
    }
}
