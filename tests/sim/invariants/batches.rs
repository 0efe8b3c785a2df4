//! A batch operation has an id row, a request row and, while it runs, a row by which the leader finds it. Every target
//! that it has read is done, has failed, or is stored.

use std::collections::BTreeMap;

use statemachine::batch::is_running;
use statemachine::tables::RunningBatch;

use crate::view::{ShardView, name};
use crate::{Checked, Violation, require};

const NAME: &str = "batches";

pub fn check(view: &ShardView<'_>) -> Checked {
    let (mut ids, mut running) = (BTreeMap::new(), Vec::new());
    for (key, rows) in &view.batches {
        let job = rows.job.as_ref().filter(|_| rows.has_start);
        let job = job.ok_or_else(|| Violation { invariant: NAME, what: format!("rows are missing: {rows:?}") })?;
        ids.insert(name(&job.namespace_id, &job.job_id), *key);
        let counted = (job.done + job.failed) as u64 + rows.targets.len() as u64;
        let fits = match is_running(job) {
            true => counted == job.read && job.close_time == 0 && !(job.has_all && rows.targets.is_empty()),
            false => counted <= job.read && job.close_time != 0,
        };
        require(fits, NAME, || format!("{rows:?}"))?;
        running.extend(is_running(job).then_some(RunningBatch { start_time: job.start_time, key: *key }));
    }
    running.sort();
    require(running == view.running_batches, NAME, || format!("running {running:?}, rows {:?}", view.running_batches))?;
    let has_ids = ids == view.batch_ids && ids.len() == view.batches.len();
    require(has_ids, NAME, || format!("jobs {ids:?}, ids {:?}", view.batch_ids))
}
