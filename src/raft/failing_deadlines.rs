//! After a Tick has failed on one deadline, finds the other due deadlines that would fail too.
//!
//! A bug tends to hit many workflows at once. Deadlines fire in order, so if each failing deadline needed its own
//! agreement between the replicas, the timers of all healthy workflows would wait behind all those agreements. Trying
//! the due deadlines in advance lets one refusal cover many failures.

use std::time::{Duration, Instant};

use openraft::EntryPayload;
use proto::Message;
use statemachine::op::{Op, Proposal, Tick, op::Kind};
use statemachine::quarantine::{FailedDeadline, Refusal};
use statemachine::tables::{self, DeadlineKey};
use statemachine::{Fault, Kv, Txn, shard_row_for};

use super::binary::{Binary, Cause};
use super::types::RaftEntry;

/// Limits on the number of deadlines tried and on the time spent. The time limit may give each replica a different
/// list, which is safe because all replicas adopt one replica's list.
const TRIED_MAX: usize = 1024;
const TIME_MAX: Duration = Duration::from_millis(100);
/// The search stops once the encoded failures exceed this size, because a shard stores its refusals as rows.
const BYTES_MAX: usize = 32 << 10;

/// Dry-runs each deadline that is due at a failed Tick, discarding all writes. Returns one failure per affected
/// subject, other than the subject of `first`. The result is empty if the entry is not a Tick.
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
    use statemachine::testing::{Harness, harness::Mode, script};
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
