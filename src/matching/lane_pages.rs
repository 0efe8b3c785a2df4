//! Puts a page of a lane together from the shards that each have a part of it. Tasks spread evenly over shards, so each
//! source is asked for twice its share, and the cost of a page does not grow with their number.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::backlog::Page;
use super::types::{LaneKey, Place, Task};

impl Page {
    /// Returns the page that one of so many sources is asked for.
    pub(super) fn share(&self, sources: usize) -> Self {
        Self { max: (2 * self.max).div_ceil(sources.max(2)), ..self.clone() }
    }

    /// Reads the page from shards. One whose share runs out is read further.
    pub fn read<S, E>(&self, shards: &[S], read: impl Fn(&S, &Self) -> Result<Vec<Task>, E>) -> Result<Vec<Task>, E> {
        let (mut found, mut tasks) = (BTreeMap::new(), Vec::new());
        let (mut unread, mut share) = (Vec::from_iter(shards), self.share(shards.len()));
        while tasks.len() < self.max {
            for shard in unread.drain(..) {
                let numbered = read(shard, &share)?.into_iter().zip(1..);
                found.extend(
                    numbered.map(|(task, number)| (task.place(), (task, (share.max == number).then_some(shard)))),
                );
            }
            let Some((place, (task, has_more))) = found.pop_first() else { break };
            share.from = place.next();
            unread.extend(has_more);
            tasks.push(task);
        }
        Ok(tasks)
    }
}

/// Shortens pages to the part that the nodes' answers to their shares cover without a gap.
pub(super) fn shorten(pages: &mut [Page], answers: &[Vec<Task>]) {
    let shares = Vec::from_iter(pages.iter().map(|page| page.share(answers.len())));
    let answers = Vec::from_iter(answers.iter().map(|tasks| merge_pages(&shares, tasks.clone())));
    for (at, page) in pages.iter_mut().enumerate() {
        let parts = || answers.iter().map(|answer| &answer[at]);
        if let Some(cut) = parts().filter_map(|part| part.get(shares[at].max - 1)).map(Task::place).min() {
            let covered: BTreeSet<Place> = parts().flatten().map(Task::place).filter(|place| *place <= cut).collect();
            page.max = page.max.min(covered.len());
        }
    }
}

/// Merges the tasks that several shards returned for the same pages. Returns each page's first `max` tasks, in order.
pub(super) fn merge_pages(pages: &[Page], tasks: Vec<Task>) -> Vec<Vec<Task>> {
    let mut lanes: HashMap<LaneKey, BTreeMap<Place, Task>> = HashMap::new();
    for task in tasks {
        lanes.entry(task.lane()).or_default().insert(task.place(), task);
    }
    let of_page = |page: &Page| {
        let tasks = lanes.remove(&page.lane).unwrap_or_default().split_off(&page.from);
        tasks.into_values().take(page.max).collect()
    };
    pages.iter().map(of_page).collect()
}
