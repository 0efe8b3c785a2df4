//! A decoded gRPC request, together with its deadline and the client headers that handlers need.

use std::time::Duration;

use http::{Extensions, HeaderMap};
use tokio::time::Instant;
use tonic::metadata::AsciiMetadataValue;

/// Longest accepted client timeout; longer ones are shortened to it.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone)]
pub struct Call<T> {
    pub message: T,
    pub received: Instant,
    /// Deadline set by the client, if any.
    pub deadline: Option<Instant>,
    pub client_name: String,
    pub client_version: Option<AsciiMetadataValue>,
    /// True if the client's SDK follows a closed run to its successor by itself (the feature `follows-next-run-id`).
    pub follows_next_run: bool,
    pub extensions: Extensions,
}

impl<T> Call<T> {
    pub fn new(request: tonic::Request<T>) -> Self {
        let received = Instant::now();
        let deadline = timeout_of(request.metadata().as_ref()).map(|timeout| received + timeout);
        let name = request.metadata().get("client-name").and_then(|name| name.to_str().ok());
        let client_name = name.unwrap_or_default().to_owned();
        let client_version = request.metadata().get("client-version").cloned();
        let features = request.metadata().get("supported-features").and_then(|features| features.to_str().ok());
        let follows_next_run = features.is_some_and(|all| all.split(',').any(|one| one == "follows-next-run-id"));
        let (_, extensions, message) = request.into_parts();
        Self { message, received, deadline, client_name, client_version, follows_next_run, extensions }
    }

    pub fn client_version(&self) -> &str {
        self.client_version.as_ref().and_then(|version| version.to_str().ok()).unwrap_or_default()
    }

    /// Returns the client's deadline, but at most `timeout` from now.
    pub fn until(&self, timeout: Duration) -> Instant {
        let ours = Instant::now() + timeout;
        self.deadline.map_or(ours, |deadline| deadline.min(ours))
    }

    /// Time left until the client's deadline.
    pub fn remaining(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }
}

/// Parses the `grpc-timeout` header: at most eight digits and a unit.
pub(super) fn timeout_of(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let count: u64 = digits.parse().ok()?;
    let timeout = match unit {
        "H" => Duration::from_secs(count.saturating_mul(3600)),
        "M" => Duration::from_secs(count.saturating_mul(60)),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return None,
    };
    Some(timeout.min(TIMEOUT_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeout(text: &'static str) -> Option<Duration> {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-timeout", text.parse().expect("ascii"));
        timeout_of(&headers)
    }

    #[test]
    fn timeouts_in_every_unit() {
        assert_eq!(timeout("1500m"), Some(Duration::from_millis(1500)));
        assert_eq!(timeout("3S"), Some(Duration::from_secs(3)));
        assert_eq!(timeout("2M"), Some(Duration::from_secs(120)));
        assert_eq!(timeout("99999999H"), Some(TIMEOUT_MAX));
        assert_eq!(timeout("12000000u"), Some(Duration::from_secs(12)));
        for bad in ["", "S", "soon", "5x"] {
            assert_eq!(timeout(bad), None, "{bad}");
        }
    }
}
