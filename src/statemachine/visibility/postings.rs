//! Maintains the index for lists: one posting per run and value that a query can name. Postings depend only on the
//! visibility row, so they are updated together with it.
//!
//! Rows from before format 2 have no postings. The shard's leader proposes ops that index them page by page; until that
//! is done, lists read all rows.

use std::collections::BTreeSet;

use proto::temporal::api::common::v1::Payload;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use serde_json::Value;

use super::counts;
use crate::op::{MakePostings, SweepAnswer, answer};
use crate::quarantine;
use crate::reject::Decided;
use crate::state::{PostingsMade, Visible};
use crate::tables::{self, ListId, Posted, Term, VisibleKey};
use crate::workflow::evolve::is_null;
use crate::{Context, Fault, Rule, Txn, rfc3339};

/// Maximum number of rows that one op indexes, and the number of postings after which it stops.
const PAGE_MAX: u32 = 1024;
const PAGE_POSTINGS_MAX: usize = 16_384;
/// Budget steps charged for computing and comparing one posting's key.
const KEY_STEPS: usize = 5;

/// Updates the postings of a run after its row has changed.
pub(super) fn change(
    txn: &mut Txn<'_>,
    old: Option<&(VisibleKey, Visible)>,
    new: Option<&(VisibleKey, Visible)>,
) -> Result<(), Fault> {
    let moved = old.map(|(key, _)| key.place()) != new.map(|(key, _)| key.place());
    let keys = |row: Option<&(VisibleKey, Visible)>| row.map(|(key, row)| keys(key, row)).unwrap_or_default();
    let (old, new) = (keys(old), keys(new));
    txn.budget.spend_steps((old.len() + new.len()) * KEY_STEPS)?;
    // Every posting's key contains the run's list position, so if the row has moved, all its postings change.
    let (deleted, added): (Vec<_>, Vec<_>) = match moved {
        true => (old, new),
        false => (without(&old, &new), without(&new, &old)),
    };
    for key in deleted {
        txn.delete(key);
        txn.budget.check()?;
    }
    for key in added {
        txn.put(key, Vec::new());
        txn.budget.check()?;
    }
    Ok(())
}

fn without(keys: &[Vec<u8>], others: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let others: BTreeSet<_> = others.iter().collect();
    keys.iter().filter(|key| !others.contains(key)).cloned().collect()
}

/// Returns the keys of all postings of a row.
pub fn keys(key: &VisibleKey, row: &Visible) -> Vec<Vec<u8>> {
    let place = key.place();
    let info = row.info.as_ref();
    info.map(|info| terms(&key.list, info)).unwrap_or_default().into_iter().map(|term| term.into_key(&place)).collect()
}

/// Returns the values that a run is indexed by. The root is left out if it has the run's own workflow id.
fn terms(list: &ListId, info: &WorkflowExecutionInfo) -> Vec<Term> {
    let mut terms = Vec::with_capacity(8);
    terms.push(Term::new(list, "ExecutionStatus", Posted::Number(info.status.into())));
    let workflow_id = info.execution.as_ref().map(|run| &run.workflow_id);
    let root = info.root_execution.as_ref().map(|root| &root.workflow_id);
    let texts = [
        ("WorkflowId", workflow_id),
        ("RunId", info.execution.as_ref().map(|run| &run.run_id)),
        ("WorkflowType", info.r#type.as_ref().map(|kind| &kind.name)),
        ("TaskQueue", Some(&info.task_queue)),
        ("ParentWorkflowId", info.parent_execution.as_ref().map(|parent| &parent.workflow_id)),
        ("RootWorkflowId", root.filter(|root| Some(*root) != workflow_id)),
    ];
    for (name, text) in texts {
        terms.extend(text.filter(|text| !text.is_empty()).map(|text| Term::new(list, name, Posted::Text(text))));
    }
    for (name, payload) in info.search_attributes.iter().flat_map(|attributes| &attributes.indexed_fields) {
        of_attribute(payload, &mut |value| terms.push(Term::new(list, name, value)));
    }
    terms
}

/// Emits the values in a search attribute's payload, regardless of the attribute's declared type. The type may change,
/// and extra postings are harmless because queries check each run that they find.
fn of_attribute(payload: &Payload, post: &mut dyn FnMut(Posted<'_>)) {
    if is_null(payload) {
        return;
    }
    match serde_json::from_slice(&payload.data) {
        Ok(Value::Array(items)) => items.iter().for_each(|item| of_value(item, post)),
        Ok(value) => of_value(&value, post),
        Err(_) => {}
    }
}

fn of_value(value: &Value, post: &mut dyn FnMut(Posted<'_>)) {
    match value {
        Value::String(text) => {
            post(Posted::Text(text));
            if let Some(time) = rfc3339::nanos(text) {
                post(Posted::Time(time));
            }
        }
        Value::Number(number) => {
            if let Some(number) = number.as_f64() {
                post(Posted::Number(number));
            }
        }
        Value::Bool(truth) => post(Posted::Bool(*truth)),
        Value::Null | Value::Array(_) | Value::Object(_) => {}
    }
}

/// Creates the postings for the next page of rows that are older than the index. Once all have theirs, counts a page of rows.
pub fn make(ctx: &mut Context<'_, '_>, op: &MakePostings) -> Decided<answer::Kind> {
    let max = ctx.items_max(op.max.clamp(1, PAGE_MAX) as usize);
    let mut page = make_page(ctx, max)?;
    if page.next.is_empty() && ctx.has(Rule::StoredCounts) {
        page = match page.changed {
            0 => counts::make(ctx, max)?,
            changed => SweepAnswer { next: vec![1].into(), changed },
        };
    }
    Ok(answer::Kind::Sweep(page))
}

fn make_page(ctx: &mut Context<'_, '_>, max: usize) -> Decided<SweepAnswer> {
    let mut made = tables::postings_made(ctx.txn)?;
    if made.all {
        return Ok(SweepAnswer::default());
    }
    let (mut indexed, mut postings) = (0, 0);
    while indexed < max && postings < PAGE_POSTINGS_MAX && !(indexed > 0 && ctx.txn.budget.is_low()) {
        let Some(key) = VisibleKey::first_from(ctx.txn, &[&made.last, [0].as_slice()].concat())? else { break };
        quarantine::guard_sweep(ctx, &key, |ctx| {
            for posting in key.get(ctx.txn)?.iter().flat_map(|row| keys(&key, row)) {
                ctx.txn.put(posting, Vec::new());
                postings += 1;
            }
            Ok(())
        })?;
        indexed += 1;
        made.last = key.encode().into();
    }
    if indexed < max && VisibleKey::first_from(ctx.txn, &[&made.last, [0].as_slice()].concat())?.is_none() {
        made = PostingsMade { all: true, ..Default::default() };
    }
    let next = made.last.clone();
    tables::put_postings_made(ctx.txn, &made);
    Ok(SweepAnswer { next, changed: indexed as u32 })
}
