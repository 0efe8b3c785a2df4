//! Implements [`Owner`] for a workflow run: the history events of its activities, and the errors that workers get.

use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    ActivityTaskCanceledEventAttributes, ActivityTaskCompletedEventAttributes, ActivityTaskFailedEventAttributes,
    ActivityTaskStartedEventAttributes, ActivityTaskTimedOutEventAttributes,
};

use super::owner::{End, Metadata, Owner};
use super::transitions::is_started;
use super::{lookup, texts};
use crate::op::TaskRef;
use crate::reject::{Decided, Stop};
use crate::state::Activity;
use crate::workflow::run::Extras;
use crate::workflow::{Run, close, pause_info, task};
use crate::{Context, Reject, Txn, tables, trouble};

impl Owner for Run {
    fn metadata(&self) -> Metadata<'_> {
        let row = &self.row;
        Metadata {
            key: self.key,
            namespace_id: &row.namespace_id,
            namespace: &row.namespace,
            id: &row.workflow_id,
            run_id: &row.run_id,
            workflow_type: &row.workflow_type,
            priority: row.priority.as_ref(),
            is_standalone: false,
            is_paused: row.pause.is_some() || row.awaits_place,
            run_timeout: row.run_timeout,
            run_deadline: row.run_deadline,
        }
    }

    fn pinned_version(&self) -> Option<&crate::deployment::Version> {
        crate::deployment::route::pinned(&self.row)
    }

    fn is_settled_for(&self, worker: Option<&crate::deployment::Version>) -> bool {
        crate::deployment::transition::is_settled_for(self, worker)
    }

    fn is_open(&self) -> bool {
        Run::is_open(self)
    }

    fn next_stamp(&mut self) -> u64 {
        Run::next_stamp(self)
    }

    fn seen_before(&mut self, op_id: &[u8]) -> bool {
        Run::seen_before(self, op_id)
    }

    fn pending(&self, ctx: &Context<'_, '_>, task: &TaskRef) -> Decided<Activity> {
        self.require_open()?;
        if task.scheduled_event_id == 0 {
            return by_id(ctx, self, &task.activity_id);
        }
        let activity = tables::activity(ctx.txn, self.key, task.scheduled_event_id)?;
        activity.filter(|activity| lookup::is_attempt(activity, task)).ok_or_else(|| self.not_running())
    }

    fn not_running(&self) -> Stop {
        Reject::not_found(texts::NOT_RUNNING).into()
    }

    fn cancel_not_requested(&self) -> Stop {
        Reject::invalid_argument(texts::CANCEL_NOT_REQUESTED).into()
    }

    fn save(&mut self, txn: &mut Txn<'_>, activity: &Activity) {
        tables::put_activity(txn, self.key, activity);
        trouble::note(self, activity.scheduled_event_id, trouble::of_activity(activity));
    }

    /// Records the start if a worker had the activity, then the closing event, and schedules a workflow task.
    fn close(mut self, ctx: &mut Context<'_, '_>, activity: &Activity, end: End) -> Decided<()> {
        let started_event_id = record_started(ctx, &mut self, activity)?;
        self.record(ctx, closing_event(activity, started_event_id, end), Extras::default())?;
        if activity.pause.is_some() {
            pause_info::update(ctx, &mut self, &[])?;
        }
        close::enforce_buffer_limits(ctx, &mut self)?;
        task::schedule(ctx, &mut self, 0)?;
        Run::finish(self, ctx)
    }

    fn finish(self, ctx: &mut Context<'_, '_>) -> Decided<()> {
        Run::finish(self, ctx)
    }
}

fn by_id(ctx: &Context<'_, '_>, run: &Run, activity_id: &str) -> Decided<Activity> {
    let found = match tables::activity_by_id(ctx.txn, run.key, activity_id)? {
        Some(scheduled_event_id) => tables::activity(ctx.txn, run.key, scheduled_event_id)?,
        None => None,
    };
    Ok(found.ok_or_else(|| Reject::not_found(texts::unknown_id(activity_id)))?)
}

/// Records the Started event of the last attempt. Returns the event's id, or 0 if the activity has not started or the
/// event was buffered.
fn record_started(ctx: &mut Context<'_, '_>, run: &mut Run, activity: &Activity) -> Decided<i64> {
    if !is_started(activity) {
        return Ok(0);
    }
    let started = ActivityTaskStartedEventAttributes {
        scheduled_event_id: activity.scheduled_event_id,
        identity: activity.identity.clone(),
        request_id: activity.request_id.clone(),
        attempt: activity.attempt,
        last_failure: activity.last_failure.clone(),
        ..Default::default()
    };
    // The event is written late, but with the time of the start, as on Temporal.
    let now = std::mem::replace(&mut ctx.now, activity.started_time);
    let recorded = run.record(ctx, Attributes::ActivityTaskStartedEventAttributes(started), Extras::default());
    ctx.now = now;
    recorded
}

fn closing_event(activity: &Activity, started_event_id: i64, end: End) -> Attributes {
    let scheduled_event_id = activity.scheduled_event_id;
    match end {
        End::Completed { result, identity } => {
            Attributes::ActivityTaskCompletedEventAttributes(ActivityTaskCompletedEventAttributes {
                result,
                scheduled_event_id,
                started_event_id,
                identity,
                ..Default::default()
            })
        }
        End::Failed { failure, identity, retry_state } => {
            Attributes::ActivityTaskFailedEventAttributes(ActivityTaskFailedEventAttributes {
                failure,
                scheduled_event_id,
                started_event_id,
                identity,
                retry_state: retry_state as i32,
                ..Default::default()
            })
        }
        End::TimedOut { failure, retry_state } => {
            Attributes::ActivityTaskTimedOutEventAttributes(ActivityTaskTimedOutEventAttributes {
                failure: Some(failure),
                scheduled_event_id,
                started_event_id,
                retry_state: retry_state as i32,
            })
        }
        End::Canceled { details, identity } => {
            Attributes::ActivityTaskCanceledEventAttributes(ActivityTaskCanceledEventAttributes {
                details,
                latest_cancel_requested_event_id: activity.cancel_event_id,
                scheduled_event_id,
                started_event_id,
                identity,
                ..Default::default()
            })
        }
    }
}
