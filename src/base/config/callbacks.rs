//! Settings of completion callbacks: allowed destinations and concurrency.

use std::time::Duration;

use serde::{Deserialize, Serialize};

setting::section! {
    /// Completion callbacks: allowed destinations and concurrency.
    pub struct Callbacks: "callbacks." {
        /// Allowed destinations of completion callbacks, hooks and external Nexus endpoints: `[[callbacks.allowed_addresses]]` with
        /// `pattern` (`host:port`, `*` matches any text) and `allow_insecure` (default false: https only). Empty: none.
        allowed_addresses: Vec<AllowedAddress> = Vec::new();
        /// Timeout of one callback request.
        request_timeout: Duration as "setting::duration" = Duration::from_secs(10), min Duration::from_millis(1);
        /// Maximum number of concurrent callback requests from this node.
        concurrent: usize = 128, min 1;
        /// Maximum number of concurrent callback requests from this node to one host and port.
        concurrent_per_destination: usize = 16, min 1;
    }
}

/// Hosts that callbacks may go to. Temporal's field names are accepted too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AllowedAddress {
    /// `host:port` of the URL; `*` matches any text.
    #[serde(alias = "Pattern")]
    pub pattern: String,
    /// Allows http; otherwise only https is allowed.
    #[serde(alias = "AllowInsecure", default)]
    pub allow_insecure: bool,
}

impl AllowedAddress {
    pub fn matches(&self, host: &str) -> bool {
        super::hosts::matches(&self.pattern, host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns() {
        let matches =
            |pattern: &str, host: &str| AllowedAddress { pattern: pattern.into(), allow_insecure: false }.matches(host);
        assert!(matches("*", "anything:80"));
        assert!(matches("a.example.com:443", "a.example.com:443"));
        assert!(!matches("a.example.com", "a.example.com:443"));
        assert!(matches("prefix.*.domain", "prefix.a.b.domain"));
        assert!(!matches("prefix.*.domain", "prefix.domain"));
        assert!(!matches("a*a", "a"));
        assert!(matches("*.example.com:*", "x.example.com:8443"));
        assert!(!matches("*.example.com", "example.com.evil.org"));
        assert!(!matches("", "host"));
    }
}
