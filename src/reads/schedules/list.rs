//! Lists and counts schedules.
//!
//! A schedule's visibility record holds only what rarely changes, so that an action need not rewrite the record and its
//! postings. The rest of a list entry comes from the schedule's own row. So do the *live* attributes, such as the next
//! action time: a query that names one cannot use the index, and reads every schedule of the namespace.

use std::collections::BTreeMap;

use chrono::DateTime;
use proto::Message;
use proto::temporal::api::common::v1::{Memo, SearchAttributes};
use proto::temporal::api::enums::v1::IndexedValueType as Kind;
use proto::temporal::api::schedule::v1::{ScheduleListEntry, ScheduleListInfo, ScheduleSpec};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use statemachine::reject::Decided;
use statemachine::schedule::{PAUSED, Schedule, payload, upcoming};
use statemachine::tables::{List, RunKey};
use statemachine::time::timestamp;
use statemachine::{Fault, Kv, Reject, state};

use super::{LISTED_MAX, recent_actions, running};
use crate::count::count_of;
use crate::page::{PAGE_BYTES_MAX, Page, PageRequest, out_of_time};
use crate::query::{Field, Filter, Query, Record};
use crate::requests::{Entry, Listed};
use crate::search_attributes::predefined_kind;
use crate::visibility::{self, PAGE_ENTRIES_MAX};

/// Maximum number of calendars, of intervals and of exclusions in a schedule's list entry.
const LISTED_SPECS_MAX: usize = 10;
/// Work limit for computing a schedule's future action times, in the steps of a log entry's budget. Times that are not
/// found within the limit are left out.
const LISTED_STEPS: u64 = 100_000;

const ID: &str = "ScheduleId";
const NEXT_ACTION_TIME: &str = "ScheduleNextActionTime";
const RUNNING_COUNT: &str = "ScheduleRunningWorkflowCount";
/// The attributes that only schedules have. A custom attribute of the same name takes precedence.
const OWN: [(&str, Kind); 3] = [(ID, Kind::Keyword), (NEXT_ACTION_TIME, Kind::Datetime), (RUNNING_COUNT, Kind::Int)];

/// A search for the schedules of a namespace that match a query.
pub struct Search<'a> {
    shards: &'a [&'a dyn Kv],
    namespace: &'a state::Namespace,
    /// The query for the visibility records; empty if `live` is set.
    text: &'a str,
    /// The whole query, if it names a live attribute.
    live: Option<Query>,
    now: i64,
}

/// A schedule, with the rows of its shard.
struct Found<'a> {
    rows: &'a dyn Kv,
    schedule: Schedule,
}

impl<'a> Search<'a> {
    /// Checks a query. As on Temporal, the only system attribute that it may name is `TemporalSchedulePaused`.
    pub fn new(shards: &'a [&'a dyn Kv], namespace: &'a state::Namespace, text: &'a str, now: i64) -> Decided<Self> {
        let mut attributes = BTreeMap::from(OWN.map(|(name, kind)| (name.to_owned(), kind as i32)));
        attributes.extend(namespace.search_attributes.clone());
        let query = Query::for_list(text, &attributes, List::Schedules).map_err(Reject::from)?;
        let mut is_live = false;
        for field in fields(query.filter()) {
            match field {
                Field::System(system) => return Err(cannot_filter_on(&format!("{system:?}")).into()),
                Field::Attribute { name, .. } if name == PAUSED || namespace.search_attributes.contains_key(name) => {}
                Field::Attribute { name, .. } if predefined_kind(name).is_some() => {
                    return Err(cannot_filter_on(name).into());
                }
                Field::Attribute { name, .. } => is_live |= name != ID,
            }
        }
        Ok(Self { shards, namespace, text: if is_live { "" } else { text }, live: is_live.then_some(query), now })
    }

    pub fn list(&self, request: &PageRequest<'_>) -> Decided<Listed> {
        let size = usize::try_from(request.size).unwrap_or_default().clamp(1, PAGE_ENTRIES_MAX);
        let (mut entries, mut bytes, mut after) = (Vec::new(), 0, request.after.to_vec());
        loop {
            let records = if self.live.is_some() { PAGE_ENTRIES_MAX } else { size };
            let page = self.records(records, &after, request.in_time)?;
            let last = page.keys.last().copied();
            for ((key, record), next) in page.keys.into_iter().zip(page.executions).zip(page.tokens) {
                if let Some(found) = self.find(key, &record)? {
                    let entry = entry(found, record, self.now)?;
                    bytes += entry.encoded_len();
                    entries.push(Entry { next: next.clone().into(), schedule: Some(entry), ..Default::default() });
                }
                let is_late = self.live.is_some() && !(request.in_time)();
                if is_late && entries.is_empty() {
                    return Err(out_of_time().into());
                }
                if is_late || entries.len() == size || bytes >= PAGE_BYTES_MAX {
                    return Ok(Listed { entries, next: if Some(key) == last { page.next } else { next }.into() });
                }
            }
            // Only the last page may be empty.
            if page.next.is_empty() || !entries.is_empty() {
                return Ok(Listed { entries, next: page.next.into() });
            }
            after = page.next;
        }
    }

    pub fn count(&self, in_time: &dyn Fn() -> bool) -> Decided<i64> {
        if self.live.is_none() {
            let query = Query::for_count_at(self.text, &self.namespace.search_attributes, List::Schedules, self.now)
                .map_err(Reject::from)?;
            return Ok(count_of(self.shards, (self.namespace, List::Schedules), &query, in_time)?.count);
        }
        let (mut count, mut after) = (0, Vec::new());
        loop {
            let page = self.records(PAGE_ENTRIES_MAX, &after, in_time)?;
            for (key, record) in page.keys.iter().zip(&page.executions) {
                if !in_time() {
                    return Err(out_of_time().into());
                }
                count += i64::from(self.find(*key, record)?.is_some());
            }
            if page.next.is_empty() {
                return Ok(count);
            }
            after = page.next;
        }
    }

    fn records(&self, size: usize, after: &[u8], in_time: &dyn Fn() -> bool) -> Decided<Page> {
        let request = PageRequest::new(size as i32, after, in_time);
        visibility::list_at(self.shards, (self.namespace, List::Schedules), (self.text, self.now), &request)
    }

    /// Returns the schedule of a visibility record, unless its live attributes fail the query.
    fn find(&self, key: RunKey, record: &WorkflowExecutionInfo) -> Result<Option<Found<'a>>, Fault> {
        for &rows in self.shards {
            if let Some(schedule) = Schedule::stored(rows, key)? {
                let found = Found { rows, schedule };
                let Some(query) = &self.live else { return Ok(Some(found)) };
                return Ok(query.matches(&Record(&self.with_own_attributes(&found, record)?)).then_some(found));
            }
        }
        Ok(None)
    }

    fn with_own_attributes(
        &self,
        Found { rows, schedule }: &Found<'_>,
        record: &WorkflowExecutionInfo,
    ) -> Result<WorkflowExecutionInfo, Fault> {
        let next = upcoming(*rows, schedule, self.now, 1, LISTED_STEPS)?.pop();
        let values = [
            Some(schedule.row.schedule_id.as_str().into()),
            next.map(|next| DateTime::from_timestamp_nanos(next).to_rfc3339().into()),
            Some(running(schedule).count().into()),
        ];
        let mut record = record.clone();
        let attributes = &mut record.search_attributes.get_or_insert_default().indexed_fields;
        for ((name, kind), value) in OWN.into_iter().zip(values) {
            if let Some(value) = value.filter(|_| !self.namespace.search_attributes.contains_key(name)) {
                attributes.insert(name.into(), payload(kind, &value));
            }
        }
        Ok(record)
    }
}

/// Returns the fields that a filter tests.
fn fields(filter: &Filter) -> Vec<&Field> {
    match filter {
        Filter::And(parts) | Filter::Or(parts) => parts.iter().flat_map(fields).collect(),
        Filter::Not(inner) => fields(inner),
        Filter::IsNull(field)
        | Filter::Compare(field, ..)
        | Filter::In(field, _)
        | Filter::Between(field, ..)
        | Filter::StartsWith(field, _)
        | Filter::HasPart(field, _)
        | Filter::Like(field, _)
        | Filter::Contains(field, _)
        | Filter::HasPhrase(field, _) => vec![field],
    }
}

/// Temporal's refusal (service/worker/scheduler/query.go).
fn cannot_filter_on(name: &str) -> Reject {
    Reject::invalid_argument(format!("invalid query filter for schedules: cannot filter on {name:?}"))
}

fn entry(found: Found<'_>, record: WorkflowExecutionInfo, now: i64) -> Result<ScheduleListEntry, Fault> {
    let Found { rows, mut schedule } = found;
    let mut attributes = record.search_attributes.unwrap_or_default();
    attributes.indexed_fields.remove(PAUSED);
    let state = schedule.state().clone();
    let future_times = upcoming(rows, &schedule, now, LISTED_MAX, LISTED_STEPS)?;
    let info = ScheduleListInfo {
        spec: Some(listed_spec(schedule.spec())),
        workflow_type: schedule.workflow().and_then(|workflow| workflow.workflow_type.clone()),
        notes: state.notes,
        paused: state.paused,
        recent_actions: recent_actions(&schedule, LISTED_MAX),
        future_action_times: future_times.into_iter().map(timestamp).collect(),
        state_size_bytes: schedule.row.encoded_len() as i64,
    };
    Ok(ScheduleListEntry {
        schedule_id: schedule.row.schedule_id,
        memo: schedule.row.memo.filter(|memo: &Memo| !memo.fields.is_empty()),
        search_attributes: Some(attributes).filter(|given: &SearchAttributes| !given.indexed_fields.is_empty()),
        info: Some(info),
    })
}

fn listed_spec(mut spec: ScheduleSpec) -> ScheduleSpec {
    spec.timezone_data = Default::default();
    spec.structured_calendar.truncate(LISTED_SPECS_MAX);
    spec.interval.truncate(LISTED_SPECS_MAX);
    spec.exclude_structured_calendar.truncate(LISTED_SPECS_MAX);
    spec
}
