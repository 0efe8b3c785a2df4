//! Lets a shard's leader refuse the ops of clients in a namespace that an export has sealed.
//!
//! The node that has admitted such an op may be slow, paused or removed, and not know of the seal. Once every node
//! has applied it, an export commits an empty op in each shard. All that is ever acknowledged comes before that op.

use std::collections::HashSet;
use std::sync::Arc;

use everstep_base::simulation::{self, Safeguard};
use parking_lot::Mutex;
use statemachine::{Reject, migration, reject::code, tables};

use crate::{Committed, Directory, SYSTEM_SHARD};

pub(crate) struct SealedNamespaces {
    directory: Arc<Directory>,
    /// Their ids, as of a version of the namespaces.
    cached: Mutex<Option<(u64, HashSet<String>)>>,
}

impl SealedNamespaces {
    pub(crate) fn new(directory: Arc<Directory>) -> Self {
        Self { directory, cached: Mutex::default() }
    }

    /// Returns the outcome of an op that must not be proposed. An empty id stands for an op that no client has sent.
    pub(crate) fn refusal(&self, shard: u32, namespace_id: &str) -> Option<Committed> {
        if namespace_id.is_empty() || simulation::omits(Safeguard::SealAtLeader) {
            return None;
        }
        let text = match self.is_sealed(namespace_id) {
            Some(false) => return None,
            Some(true) => "the namespace is sealed for an export to another server".into(),
            None => format!("the leader of shard {shard} cannot read the namespaces"),
        };
        Some(Committed::refused(shard, Reject::new(code::UNAVAILABLE, text)))
    }

    fn is_sealed(&self, id: &str) -> Option<bool> {
        let (version, mut cached) = (self.directory.row_versions.namespaces_version(), self.cached.lock());
        if cached.as_ref().is_none_or(|(known, _)| *known < version) {
            let all = tables::namespaces(&self.directory.local(SYSTEM_SHARD)?, None, usize::MAX).ok()?;
            let sealed = all.into_iter().filter(migration::is_sealed);
            *cached = Some((version, sealed.map(|row| row.id).collect()));
        }
        cached.as_ref().map(|(_, ids)| ids.contains(id))
    }
}
