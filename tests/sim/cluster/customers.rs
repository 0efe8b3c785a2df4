//! Customers whose workflows and activities have concurrency limits, and workers that record when each surely held a place.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::command::v1::{self as command, Command};
use proto::temporal::api::common::v1::{ActivityType, Priority, RetryPolicy, WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{CommandType, EventType, WorkflowIdReusePolicy};
use proto::temporal::api::history::v1::{HistoryEvent, history_event};
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::concurrency::concurrency_service_client::ConcurrencyServiceClient;
use statemachine::concurrency::{
    ACTIVITIES, DescribeConcurrencyRequest, Limit, UpdateConcurrencyRequest, Usage, limits,
};
use tokio::task::spawn_local;
use tokio::time::sleep;
use tonic::Status;

use crate::operator::{channel, eventually, seconds, within};
use crate::site::API_PORT;
use crate::workers::{CALL_SECONDS, Client, NAMESPACE, POLL_SECONDS, client, queue};
use crate::world::{self, percent, pick, require};

const QUEUE: &str = "syncs";
const SYNC: &str = "Sync";
/// A workflow's id begins with its key.
const KEYS: [&str; 3] = ["a", "b", "c"];
const ACTIVITIES_PER_RUN: usize = 3;

pub struct Customers {
    limits: [(&'static str, Limit); 2],
    starts: Cell<u32>,
    /// When a worker first got a task of each workflow, and when somebody first asked to end it.
    begun: RefCell<BTreeMap<String, Duration>>,
    ending: RefCell<BTreeMap<String, Duration>>,
    /// The attempts whose results were accepted, with their workflows.
    attempts: RefCell<Vec<(String, Range<Duration>)>>,
}

impl Customers {
    pub fn new() -> Rc<Self> {
        let limit = |per_key| Limit {
            total: pick(&[None, Some(3)]),
            per_key: Some(per_key),
            keys: [("c".into(), 3 - per_key)].into(),
        };
        let (starts, begun, ending, attempts) = Default::default();
        Rc::new(Self { limits: [(SYNC, limit(1)), (ACTIVITIES, limit(2))], starts, begun, ending, attempts })
    }

    /// Sets the limits, with another exception for an unused key, so that each call changes their version.
    pub async fn set_limits(&self, node: u64) -> Result<(), Status> {
        for (workflow_type, mut limit) in self.limits.clone() {
            limit.keys.insert("unused".into(), self.starts.get());
            let (namespace, task_queue, workflow_type) = (NAMESPACE.into(), QUEUE.into(), workflow_type.into());
            let request = UpdateConcurrencyRequest {
                namespace,
                task_queue,
                workflow_type,
                set: Some(limit),
                ..Default::default()
            };
            within(CALL_SECONDS, ConcurrencyServiceClient::new(channel(node, API_PORT)).update_concurrency(request))
                .await?;
        }
        Ok(())
    }

    pub fn start_workers(self: &Rc<Self>, nodes: &[u64]) {
        for (client, is_for_activities) in
            nodes.iter().flat_map(|&node| [false, true, true].map(|kind| (client(node), kind)))
        {
            let this = self.clone();
            spawn_local(async move {
                loop {
                    let done = if is_for_activities {
                        this.run_activity(client.clone()).await
                    } else {
                        this.run_workflow_task(client.clone()).await
                    };
                    if done.is_err() {
                        seconds(2).await;
                    }
                }
            });
        }
    }

    /// Starts workflows at any nodes, and soon terminates some of them.
    pub fn start_workflows(self: &Rc<Self>, nodes: &[u64], count: usize) {
        for _ in 0..count {
            spawn_local(self.clone().start_workflow(client(pick(nodes))));
        }
    }

    async fn start_workflow(self: Rc<Self>, mut client: Client) -> Result<(), Status> {
        let key = pick(&KEYS);
        let workflow_id = format!("{key}-{}", self.starts.replace(self.starts.get() + 1));
        let request = service::StartWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            workflow_id: workflow_id.clone(),
            workflow_type: Some(WorkflowType { name: SYNC.into() }),
            workflow_id_reuse_policy: WorkflowIdReusePolicy::RejectDuplicate.into(),
            task_queue: queue(QUEUE),
            priority: Some(Priority { fairness_key: key.into(), priority_key: pick(&[0, 0, 1]), ..Default::default() }),
            request_eager_execution: percent(30),
            ..Default::default()
        };
        let started = within(CALL_SECONDS, client.start_workflow_execution(request)).await?;
        require(started.eager_workflow_task.is_none(), "safety", || format!("{workflow_id} has started eagerly"));
        if percent(15) {
            sleep(world::up_to(5000)).await;
            self.ending.borrow_mut().entry(workflow_id.clone()).or_insert_with(world::now);
            let workflow_execution = Some(WorkflowExecution { workflow_id, ..Default::default() });
            let request = service::TerminateWorkflowExecutionRequest {
                namespace: NAMESPACE.into(),
                workflow_execution,
                ..Default::default()
            };
            within(CALL_SECONDS, client.terminate_workflow_execution(request)).await?;
        }
        Ok(())
    }

    async fn run_activity(&self, mut client: Client) -> Result<(), Status> {
        let poll = service::PollActivityTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: queue(QUEUE),
            ..Default::default()
        };
        let task = within(POLL_SECONDS, client.poll_activity_task_queue(poll)).await?;
        let (Some(run), begin) = (task.workflow_execution, world::now()) else { return Ok(()) };
        sleep(world::up_to(800)).await;
        let (namespace, task_token, held) = (NAMESPACE.into(), task.task_token, begin..world::now());
        let result = service::RespondActivityTaskCompletedRequest { namespace, task_token, ..Default::default() };
        within(CALL_SECONDS, client.respond_activity_task_completed(result)).await?;
        self.attempts.borrow_mut().push((run.workflow_id, held));
        Ok(())
    }

    async fn run_workflow_task(&self, mut client: Client) -> Result<(), Status> {
        let poll = service::PollWorkflowTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: queue(QUEUE),
            ..Default::default()
        };
        let task = within(POLL_SECONDS, client.poll_workflow_task_queue(poll)).await?;
        let Some(run) = task.workflow_execution else { return Ok(()) };
        self.begun.borrow_mut().entry(run.workflow_id.clone()).or_insert_with(world::now);
        let commands = decide(&task.history.unwrap_or_default().events, run.workflow_id.ends_with(['0', '5']));
        if commands.iter().any(|command| command.command_type() == CommandType::CompleteWorkflowExecution) {
            self.ending.borrow_mut().entry(run.workflow_id).or_insert_with(world::now);
        }
        let (namespace, task_token) = (NAMESPACE.into(), task.task_token);
        let result =
            service::RespondWorkflowTaskCompletedRequest { namespace, task_token, commands, ..Default::default() };
        within(CALL_SECONDS, client.respond_workflow_task_completed(result)).await.map(drop)
    }

    /// Requires that no limit is exceeded in a cluster in which nothing runs.
    pub async fn check_holders(&self, node: u64) {
        let usage = eventually(30, "progress", async || usage(node).await).await;
        for (name, limit) in &self.limits {
            let held = usage[*name].holders.iter().map(|holder| (holder.id.clone(), Duration::ZERO..Duration::MAX));
            require_within(limit, &Vec::from_iter(held));
        }
    }

    /// Requires that all work ends and leaves no place held, and that the workers never saw a limit exceeded.
    pub async fn check(&self, nodes: &[u64]) {
        eventually(180, "progress", async || {
            let usage = usage(pick(nodes)).await?;
            let is_idle =
                usage.len() == 2 && usage.values().all(|it| it.running + it.waiting == 0 && it.holders.is_empty());
            is_idle.then_some(()).ok_or_else(|| format!("{usage:?}"))
        })
        .await;
        let ending = self.ending.borrow();
        let held = |(id, begin): (&String, &Duration)| {
            (id.clone(), *begin..ending.get(id).copied().unwrap_or_else(world::now))
        };
        require_within(&self.limits[0].1, &Vec::from_iter(self.begun.borrow().iter().map(held)));
        require_within(&self.limits[1].1, &self.attempts.borrow());
    }

    /// Forgets what the workers have seen, because a restore takes work back.
    pub fn forget(&self) {
        self.begun.take();
        self.attempts.take();
    }
}

async fn usage(node: u64) -> Result<BTreeMap<String, Usage>, String> {
    let request =
        DescribeConcurrencyRequest { namespace: NAMESPACE.into(), task_queue: QUEUE.into(), ..Default::default() };
    let found =
        within(CALL_SECONDS, ConcurrencyServiceClient::new(channel(node, API_PORT)).describe_concurrency(request))
            .await;
    Ok(found.map_err(|error| error.to_string())?.by_workflow_type)
}

fn require_within(limit: &Limit, held: &[(String, Range<Duration>)]) {
    for (id, own) in held {
        world::count("held places");
        let together = Vec::from_iter(held.iter().filter(|(_, other)| other.contains(&own.start)));
        let of_key = together.iter().filter(|(other, _)| other[..1] == id[..1]).count();
        let holds = [(together.len(), limit.total), (of_key, limits::of_key(limit, &id[..1]))]
            .iter()
            .all(|(count, limit)| limit.is_none_or(|limit| *count <= limit as usize));
        require(holds, "safety", || format!("{together:?} exceed {limit:?}"));
    }
}

/// A run schedules all its activities at once. If the workflow `continues`, a second run does so again.
fn decide(events: &[HistoryEvent], continues: bool) -> Vec<Command> {
    let count = |kind| events.iter().filter(|event| event.event_type() == kind).count();
    let command = |kind: CommandType, attributes| Command {
        command_type: kind.into(),
        attributes: Some(attributes),
        ..Default::default()
    };
    if count(EventType::ActivityTaskCompleted) == ACTIVITIES_PER_RUN {
        let Some(history_event::Attributes::WorkflowExecutionStartedEventAttributes(started)) = &events[0].attributes
        else {
            unreachable!("a history begins with its start")
        };
        return vec![match continues && started.continued_execution_run_id.is_empty() {
            true => command(
                CommandType::ContinueAsNewWorkflowExecution,
                Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(Default::default()),
            ),
            false => command(
                CommandType::CompleteWorkflowExecution,
                Attributes::CompleteWorkflowExecutionCommandAttributes(Default::default()),
            ),
        }];
    }
    let time = |seconds| Duration::from_secs(seconds).try_into().ok();
    let activities = (count(EventType::ActivityTaskScheduled)..ACTIVITIES_PER_RUN).map(|number| {
        command::ScheduleActivityTaskCommandAttributes {
            activity_id: number.to_string(),
            activity_type: Some(ActivityType { name: "copy".into() }),
            task_queue: queue(QUEUE),
            start_to_close_timeout: time(CALL_SECONDS),
            retry_policy: Some(RetryPolicy { maximum_interval: time(2), ..Default::default() }),
            ..Default::default()
        }
    });
    activities
        .map(|it| command(CommandType::ScheduleActivityTask, Attributes::ScheduleActivityTaskCommandAttributes(it)))
        .collect()
}
