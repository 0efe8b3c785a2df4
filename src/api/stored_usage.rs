//! Enforces a namespace's storage quotas: open workflows and stored bytes. The quotas are approximate. Each node
//! measures the usage periodically and, in between, counts only the starts that it handles itself, so a namespace may
//! exceed its quotas a little.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use everstep_reads::requests::{CountMatches, CountStoredBytes, ListKind, scope};
use parking_lot::Mutex;
use proto::temporal::api::enums::v1::{ResourceExhaustedCause as Cause, ResourceExhaustedScope as Scope};
use statemachine::{Reject, state};
use tokio::time::Instant;

use super::errors::{ApiError, exhausted};
use super::frontend::{Frontend, Namespace};

/// Minimum interval between two measurements of a namespace's usage.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
/// The pause after a usage measurement is at least this many times the measurement's duration.
const TIME_SHARE: u32 = 50;
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of namespaces whose usage is cached. At the limit, the cache is cleared.
const NAMESPACES_MAX: usize = 10_000;

/// Cached usage of the namespaces that have storage quotas, by namespace id.
#[derive(Default)]
pub struct StoredUsage {
    namespaces: Mutex<HashMap<String, Arc<Usage>>>,
}

#[derive(Default)]
struct Usage {
    measured: Mutex<Option<Measured>>,
    /// Held while the usage is measured.
    measuring: tokio::sync::Mutex<()>,
}

#[derive(Debug, Clone, Copy)]
struct Measured {
    /// The quotas at the time of the measurement. Only usage with a quota is measured, so changed quotas need a new
    /// measurement.
    limits: state::NamespaceLimits,
    open: i64,
    bytes: i64,
    next: Instant,
}

impl Usage {
    /// Returns true if the usage has not been measured yet, or was measured under different quotas.
    fn is_missing(&self, limits: &state::NamespaceLimits) -> bool {
        self.measured.lock().is_none_or(|measured| measured.limits != *limits)
    }

    fn is_old(&self) -> bool {
        self.measured.lock().is_none_or(|measured| measured.next <= Instant::now())
    }

    /// Counts one more open workflow, or refuses the start if the namespace has reached a storage quota.
    fn admit(&self, limits: &state::NamespaceLimits) -> Result<(), Reject> {
        let mut measured = self.measured.lock();
        let Some(measured) = measured.as_mut() else { return Ok(()) };
        let reached = |limit: i64, used: i64| limit > 0 && used >= limit;
        if reached(limits.open_workflows, measured.open) {
            let text = "namespace limit of open workflows exceeded";
            return Err(exhausted(Cause::ConcurrentLimit, Scope::Namespace, text));
        }
        if reached(limits.stored_bytes, measured.bytes) {
            let text = "namespace storage limit exceeded";
            return Err(exhausted(Cause::PersistenceStorageLimit, Scope::Namespace, text));
        }
        measured.open += 1;
        Ok(())
    }
}

impl StoredUsage {
    fn of(&self, namespace_id: &str) -> Arc<Usage> {
        let mut namespaces = self.namespaces.lock();
        if namespaces.len() >= NAMESPACES_MAX {
            namespaces.clear();
        }
        namespaces.entry(namespace_id.to_owned()).or_default().clone()
    }
}

/// Refuses a new workflow in a namespace that has reached its quota of open workflows or stored bytes.
pub async fn require_room(frontend: &Frontend, namespace: &Namespace) -> Result<(), ApiError> {
    let limits = namespace.limits.unwrap_or_default();
    if limits.open_workflows == 0 && limits.stored_bytes == 0 {
        return Ok(());
    }
    let usage = frontend.stored_usage.of(&namespace.id);
    if usage.is_missing(&limits) || usage.is_old() {
        // Only one start request measures at a time. Concurrent requests use the previous measurement, or wait if there
        // is none.
        let turn = match usage.is_missing(&limits) {
            true => Some(usage.measuring.lock().await),
            false => usage.measuring.try_lock().ok(),
        };
        if turn.is_some() && (usage.is_missing(&limits) || usage.is_old()) {
            let measured = measure(frontend, namespace).await?;
            *usage.measured.lock() = Some(measured);
        }
    }
    Ok(usage.admit(&limits)?)
}

async fn measure(frontend: &Frontend, namespace: &Namespace) -> Result<Measured, ApiError> {
    let (begun, limits) = (Instant::now(), namespace.limits.unwrap_or_default());
    let deadline = begun + MEASURE_TIMEOUT;
    let scope = Some(scope(namespace, ListKind::Workflows));
    let running = CountMatches { scope: scope.clone(), query: "ExecutionStatus = 'Running'".into() };
    let open = if limits.open_workflows > 0 { frontend.search(running, deadline).await?.count } else { 0 };
    let bytes =
        if limits.stored_bytes > 0 { frontend.search(CountStoredBytes { scope }, deadline).await?.value } else { 0 };
    let next = Instant::now() + INTERVAL_MIN.max(begun.elapsed() * TIME_SHARE);
    Ok(Measured { limits, open, bytes, next })
}
