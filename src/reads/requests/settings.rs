//! Reads for changes of settings.

use proto::Message;
use statemachine::reject::Decided;
use statemachine::settings::CLUSTER;
use statemachine::tables::{self, List, VisibleKey};
use statemachine::{Kv, state};

use super::{Cost, CountOverLimits, GetLimitsVersion, InTime, OverLimits, Read, Search, Total};
use crate::page::out_of_time;

impl Read for GetLimitsVersion {
    type Output = Total;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        Ok(Total { value: tables::overrides(rows, CLUSTER)?.version })
    }
}

impl Read for CountOverLimits {
    type Output = OverLimits;
    const COST: Cost = Cost::Long;

    fn run(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Self::Output> {
        let (mut counts, mut goes_on) = (OverLimits::default(), Ok(true));
        let mut count = |key: &[u8]| -> Decided<bool> {
            in_time().then_some(()).ok_or_else(out_of_time)?;
            let key = VisibleKey::decode(key)?;
            if let Some(run) = tables::run(rows, key.run)?.filter(|_| !key.closed) {
                counts.open += 1;
                for (name, _) in self.limits.iter().filter(|(name, limit)| needed(&run, name) > **limit) {
                    *counts.by_limit.entry(name.clone()).or_default() += 1;
                }
            }
            Ok(!key.closed)
        };
        VisibleKey::scan(rows, &List::Workflows.id(&self.namespace_id), None, &mut |key, _| {
            goes_on = count(key);
            matches!(goes_on, Ok(true))
        })?;
        goes_on.map(|_| counts)
    }
}

/// Returns the least value of a limit with which a run can take another step.
fn needed(run: &state::Run, limit: &str) -> i64 {
    let attributes = run.search_attributes.as_ref();
    let values = attributes.into_iter().flat_map(|all| all.indexed_fields.values());
    match limit {
        "history_events" => run.next_event_id + i64::from(run.buffered_events),
        // Heartbeat details are not in the history.
        "blob_bytes" if run.pending_activities > 0 => i64::MAX,
        "history_bytes" | "blob_bytes" => run.history_size + run.buffered_bytes + 1,
        "search_attributes" => values.count() as i64,
        "memo_bytes" => run.memo.as_ref().map_or(0, Message::encoded_len) as i64,
        "search_attribute_value_bytes" => values.map(|value| value.data.len()).max().unwrap_or(0) as i64,
        "search_attributes_total_bytes" => attributes.map_or(0, Message::encoded_len) as i64,
        "workflow_id_bytes" => run.workflow_id.len() as i64,
        "buffered_bytes" => run.buffered_bytes,
        "pending_activities" => run.pending_activities.into(),
        "pending_children" => run.pending_children.into(),
        "pending_signals" => run.pending_signals.into(),
        "pending_cancels" => run.pending_cancels.into(),
        "pending_nexus_operations" => run.pending_nexus_operations.into(),
        "signals" => run.signals + 1,
        "updates_total" => run.updates + 1,
        _ => 0,
    }
}

impl Search for CountOverLimits {
    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        other.by_limit.into_iter().for_each(|(name, count)| *one.by_limit.entry(name).or_default() += count);
        OverLimits { open: one.open + other.open, ..one }
    }
}
