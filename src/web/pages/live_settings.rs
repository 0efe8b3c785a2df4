//! `/cluster/settings` and `/namespaces/{namespace}/settings/live`: the settings that change without a restart.

use axum::Extension;
use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use everstep_base::config::document;
use everstep_base::config::live::{Key, Scope};
use maud::{Markup, html};
use proto::everstep::admin::v1::{ChangeSettingsRequest, PlanSettingsRequest, Setting, SettingChange};
use statemachine::time::timestamp;
use tonic::Status;

use super::error::ErrorPage;
use super::forms::{action, button, confirmation, hidden, id_of, question, submit_drastic, text_field};
use super::parts::time;
use crate::User;
use crate::api::Api;
use crate::input::Fields;
use crate::link::Link;
use crate::notice::done;
use crate::page::{Page, Tab};

const TITLE: &str = "Live settings";

fn link(namespace: &str) -> Link {
    if namespace.is_empty() { Link::to(&["cluster", "settings"]) } else { Tab::Settings.link(namespace).then("live") }
}

pub(crate) async fn of_cluster(Extension(api): User) -> Result<Page, ErrorPage> {
    Ok(Page::new(TITLE, content(&api, "").await?))
}

pub(crate) async fn of_namespace(Extension(api): User, Path(namespace): Path<String>) -> Result<Page, ErrorPage> {
    Ok(Page::of(&namespace, Tab::Settings, TITLE, content(&api, &namespace).await?))
}

async fn content(api: &Api, namespace: &str) -> Result<Markup, Status> {
    let mut listed = api.list_settings(namespace).await?;
    listed.settings.sort_by_key(|setting| setting.source == "default");
    Ok(html! {
        h1 { (TITLE) " of " @if namespace.is_empty() { "the cluster" } @else { (namespace) } }
        p.soft { "A namespace's value overrides the cluster's, and that overrides the nodes' files." }
        @for note in &listed.notes { p.note { (note) } }
        div.scroll tabindex="0" { table.stacked {
            thead { tr { th { "Key" } th { "Value" } th { "Source" } th { "Changed" } td {} } }
            tbody { @for setting in &listed.settings { (row(setting, api.may_operate())) } }
        } }
    })
}

fn row(setting: &Setting, is_operator: bool) -> Markup {
    let Setting { namespace, key, value, source, other_nodes } = setting;
    let value = value.clone().unwrap_or_default();
    let about = document::texts().find(|(name, _)| name == key).map_or("", |(_, text)| text);
    let fits = namespace.is_empty() || Key::named(key).is_some_and(|key| key.scope() == Scope::Namespace);
    let is_stored_here = source == if namespace.is_empty() { "cluster" } else { "namespace" };
    let id = id_of(&[namespace, key]);
    html! { tr {
        td.id title=(about) { (key) }
        td { (value.text) @for (node, text) in other_nodes { br; span.soft { "node " (node) " has " (text) } } }
        td { (source) @if source == "namespace" { " " (namespace) } }
        td { @if value.time != 0 { (time(Some(&timestamp(value.time)))) " by " (value.author) } }
        td.tools { @if is_operator && fits {
            (action(&id, "Change", &link(""), html! {
                (text_field(key, "value", &value.text, "")) p.soft { (about) } (hidden("namespace", namespace)) (hidden("key", key))
            }))
            @if is_stored_here {
                " " (button("Unset", false, &link(""), &[("unset", &id), ("namespace", namespace), ("key", key)]))
            }
        } }
    } }
}

pub(crate) async fn change(Extension(api): User, body: String) -> Result<Response, ErrorPage> {
    let sent = Fields::parse(&body);
    let form = if sent.is_set("confirmed") { sent.value("form") } else { body };
    let fields = Fields::parse(&form);
    let (namespace, key) = (fields.value("namespace"), fields.value("key"));
    let value = (!fields.is_set("unset")).then(|| fields.get("value").to_owned());
    if value.is_some() && fields.edited("value").is_none() {
        let stored = api.list_settings(&namespace).await?.settings.into_iter().find(|setting| setting.key == key);
        if let Some(now) = stored.and_then(|setting| setting.value).filter(|now| now.text != fields.get("value")) {
            return Ok(done(
                &format!("Nothing was saved: {key} has become {} meanwhile.", now.text),
                &link(&namespace),
            ));
        }
    }
    let saved =
        value.as_ref().map_or_else(|| format!("Saved: {key} is unset"), |value| format!("Saved: {key} is {value}"));
    let changes = vec![SettingChange { namespace: namespace.clone(), key: key.clone(), value }];
    let plan = api.plan_settings(PlanSettingsRequest { changes: changes.clone() }).await?;
    // A confirmation counts only for the settings that it was asked about.
    if !plan.dangers.is_empty() && sent.value("version") != plan.version.to_string() {
        let content = html! {
            @if sent.is_set("version") { p.note { "Somebody has changed the settings meanwhile. Nothing was saved yet." } }
            @for danger in &plan.dangers { p { b { (danger) } } }
            (hidden("form", &form)) (hidden("version", &plan.version.to_string()))
        };
        let confirmation = confirmation(&link(""), content, submit_drastic("Lower the limit"));
        return Ok(question(&namespace, Tab::Settings, &format!("Lower {key}?"), confirmation).into_response());
    }
    let changed =
        api.change_settings(ChangeSettingsRequest { changes, version: plan.version, identity: api.identity() }).await?;
    let behind = changed.behind.iter().map(|what| format!("{what} does not have it yet"));
    let notice = Vec::from_iter([saved].into_iter().chain(plan.notes).chain(behind)).join("; ");
    Ok(done(&format!("{notice}."), &link(&namespace)))
}
