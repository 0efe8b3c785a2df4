//! `/namespaces/{namespace}/settings`: description, retention and search attributes of a namespace.

use std::collections::BTreeMap;

use axum::Extension;
use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use proto::temporal::api::enums::v1::{ArchivalState, IndexedValueType};
use proto::temporal::api::namespace::v1::{NamespaceConfig, UpdateNamespaceInfo};
use proto::temporal::api::operatorservice::v1::{
    AddSearchAttributesRequest, ListSearchAttributesRequest, RemoveSearchAttributesRequest,
};
use proto::temporal::api::workflowservice::v1::{DescribeNamespaceRequest, UpdateNamespaceRequest};
use statemachine::archive::settings::is_enabled;
use statemachine::time::nanos_or_zero;
use tonic::Status;

use super::error::ErrorPage;
use super::forms::{action, choice, confirmation, drastic, hidden, id_of, question, submit_drastic, text_field};
use super::parts::detail;
use crate::User;
use crate::api::Api;
use crate::format::pascal;
use crate::input::{self, Fields};
use crate::link::Link;
use crate::notice::done;
use crate::page::{Page, Tab};

const NO_ARCHIVE: &str =
    "Nothing was changed: the cluster has no archive. An operator gives it one with the setting archive.storage.";
const KINDS: [(&str, &str); 7] = [
    ("2", "Keyword"),
    ("1", "Text"),
    ("3", "Int"),
    ("4", "Double"),
    ("5", "Bool"),
    ("6", "Datetime"),
    ("7", "KeywordList"),
];

pub(crate) async fn page(Extension(api): User, Path(namespace): Path<String>) -> Result<Page, ErrorPage> {
    let request = DescribeNamespaceRequest { namespace: namespace.clone(), ..Default::default() };
    let attributes = ListSearchAttributesRequest { namespace: namespace.clone() };
    let (described, attributes) = tokio::join!(api.describe_namespace(request), api.list_search_attributes(attributes));
    let (described, attributes) = (described?, attributes?);
    let (info, config) = (described.namespace_info.unwrap_or_default(), described.config.unwrap_or_default());
    let retention = input::duration_text(config.workflow_execution_retention_ttl.as_ref());
    let (link, may_change) = (Tab::Settings.link(&namespace), api.may("UpdateNamespace", &namespace));
    let body = html! {
        h1 { (namespace) }
        dl {
            (detail("Id", &info.id))
            (detail("Description", info.description.trim()))
            (detail("Owner", info.owner_email.trim()))
            (detail("Closed workflows are kept for", &retention))
            @if is_enabled(&config) { (detail("Closed workflows are archived in", &config.history_archival_uri)) }
        }
        @if may_change {
            div.tools {
                (action("edit", "Edit", &link, html! {
                    (text_field("Description", "description", info.description.trim(), ""))
                    (text_field("Owner", "owner", info.owner_email.trim(), "e-mail address"))
                    (text_field("Retention of closed workflows", "retention", &retention, "3d"))
                    p.soft { "A longer retention applies to all closed workflows, a shorter one to those that close later." }
                }))
                (action("add", "Add a search attribute", &link.clone().then("attributes"), html! {
                    (text_field("Name", "name", "", "Amount")) (choice("Type", "kind", &KINDS, "2"))
                }))
                (archival_switch(&link.clone().then("archival"), is_enabled(&config)))
            }
        }
        p { a href=(link.clone().then("live")) { "Limits and other live settings" } }
        h2 { "Search attributes" }
        div.scroll tabindex="0" { table {
            thead { tr { th { "Name" } th { "Type" } td {} } }
            tbody { @for (name, kind) in attributes.custom_attributes {
                tr {
                    td.id { (name) }
                    td { (kind_name(kind)) }
                    td { @if may_change { (drastic(&id_of(&[&name]), "Remove", &format!("Remove {name}"), &link.clone().then("attributes"), html! {
                        p { "Queries can no longer use it, and workflows that set it are refused." } (hidden("remove", &name))
                    })) } }
                }
            } }
        } }
    };
    Ok(Page::of(&namespace, Tab::Settings, &namespace, body))
}

fn kind_name(kind: i32) -> String {
    pascal(IndexedValueType::try_from(kind).unwrap_or_default().as_str_name(), "INDEXED_VALUE_TYPE_")
}

fn archival_switch(to: &Link, is_enabled: bool) -> Markup {
    match is_enabled {
        true => drastic(
            "archival",
            "Stop archiving",
            "Stop archiving",
            to,
            html! {
                p { "Workflows that close from now on are deleted for good after their retention. What is archived stays." }
            },
        ),
        false => action(
            "archival",
            "Archive closed workflows",
            to,
            html! {
                p { "Closed workflows are copied to the cluster's archive, and can be read after their retention." } (hidden("enable", "true"))
            },
        ),
    }
}

pub(crate) async fn switch_archival(
    Extension(api): User,
    Path(namespace): Path<String>,
    body: String,
) -> Result<Response, ErrorPage> {
    let is_wanted = Fields::parse(&body).is_set("enable");
    let state = if is_wanted { ArchivalState::Enabled } else { ArchivalState::Disabled }.into();
    let config =
        NamespaceConfig { history_archival_state: state, visibility_archival_state: state, ..Default::default() };
    let request = UpdateNamespaceRequest { namespace: namespace.clone(), config: Some(config), ..Default::default() };
    // As Temporal does, a cluster without an archive ignores the request.
    let notice = match is_enabled(&api.update_namespace(request).await?.config.unwrap_or_default()) {
        true => "Closed workflows are archived.",
        false if is_wanted => return Err(Status::failed_precondition(NO_ARCHIVE).into()),
        false => "Closed workflows are no longer archived.",
    };
    Ok(done(notice, &Tab::Settings.link(&namespace)))
}

pub(crate) async fn change(
    Extension(api): User,
    Path(namespace): Path<String>,
    body: String,
) -> Result<Response, ErrorPage> {
    let sent = Fields::parse(&body);
    let fields = Fields::parse(&if sent.is_set("confirmed") { sent.value("form") } else { body.clone() });
    // `UpdateNamespace` ignores empty fields, so unedited fields are left empty, and a cleared one becomes a space.
    let (mut update_info, mut config) = (UpdateNamespaceInfo::default(), NamespaceConfig::default());
    let text = |text: &str| Ok(format!("{text:1}"));
    fields.update("description", &mut update_info.description, text)?;
    fields.update("owner", &mut update_info.owner_email, text)?;
    fields.update("retention", &mut config.workflow_execution_retention_ttl, |text| {
        input::duration("Retention", input::required(text, "Retention")?)
    })?;
    if config.workflow_execution_retention_ttl.is_some()
        && !sent.is_set("confirmed")
        && let Some(question) = ask_if_shorter(&api, &namespace, &config, &body).await?
    {
        return Ok(question.into_response());
    }
    let request = UpdateNamespaceRequest {
        namespace: namespace.clone(),
        update_info: Some(update_info),
        config: Some(config),
        ..Default::default()
    };
    api.update_namespace(request).await?;
    Ok(done("Saved.", &Tab::Settings.link(&namespace)))
}

/// Returns the question before a shorter retention.
async fn ask_if_shorter(
    api: &Api,
    namespace: &str,
    wanted: &NamespaceConfig,
    form: &str,
) -> Result<Option<Page>, ErrorPage> {
    let stored = api
        .describe_namespace(DescribeNamespaceRequest { namespace: namespace.into(), ..Default::default() })
        .await?
        .config
        .unwrap_or_default();
    let [old, new] = [&stored, wanted].map(|config| config.workflow_execution_retention_ttl.as_ref());
    if nanos_or_zero(new) >= nanos_or_zero(old) {
        return Ok(None);
    }
    let settings = api.list_settings(namespace).await?.settings.into_iter();
    let least = settings.filter(|setting| setting.key == "limits.retention_min").find_map(|setting| setting.value);
    let least = least.unwrap_or_default().text;
    if nanos_or_zero(new) < nanos_or_zero(input::duration("limits.retention_min", &least)?.as_ref()) {
        return Err(Status::invalid_argument(format!("Retention: at least {least}, by limits.retention_min")).into());
    }
    let title = format!("Shorten the retention from {} to {}?", input::duration_text(old), input::duration_text(new));
    let content = html! {
        p { b { "Workflows that close from now on are deleted after " (input::duration_text(new)) }
            @if is_enabled(&stored) { ". They stay in the archive." } @else { ", for good." }
        }
        p { "Those that have closed keep their retention. To shorten theirs too, run "
            code { "everstep namespace apply-retention " (namespace) } "."
        }
        (hidden("form", form))
    };
    let form = confirmation(&Tab::Settings.link(namespace), content, submit_drastic("Shorten the retention"));
    Ok(Some(question(namespace, Tab::Settings, &title, form)))
}

/// Adds or removes a search attribute.
pub(crate) async fn change_attributes(
    Extension(api): User,
    Path(namespace): Path<String>,
    body: String,
) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let notice = if fields.is_set("remove") {
        let search_attributes = vec![fields.value("remove")];
        let request = RemoveSearchAttributesRequest { search_attributes, namespace: namespace.clone() };
        fields.unless_done_before(tonic::Code::NotFound, api.remove_search_attributes(request).await)?;
        "Search attribute removed."
    } else {
        let (name, kind) = (fields.require("name", "Name")?.to_owned(), fields.get("kind").parse().unwrap_or_default());
        let known = api.list_search_attributes(ListSearchAttributesRequest { namespace: namespace.clone() }).await?;
        // As Temporal does, the API ignores a name that exists.
        if let Some(known) = known.custom_attributes.get(&name).filter(|known| **known != kind || !fields.is_repeated())
        {
            return Err(
                Status::already_exists(format!("Name: {name} exists, with the type {}.", kind_name(*known))).into()
            );
        }
        let search_attributes = BTreeMap::from([(name, kind)]);
        api.add_search_attributes(AddSearchAttributesRequest { search_attributes, namespace: namespace.clone() })
            .await?;
        "Search attribute added."
    };
    Ok(done(notice, &Tab::Settings.link(&namespace)))
}
