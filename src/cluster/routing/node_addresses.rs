//! The possible addresses of the other nodes. After a node has moved, the configuration, the system shard and the node
//! itself may each name a different address. The configured address is tried first: it may lead through a proxy, and it
//! is the only correct address if all nodes have moved.

use std::collections::BTreeMap;

/// Addresses of the other nodes, by node id.
#[derive(Default)]
pub(crate) struct NodeAddresses(BTreeMap<u64, KnownAddresses>);

#[derive(Default)]
struct KnownAddresses {
    configured: Option<String>,
    stored: Option<String>,
    /// The address that the node reported in its latest greeting.
    reported: Option<String>,
    /// The same as `reported`, from a greeting that could not be checked against the system shard. It only gets greetings.
    claimed: Option<String>,
    /// The address at which the node last responded.
    found: Option<String>,
}

impl KnownAddresses {
    /// Returns the distinct addresses in the order in which to try them.
    fn in_order(&self) -> Vec<&String> {
        let mut all: Vec<&String> = Vec::new();
        for address in [&self.configured, &self.stored, &self.reported].into_iter().flatten() {
            if !address.is_empty() && !all.contains(&address) {
                all.push(address);
            }
        }
        all
    }
}

impl NodeAddresses {
    pub(crate) fn new(configured: BTreeMap<u64, String>) -> Self {
        let known = |(node, address)| (node, KnownAddresses { configured: Some(address), ..KnownAddresses::default() });
        Self(configured.into_iter().map(known).collect())
    }

    /// Drops stored and reported addresses of nodes that are not members any more.
    pub(crate) fn retain(&mut self, is_member: impl Fn(u64) -> bool) {
        for (_, known) in self.0.iter_mut().filter(|(node, _)| !is_member(**node)) {
            (known.stored, known.reported) = (None, None);
        }
    }

    /// Sets the address stored in the system shard.
    pub(crate) fn set_stored(&mut self, node: u64, address: &str) {
        self.0.entry(node).or_default().stored = Some(address.to_owned());
    }

    /// Sets the address that a member reported for itself.
    pub(crate) fn set_reported(&mut self, node: u64, address: &str) {
        self.0.entry(node).or_default().reported = Some(address.to_owned());
    }

    pub(crate) fn set_claimed(&mut self, node: u64, address: &str) {
        self.0.entry(node).or_default().claimed = Some(address.to_owned());
    }

    pub(crate) fn claimed(&self) -> Vec<String> {
        self.0.values().filter_map(|known| known.claimed.clone()).collect()
    }

    /// Sets the address at which the node responded.
    pub(crate) fn set_found(&mut self, node: u64, address: &str) {
        self.0.entry(node).or_default().found = Some(address.to_owned());
    }

    /// Returns the address to use for a node.
    pub(crate) fn current(&self, node: u64) -> Option<String> {
        let known = self.0.get(&node)?;
        let all = known.in_order();
        let found = known.found.as_ref().filter(|found| all.contains(found));
        found.or_else(|| all.first().copied()).cloned()
    }

    /// Returns the nodes with more than one address, with the addresses in the order in which to try them.
    pub(crate) fn ambiguous(&self) -> Vec<(u64, Vec<String>)> {
        let addresses = |known: &KnownAddresses| known.in_order().into_iter().cloned().collect::<Vec<_>>();
        let all = self.0.iter().map(|(&node, known)| (node, addresses(known)));
        all.filter(|(_, addresses)| addresses.len() > 1).collect()
    }

    /// Returns all addresses of all nodes.
    pub(crate) fn all(&self) -> Vec<String> {
        self.0.values().flat_map(KnownAddresses::in_order).cloned().collect()
    }

    /// Returns the addresses of each other member, as far as the system shard has named them.
    pub(crate) fn of_members(&self) -> Vec<Vec<String>> {
        let members = self.0.values().filter(|known| known.stored.is_some());
        members.map(|known| known.in_order().into_iter().cloned().collect()).collect()
    }

    /// Returns the number of nodes named by the configuration or the system shard.
    pub(crate) fn count(&self) -> usize {
        self.0.values().filter(|known| known.configured.is_some() || known.stored.is_some()).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_found_address_is_used_while_it_is_still_a_candidate() {
        let mut addresses = NodeAddresses::new(BTreeMap::from([(2, "old".to_owned())]));
        addresses.set_stored(2, "old");
        assert_eq!((addresses.current(2), addresses.ambiguous()), (Some("old".into()), vec![]));
        addresses.set_reported(2, "new");
        assert_eq!(addresses.ambiguous(), [(2, vec!["old".to_owned(), "new".to_owned()])]);
        assert_eq!(addresses.current(2), Some("old".into()), "it may still be there");
        addresses.set_found(2, "new");
        assert_eq!(addresses.current(2), Some("new".into()));
        addresses.set_reported(2, "newer");
        assert_eq!(addresses.current(2), Some("old".into()));
        assert_eq!((addresses.current(3), addresses.count()), (None, 1));
        addresses.retain(|_| false);
        assert_eq!(addresses.all(), ["old"], "it is configured");
    }
}
