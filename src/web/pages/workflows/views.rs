//! Saved views: named workflow searches that all users of a namespace share. They are stored in the namespace's `data`
//! map, under keys that begin with `view:`.

use std::collections::BTreeMap;

use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};
use proto::temporal::api::namespace::v1::UpdateNamespaceInfo;
use proto::temporal::api::workflowservice::v1::{DescribeNamespaceRequest, UpdateNamespaceRequest};
use tonic::Status;

use super::search::Search;
use crate::User;
use crate::api::Api;
use crate::input::Fields;
use crate::notice::done;
use crate::pages::error::ErrorPage;
use crate::pages::forms::{dialog, drastic, hidden, opener, submit, text_field};
use crate::pages::parts::workflows_link;

const PREFIX: &str = "view:";
const NAME_MAX: usize = 60;
const VIEWS_MAX: usize = 50;

/// Maps each saved view's name to its URL query string.
pub(super) type Views = BTreeMap<String, String>;

pub(super) async fn load(api: &Api, namespace: &str) -> Result<Views, Status> {
    let request = DescribeNamespaceRequest { namespace: namespace.to_owned(), ..Default::default() };
    let data = api.describe_namespace(request).await?.namespace_info.unwrap_or_default().data.into_iter();
    let views = data.filter_map(|(key, query)| Some((key.strip_prefix(PREFIX)?.to_owned(), query)));
    // `UpdateNamespace` cannot delete a `data` entry, so a removed view has an empty value.
    Ok(views.filter(|(_, query)| !query.is_empty()).collect())
}

pub(super) fn list(api: &Api, namespace: &str, search: &Search, views: &Views) -> Markup {
    let list = workflows_link(namespace);
    let link = Search { page: String::new(), ..search.clone() }.link(namespace);
    let current = link.path().split_once('?').map_or("", |(_, query)| query);
    let may_save = api.may("UpdateNamespace", namespace);
    html! {
        @if !views.is_empty() || may_save && !current.is_empty() {
            nav #saved-views.views aria-label="Saved views" {
                @for (name, query) in views {
                    a href={ (list) "?" (query) } aria-current=[(query == current).then_some("true")] { (name) }
                    @if may_save && query == current {
                        (drastic("remove-view", "Remove this view", "Remove the view for everybody", &list.clone().page("views"), hidden("remove", name)))
                    }
                }
                @if may_save && !current.is_empty() && !views.values().any(|query| query == current) {
                    (opener("save-view", "Save this view", false))
                    (dialog("save-view", "Save this view", &list.clone().page("views"), html! {
                        (text_field("Name", "name", "", "Failed orders")) (hidden("query", current))
                    }, submit("Save for everybody")))
                }
            }
        }
    }
}

/// Saves a view, or removes it if it has no query.
pub(crate) async fn save(
    Extension(api): User,
    Path(namespace): Path<String>,
    body: String,
) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let (removed, query) = (fields.value("remove"), &fields.value("query"));
    let name = if removed.is_empty() { fields.require("name", "Name")? } else { &removed };
    if name.chars().count() > NAME_MAX {
        return Err(Status::invalid_argument(format!("Name: at most {NAME_MAX} characters")).into());
    }
    let views = load(&api, &namespace).await?;
    if !query.is_empty() && views.get(name).is_some_and(|other| other != query) {
        return Err(Status::already_exists(format!(
            "Name: there is a view {name}. Choose another name, or remove that view first."
        ))
        .into());
    }
    if !query.is_empty() && views.len() >= VIEWS_MAX {
        return Err(
            Status::resource_exhausted(format!("A namespace can have {VIEWS_MAX} views. Remove one first.")).into()
        );
    }
    let data = BTreeMap::from([(format!("{PREFIX}{name}"), query.to_owned())]);
    let update_info = Some(UpdateNamespaceInfo { data, ..Default::default() });
    api.update_namespace(UpdateNamespaceRequest { namespace: namespace.clone(), update_info, ..Default::default() })
        .await?;
    let (notice, query) =
        if query.is_empty() { ("View removed.", String::new()) } else { ("View saved.", format!("?{query}")) };
    Ok(done(notice, &workflows_link(&namespace).with_query(&query)))
}
