//! Keeps an export from losing the messages between workflows. The target repeats those of open runs, and of runs that have
//! closed just before the last pass. All earlier ones must have arrived at the source.

use std::time::Duration;

use anyhow::{bail, ensure};
use proto::everstep::migration_service::v1::WaitingMessages;
use statemachine::quarantine::{Subject, describe};
use tokio::time::{Instant, sleep};

use crate::report::{Problem, Report};
use crate::server::Server;

/// How long the source may take to deliver its backlog of messages.
const PATIENCE: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Reports a quarantine that would stop `finish`.
pub async fn check(source: &Server, report: &mut Report) -> anyhow::Result<()> {
    if let Some(subject) = waiting(source).await?.quarantined {
        report.problem(Problem::new("namespace", &source.namespace, held_by(&subject)));
    }
    Ok(())
}

/// Waits until a sealed source has delivered the messages that were sent by now.
pub async fn require_delivered(source: &Server) -> anyhow::Result<()> {
    let until = Instant::now() + PATIENCE;
    loop {
        match waiting(source).await? {
            WaitingMessages { quarantined: Some(subject), .. } => bail!(held_by(&subject)),
            WaitingMessages { are_under_way: false, .. } => return Ok(()),
            _ => ensure!(Instant::now() < until, "{source} is still delivering messages: run `finish` again later"),
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn waiting(source: &Server) -> anyhow::Result<WaitingMessages> {
    if !source.is_everstep() {
        return Ok(WaitingMessages::default());
    }
    Ok(source.waiting_messages().await?)
}

fn held_by(subject: &Subject) -> String {
    format!(
        "the {} is quarantined, and the messages that wait for it cannot move: release it, or end it \
         (`everstep quarantine list` shows all)",
        describe(subject)
    )
}
