//! The state machine's entry point: applies one proposal atomically.
//!
//! [`apply`] determines the entry's time and format, gives the entry a budget, and passes its op to the module that
//! decides it. If the op succeeds, its writes and effects are kept. If the op returns a Reject or exceeds the budget,
//! they are rolled back. An entry that carries the replicas' agreed refusal is not decided at all: see
//! [`crate::quarantine`].

use crate::budget::{Budget, Cost};
use crate::op::op::Kind;
use crate::op::{Answer, Proposal, Reservation, ReservationAnswer, StartTask, TickAnswer, answer};
use crate::reject::{Decided, Stop, code};
use crate::system::calls::once;
use crate::workflow::history_limits::within_limits;
use crate::{
    Context, Effect, Fault, Format, Reject, Rule, Txn, access, activity, archive, batch, callback, concurrency,
    deadline, deployment, migration, namespace, nexus, outbox, quarantine, resync, schedule, settings, split,
    standalone, standby, system, tables, time_zones, trouble, update, visibility, workflow,
};

/// Result of applying one proposal.
#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    pub answer: Answer,
    pub effects: Vec<Effect>,
    pub spent: Cost,
}

impl Outcome {
    /// Returns the outcome of a log entry that cannot be decoded. The entry's bytes are the same on every replica, so
    /// all replicas reject it.
    pub fn unreadable(why: &dyn std::fmt::Display) -> Self {
        Self::refused(Reject::new(code::INVALID_ARGUMENT, format!("the log entry cannot be decoded: {why}")))
    }

    fn refused(reject: Reject) -> Self {
        let answer = Answer { kind: Some(reject.into()), ..Default::default() };
        Self { answer, effects: Vec::new(), spent: Cost::default() }
    }
}

/// Applies one proposal to `txn`. Depends on nothing but the stored rows and the proposal. A Reject leaves no writes.
pub fn apply(txn: &mut Txn<'_>, proposal: &Proposal) -> Result<Outcome, Fault> {
    apply_from(txn, proposal, Source::OwnLog)
}

/// The log that a proposal comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    OwnLog,
    /// A standby replays its primary's log.
    Primary,
}

pub(crate) fn apply_from(txn: &mut Txn<'_>, proposal: &Proposal, source: Source) -> Result<Outcome, Fault> {
    txn.set_savepoint();
    txn.suspect.clear();
    let shard = tables::shard_row(txn)?;
    let tables::ShardRow { time: now, format, .. } = shard_row_for(proposal, shard)?;
    #[cfg(feature = "bug-local-clock-in-apply")]
    let now = now + local_clock_error();
    let mut ctx = Context::new(txn, now, format, proposal);
    ctx.shard = shard;
    if ctx.has(Rule::LiveSettings) {
        ctx.use_limits_of_cluster()?;
    }
    if ctx.has(Rule::EntryBudget) {
        ctx.txn.budget = Budget::new(Cost::of_entry(&ctx.limits));
    }
    let outcome = apply_in(&mut ctx, proposal, source);
    let spent = std::mem::take(&mut txn.budget).spent();
    outcome.map(|outcome| Outcome { spent, ..outcome })
}

fn apply_in(ctx: &mut Context<'_, '_>, proposal: &Proposal, source: Source) -> Result<Outcome, Fault> {
    let Some(kind) = proposal.op.as_ref().and_then(|op| op.kind.as_ref()) else {
        return Ok(Outcome::refused(unknown()));
    };
    if let Some(refusal) = proposal.refusal.as_ref().filter(|_| !ctx.shard.access.is_retired) {
        ctx.txn.budget = Budget::default();
        if source == Source::OwnLog {
            quarantine::record_refusal(ctx, refusal)?;
        }
        let decided = quarantine::refuse_entry(ctx, kind, refusal);
        let mut outcome = keep_or_roll_back(ctx, decided)?;
        outcome.answer.entry_refused = true;
        return Ok(outcome);
    }
    if let Some(answer) = access::refusal(ctx.shard.access, kind, proposal.slot) {
        return Ok(Outcome { answer, effects: Vec::new(), spent: Cost::default() });
    }
    let mut outcome = match decide_within_budget(ctx, kind) {
        Err(Stop::Fault(Fault::OverBudget)) => {
            let decided = over_budget(ctx, kind);
            return keep_or_roll_back(ctx, decided);
        }
        decided => keep_or_roll_back(ctx, decided)?,
    };
    if ctx.has(Rule::WaitingTasksStartWithOps) && !ctx.shard.access.is_read_only() && !ctx.shard.access.is_retired {
        start_waiting_tasks(ctx, &proposal.reservations, &mut outcome)?;
    }
    Ok(outcome)
}

/// Decides an op, unless the workflow or other entity that it addresses is quarantined. Fails with `Fault::OverBudget`
/// if the op has exceeded the entry's budget.
fn decide_within_budget(ctx: &mut Context<'_, '_>, kind: &Kind) -> Decided<answer::Kind> {
    let answer = quarantine::guard(ctx, kind, |ctx| {
        let decided = decide(ctx, kind);
        ctx.deferred_fault.take().map_or(decided, |fault| Err(fault.into()))
    })?;
    ctx.txn.budget.check()?;
    Ok(answer)
}

/// Rolls back an op that has exceeded the budget, and refuses it.
fn over_budget(ctx: &mut Context<'_, '_>, kind: &Kind) -> Decided<answer::Kind> {
    let why = format!("one log entry would take {}", ctx.txn.budget.excess());
    let spent = std::mem::take(&mut ctx.txn.budget).spent();
    ctx.txn.budget.spend(spent);
    ctx.txn.roll_back();
    ctx.reserved.clear();
    ctx.repeat = false;
    quarantine::refuse_costly(ctx, kind, why)
}

fn keep_or_roll_back(ctx: &mut Context<'_, '_>, decided: Decided<answer::Kind>) -> Result<Outcome, Fault> {
    let (reserved, repeat) = (std::mem::take(&mut ctx.reserved), std::mem::take(&mut ctx.repeat));
    match decided {
        Ok(kind) => {
            tables::put_shard_row(ctx.txn, tables::ShardRow { time: ctx.now, format: ctx.format, ..ctx.shard });
            let answer = Answer { kind: Some(kind), reserved, repeat, ..Default::default() };
            Ok(Outcome { answer, effects: ctx.txn.set_savepoint(), spent: Cost::default() })
        }
        Err(Stop::Reject(reject)) => {
            ctx.txn.roll_back();
            Ok(Outcome::refused(reject))
        }
        Err(Stop::Fault(fault)) => Err(fault),
    }
}

/// Starts the ready tasks that the proposal names for waiting pollers, whether its own op succeeded or was rejected.
/// Sharing an entry saves each task a `StartTask` entry of its own.
///
/// A task that is no longer ready is left out of the answer. A task that does not fit into the budget is left out too,
/// and stays ready.
fn start_waiting_tasks(
    ctx: &mut Context<'_, '_>,
    reservations: &[Reservation],
    outcome: &mut Outcome,
) -> Result<(), Fault> {
    for reservation in reservations.iter().filter(|reservation| reservation.task.is_some()) {
        ctx.refuses_over_limit = false;
        let start = StartTask { task: reservation.task.as_deref().cloned(), poller: reservation.poller.clone() };
        let started = match decide_within_budget(ctx, &Kind::StartTask(start)) {
            Err(Stop::Fault(Fault::OverBudget)) => {
                ctx.txn.roll_back();
                return Ok(());
            }
            decided => keep_or_roll_back(ctx, decided)?,
        };
        outcome.effects.extend(started.effects);
        let (workflow_task, activity_task) = match started.answer.kind {
            Some(answer::Kind::WorkflowTaskStarted(task)) => (Some(task), None),
            Some(answer::Kind::ActivityTaskStarted(task)) => (None, Some(task)),
            _ => continue,
        };
        outcome.answer.reserved.push(ReservationAnswer { id: reservation.id, workflow_task, activity_task });
    }
    Ok(())
}

/// Returns the time and format under which a proposal is applied, given the shard's current time and format in `shard`.
/// Neither of them ever goes backwards.
pub fn shard_row_for(proposal: &Proposal, shard: tables::ShardRow) -> Result<tables::ShardRow, Fault> {
    let proposed = proposal.time_and_seed.as_ref().map(|given| given.now).unwrap_or_default();
    let format = Format::from_number(proposal.format)?.max(shard.format);
    // Replicas agree to refuse an entry only if all of them know `Rule::Quarantine`, so a refusal may raise the format
    // to that rule's.
    let format = if proposal.refusal.is_some() { format.max(Rule::Quarantine.since()) } else { format };
    Ok(tables::ShardRow { time: outbox::not_before_cause(proposed.max(shard.time), format, proposal), format, ..shard })
}

/// Refuses an op that this node's version or the shard's format does not know.
fn unknown() -> Reject {
    Reject::new(code::UNIMPLEMENTED, "unknown operation: this node may run an older version of Everstep")
}

/// Returns the rule that introduced an op, or `None` if the op exists in every format.
fn rule_of(kind: &Kind) -> Option<Rule> {
    match kind {
        Kind::Schedule(_) => Some(Rule::Schedules),
        Kind::Batch(_) => Some(Rule::BatchOperations),
        Kind::Standalone(_) => Some(Rule::StandaloneActivities),
        Kind::Key(_) => Some(Rule::ApiKeys),
        Kind::SetNamespaceLimits(_) => Some(Rule::NamespaceLimits),
        Kind::Release(_) => Some(Rule::Quarantine),
        Kind::Resync(op) if !op.namespace_id.is_empty() => Some(Rule::SweepsRepeated),
        Kind::Resync(_) => Some(Rule::Resync),
        Kind::TimeZones(_) => Some(Rule::TimeZonesAreData),
        Kind::Deployment(_) => Some(Rule::WorkerDeployments),
        Kind::Nexus(_) => Some(Rule::Nexus),
        Kind::Migration(_) => Some(Rule::Migration),
        Kind::Standby(_) | Kind::SealShard(_) => Some(Rule::Standby),
        Kind::AssignSlots(_) => Some(Rule::SlotRanges),
        Kind::SetSurvival(_) => Some(Rule::Locations),
        Kind::SetReplicas(_) => Some(Rule::ReplicasOnVoters),
        Kind::ChangeShards(_) | Kind::RetireShard(_) => Some(Rule::Splits),
        Kind::PutSettings(_) | Kind::CopyLimits(_) => Some(Rule::LiveSettings),
        Kind::Concurrency(_) => Some(Rule::KeyConcurrency),
        Kind::Archive(_) => Some(Rule::Archival),
        Kind::Policy(_) => Some(Rule::ClusterPolicy),
        Kind::JudgeWorker(_) | Kind::NoteWait(_) | Kind::Hooks(_) => Some(Rule::Troubles),
        _ => None,
    }
}

#[expect(clippy::too_many_lines, reason = "one line for each op")]
fn decide(ctx: &mut Context<'_, '_>, kind: &Kind) -> Decided<answer::Kind> {
    match kind {
        _ if rule_of(kind).is_some_and(|rule| !ctx.has(rule)) => Err(unknown().into()),
        _ if standalone::has_task(kind) => standalone::decide_task(ctx, kind),
        Kind::Schedule(op) => schedule::decide(ctx, op),
        Kind::Batch(op) => batch::decide(ctx, op),
        Kind::Standalone(op) => standalone::decide(ctx, op),
        Kind::Key(op) => once(ctx, |ctx| system::api_keys::decide(ctx, op)),
        Kind::SetNamespaceLimits(op) => system::namespace_limits::set(ctx, op),
        Kind::InitCluster(op) => system::cluster::init(ctx, op),
        Kind::PutNode(op) => system::cluster::put_node(ctx, op),
        Kind::RegisterNamespace(op) => once(ctx, |ctx| system::namespace::register(ctx, op.try_into()?)),
        Kind::UpdateNamespace(op) => once(ctx, |ctx| system::namespace::update(ctx, op.try_into()?)),
        Kind::DeprecateNamespace(op) => once(ctx, |ctx| system::namespace::deprecate(ctx, op)),
        Kind::DeleteNamespace(op) => once(ctx, |ctx| system::namespace::delete(ctx, op)),
        Kind::ChangeSearchAttributes(op) => once(ctx, |ctx| system::namespace::change_search_attributes(ctx, op)),
        Kind::UpdateQueueConfig(op) => once(ctx, |ctx| system::queue_config::update(ctx, op.try_into()?)),
        Kind::EndSweep(op) => system::sweep::end(ctx, op),
        Kind::StartWorkflow(op) => within_limits(ctx, |ctx| workflow::start::decide(ctx, op.try_into()?)),
        Kind::SignalWorkflow(op) => within_limits(ctx, |ctx| workflow::signal::decide(ctx, op.try_into()?)),
        Kind::SignalWithStart(op) => within_limits(ctx, |ctx| workflow::signal_with_start::decide(ctx, op.try_into()?)),
        Kind::RequestCancelWorkflow(op) => {
            within_limits(ctx, |ctx| workflow::request_cancel::decide(ctx, op.try_into()?))
        }
        Kind::TerminateWorkflow(op) => workflow::terminate::decide(ctx, op.try_into()?),
        Kind::DeleteWorkflow(op) => workflow::delete::decide(ctx, op.try_into()?),
        Kind::ResetSticky(op) => workflow::sticky::reset(ctx, op.try_into()?),
        Kind::UnqueueTask(op) => workflow::sticky::unqueue(ctx, op),
        Kind::ReturnTask(op) => workflow::start_task::return_task(ctx, op.try_into()?),
        Kind::StartTask(op) => workflow::start_task::decide(ctx, op.try_into()?),
        Kind::CompleteWorkflowTask(op) => {
            within_limits(ctx, |ctx| workflow::task_completed::decide(ctx, op.try_into()?))
        }
        Kind::FailWorkflowTask(op) => within_limits(ctx, |ctx| workflow::task_failed::decide(ctx, op.try_into()?)),
        Kind::HeartbeatActivity(op) => within_limits(ctx, |ctx| activity::heartbeat::decide(ctx, op.try_into()?)),
        Kind::CompleteActivity(op) => within_limits(ctx, |ctx| activity::finish::complete(ctx, op.try_into()?)),
        Kind::FailActivity(op) => within_limits(ctx, |ctx| activity::finish::fail(ctx, op.try_into()?)),
        Kind::CancelActivity(op) => within_limits(ctx, |ctx| activity::finish::cancel(ctx, op.try_into()?)),
        Kind::PauseActivity(op) => activity::control::pause(ctx, op.try_into()?),
        Kind::UnpauseActivity(op) => activity::control::unpause(ctx, op.try_into()?),
        Kind::ResetActivity(op) => activity::control::reset(ctx, op.try_into()?),
        Kind::UpdateActivityOptions(op) => activity::control::update_options(ctx, op.try_into()?),
        Kind::AdmitUpdate(op) => within_limits(ctx, |ctx| update::admit::decide(ctx, op.try_into()?)),
        Kind::UpdateWithStart(op) => update::with_start::decide(ctx, op.try_into()?),
        Kind::ResetWorkflow(op) => workflow::reset::decide(ctx, op.try_into()?),
        Kind::PauseWorkflow(op) => within_limits(ctx, |ctx| workflow::pause::pause(ctx, op.try_into()?)),
        Kind::UnpauseWorkflow(op) => within_limits(ctx, |ctx| workflow::pause::unpause(ctx, op.try_into()?)),
        Kind::UpdateWorkflowOptions(op) => within_limits(ctx, |ctx| workflow::options::decide(ctx, op.try_into()?)),
        Kind::Tick(_) if ctx.shard.access.is_sealed() => Ok(answer::Kind::Tick(TickAnswer::default())),
        Kind::Tick(op) => deadline::tick(ctx, op),
        Kind::ChangeRetention(op) => workflow::retention::change(ctx, op),
        Kind::DropNamespace(op) => namespace::drop(ctx, op),
        Kind::MakePostings(op) => visibility::postings::make(ctx, op),
        Kind::SettleCallback(op) => callback::settle(ctx, op),
        Kind::Deliver(op) => outbox::deliver(ctx, op),
        Kind::AckOutbox(op) => Ok(outbox::ack(ctx, op)),
        Kind::Release(op) => quarantine::release::decide(ctx, op),
        Kind::Resync(op) if !op.namespace_id.is_empty() => system::sweep::repeat(ctx, &op.namespace_id),
        Kind::Resync(_) => resync::decide(ctx),
        Kind::TimeZones(op) => time_zones::decide(ctx, op),
        Kind::Deployment(op) => deployment::decide(ctx, op),
        Kind::Nexus(op) => nexus::decide(ctx, op),
        Kind::Migration(op) => migration::decide(ctx, op.try_into()?),
        Kind::Standby(op) => standby::decide(ctx, op),
        Kind::SealShard(op) => access::seal(ctx, op),
        Kind::AssignSlots(op) => access::assign_slots(ctx, op),
        Kind::SetSurvival(op) => system::cluster::set_survival(ctx, op),
        Kind::Policy(op) => system::policy::decide(ctx, op),
        Kind::SetReplicas(op) => system::placement::set_replicas(ctx, op),
        Kind::ChangeShards(op) => system::shards::change(ctx, op),
        Kind::RetireShard(op) => split::retire(ctx, op),
        Kind::PutSettings(op) => once(ctx, |ctx| settings::put(ctx, op)),
        Kind::CopyLimits(op) => settings::copy(ctx, op),
        Kind::Concurrency(op) => concurrency::decide(ctx, op),
        Kind::JudgeWorker(op) => within_limits(ctx, |ctx| trouble::workers::judge(ctx, op)),
        Kind::NoteWait(op) => trouble::waits::note(ctx, op),
        Kind::Hooks(op) => trouble::hooks::decide(ctx, op),
        Kind::Archive(op) => archive::decide(ctx, op),
        Kind::JoinNode(op) => system::members::join(ctx, op),
        Kind::RemoveNode(op) => system::members::remove(ctx, op),
        Kind::FinishNode(op) => system::members::finish(ctx, op),
        Kind::DrainNode(op) => system::members::drain(ctx, op),
        Kind::PlaceShard(op) => system::placement::place(ctx, op),
        Kind::SettleShard(op) => system::placement::settle(ctx, op),
        Kind::PreferLeader(op) => system::placement::prefer(ctx, op),
        Kind::SwitchFormat(op) => system::cluster::switch_format(ctx, op),
        Kind::RecoverCluster(op) => system::recover::decide(ctx, op),
        Kind::RestoreCluster(op) => system::restore::decide(ctx, op),
        Kind::StartChild(_)
        | Kind::ReportChildStart(_)
        | Kind::ScheduleFirstTask(_)
        | Kind::ReportChildClose(_)
        | Kind::SignalExternal(_)
        | Kind::CancelExternal(_)
        | Kind::ReportExternal(_)
        | Kind::EndChild(_)
        | Kind::AskChild(_) => {
            Err(Reject::invalid_argument("this operation can only be delivered from an outbox").into())
        }
    }
}

/// Planted bug: returns the local clock's nanoseconds within the current millisecond, to simulate an `apply` that reads
/// the clock.
#[cfg(feature = "bug-local-clock-in-apply")]
#[expect(clippy::disallowed_methods, reason = "a planted bug")]
fn local_clock_error() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::from(now.subsec_nanos()) % crate::time::MILLISECOND
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::WorkflowType;
    use proto::temporal::api::taskqueue::v1::TaskQueue;
    use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;

    use super::*;
    use crate::TaskType;
    use crate::op::{Poller, StartWorkflow, TaskRef};
    use crate::testing::Harness;
    use crate::testing::harness::apply_to;

    fn start(harness: &Harness, workflow_id: &str, request_id: &str) -> Kind {
        let request = StartWorkflowExecutionRequest {
            workflow_id: workflow_id.into(),
            request_id: request_id.into(),
            workflow_type: Some(WorkflowType { name: "order".into() }),
            task_queue: Some(TaskQueue { name: "q".into(), ..Default::default() }),
            ..Default::default()
        };
        let namespace = Some(harness.namespace.clone());
        Kind::StartWorkflow(StartWorkflow { namespace, request: Some(request) })
    }

    /// Applies an op whose proposal also starts a waiting task. Returns the op's answer and the id of the workflow
    /// whose task started.
    fn with_start(harness: &mut Harness, kind: Kind, task: TaskRef, poll: &str) -> (answer::Kind, Option<String>) {
        let mut proposal = harness.proposal(kind);
        proposal.reservations = vec![Reservation {
            id: 7,
            queue: "q".into(),
            task_type: TaskType::Workflow as i32,
            poller: Some(Poller { identity: "A".into(), request_id: poll.into(), ..Default::default() }),
            namespace_id: harness.namespace.id.clone(),
            task: Some(Box::new(task)),
        }];
        let answer = apply_to(&mut harness.kv, &proposal).expect("no fault").answer;
        assert_eq!(apply_to(&mut harness.replica, &proposal).expect("no fault").answer, answer);
        let started = answer.reserved.into_iter().next().and_then(|reserved| reserved.workflow_task?.task);
        (answer.kind.expect("an answer"), started.map(|task| task.workflow_id))
    }

    /// Returns a shard in which the workflow "first" has a ready workflow task, and that task.
    fn with_waiting_task(format: Format) -> (Harness, TaskRef) {
        let mut harness = Harness::default();
        harness.format = format;
        let first = start(&harness, "first", "1");
        harness.propose(first);
        let task = harness.ready(TaskType::Workflow, "q").expect("a task waits");
        (harness, task)
    }

    #[test]
    fn a_waiting_task_starts_in_the_entry_of_another_op() {
        let (mut harness, task) = with_waiting_task(Format::V2);
        let second = start(&harness, "second", "2");
        let (answer, started) = with_start(&mut harness, second, task.clone(), "one poll");
        assert!(matches!(answer, answer::Kind::StartWorkflow(_)), "{answer:?}");
        assert_eq!(started.as_deref(), Some("first"));
        let third = start(&harness, "third", "3");
        assert_eq!(with_start(&mut harness, third, task, "another poll").1, None, "another worker has it");
    }

    #[test]
    fn a_waiting_task_starts_even_if_the_op_is_refused() {
        let (mut harness, task) = with_waiting_task(Format::V2);
        let again = start(&harness, "first", "2");
        let (answer, started) = with_start(&mut harness, again, task, "poll");
        assert!(matches!(answer, answer::Kind::Reject(_)), "{answer:?}");
        assert_eq!(started.as_deref(), Some("first"));
    }

    /// A node that knows only format 1 would not start the task, so newer nodes must not start it either.
    #[test]
    fn no_waiting_task_starts_with_another_op_in_format_1() {
        let (mut harness, task) = with_waiting_task(Format::V1);
        let second = start(&harness, "second", "2");
        assert_eq!(with_start(&mut harness, second, task, "poll").1, None);
    }
}
