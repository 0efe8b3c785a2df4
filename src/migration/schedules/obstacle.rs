//! Finds the schedules on Temporal that a migration can neither pause nor resume without the risk of skipping or repeating times.

use proto::temporal::api::workflowservice::v1::{
    GetWorkflowExecutionHistoryRequest, GetWorkflowExecutionHistoryReverseRequest,
};

use super::{Refused, Schedule, scheduler};
use crate::server::{Failed, Server};

#[derive(Clone, Copy)]
pub enum Obstacle {
    Chasm,
    /// Only the scheduler's history shows when a pause has taken effect, and what users have done meanwhile.
    UnreadableHistory,
}

impl Obstacle {
    pub async fn of(server: &Server, id: &str) -> Result<Option<Self>, Failed> {
        if scheduler::is_chasm(server, id).await? {
            return Ok(Some(Self::Chasm));
        }
        Ok(is_history_unreadable(server, id).await?.then_some(Self::UnreadableHistory))
    }

    /// Refuses a schedule that a migration would have to pause, or has paused.
    pub fn require_paused_by_user(self, schedule: &Schedule) -> Result<(), Refused> {
        if schedule.is_paused_by_user() {
            return Ok(());
        }
        let (cause, remedy) = match self {
            Self::Chasm => ("it runs on Temporal's CHASM scheduler", ""),
            Self::UnreadableHistory => ("its scheduler's history cannot be read", "allow reading that, or "),
        };
        Err(Refused(format!(
            "{cause}, so a migration's pause could skip or repeat times: {remedy}pause it yourself and let its workflows end, \
             then unpause and backfill it at the target"
        )))
    }
}

/// Returns whether the server refuses to show the history of a schedule's workflow, in either direction.
pub async fn is_history_unreadable(server: &Server, id: &str) -> Result<bool, Failed> {
    if server.is_everstep() {
        return Ok(false);
    }
    let (namespace, execution) = (server.namespace.clone(), Some(scheduler::run_of(id, String::new())));
    let newest = GetWorkflowExecutionHistoryReverseRequest {
        namespace: namespace.clone(),
        execution: execution.clone(),
        maximum_page_size: 1,
        ..Default::default()
    };
    let oldest = GetWorkflowExecutionHistoryRequest {
        namespace,
        execution,
        maximum_page_size: 1,
        skip_archival: true,
        ..Default::default()
    };
    match tokio::try_join!(server.find(newest), server.find(oldest)) {
        Err(failed) if failed.is_about_item() => Ok(true),
        read => read.map(|_| false),
    }
}
