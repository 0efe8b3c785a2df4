//! Nexus ops that name a pending operation, which generated ids would never do.

use proto::everstep::nexus::v1::op::Kind as Change;
use statemachine::nexus::{operation, progress};
use statemachine::op::op::Kind;
use statemachine::tables::NexusKey;

use super::calls::generate;
use super::world::World;
use crate::input::Choices;
use crate::messages::Known;

pub fn reply(world: &mut World, choices: &mut Choices<'_>) {
    let due = NexusKey::page(&world.data.kv, None, 8, 8).expect("no fault").ready;
    let Some(key) = choices.any(&due) else { return };
    let Some(progress::Pending { of, row, .. }) = progress::of_request(&world.data.kv, key).expect("no fault") else {
        return;
    };
    let Some(Kind::Nexus(mut op)) = generate(world, choices, &Known::default(), &["nexus"]) else { return };
    let (attempt, cancel) = (operation::attempts(&row), operation::is_started(&row));
    let of = Some(of);
    match &mut op.kind {
        Some(Change::Settle(settle)) => (settle.operation, settle.attempt, settle.cancel) = (of, attempt, cancel),
        Some(Change::Complete(complete)) => complete.operation = of,
        _ => {}
    }
    world.propose(Kind::Nexus(op));
}
