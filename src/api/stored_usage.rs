//! Limits on what a namespace stores: open workflows, and bytes. Each node measures both from time to time, and counts its own starts
//! in between, so a namespace may exceed its limits a little.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::temporal::api::enums::v1::{ResourceExhaustedCause as Cause, ResourceExhaustedScope as Scope};
use statemachine::reject::Decided;
use statemachine::{state, Kv, Reject};
use tokio::time::Instant;

use super::errors::{exhausted, ApiError};
use super::frontend::{Frontend, Namespace};
use crate::reads::usage;

/// Shortest time between two measurements.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
/// A measurement may take one part in this many of the time.
const TIME_SHARE: u32 = 50;
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of namespaces with a usage. At the limit all are measured again.
const NAMESPACES_MAX: usize = 10_000;

/// Usage of the namespaces that have such limits, by id.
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
    /// Changed limits need another measurement.
    limits: state::NamespaceLimits,
    open: i64,
    bytes: i64,
    next: Instant,
}

impl Usage {
    /// Returns true if the last measurement does not count for these limits.
    fn is_missing(&self, limits: &state::NamespaceLimits) -> bool {
        self.measured.lock().is_none_or(|measured| measured.limits != *limits)
    }

    fn is_old(&self) -> bool {
        self.measured.lock().is_none_or(|measured| measured.next <= Instant::now())
    }

    /// Counts a start, or refuses it.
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

/// Refuses a new workflow in a namespace that has reached its limits.
pub async fn require_room(frontend: &Frontend, namespace: &Namespace) -> Result<(), ApiError> {
    let limits = namespace.limits.unwrap_or_default();
    if limits.open_workflows == 0 && limits.stored_bytes == 0 {
        return Ok(());
    }
    let usage = frontend.stored_usage.of(&namespace.id);
    if usage.is_missing(&limits) || usage.is_old() {
        // One start measures. The others use the last usage, or wait for the first one.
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
    let rows = frontend.read_all(deadline).await?;
    let namespace = namespace.clone();
    let search = move |in_time: &dyn Fn() -> bool| -> Decided<(i64, i64)> {
        let rows: Vec<&dyn Kv> = rows.iter().map(|rows| rows as &dyn Kv).collect();
        type Read = fn(&[&dyn Kv], &state::Namespace, &dyn Fn() -> bool) -> Decided<i64>;
        let read = |limit: i64, read: Read| if limit > 0 { read(&rows, &namespace, in_time) } else { Ok(0) };
        Ok((read(limits.open_workflows, usage::open_workflows)?, read(limits.stored_bytes, usage::stored_bytes)?))
    };
    let (open, bytes) = frontend.searches.run(deadline, search).await??;
    let next = Instant::now() + INTERVAL_MIN.max(begun.elapsed() * TIME_SHARE);
    Ok(Measured { limits, open, bytes, next })
}
