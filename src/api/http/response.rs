//! Builds responses in the style that the client has asked for. An error is a `google.rpc.Status` in JSON.

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use everstep_base::http_json::http_status;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Uri};
use prost_reflect::MessageDescriptor;
use proto::Message;
use proto::google::rpc;
use tonic::Status;

use super::{DESCRIPTORS, json};

/// The form of the JSON in a body.
#[derive(Clone, Copy)]
pub(super) struct Style {
    pretty: bool,
    /// True if payloads are written as the JSON values that they contain.
    pub(super) shorthand: bool,
}

impl Style {
    /// Returns the style of a response. As in Temporal, the query string decides, or else `Accept`, or else the
    /// request's `Content-Type`.
    pub(super) fn of(uri: &Uri, headers: &HeaderMap) -> Self {
        let query = uri.query().unwrap_or_default().as_bytes();
        let has = |wanted: &str| form_urlencoded::parse(query).any(|(name, _)| name == wanted);
        match (has("pretty"), has("noPayloadShorthand")) {
            (false, false) => Self::of_media_type(headers.get(ACCEPT)).unwrap_or_else(|| Self::of_body(headers)),
            (pretty, is_long) => Self { pretty, shorthand: !is_long },
        }
    }

    /// Returns the style of a request's body, which is read as JSON whatever its `Content-Type`.
    pub(super) fn of_body(headers: &HeaderMap) -> Self {
        Self::of_media_type(headers.get(CONTENT_TYPE)).unwrap_or(Self { pretty: false, shorthand: true })
    }

    fn of_media_type(header: Option<&HeaderValue>) -> Option<Self> {
        let suffixes = header?.to_str().ok()?.split([';', ',']).next()?.trim().strip_prefix("application/json+")?;
        let has = |wanted| suffixes.split('+').any(|suffix| suffix == wanted);
        Some(Self { pretty: has("pretty"), shorthand: !has("no-payload-shorthand") })
    }

    /// Converts an encoded message to JSON.
    pub(super) fn message(self, descriptor: MessageDescriptor, encoded: Bytes) -> Result<Vec<u8>, Status> {
        let text = json::write(descriptor, encoded, self.shorthand)?;
        Ok(if self.pretty { json::pretty(&text) } else { text })
    }

    pub(super) fn error(self, status: &Status) -> Response {
        let descriptor = DESCRIPTORS.get_message_by_name("google.rpc.Status").expect("the build includes it");
        let written = |details| {
            let status = rpc::Status { code: status.code() as i32, message: status.message().into(), details };
            self.message(descriptor.clone(), status.encode_to_vec().into())
        };
        // A detail can hold users' data that has no JSON form. The code and the message are sent without it then.
        let details = rpc::Status::decode(status.details()).unwrap_or_default().details;
        let text = written(details).or_else(|_| written(Vec::new())).expect("a number and a string have a JSON form");
        (http_status(status.code()), json(text.into())).into_response()
    }
}

pub(super) fn json(body: Bytes) -> Response {
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}
