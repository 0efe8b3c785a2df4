//! Passes the prefix of a request's message to tonic before the message.
//!
//! tonic reserves the message's length in addition to what it has buffered. If the message came in the same frame as its prefix, it would
//! be copied a second time, into a buffer of twice its size.

use std::pin::Pin;
use std::task::{ready, Context, Poll};

use bytes::Bytes;
use hyper::body::{self, Frame};
use tonic::body::Body;
use tonic::Status;

use super::compression::PREFIX_BYTES;

/// A request's body whose first frame is split behind the prefix.
pub(super) struct PrefixFirst {
    body: Body,
    is_split: bool,
    /// The rest of the first frame.
    rest: Bytes,
}

impl PrefixFirst {
    pub(super) fn wrap(body: Body) -> Body {
        Body::new(Self { body, is_split: false, rest: Bytes::new() })
    }
}

impl body::Body for PrefixFirst {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if !self.rest.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.rest)))));
        }
        let mut next = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let data = next.as_mut().and_then(|frame| frame.as_mut().ok()?.data_mut());
        if let (Some(data), false) = (data, std::mem::replace(&mut self.is_split, true)) {
            self.rest = data.split_off(data.len().min(PREFIX_BYTES));
        }
        Poll::Ready(next)
    }
}

#[cfg(test)]
mod tests {
    use futures::{stream, StreamExt};
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    async fn passed_on(frames: &'static [&'static str]) -> Vec<Bytes> {
        let frames = frames.iter().map(|data| Ok::<_, Status>(Frame::data(Bytes::from(*data))));
        let body = PrefixFirst::wrap(Body::new(StreamBody::new(stream::iter(frames))));
        body.into_data_stream().map(|data| data.expect("no error")).collect().await
    }

    #[tokio::test]
    async fn only_the_first_frame_is_split_and_no_byte_is_lost() {
        assert_eq!(passed_on(&["12345message", "and its end"]).await, ["12345", "message", "and its end"]);
        assert_eq!(passed_on(&["12345", "message"]).await, ["12345", "message"]);
        assert_eq!(passed_on(&["12", "345message"]).await, ["12", "345message"]);
        assert!(passed_on(&[]).await.is_empty());
    }
}
