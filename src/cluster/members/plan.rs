//! Chooses the voters of each shard. A pure function, which returns the current voters if nothing has to change.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::SYSTEM_SHARD;

/// Number of voters of a data shard, and of the system shard in a small cluster.
const VOTERS: usize = 3;
/// Cluster size from which the system shard has `SYSTEM_VOTERS` voters. It gets more than a data shard because all
/// other shards depend on it.
const LARGE_CLUSTER: usize = 5;
const SYSTEM_VOTERS: usize = 5;

/// Input of the planner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PlanInput {
    /// Nodes that may have replicas: members that are not leaving.
    pub(super) eligible: BTreeSet<u64>,
    /// Nodes that are up. Only these become new voters.
    pub(super) up: BTreeSet<u64>,
    /// Maps each leaving node to the node that replaces it.
    pub(super) replaced_by: BTreeMap<u64, u64>,
    /// Current voters by shard.
    pub(super) voters_now: BTreeMap<u32, BTreeSet<u64>>,
    /// Current leaders by shard. The planner prefers to move a follower's vote rather than the leader's.
    pub(super) leaders: BTreeMap<u32, u64>,
}

/// Returns the voters of every shard. Keeps voters that stay, adds replacements and then the least loaded nodes.
/// Finally evens out the load by moving at most one replica per shard.
pub(super) fn plan(plan_input: &PlanInput) -> BTreeMap<u32, BTreeSet<u64>> {
    let mut planned = BTreeMap::new();
    let mut moved = BTreeSet::new();
    for (&shard, voters) in &plan_input.voters_now {
        let kept: BTreeSet<u64> = voters.intersection(&plan_input.eligible).copied().collect();
        planned.insert(shard, kept);
    }
    for (&shard, before) in &plan_input.voters_now {
        let mut voters = planned.remove(&shard).unwrap_or_default();
        replace(plan_input, before, &mut voters);
        fill(plan_input, shard, &planned, &mut voters);
        if voters != *before {
            moved.insert(shard);
        }
        planned.insert(shard, voters);
    }
    even_out(plan_input, &mut planned, &mut moved);
    planned
}

fn voter_count(plan_input: &PlanInput, shard: u32, voters: &BTreeSet<u64>) -> usize {
    let nodes = plan_input.eligible.iter().filter(|node| plan_input.up.contains(node) || voters.contains(node)).count();
    let most = if shard == SYSTEM_SHARD && nodes >= LARGE_CLUSTER { SYSTEM_VOTERS } else { VOTERS };
    most.min(nodes)
}

fn replace(plan_input: &PlanInput, before: &BTreeSet<u64>, voters: &mut BTreeSet<u64>) {
    for gone in before.difference(&plan_input.eligible) {
        if let Some(by) = plan_input.replaced_by.get(gone).filter(|by| plan_input.eligible.contains(by)) {
            voters.insert(*by);
        }
    }
}

/// Adds the least loaded nodes or removes the most loaded ones until the shard has the right number of voters.
fn fill(plan_input: &PlanInput, shard: u32, others: &BTreeMap<u32, BTreeSet<u64>>, voters: &mut BTreeSet<u64>) {
    let voter_count = voter_count(plan_input, shard, voters);
    let load = load(plan_input, others);
    let of = |node: u64| if shard == SYSTEM_SHARD { 0 } else { load.get(&node).copied().unwrap_or_default() };
    while voters.len() < voter_count {
        let open = plan_input.eligible.difference(voters).copied().filter(|node| plan_input.up.contains(node));
        let Some(node) = open.min_by_key(|&node| (of(node), node)) else { return };
        voters.insert(node);
    }
    while voters.len() > voter_count {
        let leads = |node: u64| plan_input.leaders.get(&shard) == Some(&node);
        let Some(node) = voters.iter().copied().max_by_key(|&node| (!leads(node), of(node), node)) else { return };
        voters.remove(&node);
    }
}

fn load(plan_input: &PlanInput, planned: &BTreeMap<u32, BTreeSet<u64>>) -> BTreeMap<u64, usize> {
    let mut load: BTreeMap<u64, usize> = plan_input.eligible.iter().map(|&node| (node, 0)).collect();
    for voters in planned.iter().filter(|(&shard, _)| shard != SYSTEM_SHARD).map(|(_, voters)| voters) {
        for node in voters {
            *load.entry(*node).or_default() += 1;
        }
    }
    load
}

fn even_out(plan_input: &PlanInput, planned: &mut BTreeMap<u32, BTreeSet<u64>>, moved: &mut BTreeSet<u32>) {
    loop {
        let load = load(plan_input, planned);
        let most = load.iter().max_by_key(|&(&node, &count)| (count, std::cmp::Reverse(node)));
        let least = load.iter().filter(|(node, _)| plan_input.up.contains(node));
        let least = least.min_by_key(|&(&node, &count)| (count, node));
        let (Some((&from, &high)), Some((&to, &low))) = (most, least) else { return };
        if high < low + 2 {
            return;
        }
        let movable = planned.iter().filter(|(&shard, voters)| {
            shard != SYSTEM_SHARD && !moved.contains(&shard) && voters.contains(&from) && !voters.contains(&to)
        });
        let leads = |shard: u32| plan_input.leaders.get(&shard) == Some(&from);
        let Some(shard) = movable.map(|(&shard, _)| shard).min_by_key(|&shard| (leads(shard), shard)) else { return };
        let voters = planned.entry(shard).or_default();
        voters.remove(&from);
        voters.insert(to);
        moved.insert(shard);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan_input(eligible: &[u64], voters_now: &[&[u64]]) -> PlanInput {
        let voters_now = (0..).zip(voters_now).map(|(shard, voters)| (shard, voters.iter().copied().collect()));
        let eligible: BTreeSet<u64> = eligible.iter().copied().collect();
        PlanInput { up: eligible.clone(), eligible, voters_now: voters_now.collect(), ..PlanInput::default() }
    }

    fn voters(planned: &BTreeMap<u32, BTreeSet<u64>>) -> Vec<Vec<u64>> {
        planned.values().map(|voters| voters.iter().copied().collect()).collect()
    }

    #[test]
    fn a_balanced_cluster_keeps_its_voters() {
        let all: &[u64] = &[1, 2, 3];
        assert_eq!(voters(&plan(&plan_input(all, &[all, all, all, all]))), vec![all; 4]);
    }

    #[test]
    fn a_new_node_takes_votes_from_the_most_loaded_nodes() {
        let all: &[u64] = &[1, 2, 3];
        let mut before = plan_input(&[1, 2, 3, 4], &[all, all, all, all]);
        before.leaders = BTreeMap::from([(1, 1), (2, 2), (3, 3)]);
        // Nodes 1 and 2 each give up a shard that they do not lead.
        assert_eq!(voters(&plan(&before)), [vec![1, 2, 3], vec![1, 3, 4], vec![2, 3, 4], vec![1, 2, 3]]);
    }

    #[test]
    fn a_replacement_gets_the_votes_of_the_old_node() {
        let all: &[u64] = &[1, 2, 3];
        let mut before = plan_input(&[1, 2, 4], &[all, all, all, all]);
        before.replaced_by = BTreeMap::from([(3, 4)]);
        assert_eq!(voters(&plan(&before)), vec![vec![1, 2, 4]; 4]);
    }

    #[test]
    fn few_nodes_have_few_voters_and_many_have_a_larger_system_shard() {
        assert_eq!(voters(&plan(&plan_input(&[1, 2], &[&[1, 2, 3], &[1, 2, 3]]))), vec![vec![1, 2]; 2]);
        assert_eq!(voters(&plan(&plan_input(&[1], &[&[1, 2], &[1, 2]]))), vec![vec![1]; 2]);
        let five = plan(&plan_input(&[1, 2, 3, 4, 5], &[&[1, 2, 3], &[1, 2, 3, 4, 5]]));
        assert_eq!((five[&0].len(), five[&1].len()), (5, 3));
    }

    #[test]
    fn a_node_that_is_down_gets_no_vote_but_keeps_the_one_it_has() {
        let all: &[u64] = &[1, 2, 3];
        let mut now = plan_input(&[1, 2, 3, 4, 5], &[all, all, all]);
        now.up = BTreeSet::from([1, 2, 5]);
        let planned = plan(&now);
        assert_eq!(planned[&0], BTreeSet::from([1, 2, 3]), "of four that could vote, three are as good");
        assert!(planned.values().all(|voters| !voters.contains(&4)));
        assert!(planned[&1].contains(&5) || planned[&2].contains(&5), "{planned:?}");
    }

    /// From any state, a few rounds lead to a stable plan with as many voters as possible, evenly spread.
    #[test]
    fn random_joins_and_removals_converge_to_an_even_plan() {
        let mut seed = 1_u64;
        let mut random = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % below
        };
        for _ in 0..300 {
            let mut now = plan_input(&[1, 2, 3], &[[1, 2, 3].as_slice(); 7]);
            for node in 4..10 {
                if random(2) == 0 || now.eligible.len() < 2 {
                    now.eligible.insert(node);
                } else {
                    let gone = now.eligible.iter().copied().nth(random(now.eligible.len() as u64) as usize);
                    now.eligible.remove(&gone.expect("there are some"));
                }
                now.up = now.eligible.clone();
                for _ in 0..20 {
                    now.voters_now = plan(&now);
                }
                assert_eq!(plan(&now), now.voters_now);
                let load = load(&now, &now.voters_now);
                let (least, most) = (load.values().min().expect("some"), load.values().max().expect("some"));
                assert!(most - least <= 1, "{now:?}");
                let full = |(&shard, voters): (&u32, &BTreeSet<u64>)| voters.len() == voter_count(&now, shard, voters);
                assert!(now.voters_now.iter().all(full), "{now:?}");
                assert!(now.voters_now.values().all(|voters| voters.is_subset(&now.eligible)));
            }
        }
    }
}
