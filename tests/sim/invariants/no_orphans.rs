//! Deleted runs leave no rows behind. Rows without a run belong to a cleanup, or to the draft of a reset.

use statemachine::tables::id_text;

use crate::view::ShardView;
use crate::{Checked, require};

const NAME: &str = "no_orphans";

pub fn check(view: &ShardView<'_>) -> Checked {
    let drafts: Vec<_> = view.drafts.values().filter_map(|draft| Some(draft.run.as_ref()?.run_id.clone())).collect();
    for (key, rows) in &view.by_run {
        let is_deleted = rows.cleanup.as_ref().is_some_and(|cleanup| cleanup.deleted.is_some());
        let owners = [rows.row.is_some(), is_deleted, !drafts.is_empty() && drafts.contains(&id_text(&key.run))];
        let fits = owners.iter().filter(|owns| **owns).count() == 1 && !(rows.is_open() && rows.cleanup.is_some());
        require(fits, NAME, || format!("run, cleanup, draft: {owners:?} for {rows:?}"))?;
    }
    Ok(())
}
