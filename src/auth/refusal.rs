//! Reasons for refusing a client's credentials, and rate-limited logging of those reasons.

use std::net::SocketAddr;
use std::time::Duration;

use everstep_base::telemetry::throttle::Throttle;

/// Shortest time between two log lines about refusals of one kind.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Reason for refusing a client. Its text is for the log only.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    Denied(String),
    /// This node does not know the API key or signing key, but it may be new. A lookup at the key's source decides.
    Unknown(String),
    /// The credentials may be valid, but cannot be checked now. The client should try again.
    Unavailable(String),
}

impl Refusal {
    pub fn reason(&self) -> &str {
        let (Self::Denied(reason) | Self::Unknown(reason) | Self::Unavailable(reason)) = self;
        reason
    }

    /// Logs the refusal, at most once per second for each kind. `what` names the refused action: "a call" or "a login".
    pub fn log(&self, what: &str, call: &str, from: Option<SocketAddr>) {
        static LINES: Throttle = Throttle::new(LOG_INTERVAL);
        let kind = format!("{} {what}", if matches!(self, Self::Unavailable(_)) { "cannot check" } else { "refusing" });
        if let Some(left_out) = LINES.admit(&kind) {
            let (from, call) = (from.map(tracing::field::display), Some(call).filter(|call| !call.is_empty()));
            tracing::warn!(from, call, left_out, "{kind}: {}", self.reason());
        }
    }
}
