//! Finds the other due deadlines that fail, once a Tick has failed on one.
//!
//! A bug tends to hit many workflows at a time. Deadlines fire in order, so with a refusal for each of them, the timers of all other
//! workflows would wait for as many agreements.

use std::time::{Duration, Instant};

use openraft::EntryPayload;
use prost::Message;
use statemachine::op::{op::Kind, Op, Proposal, Tick};
use statemachine::quarantine::{FailedDeadline, Refusal};
use statemachine::tables::{self, DeadlineKey};
use statemachine::{shard_row_for, Fault, Kv, Txn};

use super::binary::{Binary, Cause};
use super::types::RaftEntry;

/// Maximum number of deadlines that are tried, and time after which no further one is. Replicas may find different ones: they agree
/// on the failure of one replica.
const TRIED_MAX: usize = 1024;
const TIME_MAX: Duration = Duration::from_millis(100);
/// Size of the failures after which no further one is added. A shard keeps its refusals as rows.
const BYTES_MAX: usize = 32 << 10;

/// Fires each deadline that is due at a failed Tick by itself, and keeps nothing of that. Returns one failure for each subject besides
/// that of `first`; none if the entry is no Tick.
pub(super) fn find(
    binary: &Binary,
    rows: &dyn Kv,
    entry: &RaftEntry,
    first: &Refusal,
) -> Result<Vec<FailedDeadline>, Fault> {
    match tick_of_one(entry).filter(|_| first.subject.is_some()) {
        Some(proposal) => try_each(binary, rows, &proposal, first, TIME_MAX),
        None => Ok(Vec::new()),
    }
}

fn try_each(
    binary: &Binary,
    rows: &dyn Kv,
    proposal: &Proposal,
    first: &Refusal,
    time_max: Duration,
) -> Result<Vec<FailedDeadline>, Fault> {
    let mut found: Vec<FailedDeadline> = Vec::new();
    let (began, mut bytes, mut untried) = (Instant::now(), 0, Txn::new(rows));
    let now = shard_row_for(proposal, tables::shard_row(rows)?)?.time;
    for (key, _) in DeadlineKey::due(rows, now, TRIED_MAX)? {
        if began.elapsed() > time_max || bytes > BYTES_MAX {
            break;
        }
        let failure = try_first(binary, &untried, proposal)?;
        key.delete(&mut untried);
        let is_new = |failure: &FailedDeadline| {
            failure.subject != first.subject && found.iter().all(|known| known.subject != failure.subject)
        };
        if let Some(failure) = failure.filter(is_new) {
            bytes += failure.encoded_len();
            found.push(failure);
        }
    }
    Ok(found)
}

/// Returns the proposal of a Tick, changed so that it fires one deadline.
fn tick_of_one(entry: &RaftEntry) -> Option<Proposal> {
    let EntryPayload::Normal(command) = &entry.payload else { return None };
    let proposal = Proposal::decode(command.proposal.clone()).ok()?;
    let Kind::Tick(_) = proposal.op.as_ref()?.kind.as_ref()? else { return None };
    let op = Some(Op { kind: Some(Kind::Tick(Tick { max: 1 })) });
    Some(Proposal { op, reservations: Vec::new(), ..proposal })
}

/// Returns the failure of the first due deadline, if it fails on a subject.
fn try_first(binary: &Binary, rows: &dyn Kv, proposal: &Proposal) -> Result<Option<FailedDeadline>, Fault> {
    let mut txn = Txn::new(rows);
    let reason = match binary.try_apply(&mut txn, proposal) {
        Ok(_) => return Ok(None),
        Err(Cause::Node(fault)) => return Err(fault),
        Err(Cause::Entry(reason)) => reason,
    };
    let subject = txn.suspect.about().map(|about| about.subject(rows)).transpose()?;
    Ok(subject.map(|subject| FailedDeadline { subject: Some(subject), reason }))
}

#[cfg(test)]
mod tests {
    use statemachine::quarantine::Subject;
    use statemachine::testing::{harness::Mode, script, Harness};
    use statemachine::time::SECOND;

    use super::*;

    #[test]
    fn each_subject_with_a_failing_deadline_is_found_once() {
        let with_timers = |id| {
            format!("start wf={id} queue={id}\npoll-workflow queue={id}\ncomplete start-timer=a:1s start-timer=b:2s\n")
        };
        let mut last = None;
        let text = ["bad1", "good", "bad2", "bad3"].map(with_timers).concat();
        script::run_in(Harness::new(Mode::Plain), &text, |harness| last = Some((harness.kv.clone(), harness.now)));
        let (rows, now) = last.expect("the script has lines");
        let mut later = Harness::default();
        later.now = now + 5 * SECOND;
        let proposal = later.proposal(Kind::Tick(Tick { max: 1 }));
        let subject = Subject { namespace_id: later.namespace.id.clone(), id: "bad1".into(), ..Default::default() };
        let first = Refusal { subject: Some(subject), ..Default::default() };
        let binary = Binary::with_panics("test", "Tick:bad*");
        let found = try_each(&binary, &rows, &proposal, &first, Duration::MAX).expect("no fault");
        let mut ids: Vec<_> = found.into_iter().filter_map(|failure| Some(failure.subject?.id)).collect();
        ids.sort();
        assert_eq!(ids, ["bad2", "bad3"]);
    }
}
