//! Reads schedules, pauses them at the source for the cut (`pause`), and resumes them (`resume`).

pub mod backfill;
mod buffer;
mod change;
pub mod given_up;
mod jitter;
mod list;
mod missed;
mod note;
mod obstacle;
pub mod outdated_note;
mod overlap;
mod pause;
mod paused;
mod remaining;
mod requests;
mod resume;
mod resume_all;
mod scheduler;
mod seen;
mod taken_over;
mod timing;

use std::future::ready;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::{ScheduleOverlapPolicy as Policy, WorkflowExecutionStatus as Status};
use proto::temporal::api::schedule::v1::schedule_action::Action;
use proto::temporal::api::schedule::v1::{ScheduleInfo, SchedulePolicies, ScheduleState};
use proto::temporal::api::workflow::v1::{NewWorkflowExecutionInfo, WorkflowExecutionInfo};
use proto::temporal::api::workflowservice::v1::{DescribeScheduleRequest, DescribeScheduleResponse};
use statemachine::schedule::import::sequence_number;
pub use statemachine::schedule::suspend::Pause;
use statemachine::time::{MILLISECOND, SECOND, nanos_of_timestamp, nanos_or_zero, timestamp};

pub use self::buffer::{has_late_actions, lost_actions, moved_at};
pub use self::jitter::{delayed_at, taken_early};
pub use self::list::{ids, report_unlisted};
use self::note::Steps;
pub use self::obstacle::Obstacle;
pub use self::overlap::require_no_skips;
pub use self::pause::{Refused, pause, require_possible};
pub use self::paused::Paused;
use self::remaining::{all_times, before_delayed, overtaken_since, times};
pub use self::remaining::{handled_until, remains_after};
use self::requests::{Request, Requests};
pub use self::resume_all::{CheckedBy, Resumed, Wait, resume_all};
pub use self::scheduler::last_outcome;
pub use self::seen::Seen;
use self::timing::Timing;
use super::server::{Failed, Server};
use super::{now, runs, time_of};
use crate::version::Version;

/// How far the source's clock may be behind. Times in this span that have started no workflow are taken again.
const LAG_MAX: i64 = SECOND;
/// Maximum number of requests that change one schedule, while users change it too.
const STEPS_MAX: usize = 20;
const SECOND_LOOK: Duration = Duration::from_millis(100);

/// The times after the first, until the second.
type Span = (i64, i64);

type ScheduleVersion = (bool, Option<i128>, i64, i64);

/// A schedule as it was before a migration paused it.
pub struct Schedule {
    pub described: DescribeScheduleResponse,
    pub pause: Option<Pause>,
    resumed_after: Option<i64>,
    counted_until: Option<i64>,
    noted_timing: Option<Timing>,
    /// The state with the migration's changes.
    stored: ScheduleState,
    /// When the description was asked for.
    read_at: i64,
}

impl Schedule {
    fn new(mut described: DescribeScheduleResponse, read_at: i64) -> Self {
        let state = described.schedule.get_or_insert_default().state.get_or_insert_default();
        let (Steps { pause, resumed_after, counted_until, timing: noted_timing }, own) = Steps::parse(state);
        let stored = std::mem::replace(state, own);
        Self { described, pause, resumed_after, counted_until, noted_timing, stored, read_at }
    }

    /// Returns whether a command has begun to resume the schedule, and has not made up for all its times yet.
    pub fn is_resuming(&self) -> bool {
        self.resumed_after.or(self.counted_until).is_some()
    }

    /// Returns whether the schedule's note says that a migration has yet to resume it.
    fn has_note(&self) -> bool {
        self.pause.is_some() || self.is_resuming()
    }

    fn steps(&self) -> Steps {
        let Self { pause, resumed_after, counted_until, noted_timing: timing, .. } = *self;
        Steps { pause, resumed_after, counted_until, timing }
    }

    fn timing(&self) -> Timing {
        Timing::of(&self.described.schedule.clone().unwrap_or_default())
    }

    pub fn is_paused_by_user(&self) -> bool {
        self.pause.is_none() && self.stored.paused
    }

    fn remaining_actions(&self) -> usize {
        let remaining = usize::try_from(self.stored.remaining_actions).unwrap_or_default();
        if self.stored.limited_actions { remaining } else { usize::MAX }
    }

    /// Like [`Self::remaining_actions`], but with those that the schedule has used since the migration's latest step.
    fn noted_actions(&self) -> usize {
        let noted = self.noted_timing.and_then(|timing| usize::try_from(timing.limit?).ok());
        self.remaining_actions().max(noted.unwrap_or_default())
    }

    /// Returns whether the limit has had an action for a time around the migration's latest step.
    fn has_had_actions(&self) -> bool {
        self.actions_left() > 0 || self.noted_actions() > self.remaining_actions()
    }

    /// Returns how many actions the limit allows besides the waiting ones.
    fn actions_left(&self) -> usize {
        self.remaining_actions().saturating_sub(usize::try_from(self.info().buffer_size).unwrap_or_default())
    }

    fn is_idle(&self) -> bool {
        self.info().running_workflows.is_empty() && self.info().buffer_size == 0
    }

    /// Returns whether workflows are running, but only for triggers or times after this one.
    fn runs_only_after(&self, time: i64) -> bool {
        let info = self.info();
        let later = info.recent_actions.iter().filter(|action| time_of(action.schedule_time) > time);
        let later = Vec::from_iter(later.flat_map(|action| &action.start_workflow_result).map(|run| &run.workflow_id));
        !info.running_workflows.is_empty() && info.running_workflows.iter().all(|run| later.contains(&&run.workflow_id))
    }

    /// Returns a number that grows by one with each pause, unpause and update, but not with an action.
    fn revision(&self) -> Option<i128> {
        let token = sequence_number(&self.described.conflict_token)?;
        let remaining = if self.stored.limited_actions { self.stored.remaining_actions } else { 0 };
        Some(i128::from(token) + i128::from(remaining))
    }

    /// Returns a value that differs once somebody has paused, unpaused, updated or replaced a paused schedule.
    fn version(&self) -> ScheduleVersion {
        (self.stored.paused, self.revision(), time_of(self.info().create_time), time_of(self.info().update_time))
    }

    /// Returns whether nobody has paused, unpaused or updated the schedule.
    fn is_as_created(&self) -> bool {
        sequence_number(&self.described.conflict_token) == Some(1)
    }

    /// Returns whether a migration or a user has paused the schedule.
    pub fn is_paused(&self) -> bool {
        self.pause.is_some() || self.state().paused
    }

    pub fn state(&self) -> ScheduleState {
        self.described.schedule.as_ref().and_then(|schedule| schedule.state.clone()).unwrap_or_default()
    }

    pub fn info(&self) -> ScheduleInfo {
        self.described.info.clone().unwrap_or_default()
    }

    /// Like [`Self::info`], but without an update or an export during a migration's pause, after which its times are still due.
    pub fn info_as_paused(&self) -> ScheduleInfo {
        let mut info = self.info();
        for changed in [&mut info.create_time, &mut info.update_time] {
            if let Some(pause) = self.pause.filter(|pause| time_of(*changed) > pause.time) {
                *changed = Some(timestamp(pause.taken_until.min(pause.time)));
            }
        }
        info
    }

    fn workflow(&self) -> Option<&NewWorkflowExecutionInfo> {
        let Action::StartWorkflow(workflow) = self.described.schedule.as_ref()?.action.as_ref()?.action.as_ref()?;
        Some(workflow)
    }

    /// Returns the task queue of the workflows that the schedule starts.
    pub fn task_queue(&self) -> &str {
        self.workflow().and_then(|workflow| workflow.task_queue.as_ref()).map_or("", |queue| &queue.name)
    }

    /// Returns whether one of the recent actions is for this time.
    fn has_started(&self, due: i64) -> bool {
        self.info().recent_actions.iter().any(|action| time_of(action.schedule_time) == due)
    }

    /// Returns the latest time among the recent actions, or 0.
    fn last_started(&self) -> i64 {
        self.info().recent_actions.iter().map(|action| time_of(action.schedule_time)).max().unwrap_or_default()
    }

    fn jitter(&self) -> i64 {
        nanos_or_zero(self.described.schedule.as_ref().and_then(|schedule| schedule.spec.as_ref()?.jitter.as_ref()))
    }

    fn policies(&self) -> SchedulePolicies {
        self.described.schedule.as_ref().and_then(|schedule| schedule.policies).unwrap_or_default()
    }

    fn follows_failures(&self) -> bool {
        self.policies().pause_on_failure && self.policies().overlap_policy() != Policy::AllowAll
    }

    fn may_be_about_to_pause(&self) -> bool {
        let info = self.info();
        let is_running =
            |run: &WorkflowExecution| info.running_workflows.iter().any(|it| it.workflow_id == run.workflow_id);
        let taken_for_running =
            info.recent_actions.iter().filter(|action| action.start_workflow_status() == Status::Running);
        let has_unnoticed_end = !taken_for_running.flat_map(|action| &action.start_workflow_result).all(is_running);
        self.follows_failures() && !self.is_paused() && has_unnoticed_end
    }

    /// Returns whether actions can be waiting that the server does not count.
    fn hides_buffer(&self, server: &Server) -> bool {
        server.version.is_before(Version::BUFFER_SIZE) && !self.info().running_workflows.is_empty()
    }

    pub fn buffers_one(&self) -> bool {
        self.policies().overlap_policy() == Policy::BufferOne
    }

    /// Returns whether the schedule passes results between workflows that may overlap, as only old versions do.
    pub fn follows_overlapping(&self, server: &Server) -> bool {
        server.version.is_before(Version::UNFOLLOWED_OVERLAPS) && self.policies().overlap_policy() == Policy::AllowAll
    }

    /// Returns whether the schedule would begin to pause on failures at an Everstep cluster.
    pub fn ignores_failures(&self, server: &Server) -> bool {
        self.policies().pause_on_failure
            && !self.follows_failures()
            && !server.is_everstep()
            && !self.follows_overlapping(server)
    }

    /// Returns whether a workflow runs beside which the overlap policy allows no other.
    pub fn runs_exclusively(&self) -> bool {
        self.policies().overlap_policy() != Policy::AllowAll && !self.info().running_workflows.is_empty()
    }

    /// Returns the description for an import. A target that sees a buffer goes on after the last action, not after `taken_until`.
    pub fn for_import(&self) -> DescribeScheduleResponse {
        let mut described = DescribeScheduleResponse { info: Some(self.info_as_paused()), ..self.described.clone() };
        if self.pause.is_some() && self.buffers_one() {
            described.info.get_or_insert_default().buffer_size = 0;
        }
        described
    }

    /// Returns how many times the overlap policy lets wait.
    fn waiting_times_max(&self) -> usize {
        match self.policies().overlap_policy() {
            Policy::Unspecified | Policy::Skip => 0,
            Policy::BufferOne | Policy::CancelOther | Policy::TerminateOther => 1,
            Policy::BufferAll | Policy::AllowAll => usize::MAX,
        }
    }

    /// Returns a time until which the source has certainly dealt with the schedule's times.
    pub fn taken_until(&self) -> i64 {
        self.pause.map_or_else(|| now() - LAG_MAX, |pause| pause.taken_until)
    }

    /// Likewise for a schedule that is running. A scheduler that lags lists times as future that are past, and a pause drops them.
    fn worked_until(&self) -> i64 {
        let window = Some(nanos_or_zero(self.policies().catchup_window.as_ref())).filter(|window| *window > 0);
        let oldest = window.map_or(0, |window| self.read_at.saturating_sub(window));
        let next = self.info().future_action_times.first().map(nanos_of_timestamp);
        next.map_or(i64::MAX, |next| next.max(oldest) - MILLISECOND).min(self.read_at - LAG_MAX)
    }
}

/// Returns whether a command has left a schedule that it has yet to resume.
pub async fn any_has_note(server: &Server) -> Result<bool, Failed> {
    let described = futures::stream::iter(ids(server).await?).map(|id| async move {
        match describe(server, &id).await {
            Err(failed) if failed.is_about_item() => Ok(None),
            described => described,
        }
    });
    described.buffer_unordered(runs::CONCURRENCY).try_any(|it| ready(it.is_some_and(|it| it.has_note()))).await
}

/// Returns whether a schedule exists on Temporal that a migration has neither created nor changed.
pub async fn is_foreign(server: &Server, id: &str) -> Result<bool, Failed> {
    if describe(server, id).await?.is_none_or(|schedule| schedule.has_note()) {
        return Ok(false);
    }
    Ok(Requests::until(server, id, Request::is_own, 0).await?.is_none_or(|all| all.last(Request::is_own).is_none()))
}

pub async fn describe(server: &Server, id: &str) -> Result<Option<Schedule>, Failed> {
    let request = DescribeScheduleRequest { namespace: server.namespace.clone(), schedule_id: id.into() };
    let read = async || {
        let read_at = now();
        Ok(server.find(request.clone()).await?.map(|it| Schedule::new(it, read_at)))
    };
    let mut found = read().await?;
    if found.is_none() {
        // A schedule that is wrongly taken for deleted stays paused, so one answer is not enough.
        tokio::time::sleep(SECOND_LOOK).await;
        found = read().await?;
    }
    let Some(mut schedule) = found else { return Ok(None) };
    if schedule.hides_buffer(server)
        && scheduler::lets_wait(schedule.policies().overlap_policy())
        && !schedule.state().paused
    {
        let waiting = buffer::waiting_times(server, id, &schedule).await?;
        schedule.described.info.get_or_insert_default().buffer_size = waiting as i64;
    }
    if let Some(pause) = schedule.pause.filter(|_| schedule.follows_failures()) {
        // A paused schedule ignores failures.
        if let Some(note) = failed_since(server, &schedule, pause.time - LAG_MAX).await? {
            let state = schedule.described.schedule.get_or_insert_default().state.get_or_insert_default();
            (state.paused, state.notes) = (true, note);
        }
    }
    Ok(Some(schedule))
}

/// Returns the note of a pause, if a workflow of the schedule has failed or timed out since a time.
async fn failed_since(server: &Server, schedule: &Schedule, since: i64) -> Result<Option<String>, Failed> {
    for first in schedule.info().recent_actions.into_iter().filter_map(|action| action.start_workflow_result) {
        let has_failed = |run: &WorkflowExecutionInfo| {
            matches!(run.status(), Status::Failed | Status::TimedOut) && time_of(run.close_time) > since
        };
        if let Some(run) = runs::latest_of_chain(server, &first).await?.filter(has_failed) {
            return Ok(Some(format!("paused due to workflow failure: {}", runs::execution(&run).workflow_id)));
        }
    }
    Ok(None)
}

/// Fills in how the workflows have ended that the schedule takes for running. Temporal does not follow overlapping ones,
/// and a target that found out would take an old failure for a new one.
pub async fn add_statuses(server: &Server, schedule: &mut Schedule) -> Result<(), Failed> {
    let Some(ScheduleInfo { recent_actions, running_workflows, .. }) = &mut schedule.described.info else {
        return Ok(());
    };
    for action in recent_actions {
        let Some(first) = &action.start_workflow_result else { continue };
        if matches!(action.start_workflow_status(), Status::Running | Status::Unspecified)
            && !running_workflows.contains(first)
        {
            let closed = runs::latest_of_chain(server, first).await?.filter(|run| !runs::is_open(run));
            action.start_workflow_status = closed.map_or(action.start_workflow_status, |run| run.status);
        }
    }
    Ok(())
}
