//! Applies series of generated ops to a data shard and a system shard.
//!
//! ```text
//!   input ─► steps ─┬─► calls:  generated message ─► ids from the rows (known) ─► the API's checks (validation) ─┬─► shard
//!                   └─► leader: ticks, deliveries, tasks, sweeps, from the rows ─────────────────────────────────┘
//! ```
//! The first part of an input chooses the format, the limits and the size of batches. Each further part is one step.

mod calls;
mod deployments;
mod known;
mod leader;
mod migration;
mod nexus;
mod reads;
mod shard;
mod validation;
mod world;

use statemachine::Format;
use world::World;

use crate::input::{Choices, parts};

const STEPS_MAX: usize = 100;

type Step = fn(&mut World, &mut Choices<'_>);

/// The steps to choose from. Steps that advance workflows are listed several times, to be chosen more often.
const STEPS: [Step; 36] = [
    calls::start,
    calls::workflow_task,
    calls::activity_task,
    leader::tick,
    leader::deliver,
    calls::on_workflow,
    calls::on_activity,
    calls::on_schedule,
    calls::on_standalone,
    calls::on_batch,
    calls::on_system,
    calls::create_schedule,
    calls::start_standalone,
    calls::update,
    calls::reset,
    leader::start_task,
    leader::take_task_back,
    leader::advance_batch,
    leader::settle_callback,
    leader::sweep,
    leader::recover,
    World::propose_again,
    World::change_settings,
    calls::start,
    calls::workflow_task,
    calls::workflow_task,
    calls::workflow_task,
    calls::workflow_task,
    calls::activity_task,
    calls::on_workflow,
    leader::tick,
    leader::tick,
    leader::deliver,
    deployments::change,
    deployments::roll_out,
    nexus::reply,
];

pub fn check(input: &[u8]) {
    run(input, |_, choices| choices.of(&STEPS));
}

/// Like [`check`], with an import: the first steps make runs, the next ones also copy them, and the last ones also wake
/// the copies.
pub fn check_import(input: &[u8]) {
    run(input, import_step);
}

fn import_step(number: usize, choices: &mut Choices<'_>) -> Step {
    use migration::{import_run, import_schedule, import_standalone, remove_run, wake};
    match number {
        10..24 if !choices.one_in(3) => match choices.below(12) {
            0 => import_schedule,
            1 | 2 => import_standalone,
            3 => remove_run,
            _ => import_run,
        },
        24.. if number == 24 || choices.one_in(6) => wake,
        _ => choices.of(&STEPS),
    }
}

fn run(input: &[u8], step: fn(usize, &mut Choices<'_>) -> Step) -> World {
    let mut parts = parts(input).map(Choices);
    let mut head = parts.next().unwrap_or(Choices(&[]));
    let format = if head.one_in(2) { head.of(&Format::ALL) } else { Format::NEWEST };
    let batch = head.of(&[usize::MAX, 2, 7]);
    let mut world = World::new(format);
    if head.one_in(4) {
        world.tighten_limits(&mut head);
    }
    for (number, mut choices) in parts.take(STEPS_MAX).enumerate() {
        step(number, &mut choices)(&mut world, &mut choices);
    }
    world.data.check_batches_of(batch);
    world.system.check_batches_of(batch);
    reads::check(&world);
    world
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_reflect::DynamicMessage;
    use statemachine::op::{Op, answer};

    use super::*;
    use crate::messages::descriptor;
    use crate::targets::TARGETS;

    /// Returns the name of an op's kind, such as `tick` or `schedule.create`.
    fn name(op: &Op) -> String {
        let op = DynamicMessage::decode(descriptor("everstep.op.v1.Op"), op.encode_to_vec().as_slice());
        let op = op.expect("it was just encoded");
        let (field, value) = op.fields().next().expect("it has a kind");
        let has_kinds = field.kind().as_message().is_some_and(|inner| inner.name() == "Op");
        match value.as_message().filter(|_| has_kinds).and_then(|inner| inner.fields().next()) {
            Some((inner, _)) => format!("{}.{}", field.name(), inner.name()),
            None => field.name().to_owned(),
        }
    }

    /// Guards the generator itself: if the state machine refused all its ops, fuzzing would find nothing.
    #[test]
    fn generated_ops_are_accepted_and_record_events() {
        let inputs = crate::seeds::generated(&TARGETS[0], 2).take(50);
        let (mut accepted, mut events) = (BTreeSet::new(), BTreeSet::new());
        for world in inputs.map(|input| run(&input, |_, choices| choices.of(&STEPS))) {
            let log = world.data.log.iter().chain(&world.system.log);
            let log = log.filter(|(_, outcome)| !matches!(outcome.answer.kind, Some(answer::Kind::Reject(_))));
            accepted.extend(log.filter_map(|(proposal, _)| proposal.op.as_ref()).map(name));
            events.extend(reads::events(&world).iter().map(|event| event.event_type().as_str_name()));
        }
        assert!(accepted.len() >= 50, "only {}: {accepted:?}", accepted.len());
        assert!(events.len() >= 20, "only {}: {events:?}", events.len());
    }

    #[test]
    fn generated_imports_are_accepted_and_woken() {
        // The seeds are inputs that have failed, and need not import anything.
        let without_seeds = crate::targets::Target { seeds: "", ..TARGETS[1] };
        let inputs = crate::seeds::generated(&without_seeds, 2).take(50);
        let runs = inputs.flat_map(|input| known::runs(&run(&input, import_step)));
        let woken = runs.filter(|run| run.imported.as_ref().is_some_and(|imported| !imported.dormant)).count();
        assert!(woken >= 20, "only {woken}");
    }
}
