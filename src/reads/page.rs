//! Builds one page of a list from the records of several shards.
//!
//! The shards are merged by position in the list. Each step reads a bounded number of rows from the shard that is
//! furthest behind, until all shards have passed the end of the page, so that no shard reads far beyond it. A page ends
//! when it is full, when there are no more records, or at the caller's deadline. In the last case it keeps only the
//! matches before the position that all shards have reached, so that the next page skips nothing.
//!
//! A run moves in its list when it closes. So that the pages have it once, a run that has closed since the first page keeps the
//! position that it had then.

use std::collections::BTreeMap;

use proto::Message;
use proto::temporal::api::common::v1::Memo;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use statemachine::reject::{Decided, code};
use statemachine::tables::{List, ListId, Place, RunKey, VisibleKey};
use statemachine::time::nanos_of_timestamp;
use statemachine::{Kv, Reject, state};

use super::postings::{FIRST, after, before};
use super::query::Query;
use super::records::Records;
use super::requests::{Entry, Listed};
use super::search_attributes::{custom_kind, decode, predefined_kind, type_name};
use super::visibility::PAGE_ENTRIES_MAX;

/// A page ends with the entry that reaches this size. Clients accept responses of up to 4 MB.
pub(super) const PAGE_BYTES_MAX: usize = 2 << 20;

/// Parameters of one page.
pub struct PageRequest<'a> {
    /// Maximum number of entries.
    pub size: i32,
    /// Token of the previous page; empty for the first page.
    pub after: &'a [u8],
    /// Returns false once the caller has disconnected or its deadline has passed.
    pub in_time: &'a dyn Fn() -> bool,
    /// The time of the first page, if runs that close later are to keep their positions.
    pub as_of: Option<i64>,
    /// If this is not 0, a sorted list may return so many bytes instead of `size` entries.
    pub ahead_bytes: usize,
}

impl<'a> PageRequest<'a> {
    pub fn new(size: i32, after: &'a [u8], in_time: &'a dyn Fn() -> bool) -> Self {
        Self { size, after, in_time, as_of: None, ahead_bytes: 0 }
    }

    /// Each page of a sorted list reads all matches, so it returns those of the next pages too. Most callers want only the first,
    /// so that does it only if the order could be another one at the second.
    pub(super) fn limit(&self, query: &Query) -> Limit {
        match self.ahead_bytes > 0 && query.is_sorted() && (!self.after.is_empty() || query.may_reorder()) {
            true => Limit { entries: usize::MAX / 2, bytes: self.ahead_bytes.max(PAGE_BYTES_MAX) },
            false => Limit::of_page(self.size),
        }
    }
}

/// A page ends with the entry that reaches one of these.
#[derive(Debug, Clone, Copy)]
pub struct Limit {
    pub(super) entries: usize,
    pub(super) bytes: usize,
}

impl Limit {
    pub fn of_page(size: i32) -> Self {
        Self { entries: entries_max(size), bytes: PAGE_BYTES_MAX }
    }

    pub fn is_reached(self, entries: usize, bytes: usize) -> bool {
        entries >= self.entries || bytes >= self.bytes
    }
}

/// A page of a list. `next` is empty on the last page, and only the last page may be empty.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Page {
    pub executions: Vec<WorkflowExecutionInfo>,
    /// Keys of the executions' rows.
    pub keys: Vec<RunKey>,
    pub next: Vec<u8>,
    /// For each execution, the token of the page that begins after it.
    pub(super) tokens: Vec<Vec<u8>>,
}

/// Returns the token of the page that follows a position: the position's key, and the value of `NOW()` if the query has
/// one, so that all pages of a list have the same value.
fn token(list: &ListId, last: &Place, now: Option<i64>) -> Vec<u8> {
    let mut token = VisibleKey::at(list, last);
    token.extend(now.iter().flat_map(|now| now.to_be_bytes()));
    token
}

/// Decodes a page token to the position at which the page starts, and the value of `NOW()` on the pages before it.
pub(super) fn start_of_page(list: ListId, token: &[u8]) -> Result<(Place, Option<i64>), Reject> {
    if token.is_empty() {
        return Ok((FIRST, None));
    }
    let start = |bytes: &[u8]| {
        let key = VisibleKey::decode(bytes).ok().filter(|key| key.list == list && key.encode() == bytes)?;
        Some(after(&key.place()))
    };
    let with_time = || {
        let (key, now) = token.split_last_chunk()?;
        Some((start(key)?, Some(i64::from_be_bytes(*now))))
    };
    let decoded = start(token).map(|place| (place, None)).or_else(with_time);
    decoded.ok_or_else(|| Reject::invalid_argument("Invalid NextPageToken."))
}

impl From<Page> for Listed {
    fn from(page: Page) -> Self {
        let entry =
            |(info, next): (_, Vec<u8>)| Entry { next: next.into(), execution: Some(info), ..Default::default() };
        Self { entries: page.executions.into_iter().zip(page.tokens).map(entry).collect(), next: page.next.into() }
    }
}

pub(super) fn entries_max(page_size: i32) -> usize {
    usize::try_from(page_size).ok().filter(|size| (1..=PAGE_ENTRIES_MAX).contains(size)).unwrap_or(PAGE_ENTRIES_MAX)
}

/// Merges pages of different shards that begin at the same position. The result ends no later than either of them, because
/// the entries after a page's end are unknown.
pub(super) fn merge_pages(mut one: Listed, other: Listed, limit: Limit) -> Listed {
    let next = [one.next, other.next].into_iter().filter(|next| !next.is_empty()).min().unwrap_or_default();
    one.entries.extend(other.entries);
    one.entries.retain(|entry| next.is_empty() || entry.next <= next);
    one.entries.sort_by_cached_key(|entry| entry.next.clone());
    let (mut entries, mut bytes) = (Vec::<Entry>::new(), 0);
    for entry in one.entries {
        if let Some(last) = entries.last().filter(|_| limit.is_reached(entries.len(), bytes)) {
            return Listed { next: last.next.clone(), entries };
        }
        bytes += entry.encoded_len();
        entries.push(entry);
    }
    Listed { entries, next }
}

/// Merges the shards' records into one page.
pub(super) struct Merge<'a> {
    pub(super) namespace: &'a state::Namespace,
    pub(super) list: List,
    pub(super) query: &'a Query,
    pub(super) limit: Limit,
    pub(super) as_of: Option<i64>,
    pub(super) in_time: &'a dyn Fn() -> bool,
}

/// Progress in one shard.
struct Progress<'a> {
    records: Records<'a>,
    /// Position to continue from; `None` if no later record of the shard belongs to the page.
    next: Option<Place>,
}

/// First matches in list order: one more than the page holds, which shows whether there is a next page.
#[derive(Default)]
pub(super) struct Found<K> {
    /// The matching records by list position, each with its encoded size.
    pub(super) matches: BTreeMap<K, (WorkflowExecutionInfo, usize)>,
    bytes: usize,
}

impl<K: Ord + Clone + AsRef<[u8]>> Found<K> {
    /// Adds a match, and drops those that no longer fit into a page.
    pub(super) fn insert(&mut self, place: K, info: WorkflowExecutionInfo, limit: Limit) {
        let bytes = info.encoded_len() + place.as_ref().len();
        self.bytes += bytes;
        self.bytes -= self.matches.insert(place, (info, bytes)).map_or(0, |(_, bytes)| bytes);
        while self.is_full_without(2, limit) {
            self.pop();
        }
    }

    pub(super) fn is_past_page(&self, place: &K, limit: Limit) -> bool {
        self.matches.last_key_value().is_some_and(|(last, _)| last < place) && self.is_full_without(1, limit)
    }

    /// Drops the match beyond the page. Returns the page's last position if there was one.
    pub(super) fn end_page(&mut self, limit: Limit) -> Option<K> {
        self.is_full_without(1, limit).then(|| self.pop()).and_then(|()| self.last())
    }

    fn pop(&mut self) {
        self.bytes -= self.matches.pop_last().map_or(0, |(_, (_, bytes))| bytes);
    }

    fn last(&self) -> Option<K> {
        self.matches.last_key_value().map(|(place, _)| place.clone())
    }

    /// Returns true if the matches, not counting the last `extra`, fill a page: by their number or their size.
    fn is_full_without(&self, extra: usize, limit: Limit) -> bool {
        let extra_bytes: usize = self.matches.values().rev().take(extra).map(|(_, bytes)| bytes).sum();
        limit.is_reached(self.matches.len().saturating_sub(extra), self.bytes - extra_bytes)
    }
}

impl Merge<'_> {
    /// Builds the page that starts at `from`.
    pub(super) fn page(&self, shards: &[&dyn Kv], from: &Place) -> Decided<Page> {
        let list = self.list.id(&self.namespace.id);
        let (mut progress, mut found) = (Vec::with_capacity(shards.len()), Found::<Place>::default());
        let as_of = self.as_of.filter(|_| self.query.span().may_have_open_runs());
        for rows in shards {
            let mut records = Records::new(*rows, list, self.query)?;
            if let Some(time) = as_of {
                self.add_closed_since(records.split_off_closed_after(time), from, &mut found)?;
            }
            progress.push(Progress { records, next: Some(*from) });
        }
        let mut last = None;
        while let Some((at, behind)) = furthest_behind(&mut progress) {
            if found.is_past_page(&at, self.limit) {
                break;
            }
            if !(self.in_time)() {
                // From `at` on, a shard has unread records that may come first, so later matches are dropped.
                while found.last().is_some_and(|last| last >= at) {
                    found.pop();
                }
                if found.matches.is_empty() {
                    return Err(out_of_time().into());
                }
                last = Some(before(&at));
                break;
            }
            behind.next = behind.records.step(&at, &mut |place, info| self.add(&mut found, place, info))?;
        }
        let last = found.end_page(self.limit).or(last);
        let next = last.map(|place| token(&list, &place, self.query.now())).unwrap_or_default();
        let keys = found.matches.keys().map(RunKey::of_place).collect();
        let tokens = found.matches.keys().map(|place| token(&list, place, self.query.now())).collect();
        Ok(Page {
            executions: found.matches.into_values().map(|(info, _)| self.shown(info)).collect(),
            keys,
            next,
            tokens,
        })
    }

    /// Adds the runs that have closed since the first page, at the positions that they had as open runs.
    fn add_closed_since(&self, mut closed: Records<'_>, from: &Place, found: &mut Found<Place>) -> Decided<()> {
        let is_among_closed_runs = from[0] != 0;
        let is_complete = is_among_closed_runs
            || closed.visit_all(self.in_time, &mut |place, info| {
                let time = info.start_time.as_ref().map_or(0, nanos_of_timestamp);
                let place = VisibleKey { list: [0; 16], closed: false, time, run: RunKey::of_place(&place) }.place();
                if place >= *from {
                    self.add(found, place, info);
                }
                true
            })?;
        if is_complete { Ok(()) } else { Err(out_of_time().into()) }
    }

    /// Adds a match if it belongs to the page. Returns false if later records cannot belong to it.
    fn add(&self, found: &mut Found<Place>, place: Place, info: WorkflowExecutionInfo) -> bool {
        let belongs = !found.is_past_page(&place, self.limit);
        if belongs {
            found.insert(place, info, self.limit);
        }
        belongs
    }

    /// Prepares a record for the response. Removes search attributes that were deleted from the namespace and, for an
    /// open run, the history length, history size, transition count and duration.
    pub(super) fn shown(&self, mut info: WorkflowExecutionInfo) -> WorkflowExecutionInfo {
        info.memo.get_or_insert_with(Memo::default);
        info.root_execution = info.root_execution.or_else(|| info.execution.clone());
        let attributes = info.search_attributes.get_or_insert_with(Default::default);
        attributes.indexed_fields.retain(|name, payload| {
            let custom = || custom_kind(&self.namespace.search_attributes, name);
            let Some(kind) = predefined_kind(name).or_else(custom) else {
                return self.list == List::Operations && name == statemachine::nexus::standalone::SERVICE;
            };
            payload.metadata.insert("type".to_owned(), type_name(kind).as_bytes().to_vec().into());
            matches!(decode(payload, kind), Ok(Some(_)))
        });
        if info.close_time.is_none() {
            info.history_length = 0;
            info.history_size_bytes = 0;
            info.state_transition_count = 0;
            info.execution_duration = None;
        }
        info
    }
}

fn furthest_behind<'s, 'a>(shards: &'s mut [Progress<'a>]) -> Option<(Place, &'s mut Progress<'a>)> {
    shards.iter_mut().filter_map(|shard| Some((shard.next?, shard))).min_by_key(|(next, _)| *next)
}

pub(super) fn out_of_time() -> Reject {
    let why = "the search did not finish in time: use a longer timeout or a narrower query";
    Reject::new(code::DEADLINE_EXCEEDED, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_pages_skip_nothing_wherever_each_shard_stops() {
        let of_shard = |shard: u8, after: &[u8], size: usize| {
            let rest = Vec::from_iter((1..40_u8).filter(|at| at % 7 % 3 == shard && after < &[*at][..]));
            let entries = rest.iter().take(size).map(|at| Entry { next: vec![*at].into(), ..Default::default() });
            Listed { entries: entries.collect(), next: Vec::from_iter(rest.get(size).map(|_| rest[size - 1])).into() }
        };
        for sizes in [[5, 5, 5], [1, 5, 2], [5, 5, 1]] {
            let (mut seen, mut page) = (Vec::new(), Listed::default());
            while seen.is_empty() || !page.next.is_empty() {
                let parts = (0..).zip(sizes).map(|(shard, size)| of_shard(shard, &page.next, size));
                page = parts.fold(Listed::default(), |all, part| merge_pages(all, part, Limit::of_page(5)));
                assert!((1..=5).contains(&page.entries.len()));
                seen.extend(page.entries.iter().map(|entry| entry.next[0]));
            }
            assert_eq!(seen, Vec::from_iter(1..40), "{sizes:?}");
        }
    }

    #[test]
    fn a_page_is_full_with_its_number_of_entries_or_its_size() {
        let full_without_one = |sizes: &[usize]| {
            let mut found = Found::default();
            for (number, size) in (0..).zip(sizes) {
                let mut place = Place::default();
                place[0] = number;
                found.insert(
                    place,
                    WorkflowExecutionInfo { task_queue: "q".repeat(*size), ..Default::default() },
                    Limit::of_page(sizes.len() as i32),
                );
            }
            found.is_full_without(1, Limit::of_page(3))
        };
        assert!(!full_without_one(&[1, 1, 1]) && full_without_one(&[1, 1, 1, 1]));
        assert!(!full_without_one(&[1, PAGE_BYTES_MAX]) && full_without_one(&[PAGE_BYTES_MAX, 1]));
    }
}
