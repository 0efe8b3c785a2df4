//! Network partitions for tests, simulated by the node itself. Until the partition expires, the node sends nothing to
//! the nodes that it is cut off from, and refuses their RPCs.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct TestPartition {
    /// False if there is no partition, so that RPCs need not take the lock in normal operation.
    any: AtomicBool,
    until: Mutex<HashMap<u64, Instant>>,
}

impl TestPartition {
    pub(crate) fn start(&self, nodes: &[u64], time: Duration) {
        let mut until = self.until.lock();
        let end = Instant::now() + time;
        until.extend(nodes.iter().map(|&node| (node, end)));
        self.any.store(!until.is_empty(), Ordering::Release);
    }

    pub(crate) fn is_cut(&self, node: u64) -> bool {
        if !self.any.load(Ordering::Acquire) {
            return false;
        }
        let mut until = self.until.lock();
        until.retain(|_, end| Instant::now() < *end);
        self.any.store(!until.is_empty(), Ordering::Release);
        until.contains_key(&node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_expires() {
        let test_partition = TestPartition::default();
        assert!(!test_partition.is_cut(2));
        test_partition.start(&[2], Duration::from_millis(30));
        assert!(test_partition.is_cut(2) && !test_partition.is_cut(3));
        std::thread::sleep(Duration::from_millis(40));
        assert!(!test_partition.is_cut(2) && !test_partition.any.load(Ordering::Acquire));
    }
}
