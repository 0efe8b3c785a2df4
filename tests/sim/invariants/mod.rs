//! The invariants, one per file. A workflow run's invariants are checked only if its row has changed since the last
//! check.

pub mod activities_end_once;
pub mod activity_ids;
pub mod answered;
pub mod append_only;
pub mod archived;
pub mod batches;
pub mod budget;
pub mod buffered;
pub mod callbacks;
pub mod chains;
pub mod children_once;
pub mod clock;
pub mod closed_runs_rest;
pub mod contiguous;
pub mod current_runs;
pub mod deadlines_owned;
pub mod delivered_once;
pub mod doubled;
pub mod ended_once;
pub mod externals_end_once;
pub mod folded;
pub mod formats;
pub mod members;
pub mod namespaces;
pub mod news_have_a_task;
pub mod no_orphans;
pub mod nothing_left;
pub mod one_close_event;
pub mod operations_end_once;
pub mod outbox_ids;
pub mod pending_counts;
pub mod postings;
pub mod quarantines;
pub mod ready_rows;
pub mod replicas_equal;
pub mod resets;
pub mod right_versions;
pub mod schedules;
pub mod signals_once;
pub mod stale_tasks;
pub mod standalones;
pub mod swept;
pub mod timers_in_time;
pub mod updates_once;
pub mod visible_rows;
pub mod workflow_tasks;

use proto::temporal::api::history::v1::HistoryEvent;
use statemachine::state::Run;

use crate::digest::Digest;
use crate::ledger::Ledger;
use crate::view::{RunRows, ShardView};
use crate::world::SYSTEM;
use crate::{Checked, Random, World};

/// A run with its history decoded.
pub struct Subject<'r> {
    pub rows: &'r RunRows<'r>,
    pub row: &'r Run,
    pub events: &'r [HistoryEvent],
}

impl Subject<'_> {
    /// Returns the run's name for messages about violations.
    pub fn name(&self) -> String {
        format!("{} {}", self.row.workflow_id, self.row.run_id)
    }
}

const OF_RUNS: &[fn(&Subject<'_>) -> Checked] = &[
    activities_end_once::check,
    activity_ids::check,
    buffered::check,
    closed_runs_rest::check,
    contiguous::check,
    externals_end_once::check,
    news_have_a_task::check,
    one_close_event::check,
    operations_end_once::check,
    pending_counts::check,
    timers_in_time::check,
    updates_once::check,
    workflow_tasks::check,
];

const OF_SHARDS: &[fn(&ShardView<'_>) -> Checked] = &[
    batches::check,
    callbacks::check,
    current_runs::check,
    no_orphans::check,
    operations_end_once::check_requests,
    outbox_ids::check,
    quarantines::check,
    ready_rows::check,
    right_versions::check,
    schedules::check,
    standalones::check,
    visible_rows::check,
];

/// Checks all invariants on all shards.
pub fn check_all(world: &mut World, random: &mut Random) -> Checked {
    for shard in &mut world.shards {
        shard.catch_up(random)?;
        replicas_equal::check(shard)?;
    }
    let mut ledger = std::mem::take(&mut world.ledger);
    let checked = check_shards(world, &mut ledger);
    world.ledger = ledger;
    checked
}

fn check_shards(world: &World, ledger: &mut Ledger) -> Checked {
    let views = world.shards.iter().map(|shard| ShardView::read(&shard.kv)).collect::<Checked<Vec<_>>>()?;
    for (at, view) in views.iter().enumerate() {
        clock::check(at, view, ledger)?;
        formats::check_rows(&world.shards[at])?;
        postings::check(world, at)?;
        statemachine::testing::places::check(&world.shards[at].kv);
        deadlines_owned::check(view, ledger)?;
        ended_once::check(view, ledger)?;
        for check in OF_SHARDS {
            check(view)?;
        }
        for (key, rows) in &view.by_run {
            let Some(row) = &rows.row else { continue };
            let hash = Digest::of(rows.bytes) ^ u64::from(rows.cleanup.is_some());
            if ledger.verified.insert((at, *key), hash) == Some(hash) {
                continue;
            }
            append_only::check(at, *key, rows, ledger)?;
            let events = rows.events()?;
            let subject = Subject { rows, row, events: &events };
            for check in OF_RUNS {
                check(&subject)?;
            }
            folded::check(&subject, *key, &world.shards[at])?;
            signals_once::check(&subject, ledger)?;
        }
    }
    members::check(&world.shards[SYSTEM].kv, ledger)?;
    namespaces::check(&world.shards[SYSTEM].kv)?;
    chains::check(&views)?;
    children_once::check(&views)
}
