//! Limits a change of all matches to the workflows that existed when the user was asked.

use everstep_reads::query::{only_running, QUERY_BYTES_MAX, TUPLE_VALUES_MAX};
use futures::{stream, StreamExt, TryStreamExt};
use proto::temporal::api::workflowservice::v1::ListWorkflowExecutionsRequest;
use tonic::Status;

use super::confirm::DESCRIBED_TOGETHER;
use crate::api::Api;
use crate::pages::chain;
use crate::pages::parts::quoted;

/// Restricts a query to runs that started at or before `time`.
pub(super) fn started_until(query: &str, time: &str) -> String {
    and(query, format!("StartTime <= {}", quoted(time)))
}

/// Like [`started_until`], but also takes the open runs that have continued an earlier workflow since. Returns the query, and
/// false if there are too many later runs to take all of those.
pub(super) async fn begun_until(api: &Api, namespace: &str, query: &str, time: &str) -> Result<(String, bool), Status> {
    let until = time.parse().map_err(|_| Status::invalid_argument("The form has no valid time."))?;
    let request = ListWorkflowExecutionsRequest {
        namespace: namespace.into(),
        query: only_running(&and(query, format!("StartTime > {}", quoted(time)))),
        page_size: TUPLE_VALUES_MAX as i32,
        ..Default::default()
    };
    let later = api.list_workflow_executions(request).await?;
    let continued = stream::iter(later.executions).map(|info| async move {
        let run = info.execution.unwrap_or_default();
        Ok::<_, Status>(chain::has_begun_by(api, namespace, &run, until).await?.then(|| quoted(&run.workflow_id)))
    });
    let continued: Vec<_> = continued.buffered(DESCRIBED_TOGETHER).try_collect().await?;
    let ids = Vec::from_iter(continued.into_iter().flatten()).join(", ");
    let fits = query.len() + ids.len() < QUERY_BYTES_MAX / 4 * 3;
    let limited = match fits && !ids.is_empty() {
        true => and(query, format!("(StartTime <= {} OR WorkflowId IN ({ids}))", quoted(time))),
        false => started_until(query, time),
    };
    Ok((limited, fits && later.next_page_token.is_empty()))
}

fn and(query: &str, condition: String) -> String {
    match query {
        "" => condition,
        _ => format!("({query}) AND {condition}"),
    }
}
