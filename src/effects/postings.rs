//! Backfills the list index and the counts for runs that are older than they are (`statemachine::visibility`). The shard's
//! leader proposes one page of rows after another. Progress is stored in the shard, so the next leader continues.

use std::sync::Arc;
use std::time::Duration;

use everstep_cluster::Router;
use statemachine::op::{MakePostings, Op, answer, op};
use statemachine::{Fault, Kv, Rule, tables};
use tokio::time::sleep;

/// Number of rows indexed by one op.
const PAGE_ROWS: u32 = 256;
/// Delay between pages, so that client requests are not held up.
const PAGE_DELAY: Duration = Duration::from_millis(5);
/// Delay after a failed page.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Returns the rule of the first part that does not cover all rows yet.
fn first_missing(rows: &dyn Kv) -> Result<Option<Rule>, Fault> {
    let parts =
        [(tables::postings_made(rows)?.all, Rule::ListIndex), (tables::counts_made(rows)?.all, Rule::StoredCounts)];
    Ok(parts.into_iter().find(|(is_made, _)| !is_made).map(|(_, rule)| rule))
}

/// Runs until all rows are indexed and counted.
pub(super) async fn make_postings(shard: u32, router: Arc<Router>) {
    let mut rows = 0u64;
    loop {
        let Some(view) = router.directory.local(shard) else { return };
        let missing = first_missing(&view);
        drop(view);
        match missing {
            Ok(Some(rule)) => router.directory.until_format_has(rule).await,
            Ok(None) => return tracing::debug!(shard, rows, "index of lists completed"),
            Err(fault) => return tracing::error!(shard, %fault, "cannot read the progress of the index of lists"),
        }
        let op = Op { kind: Some(op::Kind::MakePostings(MakePostings { max: PAGE_ROWS })) };
        match router.propose_locally(shard, &op).await.map(|committed| committed.answer.kind) {
            Ok(Some(answer::Kind::Sweep(page))) => {
                rows += u64::from(page.changed);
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
