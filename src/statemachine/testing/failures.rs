//! Script commands for failed entries, small budgets and lost messages.
//!
//! ```text
//! poison w         every entry that works on this id fails, and is refused      poison    ends that
//! quarantined      release w [discard]
//! limit-steps 4000                 sets the budget of an entry
//! lose             drops all messages of the outbox, as a target that has lost its last entries does      resync
//! ```

use std::cell::RefCell;

use proto::everstep::quarantine::v1::Release;

use super::script::{Script, Words};
use crate::limits::Limits;
use crate::op::{AckOutbox, Proposal, Resync, op::Kind};
use crate::quarantine::{Refusal, Subject, describe};
use crate::{MemoryKv, Txn, apply, op_metadata, tables};

/// Runs a script line. Returns false if its verb does not belong to this module.
pub(super) fn step(script: &mut Script, verb: &str, words: &Words<'_>) -> bool {
    let first = words.pairs.first().map(|pair| pair.0);
    let quarantines = tables::quarantines(&script.harness.kv, None, usize::MAX).expect("no fault");
    match verb {
        "poison" => script.harness.poison = first.map(str::to_owned),
        "limit-steps" => {
            let entry_steps = first.and_then(|steps| steps.parse().ok()).expect("a number");
            script.harness.limits = Some(Limits { entry_steps, ..Default::default() });
        }
        "quarantined" if quarantines.is_empty() => script.say("nothing"),
        "quarantined" => {
            for row in quarantines {
                let releasing = if row.releasing { " (releasing)" } else { "" };
                script.say(&format!("{} on {}{releasing}", describe(&row.subject.unwrap_or_default()), row.op));
            }
        }
        "release" => {
            let subject =
                quarantines.into_iter().filter_map(|row| row.subject).find(|subject| Some(&*subject.id) == first);
            script.propose(Kind::Release(Release { subject, discard_messages: words.has("discard") }));
        }
        "lose" => {
            let messages = tables::outbox_after(&script.harness.kv, 0, usize::MAX).expect("no fault");
            script.harness.propose(Kind::AckOutbox(AckOutbox { ids: messages.iter().map(|row| row.id).collect() }));
            script.say(&format!("{} lost", messages.len()));
        }
        "resync" => drop(script.propose(Kind::Resync(Resync::default()))),
        _ => return false,
    }
    true
}

/// Returns the refusal that replicas would agree on if `apply` panicked at the end of its work on this id.
pub(super) fn refusal(kv: &MemoryKv, proposal: &Proposal, index: u64, id: &str) -> Option<Box<Refusal>> {
    let failed: RefCell<Option<Subject>> = RefCell::default();
    let mut txn = Txn::new(kv);
    txn.suspect.observer = Some(Box::new(|subject| {
        if subject.id == id {
            failed.replace(Some(subject.clone()));
        }
    }));
    apply(&mut txn, proposal).expect("no fault");
    let op = op_metadata::name(proposal.op.as_ref()?.kind.as_ref()?);
    let subject = Some(failed.take()?);
    Some(Box::new(Refusal { index, op, reason: "poison".into(), subject, others: Vec::new() }))
}
