//! `/endpoints`: the cluster's Nexus endpoints, with the forms that create and delete one and say who may call it.

use axum::Extension;
use axum::extract::Query;
use axum::response::Response;
use futures::future::join_all;
use maud::{Markup, html};
use proto::everstep::admin::v1::{AllowCallersRequest, ListEndpointsRequest};
use proto::everstep::nexus::v1::{AllowCallers, Endpoint};
use proto::temporal::api::common::v1::Payload;
use proto::temporal::api::enums::v1::TaskQueueType;
use proto::temporal::api::nexus::v1::endpoint_target::{External, Variant, Worker};
use proto::temporal::api::nexus::v1::{EndpointSpec, EndpointTarget};
use proto::temporal::api::operatorservice::v1::{
    CreateNexusEndpointRequest, DeleteNexusEndpointRequest, GetNexusEndpointRequest, UpdateNexusEndpointRequest,
};
use serde::Deserialize;
use statemachine::nexus::endpoint::{callers_text, name, target, target_text};
use tonic::Status;

use super::error::ErrorPage;
use super::forms::{action, check_box, drastic, hidden, id_of, text_area, text_field};
use super::parts::{heading, task_queue_link};
use super::task_queues::current_workers;
use crate::api::Api;
use crate::input::Fields;
use crate::link::Link;
use crate::notice::done;
use crate::page::Page;
use crate::{User, decode, input};

const PAGE_SIZE: usize = 100;

fn here() -> Link {
    Link::to(&["endpoints"])
}

#[derive(Deserialize)]
pub(crate) struct Position {
    #[serde(default)]
    after: String,
}

pub(crate) async fn list(Extension(api): User, Query(Position { after }): Query<Position>) -> Result<Page, ErrorPage> {
    let mut endpoints = api.list_endpoints(ListEndpointsRequest { after }).await?.endpoints;
    endpoints.truncate(PAGE_SIZE);
    let last = endpoints.last().map(|last| name(last).to_owned());
    let has_more = match &last {
        Some(after) => !api.list_endpoints(ListEndpointsRequest { after: after.clone() }).await?.endpoints.is_empty(),
        None => false,
    };
    let new = html! { (hidden("action", "create")) (text_field("Name", "name", "", "payments")) (spec_fields(&Endpoint::default())) };
    let rows = join_all(endpoints.iter().map(|endpoint| row(&api, endpoint))).await;
    let body = html! {
        (heading(html! { "Nexus endpoints" }, action("create", "Create endpoint", &here(), new)))
        @if endpoints.is_empty() {
            p.soft { "No endpoints. An endpoint lets workflows call the services of another team or namespace." }
        } @else {
            div.scroll tabindex="0" { table.stacked {
                thead { tr { th { "Endpoint" } th { "Target" } th { "Callers" } th { "Workers" } th { "Actions" } } }
                tbody { @for row in rows { (row) } }
            } }
        }
        @if let Some(last) = last.filter(|_| has_more) { p { a href=(here().with("after", &last)) { "More" } } }
    };
    Ok(Page::new("Nexus endpoints", body))
}

fn description(endpoint: &Endpoint) -> Option<&Payload> {
    endpoint.spec.as_ref()?.description.as_ref()
}

/// The URL is not shown, because it may have a password.
fn spec_fields(endpoint: &Endpoint) -> Markup {
    let (to, hint) = match target(endpoint) {
        Some(Variant::Worker(to)) => (to.clone(), "https://"),
        Some(Variant::External(_)) => (Worker::default(), "as before"),
        None => (Worker::default(), "https://"),
    };
    let description = description(endpoint).map(decode::value).unwrap_or_default();
    html! {
        (text_field("Namespace of the handlers", "namespace", &to.namespace, ""))
        (text_field("Task queue of the handlers", "queue", &to.task_queue, ""))
        (text_field("Or the URL of a Nexus server", "url", "", hint))
        (text_area("Description", "description", description.as_str().unwrap_or_default(), "Markdown"))
    }
}

async fn row(api: &Api, endpoint: &Endpoint) -> Markup {
    let workers = match target(endpoint) {
        Some(Variant::Worker(to)) => current_workers(api, &to.namespace, &to.task_queue, TaskQueueType::Nexus).await,
        _ => None,
    };
    let edit = html! {
        p { "Operations that are pending go to the new target too." }
        (hidden("action", "edit")) (hidden("id", &endpoint.id)) (spec_fields(endpoint))
    };
    let listed = endpoint.callers.values().map(String::as_str).collect::<Vec<_>>().join(", ");
    let callers = html! {
        p { "Requests from other namespaces fail, also those of operations that are already pending." }
        (hidden("action", "allow")) (hidden("name", name(endpoint)))
        (text_field("Namespaces", "namespaces", &listed, "orders, billing"))
        (check_box("Any namespace", "any", endpoint.any_caller))
    };
    let deletion = html! {
        p { "Operations that have not started yet fail, and started ones can no longer be canceled." }
        (hidden("action", "delete")) (hidden("id", &endpoint.id))
    };
    let effect = format!("Delete {}", name(endpoint));
    html! { tr id=(id_of(&[name(endpoint)])) {
        td.id { (name(endpoint)) div.markdown.soft { (super::payloads::details(description(endpoint))) } }
        td { @match target(endpoint) {
            Some(Variant::Worker(to)) => a href=(task_queue_link(&to.namespace, &to.task_queue)) { (target_text(endpoint)) },
            _ => (target_text(endpoint)),
        } }
        td { (callers_text(endpoint)) }
            td { @if let Some(workers) = workers { span.red[workers.recent == 0] { (crate::format::counted(workers.recent, "worker")) } } }
        td {
            (action(&id_of(&["edit", &endpoint.id]), "Edit", &here(), edit)) " "
                (action(&id_of(&["callers", &endpoint.id]), "Set callers", &here(), callers)) " "
            (drastic(&id_of(&["delete", &endpoint.id]), "Delete", &effect, &here(), deletion))
        }
    } }
}

pub(crate) async fn change(Extension(api): User, body: String) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let notice = match fields.get("action") {
        "create" => {
            let named = EndpointSpec { name: fields.require("name", "Name")?.into(), ..Default::default() };
            let created =
                api.create_nexus_endpoint(CreateNexusEndpointRequest { spec: Some(spec(&fields, named)?) }).await;
            fields.unless_done_before(tonic::Code::AlreadyExists, created)?;
            "The endpoint is created."
        }
        "edit" => {
            let stored = api
                .get_nexus_endpoint(GetNexusEndpointRequest { id: fields.value("id") })
                .await?
                .endpoint
                .unwrap_or_default();
            let spec = Some(spec(&fields, stored.spec.clone().unwrap_or_default())?);
            if spec != stored.spec {
                api.update_nexus_endpoint(UpdateNexusEndpointRequest { id: stored.id, version: stored.version, spec })
                    .await?;
            }
            "The endpoint is saved."
        }
        "allow" => {
            let names = fields.get("namespaces").split(',').map(str::trim).filter(|name| !name.is_empty());
            let (namespaces, any_caller): (Vec<_>, _) = (names.map(String::from).collect(), fields.is_set("any"));
            if any_caller && !namespaces.is_empty() {
                return Err(Status::invalid_argument("Either list namespaces or allow any namespace, not both.").into());
            }
            let callers = AllowCallers { endpoint: fields.value("name"), any_caller, namespaces };
            api.allow_callers(AllowCallersRequest { callers: Some(callers) }).await?;
            "The callers are set."
        }
        "delete" => {
            api.delete_nexus_endpoint(DeleteNexusEndpointRequest { id: fields.value("id"), version: 1 }).await?;
            "The endpoint is deleted."
        }
        _ => return Err(Status::invalid_argument("The form names no action that this page has.").into()),
    };
    Ok(done(notice, &here()))
}

fn spec(fields: &Fields, mut spec: EndpointSpec) -> Result<EndpointSpec, Status> {
    fields.update("description", &mut spec.description, |text| {
        Ok((!text.is_empty()).then(|| input::payload(&serde_json::Value::from(text).to_string())))
    })?;
    if spec.target.is_some() && ["namespace", "queue", "url"].iter().all(|name| fields.edited(name).is_none()) {
        return Ok(spec);
    }
    let stored = match spec.target.take().and_then(|target| target.variant) {
        Some(Variant::Worker(stored)) => stored,
        _ => Worker::default(),
    };
    let values = [("namespace", &*stored.namespace), ("queue", &stored.task_queue), ("url", "")];
    let variant = match values.map(|(name, stored)| fields.edited(name).unwrap_or(stored).to_owned()) {
        [namespace, task_queue, url] if url.is_empty() => Variant::Worker(Worker { namespace, task_queue }),
        [namespace, queue, url] if namespace.is_empty() && queue.is_empty() => Variant::External(External { url }),
        _ => return Err(Status::invalid_argument("Give either a task queue or a URL, not both.")),
    };
    let target = Some(EndpointTarget { variant: Some(variant) });
    Ok(EndpointSpec { target, ..spec })
}
