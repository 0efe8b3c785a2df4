//! Brings the copy of one run up to date.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::config::Config;
use proto::everstep::migration::v1::{CopiedRun, RemoveRun};
use proto::everstep::migration_service::v1::import_request::Item;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::{EventType, TaskQueueType};
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::server::api::adminservice::v1::DescribeMutableStateRequest;
use statemachine::migration::waiting_callbacks;
use statemachine::time::{MINUTE, SECOND};
use tokio::time::Instant;

use super::parts::{State, Trial, parts};
use crate::activities::Attempt;
use crate::limits::{self, Excess};
use crate::references::References;
use crate::runs::{self, Described};
use crate::server::Failed;
use crate::settings::Names;
use crate::workers::Queues;
use crate::{Migration, attempts, events, now, time_of};

/// How long clients may retry a signal.
const RETRY_TIME_MAX: i64 = 5 * MINUTE;
/// How long before `finish` an event must be for the lists to show the runs that it has created or changed.
const LIST_LAG_MAX: i64 = 15 * SECOND;
const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Copier {
    pub migration: Arc<Migration>,
    pub trial: Trial,
    /// The target's settings for the namespace.
    pub config: Config,
    /// The target has every run that closed before this time.
    pub copied_until: i64,
    /// The import to write to. `None`: runs are only tried.
    pub epoch: Option<i64>,
    /// The claim that the import must still have.
    pub claim: u64,
    /// When `finish` began, from which time on the source must have no workers and clients.
    pub quiet_since: Option<i64>,
}

pub enum Outcome {
    Read(Box<Read>),
    /// The source does not have the run.
    Gone,
    Refused {
        reason: String,
        is_open: bool,
    },
}

/// What was learnt from reading a run.
#[derive(Default)]
pub struct Read {
    pub execution: WorkflowExecution,
    pub is_open: bool,
    pub has_changed: bool,
    /// The source has acknowledged something that the run's history does not show yet.
    pub is_unsettled: bool,
    /// A worker or a client has used the run since `quiet_since`.
    pub is_in_use: bool,
    /// An activity has timed out for good since then.
    pub has_lost_activity: bool,
    /// The runs that must be read after this one, because its new events prove that they have changed.
    pub related: Vec<WorkflowExecution>,
    pub names: Names,
    pub queues: Queues,
    pub describing: Duration,
    pub references: References,
    /// The limits that a closed run has exceeded, and that later runs are likely to exceed too.
    pub exceeded: Vec<Excess>,
}

impl Read {
    /// Notes what events refer to that no complete `copy` has dealt with.
    fn follow(&mut self, run: &Described, events: &[HistoryEvent]) {
        self.references.add_events(run, events);
        events.iter().filter_map(events::activity_queue).for_each(|queue| self.names.add_queue(queue));
    }

    fn add_activity_queues<'q>(&mut self, all: impl IntoIterator<Item = &'q String>) {
        for queue in all {
            self.queues.add(TaskQueueType::Activity, queue);
            self.names.add_queue(queue);
        }
    }
}

enum Stop {
    Refused(String),
    Failed(Failed),
}

impl From<Failed> for Stop {
    fn from(failed: Failed) -> Self {
        match failed.is_about_item() {
            true => Self::Refused(failed.to_string()),
            false => Self::Failed(failed),
        }
    }
}

impl Copier {
    /// Returns when the last complete `copy` began. The runs and task queues that later events refer to may not have been copied.
    fn followed_until(&self) -> i64 {
        self.copied_until + super::CLOSED_LAG_MAX
    }

    /// Returns the time before which no restore of the source can have gone unnoticed. The import began at its epoch.
    pub fn checked_until(&self) -> i64 {
        self.followed_until().max(self.epoch.unwrap_or_default())
    }

    /// Reads a run, and sends the target what its copy `known` lacks. Without a run id, takes the latest run.
    pub async fn run(&self, run: &WorkflowExecution, known: Option<CopiedRun>) -> anyhow::Result<Outcome> {
        let (began, mut is_open) = (Instant::now(), true);
        let copied = async {
            let Some(described) = runs::describe(&self.migration.source, run).await? else { return Ok(None) };
            is_open = described.is_open();
            let read = Read { describing: began.elapsed(), ..self.summary(&described) };
            let Some(mut read) = self.copy(&described, known, read).await? else { return Ok(None) };
            self.add_attempts(&described, &mut read).await?;
            Ok::<_, Stop>(Some(read))
        };
        match copied.await {
            Ok(Some(read)) => Ok(Outcome::Read(read.into())),
            Ok(None) => self.remove(run).await.map(|()| Outcome::Gone),
            Err(Stop::Refused(reason)) => Ok(Outcome::Refused { reason, is_open }),
            Err(Stop::Failed(failed)) => Err(failed.into()),
        }
    }

    pub async fn remove(&self, run: &WorkflowExecution) -> anyhow::Result<()> {
        Ok(self
            .send(Item::RemovedRun(RemoveRun { workflow_id: run.workflow_id.clone(), run_id: run.run_id.clone() }))
            .await?)
    }

    /// Sends an item to the target. If runs are only tried, asks whether the target may deliver its callbacks.
    pub async fn send(&self, item: Item) -> Result<(), Failed> {
        match self.epoch {
            Some(epoch) => self.migration.target.import(epoch, self.claim, item).await,
            None => self.migration.target.check_callbacks(waiting_callbacks(&item)).await,
        }
    }

    /// Returns what the target has of each run.
    pub async fn copies(&self, runs: &[WorkflowExecution]) -> Result<Vec<CopiedRun>, Failed> {
        match self.epoch {
            Some(_) => self.migration.target.copies(runs).await,
            None => Ok(vec![CopiedRun::default(); runs.len()]),
        }
    }

    fn summary(&self, run: &Described) -> Read {
        let mut read = Read { execution: run.execution.clone(), is_open: run.is_open(), ..Default::default() };
        read.is_unsettled = run.has_started_task();
        read.references = References::of(run);
        read.names.add_queue(&run.info.task_queue);
        read.names.add_attributes(run.info.search_attributes.as_ref());
        let mut worked = time_of(run.rest.pending_workflow_task.and_then(|task| task.started_time));
        if run.is_open() {
            read.queues.add(TaskQueueType::Workflow, &run.info.task_queue);
            for activity in &run.rest.pending_activities {
                let queue = activity.activity_options.as_ref().and_then(|options| options.task_queue.as_ref());
                read.add_activity_queues(queue.map(|queue| &queue.name));
                worked = worked.max(attempts::last_use(activity));
            }
        }
        read.is_in_use = self.quiet_since.is_some_and(|since| worked > since);
        read
    }

    /// Notes the pending activities of a run that has just been copied.
    async fn add_attempts(&self, run: &Described, read: &mut Read) -> Result<(), Failed> {
        let (pending, migration) = (&run.rest.pending_activities, &self.migration);
        if !run.is_open() || migration.source.is_everstep() {
            return Ok(());
        }
        // Temporal tells their options only from 1.28 on. The copy has them from the history.
        let copy = match self.quiet_since.is_some() && pending.iter().any(|it| it.activity_options.is_none()) {
            true => runs::describe(&migration.target, &run.execution).await?,
            false => None,
        };
        for info in copy.as_ref().map_or(pending, |copy| &copy.rest.pending_activities) {
            if info.activity_options.is_some() {
                read.queues.activities.add(Attempt::of_workflow(&run.execution.workflow_id, info));
            }
        }
        Ok(())
    }

    async fn copy(&self, run: &Described, known: Option<CopiedRun>, mut read: Read) -> Result<Option<Read>, Stop> {
        let migration = &self.migration;
        run.obstacle(migration.namespace_id()).map_or(Ok(()), |reason| Err(Stop::Refused(reason.into())))?;
        self.trial.check_size(run).map_err(Stop::Refused)?;
        let mut known = match known {
            Some(known) => known,
            None => self.copies(std::slice::from_ref(&run.execution)).await?.pop().unwrap_or_default(),
        };
        let mut state = State::of(run);
        // Temporal names the queues of pending activities only from 1.28 on. The copy has them from the history.
        let lacks_queues = run.is_open()
            && known.activity_queues.is_empty()
            && run.rest.pending_activities.iter().any(|it| it.activity_options.is_none());
        if known.history_length == state.history_length && known.digest != 0 && !lacks_queues {
            self.hold_against_limits(run, &[], &mut read)?;
            read.add_activity_queues(&known.activity_queues);
            read.is_unsettled |= known.awaits_replies;
            if !self.has_followed(known.last_event_time) {
                let _memory = migration.memory.reserve(run).await;
                let history =
                    runs::history(&migration.target, &run.execution, known.history_length).await?.unwrap_or_default();
                read.follow(run, self.unfollowed(&history, &known));
            }
            if !state.is_in(&known) {
                self.send_parts(&run.execution, &[], &state).await?;
            }
            return Ok(Some(Read { has_changed: !state.is_in(&known), ..read }));
        }
        let _memory = migration.memory.reserve(run).await;
        let Some(history) = runs::history(&migration.source, &run.execution, state.history_length).await? else {
            return Ok(None);
        };
        self.hold_against_limits(run, &history, &mut read)?;
        let tried = self.trial.run(&run.execution, &history, &state).map_err(Stop::Refused)?;
        read.is_unsettled |= tried.awaits_replies;
        read.add_activity_queues(&tried.activity_queues);

        let last_known = usize::try_from(known.history_length - 1).ok().map(|at| history.get(at));
        if last_known.is_some_and(|event| event.is_none_or(|event| time_of(event.event_time) != known.last_event_time))
        {
            // The source has another history now, as after a failover or a restore.
            let (workflow_id, run_id) = (run.execution.workflow_id.clone(), run.execution.run_id.clone());
            self.send(Item::RemovedRun(RemoveRun { workflow_id, run_id })).await?;
            known = CopiedRun::default();
        }
        read.follow(run, self.unfollowed(&history, &known));
        let new = &history[known.history_length as usize..];
        self.note_events(new, &mut read);
        let is_needed = |event: &HistoryEvent| {
            let may_be_retried = time_of(event.event_time) > now() - RETRY_TIME_MAX;
            event.event_type() == EventType::WorkflowExecutionSignaled
                && (may_be_retried || (migration.source.is_everstep() && run.is_open()))
        };
        if self.epoch.is_some() && new.iter().any(is_needed) {
            state.add_signals(self.signal_request_ids(&run.execution).await?);
        }
        self.send_parts(&run.execution, new, &state).await?;
        Ok(Some(Read { has_changed: true, ..read }))
    }

    /// Returns the events whose references no complete `copy` has followed.
    fn unfollowed<'h>(&self, history: &'h [HistoryEvent], known: &CopiedRun) -> &'h [HistoryEvent] {
        &history[events::length_at(history, self.followed_until()).min(known.history_length as usize)..]
    }

    fn hold_against_limits(&self, run: &Described, history: &[HistoryEvent], read: &mut Read) -> Result<(), Stop> {
        read.exceeded = limits::exceeded(run, history, &self.trial.limits, self.config.frontend.message_bytes_max);
        let refusing = read.exceeded.iter().filter(|excess| run.is_open() || excess.key == limits::MESSAGE_KEY);
        refusing
            .map(Excess::to_string)
            .reduce(|one, other| format!("{one}; {other}"))
            .map_or(Ok(()), |reason| Err(Stop::Refused(reason)))
    }

    /// A closed run never changes, so its copy is read only once.
    pub fn is_final(&self, copy: &CopiedRun) -> bool {
        copy.digest != 0 && !copy.is_open && self.has_followed(copy.last_event_time)
    }

    /// Returns whether the target has all that the source's events until a time refer to. Everstep lists that by itself.
    pub fn has_followed(&self, time: i64) -> bool {
        time < self.followed_until() || self.migration.source.is_everstep()
    }

    async fn send_parts(&self, run: &WorkflowExecution, events: &[HistoryEvent], state: &State) -> Result<(), Failed> {
        for part in parts(run, events, state) {
            self.send(Item::Run(part)).await?;
        }
        Ok(())
    }

    fn note_events(&self, events: &[HistoryEvent], read: &mut Read) {
        let Some(since) = self.quiet_since else { return };
        read.is_in_use |=
            events.iter().any(|event| time_of(event.event_time) > since && events::is_from_outside(event));
        read.has_lost_activity = attempts::has_timed_out_since(events, since);
        let recent = events.iter().filter(|event| time_of(event.event_time) > since - LIST_LAG_MAX);
        read.related.extend(recent.filter_map(|event| events::related_run(&read.execution.workflow_id, event)));
    }

    /// Returns the request ids of a run's signals, so that a signal which its client sends again after the cut counts once.
    /// Temporal tells them only through its AdminService, which it may not offer.
    async fn signal_request_ids(&self, run: &WorkflowExecution) -> Result<Vec<String>, Failed> {
        let source = &self.migration.source;
        if self.migration.source.is_everstep() {
            return source.signal_request_ids(run).await;
        }
        let request = DescribeMutableStateRequest { namespace: source.namespace.clone(), execution: Some(run.clone()) };
        let state =
            source.call_once(request, ADMIN_TIMEOUT).await.ok().and_then(|described| described.database_mutable_state);
        Ok(state.unwrap_or_default().signal_requested_ids)
    }
}
