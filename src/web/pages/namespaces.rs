//! `/`: list of namespaces, and the form that creates one.

use axum::Extension;
use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use proto::temporal::api::enums::v1::NamespaceState;
use proto::temporal::api::workflowservice::v1::{
    DescribeNamespaceResponse, ListNamespacesRequest, RegisterNamespaceRequest,
};

use super::error::ErrorPage;
use super::forms::{action, text_field};
use super::parts::{PageOf, heading, next_page};
use crate::User;
use crate::format::{self, pascal};
use crate::input::{self, Fields};
use crate::link::Link;
use crate::notice::done;
use crate::page::{Page, Tab};

const PAGE_SIZE: i32 = 100;

pub(crate) async fn page(Extension(api): User, Query(page): Query<PageOf>) -> Result<Page, ErrorPage> {
    let request = ListNamespacesRequest { page_size: PAGE_SIZE, next_page_token: page.token(), namespace_filter: None };
    let answer = api.list_namespaces(request).await?;
    let body = html! {
        (heading(html! { "Namespaces" }, html! { @if api.may_operate() {
            (action("create", "Create a namespace", &Link::to(&["namespaces"]), html! {
                (text_field("Name", "name", "", "orders"))
                (text_field("Retention of closed workflows", "retention", "3d", "3d"))
                (text_field("Description", "description", "", ""))
            }))
        } }))
        div.scroll tabindex="0" { table.list {
            thead { tr { th { "Name" } th { "State" } th { "Retention" } th { "Owner" } th { "Description" } } }
            tbody { @for namespace in &answer.namespaces { (row(namespace)) } }
        } }
        (next_page(&Link::home(), &answer.next_page_token))
    };
    Ok(Page::new("Namespaces", body))
}

fn row(namespace: &DescribeNamespaceResponse) -> Markup {
    let info = namespace.namespace_info.clone().unwrap_or_default();
    let retention = namespace.config.as_ref().and_then(|config| config.workflow_execution_retention_ttl.as_ref());
    let state = NamespaceState::try_from(info.state).unwrap_or(NamespaceState::Unspecified);
    html! {
        tr {
            td.id { a href=(Tab::Overview.link(&info.name)) { (info.name) } }
            td { (pascal(state.as_str_name(), "NAMESPACE_STATE_")) }
            td.time { (format::duration(retention)) }
            td { (info.owner_email) }
            td { (info.description) }
        }
    }
}

pub(crate) async fn create(Extension(api): User, body: String) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let namespace = fields.require("name", "Name")?.to_owned();
    let request = RegisterNamespaceRequest {
        namespace: namespace.clone(),
        description: fields.get("description").into(),
        workflow_execution_retention_period: input::duration("Retention", fields.require("retention", "Retention")?)?,
        ..Default::default()
    };
    fields.unless_done_before(tonic::Code::AlreadyExists, api.register_namespace(request).await)?;
    Ok(done("Namespace created.", &Tab::Overview.link(&namespace)))
}
