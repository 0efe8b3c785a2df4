//! One shard, and the properties that every entry must have.

use proto::Message;
use statemachine::deployment::transition;
use statemachine::op::{Answer, Proposal, answer, op::Kind};
use statemachine::tables::Table;
use statemachine::workflow::run;
use statemachine::{Effect, MemoryKv, Outcome, TaskType, Txn, apply, op_metadata};

use crate::messages::show;

#[derive(Default)]
pub struct Shard {
    pub kv: MemoryKv,
    pub log: Vec<(Proposal, Outcome)>,
}

impl Shard {
    /// Applies an entry in a batch of its own.
    pub fn apply(&mut self, proposal: &Proposal) -> Answer {
        let proposal = Proposal::decode(proposal.encode_to_vec().as_slice()).expect("the log can hold the entry");
        show("everstep.op.v1.Proposal", &proposal);
        let op = proposal.op.as_ref().expect("it has an op");
        // A leader reads this metadata from an op before proposing it. Reading it must not panic.
        std::hint::black_box((op_metadata::completed_run(op), op_metadata::purpose(op), op_metadata::task_hints(op)));
        let mut txn = Txn::new(&self.kv);
        let outcome = apply(&mut txn, &proposal).unwrap_or_else(|fault| panic!("a Fault: {fault}"));
        show("everstep.op.v1.Answer", &outcome.answer);
        let is_held = holds_activity(&proposal, &txn);
        let writes = txn.into_writes();
        if let Some(answer::Kind::Reject(reject)) = &outcome.answer.kind {
            let quarantines = outcome.effects.iter().any(|effect| matches!(effect, Effect::Quarantined(_)));
            if !quarantines && !outcome.answer.entry_refused {
                assert!(!matches!(op.kind, Some(Kind::Tick(_))), "a refused tick would come again: {reject:?}");
                let is_rollback =
                    !is_held && !may_record_refusal(&proposal, &outcome.answer, &reject.message, &self.kv);
                assert!(
                    !is_rollback || writes.is_empty() && outcome.effects.is_empty(),
                    "{reject:?} leaves writes or effects"
                );
            }
        }
        self.kv.write(writes);
        self.log.push((proposal, outcome.clone()));
        outcome.answer
    }

    /// Applies the log to an empty store in batches, which must give the same answers, effects and rows.
    pub fn check_batches_of(&self, entries: usize) {
        let mut kv = MemoryKv::default();
        for batch in self.log.chunks(entries) {
            let mut txn = Txn::new(&kv);
            for (proposal, alone) in batch {
                let outcome = apply(&mut txn, proposal).unwrap_or_else(|fault| panic!("a Fault in a batch: {fault}"));
                // NaN is not equal to itself.
                if outcome != *alone {
                    assert_eq!(format!("{outcome:?}"), format!("{alone:?}"), "the outcome depends on the batch");
                }
            }
            let writes = txn.into_writes();
            kv.write(writes);
        }
        assert!(kv == self.kv, "the rows depend on the batches");
    }
}

/// Returns true if a refused op may still write rows: Temporal records this refusal (see ARCHITECTURE.md), or a waiting
/// task started in the same entry.
fn may_record_refusal(proposal: &Proposal, answer: &Answer, message: &str, kv: &MemoryKv) -> bool {
    let has_row = |table: Table| kv.rows.keys().any(|key| key[2] == table as u8);
    let is_over_limit = message.starts_with("Workflow history ") && message.ends_with(" exceeds limit.");
    let is_recorded =
        match proposal.op.as_ref().and_then(|op| op.kind.as_ref()) {
            // A workflow task fails for invalid commands or for too many heartbeats. For invalid commands, the error
            // message begins with the cause's name.
            Some(Kind::CompleteWorkflowTask(_)) => is_task_failure(message),
            // If the subject is quarantined, these leader ops park the row that triggered them.
            Some(
                Kind::StartTask(_) | Kind::UnqueueTask(_) | Kind::SettleCallback(_) | Kind::Batch(_) | Kind::Nexus(_),
            ) if message.contains(" is quarantined because ") => true,
            // A reset writes its draft, or discards it.
            Some(Kind::ResetWorkflow(_)) => answer.repeat || has_row(Table::ResetDraft),
            // The Started event may exceed the limit of the history, which terminates the run.
            Some(Kind::StartTask(_)) => proposal.limits.is_some() && message == "workflow execution already completed",
            _ => false,
        };
    let has_waiting_task = proposal.reservations.iter().any(|reservation| reservation.task.is_some());
    is_over_limit
        || is_recorded
        || !answer.reserved.is_empty()
        || has_waiting_task && (proposal.limits.is_some() || has_row(Table::Quarantine))
}

/// Returns true if the entry tried to start an activity whose workflow is now moving to another worker version. That
/// start is refused, but it takes the activity out of its queue.
fn holds_activity(proposal: &Proposal, after: &dyn statemachine::Kv) -> bool {
    let own = match proposal.op.as_ref().and_then(|op| op.kind.as_ref()) {
        Some(Kind::StartTask(start)) => start.task.as_ref(),
        _ => None,
    };
    let tasks = own.into_iter().chain(proposal.reservations.iter().filter_map(|poll| poll.task.as_deref()));
    tasks.filter(|task| task.task_type == TaskType::Activity as i32).any(|task| {
        let run = run::find(after, &task.namespace_id, &task.workflow_id, &task.run_id);
        run.is_ok_and(|run| run.is_some_and(|run| transition::is_under_way(&run)))
    })
}

fn is_task_failure(message: &str) -> bool {
    let cause = message.split(':').next().unwrap_or_default();
    cause.starts_with(char::is_uppercase) && !cause.contains(' ') || message == "workflow task heartbeat timeout"
}
