//! The server side of live updates. The browser polls each live page. To keep that cheap, an unchanged page gets 304
//! Not Modified by its ETag, and each response says how long to wait before the next poll: longer for pages that are
//! slow to render.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::time::{Duration, Instant};

use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;

/// Response header with the number of milliseconds that the browser waits before it polls the page again.
const PAUSE: &str = "everstep-pause";
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// The browser's polling interval is this many times the page's rendering time.
const PAUSE_FACTOR: u32 = 5;
/// Pages smaller than this are not compressed.
const COMPRESSED_BYTES_MIN: usize = 1400;

/// Builds the HTTP response for a rendered page, with its ETag and polling interval. `begun` is when rendering began.
pub(super) fn answer(status: StatusCode, page: String, request: &HeaderMap, begun: Instant) -> Response {
    let mut hasher = DefaultHasher::new();
    page.hash(&mut hasher);
    let version = format!("W/\"{:x}\"", hasher.finish());
    let mut response = match request.get(IF_NONE_MATCH) {
        Some(known) if status.is_success() && *known == *version => StatusCode::NOT_MODIFIED.into_response(),
        _ => (status, [(CONTENT_TYPE, "text/html; charset=utf-8")], compressed(page, request)).into_response(),
    };
    let pause = (begun.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
    response.headers_mut().extend(HeaderValue::try_from(version).map(|version| (ETAG, version)));
    response.headers_mut().insert(PAUSE, (pause.as_millis() as u64).into());
    response
}

fn compressed(page: String, request: &HeaderMap) -> Response {
    let accepted = request.get(ACCEPT_ENCODING).and_then(|accepted| accepted.to_str().ok()).unwrap_or_default();
    if page.len() >= COMPRESSED_BYTES_MIN && accepted.split(',').any(|encoding| encoding.trim() == "gzip") {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        if let Ok(bytes) = encoder.write_all(page.as_bytes()).and_then(|()| encoder.finish()) {
            return ([(CONTENT_ENCODING, "gzip")], bytes).into_response();
        }
    }
    page.into_response()
}
