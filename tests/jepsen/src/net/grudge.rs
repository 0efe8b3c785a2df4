//! Partition shapes, each as the directed links to cut. Jepsen calls such a set a grudge.

use super::links::Pair;

/// Cuts all links between two groups, in both directions.
pub fn apart(left: &[u64], right: &[u64]) -> Vec<Pair> {
    left.iter().flat_map(|&a| right.iter().flat_map(move |&b| [(a, b), (b, a)])).collect()
}

/// Cuts one node off from all others.
pub fn isolate(node: u64, nodes: &[u64]) -> Vec<Pair> {
    let others: Vec<u64> = nodes.iter().copied().filter(|&other| other != node).collect();
    apart(&[node], &others)
}

/// Splits the nodes into two groups, of which the larger has a majority.
pub fn halves(nodes: &[u64]) -> Vec<Pair> {
    let (left, right) = nodes.split_at(nodes.len() / 2);
    apart(left, right)
}

/// Splits the nodes into two groups that both still reach the middle node.
pub fn bridge(nodes: &[u64]) -> Vec<Pair> {
    let middle = nodes.len() / 2;
    apart(&nodes[..middle], &nodes[middle + 1..])
}

/// Every node reaches only its two neighbours; with three nodes one pair is cut, which is a bridge.
pub fn ring(nodes: &[u64]) -> Vec<Pair> {
    let count = nodes.len();
    if count <= 3 {
        return bridge(nodes);
    }
    let far = |a: usize, b: usize| {
        let distance = a.abs_diff(b).min(count - a.abs_diff(b));
        distance > 1
    };
    let all = (0..count).flat_map(|a| (0..count).map(move |b| (a, b)));
    all.filter(|&(a, b)| a != b && far(a, b)).map(|(a, b)| (nodes[a], nodes[b])).collect()
}

/// Cuts a node's outgoing links only.
pub fn mute(node: u64, nodes: &[u64]) -> Vec<Pair> {
    nodes.iter().filter(|&&other| other != node).map(|&other| (node, other)).collect()
}

/// Cuts a node's incoming links only.
pub fn deaf(node: u64, nodes: &[u64]) -> Vec<Pair> {
    nodes.iter().filter(|&&other| other != node).map(|&other| (other, node)).collect()
}

/// Returns all links, in both directions.
pub fn all_pairs(nodes: &[u64]) -> Vec<Pair> {
    nodes.iter().flat_map(|&a| nodes.iter().filter(move |&&b| a != b).map(move |&b| (a, b))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIVE: [u64; 5] = [1, 2, 3, 4, 5];

    #[test]
    fn each_partition_shape_cuts_the_expected_links() {
        assert_eq!(isolate(2, &[1, 2, 3]), [(2, 1), (1, 2), (2, 3), (3, 2)]);
        assert_eq!(mute(2, &[1, 2, 3]), [(2, 1), (2, 3)]);
        assert_eq!(deaf(2, &[1, 2, 3]), [(1, 2), (3, 2)]);
        assert_eq!(halves(&FIVE).len(), 2 * 2 * 3);
        let cut = bridge(&FIVE);
        assert!(cut.iter().all(|&(a, b)| a != 3 && b != 3), "node 3 reaches everybody");
        assert_eq!(cut.len(), 8);
        let cut = ring(&FIVE);
        assert_eq!(cut.len(), 10);
        assert!(!cut.contains(&(1, 5)) && !cut.contains(&(1, 2)) && cut.contains(&(1, 3)));
        assert_eq!(all_pairs(&[1, 2, 3]).len(), 6);
    }

    #[test]
    fn two_way_partitions_are_symmetric() {
        for cut in [isolate(1, &FIVE), halves(&FIVE), bridge(&FIVE), ring(&FIVE)] {
            assert!(cut.iter().all(|&(a, b)| cut.contains(&(b, a))));
        }
    }
}
