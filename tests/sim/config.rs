//! The settings that the server's checks of requests read. They stand in for `src/config`, which is not part of this package.

use std::time::Duration;

#[derive(Debug, Clone)]
pub struct Limits {
    pub blob_bytes: usize,
    pub memo_bytes: usize,
    pub links_per_request: usize,
    pub link_bytes: usize,
    pub retention_min: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        let core = statemachine::limits::Limits::default();
        Self {
            blob_bytes: core.blob_bytes,
            memo_bytes: core.memo_bytes,
            links_per_request: 10,
            link_bytes: 4000,
            retention_min: Duration::from_secs(1),
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Callbacks {
    pub allowed_addresses: Vec<AllowedAddress>,
}

#[derive(Debug, Clone)]
pub struct AllowedAddress {
    /// A host with its port, or `*` for all.
    pub pattern: String,
    pub allow_insecure: bool,
}

impl AllowedAddress {
    pub fn matches(&self, host: &str) -> bool {
        self.pattern == "*" || self.pattern == host
    }
}
