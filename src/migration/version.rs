//! The version of a source. docs/reference/migration.md lists what older ones of Temporal leave out of their answers.

use anyhow::ensure;
use statemachine::Rule;

use crate::{Report, Server};

/// As the server reports it; empty if it does not.
#[derive(Debug, Clone, Default)]
pub struct Version(pub String);

impl Version {
    const OLDEST: (u32, u32) = (1, 20);
    /// A patch of a running schedule keeps the time that jitter is delaying, unless it has a backfill.
    pub const PATCHES_KEEP_DELAYED_TIMES: (u32, u32) = (1, 22);
    /// Descriptions of schedules count the waiting actions.
    pub const BUFFER_SIZE: (u32, u32) = (1, 23);
    /// Schedules no longer follow workflows that may overlap.
    pub const UNFOLLOWED_OVERLAPS: (u32, u32) = (1, 23);
    pub const ONLY_ADVANCED_VISIBILITY: (u32, u32) = (1, 24);
    /// A backfill includes its start time.
    pub const INCLUSIVE_BACKFILLS: (u32, u32) = (1, 24);
    /// An update of a running schedule keeps the time that jitter is delaying.
    pub const UPDATES_KEEP_DELAYED_TIMES: (u32, u32) = (1, 24);
    /// A schedule's future times include one that jitter is delaying, and no backfill drops it.
    pub const LISTS_DELAYED_TIMES: (u32, u32) = (1, 25);
    /// Descriptions of runs have the request id of their start.
    const START_REQUEST_IDS: (u32, u32) = (1, 28);
    pub const STANDALONE_ACTIVITIES: (u32, u32) = (1, 30);
    /// A task queue with a rate limit of 0 is known to give out no task.
    pub const ZERO_RATE_LIMIT: (u32, u32) = (1, 31);

    fn number(&self) -> Option<(u32, u32)> {
        let mut parts = self.0.trim_start_matches('v').split('.').map(str::parse);
        parts.next()?.ok().zip(parts.next()?.ok())
    }

    pub fn is_before(&self, other: (u32, u32)) -> bool {
        self.number().is_some_and(|number| number < other)
    }
}

/// Fails if the source is too old to be imported.
pub fn require_supported(source: &Server) -> anyhow::Result<()> {
    let (version, (major, minor)) = (&source.version, Version::OLDEST);
    let needs = format!("an import needs Temporal {major}.{minor} or later");
    ensure!(!version.is_before(Version::OLDEST), "{source} is Temporal {:?}; {needs}: upgrade it first", version.0);
    ensure!(
        source.is_everstep() || version.number().is_some(),
        "{source} does not tell its version (GetSystemInfo); {needs}"
    );
    Ok(())
}

/// Fails if a move from an Everstep source could lose something. Before format 4, a shard's leader may be of version 0.3.0, which
/// neither enforces a seal nor tells of waiting messages, and a paused schedule drops actions.
pub fn require_exportable(source: &Server) -> anyhow::Result<()> {
    ensure!(
        !source.is_everstep() || source.has(Rule::SuspendedSchedules),
        "{source} has a data format before 4, with which a move could lose writes, messages or a schedule's actions: upgrade its \
         nodes first, and then run `everstep cluster upgrade`"
    );
    Ok(())
}

/// Reports the source's version, and what it cannot tell.
pub fn report(source: &Server, report: &mut Report) {
    report.source_version.clone_from(&source.version.0);
    if source.version.is_before(Version::START_REQUEST_IDS) {
        report.note("this version does not tell the request ids of starts, so a start that is retried across the hand-over counts as a second start of that workflow id");
    }
    if !source.has_queries {
        report.note("with standard visibility, batch operations cannot be listed: let them end before `finish`");
    }
}
