//! Lists the schedules of a namespace.

use std::collections::BTreeSet;

use futures::TryStreamExt;
use proto::temporal::api::workflowservice::v1::ListSchedulesRequest;
use statemachine::time::MINUTE;
use tonic::Status;

use super::{Paused, describe, scheduler};
use crate::report::{Problem, Report};
use crate::server::{Failed, Server};
use crate::{now, rfc3339, runs};

const PAGE: i32 = 1000;
/// How long Temporal's lists may lack the next run of a workflow whose previous run they show as closed.
const GAP_MAX: i64 = MINUTE;

/// Returns the ids in order.
pub async fn ids(server: &Server) -> Result<Vec<String>, Failed> {
    let (began, mut ids) = (now(), listed(server).await?);
    if !server.is_everstep() {
        let others = &continued_since(server, began - GAP_MAX).await? | &Paused::read(server).await?.ids;
        for id in &others - &ids {
            if exists(server, &id).await? {
                ids.insert(id);
            }
        }
    }
    Ok(ids.into_iter().collect())
}

async fn listed(server: &Server) -> Result<BTreeSet<String>, Failed> {
    let mut request =
        ListSchedulesRequest { namespace: server.namespace.clone(), maximum_page_size: PAGE, ..Default::default() };
    let mut ids = BTreeSet::new();
    loop {
        let page = server.call(request.clone()).await?;
        ids.extend(page.schedules.into_iter().map(|entry| entry.schedule_id));
        if page.next_page_token.is_empty() {
            return Ok(ids);
        }
        request.next_page_token = page.next_page_token;
    }
}

/// Returns the schedules whose scheduler has continued as new. Temporal's list lacks them between the two runs.
async fn continued_since(server: &Server, time: i64) -> Result<BTreeSet<String>, Failed> {
    let closed = match server.has_queries {
        true => server.list_runs(&format!(
            "TemporalNamespaceDivision = 'TemporalScheduler' AND ExecutionStatus = 'ContinuedAsNew' AND CloseTime > '{}'",
            rfc3339(time)
        )),
        false => server.closed_system_runs(scheduler::WORKFLOW_TYPE, time),
    };
    let closed = closed.try_concat().await.map_err(|failed| {
        let message =
            format!("without the list of closed schedulers, a schedule could be missed: {}", failed.status.message());
        let code = failed.status.code();
        failed.with_status(Status::new(code, message))
    })?;
    Ok(closed.iter().filter_map(|run| scheduler::schedule_of(&runs::execution(run))).collect())
}

async fn exists(server: &Server, id: &str) -> Result<bool, Failed> {
    match describe(server, id).await {
        Err(failed) if failed.is_about_item() => Ok(true),
        described => Ok(described?.is_some()),
    }
}

/// Reports the schedules that runs name and that exist, although the server does not list them.
pub async fn report_unlisted(server: &Server, named: &BTreeSet<String>, report: &mut Report) -> Result<(), Failed> {
    let listed = if named.is_empty() { Vec::new() } else { ids(server).await? };
    for id in named.iter().filter(|id| listed.binary_search(id).is_err()) {
        if exists(server, id).await? {
            let remedy = match server.has_queries {
                true => "pause and unpause it",
                false => "send the signal force-continue-as-new to its workflow temporal-sys-scheduler:ID",
            };
            let reason = format!("the source does not list it; {remedy}, so that it is listed again");
            report.problem_once(Problem::new("schedule", id, reason));
        }
    }
    Ok(())
}
