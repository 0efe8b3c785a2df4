//! What was erased on a day. The storage and the shards both record it, because either may be set back to an earlier state.

use std::collections::BTreeSet;

use everstep_cluster::Consistency;
use everstep_reads::requests::ListErased;
use statemachine::archive::start_of;
use tokio::time::Instant;

use crate::folders::Folders;
use crate::{Archive, ArchiveError, CALL_TIMEOUT};

#[derive(Default)]
pub(crate) struct Erased {
    /// The ids of runs, and the names that stand for files which were given up.
    pub(crate) names: BTreeSet<String>,
    /// Those of `names` that only the shards have.
    pub(crate) unrecorded: Vec<String>,
    pub(crate) is_pruned: bool,
}

impl Archive {
    pub(crate) async fn erased(&self, folders: &Folders<'_>, day: u32) -> Result<Erased, ArchiveError> {
        let mut erased = Erased { names: folders.erased(day).await?, ..Default::default() };
        let mut search = ListErased { namespace_id: folders.namespace.id.clone(), day, ..Default::default() };
        loop {
            let page =
                self.router.search(search.clone(), Consistency::Linearizable, Instant::now() + CALL_TIMEOUT).await?;
            erased.unrecorded.extend(page.run_ids.into_iter().filter(|id| erased.names.insert(id.clone())));
            if page.next.is_empty() {
                return Ok(Erased { is_pruned: start_of(day) < page.pruned_until, ..erased });
            }
            search.from = page.next;
        }
    }
}
