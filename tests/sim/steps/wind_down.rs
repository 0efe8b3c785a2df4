//! The orderly end of every simulation run, which checks that no rows leak.
//!
//! First all faults stop, quarantines are released, schedules stop, and workers finish their tasks. Then every open
//! execution is terminated and its retention passes, or all namespaces are deleted. After that, no row of any execution
//! may be left.

use proto::everstep::schedule::v1::Schedule;
use proto::temporal::api::workflowservice::v1::{RespondWorkflowTaskCompletedRequest, UpdateScheduleRequest};
use statemachine::op::{AckOutbox, DeleteNamespace, Tick, op::Kind};
use statemachine::system::namespace::SYSTEM_ID;
use statemachine::tables::{self, DeadlineKey};
use statemachine::time::{DAY, SECOND};
use statemachine::{Rule, TaskType};

use super::{
    activities, archive, batches, callbacks, clients, commands, delivery, deployments, failures, formats, nexus,
    operations, operators, schedules, standalone, sweeps, tasks, troubles,
};
use crate::settings::with_full_budget;
use crate::targets::Target;
use crate::view::ShardView;
use crate::world::SYSTEM;
use crate::{Checked, Random, World, invariants, require, sound};

/// Maximum rounds until nothing changes any more. A chain of child workflows needs several.
const ROUNDS_MAX: usize = 60;
/// Maximum consecutive ops for one kind of work, such as a sweep's pages.
const OPS_MAX: usize = 20_000;
/// Time after which every closed execution must be gone. A schedule is kept for a week after its last action.
const KEPT_MAX: i64 = 8 * DAY;
/// Maximum buffered actions that a schedule may still start during the wind-down. A schedule with more is deleted
/// instead.
const WAITING_MAX: usize = 8;

pub fn carry_out(world: &mut World, random: &mut Random) -> Checked {
    world.winding_down = true;
    world.step = None;
    world.failing = 0;
    world.settings.limits = with_full_budget(&world.settings.limits);
    let format = world.format();
    for shard in &mut world.shards {
        shard.skew = 0;
        world.now = world.now.max(sound(tables::shard_time(&shard.kv))?);
        shard.leader_format = format;
    }
    failures::release_all(world, random)?;
    for shard in world.data_shards() {
        until_done(|| formats::index_page(world, random, shard))?;
    }
    until_done(|| sweeps::page(world, random))?;
    stop_schedules(world, random)?;
    settle(world, random)?;
    if world.settings.loses_messages && format.has(Rule::Resync) {
        failures::resync(world, random)?;
        settle(world, random)?;
    }
    invariants::answered::check_if_delivered(world)?;
    finish_work(world, random)?;
    invariants::check_all(world, random)?;
    invariants::answered::check(world)?;

    let deletes_namespaces = world.ledger.retention_max > KEPT_MAX || random.percent(25);
    if deletes_namespaces {
        delete_namespaces(world, random)?;
    } else {
        end_all(world, random)?;
    }
    invariants::check_all(world, random)?;
    world.now += KEPT_MAX;
    settle(world, random)?;
    invariants::check_all(world, random)?;
    for shard in world.data_shards() {
        deployments::replace_copies(world, random, shard, &[])?;
        until_done(|| troubles::settle(world, random, shard))?;
        if !deletes_namespaces {
            until_done(|| archive::prune(world, random, shard))?;
        }
    }
    invariants::nothing_left::check(world)
}

/// Repeats `more` until it returns false.
fn until_done(mut more: impl FnMut() -> Checked<bool>) -> Checked {
    for _ in 0..OPS_MAX {
        if !more()? {
            return Ok(());
        }
    }
    require(false, "comes_to_rest", || "the same work goes on for ever".to_owned())
}

/// Returns what `find` finds in the rows of all data shards.
fn gather<T>(world: &World, find: impl Fn(&ShardView<'_>) -> Vec<T>) -> Checked<Vec<T>> {
    let mut found = Vec::new();
    for shard in world.data_shards() {
        found.extend(find(&ShardView::read(&world.shards[shard].kv)?));
    }
    Ok(found)
}

fn target(world: &World, namespace_id: &str, id: &str, run_id: &str) -> Target {
    Target { namespace: world.namespaces.by_id(namespace_id), id: id.into(), run_id: run_id.into() }
}

/// Stops or deletes every schedule. A schedule that is kept still starts its buffered actions, and expires later.
fn stop_schedules(world: &mut World, random: &mut Random) -> Checked {
    let rows = gather(world, |view| view.schedules.values().filter(|row| row.delete_time == 0).cloned().collect())?;
    for Schedule { namespace, schedule_id, schedule, backfills, waiting, next_due, suspension, .. } in rows {
        let target = target(world, &namespace.unwrap_or_default().id, &schedule_id, "");
        // A suspended schedule refuses an update, and may be far behind.
        let is_behind = next_due < world.now - 10 * SECOND || suspension.is_some();
        if !backfills.is_empty() || waiting.len() > WAITING_MAX || is_behind || random.percent(20) {
            schedules::delete_schedule(world, random, &target)?;
            continue;
        }
        let mut schedule = schedule.unwrap_or_default();
        (schedule.spec, schedule.state) = (None, None);
        schedule.policies.get_or_insert_default().pause_on_failure = false;
        // The API might refuse the schedule's old search attributes by now.
        if let Some(workflow) = crate::api::started_workflow(&mut schedule) {
            workflow.search_attributes = None;
        }
        let request = UpdateScheduleRequest { schedule: Some(schedule), ..Default::default() };
        schedules::update_with(world, random, &target, request)?;
    }
    Ok(())
}

/// Unpauses the workflows, and lets workers complete tasks until there are none, or for long enough.
fn finish_work(world: &mut World, random: &mut Random) -> Checked {
    let paused = gather(world, |view| view.runs.iter().filter(|run| run.pause.is_some()).cloned().collect())?;
    for run in paused {
        operators::unpause_run(world, random, &Target::of_run(world, &run))?;
    }
    for _ in 0..ROUNDS_MAX / 2 {
        world.now += SECOND;
        let worked = work(world, random)?;
        settle(world, random)?;
        if !worked {
            break;
        }
    }
    Ok(())
}

/// Delivers all messages and callbacks, and processes all due deadlines.
fn settle(world: &mut World, random: &mut Random) -> Checked {
    for _ in 0..ROUNDS_MAX {
        let mut moved = false;
        for shard in world.data_shards() {
            world.recover(shard)?;
            moved |= deliver_all(world, random, shard)?;
            let ids = std::mem::take(&mut world.leaders[shard].applied);
            if !ids.is_empty() {
                world.call(random, shard, Kind::AckOutbox(AckOutbox { ids }))?;
            }
            nexus::drop_orphans(world, random, shard)?;
            until_done(|| archive::upload(world, random, shard))?;
            until_done(|| callbacks::settle_one(world, random, shard))?;
            until_done(|| {
                let is_due =
                    sound(DeadlineKey::first(&world.shards[shard].kv))?.is_some_and(|first| first.due <= world.now);
                if is_due {
                    moved = true;
                    world.call(random, shard, Kind::Tick(Tick { max: 256 }))?;
                }
                Ok(is_due)
            })?;
        }
        if !moved {
            return Ok(());
        }
    }
    require(false, "comes_to_rest", || "there are always more messages or deadlines".to_owned())
}

/// Delivers the messages that the leader knows, except signals to runs that are about to close, which refuse them until their task ends.
/// Returns true if any was applied.
fn deliver_all(world: &mut World, random: &mut Random, shard: usize) -> Checked<bool> {
    let (mut moved, mut refused) = (0, 0);
    while refused < 4 * world.leaders[shard].outbox.len() && moved < OPS_MAX {
        if delivery::deliver_from(world, random, shard)? {
            moved += 1;
            refused = 0;
        } else {
            refused += 1;
        }
    }
    Ok(moved > 0)
}

/// Makes workers take and complete all tasks. Returns false if there were none.
fn work(world: &mut World, random: &mut Random) -> Checked<bool> {
    let mut any = false;
    for shard in world.data_shards() {
        deployments::reroute_shard(world, random, shard)?;
        world.recover(shard)?;
        let waiting = world.leaders[shard].workflow_tasks.len() + world.leaders[shard].activity_tasks.len();
        any |= waiting > 0;
    }
    for _ in 0..400 {
        let mut polled = false;
        for task_type in [TaskType::Workflow, TaskType::Activity] {
            polled |= tasks::poll_queue(world, random, task_type)?;
        }
        while let Some(held) = world.workers.workflow_tasks.pop_front() {
            let request = RespondWorkflowTaskCompletedRequest {
                commands: vec![commands::complete_workflow()],
                ..Default::default()
            };
            tasks::answer_task(world, random, held, request)?;
        }
        while !world.workers.activity_tasks.is_empty() {
            activities::complete(world, random)?;
        }
        if !polled && random.percent(20) {
            break;
        }
    }
    Ok(any)
}

/// Finishes the batch operations, and terminates standalone activities and workflows until none is open.
fn end_all(world: &mut World, random: &mut Random) -> Checked {
    for job in gather(world, |view| view.batches.values().filter_map(|rows| rows.job.clone()).collect())? {
        batches::advance_job(world, random, &target(world, &job.namespace_id, &job.job_id, ""))?;
    }
    let open = |view: &ShardView<'_>| {
        let open = view.standalones.values().filter(|rows| rows.is_open());
        open.map(|rows| rows.row.clone()).collect()
    };
    for row in gather(world, open)? {
        standalone::terminate_run(world, random, &target(world, &row.namespace_id, &row.activity_id, &row.run_id))?;
    }
    let running = |view: &ShardView<'_>| {
        view.operations.values().filter(|row| row.close_time == 0 && !row.deleted).cloned().collect()
    };
    for row in gather(world, running)? {
        operations::send(world, random, row, proto::everstep::nexus::v1::op::Kind::Terminate)?;
    }
    for _ in 0..ROUNDS_MAX {
        let open = gather(world, |view| view.runs.iter().filter(|run| run.close_time == 0).cloned().collect())?;
        if open.is_empty() {
            break;
        }
        for run in open {
            clients::terminate_with(world, random, &Target::of_run(world, &run), Default::default())?;
        }
        settle(world, random)?;
    }
    Ok(())
}

fn delete_namespaces(world: &mut World, random: &mut Random) -> Checked {
    nexus::delete_endpoints(world, random)?;
    let rows = sound(tables::namespaces(&world.shards[SYSTEM].kv, None, usize::MAX))?;
    for row in rows.into_iter().filter(|row| row.id != SYSTEM_ID) {
        let op = DeleteNamespace { namespace_id: row.id, ..Default::default() };
        world.call(random, SYSTEM, Kind::DeleteNamespace(op))?;
    }
    until_done(|| sweeps::page(world, random))?;
    settle(world, random)
}
