//! Builds one page of a list with an ORDER BY. It reads all matches, and keeps only the best page of them, so a page is
//! either exact or an error. A run that has closed since the first page is sorted as an open one.
//!
//! A page token is `TAG`, the value of `NOW()`, the order, the sort key and the run's key. The tokens of a list sort like
//! its entries.

use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use statemachine::reject::Decided;
use statemachine::tables::RunKey;
use statemachine::time::nanos_of_timestamp;
use statemachine::{Kv, Reject};

use crate::page::{Found, Merge, Page};
use crate::query::Record;
use crate::records::Records;

/// The tokens of unsorted lists begin otherwise.
const TAG: &[u8] = b"sorted";
/// The end of a position that identifies its run.
const RUN_KEY_BYTES: usize = 18;

/// Returns the value of `NOW()` in the token of a sorted list, or `None` for any other token.
pub(crate) fn time_in(token: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(*token.strip_prefix(TAG)?.first_chunk()?))
}

impl Merge<'_> {
    /// Returns a run as it was at the first page, if it has closed since.
    fn as_open(&self, info: &WorkflowExecutionInfo) -> Option<WorkflowExecutionInfo> {
        (nanos_of_timestamp(info.close_time.as_ref()?) > self.as_of?).then(|| WorkflowExecutionInfo {
            close_time: None,
            status: Status::Running.into(),
            ..info.clone()
        })
    }

    pub(crate) fn sorted_page(&self, shards: &[&dyn Kv], after: &[u8]) -> Decided<Page> {
        let prefix =
            [TAG, &self.query.now().unwrap_or_default().to_be_bytes(), self.query.order_id().as_bytes()].concat();
        if !after.is_empty() && !after.starts_with(&prefix) {
            return Err(Reject::invalid_argument("Invalid NextPageToken.").into());
        }
        let (mut found, mut token) = (Found::<Vec<u8>>::default(), Vec::new());
        for rows in shards {
            let is_complete = Records::new(*rows, self.list.id(&self.namespace.id), self.query)?.visit_all(
                self.in_time,
                &mut |place, info| {
                    token.clone_from(&prefix);
                    self.query.write_sort_key(&Record(self.as_open(&info).as_ref().unwrap_or(&info)), &mut token);
                    token.extend(&place[place.len() - RUN_KEY_BYTES..]);
                    if token.as_slice() > after && !found.is_past_page(&token, self.limit) {
                        found.insert(token.clone(), info, self.limit);
                    }
                    true
                },
            )?;
            if !is_complete {
                return Err(crate::page::out_of_time().into());
            }
        }
        let next = found.end_page(self.limit).unwrap_or_default();
        let (tokens, executions): (Vec<_>, _) =
            found.matches.into_iter().map(|(token, (info, _))| (token, self.shown(info))).unzip();
        let keys = tokens.iter().filter_map(|token| token.last_chunk()).map(RunKey::of_place).collect();
        Ok(Page { executions, keys, next, tokens })
    }
}
