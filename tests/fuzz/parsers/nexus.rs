//! Fuzz target for Nexus over HTTP: what a caller or a handler sends. Nothing is sent anywhere.

use bytes::Bytes;
use everstep::config::Limits;
use everstep::nexus::{client, links, server};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use proto::Message;
use proto::everstep::nexus::v1::Reply;

use crate::input::{parts, text};

/// Input: status, content type, operation state, links, and body. Whatever is read can be stored and passed on.
pub fn message(input: &[u8]) {
    let mut parts = parts(input);
    let status = text(parts.next().unwrap_or_default()).parse().unwrap_or(StatusCode::OK);
    let mut headers = HeaderMap::new();
    for (name, value) in ["content-type", "nexus-operation-state", "nexus-link"].into_iter().zip(parts.by_ref()) {
        headers.extend(HeaderValue::from_bytes(value).map(|value| (HeaderName::from_static(name), value)));
    }
    let body = Bytes::copy_from_slice(parts.next().unwrap_or_default());
    for is_cancel in [false, true] {
        let reply = client::reply(is_cancel, status, &headers, body.clone());
        assert!(Reply::decode(reply.encode_to_vec().as_slice()).is_ok_and(|read| read.kind.is_some()));
        assert!(links::for_event(&reply.links, &Limits::default()).len() <= Limits::default().links_per_request);
        server::response(&reply, &headers);
    }
    server::completion(&headers, body.clone()).ok();
    let address = server::Address { service: "s", operation: "o", query: &text(&body) };
    if let Ok(request) = server::start_request(&address, &headers, body.clone()) {
        let sent = client::request("http://handler/base", &request);
        assert!(sent.ok().is_none_or(|sent| sent.uri().path() == "/base/s/o"));
    }
}
