//! Fuzz targets for completion callback URLs and responses. Requests are built but never sent.

use everstep::api::validate;
use everstep::config::AllowedAddress;
use everstep::effects::callbacks::message_of;
use everstep::nexus::client::{error_of, post};
use http::{HeaderMap, HeaderValue, StatusCode};
use statemachine::callback::destination;

use crate::input::{parts, text, texts};

/// Input: a URL, and a pattern of allowed addresses. The request goes to the very host that validation has checked.
pub fn url(input: &[u8]) {
    let [url, pattern] = texts(input);
    assert!(url.starts_with(destination(&url)));
    let Ok(checked) = validate::url::parse(&url) else { return };
    let allowed = AllowedAddress { pattern: pattern.to_string(), allow_insecure: false };
    assert_eq!(allowed.matches(checked.host), matches(&pattern, checked.host));
    if !["http", "https"].contains(&checked.scheme.as_str()) || checked.host.is_empty() {
        return;
    }
    if let Ok(request) = post(&url, &Default::default(), Default::default()) {
        assert_eq!(request.uri().authority().map(|authority| authority.as_str()), Some(checked.host));
        assert_eq!(request.uri().scheme_str(), Some(checked.scheme.as_str()));
    }
}

/// Reference matcher for patterns with `*`. It tracks all possible positions in the host name at once.
fn matches(pattern: &str, host: &str) -> bool {
    let mut reached: Vec<bool> = (0..=host.len()).map(|at| at == 0).collect();
    for letter in pattern.bytes() {
        reached = match letter {
            b'*' => {
                let first = reached.iter().position(|here| *here).unwrap_or(usize::MAX);
                (0..=host.len()).map(|at| at >= first).collect()
            }
            _ => [false]
                .into_iter()
                .chain(host.bytes().zip(&reached).map(|(next, here)| *here && next == letter))
                .collect(),
        };
    }
    reached[host.len()]
}

/// Input: status, content type, the header about retries, and body. The stored message is short.
pub fn answer(input: &[u8]) {
    let mut parts = parts(input);
    let status = text(parts.next().unwrap_or_default()).parse().unwrap_or(StatusCode::BAD_REQUEST);
    let mut headers = HeaderMap::new();
    for (name, value) in ["content-type", "nexus-request-retryable"].into_iter().zip(parts.by_ref()) {
        headers.extend(HeaderValue::from_bytes(value).map(|value| (http::HeaderName::from_static(name), value)));
    }
    let message = message_of(&error_of(status, &headers, parts.next().unwrap_or_default()));
    assert!((1..=2000).contains(&message.len()));
}
