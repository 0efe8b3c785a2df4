//! Backfills the list index for runs that are older than the index (`statemachine::visibility::postings`). The shard's
//! leader proposes one page of rows after another. Progress is stored in the shard, so the next leader continues.

use std::sync::Arc;
use std::time::Duration;

use everstep_cluster::Router;
use statemachine::op::{MakePostings, Op, answer, op};
use statemachine::{Rule, tables};
use tokio::time::sleep;

/// Number of rows indexed by one op.
const PAGE_ROWS: u32 = 256;
/// Delay between pages, so that client requests are not held up.
const PAGE_DELAY: Duration = Duration::from_millis(5);
/// Delay after a failed page, and between checks whether the cluster has switched to the format with the index.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Runs until all rows are indexed.
pub(super) async fn make_postings(shard: u32, router: Arc<Router>) {
    let mut rows = 0u64;
    loop {
        let Some(view) = router.directory.local(shard) else { return };
        match tables::postings_made(&view) {
            Ok(made) if made.all => return,
            Ok(_) => {}
            Err(fault) => return tracing::error!(shard, %fault, "cannot read the progress of the index of lists"),
        }
        drop(view);
        if !router.directory.format().has(Rule::ListIndex) {
            sleep(RETRY_DELAY).await;
            continue;
        }
        let op = Op { kind: Some(op::Kind::MakePostings(MakePostings { max: PAGE_ROWS })) };
        match router.propose_locally(shard, &op).await.map(|committed| committed.answer.kind) {
            Ok(Some(answer::Kind::Sweep(page))) => {
                rows += u64::from(page.changed);
                if page.next.is_empty() {
                    return tracing::debug!(shard, rows, "index of lists completed");
                }
                sleep(PAGE_DELAY).await;
            }
            Ok(_) => sleep(RETRY_DELAY).await,
            Err(error) => {
                tracing::debug!(shard, %error, "a page of the index of lists was not committed; retrying");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}
