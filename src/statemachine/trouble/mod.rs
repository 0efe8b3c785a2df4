//! What keeps a run from making progress. The run's row lists its troubles, and lists show them as search attributes. No event
//! records them, so workflow code and exports never see them.
//!
//! A trouble is written when it passes its threshold and when it ends, not at each attempt.

pub mod hooks;
pub mod waits;
pub mod workers;

pub use proto::everstep::trouble::v1::*;
use proto::temporal::api::common::v1::Payload;
use proto::temporal::api::enums::v1::IndexedValueType as Type;
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::history::v1::history_event::Attributes;

use crate::activity::transitions::is_started;
use crate::reject::Decided;
use crate::state::{self, Activity};
use crate::text::{pascal_case, truncate};
use crate::workflow::{Run, keywords};
use crate::{Context, Rule, retry_policy, tables, visibility};

pub const TROUBLE: &str = "EverstepTrouble";
pub const ACTIVITY_TYPE: &str = "EverstepActivityType";
pub const ERROR_TYPE: &str = "EverstepErrorType";
pub const FAILURE_TYPE: &str = "EverstepFailureType";
pub const ATTRIBUTES: [(&str, Type); 4] = [
    (TROUBLE, Type::KeywordList),
    (ACTIVITY_TYPE, Type::KeywordList),
    (ERROR_TYPE, Type::KeywordList),
    (FAILURE_TYPE, Type::Keyword),
];
pub const KINDS: [Kind; 7] = [
    Kind::TaskFails,
    Kind::ActivityRetries,
    Kind::OperationRetries,
    Kind::WorkerLost,
    Kind::WaitsForWorker,
    Kind::WaitsForPlace,
    Kind::WaitsForRate,
];

/// An activity or a Nexus operation is in trouble from this attempt on.
pub const RETRYING_ATTEMPT: i32 = 3;
/// A run lists so many troubles of one kind. Further ones are listed at their next change, if there is room then.
const OF_KIND_MAX: usize = 8;
const TYPE_BYTES_MAX: usize = 200;
/// Stands for the workflow task.
const TASK: i64 = 0;

/// Returns a kind as queries write it, such as `TaskFails`.
pub fn name(kind: Kind) -> String {
    pascal_case(kind.as_str_name(), "KIND_")
}

/// Returns the type of a failure's root cause. Messages are not indexed, because they may be encoded or personal.
pub fn error_type(failure: &Failure) -> String {
    let types =
        std::iter::successors(Some(failure), |failure| failure.cause.as_deref()).filter_map(|cause| {
            match cause.failure_info.as_ref()? {
                FailureInfo::ApplicationFailureInfo(info) if !info.r#type.is_empty() => {
                    Some(truncate(&info.r#type, TYPE_BYTES_MAX).into())
                }
                FailureInfo::TimeoutFailureInfo(info) => {
                    Some(format!("{}Timeout", retry_policy::timeout_name(info.timeout_type())))
                }
                _ => None,
            }
        });
    types.last().unwrap_or_default()
}

pub fn of_activity(activity: &Activity) -> Option<Trouble> {
    let follows_lost = activity.given_up.last().is_some_and(|lost| lost.attempt + 1 == activity.attempt);
    let kind = match activity.waits_for() {
        _ if activity.pause.is_some() => return None,
        _ if activity.is_worker_lost || follows_lost && !is_started(activity) => Kind::WorkerLost,
        _ if activity.attempt >= RETRYING_ATTEMPT => Kind::ActivityRetries,
        Kind::None => return None,
        waits => waits,
    };
    let failure = activity.last_failure.as_ref().filter(|_| kind == Kind::ActivityRetries);
    let activity_type = truncate(&activity.activity_type, TYPE_BYTES_MAX).into();
    Some(Trouble {
        kind: kind.into(),
        activity_type,
        error_type: failure.map(error_type).unwrap_or_default(),
        ..Default::default()
    })
}

/// Returns whether a run's workflow task keeps failing. New events set its attempt back to 1.
pub fn task_fails(run: &state::Run) -> bool {
    run.task.as_ref().is_some_and(|task| task.attempt > 1 || run.problem_tasks > 1)
}

fn of_task(run: &state::Run) -> Option<Trouble> {
    let (kind, cause) = match run.task.as_ref()?.waits_for() {
        _ if run.pause.is_some() => return None,
        _ if task_fails(run) => {
            (Kind::TaskFails, run.last_task_failure_cause.split_once("Cause").unwrap_or_default().1)
        }
        _ if run.awaits_place => (Kind::WaitsForPlace, ""),
        Kind::None => return None,
        waits => (waits, ""),
    };
    Some(Trouble { kind: kind.into(), error_type: cause.into(), ..Default::default() })
}

/// Notes the present trouble of an activity or a Nexus operation. [`Run::finish`] or [`store`] writes it.
pub(crate) fn note(run: &mut Run, scheduled_event_id: i64, trouble: Option<Trouble>) {
    let is_listed = || run.row.troubles.iter().any(|it| it.scheduled_event_id == scheduled_event_id);
    if trouble.is_some() || is_listed() || !run.noted.is_empty() {
        run.noted.push((scheduled_event_id, trouble));
    }
}

/// Brings the row's list up to date. Returns whether it has changed.
pub(crate) fn update(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<bool> {
    if !ctx.has(Rule::Troubles) || !run.is_open() {
        return Ok(false);
    }
    note(run, TASK, of_task(&run.row));
    if run.noted.is_empty() {
        return Ok(false);
    }
    let before = run.row.troubles.clone();
    for (scheduled_event_id, trouble) in std::mem::take(&mut run.noted) {
        let all = &mut run.row.troubles;
        all.retain(|it| it.scheduled_event_id != scheduled_event_id);
        let Some(trouble) = trouble.filter(|new| all.iter().filter(|it| it.kind == new.kind).count() < OF_KIND_MAX)
        else {
            continue;
        };
        let since = before.iter().find(|it| it.kind == trouble.kind).map_or(ctx.now, |it| it.since);
        all.insert(
            all.partition_point(|it| it.scheduled_event_id < scheduled_event_id),
            Trouble { scheduled_event_id, since, ..trouble },
        );
    }
    for kind in KINDS.into_iter().filter(|kind| before.iter().all(|it| it.kind() != *kind)) {
        if let Some(trouble) = run.row.troubles.iter().find(|it| it.kind() == kind) {
            hooks::trouble_began(ctx, &run.row, trouble)?;
        }
    }
    let has_changed = before != run.row.troubles;
    run.visible_changed |= has_changed;
    Ok(has_changed)
}

/// Writes the noted troubles, for an op that changes nothing else in the run's row.
pub(crate) fn store(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if update(ctx, run)? {
        visibility::write(ctx, run)?;
        tables::put_run(ctx.txn, run.key, &run.row);
    }
    Ok(())
}

/// Replaces the troubles of a run that has just closed by the type of its failure.
pub(crate) fn close(ctx: &Context<'_, '_>, run: &mut Run) {
    if !ctx.has(Rule::Troubles) {
        return;
    }
    run.row.troubles.clear();
    if let Some(Attributes::WorkflowExecutionFailedEventAttributes(failed)) =
        run.new_events().last().and_then(|it| it.attributes.as_ref())
    {
        run.row.failure_type = failed.failure.as_ref().map(error_type).unwrap_or_default();
    }
}

/// Returns the search attributes that lists show for a run's troubles and its failure.
pub fn attributes(run: &state::Run) -> Vec<(&'static str, Payload)> {
    let list = |attribute, value: fn(&Trouble) -> String| {
        let values = std::collections::BTreeSet::from_iter(run.troubles.iter().map(value).filter(|it| !it.is_empty()));
        (!values.is_empty())
            .then(|| (attribute, keywords::payload("KeywordList", serde_json::json!(values).to_string())))
    };
    let failure = (!run.failure_type.is_empty()).then(|| (FAILURE_TYPE, keywords::keyword_payload(&run.failure_type)));
    [
        list(TROUBLE, |it| name(it.kind())),
        list(ACTIVITY_TYPE, |it| it.activity_type.clone()),
        list(ERROR_TYPE, |it| it.error_type.clone()),
        failure,
    ]
    .into_iter()
    .flatten()
    .collect()
}
