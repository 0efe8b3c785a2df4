//! Maintains the search attribute for finding paused workflows and activities: the reason why a workflow is paused, and
//! the types of its paused activities (Temporal: mutable_state_impl.go, updatePauseInfoSearchAttribute).

use std::collections::BTreeSet;

use super::Run;
use super::keywords::keyword_list_payload;
use crate::reject::Decided;
use crate::{Context, Rule, tables};

pub const ATTRIBUTE: &str = "TemporalPauseInfo";
const TYPE_PREFIX: &str = "property:activityType=";

/// Updates TemporalPauseInfo after an activity was paused, unpaused, or closed while paused. No event records this
/// change.
///
/// If reading all activities would cost too much of the budget, the update only adds: the activity types already listed
/// stay, and the types of paused activities among `changed` (scheduled event ids) are added.
pub fn update(ctx: &Context<'_, '_>, run: &mut Run, changed: &[i64]) -> Decided<()> {
    if !ctx.has(Rule::PausedActivitiesListed) {
        return Ok(());
    }
    let (mut activities, is_cut) = tables::activities_while(ctx.txn, run.key, || !ctx.txn.budget.is_half_spent())?;
    let mut types = BTreeSet::new();
    if is_cut {
        let listed = run.row.search_attributes.as_ref().and_then(|all| all.indexed_fields.get(ATTRIBUTE));
        let listed: Vec<String> = listed.and_then(|list| serde_json::from_slice(&list.data).ok()).unwrap_or_default();
        types.extend(listed.iter().filter_map(|entry| entry.strip_prefix(TYPE_PREFIX)).map(str::to_owned));
        for scheduled_event_id in changed {
            activities.extend(tables::activity(ctx.txn, run.key, *scheduled_event_id)?);
        }
    }
    types.extend(
        activities.into_iter().filter(|activity| activity.pause.is_some()).map(|activity| activity.activity_type),
    );
    write(run, &types.into_iter().collect::<Vec<_>>());
    Ok(())
}

/// Sets TemporalPauseInfo from the run's pause state and the types of its paused activities.
pub fn write(run: &mut Run, activity_types: &[String]) {
    let mut entries = Vec::new();
    if let Some(pause) = &run.row.pause {
        entries.extend([format!("Workflow:{}", run.row.workflow_id), format!("Reason:{}", pause.reason)]);
    }
    entries.extend(activity_types.iter().map(|name| format!("{TYPE_PREFIX}{name}")));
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
