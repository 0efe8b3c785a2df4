//! The API's cached namespace metadata. It comes from the system shard's rows, and is stale until it is read again.

use std::collections::BTreeMap;

use statemachine::op::NamespaceMetadata;
use statemachine::state::Namespace;
use statemachine::time::nanos_or_zero;

#[derive(Debug, Clone, Default)]
pub struct Namespaces {
    /// The namespaces that clients use.
    pub used: Vec<NamespaceMetadata>,
    /// Every namespace ever used, by id. Workers may still hold tasks of deleted namespaces.
    known: BTreeMap<String, NamespaceMetadata>,
}

impl Namespaces {
    /// Caches this namespace row, so that clients use it for its name.
    pub fn learn(&mut self, row: &Namespace) {
        let retention = row.config.as_ref().and_then(|config| config.workflow_execution_retention_ttl.as_ref());
        let metadata = NamespaceMetadata {
            id: row.id.clone(),
            name: row.info.as_ref().map(|info| info.name.clone()).unwrap_or_default(),
            retention: nanos_or_zero(retention),
            search_attributes: row.search_attributes.clone(),
        };
        self.known.insert(row.id.clone(), metadata.clone());
        match self.used.iter_mut().find(|used| used.name == metadata.name) {
            Some(used) => *used = metadata,
            None => self.used.push(metadata),
        }
    }

    pub fn by_id(&self, id: &str) -> NamespaceMetadata {
        self.known.get(id).cloned().expect("executions exist only in namespaces that clients have used")
    }
}
