//! The workflow list's search, filters, columns and sort order. All are URL parameters, so a list can be shared as a
//! link.

use std::time::{Duration, SystemTime};

use chrono::{DateTime, DurationRound, SecondsFormat, TimeDelta, Utc};
use serde::Deserialize;

use super::columns;
use crate::input;
use crate::link::Link;
use crate::pages::parts::{quoted, workflows_link};

/// Options of the "started within" filter: the URL value and the label.
pub(super) const PERIODS: [(&str, &str); 5] =
    [("", "any time"), ("1h", "last hour"), ("24h", "last day"), ("7d", "last week"), ("30d", "last month")];
/// Search text that contains one of these operators is treated as a visibility query, not as plain text.
const QUERY_SIGNS: [&str; 10] =
    ["=", " like ", "<", ">", " in ", " in(", " is ", " between ", " starts_with ", " contains "];

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Search {
    /// A visibility query, or part of a workflow id or type.
    pub(super) query: String,
    pub(super) status: String,
    /// Show only workflows that started within this period, such as `24h`.
    pub(super) within: String,
    /// Comma-separated column keys. Empty means the default columns.
    pub(super) columns: String,
    /// Key of the sort column, with a leading `-` for descending order. Empty means by start time, newest first.
    pub(super) sort: String,
    pub(super) page: String,
}

impl Search {
    /// Returns the link to the first page of this search's results.
    pub(super) fn link(&self, namespace: &str) -> Link {
        let link = workflows_link(namespace).with("query", &self.query).with("status", &self.status);
        link.with("within", &self.within).with("columns", &self.columns).with("sort", &self.sort)
    }

    /// Returns the search as a visibility query, without the status filter.
    pub(super) fn condition(&self) -> String {
        let text = condition(split_order(&self.query).0);
        let since = everstep_base::config::duration::parse(&self.within).ok().and_then(since);
        match (text.is_empty(), since) {
            (_, None) => text,
            (true, Some(since)) => format!("StartTime >= '{since}'"),
            (false, Some(since)) => format!("({text}) AND StartTime >= '{since}'"),
        }
    }

    /// Like [`Self::full_query`], with the ORDER BY that only a list takes.
    pub(super) fn list_query(&self) -> String {
        format!("{} {}", self.full_query(), self.order()).trim().into()
    }

    /// Returns the ORDER BY that was typed, or else that of the sort column.
    fn order(&self) -> String {
        let (key, direction) = self.sort.strip_prefix('-').map_or((&*self.sort, "ASC"), |key| (key, "DESC"));
        match split_order(&self.query).1 {
            // A running workflow has no duration to sort by, but shows the time since its start.
            "" if key == "duration" => {
                format!(
                    "ORDER BY ExecutionDuration {direction}, StartTime {}",
                    if direction == "ASC" { "DESC" } else { "ASC" }
                )
            }
            "" if !key.is_empty() => format!("ORDER BY `{}` {direction}", columns::attribute(key).replace('`', "")),
            typed => typed.into(),
        }
    }

    /// Returns the first page of this search in another order.
    pub(super) fn sorted(&self, sort: String) -> Self {
        Self { query: split_order(&self.query).0.trim().into(), sort, page: String::new(), ..self.clone() }
    }

    /// Returns the search as a visibility query, including the status filter.
    pub(super) fn full_query(&self) -> String {
        let condition = self.condition();
        match (condition.is_empty(), self.status.as_str()) {
            (_, "") => condition,
            (true, status) => format!("ExecutionStatus = {}", quoted(status)),
            (false, status) => format!("({condition}) AND ExecutionStatus = {}", quoted(status)),
        }
    }
}

/// Splits search text before an ORDER BY at its end.
fn split_order(text: &str) -> (&str, &str) {
    let is_clause = |(before, rest): &(&str, &str)| {
        let mut words = rest.split_whitespace().map(str::to_lowercase);
        ["order", "by"].into_iter().all(|word| words.next().is_some_and(|found| found == word))
            && !rest.contains(['\'', '"'])
            && !before.ends_with(char::is_alphanumeric)
    };
    text.to_ascii_lowercase()
        .rmatch_indices("order")
        .map(|(at, _)| text.split_at(at))
        .find(is_clause)
        .unwrap_or((text, ""))
}

/// Returns the time `age` ago, rounded down to a minute so that the query does not change with every live update.
fn since(age: Duration) -> Option<String> {
    let time = DateTime::<Utc>::from(SystemTime::now().checked_sub(age)?);
    Some(time.duration_trunc(TimeDelta::minutes(1)).ok()?.to_rfc3339_opts(SecondsFormat::Secs, true))
}

/// Turns search text into a visibility query. Text that is already a query is passed on; otherwise each word must occur
/// in the workflow id or type.
fn condition(text: &str) -> String {
    let text = text.trim();
    let lower = text.to_lowercase();
    let is_quoted = text.len() > 1 && text.starts_with('"') && text.ends_with('"');
    if text.is_empty() || !is_quoted && QUERY_SIGNS.iter().any(|sign| lower.contains(sign)) {
        return with_standard_times(text);
    }
    let contains = |word: &str| format!("WorkflowId CONTAINS {0} OR WorkflowType CONTAINS {0}", quoted(word));
    let wanted = if is_quoted { &text[1..text.len() - 1] } else { text };
    match is_quoted || !text.contains(char::is_whitespace) {
        true => format!("{} OR RunId = {}", contains(wanted), quoted(wanted)),
        false => text.split_whitespace().map(|word| format!("({})", contains(word))).collect::<Vec<_>>().join(" AND "),
    }
}

/// Converts quoted times in a query from the web UI's display format to RFC 3339, so that users can paste them from a
/// page.
fn with_standard_times(query: &str) -> String {
    let replaced = |query: String, quote: &str| {
        let parts = query.split(quote).map(|part| input::shown_time(part).unwrap_or_else(|| part.to_owned()));
        parts.collect::<Vec<_>>().join(quote)
    };
    ["'", "\""].into_iter().fold(query.to_owned(), replaced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_text_becomes_a_query() {
        assert_eq!(condition(" "), "");
        assert_eq!(condition("Amount > 5"), "Amount > 5");
        let expected = "WorkflowId CONTAINS 'it\\'s' OR WorkflowType CONTAINS 'it\\'s' OR RunId = 'it\\'s'";
        assert_eq!(condition("it's"), expected);
        assert!(condition("order 4711").contains("WorkflowType CONTAINS 'order') AND (WorkflowId CONTAINS '4711'"));
        assert_eq!(condition("StartTime > '2026-03-01 09:30:00 UTC+1'"), "StartTime > '2026-03-01T09:30:00+01:00'");
        assert!(condition("\"a=b\"").starts_with("WorkflowId CONTAINS 'a=b' OR"));
    }

    #[test]
    fn an_order_stays_at_the_end_of_a_list_query() {
        let search = Search { query: "A like 'x%' order by B".into(), status: "Failed".into(), ..Search::default() };
        assert_eq!(search.list_query(), "(A like 'x%') AND ExecutionStatus = 'Failed' order by B");
        assert_eq!(search.condition(), "A like 'x%'");
        assert_eq!(split_order("A = 'order by phone'").1, "");
        assert_eq!(split_order("A = 1 ORDER  BY OrderId"), ("A = 1 ", "ORDER  BY OrderId"));
        assert_eq!(search.sorted("-id".into()).order(), "ORDER BY `WorkflowId` DESC");
        assert_eq!(search.sorted("-duration".into()).order(), "ORDER BY ExecutionDuration DESC, StartTime ASC");
    }

    #[test]
    fn status_and_period_are_added() {
        let search = Search { query: "A = 1 OR B = 2".into(), status: "Failed".into(), ..Search::default() };
        assert_eq!(search.full_query(), "(A = 1 OR B = 2) AND ExecutionStatus = 'Failed'");
        let search = Search { within: "1h".into(), ..Search::default() };
        assert!(search.full_query().starts_with("StartTime >= '2"), "{}", search.full_query());
    }
}
