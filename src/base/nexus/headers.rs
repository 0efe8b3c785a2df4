//! The names and formats of Nexus headers.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};

pub const LINK: &str = "nexus-link";
pub const STATE: &str = "nexus-operation-state";
pub const TOKEN: &str = "nexus-operation-token";
pub const REQUEST_ID: &str = "nexus-request-id";
pub const RETRYABLE: &str = "nexus-request-retryable";
pub const REQUEST_TIMEOUT: &str = "request-timeout";
pub const OPERATION_TIMEOUT: &str = "operation-timeout";
/// Begins the name of a header that the handler must send, without this prefix, with the completion.
pub const CALLBACK_PREFIX: &str = "nexus-callback-";
pub const CALLBACK_TOKEN: &str = "temporal-callback-token";
/// The name that the Nexus specification gives to [`CALLBACK_TOKEN`].
pub const STANDARD_CALLBACK_TOKEN: &str = "token";
/// Tells the handler that the caller understands failures that wrap their causes.
pub const FAILURE_SUPPORT: &str = "temporal-nexus-failure-support";

/// Connection and message framing headers, which only the HTTP library may set.
const FRAMING: [&str; 10] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

pub fn is_framing(name: &str) -> bool {
    FRAMING.iter().any(|framing| name.eq_ignore_ascii_case(framing))
}

/// Returns a header's value, or "" if it is absent or no text.
pub fn text<'h>(headers: &'h HeaderMap, name: &str) -> &'h str {
    headers.get(name).and_then(|value| std::str::from_utf8(value.as_bytes()).ok()).unwrap_or_default()
}

/// Converts headers for an HTTP message, and leaves out the framing headers.
pub fn to_http(headers: &BTreeMap<String, String>) -> Result<HeaderMap, String> {
    let converted = |(name, value): (&String, &String)| {
        let name = HeaderName::try_from(name).map_err(|_| format!("invalid header field name {name:?}"))?;
        Ok((
            name,
            HeaderValue::from_bytes(value.as_bytes()).map_err(|_| format!("invalid header field value {value:?}"))?,
        ))
    };
    headers.iter().filter(|(name, _)| !is_framing(name)).map(converted).collect()
}

pub fn format_duration(duration: Duration) -> String {
    format!("{}ms", duration.as_millis())
}

/// Parses a decimal number with the unit `ms`, `s` or `m`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit() && letter != '.')?);
    let (_, seconds) = [("ms", 0.001), ("s", 1.0), ("m", 60.0)].into_iter().find(|(name, _)| *name == unit)?;
    Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()
}

/// Returns whether a body has a `Content-Encoding`, which a payload cannot express.
pub fn is_compressed(headers: &HeaderMap) -> bool {
    !["", "identity"].contains(&text(headers, "content-encoding"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn framing_headers_are_left_out() {
        let names = ["Host", "Content-Length", "transfer-encoding", "TE", "Authorization", "X-Host"];
        let sent = to_http(&names.map(|name| (name.to_owned(), "x".to_owned())).into()).expect("valid");
        assert_eq!(sent.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["authorization", "x-host"]);
    }

    #[test]
    fn a_value_may_be_any_text_without_control_characters() {
        let sent = |value: &str| to_http(&[("customer".to_owned(), value.to_owned())].into());
        assert_eq!(text(&sent("Müller 🙂").expect("valid"), "customer"), "Müller 🙂");
        assert!(sent("two\nlines").is_err());
    }

    #[test]
    fn durations() {
        assert_eq!(parse_duration("1.5s"), Some(Duration::from_millis(1500)));
        assert_eq!(parse_duration("2m"), Some(Duration::from_secs(120)));
        for wrong in ["", "5", "-1s", "1h", "s", "1e9s", &format!("{}m", "9".repeat(400))] {
            assert_eq!(parse_duration(wrong), None, "{wrong}");
        }
    }
}
