//! `/namespaces/{namespace}/task-queues`: task queues in use, and a page for each: its workers, backlog and rates.

use std::collections::BTreeMap;

use axum::Extension;
use axum::extract::{Path, Query};
use axum::response::{IntoResponse, Redirect, Response};
use everstep_base::clock::now;
use everstep_reads::attention::is_recent_poll;
use maud::{Markup, html};
use prost_types::Timestamp;
use proto::temporal::api::enums::v1::{DescribeTaskQueueMode, RateLimitSource, TaskQueueType};
use proto::temporal::api::taskqueue::v1::{
    PollerInfo, TaskQueue, TaskQueueStats, TaskQueueTypeInfo, TaskQueueVersionSelection,
};
use proto::temporal::api::workflowservice::v1::{
    DescribeTaskQueueRequest, DescribeTaskQueueResponse, ListWorkersRequest, ListWorkflowExecutionsRequest,
};
use serde::Deserialize;
use statemachine::deployment::{Version, version};
use statemachine::time::{nanos_of_timestamp, timestamp};

use super::error::ErrorPage;
use super::forms::id_of;
use super::parts::{quoted, task_queue_link, time, workflows_link};
use crate::api::Api;
use crate::page::{Page, Tab};
use crate::{User, format};

/// Number of open workflows, newest first, that are scanned for task queue names.
const WORKFLOWS: i32 = 1000;
const KINDS: [(TaskQueueType, &str); 3] = [
    (TaskQueueType::Workflow, "Workflow tasks"),
    (TaskQueueType::Activity, "Activities"),
    (TaskQueueType::Nexus, "Nexus tasks"),
];

#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Wanted {
    name: String,
    key: String,
}

pub(crate) async fn list(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(wanted): Query<Wanted>,
) -> Result<Response, ErrorPage> {
    if !wanted.name.is_empty() {
        return Ok(Redirect::to(task_queue_link(&namespace, wanted.name.trim()).path()).into_response());
    }
    let open = ListWorkflowExecutionsRequest {
        namespace: namespace.clone(),
        page_size: WORKFLOWS,
        query: "ExecutionStatus = 'Running'".into(),
        ..Default::default()
    };
    let workers = ListWorkersRequest { namespace: namespace.clone(), ..Default::default() };
    let (open, workers, limited) =
        tokio::join!(api.list_workflow_executions(open), api.list_workers(workers), api.configured_queues(&namespace));
    // For each task queue, its numbers of workers and of open workflows.
    let mut queues = BTreeMap::from_iter(limited?.into_iter().map(|queue| (queue, (0, 0))));
    for worker in workers.unwrap_or_default().workers {
        queues.entry(worker.task_queue).or_default().0 += 1;
    }
    for workflow in open?.executions {
        queues.entry(workflow.task_queue).or_default().1 += 1;
    }
    let body = html! {
        h1 { "Task queues" }
        form #search.search method="get" data-keep { input name="name" aria-label="Name" placeholder="name of any task queue"; button { "Show" } }
        p.soft { "Those with limits, of known workers, and of the newest " (WORKFLOWS) " open workflows:" }
        div.scroll tabindex="0" { table.list {
            thead { tr { th { "Task queue" } th { "Known workers" } th { "Open workflows" } } }
            tbody { @for (queue, (workers, workflows)) in &queues {
                tr id=(id_of(&[queue])) {
                    td.id { a href=(task_queue_link(&namespace, queue)) { (queue) } }
                    td.count { (workers) }
                    td.count { (workflows) }
                }
            } }
        } }
    };
    Ok(Page::of(&namespace, Tab::TaskQueues, "Task queues", body).live().into_response())
}

pub(crate) async fn one(
    Extension(api): User,
    Path((namespace, queue)): Path<(String, String)>,
    Query(wanted): Query<Wanted>,
) -> Result<Page, ErrorPage> {
    let query = format!("TaskQueue = {} AND ExecutionStatus = 'Running'", quoted(&queue));
    let mut body = html! {
        h1 { (queue) }
        p { a href=(workflows_link(&namespace).with("query", &query)) { "Open workflows of this queue" } }
    };
    for (kind, name) in KINDS {
        let described = describe(&api, &namespace, &queue, kind).await?;
        if kind != TaskQueueType::Nexus
            || !described.pollers.is_empty()
            || described.stats.is_some_and(|stats| stats.tasks_add_rate > 0.0)
        {
            let has_backlog = described.stats.is_some_and(|stats| stats.approximate_backlog_count > 0);
            let all = TaskQueueVersionSelection { all_active: true, ..Default::default() };
            let versions =
                if has_backlog { by_version(&api, &namespace, (&queue, kind), all).await? } else { BTreeMap::new() };
            body.0.push_str(&section(name, &described, &versions).0);
        }
    }
    body.0.push_str(
        &super::concurrency::section(&api, &namespace, &queue, Some(&*wanted.key).filter(|key| !key.is_empty()))
            .await
            .0,
    );
    Ok(Page::of(&namespace, Tab::TaskQueues, &queue, body).live())
}

async fn describe(
    api: &Api,
    namespace: &str,
    queue: &str,
    kind: TaskQueueType,
) -> Result<DescribeTaskQueueResponse, tonic::Status> {
    api.describe_task_queue(DescribeTaskQueueRequest {
        namespace: namespace.to_owned(),
        task_queue: Some(TaskQueue { name: queue.to_owned(), ..Default::default() }),
        task_queue_type: kind.into(),
        report_stats: true,
        report_config: true,
        ..Default::default()
    })
    .await
}

/// Summary of the workers that poll a task queue.
pub(super) struct Workers {
    /// Number of workers that have polled recently.
    pub(super) recent: usize,
    pub(super) last_poll: Option<Timestamp>,
}

impl Workers {
    fn of(pollers: &[PollerInfo]) -> Self {
        let polls = || pollers.iter().filter_map(|poller| poller.last_access_time.as_ref()).map(nanos_of_timestamp);
        Self {
            recent: polls().filter(|poll| is_recent_poll(*poll, now())).count(),
            last_poll: polls().max().map(timestamp),
        }
    }
}

/// Returns the workers that can take a task for this version, or `None` if `DescribeTaskQueue` fails.
pub(super) async fn workers(api: &Api, namespace: &str, (queue, kind, version): QueueOfVersion<'_>) -> Option<Workers> {
    let id = version.map(version::text).unwrap_or_default();
    let one = TaskQueueVersionSelection { build_ids: vec![id.clone()], ..Default::default() };
    Some(Workers::of(&by_version(api, namespace, (queue, kind), one).await.ok()?.get(&id)?.pollers))
}

/// Returns the pollers of some versions of a queue, and with `all_active` their backlogs. Unversioned workers have an empty key.
#[expect(deprecated, reason = "only this mode describes single versions")]
async fn by_version(
    api: &Api,
    namespace: &str,
    (queue, kind): (&str, TaskQueueType),
    versions: TaskQueueVersionSelection,
) -> Result<BTreeMap<String, TaskQueueTypeInfo>, tonic::Status> {
    let request = DescribeTaskQueueRequest {
        namespace: namespace.into(),
        task_queue: Some(TaskQueue { name: queue.into(), ..Default::default() }),
        api_mode: DescribeTaskQueueMode::Enhanced.into(),
        report_stats: versions.all_active,
        versions: Some(versions),
        task_queue_types: vec![kind.into()],
        report_pollers: true,
        ..Default::default()
    };
    let found = api.describe_task_queue(request).await?.versions_info.into_iter();
    Ok(found.filter_map(|(id, mut info)| Some((id, info.types_info.remove(&kind.into())?))).collect())
}

/// Returns the workers that get the new tasks of a task queue.
pub(super) async fn current_workers(api: &Api, namespace: &str, queue: &str, kind: TaskQueueType) -> Option<Workers> {
    let routing = describe(api, namespace, queue, kind).await.ok()?.versioning_info?;
    workers(api, namespace, (queue, kind, routing.current_deployment_version.as_ref())).await
}

/// A task queue's name and type, and one of its versions.
pub(super) type QueueOfVersion<'q> = (&'q str, TaskQueueType, Option<&'q Version>);

fn section(
    name: &str,
    described: &DescribeTaskQueueResponse,
    versions: &BTreeMap<String, TaskQueueTypeInfo>,
) -> Markup {
    let stats = described.stats.unwrap_or_default();
    html! {
        h2 { (name) }
        @if stats.approximate_backlog_count > 0 && Workers::of(&described.pollers).recent == 0 {
            p.note { "No worker has polled this queue in the last minute. Its backlog has " (format::counted(stats.approximate_backlog_count, "task")) "." }
        } @else { @for (id, info) in versions {
            @let waiting = info.stats.unwrap_or_default().approximate_backlog_count;
            @if waiting > 0 && Workers::of(&info.pollers).recent == 0 {
                p.note {
                    "No worker " @if id.is_empty() { "without a version" } @else { "of " (id) } " has polled in the last minute. "
                    "Its backlog has " (format::counted(waiting, "task")) "."
                }
            }
        } }
        div.scroll tabindex="0" { table {
            thead { tr { th { "Priority" } th { "Waiting" } th { "Oldest" } th { "Added/s" } th { "Taken/s" } } }
            tbody {
                (stats_row("all", &stats))
                @if described.stats_by_priority_key.len() > 1 {
                    @for (priority, stats) in &described.stats_by_priority_key { (stats_row(&priority.to_string(), stats)) }
                }
            }
        } }
        @if let Some(rates) = rates(described) { p { (rates) } }
        @if described.pollers.is_empty() { p.soft { "No worker has polled in the last minutes." } } @else {
            div.scroll tabindex="0" { table {
                thead { tr { th { "Worker" } th { "Last poll" } th { "Version" } } }
                tbody { @for poller in &described.pollers {
                    tr {
                        td.id { (poller.identity) }
                        td.time { (time(poller.last_access_time.as_ref())) }
                        td { (poller.deployment_options.as_ref().map_or("", |options| &options.build_id)) }
                    }
                } }
            } }
        }
    }
}

/// Names a queue's rate limits, if it has any.
fn rates(described: &DescribeTaskQueueResponse) -> Option<String> {
    let total = described.effective_rate_limit.filter(|limit| limit.rate_limit_source() != RateLimitSource::System);
    let of_key = described.config.clone().and_then(|config| config.fairness_keys_rate_limit_default?.rate_limit);
    let total = total.map(|limit| format!("{} tasks per second", limit.requests_per_second));
    let of_key = of_key.map(|limit| format!("{} tasks per second for each fairness key", limit.requests_per_second));
    let all = Vec::from_iter(total.into_iter().chain(of_key));
    (!all.is_empty()).then(|| format!("Its rate limit is {}.", all.join(", and ")))
}

pub(super) async fn rates_of(api: &Api, namespace: &str, queue: &str, kind: TaskQueueType) -> Option<String> {
    rates(&describe(api, namespace, queue, kind).await.ok()?)
}

fn stats_row(priority: &str, stats: &TaskQueueStats) -> Markup {
    html! {
        tr {
            td { (priority) }
            td.count { (stats.approximate_backlog_count) }
            td.time { (format::duration(stats.approximate_backlog_age.as_ref())) }
            td.count { (format!("{:.1}", stats.tasks_add_rate)) }
            td.count { (format!("{:.1}", stats.tasks_dispatch_rate)) }
        }
    }
}
