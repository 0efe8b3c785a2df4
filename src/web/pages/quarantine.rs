//! Shows quarantines: as a warning on the page of the affected workflow, schedule, activity or batch operation, and as
//! a table on the cluster page.

use maud::{Markup, html};
use proto::everstep::admin::v1::{ClusterStatusResponse, Quarantined};
use statemachine::quarantine::{SubjectKind, describe};
use statemachine::time::timestamp;
use tonic::Status;

use super::parts::{label, time};
use crate::api::Api;
use crate::link::Link;

/// Returns a warning if the workflow, schedule, activity or batch operation is quarantined.
pub(super) async fn note(api: &Api, kind: SubjectKind, namespace: &str, id: &str) -> Result<Markup, Status> {
    let mut rows = api.quarantined(namespace, id).await?.into_iter().filter_map(|one| one.quarantine);
    let row = rows.find(|row| !row.releasing && row.subject.as_ref().is_some_and(|subject| subject.kind() == kind));
    Ok(html! { @if let Some(row) = row { p.note {
        (label("red", "Quarantined")) " The server failed on its " (row.op) ": " code { (row.reason) } ". "
        "Nothing happens to it until it is terminated or deleted, or an operator runs " code { "everstep quarantine release" } "."
    } } })
}

pub(super) fn table(status: &ClusterStatusResponse) -> Markup {
    html! { @if status.quarantined_count > 0 {
        h2 { "Quarantined: " (status.quarantined_count) }
        div.scroll tabindex="0" { table {
            thead { tr { th { "What" } th { "Namespace" } th { "Since" } th { "Op" } th { "Reason" } } }
            tbody { @for one in &status.quarantined { (row(one)) } }
        } }
        p.soft { code { "everstep quarantine" } " lists all of them, and releases them." }
    } }
}

fn row(one: &Quarantined) -> Markup {
    let row = one.quarantine.clone().unwrap_or_default();
    let subject = row.subject.unwrap_or_default();
    let link = match subject.kind() {
        SubjectKind::Workflow => Link::to(&["namespaces", &one.namespace, "workflows", &subject.id]),
        SubjectKind::Schedule => Link::to(&["namespaces", &one.namespace, "schedules", &subject.id]),
        SubjectKind::Operation => Link::to(&["namespaces", &one.namespace, "workflows"]),
        SubjectKind::Batch => Link::to(&["namespaces", &one.namespace, "batches", &subject.id]),
        // Link to the activity list, because an activity's page needs a run id, which the quarantine record lacks.
        SubjectKind::Activity => Link::to(&["namespaces", &one.namespace, "activities"]),
    };
    html! { tr {
        td { a href=(link) { (describe(&subject)) } }
        td { (one.namespace) }
        td.time { (time(Some(&timestamp(row.since)))) }
        td { (row.op) }
        td { (row.reason) }
    } }
}
