//! `everstep cluster survive`: sets the survival goal, and waits until the cluster has reached it.

use std::cell::Cell;

use anyhow::ensure;
use everstep_base::output::Output;
use everstep_cluster::has_planned_voters;
use everstep_cluster::survival::{self, describe, summary, survived};
use proto::everstep::admin::v1::{ClusterStatusResponse, SetSurvivalRequest};
use statemachine::state::{Loss, Survival};

use super::change::{Waiting, report, wait};
use crate::nodes::Nodes;

#[derive(clap::Args)]
pub(super) struct Survive {
    /// The loss to survive.
    goal: Goal,
    /// Regions in which leaders should be, best first, or `any`. Name the region of your workers. Default: unchanged.
    #[arg(long, value_name = "REGION", value_delimiter = ',')]
    leaders: Option<Vec<String>>,
    #[command(flatten)]
    nodes: Nodes,
    #[command(flatten)]
    waiting: Waiting,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Goal {
    /// No goal. Voters are still spread over the zones.
    None,
    /// Any one node. Needs three nodes.
    Node,
    /// Any two nodes. Needs five nodes.
    TwoNodes,
    /// Any one zone. Needs three zones.
    Zone,
    /// Any one region. Needs three regions.
    Region,
}

impl Survive {
    pub(super) async fn run(self, output: Output) -> anyhow::Result<String> {
        let goal = match self.goal {
            Goal::None => Loss::Unspecified,
            Goal::Node => Loss::Node,
            Goal::TwoNodes => Loss::TwoNodes,
            Goal::Zone => Loss::Zone,
            Goal::Region => Loss::Region,
        };
        let keep_leader_regions = self.leaders.is_none();
        let leader_regions = self.leaders.filter(|regions| *regions != ["any"]).unwrap_or_default();
        let survival = Some(Survival { goal: goal.into(), leader_regions });
        let answer = self.nodes.any().await?.set_survival(SetSurvivalRequest { survival, keep_leader_regions }).await;
        let goal = Some(goal).filter(|goal| *goal != Loss::Unspecified);
        let begun = match goal {
            Some(goal) => report(answer, &format!("the goal is to survive the loss of {}", describe(goal)))?,
            None => report(answer, "the cluster has no survival goal")?,
        };
        if self.waiting.no_wait {
            return Ok(begun);
        }
        output.step(&begun)?;
        // A node that is behind still shows the earlier goal, so another goal counts only after this one.
        let was_set = Cell::new(false);
        let is_over = |status: &ClusterStatusResponse| {
            if survival::goal(status) != goal {
                return was_set.get();
            }
            was_set.set(true);
            goal.is_none_or(|goal| survived(status).contains(&goal)) && has_planned_voters(status)
        };
        let missed = "the goal is set, but the voters are not placed for it yet: see `everstep cluster status` \
                      for nodes that are down or cut off";
        wait(&self.nodes, self.waiting.timeout, &is_over, missed, output).await?;
        let status = self.nodes.status().await?;
        ensure!(survival::goal(&status) == goal, "another goal was set meanwhile. {}", summary(&status));
        Ok(if goal.is_some() { summary(&status) } else { begun })
    }
}
