//! Builds one page of a list of archived runs, which the caller reads from files. A run may be in several files.
//!
//! A page token is `TAG`, the value of `NOW()`, the order, and a position. Without an ORDER BY, a position is the inverted close
//! time and the run id, so the runs that closed last come first.

use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use statemachine::Reject;
use statemachine::state::Namespace;
use statemachine::tables::List;
use statemachine::time::nanos_of_timestamp;

use crate::page::{Found, Merge, Page, entries_max};
use crate::query::{Comparison, Field, Filter, Query, Record, System, Times};
use crate::search_attributes::Value;

const TAG: &[u8] = b"archived";

pub struct ArchivedPage<'a> {
    namespace: &'a Namespace,
    query: Query,
    entries: usize,
    prefix: Vec<u8>,
    after: &'a [u8],
    found: Found<Vec<u8>>,
}

impl<'a> ArchivedPage<'a> {
    /// `now` is the value of `NOW()` if this is the first page.
    pub fn new(
        namespace: &'a Namespace,
        query: &str,
        (size, after): (i32, &'a [u8]),
        now: i64,
    ) -> Result<Self, Reject> {
        let now = after.strip_prefix(TAG).and_then(<[u8]>::first_chunk).map_or(now, |time| i64::from_be_bytes(*time));
        let query = Query::for_page_at(query, &namespace.search_attributes, List::Workflows, now)?;
        let prefix = [TAG, &now.to_be_bytes(), query.order_id().as_bytes()].concat();
        if !after.is_empty() && !after.starts_with(&prefix) {
            return Err(Reject::invalid_argument("Invalid NextPageToken."));
        }
        Ok(Self { namespace, query, entries: entries_max(size), prefix, after, found: Found::default() })
    }

    /// Returns the close times of the runs that the page may have.
    pub fn close_times(&self) -> Times {
        let position = self.after.get(self.prefix.len()..).filter(|_| !self.query.is_sorted());
        let reached = position.and_then(<[u8]>::first_chunk).map_or(i64::MAX, |time| !i64::from_be_bytes(*time));
        let times = self.query.span().closed;
        Times { to: times.to.min(reached), ..times }
    }

    /// Returns the workflow id that all matches have, if the query names one.
    pub fn workflow_id(&self) -> Option<String> {
        fn of(filter: &Filter) -> Option<String> {
            match filter {
                Filter::And(parts) => parts.iter().find_map(of),
                Filter::Compare(Field::System(System::WorkflowId), Comparison::Equal, Value::Text(id)) => {
                    Some(id.to_string())
                }
                _ => None,
            }
        }
        of(self.query.filter())
    }

    /// Returns the position after the runs that closed later than this, and before all others.
    fn above(&self, close_time: i64) -> Vec<u8> {
        [&self.prefix[..], &(!close_time).to_be_bytes()].concat()
    }

    pub fn add(&mut self, run: WorkflowExecutionInfo) {
        if !self.query.matches(&Record(&run)) {
            return;
        }
        let mut position = self.prefix.clone();
        match self.query.is_sorted() {
            true => self.query.write_sort_key(&Record(&run), &mut position),
            false => position = self.above(run.close_time.as_ref().map_or(0, nanos_of_timestamp)),
        }
        position.extend(run.execution.iter().flat_map(|execution| execution.run_id.bytes()));
        if position.as_slice() > self.after && !self.found.is_past_page(&position, self.entries) {
            self.found.insert(position, run, self.entries);
        }
    }

    /// Returns whether the runs that closed later than this fill the page.
    pub fn is_complete_above(&self, close_time: i64) -> bool {
        !self.query.is_sorted() && self.found.is_past_page(&self.above(close_time), self.entries)
    }

    /// Returns whether a page of only the runs that closed later than this would get the list further.
    pub fn may_end_above(&self, close_time: i64) -> bool {
        !self.query.is_sorted() && self.above(close_time).as_slice() > self.after
    }

    /// `unread` is the latest close time of the runs that were not added, if there are any.
    pub fn finish(mut self, unread: Option<i64>) -> Page {
        let (full, reached) = (self.found.end_page(self.entries), unread.map(|time| self.above(time)));
        self.found.matches.retain(|position, _| reached.as_ref().is_none_or(|reached| position < reached));
        let Self { namespace, query, entries, found, .. } = self;
        let merge = Merge { namespace, list: List::Workflows, query: &query, entries, in_time: &|| true };
        let executions = found.matches.into_values().map(|(run, _)| merge.shown(run)).collect();
        Page { executions, next: full.into_iter().chain(reached).min().unwrap_or_default(), ..Page::default() }
    }
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::WorkflowExecution;
    use statemachine::time::timestamp;

    use super::*;

    /// Files overlap in time, and some runs are in two.
    const FILES: [&[i64]; 4] = [&[3, 8, 9], &[6, 8], &[2, 5, 6], &[1, 4]];

    fn run(close_time: i64) -> WorkflowExecutionInfo {
        let execution =
            Some(WorkflowExecution { workflow_id: format!("w{}", close_time % 3), run_id: close_time.to_string() });
        WorkflowExecutionInfo { execution, close_time: Some(timestamp(close_time)), ..Default::default() }
    }

    fn list(query: &str, size: i32, is_in_a_hurry: bool) -> String {
        let (namespace, mut token, mut seen) = (Namespace::default(), Vec::new(), String::new());
        loop {
            let mut page = ArchivedPage::new(&namespace, query, (size, &token), 0).expect("the query is valid");
            let (mut unread, to) = (None, page.close_times().to);
            for (read, file) in FILES.iter().filter(|file| file[0] <= to).enumerate() {
                let last = file[file.len() - 1];
                if page.is_complete_above(last) || is_in_a_hurry && read > 0 && page.may_end_above(last) {
                    unread = Some(last);
                    break;
                }
                file.iter().for_each(|time| page.add(run(*time)));
            }
            let Page { executions, next, .. } = page.finish(unread);
            seen.extend(executions.into_iter().filter_map(|run| Some(run.execution?.run_id)));
            if next.is_empty() {
                return seen;
            }
            token = next;
        }
    }

    #[test]
    fn pages_have_each_match_once_wherever_they_end() {
        for (size, is_in_a_hurry) in (1..9).flat_map(|size| [(size, false), (size, true)]) {
            assert_eq!(list("", size, is_in_a_hurry), "98654321");
            assert_eq!(list("WorkflowId = 'w1'", size, is_in_a_hurry), "41");
            assert_eq!(list("WorkflowId != 'w1' ORDER BY WorkflowId, CloseTime", size, is_in_a_hurry), "369258");
        }
    }
}
