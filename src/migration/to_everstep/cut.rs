//! `finish`: the last pass over a source that nobody uses any more, and the hand-over.
//!
//! The source still fires timers and passes messages, so its runs are read at different moments. That is harmless where
//! the target repeats the work: a timer fires again, and a parent asks for its child's result. It is not where one run's
//! history says that another run has changed, so that run is read again afterwards.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::{Stream, StreamExt, TryStreamExt};
use proto::everstep::migration::v1::op::Kind;
use proto::everstep::migration::v1::{CopiedRun, FinishImport};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::TaskQueueType;
use statemachine::migration::MESSAGE_TIME;
use statemachine::tables::id_bytes;
use tokio::time::{Instant, sleep, sleep_until};

use super::claim::{Claim, note_earlier_commands};
use super::run::{Copier, Outcome};
use super::{
    Standing, begin, copier, namespace, record, require_movable, require_no_hand_over, rewind, standalone, standing,
    with_copies,
};
use crate::condition::Condition;
use crate::lists::Pages;
use crate::progress::Progress;
use crate::references::References;
use crate::report::{GIVEN_UP, Problem, Report};
use crate::server::Server;
use crate::settings::{self, Names};
use crate::turn::Turn;
use crate::workers::{Queues, Watch};
use crate::{Concessions, Migration, durable, endpoints, fence, late, now, owner, reopen, runs, uncertain};

/// How long the source is left alone before the last pass, so that the pass finds the clients that still use it.
const QUIET_TIME: Duration = Duration::from_secs(5);
/// How long the requests take that an Everstep cluster had admitted before it was sealed.
pub const SEALING_TIME: Duration = Duration::from_secs(2);
/// How long the source may take to settle. A workflow task times out after two minutes at most.
const SETTLING_MAX: Duration = Duration::from_secs(150);
/// If it takes longer to find out that the workers are gone, the pass is repeated, because a client may have written meanwhile.
const UNWATCHED_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const WAKING_NOTE_INTERVAL: u32 = 25;
/// Number of runs about which one request asks the target.
const LOOKUP_RUNS: usize = 200;

pub async fn finish(migration: &Arc<Migration>, concessions: Concessions) -> anyhow::Result<Report> {
    let (started, mut report) = (Instant::now(), Report::default());
    let (source, target) = (&migration.source, &migration.target);
    let standing = standing(migration).await?;
    let was_finished = matches!(standing, Standing::Finished(_));
    let epoch = match standing {
        Standing::Finished(epoch) => epoch,
        unfinished => match hand_over(migration, unfinished, concessions, &mut report).await? {
            Some(epoch) => epoch,
            None => {
                let advice = "Nothing was handed over. Remove the causes of what is named above, wait for it to end, or give it up with --leave-refused.";
                return Ok(report.conclude("", advice));
            }
        },
    };
    let unknown = || format!("the import is finished, so {target} may be serving, but the hand-over is not confirmed");
    complete(migration, epoch, concessions, &mut report).await.with_context(unknown)?;
    if is_recovered_since_finish(target).await.with_context(unknown)? {
        bail!("the import is finished, but {target} may have lost some of it in a recovery: run `verify`");
    }
    report.count("seconds", started.elapsed().as_secs_f64().ceil() as i64);
    let covered = crate::references::covered(source, &mut report);
    let done = format!("{} serves the namespace {:?} now.", migration.target, migration.target.namespace);
    let outcome = match was_finished {
        true => format!("{done} The import was finished before, so nothing was copied or compared: run `verify`."),
        false => format!("{done} It has the work {covered}."),
    };
    let is_ok = report.problem_count == 0 || concessions.leave_refused;
    Ok(Report { ok: is_ok, ..report.conclude(outcome, format!("{done} {GIVEN_UP}")) })
}

/// Does what follows the end of the import at the target.
async fn complete(
    migration: &Migration,
    epoch: i64,
    concessions: Concessions,
    report: &mut Report,
) -> anyhow::Result<()> {
    let source = &migration.source;
    let require_closed = async || {
        let is_closed = owner::may_take_over(migration, epoch).await?;
        ensure!(is_closed, "{source} was reopened or restored, or has another target: both may be serving");
        Ok(())
    };
    require_closed().await?;
    owner::cut(source, epoch).await?;
    endpoints::copy(migration, report).await?;
    await_waking(&migration.target).await?;
    let at_target = durable::present_obstacle(&migration.target);
    if let ((), Some(obstacle)) = tokio::try_join!(durable::require_for_seal(source, concessions), at_target)? {
        report.note(format!(
            "{obstacle}, so a recovery or restore could lose the import: keep the source until `verify` passes"
        ));
    }
    if let Some(queue) = fence::lifted(source, &fence::recorded(source).await?).await?.first() {
        bail!(
            "{source} can run moved activities, because a user has reopened the task queue {queue:?}: set its rate limit to 0"
        );
    }
    require_closed().await
}

/// Returns whether the target's shards may have fallen back to older copies since the last pass.
pub async fn is_recovered_since_finish(target: &Server) -> anyhow::Result<bool> {
    let answer = target.migration().await?;
    Ok(answer.namespace.is_some_and(|row| answer.lost_at > Some(row.import_cut)))
}

/// Makes the last pass and finishes the import. Returns its epoch, or `None` if something is refused.
async fn hand_over(
    migration: &Arc<Migration>,
    standing: Standing,
    concessions: Concessions,
    report: &mut Report,
) -> anyhow::Result<Option<i64>> {
    require_movable(migration, standing).await?;
    durable::require_for_seal(&migration.source, concessions).await?;
    let (began, target) = (now(), &migration.target);
    let lost_at = target.migration().await?.lost_at;
    let import = begin(migration).await?;
    let claim = Claim::for_finish(migration, &import).await?;
    let epoch = claim.epoch;
    let claimed = claim.guard(migration);
    note_earlier_commands(&migration.source, &import).await?;
    if migration.source.follows_unrecorded() {
        // Once the turn is recorded, this and later commands rely on the records alone.
        late::require_none(&migration.source).await?;
    }
    let turn = Turn::take(&claimed.source).await?;
    late::require_none(&migration.source).await?;
    turn.await_interrupted().await;
    // Until it is sealed, an Everstep source serves its workers, and `verify` must not take them for late ones.
    let is_serving = migration.source.is_everstep() && owner::successor(&migration.source).await?.is_none();
    let began = if is_serving { now() } else { began };
    let prepared = async {
        let guarded = migration.through(turn.server.clone(), claimed.target.clone());
        // Workers and clients may use an Everstep source until its seal is in force.
        let quiet_since =
            if migration.source.is_everstep() { seal(&guarded, epoch, concessions).await? } else { began };
        let copier = copier(&guarded, Some(&claim), Some(quiet_since)).await?;
        let may_finish = prepare(&copier, &turn, concessions, report).await?;
        ensure!(turn.lasts().await?, "another command has taken the migration over");
        let is_whole = target.migration().await?.lost_at == lost_at;
        ensure!(is_whole, "{target} has had a recovery or a resync meanwhile, and may lack copies: run `finish` again");
        Ok(may_finish)
    };
    let prepared = prepared.await;
    if !matches!(prepared, Ok(true)) {
        reopen::report_give_up(claim.give_up(migration, &turn).await);
        return prepared.map(|_| None);
    }
    let finish = FinishImport { closed_since: began - MESSAGE_TIME, began, claim: claim.id };
    match while_closed(migration, epoch).change_import(epoch, Kind::FinishImport(finish)).await {
        // If a later attempt was not sent, an earlier one may have opened the target.
        Err(refused) if refused.is_failed_precondition() && !refused.is_withheld => {
            reopen::report_give_up(claim.give_up(migration, &turn).await);
            Err(refused.into())
        }
        finished => finished
            .map(|_| Some(epoch))
            .context("unless an `undo` has run meanwhile, the source stays closed until you run `finish` or `undo`"),
    }
}

/// Returns the target for the request that opens it, which must not arrive long after a forced `undo` has reopened the source.
fn while_closed(migration: &Arc<Migration>, epoch: i64) -> Server {
    let both = migration.clone();
    migration.target.only_while(Condition::new(&migration.source, move |_| {
        let both = both.clone();
        async move { owner::may_take_over(&both, epoch).await }
    }))
}

/// Makes the copy complete. Returns false if something would stay behind that the operator has not given up.
async fn prepare(
    copier: &Arc<Copier>,
    turn: &Turn,
    concessions: Concessions,
    report: &mut Report,
) -> anyhow::Result<bool> {
    let (migration, epoch) = (&copier.migration, copier.epoch.unwrap_or_default());
    let (source, target) = (&migration.source, &migration.target);
    let mut watch =
        (!source.is_everstep()).then(|| Watch::new(source, copier.quiet_since.unwrap_or_default(), concessions));
    let mut is_marked = false;
    let quiet_until = Instant::now() + QUIET_TIME;
    rewind::remove_lost(copier, copier.checked_until(), report).await?;
    if let Some(watch) = &mut watch {
        turn.begin().await;
        match owner::record_successor(migration, epoch).await {
            Err(failed) if failed.is_not_offered() => {
                report.note(format!("nothing keeps another cluster from importing the namespace too: {failed}"))
            }
            recorded => is_marked = recorded.map(|()| true)?,
        }
        let mut queues = Queues::default();
        let copies = runs::listed(target, target.open_runs_query().await?);
        copies.map_ok(|run| queues.add(TaskQueueType::Workflow, &run.task_queue)).try_collect::<()>().await?;
        // A long wait is left until the pass has shown which activities would time out in it.
        watch.probe(&queues).await?;
        sleep_until(quiet_until).await;
    }
    let mut found = last_pass(copier, report).await?;
    if let Some(watch) = &mut watch {
        let began = Instant::now();
        watch.require_none(&found.queues).await?;
        let mut is_stale = began.elapsed() >= UNWATCHED_MAX;
        // A worker may have taken an activity between the reading of its run and the closing of its queue.
        while watch.fence(&found.queues.activities).await? || is_stale {
            // The next pass reports them again.
            (report.problem_count, report.problems, is_stale) = Default::default();
            found = last_pass(copier, report).await?;
            watch.require_none(&found.queues).await?;
        }
        watch.require_no_overlap(&found.queues.activities)?;
        watch.end_fence().await?;
    }
    let Found { mut names, queues, refused_closed, schedules, .. } = found;
    settings::copy_search_attributes(migration, &names, report).await?;
    namespace::copy_deployments(copier, &mut names, report).await?;
    crate::schedules::report_unlisted(source, &names.schedules, report).await?;
    super::report_the_rest(migration, &names, &queues, report).await?;
    settings::copy_queue_settings(migration, names, report).await?;
    let extra = if source.has_queries { target.count_runs("").await? - source.count_runs("").await? } else { 0 };
    if extra > 0 {
        report.note(format!(
            "the target keeps about {extra} closed runs that the source has deleted since the last `copy`"
        ));
    }
    let may_finish = report.problem_count == refused_closed || concessions.leave_refused;
    if may_finish {
        let marks = match &watch {
            Some(watch) => require_no_restore(copier, watch, is_marked, report).await?,
            None => None,
        };
        record(migration, report, marks).await?;
        if let Some(watch) = &watch {
            watch.require_limits().await?;
            schedules.require_unchanged(source).await?;
            uncertain::require_no_new(source).await?;
            watch.note_closed(report);
        }
        let may_take_over = owner::may_take_over(migration, epoch).await?;
        ensure!(may_take_over, "the source was reopened or restored, or got another target meanwhile");
        require_no_hand_over(migration, epoch).await?;
    }
    Ok(may_finish)
}

/// Seals an Everstep source, and waits until what was under way there has arrived. Returns the time then.
async fn seal(migration: &Migration, epoch: i64, concessions: Concessions) -> anyhow::Result<i64> {
    owner::seal(migration, epoch).await?;
    durable::await_seal(&migration.source, concessions).await?;
    Ok(now())
}

/// Fails if Temporal has lost events that were copied, or what this command has written, because it does not tell of a restore.
/// Returns its marks.
async fn require_no_restore(
    copier: &Arc<Copier>,
    watch: &Watch<'_>,
    is_marked: bool,
    report: &mut Report,
) -> anyhow::Result<Option<String>> {
    let source = &copier.migration.source;
    let marks = owner::marks(source).await?;
    let has_lost = rewind::remove_lost(copier, copier.quiet_since.unwrap_or_default(), report).await?;
    let is_closed = watch.are_still_closed().await? && (marks.is_some() || !is_marked);
    ensure!(
        is_closed && !has_lost,
        "{source} has lost or deleted something meanwhile, as in a restore: run `finish` again"
    );
    Ok(marks)
}

/// Reads everything that is open on either side, or has closed since the last `copy`.
async fn last_pass(copier: &Arc<Copier>, report: &mut Report) -> anyhow::Result<Found> {
    let (migration, copied_until) = (&copier.migration, copier.copied_until);
    let (source, target) = (&migration.source, &migration.target);
    settings::copy_search_attributes(migration, &Names::default(), report).await?;
    let mut found = Found::default();
    found.schedules = namespace::copy_schedules(copier, &mut found.names, report).await?;
    let scheduled = std::mem::take(&mut found.schedules.started);
    let open = source.open_runs_query().await?;
    let progress = Progress::new("read", source.count_runs(open).await?);
    let mut pass = Pass { copier, report, progress, counted: HashSet::new(), found };
    let seen = RefCell::new(HashSet::new());
    for pages in
        [source.list_runs(open), target.list_runs(target.open_runs_query().await?), source.closed_since(copied_until)]
    {
        pass.read_list(pages, &seen).await?;
    }
    pass.found
        .again
        .extend(scheduled.into_iter().filter(|run| is_new(&seen, run)).map(|run| (run.workflow_id, run.run_id)));
    pass.settle(&seen).await?;
    // The lists have caught up by now.
    for pages in [source.list_runs(open), source.closed_since(copied_until)] {
        pass.read_list(pages, &seen).await?;
    }
    loop {
        pass.settle(&seen).await?;
        let references = &mut pass.found.references;
        for named in references.named().chunks(LOOKUP_RUNS) {
            let copied = named.iter().zip(copier.copies(named).await?).filter(|(_, copy)| copier.is_final(copy));
            copied.for_each(|(run, _)| references.mark_as_read(run, false));
        }
        let unlisted = references.follow(source, i64::MAX, pass.report).await?;
        if unlisted.is_empty() {
            break;
        }
        pass.found.again.extend(unlisted.into_iter().map(|run| (run.workflow_id, run.run_id)));
    }
    let (mut found, standalone) = (pass.found, standalone::copy_latest(copier, copied_until, report).await?);
    found.names.merge(standalone.names);
    found.queues.merge(standalone.queues);
    found.refused_closed += standalone.refused_closed;
    Ok(found)
}

/// The ids of the runs that the pass has met.
type Seen = RefCell<HashSet<[u8; 16]>>;

fn is_new(seen: &Seen, run: &WorkflowExecution) -> bool {
    id_bytes(&run.run_id).is_none_or(|id| seen.borrow_mut().insert(id))
}

#[derive(Default)]
struct Found {
    /// Workflow ids and run ids of the runs that must be read again.
    again: BTreeSet<(String, String)>,
    unsettled: Option<WorkflowExecution>,
    refused: HashSet<WorkflowExecution>,
    refused_closed: usize,
    names: Names,
    queues: Queues,
    references: References,
    schedules: namespace::Schedules,
}

struct Pass<'p> {
    copier: &'p Arc<Copier>,
    report: &'p mut Report,
    progress: Progress,
    /// The runs that the progress includes.
    counted: HashSet<Option<[u8; 16]>>,
    found: Found,
}

impl Pass<'_> {
    async fn read_list(&mut self, pages: Pages<'_>, seen: &Seen) -> anyhow::Result<()> {
        let copier = self.copier;
        let listed = with_copies(copier, pages, |run| is_new(seen, run));
        self.read(
            listed
                .try_filter(|(_, copy)| std::future::ready(!copier.is_final(copy)))
                .map_ok(|(run, copy)| (run, Some(copy))),
            seen,
        )
        .await
    }

    /// Reads runs again until no workflow task is running, and no message is under way.
    async fn settle(&mut self, seen: &Seen) -> anyhow::Result<()> {
        let (began, mut noted) = (Instant::now(), false);
        while !self.found.again.is_empty() {
            if let Some(run) = self.found.unsettled.take() {
                let id = run.workflow_id;
                ensure!(
                    began.elapsed() < SETTLING_MAX,
                    "the workflow {id:?} still has a running task or an unanswered signal"
                );
                if !std::mem::replace(&mut noted, true) {
                    eprintln!("waiting for workflow tasks to time out at the source, such as that of {id:?}");
                }
                sleep(POLL_INTERVAL).await;
            }
            ensure!(began.elapsed() < 2 * SETTLING_MAX, "the source's workflows keep changing");
            let again = std::mem::take(&mut self.found.again).into_iter();
            let again = again.map(|(workflow_id, run_id)| Ok((WorkflowExecution { workflow_id, run_id }, None)));
            self.read(futures::stream::iter(again), seen).await?;
        }
        Ok(())
    }

    async fn read(
        &mut self,
        all: impl Stream<Item = anyhow::Result<(WorkflowExecution, Option<CopiedRun>)>>,
        seen: &Seen,
    ) -> anyhow::Result<()> {
        let mut outcomes = runs::in_parallel(all, |(run, copy)| {
            let copier = self.copier.clone();
            async move { Ok((copier.run(&run, copy).await?, run)) }
        });
        while let Some((outcome, run)) = outcomes.next().await.transpose()? {
            if self.counted.insert(id_bytes(&run.run_id)) {
                self.progress.advance();
            }
            let found = &mut self.found;
            match outcome {
                Outcome::Read(read) if read.is_in_use => {
                    bail!(
                        "a worker or a client still uses the workflow {:?} at {}",
                        run.workflow_id,
                        self.copier.migration.source
                    );
                }
                Outcome::Read(read) => {
                    self.report.count("changed_runs", read.has_changed);
                    if read.has_lost_activity {
                        self.report.note(format!(
                            "an activity of the workflow {:?} has timed out for good during the pause",
                            run.workflow_id
                        ));
                    }
                    is_new(seen, &read.execution);
                    found.unsettled = found.unsettled.take().or(read.is_unsettled.then(|| read.execution.clone()));
                    let again = read.related.into_iter().chain(read.is_unsettled.then_some(read.execution));
                    found.again.extend(again.map(|run| (run.workflow_id, run.run_id)));
                    found.names.merge(read.names);
                    found.queues.merge(read.queues);
                    found.references.merge(&run, read.references);
                }
                Outcome::Gone => {}
                // The latest run of a workflow id is refused under its own id, once that is known.
                Outcome::Refused { .. } if run.run_id.is_empty() => found.references.add(&run),
                Outcome::Refused { reason, is_open } => {
                    self.copier.remove(&run).await?;
                    if found.refused.insert(run.clone()) {
                        found.refused_closed += usize::from(!is_open);
                        self.report.problem(Problem::of_run(&run, reason));
                    }
                }
            }
        }
        Ok(())
    }
}

async fn await_waking(target: &Server) -> anyhow::Result<()> {
    for round in 1_u32.. {
        if target.migration().await?.namespace.is_none_or(|namespace| namespace.migration.is_none()) {
            break;
        }
        if round.is_multiple_of(WAKING_NOTE_INTERVAL) {
            eprintln!(
                "the import is finished, and {target} is waking the runs; it does not need this command for that"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
