//! Keeps web pages from using the HTTP port through their visitor's browser, which reaches loopback and private
//! addresses, and may hold a client certificate.
//!
//! * A page can send a POST to any address without asking. So a change is refused if the browser says that it comes
//!   from another site.
//! * A page can point its own DNS name at this server (DNS rebinding), and then also reads the responses. So a server
//!   without authentication answers only under host names that nobody on the Internet can own.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use everstep_base::config::hosts::{host_name, is_private_host, matches};
use everstep_base::config::{Config, LiveConfig};
use http::header::{AUTHORIZATION, HOST, ORIGIN};
use http::request::Parts;
use http::{HeaderName, HeaderValue};
use tonic::Status;

use super::response::Style;

/// Headers that keep a page from embedding a response as a script or an image, and caches from storing it.
const FIXED: [(&str, &str); 3] = [
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

pub(super) async fn protect(State(live): State<Arc<LiveConfig>>, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    let mut response = match objection(&live.cluster(), &head) {
        Some(why) => Style::of(&head.uri, &head.headers).error(&Status::permission_denied(why)),
        None => next.run(Request::from_parts(head, body)).await,
    };
    for (name, value) in FIXED {
        response.headers_mut().insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    response
}

/// Returns the error message if the request must be refused.
pub fn objection(config: &Config, head: &Parts) -> Option<&'static str> {
    // HTTP/2 has `:authority` instead of `Host`.
    let header = || String::from_utf8_lossy(head.headers.get(HOST).map_or(&[][..], HeaderValue::as_bytes));
    let host = head.uri.authority().map_or_else(header, |host| host.as_str().into()).to_ascii_lowercase();
    if !is_allowed(config, &host) {
        Some("Host not allowed: list it in frontend.http_allowed_hosts")
    } else if !head.method.is_safe() && is_from_another_site(head, &host) {
        Some("A page of another site has sent this request")
    } else {
        None
    }
}

fn is_allowed(config: &Config, host: &str) -> bool {
    match config.frontend.http_allowed_hosts.as_slice() {
        [] => config.auth.required || is_private_host(host),
        patterns => patterns
            .iter()
            .map(|pattern| pattern.to_ascii_lowercase())
            .any(|pattern| matches(&pattern, host) || matches(&pattern, host_name(host))),
    }
}

fn is_from_another_site(head: &Parts, host: &str) -> bool {
    let header = |name: &str| head.headers.get(name).map(|value| value.to_str().unwrap_or_default());
    // A page can add a bearer token only after a CORS preflight. This server approves none, so a gateway has.
    if header(AUTHORIZATION.as_str()).is_some_and(|value| value.starts_with("Bearer ")) {
        return false;
    }
    match header("sec-fetch-site") {
        Some(site) => !matches!(site, "same-origin" | "none"),
        // Without TLS, browsers send `Sec-Fetch-Site` only to localhost.
        None => header(ORIGIN.as_str()).is_some_and(|origin| origin.split_once("://").is_none_or(|(_, at)| at != host)),
    }
}
