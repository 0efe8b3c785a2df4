//! Maintains the search attribute for finding paused workflows and activities: the reason why a workflow is paused, and
//! the types of its paused activities (Temporal: mutable_state_impl.go, updatePauseInfoSearchAttribute).

use std::collections::BTreeSet;

use super::versions::keyword_list_payload;
use super::Run;
use crate::reject::Decided;
use crate::{tables, Context, Rule};

pub const ATTRIBUTE: &str = "TemporalPauseInfo";

/// Updates the attribute after an activity was paused or unpaused, or closed while paused. No event records that.
pub fn update(ctx: &Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if !ctx.has(Rule::PausedActivitiesListed) {
        return Ok(());
    }
    let activities = tables::activities(ctx.txn, run.key)?;
    let types: BTreeSet<_> = activities
        .into_iter()
        .filter(|activity| activity.pause.is_some())
        .map(|activity| activity.activity_type)
        .collect();
    write(run, &types.into_iter().collect::<Vec<_>>());
    Ok(())
}

/// Sets the attribute from the run's row and the types of its paused activities.
pub fn write(run: &mut Run, activity_types: &[String]) {
    let mut entries = Vec::new();
    if let Some(pause) = &run.row.pause {
        entries.extend([format!("Workflow:{}", run.row.workflow_id), format!("Reason:{}", pause.reason)]);
    }
    entries.extend(activity_types.iter().map(|name| format!("property:activityType={name}")));
    let fields = &mut run.row.search_attributes.get_or_insert_default().indexed_fields;
    let payload = (!entries.is_empty()).then(|| keyword_list_payload(&entries));
    if fields.get(ATTRIBUTE) == payload.as_ref() {
        return;
    }
    match payload {
        Some(payload) => fields.insert(ATTRIBUTE.into(), payload),
        None => fields.remove(ATTRIBUTE),
    };
    run.visible_changed = true;
}
