//! Lists the workflows and other subjects that may lose changes when an operator refuses a failed log entry
//! (`everstep cluster refuse`).

use std::collections::BTreeSet;
use std::time::Duration;

use everstep_base::blocking;
use everstep_base::quorum::is_majority;
use everstep_raft::Group;
use futures::future::join_all;
use statemachine::op::Proposal;
use statemachine::op::op::Kind;
use statemachine::quarantine::{self, Subject, describe};
use statemachine::{deadline, time};
use tokio::time::{Instant, sleep};

use crate::Server;

/// How long a lagging node may fetch log entries before it lists the subjects at risk.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum size of the list of subjects at risk.
const LIST_BYTES_MAX: usize = 1 << 20;
/// Maximum number of due deadlines that are read for the list of subjects at risk.
const DEADLINES_MAX: usize = 16_384;

#[derive(Default)]
struct List {
    lines: BTreeSet<String>,
    bytes: usize,
}

impl Server {
    /// Returns a message that lists the subjects that may lose changes if entry `index` is refused.
    ///
    /// These are the subjects of all log entries from `index` on, and the subjects of all deadlines that the Ticks
    /// among those entries may have fired. No other subject can lose a change, and the list cannot be narrowed: without
    /// the refused entry, later Ticks may fire different timers.
    pub(crate) async fn at_risk(&self, group: &Group, index: u64) -> String {
        let (mut list, has_whole_log) = (List::default(), self.catch_up(group).await);
        let rest = match blocking::in_place(|| self.list_at_risk(group, index, &mut list)) {
            Err(error) => format!("\n  and perhaps further ones: {error}"),
            Ok(false) => "\n  and further ones, which are too many to list".into(),
            Ok(true) if !has_whole_log => "\n  and perhaps further ones: this node may lack the latest entries".into(),
            Ok(true) if list.lines.is_empty() => return String::new(),
            Ok(true) => String::new(),
        };
        let lines: String = list.lines.into_iter().collect();
        format!(
            "if a missing node had applied the entry, these may be set back, and repeat activities, signals and the starts of children; \
             check their parents, their children and the receivers of their signals too:{lines}{rest}"
        )
    }

    /// Waits until this node's log is as long as that of every voter that responds. Returns true if it has caught up
    /// and a majority responded: the local log then has every acknowledged entry.
    async fn catch_up(&self, group: &Group) -> bool {
        let voters = group.status().voters;
        let known = voters.iter().filter_map(|&node| self.directory.peers.node(node));
        let nodes = join_all(known.map(|node| self.status_of(node))).await;
        let replicas = nodes.iter().flat_map(|node| &node.replicas).filter(|replica| replica.shard == group.shard());
        let ends: Vec<u64> = replicas.map(|replica| replica.last_log).collect();
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while group.status().last_log < ends.iter().max().copied() {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(CATCH_UP_INTERVAL).await;
        }
        is_majority(ends.len(), voters.len())
    }

    /// Adds the subjects at risk to `list`. Returns false if a size limit cut the list short.
    fn list_at_risk(&self, group: &Group, index: u64, list: &mut List) -> anyhow::Result<bool> {
        let mut last_tick = None;
        group.failed_entries().visit_log(index, |proposal| {
            last_tick = last_tick.max(time_of_tick(&proposal));
            quarantine::named_by(&proposal).iter().for_each(|subject| self.add_to(list, subject));
            list.bytes < LIST_BYTES_MAX
        })?;
        let has_all_deadlines = match last_tick {
            // Look a second further, because a shard's time may be slightly ahead of the time in its leader's proposal.
            Some(now) => {
                deadline::visit_due(&group.read_view(), now.saturating_add(time::SECOND), DEADLINES_MAX, |subject| {
                    self.add_to(list, &subject)
                })?
            }
            None => true,
        };
        Ok(has_all_deadlines && list.bytes < LIST_BYTES_MAX)
    }

    fn add_to(&self, list: &mut List, subject: &Subject) {
        let line = format!("\n  {} in namespace {:?}", describe(subject), self.directory.namespace_of(subject));
        let length = line.len();
        if list.bytes < LIST_BYTES_MAX && list.lines.insert(line) {
            list.bytes += length;
        }
    }
}

fn time_of_tick(proposal: &Proposal) -> Option<i64> {
    let is_tick = matches!(proposal.op.as_ref()?.kind, Some(Kind::Tick(_)));
    proposal.time_and_seed.as_ref().filter(|_| is_tick).map(|given| given.now)
}
