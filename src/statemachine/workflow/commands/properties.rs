//! The commands for markers, search attributes, memo and protocol messages.

use std::collections::BTreeMap;

use proto::Message;
use proto::temporal::api::command::v1::{
    ModifyWorkflowPropertiesCommandAttributes, ProtocolMessageCommandAttributes, RecordMarkerCommandAttributes,
    UpsertWorkflowSearchAttributesCommandAttributes,
};
use proto::temporal::api::common::v1::{Memo, Payload, SearchAttributes};
use proto::temporal::api::enums::v1::WorkflowTaskFailedCause as Cause;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    MarkerRecordedEventAttributes, UpsertWorkflowSearchAttributesEventAttributes,
    WorkflowPropertiesModifiedEventAttributes,
};

use super::{Refused, Scope, check_id, missing_attributes};
use crate::visibility::attributes;
use crate::workflow::Run;
use crate::workflow::evolve::{deletes_memo_field, is_null, merge};
use crate::workflow::run::Extras;
use crate::{Context, Rule};

/// Limits a memo's complexity: an entry's budget must cover merging the memo this many times.
const MEMOS_PER_BUDGET: u64 = 30;

pub fn marker(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    sent: Option<&RecordMarkerCommandAttributes>,
    extras: Extras,
    completed_event_id: i64,
) -> Result<(), Refused> {
    let bad = |message: String| Refused::task(Cause::BadRecordMarkerAttributes, message);
    let sent = sent.ok_or_else(|| bad(missing_attributes("RecordMarker")))?;
    check_id("MarkerName", "RecordMarkerCommand", &sent.marker_name).map_err(bad)?;
    let size: usize = sent.details.values().map(Message::encoded_len).sum();
    check_blob(ctx, size, "RecordMarkerCommandAttributes.Details", Cause::BadRecordMarkerAttributes)?;
    let recorded = MarkerRecordedEventAttributes {
        marker_name: sent.marker_name.clone(),
        details: sent.details.clone(),
        workflow_task_completed_event_id: completed_event_id,
        header: sent.header.clone(),
        failure: sent.failure.clone(),
    };
    run.add_with(ctx, Attributes::MarkerRecordedEventAttributes(recorded), extras)?;
    Ok(())
}

/// Returns the stored fields merged with a command's changes. The size limit applies to the result, not to the command.
fn merged(
    stored: Option<&BTreeMap<String, Payload>>,
    sent: &BTreeMap<String, Payload>,
    deletes: fn(&Payload) -> bool,
) -> BTreeMap<String, Payload> {
    let mut merged = stored.cloned().unwrap_or_default();
    merge(&mut merged, sent, deletes);
    merged
}

/// Returns the cost in budget steps of copying and measuring stored memo or search attribute fields. Payload data is
/// shared, not copied, so its size does not count.
fn merge_steps(stored: &BTreeMap<String, Payload>) -> usize {
    let names = |payload: &Payload| payload.metadata.keys().map(|name| 2 + name.len() / 128).sum::<usize>();
    stored.iter().map(|(name, payload)| 3 + name.len() / 128 + names(payload) + payload.external_payloads.len()).sum()
}

/// A memo's size in bytes, in fields and in budget steps. Each is a sum over the memo's fields.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemoSize {
    bytes: usize,
    fields: usize,
    steps: usize,
}

impl MemoSize {
    fn of(memo: Option<&Memo>) -> Self {
        let of = |memo: &Memo| Self {
            bytes: memo.encoded_len(),
            fields: memo.fields.len(),
            steps: merge_steps(&memo.fields),
        };
        memo.map(of).unwrap_or_default()
    }

    /// Returns the memo's size after fields of size `old` are replaced by fields of size `new`.
    fn replace(self, old: Self, new: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(old.bytes) + new.bytes,
            fields: self.fields.saturating_sub(old.fields) + new.fields,
            steps: self.steps.saturating_sub(old.steps) + new.steps,
        }
    }

    fn check(self, ctx: &Context<'_, '_>, command: &str, cause: Cause) -> Result<(), Refused> {
        if self.bytes > ctx.limits.memo_bytes {
            let message = format!("{command}CommandAttributes. Memo exceeds size limit.");
            return Err(Refused::Workflow { cause, message });
        }
        self.check_fields(ctx, cause)
    }

    fn check_fields(self, ctx: &Context<'_, '_>, cause: Cause) -> Result<(), Refused> {
        if ctx.has(Rule::EntryBudget) && self.steps as u64 > ctx.limits.entry_steps / MEMOS_PER_BUDGET {
            let message = format!("a memo of {} fields has too many parts (limits.entry_steps)", self.fields);
            return Err(Refused::task(cause, message));
        }
        Ok(())
    }
}

/// Returns the total size of field names and values, as Temporal measures a command's changes (payloadsMapSize).
fn fields_size(fields: &BTreeMap<String, Payload>) -> usize {
    fields.iter().map(|(name, payload)| name.len() + payload.data.len()).sum()
}

/// Terminates the workflow if its memo is too large.
pub fn check_memo(ctx: &Context<'_, '_>, memo: Option<&Memo>, command: &str, cause: Cause) -> Result<(), Refused> {
    MemoSize::of(memo).check(ctx, command, cause)
}

/// Fails the task if a memo has so many fields that later entries could not read and write the run within their budget.
pub fn check_memo_fields(ctx: &Context<'_, '_>, memo: Option<&Memo>, cause: Cause) -> Result<(), Refused> {
    MemoSize::of(memo).check_fields(ctx, cause)
}

/// Terminates the workflow if its search attributes are too large.
pub fn check_attributes(ctx: &Context<'_, '_>, attributes: &SearchAttributes, cause: Cause) -> Result<(), Refused> {
    attributes::check_size(attributes, &ctx.limits).map_err(|message| Refused::Workflow { cause, message })
}

/// Terminates the workflow if a field is too large, because a retry of the task could never succeed.
pub fn check_blob(ctx: &Context<'_, '_>, size: usize, field: &str, cause: Cause) -> Result<(), Refused> {
    if size > ctx.limits.blob_bytes {
        return Err(Refused::Workflow { cause, message: format!("{field} exceeds size limit.") });
    }
    Ok(())
}

pub fn upsert(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    sent: Option<&UpsertWorkflowSearchAttributesCommandAttributes>,
    extras: Extras,
    scope: &Scope<'_>,
) -> Result<(), Refused> {
    let bad = |message: String| Refused::task(Cause::BadSearchAttributes, message);
    let sent = sent.ok_or_else(|| bad(missing_attributes("UpsertWorkflowSearchAttributes")))?;
    let search_attributes = sent
        .search_attributes
        .as_ref()
        .ok_or_else(|| bad("SearchAttributes is not set on UpsertWorkflowSearchAttributesCommand.".to_owned()))?;
    if search_attributes.indexed_fields.is_empty() {
        return Err(bad("IndexedFields is not set on UpsertWorkflowSearchAttributesCommand.".to_owned()));
    }
    let typed = attributes::check(scope.namespace, search_attributes, ctx.format, &ctx.limits).map_err(bad)?;
    let size = fields_size(&search_attributes.indexed_fields);
    check_blob(ctx, size, "UpsertWorkflowSearchAttributesCommandAttributes", Cause::BadSearchAttributes)?;
    let stored = run.row.search_attributes.as_ref().map(|stored| &stored.indexed_fields);
    ctx.txn.budget.spend_steps(stored.map_or(0, merge_steps))?;
    let indexed_fields = merged(stored, &search_attributes.indexed_fields, is_null);
    check_attributes(ctx, &SearchAttributes { indexed_fields }, Cause::BadSearchAttributes)?;
    let upserted = UpsertWorkflowSearchAttributesEventAttributes {
        workflow_task_completed_event_id: scope.completed_event_id,
        search_attributes: Some(typed),
    };
    run.add_with(ctx, Attributes::UpsertWorkflowSearchAttributesEventAttributes(upserted), extras)?;
    Ok(())
}

/// Executes a ModifyWorkflowProperties command, which changes the memo. `size` caches the memo's size across one
/// workflow task's commands, because a task may change a large memo many times.
pub fn modify(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    sent: Option<&ModifyWorkflowPropertiesCommandAttributes>,
    extras: Extras,
    completed_event_id: i64,
    size: &mut Option<MemoSize>,
) -> Result<(), Refused> {
    let bad = |message: &str| Refused::task(Cause::BadModifyWorkflowPropertiesAttributes, message);
    let sent = sent.ok_or_else(|| bad(&missing_attributes("ModifyWorkflowProperties")))?;
    let memo = sent
        .upserted_memo
        .as_ref()
        .ok_or_else(|| bad("UpsertedMemo is not set on ModifyWorkflowPropertiesCommand."))?;
    if memo.fields.is_empty() {
        return Err(bad("UpsertedMemo.Fields is not set on ModifyWorkflowPropertiesCommand."));
    }
    let cause = Cause::BadModifyWorkflowPropertiesAttributes;
    check_blob(ctx, fields_size(&memo.fields), "ModifyWorkflowPropertiesCommandAttributes", cause)?;
    let stored = run.row.memo.as_ref();
    let replaced = memo.fields.keys().filter_map(|name| Some((name.clone(), stored?.fields.get(name)?.clone())));
    let old = MemoSize::of(Some(&Memo { fields: replaced.collect() }));
    let new = MemoSize::of(Some(&Memo { fields: merged(None, &memo.fields, deletes_memo_field(ctx.format)) }));
    ctx.txn.budget.spend_steps(old.steps + new.steps)?;
    let whole = size.unwrap_or_else(|| MemoSize::of(stored)).replace(old, new);
    size.insert(whole).check(ctx, "ModifyWorkflowProperties", cause)?;
    let modified = WorkflowPropertiesModifiedEventAttributes {
        workflow_task_completed_event_id: completed_event_id,
        upserted_memo: Some(memo.clone()),
    };
    run.add_with(ctx, Attributes::WorkflowPropertiesModifiedEventAttributes(modified), extras)?;
    Ok(())
}

/// Returns the id of the update protocol message that a ProtocolMessage command refers to.
pub fn message_id(sent: Option<&ProtocolMessageCommandAttributes>) -> Result<&str, Refused> {
    let bad = |message: String| Refused::task(Cause::BadUpdateWorkflowExecutionMessage, message);
    let sent = sent.ok_or_else(|| bad(missing_attributes("ProtocolMessage")))?;
    if sent.message_id.is_empty() {
        return Err(bad("MessageID is not set on ProtocolMessageCommand.".into()));
    }
    Ok(&sent.message_id)
}
