//! Lists and counts.

use std::time::{Duration, Instant};

use statemachine::tables::List;
use statemachine::{Kv, Reject};

use super::list_page::Filter;
use super::{
    Cost, CountMatches, CountStoredBytes, CountTrend, InTime, ListPage, Listed, Read, Search, StatusCounts, Total,
    TrendCounts, open, required,
};
use crate::page::{Limit, PageRequest, merge_pages};
use crate::query::Query;
use crate::trend::{PERIODS, Trend};
use crate::{Decided, count, schedules, usage, visibility};

/// Time limit for scanning a namespace's runs for the web UI. Runs not reached by then are left out, and the result is
/// marked as incomplete.
const SCAN_TIME: Duration = Duration::from_secs(4);

fn request<'a>(page: &'a ListPage, in_time: InTime<'a>) -> PageRequest<'a> {
    let ahead_bytes = page.ahead_bytes as usize;
    PageRequest { as_of: page.as_of, ahead_bytes, ..PageRequest::new(page.size, &page.after, in_time) }
}

impl Read for ListPage {
    type Output = Listed;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        self.scope.as_ref().map_or("", |scope| &scope.namespace_id)
    }

    fn run(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Self::Output> {
        self.run_all(&[rows], in_time)
    }
}

impl Search for ListPage {
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output {
        let sorted = || {
            let (Ok((namespace, list, now)), Some(Filter::Query(text))) = (open(self.scope.as_ref()), &self.filter)
            else {
                return None;
            };
            Some(
                request(self, &|| true).limit(&Query::for_page_at(text, &namespace.search_attributes, list, now).ok()?),
            )
        };
        merge_pages(one, other, sorted().unwrap_or(Limit::of_page(self.size)))
    }

    fn run_all(&self, shards: &[&dyn Kv], in_time: InTime<'_>) -> Decided<Self::Output> {
        let (namespace, list, now) = open(self.scope.as_ref())?;
        let request = request(self, in_time);
        let page = match required(self.filter.as_ref())? {
            Filter::Query(query) if list == List::Schedules => {
                return schedules::Search::new(shards, &namespace, query, now)?.list(&request);
            }
            Filter::Query(query) => visibility::list_at(shards, (&namespace, list), (query, now), &request),
            Filter::Open(filter) => visibility::list_open(shards, &namespace, filter, &request),
            Filter::Closed(filter) => visibility::list_closed(shards, &namespace, filter, &request),
        };
        Ok(page?.into())
    }
}

impl Read for CountMatches {
    type Output = StatusCounts;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        self.scope.as_ref().map_or("", |scope| &scope.namespace_id)
    }

    fn run(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Self::Output> {
        let (namespace, list, now) = open(self.scope.as_ref())?;
        if list == List::Schedules {
            // Counts can only be grouped by ExecutionStatus, which a query for schedules may not name.
            let count = schedules::Search::new(&[rows], &namespace, &self.query, now)?.count(in_time)?;
            return Ok(StatusCounts { count, ..Default::default() });
        }
        let query = Query::for_count_at(&self.query, &namespace.search_attributes, list, now).map_err(Reject::from)?;
        count::count_of(&[rows], (&namespace, list), &query, in_time)
    }
}

impl Search for CountMatches {
    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        other.by_status.into_iter().for_each(|(status, count)| *one.by_status.entry(status).or_default() += count);
        other.by_value.into_iter().for_each(|(value, count)| *one.by_value.entry(value).or_default() += count);
        StatusCounts { count: one.count + other.count, ..one }
    }
}

impl Read for CountStoredBytes {
    type Output = Total;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        self.scope.as_ref().map_or("", |scope| &scope.namespace_id)
    }

    fn run(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Self::Output> {
        Ok(Total { value: usage::stored_bytes(&[rows], &open(self.scope.as_ref())?.0, in_time)? })
    }
}

impl Read for CountTrend {
    type Output = TrendCounts;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        self.scope.as_ref().map_or("", |scope| &scope.namespace_id)
    }

    fn run(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Self::Output> {
        self.run_all(&[rows], in_time)
    }
}

impl Search for CountTrend {
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output {
        let add =
            |a: &[u64], b: &[u64]| (0..PERIODS).map(|at| a.get(at).into_iter().chain(b.get(at)).sum::<u64>()).collect();
        TrendCounts {
            started: add(&one.started, &other.started),
            failed: add(&one.failed, &other.failed),
            counted_from: one.counted_from.max(other.counted_from),
        }
    }

    fn run_all(&self, shards: &[&dyn Kv], in_time: InTime<'_>) -> Decided<Self::Output> {
        let (namespace, _, now) = open(self.scope.as_ref())?;
        let mut trend = Trend::until(now);
        for (rows, closed) in shards.iter().flat_map(|rows| [(rows, false), (rows, true)]) {
            trend.count(*rows, &namespace, closed, &share(2 * shards.len(), in_time))?;
        }
        Ok(TrendCounts { started: trend.started.into(), failed: trend.failed.into(), counted_from: trend.counted_from })
    }
}

/// Returns a "may continue" check for one part of a scan, which gets 1/`parts` of `SCAN_TIME` from now.
pub(super) fn share(parts: usize, in_time: InTime<'_>) -> impl Fn() -> bool + '_ {
    let end = Instant::now() + SCAN_TIME.div_f64(parts as f64);
    move || Instant::now() < end && in_time()
}
