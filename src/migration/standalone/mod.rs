//! Lists and reads what has no history: standalone activities, standalone Nexus operations and batch operations.

mod described;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use proto::Message;
use proto::everstep::migration::v1::standalone::Kind as Rows;
use proto::everstep::migration::v1::standalone_ref::Kind;
use proto::everstep::migration::v1::{Standalone, StandaloneRef};
use proto::everstep::migration_service::v1::GetStandaloneRequest;
use proto::temporal::api::enums::v1::{ActivityExecutionStatus, NexusOperationExecutionStatus};
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::workflowservice::v1 as api;

use super::report::{Problem, Report};
use super::server::{Failed, Server};
use super::time_of;
use crate::version::Version;

pub const KINDS: [Kind; 3] = [Kind::Activity, Kind::Operation, Kind::Batch];
/// Number of them that are in memory at a time. Each may have several payloads of the largest size.
pub const CONCURRENCY: usize = 8;
pub const OPEN: &str = "CloseTime IS NULL";
const PAGE: i32 = 1000;

/// Returns a kind's name in a report's problems, and in its counts.
pub fn names(kind: Kind) -> (&'static str, &'static str) {
    match kind {
        Kind::Activity => ("standalone activity", "standalone_activities"),
        Kind::Operation => ("standalone Nexus operation", "standalone_nexus_operations"),
        Kind::Batch => ("batch operation", "batch_operations"),
    }
}

pub fn problem(named: &StandaloneRef, reason: impl ToString) -> Problem {
    Problem { run_id: named.run_id.clone(), ..Problem::new(names(named.kind()).0, &named.id, reason) }
}

/// Returns those of a kind that match a query, each with its close time or 0. Batch operations take no query.
pub fn listed<'s>(
    server: &'s Server,
    kind: Kind,
    query: &'s str,
) -> impl Stream<Item = Result<(StandaloneRef, i64), Failed>> + 's {
    let pages = stream::try_unfold(Some(Bytes::new()), move |token| async move {
        let Some(token) = token else { return Ok(None) };
        let Some((page, next)) = page(server, kind, query.into(), token).await? else { return Ok(None) };
        Ok::<_, Failed>(Some((stream::iter(page).map(Ok), Some(next).filter(|next| !next.is_empty()))))
    });
    pages.try_flatten()
}

/// Returns a page and the token of the next, or `None` if the server does not have the kind.
async fn page(
    server: &Server,
    kind: Kind,
    query: String,
    next_page_token: Bytes,
) -> Result<Option<(Vec<(StandaloneRef, i64)>, Bytes)>, Failed> {
    let (namespace, page_size) = (server.namespace.clone(), PAGE);
    let item = |id, run_id, closed| (StandaloneRef { kind: kind as i32, id, run_id }, time_of(closed));
    Ok(match kind {
        Kind::Activity => {
            let request = api::ListActivityExecutionsRequest { namespace, page_size, next_page_token, query };
            server.call_if_offered(request).await?.map(|page| {
                let all = page.executions.into_iter().map(|it| item(it.activity_id, it.run_id, it.close_time));
                (all.collect(), page.next_page_token)
            })
        }
        Kind::Operation => {
            let request = api::ListNexusOperationExecutionsRequest { namespace, page_size, next_page_token, query };
            server.call_if_offered(request).await?.map(|page| {
                let all = page.operations.into_iter().map(|it| item(it.operation_id, it.run_id, it.close_time));
                (all.collect(), page.next_page_token)
            })
        }
        Kind::Batch if !server.has_queries => None,
        Kind::Batch => {
            let request = api::ListBatchOperationsRequest { namespace, page_size, next_page_token };
            server.call_if_offered(request).await?.map(|page| {
                let all = page.operation_info.into_iter().map(|it| item(it.job_id, String::new(), it.close_time));
                (all.collect(), page.next_page_token)
            })
        }
    })
}

/// Notes that the source has switched standalone activities off, which hides any that it has.
pub async fn note_hidden(source: &Server, report: &mut Report) -> Result<(), Failed> {
    if !source.version.is_before(Version::STANDALONE_ACTIVITIES)
        && page(source, Kind::Activity, OPEN.into(), Bytes::new()).await?.is_none()
    {
        report.note(format!("{source} does not list standalone activities; if it has any, they stay behind"));
    }
    Ok(())
}

/// Reads one as the rows that Everstep stores of it. Returns `None` if it does not exist.
pub async fn read(server: &Server, named: &StandaloneRef) -> Result<Option<Standalone>, Failed> {
    if !server.is_everstep() {
        return Ok(described::rows(server, named).await?.map(|rows| Standalone { kind: Some(rows) }));
    }
    let (namespace, named) = (server.namespace.clone(), Some(named.clone()));
    Ok(server.call(GetStandaloneRequest { namespace, named, with_rows: true }).await?.rows)
}

/// Returns the close time of one at an Everstep cluster, or 0 if it is open or does not exist.
pub async fn close_time(server: &Server, named: &StandaloneRef) -> Result<i64, Failed> {
    let (namespace, named) = (server.namespace.clone(), Some(named.clone()));
    Ok(server.call(GetStandaloneRequest { namespace, named, with_rows: false }).await?.close_time)
}

/// Returns the latest time at which a worker or a client is known to have used it.
pub fn last_use(copy: &Standalone) -> i64 {
    let times = match &copy.kind {
        Some(Rows::Activity(rows)) => rows.execution.as_ref().zip(rows.activity.as_ref()).map(|(row, attempt)| {
            let end = if row.status() == ActivityExecutionStatus::TimedOut { 0 } else { row.close_time };
            let failure = attempt.last_failure.as_ref().map(|failure| &failure.failure_info);
            let was_reported = failure.is_some_and(|info| !matches!(info, Some(FailureInfo::TimeoutFailureInfo(_))));
            // A timeout may set the time of the last attempt's end too.
            let is_before_end =
                row.close_time == 0 || attempt.last_attempt_complete_time < row.close_time - statemachine::time::SECOND;
            let failed = if was_reported && is_before_end { attempt.last_attempt_complete_time } else { 0 };
            row.schedule_time.max(row.last_started_time).max(attempt.last_heartbeat_time).max(failed).max(end)
        }),
        Some(Rows::Operation(rows)) => rows.execution.as_ref().map(|row| {
            let end = if row.status() == NexusOperationExecutionStatus::TimedOut { 0 } else { row.close_time };
            row.operation.as_ref().map_or(0, |operation| operation.scheduled_time).max(end)
        }),
        Some(Rows::Batch(rows)) => rows.job.as_ref().map(|job| job.start_time),
        None => None,
    };
    times.unwrap_or_default()
}

/// Returns whether a client has asked to cancel it.
pub fn is_canceled(copy: &Standalone) -> bool {
    matches!(&copy.kind, Some(Rows::Activity(rows)) if rows.execution.as_ref().is_some_and(|row| row.cancel.is_some()))
}

/// Returns what two servers must agree on: the input, the outcome, and how far the attempts have come.
pub fn essence(copy: &Standalone) -> impl PartialEq + '_ {
    match &copy.kind {
        Some(Rows::Activity(rows)) => {
            let end = rows.execution.as_ref().map(|row| (row.status, row.close_time, &row.outcome));
            let attempt = rows.activity.as_ref().map(|it| (it.attempt.max(1), it.started_time, &it.heartbeat_details));
            // Options are compared as bytes, because they may hold a NaN.
            let definition = rows.definition.as_ref().map(Message::encode_to_vec);
            (Some((definition, end, attempt, is_canceled(copy))), None, None)
        }
        Some(Rows::Operation(rows)) => {
            let end = rows.execution.as_ref().map(|row| (row.status, row.close_time, &row.outcome));
            (None, Some((rows.request.as_ref().map(|request| &request.input), end)), None)
        }
        Some(Rows::Batch(rows)) => {
            let end = rows.job.as_ref().map(|job| (job.state, job.close_time, job.done, job.failed));
            (None, None, Some((&rows.request, end)))
        }
        None => (None, None, None),
    }
}

/// Reports that none of them moves, because Temporal cannot import them. Running ones are problems.
pub async fn report_unmoved(source: &Server, report: &mut Report) -> anyhow::Result<()> {
    for kind in KINDS {
        let (mut all, mut closed) = (std::pin::pin!(listed(source, kind, "")), 0);
        while let Some((named, close_time)) = all.try_next().await? {
            match close_time {
                0 => report.problem(problem(&named, "it is running, and Temporal cannot import it")),
                _ => closed += 1,
            }
        }
        if closed > 0 {
            report.note(format!("{closed} closed {} stay behind", names(kind).1.replace('_', " ")));
        }
    }
    Ok(())
}
