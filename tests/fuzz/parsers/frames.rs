//! What one node reads from another. Connections are pipes in memory.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Buf, Bytes};
use everstep::cluster::sessions::Session;
use everstep::frames::Connection;
use everstep::raft::{codec, Origin};
use http_body_util::BodyExt;
use prost::Message;
use proto::everstep::peer::v1::frame::{Header, Kind};
use proto::everstep::peer::v1::{Entry, Frame};
use tokio::io::{duplex, AsyncReadExt, AsyncWriteExt, DuplexStream};
use tonic::metadata::MetadataMap;

use crate::input::{parts, text, Choices};
use crate::messages::{Generator, Known};

const PIPE_BYTES: usize = 1 << 30;
/// Longer than any input takes.
const KEEPALIVE: Duration = Duration::from_secs(3600);
/// More than a map of HTTP headers holds, and less than a frame.
const MANY_HEADERS: usize = 40_000;

/// Input: each part is a frame. Both sides of a connection end when it closes, write only whole frames, and answer only
/// calls that were made.
pub fn connection(input: &[u8]) {
    let written: Vec<Vec<u8>> = parts(input).take(20).map(|part| frame(&mut Choices(part))).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("it needs no resources");
    runtime.block_on(async {
        let echo = async |request: axum::extract::Request| http::Response::new(request.into_body());
        let (ours, theirs) = duplex(PIPE_BYTES);
        let answering = Connection::answer(ours, KEEPALIVE, axum::Router::new().fallback(echo).into());
        let ((), answers) = tokio::join!(answering, exchange(theirs, &written));
        let is_head = |frame: &Frame| matches!(frame.kind, Some(Kind::Head(_)));
        let calls: BTreeSet<u64> =
            whole_frames(written.concat().into()).0.into_iter().filter(is_head).map(|frame| frame.call).collect();
        assert!(answers.into_iter().filter(is_head).all(|frame| calls.contains(&frame.call)));

        let (ours, theirs) = duplex(PIPE_BYTES);
        let calling = async {
            let response = Connection::to_call(ours, KEEPALIVE).call(http::Request::default()).await.ok()?;
            response.into_body().collect().await.ok()
        };
        tokio::join!(calling, exchange(theirs, &written));
    });
}

/// Returns a generated frame with its length, or any bytes.
fn frame(choices: &mut Choices<'_>) -> Vec<u8> {
    if choices.one_in(32) {
        return choices.0.to_vec();
    }
    let (call, has_many_headers) = (choices.of(&[1, 2, 0, u64::MAX]), choices.byte() == 200);
    let mut frame = Frame { call, ..Generator::new(choices, &Known::default()).message() };
    let headers = match &mut frame.kind {
        Some(Kind::Head(head)) => Some(head.headers.get_or_insert_default()),
        Some(Kind::End(trailers)) => Some(trailers),
        _ => None,
    };
    if let Some(headers) = headers.filter(|_| has_many_headers) {
        headers
            .headers
            .extend((0..MANY_HEADERS).map(|number| Header { name: number.to_string(), value: Bytes::new() }));
    }
    [(frame.encoded_len() as u32).to_be_bytes().to_vec(), frame.encode_to_vec()].concat()
}

/// Writes frames, lets the other side work after each, closes the connection, and returns what it has written.
async fn exchange(mut pipe: DuplexStream, frames: &[Vec<u8>]) -> Vec<Frame> {
    for frame in frames {
        // Fails if the other side has closed the connection because of an earlier frame.
        pipe.write_all(frame).await.ok();
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
    }
    pipe.shutdown().await.expect("a pipe closes");
    let mut read = Vec::new();
    pipe.read_to_end(&mut read).await.expect("a pipe ends");
    let (frames, rest) = whole_frames(read.into());
    assert!(rest.is_empty(), "{} bytes are no frame", rest.len());
    frames
}

/// Returns the frames at the beginning, and the rest.
fn whole_frames(mut bytes: Bytes) -> (Vec<Frame>, Bytes) {
    let mut frames = Vec::new();
    while let Ok(length) = bytes.clone().try_get_u32() {
        let end = 4 + length as usize;
        let Some(Ok(frame)) = bytes.get(4..end).map(Frame::decode) else { break };
        frames.push(frame);
        bytes.advance(end);
    }
    (frames, bytes)
}

/// Input: an origin, a session, a log entry or a membership. What is read is written in a form that reads the same.
pub fn peer_values(input: &[u8]) {
    let origin = Origin::parse(&text(input));
    assert_eq!(Origin::parse(&origin.to_string()), origin);
    let mut metadata = MetadataMap::new();
    if let Ok(value) = text(input).parse() {
        metadata.insert("everstep-session", value);
    }
    if let Some(session) = Session::of(&metadata) {
        session.put(&mut metadata);
        assert_eq!(Session::of(&metadata), Some(session));
    }
    let of_each_kind = (0..5).map(|kind| Entry { kind, payload: input.to_vec().into(), ..Default::default() });
    for entry in of_each_kind.chain(Entry::decode(input)).filter_map(|entry| codec::entry_from_peer(entry).ok()) {
        let sent = codec::entry_to_peer(&entry);
        let stored = codec::entry_to_store(codec::entry_from_peer(sent.clone()).expect("it was just encoded"));
        assert_eq!(codec::entry_to_peer(&codec::entry_from_store(stored).expect("it was just encoded")), sent);
    }
    if let Ok(membership) = codec::stored_membership_from_bytes(input) {
        let again = codec::stored_membership_from_bytes(&codec::stored_membership_to_bytes(&membership));
        assert_eq!(again.ok(), Some(membership));
    }
}
