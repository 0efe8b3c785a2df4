//! `/namespaces/{namespace}/deployments`: worker deployments, and a page for each, with its versions and the actions
//! of a roll-out.

use std::collections::{BTreeMap, BTreeSet};

use axum::Extension;
use axum::extract::{Path, Query};
use axum::response::Response;
use futures::future::try_join_all;
use maud::{Markup, html};
use proto::temporal::api::deployment::v1::RoutingConfig;
use proto::temporal::api::deployment::v1::worker_deployment_info::WorkerDeploymentVersionSummary as Summary;
use proto::temporal::api::enums::v1::WorkerDeploymentVersionStatus as Status;
use proto::temporal::api::workflowservice::v1::{
    CountWorkflowExecutionsRequest, DeleteWorkerDeploymentVersionRequest, DescribeWorkerDeploymentRequest,
    DescribeWorkerDeploymentVersionRequest, ListWorkerDeploymentsRequest, SetWorkerDeploymentCurrentVersionRequest,
    SetWorkerDeploymentRampingVersionRequest,
};
use statemachine::deployment::{Version, version};

use super::error::ErrorPage;
use super::forms::{dialog, drastic, hidden, id_of, opener, submit, text_field};
use super::parts::{
    PAGE_SIZE, PageOf, copyable, detail, heading, label, next_page, quoted, task_queue_link, time, workflows_link,
};
use super::task_queues::workers;
use crate::User;
use crate::api::Api;
use crate::format::pascal;
use crate::input::Fields;
use crate::link::Link;
use crate::notice::done;
use crate::page::{Page, Tab};

/// Maximum number of versions whose workflows and task queues a page looks up.
const LOOKED_UP_MAX: usize = 10;

fn deployment_link(namespace: &str, name: &str) -> Link {
    Tab::Deployments.link(namespace).then(name)
}

pub(crate) async fn list(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(page): Query<PageOf>,
) -> Result<Page, ErrorPage> {
    let (page_size, next_page_token) = (PAGE_SIZE, page.token());
    let request = ListWorkerDeploymentsRequest { namespace: namespace.clone(), page_size, next_page_token };
    let answer = api.list_worker_deployments(request).await?;
    let body = html! {
        h1 { "Worker deployments" }
        @if answer.worker_deployments.is_empty() {
            p.soft { "No worker deployments. A deployment appears when its first versioned worker polls." }
        } @else {
            div.scroll tabindex="0" { table {
                thead { tr { th { "Deployment" } th { "Current version" } th { "Ramp" } th { "Created" } } }
                tbody { @for deployment in &answer.worker_deployments {
                    @let routing = deployment.routing_config.clone().unwrap_or_default();
                    tr id=(id_of(&[&deployment.name])) {
                        td.id { a href=(deployment_link(&namespace, &deployment.name)) { (deployment.name) } }
                        td { (build_id(routing.current_deployment_version.as_ref())) }
                        td { (ramp(&routing)) }
                        td.time { (time(deployment.create_time.as_ref())) }
                    }
                } }
            } }
        }
        (next_page(&Tab::Deployments.link(&namespace), &answer.next_page_token))
    };
    Ok(Page::of(&namespace, Tab::Deployments, "Worker deployments", body).live())
}

fn build_id(version: Option<&Version>) -> &str {
    version.map_or("unversioned workers", |version| &version.build_id)
}

/// Describes the ramp, or returns an empty text if there is none.
fn ramp(routing: &RoutingConfig) -> String {
    match (&routing.ramping_deployment_version, routing.ramping_version_percentage) {
        (None, 0.0) => String::new(),
        (version, percentage) => format!("{percentage} % to {}", build_id(version.as_ref())),
    }
}

pub(crate) async fn one(
    Extension(api): User,
    Path((namespace, name)): Path<(String, String)>,
) -> Result<Page, ErrorPage> {
    let request = DescribeWorkerDeploymentRequest { namespace: namespace.clone(), deployment_name: name.clone() };
    let answer = api.describe_worker_deployment(request).await?;
    let info = answer.worker_deployment_info.unwrap_or_default();
    let (routing, mut versions) = (info.routing_config.unwrap_or_default(), info.version_summaries);
    versions.sort_by_key(|row| [Status::Current, Status::Ramping, Status::Draining].map(|first| row.status() != first));
    if let Some(at) = previous(&versions).filter(|at| *at >= LOOKED_UP_MAX) {
        versions[LOOKED_UP_MAX - 1..=at].rotate_right(1);
    }
    let uses = try_join_all(versions.iter().take(LOOKED_UP_MAX).map(|row| use_of(&api, &namespace, row))).await?;
    let unpolled = versions
        .iter()
        .zip(&uses)
        .filter_map(|(row, (_, queues))| Some((build_id(row.deployment_version.as_ref()).into(), queues.clone()?)));
    let actions = Actions {
        unpolled: unpolled.collect(),
        to: deployment_link(&namespace, &name),
        token: hex::encode(&answer.conflict_token),
        may_route: api.may("SetWorkerDeploymentCurrentVersion", &namespace),
        may_delete: api.may("DeleteWorkerDeploymentVersion", &namespace),
    };
    let body = html! {
        (heading(copyable(&name), actions.of_deployment(&routing, &versions)))
        dl {
            (detail("Current version", build_id(routing.current_deployment_version.as_ref())))
            (detail("Ramp", ramp(&routing)))
            (detail("Manager", &info.manager_identity))
            (detail("Last changed by", &info.last_modifier_identity))
        }
        div.scroll tabindex="0" { table.stacked {
            thead { tr {
                th { "Status" } th { "Build id" } th { "Open workflows" } th { "Task queues" } th { "Created" } th { "Actions" }
            } }
            tbody { @for (at, row) in versions.iter().enumerate() {
                @let build_id = build_id(row.deployment_version.as_ref());
                tr id=(id_of(&[build_id])) {
                    td { (status_label(row.status())) }
                    td.id { (copyable(build_id)) }
                    @if let Some((cells, _)) = uses.get(at) { (cells) } @else { td {} td {} }
                    td.time { (time(row.create_time.as_ref())) }
                    td { (actions.of_version(build_id, row.status())) }
                }
            } }
        } }
    };
    Ok(Page::of(&namespace, Tab::Deployments, &name, body).live())
}

fn status_label(status: Status) -> Markup {
    let colour = match status {
        Status::Current => "green",
        Status::Ramping => "blue",
        Status::Draining => "orange",
        Status::Drained | Status::Inactive | Status::Created | Status::Unspecified => "grey",
    };
    label(colour, pascal(status.as_str_name(), "WORKER_DEPLOYMENT_VERSION_STATUS_"))
}

/// Returns the cells with a version's open workflows and its task queues, and the queues that none of its workers polls.
/// Those are `None` if all that were looked up have workers, and the version has more.
async fn use_of(
    api: &Api,
    namespace: &str,
    row: &Summary,
) -> Result<(Markup, Option<BTreeSet<String>>), tonic::Status> {
    let version = row.deployment_version.clone().unwrap_or_default();
    let query = format!(
        "TemporalWorkerDeploymentVersion = {} AND ExecutionStatus IN ('Running', 'Paused')",
        quoted(&version::text(&version))
    );
    let count = CountWorkflowExecutionsRequest { namespace: namespace.into(), query: query.clone() };
    let (namespace_name, deployment_version) = (namespace.into(), Some(version.clone()));
    let describe =
        DescribeWorkerDeploymentVersionRequest { namespace: namespace_name, deployment_version, ..Default::default() };
    let (open, described) =
        tokio::try_join!(api.count_workflow_executions(count), api.describe_worker_deployment_version(describe))?;
    let queues: BTreeSet<_> = described.version_task_queues.iter().map(|queue| &queue.name).collect();
    let mut unpolled = BTreeSet::new();
    for queue in described.version_task_queues.iter().take(LOOKED_UP_MAX) {
        let found = workers(api, namespace, (&queue.name, queue.r#type(), Some(&version))).await;
        unpolled.extend(found.filter(|found| found.recent == 0).map(|_| queue.name.clone()));
    }
    let cells = html! {
        td { a href=(workflows_link(namespace).with("query", &query)) { (open.count) } }
        td { @for queue in queues { div {
            a href=(task_queue_link(namespace, queue)) { (queue) }
            @if unpolled.contains(queue) { " " span.soft { "no worker" } }
        } } }
    };
    let is_known = !unpolled.is_empty() || described.version_task_queues.len() <= LOOKED_UP_MAX;
    Ok((cells, is_known.then_some(unpolled)))
}

/// Returns the position of the version that was current before the current one.
fn previous(versions: &[Summary]) -> Option<usize> {
    let earlier = versions.iter().enumerate().filter(|(_, row)| row.status() != Status::Current);
    earlier
        .filter_map(|(at, row)| row.last_current_time.map(|time| (time.seconds, time.nanos, at)))
        .max()
        .map(|(.., at)| at)
}

/// The buttons of a deployment's page. Their forms carry the conflict token, so that the server refuses a change that
/// was decided on an outdated page.
struct Actions {
    to: Link,
    token: String,
    /// For each build id that was looked up, its task queues without a worker.
    unpolled: BTreeMap<String, BTreeSet<String>>,
    may_route: bool,
    may_delete: bool,
}

impl Actions {
    fn fields(&self, action: &str, build_id: &str, effect: &str) -> Markup {
        html! {
            p { (effect) }
            @if ["current", "ramp"].contains(&action) { @match self.unpolled.get(build_id).map(BTreeSet::first) {
                Some(Some(queue)) => p.red { "No worker of " (build_id) " polls " (queue) ". Tasks will wait until you start one." },
                Some(None) => {},
                None => p { "Make sure that the workers of " (build_id) " are running." },
            } }
            (hidden("action", action)) (hidden("build_id", build_id)) (hidden("token", &self.token))
        }
    }

    fn make_current(&self, name: &str, build_id: &str) -> Markup {
        let effect =
            "New workflows and auto-upgrade workflows move to this version. Pinned workflows stay where they are.";
        let fields = self.fields("current", build_id, effect);
        drastic(&id_of(&[name, build_id]), name, &format!("Make {build_id} current"), &self.to, fields)
    }

    fn of_deployment(&self, routing: &RoutingConfig, versions: &[Summary]) -> Markup {
        let previous = previous(versions).and_then(|at| versions[at].deployment_version.as_ref());
        let effect = "The ramp's workflows return to the current version, unless they are pinned.";
        html! {
            @if self.may_route {
                @if !ramp(routing).is_empty() {
                    (drastic("end-ramp", "End ramp", "End the ramp", &self.to, self.fields("end-ramp", "", effect)))
                } @else if let Some(previous) = previous { (self.make_current("Roll back", &previous.build_id)) }
            }
        }
    }

    fn of_version(&self, build_id: &str, status: Status) -> Markup {
        let (ramp, delete) = (id_of(&["ramp", build_id]), id_of(&["delete", build_id]));
        let share = html! {
            (self.fields("ramp", build_id, "This share of the new and the auto-upgrade workflows goes to this version."))
            (text_field("Percentage", "percentage", "", "0 to 100"))
        };
        let effect = "The version comes back if one of its workers polls again.";
        html! {
            @if self.may_route && status != Status::Current {
                (opener(&ramp, "Ramp", false))
                (dialog(&ramp, &format!("Ramp to {build_id}"), &self.to, share, submit("Ramp")))
                " " (self.make_current("Make current", build_id))
            }
            @if self.may_delete && matches!(status, Status::Drained | Status::Inactive | Status::Created) {
                " " (drastic(&delete, "Delete", &format!("Delete {build_id}"), &self.to, self.fields("delete", build_id, effect)))
            }
        }
    }
}

pub(crate) async fn change(
    Extension(api): User,
    Path((namespace, deployment_name)): Path<(String, String)>,
    body: String,
) -> Result<Response, ErrorPage> {
    let (fields, page) = (Fields::parse(&body), deployment_link(&namespace, &deployment_name));
    let (action, build_id, identity) = (fields.value("action"), fields.value("build_id"), api.identity());
    let invalid = tonic::Status::invalid_argument;
    let conflict_token = hex::decode(fields.value("token")).map_err(|_| invalid("The form is damaged."))?.into();
    let notice = match (action.as_str(), build_id.is_empty()) {
        ("current", false) => {
            let notice = format!("{build_id} is the current version.");
            let request = SetWorkerDeploymentCurrentVersionRequest {
                namespace,
                deployment_name,
                build_id,
                conflict_token,
                identity,
                ..Default::default()
            };
            api.set_worker_deployment_current_version(request).await?;
            notice
        }
        ("ramp", false) | ("end-ramp", true) => {
            let (percentage, notice) = if build_id.is_empty() {
                (0.0, "The ramp has ended.".into())
            } else {
                let text = fields.require("percentage", "Percentage")?.trim_end_matches(['%', ' ']);
                let percentage: f32 = text.parse().map_err(|_| invalid("The percentage must be a number."))?;
                (percentage, format!("{build_id} gets {percentage} %."))
            };
            let request = SetWorkerDeploymentRampingVersionRequest {
                namespace,
                deployment_name,
                build_id,
                percentage,
                conflict_token,
                identity,
                ..Default::default()
            };
            api.set_worker_deployment_ramping_version(request).await?;
            notice
        }
        ("delete", false) => {
            let deployment_version = Some(version::new(&deployment_name, &build_id));
            let request =
                DeleteWorkerDeploymentVersionRequest { namespace, deployment_version, identity, ..Default::default() };
            api.delete_worker_deployment_version(request).await?;
            format!("{build_id} is deleted.")
        }
        _ => return Err(invalid("The form names no action that this page has.").into()),
    };
    Ok(done(&notice, &page))
}
