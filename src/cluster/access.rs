//! Keeps each data shard's access (`statemachine::access`) in line with the system shard: tells the shard its slots,
//! and completes a seal or its undoing that a crash has interrupted.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use statemachine::op::{op::Kind, AssignSlots, Op, SealShard};
use statemachine::{tables, Rule};

use super::Router;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Updates the shards that this node leads whenever they are behind. Runs until dropped.
pub(super) async fn keep_up_to_date(router: Arc<Router>) {
    loop {
        update_led_shards(&router).await;
        periodic::wait(CHECK_INTERVAL).await;
    }
}

pub(super) async fn update_led_shards(router: &Router) {
    for shard in router.directory.data_shards().into_iter().filter(|shard| router.directory.leads(*shard)) {
        let Some(kind) = missing_op(router, shard) else { continue };
        if let Err(error) = router.propose_locally(shard, &Op { kind: Some(kind) }).await {
            tracing::debug!(shard, %error, "updating the slots or the seal of a shard failed; retrying");
        }
    }
}

fn missing_op(router: &Router, shard: u32) -> Option<Kind> {
    let directory = &router.directory;
    let (system, own) = (directory.access(), tables::shard_row(&directory.local(shard)?).ok()?.access);
    if own.seal_number < system.seal_number {
        return Some(Kind::SealShard(SealShard { number: system.seal_number, ..Default::default() }));
    }
    if own.slots.is_some() || !directory.format().has(Rule::SlotRanges) || directory.standstill().is_some() {
        return None;
    }
    let range = directory.slot_ranges().into_iter().find(|range| range.shard == shard)?;
    Some(Kind::AssignSlots(AssignSlots { first_slot: range.first_slot, last_slot: range.last_slot }))
}
