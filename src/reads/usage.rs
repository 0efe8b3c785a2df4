//! Measures what a namespace stores.

use statemachine::reject::Decided;
use statemachine::tables::List;
use statemachine::{Kv, Reject, state};

use super::page::out_of_time;
use super::query::Query;
use super::records::Records;

/// Returns the size of the histories of closed workflows. Reads the record of every run.
pub fn stored_bytes(shards: &[&dyn Kv], namespace: &state::Namespace, in_time: &dyn Fn() -> bool) -> Decided<i64> {
    let query = Query::for_count("", &namespace.search_attributes, List::Workflows).map_err(Reject::from)?;
    let mut bytes = 0;
    for rows in shards {
        let is_complete =
            Records::new(*rows, List::Workflows.id(&namespace.id), &query)?.visit_all(in_time, &mut |_, info| {
                bytes += info.history_size_bytes;
                true
            })?;
        if !is_complete {
            return Err(out_of_time().into());
        }
    }
    Ok(bytes)
}
