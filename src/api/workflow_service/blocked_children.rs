//! Finds the children that wait under a full concurrency limit against which one of their own ancestors counts.

use std::collections::HashMap;

use everstep_reads::attention::{Attention, Reason, StuckRun};
use everstep_reads::pending::FailureMessage;
use everstep_reads::requests::{GetRun, LimitedQueue};
use statemachine::concurrency::{HeldPlace, lane, limits, queue_of};
use tokio::time::Instant;

use super::concurrency::{count, stored};
use crate::errors::ApiError;
use crate::frontend::Frontend;

/// Maximum number of ancestors that are read, in all and for one child.
const ANCESTORS_MAX: usize = 200;
const DEPTH_MAX: usize = 10;

struct Ancestors<'a> {
    frontend: &'a Frontend,
    namespace_id: &'a str,
    deadline: Instant,
    /// The place and the parent of each workflow that was read, if it is open.
    known: HashMap<String, (Option<HeldPlace>, Option<String>)>,
}

/// Removes all other children from the groups that the shards have reported.
pub(super) async fn keep_blocked(
    frontend: &Frontend,
    namespace_id: &str,
    found: &mut Attention,
    deadline: Instant,
) -> Result<(), ApiError> {
    let mut ancestors = Ancestors { frontend, namespace_id, deadline, known: HashMap::new() };
    for (reason, group) in &mut found.groups {
        if let Reason::WaitsForParent { queue, lane } = reason {
            found.is_partial |= group.runs.len() < group.count;
            group.runs = ancestors.blocking(queue, lane, std::mem::take(&mut group.runs)).await?;
            group.count = group.runs.len();
        }
    }
    found.is_partial |= ancestors.known.len() >= ANCESTORS_MAX;
    found.groups.retain(|_, group| group.count > 0);
    Ok(())
}

impl Ancestors<'_> {
    /// Returns the blocked children of a lane, each with a message that names the holder.
    async fn blocking(&mut self, queue: &str, lane: &str, children: Vec<StuckRun>) -> Result<Vec<StuckRun>, ApiError> {
        let ((workflow_type, key), mut suspects) = (lane::of_waiting_runs(lane).unwrap_or_default(), Vec::new());
        for child in children {
            let Some(FailureMessage::Text(parent)) = &child.message else { continue };
            let mut holders = self.holders(parent).await;
            holders.retain(|(_, place)| place.task_queue == queue && place.workflow_type == workflow_type);
            suspects
                .extend(holders.into_iter().min_by_key(|(_, place)| place.key != key).map(|holder| (child, holder)));
        }
        if suspects.is_empty() {
            return Ok(Vec::new());
        }
        let queue = queue_of(self.namespace_id, queue, workflow_type);
        let limit = stored(self.frontend, &queue, self.deadline).await?.1.remove(workflow_type).unwrap_or_default();
        let asked =
            LimitedQueue { workflow_types: vec![workflow_type.into()], lanes: vec![lane.into()], ..Default::default() };
        let running = count(self.frontend, &queue, asked, self.deadline).await?;
        let is_full = |limit: Option<u32>, running: &[u64]| {
            limit.is_some_and(|limit| running.iter().sum::<u64>() >= limit.into())
        };
        let is_key_full = is_full(limits::of_key(&limit, key), &running.of_lanes);
        suspects.retain(|(_, (_, place))| is_full(limit.total, &running.of_types) || (is_key_full && place.key == key));
        let message = |holder| Some(FailureMessage::Text(format!("{holder} holds the place")));
        Ok(suspects.into_iter().map(|(child, (holder, _))| StuckRun { message: message(holder), ..child }).collect())
    }

    /// Returns those of a parent and its ancestors that hold a place.
    async fn holders(&mut self, parent: &str) -> Vec<(String, HeldPlace)> {
        let (mut next, mut holders) = (Some(parent.to_owned()), Vec::new());
        for _ in 0..DEPTH_MAX {
            let Some(id) = next else { break };
            if !self.known.contains_key(&id) && self.known.len() < ANCESTORS_MAX {
                let read =
                    GetRun { namespace_id: self.namespace_id.into(), workflow_id: id.clone(), run_id: String::new() };
                let found = self.frontend.read(self.namespace_id, &id, read, self.deadline).await.unwrap_or_default();
                let run = found.run.filter(|run| run.close_time == 0).unwrap_or_default();
                let parent = run.parent.filter(|it| it.namespace_id == self.namespace_id).map(|it| it.workflow_id);
                self.known.insert(id.clone(), (run.place.map(|place| *place), parent));
            }
            let (place, parent) = self.known.get(&id).cloned().unwrap_or_default();
            holders.extend(place.map(|place| (id, place)));
            next = parent;
        }
        holders
    }
}
