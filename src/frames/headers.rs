//! Converts between the headers of HTTP messages and those of frames.

use http::{HeaderMap, HeaderName, HeaderValue};
use proto::everstep::peer::v1::frame::{Header, Headers};

pub fn to_frame(map: &HeaderMap) -> Headers {
    let header = |(name, value): (&HeaderName, &HeaderValue)| Header {
        name: name.as_str().to_owned(),
        value: value.as_bytes().to_vec().into(),
    };
    Headers { headers: map.iter().map(header).collect() }
}

/// Skips headers that HTTP does not allow, and those beyond what a map holds.
pub fn from_frame(headers: Headers) -> HeaderMap {
    let header = |header: Header| {
        let name = HeaderName::from_bytes(header.name.as_bytes()).ok()?;
        Some((name, HeaderValue::from_maybe_shared(header.value).ok()?))
    };
    let mut map = HeaderMap::new();
    for (name, value) in headers.headers.into_iter().filter_map(header) {
        if map.try_append(name, value).is_err() {
            break;
        }
    }
    map
}
