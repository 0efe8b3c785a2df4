//! What `finish` and `undo` may have lost or repeated, and the operator must see to.
//!
//! The next step often removes the only trace of that, and the command may be killed then. So each finding is recorded in the
//! namespace's data first, and later commands fail until the operator has acknowledged it.

use std::collections::BTreeSet;

use anyhow::ensure;

use crate::records::Records;
use crate::server::Server;
use everstep_base::output::printable;

const RECORDS: Records = Records("everstep-uncertain");
/// Maximum number of findings that a command records. It prints all.
const RECORDED_MAX: usize = 100;
const MORE: &str = "a command has printed more findings than it could record";

/// This command's findings at a server.
#[derive(Default)]
pub struct Findings {
    printed: BTreeSet<String>,
    recorded: BTreeSet<String>,
    acknowledged: BTreeSet<String>,
}

impl Findings {
    fn print(&mut self, finding: &str) {
        if self.printed.insert(finding.into()) {
            eprintln!("uncertain: {}", printable(finding));
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("see to what is named above as uncertain, and then run the command again with --acknowledge-uncertain")]
pub struct Unacknowledged;

/// Prints and records a finding. Where it cannot be recorded, the caller may go on only with the operator's acknowledgement.
pub async fn name(server: &Server, finding: String) -> anyhow::Result<()> {
    let mut findings = server.findings.lock().await;
    findings.print(&finding);
    let number = findings.recorded.len();
    if number > RECORDED_MAX || findings.recorded.contains(&finding) {
        return Ok(());
    }
    let record = if number < RECORDED_MAX { finding } else { MORE.into() };
    match RECORDS.add(server, number, record.clone()).await {
        Ok(()) => drop(findings.recorded.insert(record)),
        Err(failed) if failed.is_not_offered() => ensure!(
            server.acknowledges_uncertain,
            "{server} does not let this command record what is named above as uncertain, so it takes no further step for that \
             schedule: {Unacknowledged}"
        ),
        Err(failed) => return Err(failed.into()),
    }
    Ok(())
}

/// Like [`name`], where no step ends the doubt, so that an acknowledgement must hold for the command that it is given to.
pub async fn name_lasting(server: &Server, finding: String) -> anyhow::Result<()> {
    if !server.acknowledges_uncertain {
        return name(server, finding).await;
    }
    if server.findings.lock().await.acknowledged.insert(finding.clone()) {
        eprintln!("not checked: {finding}");
    }
    Ok(())
}

/// Returns the findings of all commands that nobody has acknowledged.
pub async fn recorded(server: &Server) -> anyhow::Result<BTreeSet<String>> {
    Ok(RECORDS.read(server).await?.into_values().collect())
}

/// Fails if this command has a finding.
pub async fn require_no_new(server: &Server) -> Result<(), Unacknowledged> {
    server.findings.lock().await.recorded.is_empty().then_some(()).ok_or(Unacknowledged)
}

/// Repeats the findings of other commands, and clears them if the operator acknowledges them. Fails if any finding remains.
pub async fn require_acknowledged(server: &Server) -> anyhow::Result<()> {
    let mut earlier = RECORDS.read(server).await?;
    earlier.retain(|key, _| !RECORDS.is_own(key));
    for finding in earlier.values() {
        server.findings.lock().await.print(finding);
    }
    ensure!(earlier.is_empty() || server.acknowledges_uncertain, Unacknowledged);
    Records::clear(server, earlier.into_keys().collect()).await?;
    Ok(require_no_new(server).await?)
}
