//! Creates and revokes API keys.

use proto::everstep::key::v1 as key;

use crate::op::{Done, answer};
use crate::reject::{Decided, code};
use crate::{Context, Fault, Reject, checked, tables};

/// Maximum number of keys in a cluster.
const KEYS_MAX: usize = 10_000;

pub fn decide(ctx: &mut Context<'_, '_>, op: &key::Op) -> Decided<answer::Kind> {
    match &op.kind {
        Some(key::op::Kind::Create(op)) => create(ctx, op.try_into()?),
        Some(key::op::Kind::Revoke(op)) => revoke(ctx, &op.id),
        None => Err(Fault::corrupt("API key op", "no kind").into()),
    }
}

fn create(ctx: &mut Context<'_, '_>, op: checked::CreateKey<'_>) -> Decided<answer::Kind> {
    let row = op.key;
    if tables::api_key(ctx.txn, &row.id)?.is_some() {
        return Err(Reject::new(code::ALREADY_EXISTS, format!("the API key {} exists already", row.id)).into());
    }
    if tables::api_keys(ctx.txn, KEYS_MAX)?.len() >= KEYS_MAX {
        return Err(Reject::failed_precondition(format!("there are {KEYS_MAX} API keys: revoke some first")).into());
    }
    tables::put_api_key(ctx.txn, &key::Key { created: ctx.now, ..row.clone() });
    Ok(answer::Kind::Done(Done {}))
}

fn revoke(ctx: &mut Context<'_, '_>, id: &str) -> Decided<answer::Kind> {
    if tables::api_key(ctx.txn, id)?.is_none() {
        return Err(Reject::not_found(format!("there is no API key {id}")).into());
    }
    tables::delete_api_key(ctx.txn, id);
    Ok(answer::Kind::Done(Done {}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::{Op, Proposal, TimeAndSeed, op::Kind};
    use crate::{Format, MemoryKv, Txn, apply};

    fn applied(kv: &mut MemoryKv, op_id: &'static [u8], kind: key::op::Kind) -> Result<(), String> {
        let proposal = Proposal {
            time_and_seed: Some(TimeAndSeed { now: 7, ..Default::default() }),
            op: Some(Op { kind: Some(Kind::Key(key::Op { kind: Some(kind) })) }),
            op_id: op_id.into(),
            format: Format::V2.number(),
            ..Default::default()
        };
        let base = kv.clone();
        let mut txn = Txn::new(&base);
        let outcome = apply(&mut txn, &proposal).expect("no fault");
        kv.write(txn.into_writes());
        match outcome.answer.kind {
            Some(answer::Kind::Reject(reject)) => Err(reject.message),
            _ => Ok(()),
        }
    }

    #[test]
    fn keys_are_created_and_revoked_once() {
        let create = |id: &str| {
            key::op::Kind::Create(key::Create { key: Some(key::Key { id: id.into(), ..Default::default() }) })
        };
        let revoke = |id: &str| key::op::Kind::Revoke(key::Revoke { id: id.into() });
        let mut kv = MemoryKv::default();
        assert_eq!(applied(&mut kv, b"1", create("a")), Ok(()));
        assert_eq!(applied(&mut kv, b"1", create("a")), Ok(()), "a repeated call gets the same answer");
        assert_eq!(applied(&mut kv, b"2", create("a")), Err("the API key a exists already".into()));
        assert_eq!(applied(&mut kv, b"3", create("b")), Ok(()));
        assert_eq!(applied(&mut kv, b"4", revoke("a")), Ok(()));
        assert_eq!(applied(&mut kv, b"5", revoke("a")), Err("there is no API key a".into()));
        let left = tables::api_keys(&kv, 10).expect("readable");
        assert_eq!(left.iter().map(|row| (row.id.as_str(), row.created)).collect::<Vec<_>>(), [("b", 7)]);
    }
}
