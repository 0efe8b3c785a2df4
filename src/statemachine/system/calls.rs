//! Makes requests to the system shard idempotent, by storing the latest answers under their op ids.

use proto::Message;

use crate::op::{Answer, answer};
use crate::reject::Decided;
use crate::{Context, Fault, state, tables};

/// Decides an op, or returns the stored answer if the op was applied before. A refused op is decided again.
pub fn once<'a, 'b>(
    ctx: &mut Context<'a, 'b>,
    decide: impl FnOnce(&mut Context<'a, 'b>) -> Decided<answer::Kind>,
) -> Decided<answer::Kind> {
    if ctx.op_id.is_empty() {
        return decide(ctx);
    }
    if let Some(seen) = tables::system_call(ctx.txn, &ctx.op_id)? {
        let answer = Answer::decode(seen.answer).map_err(|error| Fault::corrupt("system call row", error))?;
        return Ok(answer.kind.ok_or_else(|| Fault::corrupt("system call row", "no answer"))?);
    }
    let kind = decide(ctx)?;
    let answer = Answer { kind: Some(kind.clone()), ..Default::default() };
    let row = state::SystemCall { op_id: ctx.op_id.clone().into(), answer: answer.encode_to_vec().into() };
    tables::put_system_call(ctx.txn, &row)?;
    Ok(kind)
}
