//! Checks that the index for lists and the stored counts agree with the visibility rows.

use std::collections::BTreeSet;

use super::Harness;
use crate::state::Visible;
use crate::tables::{self, Table, VisibleKey, postings_made};
use crate::visibility::counts;
use crate::visibility::postings::keys;
use crate::{Fault, MemoryKv, Rule, Txn};

/// Checks that every posting belongs to a visibility row, and that every row has its postings. `may_lack_some` allows
/// missing postings, as is normal until the index is complete.
pub fn check(kv: &MemoryKv, may_lack_some: bool) -> Result<(), String> {
    let rows = VisibleKey::page(kv, &[], usize::MAX).map_err(|fault| fault.to_string())?;
    check_counts(kv, &rows).map_err(|fault| fault.to_string())?;
    let expected: BTreeSet<_> = rows.iter().flat_map(|(key, row)| keys(key, row)).collect();
    let first = vec![0xff, 0xff, Table::Posting as u8];
    let stored = kv.rows.range(first.clone()..).map(|(key, _)| key).take_while(|key| key.starts_with(&first));
    let stored: BTreeSet<_> = stored.cloned().collect();
    if let Some(key) = stored.difference(&expected).next() {
        return Err(format!("a posting without a row: {}", key.escape_ascii()));
    }
    match expected.difference(&stored).next() {
        Some(key) if !may_lack_some => Err(format!("a posting is missing: {}", key.escape_ascii())),
        _ => Ok(()),
    }
}

fn check_counts(kv: &MemoryKv, rows: &[(VisibleKey, Visible)]) -> Result<(), Fault> {
    let (made, empty) = (tables::counts_made(kv)?, MemoryKv::default());
    let mut txn = Txn::new(&empty);
    for (key, row) in rows.iter().filter(|(key, _)| counts::is_counted(&made, key)) {
        tables::add_to_count(&mut txn, &key.list, counts::group_of(row), 1)?;
    }
    let expected = Vec::from_iter(txn.into_writes().into_iter().filter_map(|(key, value)| Some((key, value?))));
    let table = [0xff, 0xff, Table::Counts as u8];
    let stored = kv.rows.range([&table[..], &[0]].concat()..tables::prefix_end(&table));
    let stored = Vec::from_iter(stored.map(|(key, value)| (key.clone(), value.clone())));
    match !made.is_cleared || stored == expected {
        true => Ok(()),
        false => Err(Fault::corrupt("counts", format!("{stored:?} instead of {expected:?}"))),
    }
}

/// Checks the store of a harness.
pub fn check_harness(harness: &Harness) -> Result<(), String> {
    let is_made = postings_made(&harness.kv).map_err(|fault| fault.to_string())?.all;
    let has_older = harness.log.iter().any(|proposal| proposal.format < Rule::ListIndex.since().number());
    check(&harness.kv, has_older && !is_made)
}
