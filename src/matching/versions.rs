//! Shares a task queue's rate limits among its worker deployment versions, which have a queue each.

use std::collections::HashMap;

use statemachine::QueueKey;

use super::core::Core;
use super::queue::Queue;

impl Core {
    /// Divides each task queue's limits evenly among the versions that are dispatching its tasks. All versions of a task
    /// queue have the same home, so no other node takes part. A version that becomes busy has the whole limit until the
    /// next tick.
    pub(super) fn share_rate_limits(&mut self, now: i64) {
        let task_queue = |key: &QueueKey| key.without_version().unwrap_or_else(|| key.clone());
        let is_busy =
            |queue: &Queue| queue.is_polled(now) && (!queue.backlog.is_empty() || queue.rate_limits.was_used());
        let mut busy: HashMap<QueueKey, u32> = HashMap::new();
        for (key, _) in self.queues.iter().filter(|(_, queue)| queue.rate_limits.is_limited() && is_busy(queue)) {
            *busy.entry(task_queue(key)).or_default() += 1;
        }
        for (key, queue) in self.queues.iter_mut().filter(|(_, queue)| queue.rate_limits.is_limited()) {
            let others = busy.get(&task_queue(key)).map_or(0, |count| count - u32::from(is_busy(queue)));
            queue.rate_limits.share_with(now, others);
        }
    }
}
