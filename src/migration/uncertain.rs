//! What `finish` and `undo` may have lost or repeated, and the operator must see to.
//!
//! The next step often removes the only trace of that, and the command may be killed then. So each finding is recorded in the
//! namespace's data first, and later commands fail until the operator has acknowledged it.

use anyhow::ensure;
use tokio::sync::Mutex;

use crate::owner;
use crate::records::Records;
use crate::report::printable;
use crate::server::Server;

/// Each is a JSON array of findings.
const RECORDS: Records = Records("everstep-uncertain");
/// Maximum number of findings that a command records. It prints all.
const RECORDED_MAX: usize = 100;
const MORE: &str = "the command that has found this has printed more, for which its record has no room";

/// This command's findings at a server, as they are recorded.
#[derive(Default)]
pub struct Findings(Mutex<Vec<String>>);

#[derive(Debug, thiserror::Error)]
#[error("see to what is named above as uncertain, and then run the command again with --acknowledge-uncertain")]
pub struct Unacknowledged;

/// Prints and records a finding. Where it cannot be recorded, the caller may go on only with the operator's acknowledgement.
pub async fn name(server: &Server, finding: String) -> anyhow::Result<()> {
    let mut recorded = server.findings.0.lock().await;
    if recorded.contains(&finding) {
        return Ok(());
    }
    print(&finding);
    if recorded.len() > RECORDED_MAX {
        return Ok(());
    }
    let next = if recorded.len() < RECORDED_MAX { finding } else { MORE.into() };
    let all = Vec::from_iter(recorded.iter().cloned().chain([next]));
    match RECORDS.put(server, serde_json::to_string(&all)?).await {
        Err(failed) if failed.is_not_offered() => ensure!(
            server.acknowledges_uncertain,
            "{server} does not let this command record what is named above as uncertain, so it leaves that schedule as it is: \
             {Unacknowledged}"
        ),
        put => *recorded = put.map(|_| all)?,
    }
    Ok(())
}

/// Returns the findings of all commands that nobody has acknowledged.
pub async fn recorded(server: &Server) -> anyhow::Result<Vec<String>> {
    let mut all = Vec::new();
    for (key, value) in RECORDS.read(server).await? {
        all.extend(owner::names_in(server, &key, &value)?);
    }
    Ok(all)
}

/// Fails if this command has a finding.
pub async fn require_no_new(server: &Server) -> Result<(), Unacknowledged> {
    server.findings.0.lock().await.is_empty().then_some(()).ok_or(Unacknowledged)
}

/// Repeats the findings of other commands, and clears them if the operator acknowledges them. Fails if any finding remains.
pub async fn require_acknowledged(server: &Server) -> anyhow::Result<()> {
    let mut earlier = RECORDS.read(server).await?;
    earlier.retain(|key, _| !RECORDS.is_own(key));
    for (key, value) in &earlier {
        owner::names_in(server, key, value)?.iter().for_each(|finding| print(finding));
    }
    ensure!(earlier.is_empty() || server.acknowledges_uncertain, Unacknowledged);
    Records::clear(server, earlier.into_keys().collect()).await?;
    Ok(require_no_new(server).await?)
}

fn print(finding: &str) {
    eprintln!("uncertain: {}", printable(finding));
}
