//! Lets a source serve again after a move is given up: takes back what `finish` has done, and names what that has cost.

use anyhow::{Context, ensure};
use proto::everstep::migration::v1::{Unseal, op::Kind};
use tokio::time::Instant;

use crate::condition::{Condition, EXPIRY};
use crate::outage::{self, Outage};
use crate::owner::{
    CUT_KEY, KEY_PREFIX, SUCCESSOR_KEY, all_data, data, has_begun_elsewhere, is_cut_for, put_data, successor,
    while_successor,
};
use crate::schedules::{self, CheckedBy, Paused, Wait};
use crate::server::Server;
use crate::turn::{self, Turn};
use crate::{fence, late, uncertain};

const UNRECORDED: &str = "not checked: `finish` may have paused more schedules than it could record, so one that Temporal's visibility store has lost \
     stays paused";

/// Lets a source serve again after a `finish` for the copy `own` that did not hand the namespace over. If the source has
/// been handed over, this changes nothing, and returns the successor.
pub async fn for_copy(source: &Server, target: &Server, own: i64, wait: Wait) -> anyhow::Result<Option<i64>> {
    if has_begun_elsewhere(source, target, own).await? {
        return Ok(Some(own));
    }
    let mut outage = None;
    if source.is_everstep() {
        outage = unseal(source, own).await?;
    } else if successor(source).await? == Some(own) && !is_cut_for(source, own).await? {
        put_data(&while_successor(source, [None, Some(own)]), SUCCESSOR_KEY, String::new()).await?;
    }
    let successor = successor(source).await?;
    if successor.is_none() {
        resume(source, outage, false, wait).await?;
    }
    Ok(successor)
}

/// Prints what remains to be done after a `finish` has reopened the source, so that its own error stands last.
pub fn report_give_up<T>(reopened: anyhow::Result<T>) {
    match reopened {
        Ok(_) => {}
        Err(error) if error.is::<uncertain::Unacknowledged>() => eprintln!("{error:#}"),
        Err(error) => eprintln!(
            "The source may still be sealed, or have paused schedules or closed task queues, until you run `finish` or `undo`, \
             or `undo --force` if the target is lost: {error:#}"
        ),
    }
}

/// Ends the seal for the copy `own` unless it has a cut, or with 0 any seal. Returns what was pending then, if it is known.
async fn unseal(source: &Server, own: i64) -> anyhow::Result<Option<Outage>> {
    let will_end = successor(source).await?.is_some_and(|successor| own == 0 || successor == own)
        && (own == 0 || !is_cut_for(source, own).await?);
    let began = if will_end { outage::began(source).await? } else { None };
    let outage = match began {
        Some(began) => Outage::read_in_time(source, began).await,
        None => None,
    };
    let row = source.change_migration(Kind::Unseal(Unseal { successor: own })).await?;
    ensure!(
        own != 0 || row.migration.is_none(),
        "{source} has only a copy of the namespace, from an unfinished import or from files"
    );
    if will_end && began.is_none() && row.migration.is_none() {
        let finding =
            "the seal stems from a restore or an older command, so it is unknown which work has timed out for it";
        uncertain::name(source, finding.into()).await?;
    }
    Ok(outage)
}

/// Fails for what a migration may have lost or repeated at a source that has been open `since` that time, until the operator
/// acknowledges it.
pub async fn require_no_harm(source: &Server, outage: Option<Outage>, since: i64) -> anyhow::Result<()> {
    outage::name_harm(source, outage, since).await?;
    uncertain::require_acknowledged(source).await
}

/// Lets a source serve again, whoever has taken over by now.
pub async fn reopen_by_force(source: &Server) -> anyhow::Result<()> {
    if !late::can_record(source).await? {
        // Without the target, nothing tells whether a `finish` has run that could leave no record.
        source.note_unrecorded_since(0);
    }
    late::require_no_pause(source).await?;
    let seen = successor(source).await?;
    let mut closed = while_successor(source, [None, seen]);
    let mut may_open_later = false;
    if let Some(seen) = seen
        && !is_cut_for(source, seen).await?
    {
        may_open_later = true;
        // A later `finish` for the same copy shows only in its cut.
        closed = closed
            .only_while(Condition::new(source, move |source| async move { Ok(!is_cut_for(&source, seen).await?) }));
    }
    let mut outage = None;
    if source.is_everstep() {
        outage = unseal(&closed, 0).await?;
    } else {
        for key in [CUT_KEY, SUCCESSOR_KEY] {
            if data(source, key).await?.is_some_and(|value| !value.is_empty()) {
                put_data(&closed, key, String::new()).await.context("cannot forget the successor")?;
            }
        }
    }
    resume(source, outage, may_open_later, Wait::UntilDue).await
}

/// Takes back what `finish` has done to the source's task queues and schedules. If the target `may_open_later`, this also outlasts
/// the request for that.
async fn resume(source: &Server, outage: Option<Outage>, may_open_later: bool, wait: Wait) -> anyhow::Result<()> {
    let (open, since) = (while_successor(source, [None]), source.time());
    let without_jitter = if wait == Wait::Briefly { wait } else { Wait::ForBackfills };
    if !source.is_everstep() && !all_data(source).await?.keys().any(|key| key.starts_with(KEY_PREFIX)) {
        // No `finish` has written to this namespace's data, or may.
        let ids = schedules::ids(source).await?;
        if source.trusts_deadlines && !ids.is_empty() {
            turn::await_expiry(source, Instant::now() + EXPIRY).await;
        }
        if source.was_interrupted() {
            eprintln!("{UNRECORDED}");
        }
        // Nothing would tell a waiting command of a later `finish`.
        schedules::resume_all(&open, ids, without_jitter, CheckedBy::Operator).await?.require_all()?;
        return Ok(uncertain::require_no_new(source).await?);
    }
    let (turn, ids) = (Turn::take(&open).await?, schedules::ids(source).await);
    if may_open_later || !ids.as_ref().is_ok_and(Vec::is_empty) || !fence::recorded(source).await?.is_empty() {
        turn.begin().await;
    }
    let reopened = fence::reopen(&turn.server).await;
    let wait = if reopened.is_ok() && turn.is_recorded() { wait } else { without_jitter };
    let outcome = schedules::resume_all(&turn.server, ids?, wait, CheckedBy::Operator).await?;
    reopened?;
    let paused = Paused::read(source).await?;
    if paused.is_partial {
        eprintln!("{UNRECORDED}");
    }
    if !paused.ids.is_empty() && outcome.delayed.is_empty() && turn.is_recorded() {
        Paused::forget(&turn.server).await?;
    }
    turn.end_after(&outcome).await;
    let harmless = require_no_harm(&open, outage, since).await.context("the source is open");
    outcome.require_all().and(harmless)
}
