//! What was erased on a day. The storage and the shards both record it, because either may be set back to an earlier state.

use std::collections::BTreeSet;

use everstep_cluster::Consistency;
use everstep_reads::requests::ListErased;
use statemachine::archive::{Remove, Settled, day_of, start_of};
use statemachine::tables;
use tokio::time::Instant;

use crate::folders::Folders;
use crate::{Archive, ArchiveError, CALL_TIMEOUT};

#[derive(Default)]
pub(crate) struct Erased {
    /// The ids of runs, and the names that stand for files which were given up.
    pub(crate) names: BTreeSet<String>,
    /// Those of `names` that only the shards have.
    pub(crate) unrecorded: Vec<String>,
    /// Those that only the storage has, as after a restore.
    unknown: Vec<String>,
    /// The slots of the workflows whose erasure the shards have recorded.
    pub(crate) slots: BTreeSet<u32>,
    pub(crate) is_pruned: bool,
}

impl Archive {
    pub(crate) async fn erased(&self, folders: &Folders<'_>, day: u32) -> Result<Erased, ArchiveError> {
        let mut search = ListErased { namespace_id: folders.namespace.id.clone(), day, ..Default::default() };
        let (mut known, mut slots) = (BTreeSet::new(), BTreeSet::new());
        let pruned_until = loop {
            let page =
                self.router.search(search.clone(), Consistency::Linearizable, Instant::now() + CALL_TIMEOUT).await?;
            known.extend(page.run_ids);
            slots.extend(page.slots);
            if page.next.is_empty() {
                break page.pruned_until;
            }
            search.from = page.next;
        };
        let stored = folders.erased(day).await?;
        Ok(Erased {
            unrecorded: known.difference(&stored).cloned().collect(),
            unknown: stored.difference(&known).filter(|name| tables::id_bytes(name).is_some()).cloned().collect(),
            names: stored.into_iter().chain(known).collect(),
            slots,
            is_pruned: start_of(day) < pruned_until,
        })
    }

    /// Returns at least those of a new file's runs that were erased, and that a restore has brought back.
    pub(crate) async fn erased_among(
        &self,
        folders: &Folders<'_>,
        runs: &[Settled],
    ) -> Result<BTreeSet<String>, ArchiveError> {
        let day = runs.iter().find_map(|run| run.stub.as_ref()).map_or(0, |stub| day_of(stub.close_time));
        if self.router.directory.cluster().is_none_or(|cluster| !cluster.restored && cluster.recovered == 0) {
            return folders.erased(day).await;
        }
        let starts =
            runs.iter().filter_map(|run| Some(day_of(tables::id_time(&tables::id_text(run.run.first_chunk()?)))));
        let (days, mut erased) = (BTreeSet::from_iter(starts.chain([day])), BTreeSet::new());
        for day in days {
            erased.extend(self.erased(folders, day).await?.names);
        }
        Ok(erased)
    }

    /// Gives the storage and the shards the records that only the other has.
    pub(crate) async fn complete_records(
        &self,
        folders: &Folders<'_>,
        day: u32,
        erased: &mut Erased,
    ) -> Result<(), ArchiveError> {
        for run_id in std::mem::take(&mut erased.unrecorded) {
            folders.note_erased_run(day, &run_id).await?;
        }
        for run_id in std::mem::take(&mut erased.unknown) {
            // The workflow id is erased, and any shard can keep the record.
            let record = Remove { workflow_id: run_id.clone(), run_id, found_on: Some(day), ..Default::default() };
            self.remove_stubs(folders.namespace, record).await?;
        }
        Ok(())
    }
}
