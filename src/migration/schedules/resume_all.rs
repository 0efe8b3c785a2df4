//! Resumes the schedules of a namespace, each as soon as its jitter allows.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{anyhow, ensure};
use futures::{StreamExt, TryStreamExt};

use super::backfill::{self, Stage};
use super::jitter::{self, Delayed};
use super::missed::{BACKFILL, name_unreadable, unreadable};
use super::resume::resume;
use super::scheduler::is_chasm;
use super::{Paused, Refused, STEPS_MAX};
use crate::server::{Failed, Server};
use crate::{late, now, runs, uncertain};

/// Maximum number of unchecked schedules that a command prints.
const NAMED_MAX: usize = 20;

/// How long a command waits for a time that jitter delays, and for a backfill.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// Workers may be waiting for the command's end, so it rather leaves the schedule paused.
    Briefly,
    /// Like `UntilDue` for a backfill, and like `Briefly` for a delayed time.
    ForBackfills,
    UntilDue,
}

/// Who looks for repeated or skipped times of a backfill that outlasts the command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CheckedBy {
    Verify,
    /// This command and later ones fail until the operator has acknowledged that.
    Operator,
}

#[must_use]
pub struct Resumed {
    /// The schedules that are still paused.
    pub delayed: Vec<Delayed>,
}

impl Resumed {
    pub fn require_all(&self) -> anyhow::Result<()> {
        self.require_all_without(Vec::new())
    }

    fn require_all_without(&self, mut errors: Vec<String>) -> anyhow::Result<()> {
        errors.extend(self.delayed.iter().map(ToString::to_string));
        errors.dedup();
        ensure!(errors.is_empty(), errors.join("\n"));
        Ok(())
    }
}

/// A schedule that needs the operator, or more time, does not keep the others paused.
pub async fn resume_all(
    server: &Server,
    mut ids: Vec<String>,
    wait: Wait,
    later: CheckedBy,
) -> anyhow::Result<Resumed> {
    let (mut errors, mut delayed, mut announced) = (Vec::new(), Vec::<Delayed>::new(), 0);
    let mut attempts = BTreeMap::<String, usize>::new();
    while !ids.is_empty() {
        for error in try_each(server, &std::mem::take(&mut ids), wait, later).await? {
            match error.downcast() {
                Ok(schedule) => delayed.push(schedule),
                Err(error) => errors.push(error.to_string()),
            }
        }
        let is_awaited = |it: &Delayed| wait == Wait::UntilDue && attempts.get(&it.id) < Some(&STEPS_MAX);
        let awaited = delayed.iter().filter(|it| is_awaited(it));
        let Some((first, last)) = awaited.clone().map(|it| it.due).min().zip(awaited.max_by_key(|it| it.due)) else {
            break;
        };
        if std::mem::replace(&mut announced, last.due) != last.due {
            eprintln!("waiting: {last}. Workers need not wait. If you interrupt this command, run it again");
        }
        // A user may take a schedule over meanwhile, as after an interruption.
        server.note_interruption();
        jitter::sleep_until(first - jitter::BRIEF / 2).await;
        let until = first.max(now() + jitter::BRIEF / 2);
        ids.extend(delayed.extract_if(.., |it| is_awaited(it) && it.due <= until).map(|it| it.id));
        ids.iter().for_each(|id| *attempts.entry(id.clone()).or_default() += 1);
    }
    let resumed = Resumed { delayed };
    if !errors.is_empty() {
        resumed.require_all_without(errors)?;
    }
    Ok(resumed)
}

/// Resumes each schedule, and then follows the backfills. Returns the errors that concern single schedules.
async fn try_each(server: &Server, ids: &[String], wait: Wait, later: CheckedBy) -> anyhow::Result<Vec<anyhow::Error>> {
    let (were_paused, refused) = (RefCell::new(BTreeSet::new()), RefCell::new(BTreeSet::new()));
    let resume = async |id: &str| {
        let resumed = resume(server, id).await;
        match &resumed {
            Ok(true) => drop(were_paused.borrow_mut().insert(id.to_owned())),
            Err(error) if error.is::<Refused>() => drop(refused.borrow_mut().insert(id.to_owned())),
            _ => {}
        }
        resumed.map(drop)
    };
    let mut errors = late::watch(server, for_each(ids, resume)).await?;
    let until = if wait == Wait::Briefly { now() + jitter::BRIEF } else { i64::MAX };
    let waiting = RefCell::new(BTreeSet::new());
    let follow = async |id: &str| {
        let was_paused = were_paused.borrow().contains(id);
        match backfill::follow(server, id, until).await? {
            Stage::Waiting => drop(waiting.borrow_mut().insert(id.to_owned())),
            Stage::Unknown if was_paused => name_unreadable(server, id).await?,
            Stage::Unknown => name_possible_pause(server, id).await?,
            Stage::Ended => {}
        }
        Ok(())
    };
    let resumed = Vec::from_iter(ids.iter().filter(|id| !refused.borrow().contains(*id)).cloned());
    errors.extend(for_each(&resumed, follow).await?);
    let waiting = waiting.into_inner();
    if !waiting.is_empty() {
        let finding = format!(
            "{server} may have yet to start times of the pause for {} of the schedules, such as {:?}. If its scheduler fails \
             meanwhile, it can repeat or skip one: afterwards, look for workflows that have run twice, and {BACKFILL}",
            waiting.len(),
            Vec::from_iter(waiting.iter().take(NAMED_MAX))
        );
        match later == CheckedBy::Operator {
            // The times can wait for days.
            true => uncertain::name_lasting(server, finding).await?,
            false => eprintln!("not checked: {finding}"),
        }
    }
    Ok(errors)
}

/// Names a schedule whose scheduler's history cannot be read, and that has no note. A `finish` may have paused it nevertheless: a user
/// or an interrupted command can replace the note, and that `finish` may not have been allowed to leave a record.
async fn name_possible_pause(server: &Server, id: &str) -> anyhow::Result<()> {
    if is_chasm(server, id).await? {
        return Ok(());
    }
    match Paused::read(server).await?.may_include(id) {
        true => name_unreadable(server, id).await,
        false => uncertain::name_lasting(server, unreadable(server, id)).await,
    }
}

async fn for_each(
    ids: &[String],
    step: impl AsyncFn(&str) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<anyhow::Error>> {
    let own_error = async |id: &String| {
        let Err(error) = step(id).await else { return Ok(None) };
        match error.downcast_ref::<Failed>() {
            Some(failed) if failed.is_about_item() => Ok(Some(anyhow!("the schedule {id:?}: {failed}"))),
            Some(_) => Err(error.context(format!("the schedule {id:?}"))),
            None => Ok(Some(error)),
        }
    };
    let errors = futures::stream::iter(ids).map(own_error).buffer_unordered(runs::CONCURRENCY);
    errors.try_filter_map(|error| async { Ok(error) }).try_collect().await
}
