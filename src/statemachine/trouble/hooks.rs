//! Hooks report a namespace's ends and lasting troubles.
//!
//! The entry that ends a chain, or in which a trouble begins, stores a notice for each hook that matches. The shard's leader
//! delivers the notices when they are due, and settles them. They outlive their runs, and no run waits for them.

use proto::Message;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;

use super::hook::Target;
use super::op::Step;
use super::{CopyHooks, Hook, Hooks, Kind, Notice, Op, Settle, Trouble};
use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::state::Run;
use crate::system::namespace::is_deleted;
use crate::text::truncate;
use crate::time::{DAY, MINUTE, SECOND};
use crate::{Context, Effect, Reject, Txn, tables};

/// The ids of the workflows that hooks start begin with this. Neither they nor their children fire hooks.
pub const ID_PREFIX: &str = "everstep-hook/";
pub const ENDS: [Status; 5] =
    [Status::Completed, Status::Failed, Status::TimedOut, Status::Terminated, Status::Canceled];
pub const SETTLED_MAX: usize = 100;
const HOOKS_MAX: usize = 20;
const TYPES_MAX: usize = 50;
const NAME_BYTES_MAX: usize = 64;
const HOOK_BYTES_MAX: usize = 8 << 10;
const RATE_MAX: u32 = 1000;
const ERROR_BYTES_MAX: usize = 300;
const BACKOFF_MAX: i64 = 10 * MINUTE;

pub fn to_op(namespace_id: &str, step: Step) -> crate::op::op::Kind {
    crate::op::op::Kind::Hooks(Op { namespace_id: namespace_id.into(), step: Some(step) })
}

pub fn check(hook: &Hook) -> Result<(), Reject> {
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let wrong = match &hook.target {
        _ if !(1..=NAME_BYTES_MAX).contains(&hook.name.len()) || !hook.name.bytes().all(is_name) => {
            format!("its name needs 1 to {NAME_BYTES_MAX} letters, digits, '-' or '_'")
        }
        _ if hook.statuses.is_empty() && hook.troubles.is_empty() => "it names neither a status nor a trouble".into(),
        _ if hook.statuses.len() > ENDS.len() || hook.statuses.iter().any(|it| !ENDS.map(i32::from).contains(it)) => {
            format!("its statuses must be among {ENDS:?}")
        }
        _ if hook.troubles.len() > super::KINDS.len()
            || hook.troubles.iter().any(|it| !super::KINDS.map(i32::from).contains(it)) =>
        {
            format!("its troubles must be among {:?}", super::KINDS)
        }
        _ if !(0..=30 * DAY).contains(&hook.lasts) => "a trouble can be required to last from 0 s to 30 days".into(),
        _ if !(1..=RATE_MAX).contains(&hook.per_second) => format!("its rate must be from 1 to {RATE_MAX} a second"),
        _ if hook.workflow_types.len() > TYPES_MAX || hook.encoded_len() > HOOK_BYTES_MAX => {
            format!("it can have {TYPES_MAX} workflow types, and {HOOK_BYTES_MAX} bytes")
        }
        Some(Target::Url(_) | Target::Start(_)) => return Ok(()),
        None => "it names neither a URL nor a workflow to start".into(),
    };
    Err(Reject::invalid_argument(format!("invalid hook: {wrong}")))
}

pub fn decide(ctx: &mut Context<'_, '_>, op: &Op) -> Decided<answer::Kind> {
    match &op.step {
        Some(Step::Put(hook)) => {
            return crate::system::calls::once(ctx, |ctx| change(ctx, &op.namespace_id, &hook.name, Some(hook)));
        }
        Some(Step::Remove(name)) => {
            return crate::system::calls::once(ctx, |ctx| change(ctx, &op.namespace_id, name, None));
        }
        Some(Step::Copy(copy)) => take_copy(ctx, &op.namespace_id, copy)?,
        Some(Step::Settle(settled)) => settle(ctx, &op.namespace_id, settled)?,
        None => return Err(Reject::invalid_argument("the op on hooks is empty").into()),
    }
    Ok(answer::Kind::Done(Done {}))
}

/// Sets or removes a hook, on the system shard.
fn change(ctx: &mut Context<'_, '_>, namespace_id: &str, name: &str, new: Option<&Hook>) -> Decided<answer::Kind> {
    let row = tables::namespace(ctx.txn, namespace_id)?.filter(|row| !is_deleted(row));
    let mut row = row.ok_or_else(|| Reject::namespace_not_found(namespace_id))?;
    let all = row.hooks.get_or_insert_default();
    let old = all.hooks.extract_if(.., |hook| hook.name == name).next();
    match new {
        Some(_) if all.hooks.len() >= HOOKS_MAX => {
            return Err(Reject::failed_precondition(format!("a namespace can have {HOOKS_MAX} hooks")).into());
        }
        Some(new) => {
            check(new)?;
            all.hooks.push(Hook { secret: old.map_or(new.secret.clone(), |old| old.secret), ..new.clone() });
            all.hooks.sort_by(|one, other| one.name.cmp(&other.name));
        }
        None => drop(old.ok_or_else(|| Reject::not_found(format!("there is no hook {name:?}")))?),
    }
    all.version = ctx.now.max(all.version.saturating_add(1));
    tables::put_namespace(ctx.txn, &row);
    ctx.txn.effect(Effect::SettingsChanged);
    Ok(answer::Kind::Done(Done {}))
}

/// Returns what a data shard needs of the hooks.
pub fn copy_of(Hooks { version, hooks }: Hooks) -> Hooks {
    let matcher = |hook: Hook| Hook { target: None, secret: Default::default(), cluster: String::new(), ..hook };
    Hooks { version, hooks: hooks.into_iter().map(matcher).collect() }
}

fn take_copy(ctx: &mut Context<'_, '_>, namespace_id: &str, copy: &CopyHooks) -> Decided<()> {
    let mut here = tables::namespace_here(ctx.txn, namespace_id)?;
    let fits = |all: &Hooks| all.hooks.len() <= HOOKS_MAX && all.encoded_len() <= 2 * HOOKS_MAX * HOOK_BYTES_MAX;
    if here.hooks.as_ref().map_or(0, |all| all.version) == copy.replaces && copy.hooks.as_ref().is_none_or(fits) {
        here.hooks.clone_from(&copy.hooks);
        tables::put_namespace_here(ctx.txn, namespace_id, &here);
    }
    Ok(())
}

fn settle(ctx: &mut Context<'_, '_>, namespace_id: &str, op: &Settle) -> Decided<()> {
    let group = tables::notices_of(namespace_id, &op.hook);
    for outcome in op.outcomes.iter().take(SETTLED_MAX).filter(|outcome| outcome.key.starts_with(&group)) {
        let Some(mut notice) = tables::notice(ctx.txn, &outcome.key)? else { continue };
        ctx.txn.delete(outcome.key.to_vec());
        if !outcome.error.is_empty() {
            notice.due = ctx.now.saturating_add((SECOND << notice.attempts.min(10)).min(BACKOFF_MAX));
            notice.attempts = notice.attempts.saturating_add(1);
            notice.last_error = truncate(&outcome.error, ERROR_BYTES_MAX).into();
            put(ctx.txn, &notice);
        }
    }
    Ok(())
}

fn put(txn: &mut Txn<'_>, notice: &Notice) {
    tables::notice_key(notice).into_iter().for_each(|key| txn.put(key, notice.encode_to_vec()));
}

/// Stores the notices of a run that no retry and no continue-as-new follows.
pub(crate) fn run_ended(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    let trouble = Trouble { error_type: run.failure_type.clone(), ..Default::default() };
    notify(ctx, run, &trouble, |hook| hook.statuses.contains(&run.status).then_some(0))
}

/// Stores notices that are due when the trouble has lasted. If it has ended by then, the leader drops them.
pub(super) fn trouble_began(ctx: &mut Context<'_, '_>, run: &Run, trouble: &Trouble) -> Decided<()> {
    notify(ctx, run, trouble, |hook| hook.troubles.contains(&trouble.kind).then_some(hook.lasts))
}

fn notify(
    ctx: &mut Context<'_, '_>,
    run: &Run,
    trouble: &Trouble,
    delay: impl Fn(&Hook) -> Option<i64>,
) -> Decided<()> {
    let root = run.root.as_ref().map_or(&run.workflow_id, |root| &root.workflow_id);
    if !ctx.has(crate::Rule::Troubles)
        || root.starts_with(ID_PREFIX)
        || run.imported.as_ref().is_some_and(|it| it.dormant)
    {
        return Ok(());
    }
    let here = tables::namespace_here(ctx.txn, &run.namespace_id)?;
    for hook in here.hooks.filter(|_| !here.dropped).unwrap_or_default().hooks {
        let is_of_type = hook.workflow_types.is_empty() || hook.workflow_types.contains(&run.workflow_type);
        let Some(delay) = delay(&hook).filter(|_| is_of_type) else { continue };
        let notice = Notice {
            namespace_id: run.namespace_id.clone(),
            hook: hook.name,
            workflow_id: run.workflow_id.clone(),
            run_id: run.run_id.clone(),
            workflow_type: run.workflow_type.clone(),
            task_queue: run.task_queue.clone(),
            status: run.status,
            trouble: trouble.kind,
            activity_type: trouble.activity_type.clone(),
            error_type: trouble.error_type.clone(),
            start_time: run.start_time,
            time: ctx.now,
            due: ctx.now.saturating_add(delay),
            ..Default::default()
        };
        put(ctx.txn, &notice);
    }
    Ok(())
}

/// Returns whether a notice is still to be delivered: it reports an end, or a trouble that has lasted without a break.
pub fn holds(kv: &dyn crate::Kv, notice: &Notice) -> Result<bool, crate::Fault> {
    if notice.trouble() == Kind::None || notice.attempts > 0 {
        return Ok(true);
    }
    let run = crate::workflow::run::find(kv, &notice.namespace_id, &notice.workflow_id, &notice.run_id)?;
    Ok(run.is_some_and(|run| run.row.troubles.iter().any(|it| (it.kind, it.since) == (notice.trouble, notice.time))))
}
