//! Builds the pages of a list of archived runs, which the caller reads from files, the last to close first. A run may be in several
//! files. The files that one page needs have the runs of many, so their [`Matches`] serve the next pages too.
//!
//! A page token is `TAG`, the value of `NOW()`, the order, and a position. Without an ORDER BY, a position is the inverted close
//! time and the run id, so the runs that closed last come first. An archived run never changes, so neither does its position.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use proto::Message;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use statemachine::archive::File;
use statemachine::state::update::Stage;
use statemachine::state::{Namespace, Update};
use statemachine::tables::{self, List};
use statemachine::time::nanos_of_timestamp;
use statemachine::{Kv, Reject, Txn, rfc3339};

use crate::Decided;
use crate::describe::resolve;
use crate::page::{Limit, Merge, PAGE_BYTES_MAX, Page, entries_max};
use crate::query::{Comparison, Field, Filter, Query, Record, System, Times};
use crate::requests::{GetUpdate, Read, UpdateProgress};
use crate::search_attributes::Value;

const TAG: &[u8] = b"archived";
/// About what a match takes in memory, beside its position and its run.
const MATCH_BYTES: usize = 100;

/// A position, and the encoded run that has it.
type Match<'m> = (&'m Vec<u8>, &'m Vec<u8>);

/// A request for a page.
pub struct ArchivedPage<'a> {
    namespace: &'a Namespace,
    query: Query,
    /// The time by which the list begins with the newest runs, if it does. No run starts after it closes, so in such a list the
    /// newest files have the first pages. Any other list needs all files.
    newest_first: Option<System>,
    entries: usize,
    prefix: Vec<u8>,
    after: &'a [u8],
}

/// All matches of a list from one position to another.
pub struct Matches {
    after: Vec<u8>,
    /// `None`: the end of the list.
    until: Option<Vec<u8>>,
    /// The encoded runs, by position.
    runs: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
    bytes_max: usize,
}

impl Matches {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn insert(&mut self, position: Vec<u8>, run: Vec<u8>) {
        let bytes = position.len() + run.len() + MATCH_BYTES;
        self.bytes += if self.runs.insert(position, run).is_none() { bytes } else { 0 };
        while self.bytes > self.bytes_max && self.runs.len() > 1 {
            self.pop();
            self.until = self.runs.keys().next_back().cloned();
        }
    }

    fn pop(&mut self) {
        let bytes = self.runs.pop_last().map_or(0, |(position, run)| position.len() + run.len() + MATCH_BYTES);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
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
        let query = Query::for_archive(query, &namespace.search_attributes, now)?;
        let prefix = [TAG, &now.to_be_bytes(), query.order_id().as_bytes()].concat();
        if !after.is_empty() && !after.starts_with(&prefix) {
            return Err(Reject::invalid_argument("Invalid NextPageToken."));
        }
        let newest_first = match query.descends_by() {
            Some(Field::System(time @ (System::CloseTime | System::StartTime))) => Some(*time),
            _ => (!query.is_sorted()).then_some(System::CloseTime),
        };
        Ok(Self { namespace, query, newest_first, entries: entries_max(size), prefix, after })
    }

    /// Returns bytes that the pages of one list share, and that differ for the same query at another time.
    pub fn list_id(&self) -> &[u8] {
        &self.prefix
    }

    /// Returns the number of runs in a full page.
    pub fn size(&self) -> usize {
        self.entries
    }

    /// Returns the position after the runs whose time is later than this, and before all others.
    fn above(&self, time: i64) -> Option<Vec<u8>> {
        self.newest_first.map(|_| match self.query.is_sorted() {
            // This is how a sort key begins.
            true => [&self.prefix[..], &[0], &(time ^ i64::MAX).to_be_bytes()].concat(),
            false => [&self.prefix[..], &(!time).to_be_bytes()].concat(),
        })
    }

    /// Returns the time down to which the pages before have come, in a list that begins with the newest runs.
    pub fn reached(&self) -> i64 {
        let (skipped, mask) = if self.query.is_sorted() { (1, i64::MAX) } else { (0, -1) };
        let time = self.after.get(self.prefix.len() + skipped..).and_then(<[u8]>::first_chunk);
        time.filter(|_| self.newest_first.is_some()).map_or(i64::MAX, |time| i64::from_be_bytes(*time) ^ mask)
    }

    /// Returns the close times of the runs that this page and the later ones may have.
    pub fn close_times(&self) -> Times {
        let times = self.query.span().closed;
        let reached = if self.newest_first == Some(System::CloseTime) { self.reached() } else { i64::MAX };
        Times { to: times.to.min(reached), ..times }
    }

    /// Returns a test of whether a file may have runs of this page or a later one.
    pub fn needs(&self) -> impl Fn(&File) -> bool + use<> {
        fn last_start(filter: &Filter) -> i64 {
            use Comparison::{Equal, Less, LessEqual};
            match filter {
                Filter::And(parts) => parts.iter().map(last_start).fold(i64::MAX, i64::min),
                Filter::Compare(Field::System(System::StartTime), Equal | Less | LessEqual, Value::Time(time))
                | Filter::Between(Field::System(System::StartTime), _, Value::Time(time)) => rfc3339::saturate(*time),
                _ => i64::MAX,
            }
        }
        let (closed, started) = (self.close_times(), last_start(self.query.filter()).min(self.reached()));
        move |file| {
            file.first_close_time <= closed.to
                && file.last_close_time >= closed.from
                && file.first_start_time <= started
        }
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

    /// Begins to collect the matches from this page on. Those that come after the first `bytes_max` are dropped.
    pub fn no_matches(&self, bytes_max: usize) -> Matches {
        Matches { after: self.after.to_vec(), until: None, runs: BTreeMap::new(), bytes: 0, bytes_max }
    }

    pub fn add(&self, matches: &mut Matches, run: &WorkflowExecutionInfo) {
        if !self.query.matches(&Record(run)) {
            return;
        }
        let mut position = self.prefix.clone();
        match self.query.is_sorted() {
            true => self.query.write_sort_key(&Record(run), &mut position),
            false => position.extend((!run.close_time.as_ref().map_or(0, nanos_of_timestamp)).to_be_bytes()),
        }
        position.extend(run.execution.iter().flat_map(|execution| execution.run_id.bytes()));
        if position > matches.after && matches.until.as_ref().is_none_or(|until| position <= *until) {
            matches.insert(position, run.encode_to_vec());
        }
    }

    /// Returns the matches of this page, and whether they fill it.
    fn page_of<'m>(&self, matches: &'m Matches) -> (Vec<Match<'m>>, bool) {
        let (mut page, mut bytes) = (Vec::new(), 0);
        for (position, run) in matches.runs.range::<[u8], _>((Excluded(self.after), Unbounded)) {
            page.push((position, run));
            bytes += position.len() + run.len();
            if page.len() == self.entries || bytes >= PAGE_BYTES_MAX {
                return (page, true);
            }
        }
        (page, false)
    }

    /// Returns whether no run that closed at this time or earlier can get into this page.
    pub fn is_complete_above(&self, matches: &Matches, close_time: i64) -> bool {
        let ((page, is_full), above) = (self.page_of(matches), self.above(close_time));
        is_full && page.last().zip(above).is_some_and(|((last, _), above)| **last < above)
    }

    /// Returns whether the matches have no room for any run that closed at this time or earlier.
    pub fn is_full_above(&self, matches: &Matches, close_time: i64) -> bool {
        matches.until.as_ref().zip(self.above(close_time)).is_some_and(|(until, above)| *until < above)
    }

    /// Returns whether a page without the runs that closed at this time or earlier would get the list further.
    pub fn may_end_above(&self, close_time: i64) -> bool {
        self.above(close_time).is_some_and(|above| above.as_slice() > self.after)
    }

    /// Ends the matches before the runs that closed at this time or earlier, of which some were not added.
    pub fn end_above(&self, matches: &mut Matches, close_time: i64) {
        let above = self.above(close_time).expect("only a list that begins with the newest runs ends early");
        while matches.runs.keys().next_back().is_some_and(|last| *last > above) {
            matches.pop();
        }
        matches.until = matches.until.take().into_iter().chain([above]).min();
    }

    /// Returns whether matches that were collected for an earlier page have all of this one.
    pub fn is_within(&self, matches: &Matches) -> bool {
        let is_later = !self.after.is_empty() && matches.after.as_slice() <= self.after;
        is_later && (matches.until.is_none() || self.page_of(matches).1)
    }

    pub fn finish(&self, matches: &Matches) -> Page {
        let (page, _) = self.page_of(matches);
        let last = page.last().map(|(last, _)| *last).filter(|last| matches.runs.keys().next_back() != Some(last));
        let (Self { namespace, query, .. }, limit) = (self, Limit::of_page(0));
        let merge = Merge { namespace, list: List::Workflows, query, limit, as_of: None, in_time: &|| true };
        let decode = |run: &[u8]| WorkflowExecutionInfo::decode(run).expect("it was encoded here");
        let executions = page.iter().map(|(_, run)| merge.shown(decode(run))).collect();
        Page { executions, next: last.or(matches.until.as_ref()).cloned().unwrap_or_default(), ..Page::default() }
    }
}

/// Reads an update of an archived run. A record has no rows of updates, so this makes one from the history.
pub fn update(rows: &dyn Kv, read: &GetUpdate) -> Decided<UpdateProgress> {
    let (key, run) = resolve(rows, &read.namespace_id, &read.workflow_id, &read.run_id)?;
    let (mut with_row, mut next, mut accepted_event_id) = (Txn::new(rows), 1, 0);
    while next < run.next_event_id
        && let Some(batch) = tables::read_batches(rows, key, next, run.next_event_id, 1)?.pop()
    {
        next = batch.end_event_id()?;
        for event in batch.events()? {
            let (update_id, stage) = match event.attributes {
                Some(Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(it)) => {
                    (it.protocol_instance_id, Stage::Accepted)
                }
                Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(it)) => {
                    (it.meta.unwrap_or_default().update_id, Stage::Completed)
                }
                _ => continue,
            };
            if update_id == read.update_id {
                accepted_event_id = if stage == Stage::Accepted { event.event_id } else { accepted_event_id };
                let (stage, completed_event_id) = (stage.into(), event.event_id);
                let row = Update { update_id, stage, accepted_event_id, completed_event_id, ..Default::default() };
                tables::put_update(&mut with_row, key, &row);
            }
        }
    }
    read.run(&with_row, &|| true)
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::WorkflowExecution;
    use statemachine::time::timestamp;

    use super::*;

    /// Files overlap in time, and some runs are in two.
    const FILES: [&[i64]; 4] = [&[3, 8, 9], &[6, 8], &[2, 5, 6], &[1, 4]];

    fn start_time(close_time: i64) -> i64 {
        if close_time % 2 == 0 { close_time / 2 } else { close_time }
    }

    fn run(close_time: i64) -> WorkflowExecutionInfo {
        let execution =
            Some(WorkflowExecution { workflow_id: format!("w{}", close_time % 3), run_id: close_time.to_string() });
        let [start_time, close_time] = [start_time(close_time), close_time].map(|time| Some(timestamp(time)));
        WorkflowExecutionInfo { execution, start_time, close_time, ..Default::default() }
    }

    fn collect(page: &ArchivedPage<'_>, bytes_max: usize, is_in_a_hurry: bool) -> Matches {
        let (mut matches, needs) = (page.no_matches(bytes_max), page.needs());
        let row = |times: &[i64]| File {
            first_close_time: times[0],
            last_close_time: times[times.len() - 1],
            first_start_time: times.iter().copied().map(start_time).fold(i64::MAX, i64::min),
            ..File::default()
        };
        for (read, file) in FILES.into_iter().filter(|file| needs(&row(file))).enumerate() {
            let last = row(file).last_close_time;
            let is_enough = page.is_complete_above(&matches, last) || page.is_full_above(&matches, last);
            if is_enough || is_in_a_hurry && read > 0 && page.may_end_above(last) {
                page.end_above(&mut matches, last);
                break;
            }
            file.iter().for_each(|time| page.add(&mut matches, &run(*time)));
        }
        matches
    }

    /// Returns the run ids of all pages, and how often files were read for them.
    fn list(query: &str, size: i32, bytes_max: usize, is_in_a_hurry: bool) -> (String, usize) {
        let (namespace, mut token, mut seen) = (Namespace::default(), Vec::new(), String::new());
        let (mut kept, mut scans) = (None, 0);
        loop {
            let page = ArchivedPage::new(&namespace, query, (size, &token), 0).expect("the query is valid");
            let matches = kept.filter(|kept| page.is_within(kept)).unwrap_or_else(|| {
                scans += 1;
                collect(&page, bytes_max, is_in_a_hurry)
            });
            let Page { executions, next, .. } = page.finish(&matches);
            assert!(executions.len() <= size as usize);
            seen.extend(executions.into_iter().filter_map(|run| Some(run.execution?.run_id)));
            if next.is_empty() {
                return (seen, scans);
            }
            (token, kept) = (next, Some(matches));
        }
    }

    #[test]
    fn pages_have_each_match_once_wherever_they_end() {
        let orders = [
            ("", "98654321"),
            ("WorkflowId = 'w1'", "41"),
            ("StartTime <= 2", "421"),
            ("ORDER BY CloseTime DESC", "98654321"),
            ("ORDER BY CloseTime", "12345689"),
            ("ORDER BY StartTime DESC", "95836412"),
            ("WorkflowId != 'w1' ORDER BY WorkflowId, CloseTime", "369258"),
        ];
        for (size, is_in_a_hurry) in (1..9).flat_map(|size| [(size, false), (size, true)]) {
            for ((query, expected), bytes_max) in orders.iter().flat_map(|it| [0, 600, usize::MAX].map(|max| (it, max)))
            {
                assert_eq!(list(query, size, bytes_max, is_in_a_hurry).0, *expected, "{query} {size} {bytes_max}");
            }
        }
    }

    #[test]
    fn the_files_of_a_sorted_list_are_read_once_for_all_pages() {
        assert_eq!(list("ORDER BY WorkflowId", 1, usize::MAX, false).1, 1);
    }
}
