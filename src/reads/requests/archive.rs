//! What the shards know of a namespace's archive.

use std::collections::BTreeSet;

use prost::bytes::Bytes;
use statemachine::Kv;
use statemachine::archive::{Backlog, File, FileId, Stub, file_of, find_stub};
use statemachine::tables::{self, RunKey, StubKey, Table, WaitingKey, prefix_end};

use super::{
    ArchiveFiles, Cost, CountStubs, CountWaiting, ErasedRuns, FindStubs, FoundStub, GetStub, InTime, ListArchiveFiles,
    ListErased, ListWaiting, ListedStub, Read, Search, StubCount, StubPage, WaitingRuns,
};
use crate::Decided;
use crate::page::out_of_time;

/// Maximum number of files that are named for one workflow.
const FILES_MAX: usize = 10_000;
/// Maximum number of a shard's waiting runs that are counted.
const WAITING_MAX: u64 = 100_000;
/// A shard's page ends when it has so many runs, or after so many rows.
const PAGE_RUNS_MAX: usize = 5000;
const PAGE_ROWS_MAX: usize = 1_000_000;

impl Read for GetStub {
    type Output = FoundStub;
    const COST: Cost = Cost::Blocking;

    fn namespace_id(&self) -> &str {
        &self.namespace_id
    }

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let found = find_stub(rows, &self.namespace_id, (&self.workflow_id, &self.run_id))?;
        Ok(found.map(|(run_id, stub)| FoundStub { run_id, stub: Some(stub) }).unwrap_or_default())
    }
}

impl Read for CountStubs {
    type Output = StubCount;
    const COST: Cost = Cost::Blocking;

    fn namespace_id(&self) -> &str {
        &self.namespace_id
    }

    fn run(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Self::Output> {
        let prefix = StubKey::prefix(&self.namespace_id, &self.workflow_id, &self.run_id);
        let (mut runs, mut files, mut stopped) = (0, BTreeSet::new(), None);
        rows.scan(&prefix, &prefix_end(&prefix), &mut |_, value| {
            match tables::decode::<Stub>("stub", value) {
                Ok(_) if !in_time() => stopped = Some(out_of_time().into()),
                Ok(stub) if stub.close_time < self.closed_from => {}
                Ok(stub) => {
                    runs += 1;
                    files.extend((files.len() <= FILES_MAX).then(|| (file_of(&stub).day, stub.file)));
                }
                Err(fault) => stopped = Some(fault.into()),
            }
            stopped.is_none()
        })?;
        let has_more_files = files.len() > FILES_MAX;
        let files = files.into_iter().map(|(day, number)| FileId { day, number }).collect();
        stopped.map_or(Ok(StubCount { runs, files, has_more_files }), Err)
    }
}

impl Read for ListArchiveFiles {
    type Output = ArchiveFiles;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        &self.namespace_id
    }

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        Ok(ArchiveFiles { files: tables::archive_files(rows, &self.namespace_id, self.last_day)? })
    }
}

impl Search for ListArchiveFiles {
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output {
        let (mut files, id) = ([one.files, other.files].concat(), |file: &File| file.id.unwrap_or_default());
        let newest = files.iter().map(|file| id(file).day).max();
        files.retain(|file| Some(id(file).day) == newest);
        files.sort_by_key(|file| id(file).number);
        files.dedup_by_key(|file| id(file).number);
        ArchiveFiles { files }
    }
}

impl Read for CountWaiting {
    type Output = Backlog;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        &self.namespace_id
    }

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let prefix = tables::archive_prefix(Table::ArchiveWaiting, &self.namespace_id);
        let end = prefix_end(&prefix.clone().i64(self.closed_until).done());
        let (mut first, mut runs) = (None, 0);
        rows.scan(&prefix.done(), &end, &mut |key, _| {
            first.get_or_insert_with(|| WaitingKey::decode(key));
            runs += 1;
            runs < WAITING_MAX
        })?;
        Ok(Backlog {
            runs,
            oldest: first.transpose()?.map_or(0, |key| key.close_time),
            is_partial: runs == WAITING_MAX,
        })
    }
}

impl Search for CountWaiting {
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output {
        let oldest = [one.oldest, other.oldest].into_iter().filter(|time| *time != 0).min().unwrap_or_default();
        Backlog { runs: one.runs + other.runs, oldest, is_partial: one.is_partial || other.is_partial }
    }
}

impl Read for ListWaiting {
    type Output = WaitingRuns;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        &self.namespace_id
    }

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let first = WaitingKey::new(&self.namespace_id, 0, RunKey::NONE);
        let page = first.page(rows, PAGE_RUNS_MAX.min(self.max as usize))?;
        Ok(WaitingRuns { runs: page.into_iter().map(|(key, _)| key.settled(Stub::default())).collect() })
    }
}

impl Search for ListWaiting {
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output {
        WaitingRuns { runs: one.runs.into_iter().chain(other.runs).take(self.max as usize).collect() }
    }
}

/// Returns the key up to which two shards' pages are both complete.
fn common_end(one: Bytes, other: Bytes) -> Bytes {
    [one, other].into_iter().filter(|next| !next.is_empty()).min().unwrap_or_default()
}

impl Read for ListErased {
    type Output = ErasedRuns;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        &self.namespace_id
    }

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let prefix = tables::erased_on(&self.namespace_id, self.day).done();
        let pruned_until = tables::namespace_here(rows, &self.namespace_id)?.archive_pruned_until;
        let mut page = ErasedRuns { pruned_until, ..Default::default() };
        rows.scan(prefix.as_slice().max(&self.from), &prefix_end(&prefix), &mut |key, _| {
            match page.run_ids.len() {
                PAGE_RUNS_MAX => page.next = key.to_vec().into(),
                _ => {
                    let RunKey { slot, run } = tables::archived_run(key);
                    page.run_ids.push(tables::id_text(&run));
                    page.slots.push(slot.into());
                }
            }
            page.next.is_empty()
        })?;
        Ok(page)
    }
}

impl Search for ListErased {
    /// The next page may have some of the runs again.
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output {
        ErasedRuns {
            run_ids: [one.run_ids, other.run_ids].concat(),
            slots: [one.slots, other.slots].concat(),
            next: common_end(one.next, other.next),
            pruned_until: one.pruned_until.max(other.pruned_until),
        }
    }
}

impl Read for FindStubs {
    type Output = StubPage;
    const COST: Cost = Cost::Background;

    fn run(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Self::Output> {
        let prefix = tables::archive_prefix(Table::ArchiveStub, &self.namespace_id).done();
        let files = BTreeSet::from_iter(self.files.iter().map(|file| (file.day, file.number)));
        let (mut found, mut seen, mut next) = (Vec::new(), 0, Bytes::new());
        rows.scan(prefix.as_slice().max(&self.from), &prefix_end(&prefix), &mut |key, value| {
            seen += 1;
            if found.len() == PAGE_RUNS_MAX || seen > PAGE_ROWS_MAX || seen % 1024 == 0 && !in_time() {
                next = key.to_vec().into();
                return false;
            }
            match tables::decode::<Stub>("stub", value) {
                Ok(stub) if !files.contains(&(file_of(&stub).day, stub.file)) => {}
                stub => found.push((key.to_vec(), stub)),
            }
            true
        })?;
        let mut stubs = Vec::new();
        for (key, stub) in found {
            let stub = stub?;
            let is_in_cluster = !stub.is_deleted && tables::run(rows, tables::archived_run(&key))?.is_some();
            stubs.push(ListedStub { key: key.into(), stub: Some(stub), is_in_cluster });
        }
        Ok(StubPage { stubs, next })
    }
}

impl Search for FindStubs {
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output {
        let (mut stubs, next) = ([one.stubs, other.stubs].concat(), common_end(one.next, other.next));
        stubs.retain(|stub| next.is_empty() || stub.key < next);
        StubPage { stubs, next }
    }
}

#[cfg(test)]
mod tests {
    use statemachine::{MemoryKv, Txn};

    use super::*;

    const NAMESPACE: &str = "aaaaaaaa-0000-7000-8000-000000000001";

    #[test]
    fn the_pages_of_unequal_shards_have_each_stub_of_a_file_once() {
        let shards = [0..PAGE_RUNS_MAX * 3, 100_000..100_100].map(|numbers| {
            let mut kv = MemoryKv::default();
            let mut txn = Txn::new(&kv);
            for number in numbers {
                let key = StubKey::new(NAMESPACE, &number.to_string(), NAMESPACE).expect("a UUID");
                key.put(&mut txn, &Stub { file: number as u64 % 2, ..Stub::default() });
            }
            let writes = txn.into_writes();
            kv.write(writes);
            kv
        });
        let page = |from| {
            let search = FindStubs { namespace_id: NAMESPACE.into(), files: vec![FileId { day: 0, number: 1 }], from };
            search.run_all(&[&shards[0], &shards[1]], &|| true).expect("no fault")
        };
        let first = page(Bytes::new());
        let second = page(first.next);
        assert_eq!((first.stubs.len() + second.stubs.len(), second.next.len()), (PAGE_RUNS_MAX * 3 / 2 + 50, 0));
    }
}
