//! Lists the workflows related to a run: its children, and other runs with the same workflow id.

use maud::{Markup, html};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::ListWorkflowExecutionsRequest;

use super::Run;
use crate::api::Api;
use crate::decode;
use crate::page::Tab;
use crate::pages::forms::id_of;
use crate::pages::parts::{quoted, status_label, time, workflow_link, workflows_link};

const SHOWN: i32 = 10;
const SCHEDULED_BY: &str = "TemporalScheduledById";

pub(super) async fn show(api: &Api, run: &Run, info: &WorkflowExecutionInfo) -> Markup {
    let children = format!("ParentWorkflowId = {} AND ParentRunId = {}", quoted(&run.id), quoted(&run.run));
    let runs = format!("WorkflowId = {}", quoted(&run.id));
    let (children, runs) = tokio::join!(
        list(api, run, "Child workflows", &children, |_| true),
        list(api, run, "Other runs", &runs, |other| other != run.run)
    );
    let attributes = info.search_attributes.as_ref().map(|attributes| &attributes.indexed_fields);
    let schedule = attributes.and_then(|fields| fields.get(SCHEDULED_BY)).map(decode::value);
    html! {
        @if let Some(schedule) = schedule.as_ref().and_then(|id| id.as_str()) {
            p { "Started by the schedule " a href=(Tab::Schedules.link(&run.namespace).then(schedule)) { (schedule) } "." }
        }
        (children)
        (runs)
    }
}

async fn list(api: &Api, run: &Run, heading: &str, query: &str, is_shown: impl Fn(&str) -> bool) -> Markup {
    let request = ListWorkflowExecutionsRequest {
        namespace: run.namespace.clone(),
        page_size: SHOWN,
        query: query.to_owned(),
        ..Default::default()
    };
    let found = api.list_workflow_executions(request).await.unwrap_or_default();
    let others = found.executions.iter().filter_map(|info| Some((info, info.execution.as_ref()?)));
    let others: Vec<_> = others.filter(|(_, execution)| is_shown(&execution.run_id)).collect();
    html! {
        @if !others.is_empty() {
            h2 { (heading) }
            div.scroll tabindex="0" { table { tbody { @for (info, execution) in &others {
                tr id=(id_of(&[heading, &execution.run_id])) {
                    td { (status_label(info.status)) }
                    td.id { a href=(workflow_link(&run.namespace, &execution.workflow_id, &execution.run_id)) { @if execution.workflow_id == run.id { (execution.run_id) } @else { (execution.workflow_id) } } }
                    td { (info.r#type.as_ref().map_or("", |kind| &kind.name)) }
                    td.time { (time(info.start_time.as_ref())) }
                }
            } } } }
            @if !found.next_page_token.is_empty() { p.more { a href=(workflows_link(&run.namespace).with("query", query)) { "All" } } }
        }
    }
}
