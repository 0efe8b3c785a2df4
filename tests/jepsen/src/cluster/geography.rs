//! Puts the nodes into zones and regions, with distance between them, and sets the cluster's survival goal.

use std::collections::BTreeMap;
use std::fmt::Write;

use anyhow::Context;
use serde_json::Value;

use super::Cluster;
use crate::net::links::{Trouble, Troubles};
use crate::workload::sdk;

#[derive(clap::Args, Debug, Clone, Default)]
pub struct Geography {
    /// The location of each node, such as eu.a,eu.b,us.a.
    #[arg(long, value_delimiter = ',')]
    pub locations: Vec<String>,
    /// Milliseconds each way between regions, or between zones if there is one region.
    #[arg(long, default_value_t = 0, requires = "locations")]
    pub distance: u64,
    /// The survival goal, as for `everstep cluster survive`.
    #[arg(long, value_name = "GOAL")]
    pub survive: Option<String>,
    /// The region that leaders prefer. The run then also measures a workflow's latency through node 1.
    #[arg(long, value_name = "REGION", requires = "survive")]
    pub leaders: Option<String>,
}

impl Geography {
    /// Returns the nodes of each region, or of each zone if there is one region.
    pub fn areas(&self) -> Vec<Vec<u64>> {
        let by = |name: fn(&str) -> &str| {
            let mut areas = BTreeMap::<&str, Vec<u64>>::new();
            self.locations.iter().zip(1..).for_each(|(location, id)| areas.entry(name(location)).or_default().push(id));
            let mut areas = Vec::from_iter(areas.into_values());
            areas.sort();
            areas
        };
        let regions = by(|location| location.split('.').next().unwrap_or_default());
        if regions.len() > 1 { regions } else { by(|location| location) }
    }

    /// Returns the delays of the links between areas.
    pub(super) fn delays(&self) -> Troubles {
        let (areas, slow) = (self.areas(), Trouble::Slow { millis: self.distance, jitter: 0 });
        let pairs = areas.iter().flat_map(|one| areas.iter().map(move |other| (one, other)));
        let far = pairs.filter(|(one, other)| one != other && self.distance > 0);
        far.flat_map(|(one, other)| crate::net::grudge::apart(one, other)).map(|pair| (pair, slow)).collect()
    }

    /// Returns the keys for the top of a node's configuration.
    pub(super) fn settings(&self, id: u64) -> String {
        let mut text = String::new();
        if let Some(location) = self.locations.get(id as usize - 1) {
            let _ = writeln!(text, "location = {location:?}\nplacement.return_after = \"2s\"");
        }
        text
    }
}

impl Cluster {
    /// Sets the survival goal and waits until it is reached.
    pub async fn reach_goal(&self) -> anyhow::Result<()> {
        let Geography { survive, leaders, .. } = &self.plan.geography;
        let Some(goal) = survive else { return Ok(()) };
        let words = ["cluster", "survive", goal, "--leaders", leaders.as_deref().unwrap_or("any"), "--timeout", "60"];
        let summary = self.operate_until_done(&words, &self.ids()).await?;
        println!("{}", summary["result"].as_str().unwrap_or_default());
        let Some(region) = leaders else { return Ok(()) };
        self.until("all leaders are in their region", |status| {
            let is_near = |id| {
                status.nodes.iter().any(|node| node.node_id == id && node.location.split('.').next() == Some(region))
            };
            status.shards.iter().all(|shard| shard.settled && is_near(shard.leader))
        })
        .await?;
        self.measure_latency().await
    }

    /// Prints how long a workflow with one activity takes, with its client and worker at node 1. A higher load comes
    /// first, so that the leaders have followed them.
    async fn measure_latency(&self) -> anyhow::Result<()> {
        let address = self.own_api(1).to_string();
        let words =
            ["bench", "--address", &address, "--namespace", sdk::NAMESPACE, "--in-flight", "8,1", "--output", "json"];
        let report: Value = serde_json::from_slice(&self.everstep(&words).await?)?;
        let median = report["levels"][1]["metrics"]["end to end p50"]["median"].as_f64().context("no latency")?;
        let round_trips = median / (2 * self.plan.geography.distance) as f64;
        println!("a workflow with one activity: median {median:.0} ms, {round_trips:.1} round trips");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn areas_are_regions_or_else_zones() {
        let of = |all: &str| Geography {
            locations: all.split(',').map(Into::into).collect(),
            distance: 5,
            ..Geography::default()
        };
        assert_eq!(of("eu.a,eu.b,us.a").areas(), [vec![1, 2], vec![3]]);
        assert_eq!(of("eu.a,eu.b,eu.a").areas(), [vec![1, 3], vec![2]]);
        assert_eq!(of("eu.a,eu.b,us.a").delays().into_keys().collect::<Vec<_>>(), [(1, 3), (2, 3), (3, 1), (3, 2)]);
    }
}
