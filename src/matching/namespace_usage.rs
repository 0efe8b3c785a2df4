//! Counts each namespace's queues or pollers on this node, for the quotas that keep one namespace from starving the
//! others.

use std::collections::HashMap;

/// A count by namespace id. Namespaces that use nothing have no entry.
#[derive(Debug, Default)]
pub(super) struct NamespaceUsage(HashMap<String, usize>);

impl NamespaceUsage {
    pub(super) fn of(&self, namespace_id: &str) -> usize {
        self.0.get(namespace_id).copied().unwrap_or_default()
    }

    pub(super) fn add(&mut self, namespace_id: &str) {
        *self.0.entry(namespace_id.to_owned()).or_default() += 1;
    }

    pub(super) fn remove(&mut self, namespace_id: &str) {
        let count = self.0.get_mut(namespace_id).expect("what goes was counted");
        *count -= 1;
        if *count == 0 {
            self.0.remove(namespace_id);
        }
    }
}
