//! Counts the notices that a namespace's hooks have yet to deliver.

use statemachine::trouble::{Kind, Notice};
use statemachine::{Kv, tables};

use super::{Cost, CountNotices, InTime, Notices, Read, Search};
use crate::Decided;

impl Read for CountNotices {
    type Output = Notices;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        &self.namespace_id
    }

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let copy = tables::namespace_here(rows, &self.namespace_id)?.hooks.unwrap_or_default();
        let (mut found, now) =
            (Notices { versions: vec![copy.version], ..Default::default() }, everstep_base::clock::now());
        for hook in copy.hooks.into_iter().filter(|_| self.max > 0) {
            let group = tables::notices_of(&self.namespace_id, &hook.name);
            let notices = tables::rows_of_group::<Notice>(rows, &group, i64::MAX, self.max as usize)?;
            let backlog = found.by_hook.entry(hook.name).or_default();
            backlog.is_partial = notices.len() == self.max as usize;
            // A trouble that has not lasted yet is nothing to report.
            for (_, notice) in
                notices.into_iter().filter(|(_, it)| it.trouble() == Kind::None || it.attempts > 0 || it.due <= now)
            {
                backlog.oldest = earlier(backlog.oldest, notice.time);
                backlog.count += 1;
                if !notice.last_error.is_empty() {
                    backlog.last_error = notice.last_error;
                }
            }
        }
        Ok(found)
    }
}

/// 0 stands for no time.
fn earlier(one: i64, other: i64) -> i64 {
    [one, other].into_iter().filter(|time| *time != 0).min().unwrap_or_default()
}

impl Search for CountNotices {
    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        one.versions.extend(other.versions);
        for (hook, part) in other.by_hook {
            let all = one.by_hook.entry(hook).or_default();
            (all.count, all.is_partial) = (all.count + part.count, all.is_partial || part.is_partial);
            all.oldest = earlier(all.oldest, part.oldest);
            all.last_error = part.last_error.max(std::mem::take(&mut all.last_error));
        }
        one
    }
}
