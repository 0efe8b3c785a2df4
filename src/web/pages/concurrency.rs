//! The concurrency limits on a task queue's page, with who holds a place and who waits.

use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};
use statemachine::concurrency::{
    ACTIVITIES, DescribeConcurrencyRequest, Execution, HeldPlace, Limit, UpdateConcurrencyRequest, Usage, limits,
};
use statemachine::time::timestamp;
use tonic::Status;

use super::activities::activity_link;
use super::error::ErrorPage;
use super::forms::{action, action_on, button, drastic, hidden, id_of, text_field};
use super::parts::{short_list, task_queue_link, time, workflow_link};
use crate::User;
use crate::api::Api;
use crate::input::Fields;
use crate::link::Link;
use crate::notice::done;

const HINT: &str = "a number, or unlimited";

fn request(namespace: &str, queue: &str, key: Option<&str>) -> DescribeConcurrencyRequest {
    DescribeConcurrencyRequest {
        namespace: namespace.into(),
        task_queue: queue.into(),
        key: key.map(Into::into),
        limits_only: false,
    }
}

pub(super) async fn section(api: &Api, namespace: &str, queue: &str, key: Option<&str>) -> Markup {
    let (page, may_change) = (task_queue_link(namespace, queue), api.may("UpdateTaskQueueConfig", namespace));
    let fields = html! { (text_field("Workflow type", "new_type", "", "empty for the queue's activities")) (values(&Limit::default())) };
    html! {
        div.head { h2 { "Concurrency limits" } @if may_change { div.tools { (action("add-limit", "Add a limit", &page, fields)) } } }
        @match api.describe_concurrency(request(namespace, queue, key)).await {
            Err(status) => p.note { (status.message()) },
            Ok(found) if found.by_workflow_type.is_empty() => p.soft { "Any number of workflows and activities may run at once." },
            Ok(found) => {
                form #key.search method="get" data-keep { input name="key" aria-label="Fairness key" placeholder="fairness key" value=[key]; button { "Show" } }
                @if let Some(key) = key { p { "Only the key " b { (key_name(key)) } " is counted. " a href=(page) { "All keys" } } }
                @for (workflow_type, usage) in &found.by_workflow_type {
                    (limit(&page, workflow_type, usage, may_change))
                    (executions(namespace, &page, usage))
                }
            }
        }
    }
}

fn key_name(key: &str) -> &str {
    if key.is_empty() { "(no key)" } else { key }
}

fn values(limit: &Limit) -> Markup {
    let text = |value: Option<u32>| value.map(|value| value.to_string()).unwrap_or_default();
    html! {
        (text_field("Total", "total", &text(limit.total), HINT))
        (text_field("Per key", "per_key", &text(limit.per_key), HINT))
        p.soft { "With 0, nothing more starts. What runs already goes on, and counts." }
    }
}

fn limit(page: &Link, workflow_type: &str, usage: &Usage, may_change: bool) -> Markup {
    let limit = &usage.limit.clone().unwrap_or_default();
    let (id, named) = (|what: &str| id_of(&[workflow_type, what]), hidden("type", workflow_type));
    let subject = if workflow_type == ACTIVITIES { "activities" } else { workflow_type };
    let exception = html! { (named) (text_field("Key", "key", "", "empty for tasks without a key")) (text_field("Limit", "of_key", "", HINT)) };
    let removal = html! { (named) (hidden("unset_all", "true")) p { "The exceptions go too. All that waits for a place can start at once: now at least " (usage.waiting) "." } };
    html! {
        div.head {
            h3 { @if workflow_type == ACTIVITIES { "Activities" } @else { "Workflows of the type " (workflow_type) } }
            @if may_change { div.tools {
                (action_on(&id("change"), "Change", &format!("Change the limit of {subject}"), page, html! { (named) (values(limit)) }))
                (action_on(&id("exception"), "Add an exception", &format!("Add an exception for {subject}"), page, exception))
                (drastic(&id("remove"), "Remove", &format!("Remove the limit of {subject}"), page, removal))
            } }
        }
        @if limit.total == Some(0) { p.note { "Paused: its concurrency limit is 0." } }
        p { "Total: " (limits::text(limit.total)) ". Per key: " (limits::text(limit.per_key)) "." }
        @if !limit.keys.is_empty() { div.scroll tabindex="0" { table {
            thead { tr { th { "Exception" } th { "Limit" } td {} } }
            tbody { @for (key, value) in &limit.keys { tr {
                td.id { (key_name(key)) }
                td.count { (limits::text(Some(*value))) }
                td.tools { @if may_change { (button("Unset", false, page, &[("row", &id(key)), ("type", workflow_type), ("unset_key", key)])) } }
            } } }
        } } }
    }
}

fn link_to(namespace: &str, execution: &Execution) -> Markup {
    let link = if execution.is_standalone { activity_link } else { workflow_link };
    html! { a href=(link(namespace, &execution.id, &execution.run_id)) { (execution.id) } }
}

fn executions(namespace: &str, page: &Link, usage: &Usage) -> Markup {
    let listed = (usage.holders.len() + usage.waiters.len()) as u64;
    html! {
        p { (usage.running) " running, " @if usage.is_partial { "at least " } (usage.waiting) " waiting." @if listed < usage.running + usage.waiting { " Some of them:" } }
        @if listed > 0 { div.scroll tabindex="0" { table {
            thead { tr { th { "State" } th { "Key" } th { "Id" } th { "Since" } } }
            tbody { @for (state, all) in [("running", &usage.holders), ("waiting", &usage.waiters)] { @for one in all { tr {
                td { (state) }
                td.id { @if one.key.is_empty() { (key_name("")) } @else { a href=(page.clone().with("key", &one.key)) { (one.key) } } }
                td.id { (link_to(namespace, one)) }
                td.time { (time(Some(&timestamp(one.since)))) }
            } } } }
        } } }
    }
}

/// Ends a sentence about a waiting task with the limit that holds it back, if one is full.
pub(super) async fn full_limit(api: &Api, namespace: &str, place: &HeldPlace) -> Option<Markup> {
    for key in [Some(place.key.as_str()), None] {
        let usage = api
            .describe_concurrency(request(namespace, &place.task_queue, key))
            .await
            .ok()?
            .by_workflow_type
            .remove(&place.workflow_type)?;
        let limit = usage.limit?;
        if let Some(value) =
            key.map_or(limit.total, |key| limits::of_key(&limit, key)).filter(|value| usage.running >= (*value).into())
        {
            let page =
                key.into_iter().fold(task_queue_link(namespace, &place.task_queue), |page, key| page.with("key", key));
            return Some(html! {
                " waits for a place: the " a href=(page) { "concurrency limit" }
                @if let Some(key) = key { " of the key " b { (key_name(key)) } } " is " (value) "."
                @if !usage.holders.is_empty() { " Held by " (short_list(&usage.holders, 3, |holder| link_to(namespace, holder))) "." }
            });
        }
        limit.total?;
    }
    None
}

pub(crate) async fn change(
    Extension(api): User,
    Path((namespace, task_queue)): Path<(String, String)>,
    body: String,
) -> Result<Response, ErrorPage> {
    let (fields, page) = (Fields::parse(&body), task_queue_link(&namespace, &task_queue));
    let value = |name: &str, label: &str| {
        let parsed =
            fields.edited(name).map(|text| if text.is_empty() { Ok(limits::UNLIMITED) } else { limits::parse(text) });
        parsed.transpose().map_err(|why| Status::invalid_argument(format!("{label}: {why}")))
    };
    let keys = value("of_key", "Limit")?.map(|value| (fields.get("key").into(), value)).into_iter().collect();
    let set = Limit { total: value("total", "Total")?, per_key: value("per_key", "Per key")?, keys };
    let (unset_all, unset_keys) = (fields.is_set("unset_all"), Vec::from_iter(fields.values("unset_key")));
    if set == Limit::default() && !unset_all && unset_keys.is_empty() {
        return Err(Status::invalid_argument("Enter a new limit.").into());
    }
    let workflow_type = fields.values("type").next().unwrap_or_else(|| fields.get("new_type").into());
    let (set, identity) = (Some(set), api.identity());
    api.update_concurrency(UpdateConcurrencyRequest {
        namespace,
        task_queue,
        workflow_type,
        unset_all,
        unset_keys,
        set,
        identity,
    })
    .await?;
    Ok(done("Saved.", &page))
}
