//! Keeps each data shard's access (`statemachine::access`) in line with the system shard: tells the shard its slots,
//! completes a seal or its undoing that a crash has interrupted, and promotes a recovered replica that has missed the promotion.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use statemachine::op::op::Kind;
use statemachine::op::{AssignSlots, Op, SealShard};
use statemachine::standby::{self, End, Stage};
use statemachine::{Rule, tables};

use crate::Server;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Updates the shards that this node leads whenever they are behind. Runs until dropped.
pub(crate) async fn keep_up_to_date(server: Arc<Server>) {
    loop {
        update_led_shards(&server).await;
        periodic::wait(CHECK_INTERVAL).await;
    }
}

pub(crate) async fn update_led_shards(server: &Server) {
    for shard in server.directory.data_shards().into_iter().filter(|shard| server.directory.leads(*shard)) {
        let Some(kind) = missing_op(server, shard) else { continue };
        if let Err(error) = server.router.propose_locally(shard, &Op { kind: Some(kind) }).await {
            tracing::debug!(shard, %error, "updating the slots or the seal of a shard failed; retrying");
        }
    }
}

fn missing_op(server: &Server, shard: u32) -> Option<Kind> {
    let directory = &server.directory;
    let row = tables::shard_row(&directory.local(shard)?).ok().filter(|row| !row.access.is_retired)?;
    let (system, own) = (directory.access(), row.access);
    if own.is_standby
        && server.is_recovered()
        && let Some(promoted) = server.standby().filter(|row| row.stage() == Stage::Promoted)
    {
        let end = standby::Kind::End(End { resync: true, may_lack_entries: true, moment: promoted.reached });
        return Some(Kind::Standby(standby::Op { kind: Some(end) }));
    }
    if own.seal_number < system.seal_number {
        return Some(Kind::SealShard(SealShard { number: system.seal_number, ..Default::default() }));
    }
    // A shard that had retired for a split has refused the recovery's own `Resync`.
    if row.lost_at < directory.cluster()?.recovered && directory.read_only().is_none() {
        return Some(Kind::Resync(Default::default()));
    }
    if own.slots.is_some() || !directory.format().has(Rule::SlotRanges) || directory.read_only().is_some() {
        return None;
    }
    let range = directory.rows().ranges.iter().copied().find(|range| range.shard == shard)?;
    Some(Kind::AssignSlots(AssignSlots { first_slot: range.first_slot, last_slot: range.last_slot }))
}
