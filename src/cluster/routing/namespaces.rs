//! Finds namespaces by name or id in the local replica of the system shard, with a cache.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::boxed;
use statemachine::{Fault, Kv, migration, state, tables};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::{Directory, RouteError, Router, SYSTEM_SHARD, Target};

/// Maximum time a lookup waits: for a starting node, and for a read barrier if the namespace is not found locally.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of cached namespaces. At the limit the cache is emptied.
const CACHED_MAX: usize = 10_000;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NamespaceError {
    #[error("there is no such namespace")]
    NotFound,
    #[error(transparent)]
    Route(#[from] RouteError),
}

pub struct Namespaces {
    router: Arc<Router>,
    opened: watch::Sender<bool>,
}

#[derive(Default)]
pub(super) struct Cache {
    version: u64,
    by_name: HashMap<String, Arc<state::Namespace>>,
    by_id: HashMap<String, Arc<state::Namespace>>,
}

/// Key of a lookup.
#[derive(Clone, Copy)]
enum Key<'a> {
    Name(&'a str),
    Id(&'a str),
}

impl Namespaces {
    pub fn new(router: Arc<Router>) -> Self {
        Self { router, opened: watch::Sender::new(false) }
    }

    /// Lets lookups proceed, once the cluster's first namespaces exist. Until then lookups wait, because a client that
    /// connects to a starting server would treat NotFound as final.
    pub fn open(&self) {
        self.opened.send_replace(true);
    }

    /// Waits until this node has started.
    pub async fn until_open(&self, deadline: Instant) -> Result<(), RouteError> {
        if !*self.opened.borrow() {
            let opened = timeout_at(deadline, self.opened.subscribe().wait_for(|opened| *opened)).await.is_ok();
            opened.then_some(()).ok_or_else(|| self.router.not_ready())?;
        }
        Ok(())
    }

    /// Finds a namespace by name. If any node acknowledged the namespace's registration before this lookup, it is
    /// found.
    pub async fn by_name(&self, name: &str) -> Result<Arc<state::Namespace>, NamespaceError> {
        self.find(Key::Name(name)).await
    }

    pub async fn by_id(&self, id: &str) -> Result<Arc<state::Namespace>, NamespaceError> {
        self.find(Key::Id(id)).await
    }

    #[boxed]
    async fn find(&self, key: Key<'_>) -> Result<Arc<state::Namespace>, NamespaceError> {
        let deadline = Instant::now() + LOOKUP_TIMEOUT;
        self.until_open(deadline).await?;
        if let Some(namespace) = self.router.directory.find_namespace(key)? {
            return Ok(namespace);
        }
        self.router.read(Target::System, deadline).await?;
        self.router.directory.find_namespace(key)?.ok_or(NamespaceError::NotFound)
    }
}

impl Directory {
    /// Returns whether this node knows that an export has sealed a namespace.
    pub fn has_sealed(&self, namespace_id: &str) -> bool {
        self.find_namespace(Key::Id(namespace_id)).ok().flatten().is_some_and(|row| migration::is_sealed(&row))
    }

    /// Reads the cache, then the local replica.
    fn find_namespace(&self, key: Key<'_>) -> Result<Option<Arc<state::Namespace>>, RouteError> {
        let version = self.row_versions.namespaces_version();
        if let Some(cached) = self.namespaces.lock().get(version, key) {
            return Ok(Some(cached));
        }
        let Some(rows) = self.local(SYSTEM_SHARD) else {
            return Err(RouteError::unavailable("this node is starting"));
        };
        let found = key.read(&rows).map_err(|fault| RouteError::unavailable(fault.to_string()))?.map(Arc::new);
        if let Some(found) = &found {
            self.namespaces.lock().insert(version, found);
        }
        Ok(found)
    }
}

impl Key<'_> {
    fn read(self, rows: &dyn Kv) -> Result<Option<state::Namespace>, Fault> {
        match self {
            Self::Name(name) => tables::namespace_by_name(rows, name),
            Self::Id(id) => tables::namespace(rows, id),
        }
    }
}

impl Cache {
    fn get(&mut self, version: u64, key: Key<'_>) -> Option<Arc<state::Namespace>> {
        if self.version < version {
            *self = Self { version, ..Self::default() };
        }
        match key {
            Key::Name(name) => self.by_name.get(name).cloned(),
            Key::Id(id) => self.by_id.get(id).cloned(),
        }
    }

    /// Caches a row that was read after `version` was current. If the row has changed since, the next lookup drops it.
    fn insert(&mut self, version: u64, namespace: &Arc<state::Namespace>) {
        if self.version != version {
            return;
        }
        if self.by_id.len() >= CACHED_MAX {
            *self = Self { version, ..Self::default() };
        }
        let name = namespace.info.as_ref().map(|info| info.name.clone()).unwrap_or_default();
        self.by_name.insert(name, namespace.clone());
        self.by_id.insert(namespace.id.clone(), namespace.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_empties_the_cache_and_an_old_row_is_not_kept() {
        let namespace = Arc::new(state::Namespace { id: "id".into(), ..Default::default() });
        let mut cache = Cache::default();
        assert!(cache.get(1, Key::Id("id")).is_none());
        cache.insert(1, &namespace);
        assert!(cache.get(1, Key::Id("id")).is_some());
        assert!(cache.get(2, Key::Id("id")).is_none());
        cache.insert(1, &namespace);
        assert!(cache.get(2, Key::Id("id")).is_none());
    }
}
