//! Finds the messages between workflows that an export would lose. They are in no receiver's history yet.

use std::time::Duration;

use everstep_cluster::{Consistency, Target};
use everstep_reads::requests::GetOutbox;
use futures::future::try_join_all;
use proto::everstep::admin::v1::ListQuarantinedRequest;
use proto::everstep::migration_service::v1::WaitingMessages;
use statemachine::migration::is_sealed;
use statemachine::quarantine::waiting_messages;
use statemachine::state;
use tokio::time::{Instant, sleep};

use crate::errors::ApiError;
use crate::frontend::Frontend;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Waits, but not beyond `until`, for the messages that have been sent by now. Returns what still waits in the namespace.
pub async fn await_delivery(
    frontend: &Frontend,
    namespace: &state::Namespace,
    until: Instant,
    deadline: Instant,
) -> Result<WaitingMessages, ApiError> {
    let mut found = WaitingMessages::default();
    if is_sealed(namespace) {
        // A read would not wait for the ops that a leader has taken before the seal, and has yet to commit.
        let shards = frontend.router.directory.data_shards().into_iter().map(Target::Shard).chain([Target::System]);
        try_join_all(shards.map(|shard| frontend.router.commit_nothing(shard, deadline))).await?;
    }
    for shard in frontend.router.directory.data_shards() {
        let read = || frontend.router.fetch(Target::Shard(shard), GetOutbox {}, Consistency::Linearizable, deadline);
        let mut outbox = read().await?;
        let sent = 1..=outbox.last_sent;
        while sent.contains(&outbox.first_undelivered) && Instant::now() + CHECK_INTERVAL < until {
            sleep(CHECK_INTERVAL).await;
            outbox = read().await?;
        }
        found.are_under_way |= sent.contains(&outbox.first_undelivered);
    }
    // A delivery can end in a quarantine, so the quarantines are read last.
    let mut request = Some(ListQuarantinedRequest::default());
    while let Some(page) = request.take() {
        let page = frontend.server.list_quarantined(page, deadline).await;
        let page = page.map_err(|status| ApiError::Unavailable(status.message().into()))?;
        for row in page.quarantined.into_iter().filter_map(|one| one.quarantine) {
            let is_ours = row.subject.as_ref().is_some_and(|subject| subject.namespace_id == namespace.id);
            if is_ours && waiting_messages(&row) > 0 {
                found.are_under_way |= row.releasing;
                found.quarantined = found.quarantined.or(row.subject.filter(|_| !row.releasing));
            }
        }
        request = Some(page.next_page_token)
            .filter(|token| !token.is_empty())
            .map(|page_token| ListQuarantinedRequest { page_token, ..Default::default() });
    }
    Ok(found)
}
