//! Advances batch jobs: counts the results of processed targets, and stores the targets to process next.
//!
//! Each Advance op names the job's turn that it was built for. A retry of the latest op is accepted without effect, and
//! any other op for an old turn is ignored, so no result is counted twice after a leader change.

use proto::everstep::batch::v1::{Advance, Advanced, Answer, Failure, Job, answer::Kind};
use proto::temporal::api::enums::v1::BatchOperationState as State;

use super::{close, is_running};
use crate::op::answer;
use crate::reject::Decided;
use crate::tables::{self, RunKey};
use crate::{Context, Rule, text};

/// Number of failure messages that a job keeps. Older failures are only counted.
const FAILURES_MAX: usize = 20;
/// Number of targets that a stopped job names as not reached.
const UNREACHED_MAX: usize = 20;
/// Maximum length of a stored failure message.
const FAILURE_BYTES_MAX: usize = 500;

pub fn decide(ctx: &mut Context<'_, '_>, op: &Advance) -> Decided<answer::Kind> {
    let accepted = advance(ctx, op)?;
    Ok(answer::Kind::Batch(Answer { kind: Some(Kind::Advanced(Advanced { accepted })) }))
}

fn advance(ctx: &mut Context<'_, '_>, op: &Advance) -> Decided<bool> {
    let Some(key) = RunKey::new(&op.namespace_id, &op.job_id, &op.run_id) else { return Ok(false) };
    let Some(mut job) = tables::batch(ctx.txn, key)? else { return Ok(false) };
    if job.turn_call == ctx.call_id() {
        return Ok(true);
    }
    if job.turn != op.turn {
        return Ok(false);
    }
    job.turn += 1;
    job.turn_call = ctx.call_id();
    count_results(ctx, key, &mut job, op)?;
    if is_running(&job) {
        add_targets(ctx, key, &mut job, op);
        if !op.error.is_empty() {
            job.stop_reason.clone_from(&op.error);
            close(ctx, key, &mut job, State::Failed)?;
        } else if job.has_all && job.read == (job.done + job.failed) as u64 {
            close(ctx, key, &mut job, State::Completed)?;
        }
    }
    if !is_running(&job) && op.has_all {
        // This is a stopped job's last turn: the leader never began the remaining targets.
        if ctx.has(Rule::BatchNamesUnreached) {
            job.unreached.extend(tables::batch_targets(ctx.txn, key)?);
            job.unreached.truncate(UNREACHED_MAX);
        }
        tables::delete_batch_targets(ctx.txn, key)?;
    }
    tables::put_batch(ctx.txn, key, &job);
    Ok(true)
}

fn count_results(ctx: &mut Context<'_, '_>, key: RunKey, job: &mut Job, op: &Advance) -> Decided<()> {
    for result in &op.results {
        let Some(target) = tables::batch_target(ctx.txn, key, result.number)? else { continue };
        tables::delete_batch_target(ctx.txn, key, result.number);
        if result.failure.is_empty() {
            job.done += 1;
            continue;
        }
        job.failed += 1;
        if job.failures.len() >= FAILURES_MAX {
            job.failures.remove(0);
        }
        let message = text::truncate(&result.failure, FAILURE_BYTES_MAX).to_owned();
        job.failures.push(Failure { workflow_id: target.workflow_id, run_id: target.run_id, message });
    }
    Ok(())
}

fn add_targets(ctx: &mut Context<'_, '_>, key: RunKey, job: &mut Job, op: &Advance) {
    for target in &op.targets {
        tables::put_batch_target(ctx.txn, key, target);
        job.read = target.number;
    }
    if !op.position.is_empty() {
        job.position = op.position.to_vec().into();
    }
    job.has_all |= op.has_all;
    if job.beginning.is_none() {
        job.beginning = op.beginning;
    }
}
