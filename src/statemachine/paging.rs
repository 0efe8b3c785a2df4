//! Loops that stop when the entry's budget is low, so that a later entry can continue them.

use crate::reject::{Decided, Stop};
use crate::tables::{List, ListId, VisibleKey, prefix_end};
use crate::{Context, Fault, Kv};

/// A page ends after this many rows, or once its values reach this many bytes.
const PAGE_ROWS_MAX: u64 = 64;
const PAGE_BYTES: usize = 256 << 10;
/// Scales the page size with the budget: a page has one row per this many steps.
const STEPS_PER_PAGE_ROW: u64 = 8192;

/// Calls `each` with key and value of the rows that have a prefix, from the key `from` on. Handles one page, and more while
/// the budget lasts. Returns the key to continue from, or `None` after the last row.
pub fn each_row<'a, 'b>(
    ctx: &mut Context<'a, 'b>,
    prefix: &[u8],
    from: &[u8],
    mut each: impl FnMut(&mut Context<'a, 'b>, Vec<u8>, Vec<u8>) -> Decided<()>,
) -> Decided<Option<Vec<u8>>> {
    let rows_max = (ctx.txn.budget.size().steps / STEPS_PER_PAGE_ROW).clamp(1, PAGE_ROWS_MAX) as usize;
    let (mut from, end) = (from.max(prefix).to_vec(), prefix_end(prefix));
    loop {
        let (mut page, mut bytes, mut next) = (Vec::new(), 0, None);
        ctx.txn.scan(&from, &end, &mut |key, value| {
            page.push((key.to_vec(), value.to_vec()));
            bytes += value.len();
            if page.len() == rows_max || bytes >= PAGE_BYTES {
                next = Some([key, &[0]].concat());
            }
            next.is_none()
        })?;
        for (key, value) in page {
            each(ctx, key, value)?;
        }
        match next {
            Some(next) if !ctx.txn.budget.is_low() => from = next,
            next => return Ok(next),
        }
    }
}

/// Calls `each` for independent items, such as due deadlines, while the budget lasts, and returns how many it has
/// handled.
///
/// A later item that exceeds the budget is rolled back alone. It becomes the first item of the next entry, where it has
/// the whole budget. If the first item exceeds the budget, the error is returned.
pub fn each_item<'a, 'b, T>(
    ctx: &mut Context<'a, 'b>,
    items: &[T],
    mut each: impl FnMut(&mut Context<'a, 'b>, &T) -> Decided<()>,
) -> Decided<usize> {
    for (done, item) in items.iter().enumerate() {
        if done > 0 && ctx.txn.budget.is_low() {
            return Ok(done);
        }
        let mark = ctx.mark();
        match each(ctx, item).and_then(|()| Ok(ctx.txn.budget.check()?)) {
            Err(Stop::Fault(Fault::OverBudget)) if done > 0 => {
                ctx.roll_back_to(mark);
                ctx.txn.budget.extend();
                return Ok(done);
            }
            handled => handled?,
        }
    }
    Ok(items.len())
}

/// Appends to `keys` the keys of a visibility list that follow the encoded key `after`, until there are `max` keys or
/// 1/16 of the budget is spent. Returns whether the list may have more rows.
pub fn list_keys(
    ctx: &Context<'_, '_>,
    list: &ListId,
    after: Option<&[u8]>,
    max: usize,
    keys: &mut Vec<VisibleKey>,
) -> Result<bool, Fault> {
    let (budget, mut is_cut, mut bad) = (&ctx.txn.budget, false, None);
    VisibleKey::scan(ctx.txn, list, after, &mut |key, _| {
        match VisibleKey::decode(key) {
            Ok(key) => keys.push(key),
            Err(fault) => bad = Some(fault),
        }
        is_cut = keys.len() >= max || budget.spent().exceeds(budget.size().part(16));
        bad.is_none() && !is_cut
    })?;
    bad.map_or(Ok(is_cut), Err)
}

/// Returns those of a namespace's lists that a sweep has yet to finish, the first with the cursor `from`. A cursor that is no
/// key stands for the beginning.
pub fn lists_from<'c>(lists: &[List], namespace_id: &str, from: &'c [u8]) -> Vec<(ListId, Option<&'c [u8]>)> {
    let ids: Vec<_> = lists.iter().map(|list| list.id(namespace_id)).collect();
    let current = VisibleKey::decode(from).ok().and_then(|last| ids.iter().position(|id| *id == last.list));
    let mut after = current.map(|_| from);
    ids.into_iter().skip(current.unwrap_or_default()).map(|id| (id, after.take())).collect()
}

/// Returns the cursor for a sweep's next page, after the first `handled` of `keys` were processed. An empty cursor
/// means that the sweep is complete.
pub fn next_page(keys: &[VisibleKey], handled: usize, is_cut: bool) -> Vec<u8> {
    let last = keys.get(handled.wrapping_sub(1)).filter(|_| is_cut || handled < keys.len());
    last.map(VisibleKey::encode).unwrap_or_default()
}
