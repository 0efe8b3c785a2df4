//! Settings of worker deployments.

use std::time::Duration;

setting::section! {
    /// Worker deployments: their limits, and how soon a version counts as drained.
    pub struct Deployments: "deployments." {
        /// Maximum number of worker deployments in a namespace.
        per_namespace: u32 = 100, min 1;
        /// Maximum number of versions in a deployment. At the limit, a new version replaces the oldest unused one.
        versions: u32 = 100, min 1;
        /// Maximum number of task queues that one version polls.
        queues_per_version: u32 = 100, min 1;
        /// Time after which a version that is no longer current or ramping is first checked for pinned workflows.
        drainage_grace_period: Duration as "setting::duration" = Duration::from_secs(180);
        /// Interval between the later checks.
        drainage_interval: Duration as "setting::duration" = Duration::from_secs(180), min Duration::from_millis(100);
        /// A version cannot be deleted while one of its workers has polled within this time; at most five minutes count.
        poller_ttl: Duration as "setting::duration" = Duration::from_secs(300);
    }
}
