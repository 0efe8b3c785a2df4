//! Finds the schedules on Temporal that a migration can neither pause nor resume without the risk of skipping or repeating times.

use proto::temporal::api::workflowservice::v1::{
    GetWorkflowExecutionHistoryRequest, GetWorkflowExecutionHistoryReverseRequest,
};

use super::{Refused, Schedule, scheduler};
use crate::server::{Failed, Server};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    Chasm,
    /// Only the scheduler's history shows when a pause has taken effect, and what users have done meanwhile.
    UnreadableHistory,
}

impl Obstacle {
    pub async fn of(server: &Server, id: &str) -> Result<Option<Self>, Failed> {
        if server.is_everstep() {
            return Ok(None);
        }
        if scheduler::is_chasm(server, id).await? {
            return Ok(Some(Self::Chasm));
        }
        match read_both_ends(server, id).await {
            Err(failed) if failed.is_unreadable_history() => Ok(Some(Self::UnreadableHistory)),
            read => read.map(|()| None),
        }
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
        // A user's pause would replace the note, which tells what the schedule has yet to make up for.
        let last_resort = match schedule.has_note() {
            true => "run `undo`, because an earlier command has paused it",
            false => {
                "pause it yourself and let its workflows end, then unpause it at the target and backfill the times after its last action"
            }
        };
        Err(Refused(format!("{cause}, so a migration's pause could skip or repeat times: {remedy}{last_resort}")))
    }
}

/// Reads the first and the last event of a schedule's workflow. A server can allow one of these requests and not the other.
async fn read_both_ends(server: &Server, id: &str) -> Result<(), Failed> {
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
    tokio::try_join!(server.call(newest), server.call(oldest)).map(drop)
}
