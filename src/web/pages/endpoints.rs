//! `/endpoints`: the cluster's Nexus endpoints, with the forms that create and delete one and say who may call it.

use axum::extract::Query;
use axum::response::Response;
use axum::Extension;
use maud::{html, Markup};
use proto::everstep::admin::v1::{AllowCallersRequest, ListEndpointsRequest};
use proto::everstep::nexus::v1::{AllowCallers, Endpoint};
use proto::temporal::api::nexus::v1::endpoint_target::{External, Variant, Worker};
use proto::temporal::api::nexus::v1::{EndpointSpec, EndpointTarget};
use proto::temporal::api::operatorservice::v1::{CreateNexusEndpointRequest, DeleteNexusEndpointRequest};
use serde::Deserialize;
use statemachine::nexus::endpoint::{callers_text, name, target, target_text};
use tonic::Status;

use super::error::ErrorPage;
use super::forms::{action, check_box, drastic, hidden, id_of, text_field};
use super::parts::{heading, task_queue_link};
use crate::input::Fields;
use crate::link::Link;
use crate::notice::done;
use crate::page::Page;
use crate::User;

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
    let new = html! {
        (hidden("action", "create"))
        (text_field("Name", "name", "", "payments"))
        (text_field("Namespace of the handlers", "namespace", "", ""))
        (text_field("Task queue of the handlers", "queue", "", ""))
        (text_field("Or the URL of a Nexus server", "url", "", "https://"))
    };
    let body = html! {
        (heading(html! { "Nexus endpoints" }, action("create", "Create endpoint", &here(), new)))
        @if endpoints.is_empty() {
            p.soft { "No endpoints. An endpoint lets workflows call the services of another team or namespace." }
        } @else {
            div.scroll tabindex="0" { table {
                thead { tr { th { "Endpoint" } th { "Target" } th { "Callers" } th { "Actions" } } }
                tbody { @for endpoint in &endpoints { (row(endpoint)) } }
            } }
        }
        @if let Some(last) = last.filter(|_| has_more) { p { a href=(here().with("after", &last)) { "More" } } }
    };
    Ok(Page::new("Nexus endpoints", body))
}

fn row(endpoint: &Endpoint) -> Markup {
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
        td.id { (name(endpoint)) }
        td { @match target(endpoint) {
            Some(Variant::Worker(to)) => a href=(task_queue_link(&to.namespace, &to.task_queue)) { (target_text(endpoint)) },
            _ => (target_text(endpoint)),
        } }
        td { (callers_text(endpoint)) }
        td {
            (action(&id_of(&["callers", &endpoint.id]), "Set callers", &here(), callers)) " "
            (drastic(&id_of(&["delete", &endpoint.id]), "Delete", &effect, &here(), deletion))
        }
    } }
}

pub(crate) async fn change(Extension(api): User, body: String) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let notice = match fields.get("action") {
        "create" => {
            api.create_nexus_endpoint(CreateNexusEndpointRequest { spec: Some(spec(&fields)?) }).await?;
            "The endpoint is created."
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

fn spec(fields: &Fields) -> Result<EndpointSpec, Status> {
    let variant = match ["namespace", "queue", "url"].map(|name| fields.get(name).trim().to_owned()) {
        [namespace, task_queue, url] if url.is_empty() => Variant::Worker(Worker { namespace, task_queue }),
        [namespace, queue, url] if namespace.is_empty() && queue.is_empty() => Variant::External(External { url }),
        _ => return Err(Status::invalid_argument("Give either a task queue or a URL, not both.")),
    };
    let target = Some(EndpointTarget { variant: Some(variant) });
    Ok(EndpointSpec { name: fields.require("name", "Name")?.into(), target, description: None })
}
