//! Contents of a list of workflows. All of it is in the link to the page, so it can be shared.

use std::time::{Duration, SystemTime};

use chrono::{DateTime, DurationRound, SecondsFormat, TimeDelta, Utc};
use serde::Deserialize;

use crate::web::input;
use crate::web::link::Link;
use crate::web::pages::parts::{quoted, workflows_link};

/// Periods to choose from, with their names.
pub(super) const PERIODS: [(&str, &str); 5] =
    [("", "any time"), ("1h", "last hour"), ("24h", "last day"), ("7d", "last week"), ("30d", "last month")];
/// Signs that only queries contain.
const QUERY_SIGNS: [&str; 9] = ["=", "<", ">", " in ", " in(", " is ", " between ", " starts_with ", " contains "];

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(in crate::web) struct Search {
    /// A query, or a part of an id or type.
    pub(super) query: String,
    pub(super) status: String,
    /// Maximum age of the start.
    pub(super) within: String,
    /// Names of columns, separated by commas. Empty: the usual ones.
    pub(super) columns: String,
    /// Column by which the list is sorted, after `-` if descending. Empty: by start, newest first.
    pub(super) sort: String,
    pub(super) page: String,
}

impl Search {
    /// Returns the link to the first page.
    pub(super) fn link(&self, namespace: &str) -> Link {
        let link = workflows_link(namespace).with("query", &self.query).with("status", &self.status);
        link.with("within", &self.within).with("columns", &self.columns).with("sort", &self.sort)
    }

    /// Returns the query for workflows of every status.
    pub(super) fn condition(&self) -> String {
        let text = condition(&self.query);
        let since = crate::config::duration::parse(&self.within).ok().and_then(since);
        match (text.is_empty(), since) {
            (_, None) => text,
            (true, Some(since)) => format!("StartTime >= '{since}'"),
            (false, Some(since)) => format!("({text}) AND StartTime >= '{since}'"),
        }
    }

    /// Returns the query for the workflows in the list.
    pub(super) fn full_query(&self) -> String {
        let condition = self.condition();
        match (condition.is_empty(), self.status.as_str()) {
            (_, "") => condition,
            (true, status) => format!("ExecutionStatus = {}", quoted(status)),
            (false, status) => format!("({condition}) AND ExecutionStatus = {}", quoted(status)),
        }
    }
}

/// Returns the time in whole minutes, so that a page stays the same for a while.
fn since(age: Duration) -> Option<String> {
    let time = DateTime::<Utc>::from(SystemTime::now().checked_sub(age)?);
    Some(time.duration_trunc(TimeDelta::minutes(1)).ok()?.to_rfc3339_opts(SecondsFormat::Secs, true))
}

/// Turns what a user has entered into a query. Each word of a text without any syntax is looked for in ids and types.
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

/// Replaces the times in a query that were copied from a page.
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
    fn status_and_period_are_added() {
        let search = Search { query: "A = 1 OR B = 2".into(), status: "Failed".into(), ..Search::default() };
        assert_eq!(search.full_query(), "(A = 1 OR B = 2) AND ExecutionStatus = 'Failed'");
        let search = Search { within: "1h".into(), ..Search::default() };
        assert!(search.full_query().starts_with("StartTime >= '2"), "{}", search.full_query());
    }
}
