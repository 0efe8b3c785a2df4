//! Identifies the binary that applies log entries, catches its panics, and lets tests plant panics in it.
//!
//! `EVERSTEP_PLANTED_PANICS="Tick:order-7;CompleteWorkflowTask:bad-*;RegisterNamespace"` makes `apply` panic once the
//! named op has done its work on the workflow, schedule, activity or batch operation with that id. A trailing `*`
//! matches any suffix. An op listed without an id always panics.

use std::panic::AssertUnwindSafe;

use statemachine::quarantine::{REASON_BYTES_MAX, Subject};
use statemachine::{Fault, Outcome, Txn, op, op_metadata, text};

const VARIABLE: &str = "EVERSTEP_PLANTED_PANICS";

/// Why an entry was not applied.
pub(super) enum Cause {
    /// A fault that is local to this node, such as a storage error.
    Node(Fault),
    /// A panic or fault that the entry itself may have caused, so that other replicas may hit it too.
    Entry(String),
}

#[derive(Debug, Clone, Default)]
pub struct Binary {
    name: String,
    /// Planted panics: an op's name, and optionally the id pattern on which it panics.
    panics: Vec<(String, Option<String>)>,
}

impl Binary {
    /// Describes the running build, with the panics planted through `EVERSTEP_PLANTED_PANICS`.
    pub fn of_build(build: &str) -> Self {
        let planted = std::env::var(VARIABLE).unwrap_or_default();
        if !planted.is_empty() {
            tracing::warn!(planted, "{VARIABLE} is set: this node fails on some log entries on purpose");
        }
        Self::with_panics(build, &planted)
    }

    pub fn with_panics(build: &str, planted: &str) -> Self {
        let panic = |text: &str| match text.split_once(':') {
            Some((op, id)) => (op.to_owned(), Some(id.to_owned())),
            None => (text.to_owned(), None),
        };
        Self { name: format!("{build} {planted}"), panics: planted.split_terminator(';').map(panic).collect() }
    }

    /// Returns a name that differs between any two binaries that may apply an entry differently.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Applies a proposal and catches any panic. After an error, `txn` may contain partial writes and must be
    /// discarded.
    pub(super) fn try_apply<'a>(&'a self, txn: &mut Txn<'a>, proposal: &op::Proposal) -> Result<Outcome, Cause> {
        let reason = match std::panic::catch_unwind(AssertUnwindSafe(|| self.apply(txn, proposal))) {
            Ok(Ok(outcome)) => return Ok(outcome),
            Ok(Err(fault)) if !fault.may_be_shared() => return Err(Cause::Node(fault)),
            Ok(Err(fault)) => fault.to_string(),
            Err(panic) => format!("panic: {}", panic_text(panic.as_ref())),
        };
        Err(Cause::Entry(text::truncate(&reason, REASON_BYTES_MAX).to_owned()))
    }

    fn apply<'a>(&'a self, txn: &mut Txn<'a>, proposal: &op::Proposal) -> Result<Outcome, Fault> {
        if self.panics.is_empty() {
            return statemachine::apply(txn, proposal);
        }
        let op = op_name(proposal);
        let ids: Vec<_> = self.panics.iter().filter(|(name, _)| *name == op).map(|(_, id)| id.as_deref()).collect();
        assert!(proposal.refusal.is_some() || !ids.contains(&None), "a planted panic");
        let observe = move |subject: &Subject| {
            let matches =
                |id: &&str| id.strip_suffix('*').map_or(*id == subject.id, |start| subject.id.starts_with(start));
            assert!(!ids.iter().flatten().any(matches), "a planted panic");
        };
        txn.suspect.observer = Some(Box::new(observe));
        statemachine::apply(txn, proposal)
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

/// Returns the name of a proposal's op, as in op.proto.
pub(super) fn op_name(proposal: &op::Proposal) -> String {
    proposal.op.as_ref().and_then(|op| op.kind.as_ref()).map_or_else(|| "none".to_owned(), op_metadata::name)
}
