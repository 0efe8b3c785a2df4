//! Works out which losses a cluster survives: those after which every shard still has a quorum.

use std::collections::{BTreeMap, BTreeSet};

use everstep_base::config::location::region_of;
use everstep_base::quorum::is_majority;
use proto::everstep::admin::v1::ClusterStatusResponse;
use statemachine::state::Loss;

use super::liveness::{connected, has_good_link, is_up, votes_in_time};

/// The losses that can be a goal.
pub(crate) const LOSSES: [Loss; 4] = [Loss::Node, Loss::TwoNodes, Loss::Zone, Loss::Region];

/// Returns the name of a loss in commands, JSON and metrics.
pub fn name(loss: Loss) -> &'static str {
    match loss {
        Loss::Unspecified => "none",
        Loss::Node => "node",
        Loss::TwoNodes => "two-nodes",
        Loss::Zone => "zone",
        Loss::Region => "region",
    }
}

/// Returns the words that follow "the loss of".
pub fn describe(loss: Loss) -> &'static str {
    match loss {
        Loss::Unspecified | Loss::Node => "a node",
        Loss::TwoNodes => "two nodes",
        Loss::Zone => "a zone",
        Loss::Region => "a region",
    }
}

/// The locations of the nodes that have one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Locations(BTreeMap<u64, String>);

impl FromIterator<(u64, String)> for Locations {
    fn from_iter<T: IntoIterator<Item = (u64, String)>>(nodes: T) -> Self {
        Self(nodes.into_iter().filter(|(_, location)| !location.is_empty()).collect())
    }
}

impl Locations {
    pub(crate) fn of(&self, node: u64) -> Option<&str> {
        self.0.get(&node).map(String::as_str)
    }

    pub(crate) fn region(&self, node: u64) -> Option<&str> {
        self.of(node).map(region_of)
    }

    /// Returns how many of the nodes each region has if `loss` is that of a region, and else how many each zone has.
    /// Nodes without a location are left out.
    pub(crate) fn counts(&self, loss: Loss, nodes: &BTreeSet<u64>) -> Vec<usize> {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for location in nodes.iter().filter_map(|&node| self.of(node)) {
            *counts.entry(if loss == Loss::Region { region_of(location) } else { location }).or_default() += 1;
        }
        counts.into_values().collect()
    }

    pub(crate) fn unknown(&self, nodes: &BTreeSet<u64>) -> usize {
        nodes.iter().filter(|&&node| self.of(node).is_none()).count()
    }

    /// Returns whether a shard keeps its quorum after the loss. A node without a location may be anywhere.
    fn survives(&self, loss: Loss, voters: &BTreeSet<u64>, up: &BTreeSet<u64>) -> bool {
        let working = voters & up;
        let lost = match loss {
            Loss::Unspecified | Loss::Node => 1,
            Loss::TwoNodes => 2,
            Loss::Zone | Loss::Region => {
                self.counts(loss, &working).into_iter().max().unwrap_or_default() + self.unknown(&working)
            }
        };
        is_majority(working.len().saturating_sub(lost), voters.len())
    }

    /// Returns the losses that shards with these voters survive.
    pub(crate) fn survived(&self, shards: &[BTreeSet<u64>], up: &BTreeSet<u64>) -> Vec<Loss> {
        let survives = |loss: &Loss| !shards.is_empty() && shards.iter().all(|voters| self.survives(*loss, voters, up));
        LOSSES.into_iter().filter(survives).collect()
    }

    /// Returns why these nodes cannot survive the loss, however the voters are placed.
    pub(crate) fn shortage(&self, loss: Loss, nodes: &BTreeSet<u64>) -> Option<String> {
        let (needed, count, what) = match loss {
            Loss::Unspecified => return None,
            Loss::Node => (3, nodes.len(), "nodes"),
            Loss::TwoNodes => (5, nodes.len(), "nodes"),
            Loss::Zone => (3, self.counts(loss, nodes).len(), "zones"),
            Loss::Region => (3, self.counts(loss, nodes).len(), "regions"),
        };
        let advice = match loss {
            Loss::Zone | Loss::Region if self.unknown(nodes) > 0 => ": give every node a `location`",
            Loss::Region => ": for two regions, see `everstep standby --help`",
            _ => "",
        };
        let lost = describe(loss);
        (count < needed).then(|| format!("surviving the loss of {lost} takes {needed} {what}, not {count}{advice}"))
    }
}

/// Returns the losses that the cluster survives now.
pub fn survived(status: &ClusterStatusResponse) -> Vec<Loss> {
    let locations: Locations = status.nodes.iter().map(|node| (node.node_id, node.location.clone())).collect();

    let up = connected(
        status.nodes.iter().filter(|node| is_up(node) && votes_in_time(node) && !node.draining),
        has_good_link,
    );
    let shards: Vec<_> = status.shards.iter().map(|shard| shard.voters.iter().copied().collect()).collect();
    locations.survived(&shards, &up)
}

/// Returns the cluster's survival goal, if an operator has set one.
pub fn goal(status: &ClusterStatusResponse) -> Option<Loss> {
    Some(status.survival.as_ref()?.goal()).filter(|goal| *goal != Loss::Unspecified)
}

/// Says in a sentence or two what the cluster survives now, what it should survive, and where its leaders should be.
pub fn summary(status: &ClusterStatusResponse) -> String {
    let survived = survived(status);
    let mut text = match survived.iter().map(|loss| describe(*loss)).collect::<Vec<_>>().as_slice() {
        [] => "The cluster does not survive the loss of a node now.".to_owned(),
        [only] => format!("The cluster survives the loss of {only} now."),
        [first @ .., last] => format!("The cluster survives the loss of {} or {last} now.", first.join(", ")),
    };
    text.extend(goal(status).map(|goal| format!(" Its goal: the loss of {}.", describe(goal))));
    let regions = status.survival.iter().map(|survival| &survival.leader_regions).find(|regions| !regions.is_empty());
    text.extend(regions.map(|regions| format!(" Leaders prefer {}.", regions.join(", then "))));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locations(all: &str) -> Locations {
        (1..).zip(all.split(',').map(str::to_owned)).collect()
    }

    #[test]
    fn only_voters_that_are_up_and_have_a_location_count() {
        let survived = |all: &str, down: u64| {
            let voters: BTreeSet<u64> = (1..=all.split(',').count() as u64).collect();
            let up = voters.iter().copied().filter(|node| *node != down).collect();
            locations(all).survived(&[voters], &up)
        };
        assert_eq!(survived("eu.a,eu.b,eu.c", 0), [Loss::Node, Loss::Zone]);
        assert_eq!(survived("eu.a,eu.b,eu.c", 3), []);
        assert_eq!(survived("eu.a,eu.b,", 0), [Loss::Node]);
        assert_eq!(survived("eu.a,us.a,ap.a", 0), [Loss::Node, Loss::Zone, Loss::Region]);
        assert_eq!(survived("eu.a,eu.b,us.a,us.b,ap", 0), [Loss::Node, Loss::TwoNodes, Loss::Zone, Loss::Region]);
        assert_eq!(survived("eu.a,eu.b,us.a,us.b,ap", 5), [Loss::Node, Loss::Zone]);
    }

    #[test]
    fn a_shortage_says_what_is_missing() {
        let shortage = |all, loss| locations(all).shortage(loss, &[1, 2, 3, 4].into()).unwrap_or_default();
        assert_eq!(shortage("eu.a,eu.b,us.a,us.a", Loss::Zone), "");
        assert!(shortage("eu.a,eu.b,us.a,us.a", Loss::Region).contains("takes 3 regions, not 2: for two regions"));
        assert!(shortage("eu.a,eu.b,,", Loss::Zone).ends_with("takes 3 zones, not 2: give every node a `location`"));
        assert!(shortage("", Loss::TwoNodes).ends_with("takes 5 nodes, not 4"));
    }
}
