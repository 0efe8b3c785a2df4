//! What the shards know of a namespace's archive.

use std::collections::BTreeSet;

use statemachine::archive::{file_of, Backlog, File, FileId, Stub};
use statemachine::tables::{self, prefix_end, StubKey, Table, WaitingKey};
use statemachine::Kv;

use super::{
    ArchiveFiles, Cost, CountStubs, CountWaiting, FoundStub, GetStub, InTime, ListArchiveFiles, Read, Search, StubCount,
};
use crate::page::out_of_time;
use crate::Decided;

/// Maximum number of files that are named for one workflow.
const FILES_MAX: usize = 10_000;
/// Maximum number of a shard's waiting runs that are counted.
const WAITING_MAX: u64 = 100_000;

impl Read for GetStub {
    type Output = FoundStub;
    const COST: Cost = Cost::Long;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let found = match StubKey::new(&self.namespace_id, &self.workflow_id, &self.run_id) {
            Some(key) => key.get(rows)?.map(|stub| (tables::id_text(&key.run.run), stub)),
            None if !self.run_id.is_empty() => None,
            None => {
                tables::latest_stub(rows, &self.namespace_id, &self.workflow_id)?.filter(|(_, stub)| !stub.is_deleted)
            }
        };
        Ok(found.map(|(run_id, stub)| FoundStub { run_id, stub: Some(stub) }).unwrap_or_default())
    }
}

impl Read for CountStubs {
    type Output = StubCount;
    const COST: Cost = Cost::Long;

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
