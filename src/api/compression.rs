//! Compresses responses with gzip for clients that compress their requests, as the SDKs do by default.
//!
//! tonic's built-in compression is not used: it has a fixed level of 6, also runs on data that does not shrink, and
//! blocks a runtime thread that may have heartbeats to send.

use std::cell::RefCell;

use bytes::Bytes;
use everstep_base::blocking;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::BodyExt;
use hyper::body::Frame;
use libdeflater::{CompressionLvl, Compressor};
use tonic::body::Body;

/// Smaller messages are never compressed: they fit into one packet.
const MESSAGE_BYTES_MIN: usize = 1400;
/// Messages above this size are compressed only if a sample of them shrinks. Encrypted payloads do not shrink, and take
/// the longest to compress.
const UNSAMPLED_BYTES_MAX: usize = 16 << 10;
const SAMPLE_BYTES: usize = 2 << 10;
/// Compressing a message above this size takes a millisecond or more, so the thread first hands its other async tasks
/// to another thread.
const INLINE_BYTES_MAX: usize = 256 << 10;
/// Size of gRPC's message prefix: one byte that is 1 for a compressed message, then the length as a big-endian u32.
pub(super) const PREFIX_BYTES: usize = 5;

/// Returns true if the response should be compressed: the client accepts gzip and has compressed its own request. As in
/// gRPC for Go, accepting gzip is not enough, because some clients advertise it even on a network that is fast enough
/// without compression.
pub(super) fn is_wanted(request: &HeaderMap) -> bool {
    let header = |name| request.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    header("grpc-encoding") == "gzip" && header("grpc-accept-encoding").split(',').any(|name| name.trim() == "gzip")
}

/// Compresses the first message of a response, if that makes it smaller. Temporal's RPCs are unary, so their responses
/// have only one message.
pub(super) fn compress(mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().insert("grpc-encoding", HeaderValue::from_static("gzip"));
    let mut is_first = true;
    let compress_first = move |frame: Frame<Bytes>| match std::mem::take(&mut is_first) {
        true => frame.map_data(|data| compressed(&data).unwrap_or(data)),
        false => frame,
    };
    response.map(|body| Body::new(body.map_frame(compress_first)))
}

/// Compresses a length-prefixed gRPC message. Returns `None` if compression does not pay, or if `data` is not exactly
/// one uncompressed message.
fn compressed(data: &[u8]) -> Option<Bytes> {
    let (&[0, ref length @ ..], message) = data.split_first_chunk::<PREFIX_BYTES>()? else { return None };
    if u32::from_be_bytes(*length) as usize != message.len() || !may_shrink(message) {
        return None;
    }
    let mut smaller = vec![0; data.len()];
    let mut work = || gzip(message, &mut smaller[PREFIX_BYTES..]);
    let length = if message.len() > INLINE_BYTES_MAX { blocking::in_place(work) } else { work() }?;
    smaller[0] = 1;
    smaller[1..PREFIX_BYTES].copy_from_slice(&u32::try_from(length).ok()?.to_be_bytes());
    smaller.truncate(PREFIX_BYTES + length);
    smaller.shrink_to_fit();
    Some(smaller.into())
}

fn may_shrink(message: &[u8]) -> bool {
    if message.len() <= UNSAMPLED_BYTES_MAX {
        return message.len() >= MESSAGE_BYTES_MIN;
    }
    let sample = &message[message.len() / 2..][..SAMPLE_BYTES];
    gzip(sample, &mut [0; SAMPLE_BYTES * 9 / 10]).is_some()
}

/// Compresses `data` into `output`. Returns the compressed length, or `None` if it does not fit.
fn gzip(data: &[u8], output: &mut [u8]) -> Option<usize> {
    thread_local! {
        static COMPRESSOR: RefCell<Compressor> = RefCell::new(Compressor::new(CompressionLvl::new(1).unwrap_or_default()));
    }
    COMPRESSOR.with_borrow_mut(|compressor| compressor.gzip_compress(data, output).ok())
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use futures::stream;
    use http_body_util::StreamBody;
    use hyper::body::Body as _;
    use tonic::Status;

    use super::*;

    fn with_prefix(message: &[u8]) -> Bytes {
        [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
    }

    fn text(bytes: usize) -> Vec<u8> {
        (0..).flat_map(|number| format!("order {number}, ").into_bytes()).take(bytes).collect()
    }

    fn random(bytes: usize) -> Vec<u8> {
        (0..bytes).map(|_| rand::random()).collect()
    }

    /// Returns the bytes that a client receives for a response body made of these frames.
    async fn sent(parts: Vec<Bytes>) -> Bytes {
        let frames = parts.into_iter().map(|part| Ok::<_, Status>(Frame::data(part)));
        let response = compress(Response::new(Body::new(StreamBody::new(stream::iter(frames)))));
        response.into_body().collect().await.expect("no error").to_bytes()
    }

    #[test]
    fn only_clients_that_compress_get_compressed_responses() {
        for (encoding, accepted, wanted) in [
            (None, Some("identity,gzip"), false),
            (Some("identity"), Some("identity,gzip"), false),
            (Some("gzip"), Some("identity,gzip"), true),
            (Some("gzip"), Some("identity, deflate, gzip"), true),
            (Some("gzip"), Some("identity"), false),
            (Some("gzip"), None, false),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in [("grpc-encoding", encoding), ("grpc-accept-encoding", accepted)] {
                value.map(|value| headers.insert(name, HeaderValue::from_static(value)));
            }
            assert_eq!(is_wanted(&headers), wanted, "{headers:?}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn text_of_any_size_shrinks_and_reads_the_same() {
        for bytes in [MESSAGE_BYTES_MIN, UNSAMPLED_BYTES_MAX, UNSAMPLED_BYTES_MAX + 1, INLINE_BYTES_MAX + 1] {
            let sent = sent(vec![with_prefix(&text(bytes))]).await;
            let (prefix, message) = sent.split_at(PREFIX_BYTES);
            assert_eq!(prefix, [&[1][..], &(message.len() as u32).to_be_bytes()].concat());
            assert!(message.len() < bytes / 2, "{} of {bytes} bytes", message.len());
            let mut read = Vec::new();
            flate2::read::GzDecoder::new(message).read_to_end(&mut read).expect("it is gzip");
            assert!(read == text(bytes));
        }
    }

    #[test]
    fn small_and_encrypted_messages_stay_as_they_are() {
        for message in [Vec::new(), text(MESSAGE_BYTES_MIN - 1), random(UNSAMPLED_BYTES_MAX), random(64 << 10)] {
            assert_eq!(compressed(&with_prefix(&message)), None, "{} bytes", message.len());
        }
        assert!(!may_shrink(&random(64 << 10)), "the sample shows it");
    }

    #[tokio::test]
    async fn a_message_split_across_frames_is_not_compressed() {
        let payload = with_prefix(&text(10_000));
        let parts = [with_prefix(&[text(5000), payload.to_vec()].concat()).slice(..PREFIX_BYTES + 5000), payload];
        assert!(sent(parts.to_vec()).await == parts.concat());
    }

    /// gRPC clients expect an error response to consist of headers only, so compression must not add a body.
    #[test]
    fn an_error_still_has_no_body() {
        assert!(compress(Status::not_found("no such workflow").into_http()).body().is_end_stream());
    }
}
