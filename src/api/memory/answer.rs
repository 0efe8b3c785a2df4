//! Counts a large response against the response memory pool until it has been written to its connection.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Frame;
use proto::Message;
use tonic::body::Body;

use super::{LARGE_BYTES, Memory, Reservation};

impl Memory {
    /// Charges a large response to the response pool. This never waits for capacity, so a client that stops reading
    /// delays only other large reads, and never the delivery of a task to a worker.
    pub(crate) fn count<M: Message>(&self, mut response: tonic::Response<M>) -> tonic::Response<M> {
        let bytes = response.get_ref().encoded_len();
        if bytes >= LARGE_BYTES {
            response.extensions_mut().insert(Arc::new(self.answers.charge(bytes)));
        }
        response
    }

    /// Charges a large response body of the HTTP API to the response pool, until its bytes are dropped.
    pub(crate) fn count_bytes(&self, data: Bytes) -> Bytes {
        match data.len() {
            bytes if bytes < LARGE_BYTES => data,
            bytes => Bytes::from_owner(Counted { data, _reservation: Arc::new(self.answers.charge(bytes)) }),
        }
    }
}

/// Ties a response's memory reservation to its body bytes, which HTTP/2 buffers until the client's flow-control window
/// lets them through.
pub(crate) fn hold_until_sent(mut response: http::Response<Body>) -> http::Response<Body> {
    let Some(reservation) = response.extensions_mut().remove::<Arc<Reservation>>() else { return response };
    let hold = move |frame: Frame<Bytes>| {
        frame.map_data(|data| Bytes::from_owner(Counted { data, _reservation: reservation.clone() }))
    };
    response.map(|body| Body::new(body.map_frame(hold)))
}

struct Counted {
    data: Bytes,
    _reservation: Arc<Reservation>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;

    use super::*;
    use crate::call::Call;

    #[tokio::test(start_paused = true)]
    async fn an_unread_response_makes_large_reads_wait() {
        let memory = Memory::new(16 << 20);
        let (_, message, extensions) = memory.count(tonic::Response::new(Bytes::from(vec![0; 1 << 20]))).into_parts();
        let mut response = http::Response::new(Body::new(Full::new(message)));
        *response.extensions_mut() = extensions;
        let unsent = hold_until_sent(response).into_body().frame().await;

        let call = Call::new(tonic::Request::new(()));
        assert!(memory.reserve_answer(&call, LARGE_BYTES).await.is_err());
        assert!(memory.reserve_answer(&call, LARGE_BYTES - 1).await.is_ok());
        drop(unsent);
        assert!(memory.reserve_answer(&call, LARGE_BYTES).await.is_ok());
    }
}
