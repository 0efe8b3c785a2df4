//! Gives up the runs that wait for a storage which is gone for good, so that retention or a namespace's deletion can go on.

use everstep_base::boxed;
use everstep_cluster::Consistency;
use everstep_reads::requests::ListWaiting;
use statemachine::Reject;
use statemachine::archive::{Backlog, Settle, op, settings, to_op};
use statemachine::state::Namespace;
use tokio::time::Instant;

use crate::{Archive, ArchiveError, CALL_TIMEOUT, PAGE_RUNS, STEP_TIME};

impl Archive {
    /// Ends the wait of runs for some seconds, without a request to the storage. Returns those that still wait.
    #[boxed]
    pub async fn give_up_waiting(&self, namespace: &Namespace, dry_run: bool) -> Result<Backlog, ArchiveError> {
        if settings::archives(namespace) {
            let why = "the namespace archives, so its closed runs would wait again: disable its archival first";
            return Err(Reject::failed_precondition(why).into());
        }
        let (end, deadline) = (Instant::now() + STEP_TIME, || Instant::now() + CALL_TIMEOUT);
        if !dry_run {
            self.configure_shards(namespace, deadline()).await?;
        }
        while !dry_run && Instant::now() < end {
            let search = ListWaiting { namespace_id: namespace.id.clone(), max: PAGE_RUNS as u32 };
            let runs = self.router.search(search, Consistency::Linearizable, deadline()).await?.runs;
            if runs.is_empty() {
                break;
            }
            let settle = |from| op::Kind::Settle(Settle { file: None, runs: runs.clone(), from });
            self.on_all_shards(|from| to_op(&namespace.id, settle(from)), deadline()).await?;
        }
        self.backlog(namespace, i64::MAX).await
    }
}
