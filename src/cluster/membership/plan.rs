//! Chooses the voters of each shard. A pure function, which returns the current voters if nothing has to change.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use statemachine::state::{Loss, Survival};

use super::pacing::Disks;
use crate::SYSTEM_SHARD;
use crate::health::survival::Locations;

const VOTERS: usize = 3;
/// Number of voters for the goals that need more, and of the system shard in a large cluster, because all other shards
/// depend on it.
const MANY_VOTERS: usize = 5;

/// Input of the planner.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct PlanInput {
    /// Nodes that may have replicas: members that are not leaving.
    pub(super) eligible: BTreeSet<u64>,
    /// Nodes that are up. Only these become new voters.
    pub(super) up: BTreeSet<u64>,
    /// Nodes that are not up, but may only be paused or restarting.
    pub(super) just_down: BTreeSet<u64>,
    /// Nodes that have been down for so long that others should take their votes.
    pub(super) dead: BTreeSet<u64>,
    /// Nodes that may vote, but should not lead.
    pub(super) drained: BTreeSet<u64>,
    pub(super) locations: Locations,
    pub(super) survival: Survival,
    /// Maps each leaving node to the node that replaces it.
    pub(super) replaced_by: BTreeMap<u64, u64>,
    /// Current voters by shard.
    pub(super) voters_now: BTreeMap<u32, BTreeSet<u64>>,
    /// For each shard, the nodes that still vote although a change under way is to take their votes.
    pub(super) outgoing: BTreeMap<u32, BTreeSet<u64>>,
    /// Current leaders by shard. The planner prefers to move a follower's vote rather than the leader's.
    pub(super) leaders: BTreeMap<u32, u64>,
    /// The leaders that an operator has chosen, by shard. Their votes move only to mend a flaw.
    pub(super) pinned: BTreeMap<u32, u64>,
    /// The number of each data shard's slots, which stands for its load.
    pub(super) slots: BTreeMap<u32, u32>,
    pub(super) disks: Disks,
    /// For each shard, the nodes of which one has to stay until the backup has copied its log.
    pub(super) log_holders: super::log_holders::Holders,
    /// The leaving node has to stay, because it may have the only copy of some writes.
    pub(super) keeps_leaving_node: bool,
    /// No vote moves merely to even out the load.
    pub(super) defers_balance: bool,
}

/// What is wrong with a set of voters. Earlier fields weigh more, and less is better.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Flaws {
    dead: usize,
    /// Voters without a location, if the goal is about locations.
    unknown: usize,
    /// Voters beyond a minority in one region, if the goal is to survive a region.
    excess_in_regions: usize,
    excess_in_zones: usize,
    are_all_drained: bool,
    /// For each region that leaders prefer, the number of voters elsewhere.
    far_from_leaders: Vec<usize>,
    pairs_in_zones: usize,
}

impl PlanInput {
    fn is_about_locations(&self) -> bool {
        matches!(self.survival.goal(), Loss::Zone | Loss::Region)
    }

    fn flaws(&self, voters: &BTreeSet<u64>) -> Flaws {
        let minority = (voters.len().saturating_sub(1) / 2).max(1);
        let excess =
            |loss| self.locations.counts(loss, voters).iter().map(|count| count.saturating_sub(minority)).sum();
        let outside =
            |region: &String| voters.iter().filter(|&&node| self.locations.region(node) != Some(region)).count();
        Flaws {
            dead: voters.intersection(&self.dead).count(),
            unknown: if self.is_about_locations() { self.locations.unknown(voters) } else { 0 },
            excess_in_regions: if self.survival.goal() == Loss::Region { excess(Loss::Region) } else { 0 },
            excess_in_zones: excess(Loss::Zone),
            are_all_drained: voters.is_subset(&self.drained),
            far_from_leaders: self.survival.leader_regions.iter().map(outside).collect(),
            pairs_in_zones: self.locations.counts(Loss::Zone, voters).iter().map(|count| count * (count - 1) / 2).sum(),
        }
    }

    /// Returns whether `count` of the nodes can be chosen so that no zone has a majority, or no region if that is the
    /// goal.
    fn can_spread(&self, nodes: &BTreeSet<u64>, count: usize) -> bool {
        let known: usize =
            self.locations.counts(self.survival.goal(), nodes).iter().map(|&has| has.min(count / 2)).sum();
        known + if self.is_about_locations() { 0 } else { self.locations.unknown(nodes) } >= count
    }

    /// Returns whether a change takes the vote of a leaving node that has not stopped, and weakens the shard because other nodes are down.
    pub(super) fn lacks_successor(&self, before: &BTreeSet<u64>, after: &BTreeSet<u64>) -> bool {
        let is_leaving =
            |node: &u64| (self.up.contains(node) || self.just_down.contains(node)) && !self.eligible.contains(node);
        if !before.difference(after).any(is_leaving) || self.eligible.is_subset(&self.up) {
            return false;
        }
        let of_goal = |voters| {
            let Flaws { unknown, excess_in_regions, excess_in_zones, .. } = self.flaws(voters);
            self.is_about_locations().then_some((unknown, excess_in_regions, excess_in_zones))
        };
        // The system shard needs no more voters than a data shard.
        let needed = voter_count(self, SYSTEM_SHARD + 1, &self.eligible);
        after.len() < needed.min(before.len()) || of_goal(after) > of_goal(before)
    }

    /// Returns the nodes that could become voters besides these.
    fn spares(&self, shard: u32, voters: &BTreeSet<u64>) -> Vec<u64> {
        self.eligible
            .difference(voters)
            .copied()
            .filter(|&node| self.up.contains(&node) && self.disks.has_room(node, shard))
            .collect()
    }

    /// Returns the nodes that can keep their votes if a change is given up, even while they are down.
    fn outgoing(&self, shard: u32) -> BTreeSet<u64> {
        self.outgoing.get(&shard).map(|nodes| nodes & &self.eligible).unwrap_or_default()
    }

    fn weight(&self, shard: u32) -> usize {
        self.slots.get(&shard).map_or(1, |slots| *slots as usize)
    }

    fn is_pinned(&self, shard: u32, node: u64) -> bool {
        self.pinned.get(&shard) == Some(&node)
    }

    /// Ranks the voters of a shard by how much the loss of their vote disturbs it.
    fn disturbance(&self, shard: u32, node: u64) -> (bool, bool) {
        (self.is_pinned(shard, node), self.leaders.get(&shard) == Some(&node))
    }
}

/// Returns the voters of every shard. Keeps voters that stay, and adds replacements and then the best other nodes. If
/// that changes nothing in a shard, moves at most one of its votes: to mend a flaw, or else to even out the load.
pub(super) fn plan(plan_input: &PlanInput) -> BTreeMap<u32, BTreeSet<u64>> {
    let mut planned = BTreeMap::new();
    let mut moved = BTreeSet::new();
    for (&shard, voters) in &plan_input.voters_now {
        let kept: BTreeSet<u64> = voters.intersection(&plan_input.eligible).copied().collect();
        planned.insert(shard, kept);
    }
    let mut loads = load(plan_input, &planned);
    for (&shard, before) in &plan_input.voters_now {
        let mut voters = planned.remove(&shard).unwrap_or_default();
        let weight = if shard == SYSTEM_SHARD { 0 } else { plan_input.weight(shard) };
        voters.iter().for_each(|node| *loads.entry(*node).or_default() -= weight);
        replace(plan_input, before, &mut voters);
        let load = |node: u64| loads.get(&node).copied().filter(|_| shard != SYSTEM_SHARD).unwrap_or_default();
        fill(plan_input, shard, &load, &mut voters);
        if voters == *before {
            voters = improved(plan_input, shard, &load, &voters).unwrap_or(voters);
        }
        voters.iter().for_each(|node| *loads.entry(*node).or_default() += weight);
        if voters != *before {
            moved.insert(shard);
        }
        planned.insert(shard, voters);
    }
    if !plan_input.defers_balance {
        even_out(plan_input, &mut planned, &mut moved);
    }
    planned
}

pub(super) fn voter_count(plan_input: &PlanInput, shard: u32, voters: &BTreeSet<u64>) -> usize {
    let mut nodes = &plan_input.eligible & &(&plan_input.up | voters);
    nodes.extend(plan_input.outgoing(shard));
    let spreads_as_well = || plan_input.can_spread(&nodes, MANY_VOTERS) || !plan_input.can_spread(&nodes, VOTERS);
    let wants_many = match plan_input.survival.goal() {
        Loss::TwoNodes => true,
        goal => (goal == Loss::Region || shard == SYSTEM_SHARD) && spreads_as_well(),
    };
    match wants_many && nodes.len() >= MANY_VOTERS {
        true => MANY_VOTERS,
        false => VOTERS.min(nodes.len()),
    }
}

fn replace(plan_input: &PlanInput, before: &BTreeSet<u64>, voters: &mut BTreeSet<u64>) {
    for gone in before.difference(&plan_input.eligible) {
        if let Some(by) = plan_input.replaced_by.get(gone).filter(|by| plan_input.eligible.contains(by)) {
            voters.insert(*by);
        }
    }
}

/// Returns the voters without `from` and with `to`.
fn changed(voters: &BTreeSet<u64>, from: Option<u64>, to: Option<u64>) -> BTreeSet<u64> {
    voters.iter().copied().filter(|&node| Some(node) != from).chain(to).collect()
}

/// Adds or removes nodes until the shard has the right number of voters. The load decides between equally good nodes.
fn fill(plan_input: &PlanInput, shard: u32, load: &dyn Fn(u64) -> usize, voters: &mut BTreeSet<u64>) {
    let voter_count = voter_count(plan_input, shard, voters);
    while voters.len() < voter_count {
        let cost = |&node: &u64| (plan_input.flaws(&changed(voters, None, Some(node))), load(node), node);
        // Three voters of which one is down survive more than two.
        let fallback = || plan_input.outgoing(shard).difference(voters).copied().min_by_key(cost);
        let Some(node) = plan_input.spares(shard, voters).into_iter().min_by_key(cost).or_else(fallback) else {
            return;
        };
        voters.insert(node);
    }
    while voters.len() > voter_count {
        let cost = |&node: &u64| {
            let flaws = plan_input.flaws(&changed(voters, Some(node), None));
            (plan_input.up.contains(&node), flaws, plan_input.disturbance(shard, node), Reverse((load(node), node)))
        };
        let Some(node) = voters.iter().copied().min_by_key(cost) else { return };
        // While the fifth node is down, four copies still outlast the loss of two.
        let awaits_fifth = plan_input.survival.goal() == Loss::TwoNodes && plan_input.eligible.len() >= MANY_VOTERS;
        if awaits_fifth && voters.len() < MANY_VOTERS && plan_input.up.contains(&node) {
            return;
        }
        voters.remove(&node);
    }
}

/// Returns the voters after the move of one vote that mends the most, if any move mends something.
fn improved(
    plan_input: &PlanInput,
    shard: u32,
    load: &dyn Fn(u64) -> usize,
    voters: &BTreeSet<u64>,
) -> Option<BTreeSet<u64>> {
    // Nodes of one kind mend the same flaws, so only the least loaded of each is tried.
    let kind = |node: u64| (plan_input.locations.of(node), plan_input.drained.contains(&node));
    let mut spares = plan_input.spares(shard, voters);
    spares.sort_by_cached_key(|&node| (kind(node), load(node), node));
    spares.dedup_by_key(|node| kind(*node));
    let moves = spares.into_iter().flat_map(|to| voters.iter().map(move |&from| (from, to)));
    let moves = moves.map(|(from, to)| {
        let after = changed(voters, Some(from), Some(to));
        let harm = (plan_input.up.contains(&from), plan_input.disturbance(shard, from));
        (plan_input.flaws(&after), harm, load(to), Reverse(load(from)), after)
    });
    moves.min().filter(|(flaws, ..)| *flaws < plan_input.flaws(voters)).map(|(.., after)| after)
}

fn load(plan_input: &PlanInput, planned: &BTreeMap<u32, BTreeSet<u64>>) -> BTreeMap<u64, usize> {
    let mut load: BTreeMap<u64, usize> = plan_input.eligible.iter().map(|&node| (node, 0)).collect();
    for (&shard, voters) in planned.iter().filter(|&(&shard, _)| shard != SYSTEM_SHARD) {
        for node in voters {
            *load.entry(*node).or_default() += plan_input.weight(shard);
        }
    }
    load
}

/// Moves votes from the most loaded nodes to the least loaded ones, where that adds no flaw.
fn even_out(plan_input: &PlanInput, planned: &mut BTreeMap<u32, BTreeSet<u64>>, moved: &mut BTreeSet<u32>) {
    // A move must narrow the difference by much, because equal shards may differ by a slot.
    let is_worthwhile = |difference: usize, weight: usize| 2 * difference >= 3 * weight;
    let lightest = plan_input.slots.values().min().map_or(1, |slots| *slots as usize);
    let mut load = load(plan_input, planned);
    loop {
        let mut rising = Vec::from_iter(load.iter().map(|(&node, &load)| (load, node)));
        rising.sort_unstable();
        let mut falling = rising.clone();
        falling.sort_by_key(|&(load, _)| Reverse(load));
        let mut pairs = falling.into_iter().flat_map(|(high, from)| {
            let targets = rising.iter().filter(|(_, to)| plan_input.up.contains(to));
            targets
                .map(move |&(low, to)| (from, to, high.saturating_sub(low)))
                .take_while(|&(.., difference)| is_worthwhile(difference, lightest))
        });
        let found = pairs.find_map(|(from, to, difference)| {
            let movable = planned.iter().filter(|&(&shard, voters)| {
                let can_move =
                    voters.contains(&from) && !voters.contains(&to) && shard != SYSTEM_SHARD && !moved.contains(&shard);
                can_move
                    && !plan_input.is_pinned(shard, from)
                    && is_worthwhile(difference, plan_input.weight(shard))
                    && plan_input.disks.has_room(to, shard)
                    && !plan_input.disks.is_crowded(to, shard)
            });
            let after = movable.map(|(&shard, voters)| (shard, changed(voters, Some(from), Some(to))));
            let harmless = after.filter(|(shard, after)| plan_input.flaws(after) <= plan_input.flaws(&planned[shard]));
            harmless
                .min_by_key(|&(shard, _)| (plan_input.disturbance(shard, from), shard))
                .map(|change| (change, from, to))
        });
        let Some(((shard, voters), from, to)) = found else { return };
        *load.entry(from).or_default() -= plan_input.weight(shard);
        *load.entry(to).or_default() += plan_input.weight(shard);
        planned.insert(shard, voters);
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
    fn a_pinned_leader_keeps_its_vote_while_the_load_is_evened_out() {
        let mut now = plan_input(&[1, 2, 3, 4, 5, 6], &[[1, 2, 3].as_slice(); 5]);
        now.pinned = (1..5).map(|shard| (shard, 3)).collect();
        settle(&mut now);
        assert!((1..5).all(|shard| now.voters_now[&shard].contains(&3)), "{now:?}");
        assert!(load(&now, &now.voters_now).values().all(|load| *load > 0), "{now:?}");
    }

    #[test]
    fn every_shard_keeps_a_voter_that_is_not_drained() {
        let mut now = plan_input(&[1, 2, 3, 4], &[&[1, 2, 3], &[1, 3, 4], &[1, 3, 5], &[1, 3, 4], &[1, 3, 4]]);
        now.drained = BTreeSet::from([1, 2, 3]);
        for _ in 0..5 {
            now.voters_now = plan(&now);
            assert!(now.voters_now.values().all(|voters| voters.contains(&4)), "{now:?}");
        }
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

    #[test]
    fn a_shard_that_needs_five_voters_keeps_four_while_the_fifth_node_is_down() {
        let mut now = plan_input(&[1, 2, 3, 4, 5], &[&[1, 2, 3, 4, 6]]);
        now.survival.set_goal(Loss::TwoNodes);
        now.up.remove(&5);
        assert_eq!(voters(&plan(&now)), [[1, 2, 3, 4]]);
        now.eligible.remove(&5);
        assert_eq!(plan(&now)[&0].len(), 3);
    }

    /// Returns a cluster that began on its first three nodes.
    fn located(locations: &[&str], goal: Loss) -> PlanInput {
        let nodes: Vec<u64> = (1..=locations.len() as u64).collect();
        let locations = (1..).zip(locations.iter().map(|location| (*location).to_owned())).collect();
        let survival = Survival { goal: goal.into(), leader_regions: Vec::new() };
        PlanInput { locations, survival, ..plan_input(&nodes, &[[1, 2, 3].as_slice(); 4]) }
    }

    /// Plans until nothing changes, and returns what the cluster survives then.
    fn settle(now: &mut PlanInput) -> Vec<Loss> {
        for _ in 0..20 {
            now.voters_now = plan(now);
        }
        assert_eq!(plan(now), now.voters_now, "{now:?}");
        now.locations.survived(&now.voters_now.values().cloned().collect::<Vec<_>>(), &now.up)
    }

    #[test]
    fn every_goal_that_the_nodes_allow_is_reached() {
        let places = ["eu.a", "eu.b", "us.a", "ap", ""];
        for number in (0..places.len().pow(5)).step_by(7) {
            let mut locations: Vec<_> = (0..5).map(|at| places[number / places.len().pow(at) % places.len()]).collect();
            locations.extend(&places[..number % 3]);
            for goal in [Loss::TwoNodes, Loss::Zone, Loss::Region] {
                let mut now = located(&locations, goal);
                now.survival.leader_regions.extend((number % 2 == 0).then(|| "eu".into()));
                if now.locations.shortage(goal, &now.eligible).is_none() {
                    assert!(settle(&mut now).contains(&goal), "{now:?}");
                }
            }
        }
    }

    #[test]
    fn a_dead_zone_is_replaced_and_gets_its_votes_back() {
        let mut now = located(&["r.a", "r.a", "r.b", "r.b", "r.c", "r.c"], Loss::Unspecified);
        assert_eq!(settle(&mut now), [Loss::Node, Loss::Zone]);
        now.up = BTreeSet::from([1, 2, 3, 4]);
        assert_eq!(settle(&mut now), []);
        now.dead = BTreeSet::from([5, 6]);
        assert_eq!(settle(&mut now), [Loss::Node]);
        (now.up, now.dead) = (now.eligible.clone(), BTreeSet::new());
        assert_eq!(settle(&mut now), [Loss::Node, Loss::Zone]);
    }

    #[test]
    fn the_region_of_the_leaders_gets_as_many_votes_as_the_goal_allows() {
        let in_ap = |goal| {
            let mut now = located(&["eu.a", "eu.b", "us.a", "us.b", "ap.a", "ap.b", "ap.c"], goal);
            now.survival.leader_regions = vec!["ap".into()];
            settle(&mut now);
            (now.voters_now[&1].range(5..).count(), now.voters_now[&1].len())
        };
        assert_eq!([Loss::Zone, Loss::Region].map(in_ap), [(3, 3), (2, 5)]);
    }

    #[test]
    fn of_two_equally_good_moves_the_one_from_a_node_that_is_down_is_made() {
        for down in [4, 5] {
            let mut now = located(&["eu.a", "eu.a", "eu.b", "us.a", "ap.a"], Loss::Node);
            now.voters_now = BTreeMap::from([(1, BTreeSet::from([1, 4, 5]))]);
            now.survival.leader_regions = vec!["eu".into()];
            now.up.remove(&down);
            assert!(settle(&mut now).contains(&Loss::Node), "{now:?}");
        }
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
