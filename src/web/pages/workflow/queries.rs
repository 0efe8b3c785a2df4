//! `…/queries`: sends queries to a workflow's worker, including the built-in call stack query. `…/metadata` fetches the
//! workflow's handler names and current details.

use axum::Extension;
use axum::extract::Path;
use maud::{Markup, html};
use proto::temporal::api::common::v1::Payloads;
use proto::temporal::api::query::v1::WorkflowQuery;
use proto::temporal::api::workflowservice::v1::QueryWorkflowRequest;
use tonic::{Code, Status};

use super::{Described, Run, View, waiting};
use crate::api::Api;
use crate::input::Fields;
use crate::page::Page;
use crate::pages::error::ErrorPage;
use crate::pages::forms::{arguments_area, submit, text_field};
use crate::pages::parts::status_name;
use crate::pages::payloads::{payloads, text};
use crate::{User, decode, markdown};

/// The SDKs' built-in queries. `STACK` returns the call stack, and `METADATA` the workflow's handlers and current
/// details.
const STACK: &str = "__stack_trace";
const METADATA: &str = "__temporal_workflow_metadata";

pub(crate) async fn page(Extension(api): User, Path(run): Path<Run>) -> Result<Page, ErrorPage> {
    let described = run.describe(&api).await?;
    let body = if described.is_archived {
        html! { p.soft { "An archived run answers no queries." } }
    } else {
        form(&run, html! {})
    };
    Ok(run.page(&api, &described, View::Queries, body))
}

pub(crate) async fn ask(Extension(api): User, Path(run): Path<Run>, body: String) -> Result<Page, ErrorPage> {
    let fields = Fields::parse(&body);
    let (name, arguments) = match fields.is_set("stack") {
        true => (STACK, None),
        false => (fields.require("name", "Query")?, fields.payloads("input")?),
    };
    let described = run.describe(&api).await?;
    let result = query(&api, &run, &described, name, arguments).await?;
    let answer = html! {
        h2 { "Answer to " (name) }
        @match result.payloads.first().filter(|_| name == STACK) {
            Some(stack) => pre tabindex="0" { @if let Some(stack) = decode::value(stack).as_str() { (stack) } @else { (text(stack, usize::MAX)) } },
            None => (payloads(Some(&result), None)),
        }
    };
    Ok(run.page(&api, &described, View::Queries, form(&run, answer)))
}

/// Queries a workflow's metadata. Returns its current details, and the raw query result in a hidden element, from which
/// JavaScript reads the names of signals, updates and queries.
pub(crate) async fn metadata(Extension(api): User, Path(run): Path<Run>) -> Result<Page, ErrorPage> {
    let answer = query(&api, &run, &run.describe(&api).await?, METADATA, None).await?;
    let payload = answer.payloads.into_iter().next().unwrap_or_default();
    let metadata = decode::value(&payload);
    let details = ["currentDetails", "current_details"].into_iter().find_map(|name| metadata[name].as_str());
    Ok(Page::fragment(html! {
        @if let Some(details) = details.filter(|details| !details.is_empty()) {
            h2 { "Current details" }
            div.markdown { (markdown::block(details)) }
        }
        div.answer hidden { (decode::show(&payload, usize::MAX)) }
    }))
}

async fn query(
    api: &Api,
    run: &Run,
    described: &Described,
    name: &str,
    query_args: Option<Payloads>,
) -> Result<Payloads, Status> {
    if let Some(no_worker) = waiting::no_worker(api, run, described).await {
        return Err(Status::failed_precondition(format!("{no_worker} Only a worker can answer a query.")));
    }
    let request = QueryWorkflowRequest {
        namespace: run.namespace.clone(),
        execution: Some(run.execution()),
        query: Some(WorkflowQuery { query_type: name.into(), query_args, ..Default::default() }),
        ..Default::default()
    };
    let answer = api.query_workflow(request).await.map_err(|status| match status.code() {
        Code::DeadlineExceeded => Status::failed_precondition(format!(
            "No worker of the task queue {} answered in time.",
            described.info.task_queue
        )),
        _ => status,
    })?;
    match answer.query_rejected {
        Some(rejected) => Err(Status::failed_precondition(format!(
            "A workflow with the status {} answers no queries.",
            status_name(rejected.status)
        ))),
        None => Ok(answer.query_result.unwrap_or_default()),
    }
}

fn form(run: &Run, answer: Markup) -> Markup {
    html! {
        form #ask.fields method="post" action=(run.link().then("queries")) data-answer="answer" {
            (text_field("Query", "name", "", "as the workflow defines it"))
            div.choices data-names="query" data-names-from=(run.link().then("metadata")) {}
            (arguments_area(None))
            p.buttons { (submit("Run query")) button name="stack" value="true" { "Show the call stack" } }
        }
        section #answer { (answer) }
    }
}
