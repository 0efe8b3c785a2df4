//! The closed runs that an Everstep source still has to archive. They do not move if their retention has ended, so they must be in
//! the source's archive before anybody deletes its namespace.

use std::time::Duration;

use anyhow::{Context, ensure};
use statemachine::archive::{FlushArchiveRequest, settings};
use tokio::time::Instant;

use crate::Migration;

/// The wait ends if no run is archived for this long.
const PATIENCE: Duration = Duration::from_secs(30);

pub async fn flush_source(migration: &Migration) -> anyhow::Result<()> {
    let source = &migration.source;
    if !source.is_everstep() || !migration.namespace.config.as_ref().is_some_and(settings::is_enabled) {
        return Ok(());
    }
    let stuck = || format!("{source} has closed workflows that it cannot archive; `everstep cluster status` says why");
    let mut request = FlushArchiveRequest { namespace: source.namespace.clone(), cursor: None };
    let (mut before, mut progress) = (None, Instant::now());
    loop {
        let response = source.call(request.clone()).await.with_context(stuck)?;
        let Some(cursor) = response.cursor else { return Ok(()) };
        if response.backlog != before {
            (before, progress) = (response.backlog, Instant::now());
        }
        ensure!(progress.elapsed() < PATIENCE, stuck());
        request.cursor = Some(cursor);
    }
}
