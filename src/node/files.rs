//! Divides the process's open-file limit between the databases and the listeners. A database that cannot open a file
//! would stop the node, so connections get fixed shares and can never use up the databases' share.

use anyhow::ensure;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Lowest open-file limit with which a node starts. It is the default on many systems.
const FILES_MIN: u64 = 1024;
/// Files kept free for WALs, manifests, locks, outgoing connections and snapshots.
const OTHER_FILES: u64 = 128;
const CLIENTS_MAX: u64 = 10_000;
const HTTP_CLIENTS_MAX: u64 = 4000;
const PEERS_MAX: u64 = 1024;
const OPERATORS_MAX: u64 = 128;

/// The number of file descriptors that each kind of user may hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Files {
    /// Table files of all databases together.
    pub(super) tables: u64,
    pub(super) clients: usize,
    /// Connections to the HTTP API.
    pub(super) http: usize,
    pub(super) peers: usize,
    /// Connections per listener for the web UI and metrics.
    pub(super) operators: usize,
}

impl Files {
    /// Raises the limit as far as the system allows and divides it. `callbacks` is the number of concurrent callbacks
    /// and requests to Nexus servers.
    pub(super) fn claim(callbacks: usize) -> anyhow::Result<Self> {
        let limit = raise_limit();
        let files = Self::share(limit, callbacks as u64)?;
        let Self { clients, http, peers, tables, .. } = files;
        tracing::info!(limit, clients, http, peers, tables, "open files");
        Ok(files)
    }

    fn share(limit: u64, callbacks: u64) -> anyhow::Result<Self> {
        let needed = FILES_MIN.max(OTHER_FILES + callbacks + FILES_MIN / 2);
        ensure!(
            limit >= needed,
            "this process may open only {limit} files but needs {needed}: raise `LimitNOFILE=` in its systemd unit, or \
             use `ulimit -n`"
        );
        let free = limit - OTHER_FILES - callbacks;
        let connections = |share: u64, max: u64| usize::try_from(share.min(max)).unwrap_or(usize::MAX);
        Ok(Self {
            tables: free * 3 / 8,
            clients: connections(free * 3 / 8, CLIENTS_MAX),
            http: connections(free / 16, HTTP_CLIENTS_MAX),
            peers: connections(free / 8, PEERS_MAX),
            operators: connections(free / 32, OPERATORS_MAX),
        })
    }
}

/// Raises the soft open-file limit to the hard limit, and returns the limit in effect. The default soft limit is low
/// only to protect programs that use `select`.
pub fn raise_limit() -> u64 {
    let before = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: before.maximum, maximum: before.maximum });
    let now = if raised.is_ok() { before.maximum } else { before.current };
    now.unwrap_or(u64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_fit_into_the_limit() {
        for (limit, callbacks) in [(1024, 0), (1024, 128), (4096, 1000), (20_000, 128), (1 << 20, 128)] {
            let files = Files::share(limit, callbacks).expect("enough");
            let connections = (files.clients + files.http + files.peers + 2 * files.operators) as u64;
            assert!(files.tables + connections + callbacks + OTHER_FILES <= limit, "{files:?} of {limit}");
            assert!(files.clients >= 250 && files.peers >= 64 && files.operators >= 16, "{files:?} of {limit}");
        }
        for (limit, callbacks) in [(1023, 0), (1024, 1000)] {
            let refused = Files::share(limit, callbacks).expect_err("too few").to_string();
            assert!(refused.contains("LimitNOFILE=") && refused.contains("ulimit -n"), "{refused}");
        }
    }
}
