//! Visibility query language, compared with a real server by the golden scenarios of the family `list`.
//!
//! ```text
//!   text ─► lexer ─► parser ─► ast ─► check (names, operators, literals) ─► filter ─► matches(record)?
//! ```
//!
//! Errors have Temporal's texts and positions. The length of the text, the nesting and the lists are limited.

mod archived;
mod ast;
mod check;
mod filter;
mod lexer;
mod like;
pub mod literal;
mod now;
mod order;
mod parser;
mod record;
#[cfg(test)]
mod refused_test;
mod span;
#[cfg(test)]
mod tests;
mod workers;

use std::collections::BTreeMap;
use std::fmt;

pub use check::DIVISION;
use everstep_base::clock;
pub use filter::{Comparison, Field, Filter, System, has_part};
use proto::temporal::api::enums::v1::IndexedValueType;
pub use record::Record;
pub use span::{Span, Times};
use statemachine::Reject;
use statemachine::tables::List;
pub use workers::WorkerQuery;

/// Maximum length of a query.
pub const QUERY_BYTES_MAX: usize = 64 << 10;
/// Maximum nesting of parentheses, NOTs and signs.
pub const NESTING_MAX: usize = 100;
/// Maximum number of values in a list.
pub const TUPLE_VALUES_MAX: usize = 1000;

/// Error of a query, without the prefix `invalid query: `.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invalid(String);

impl Invalid {
    fn malformed(why: impl fmt::Display) -> Self {
        Self(format!("malformed SQL query: {why}"))
    }

    fn unsupported(what: impl fmt::Display) -> Self {
        Self(format!("operation is not supported: {what}"))
    }

    fn expression(why: impl fmt::Display) -> Self {
        Self(format!("invalid expression: {why}"))
    }
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<Invalid> for Reject {
    fn from(invalid: Invalid) -> Self {
        Self::invalid_argument(format!("invalid query: {invalid}"))
    }
}

/// A checked query.
#[derive(Debug, Clone, PartialEq)]
pub struct Query {
    filter: Filter,
    group: Option<Field>,
    order: Vec<order::SortField>,
    /// The value of `NOW()`, if the query contains it.
    now: Option<i64>,
}

impl Query {
    /// Checks the query of a list. `custom` are the namespace's own attributes.
    pub fn for_list(text: &str, custom: &BTreeMap<String, i32>, list: List) -> Result<Self, Invalid> {
        Self::for_list_at(text, custom, list, clock::now())
    }

    /// Like [`Query::for_list`], with the given time as the value of `NOW()`.
    pub fn for_list_at(text: &str, custom: &BTreeMap<String, i32>, list: List, now: i64) -> Result<Self, Invalid> {
        Some(Self::for_page_at(text, custom, list, now)?)
            .filter(|query| !query.is_sorted())
            .ok_or_else(|| Invalid::unsupported("'ORDER BY' clause"))
    }

    /// Like [`Query::for_list_at`], but accepts an ORDER BY.
    pub fn for_page_at(text: &str, custom: &BTreeMap<String, i32>, list: List, now: i64) -> Result<Self, Invalid> {
        let query = Self::for_count_at(text, custom, list, now)?;
        if query.group.is_some() {
            return Err(Invalid::unsupported("'GROUP BY' clause"));
        }
        Ok(query)
    }

    /// Checks the query of a count, which may have a GROUP BY.
    pub fn for_count(text: &str, custom: &BTreeMap<String, i32>, list: List) -> Result<Self, Invalid> {
        Self::for_count_at(text, custom, list, clock::now())
    }

    /// Builds a query from conditions that must all hold. Like any other query, it hides runs that have a namespace
    /// division.
    pub fn of(mut conditions: Vec<Filter>) -> Self {
        conditions.push(undivided());
        Self { filter: Filter::And(conditions), group: None, order: Vec::new(), now: None }
    }

    pub(crate) fn for_count_at(
        text: &str,
        custom: &BTreeMap<String, i32>,
        list: List,
        now: i64,
    ) -> Result<Self, Invalid> {
        Self::check(&parser::parse(text)?, custom, list, now)
    }

    fn check(
        statement: &ast::Statement,
        custom: &BTreeMap<String, i32>,
        list: List,
        now: i64,
    ) -> Result<Self, Invalid> {
        if statement.has_limit {
            return Err(Invalid::unsupported("'LIMIT' clause"));
        }
        if statement.has_having {
            return Err(Invalid::unsupported("'HAVING' clause"));
        }
        let mut checker = check::Checker::new(custom, list, now);
        let mut conditions = Vec::new();
        if let Some(condition) = &statement.condition {
            conditions.push(checker.condition(condition)?);
        }
        if statement.group_by.len() > 1 {
            return Err(Invalid::unsupported("'GROUP BY' clause supports only a single field"));
        }
        let group = statement.group_by.first().map(|field| checker.group(field)).transpose()?;
        if list == List::Workflows && !checker.names_division {
            conditions.push(undivided());
        }
        if statement.order_by.len() > order::FIELDS_MAX {
            return Err(Invalid::unsupported(format!("'ORDER BY' clause with more than {} fields", order::FIELDS_MAX)));
        }
        let order = statement.order_by.iter().map(|(field, is_descending)| {
            Ok(order::SortField { field: checker.sortable(field)?, is_descending: *is_descending })
        });
        let order = order.collect::<Result<_, Invalid>>()?;
        let now = checker.names_now.then_some(now);
        Ok(Self { filter: Filter::And(conditions), group, order, now })
    }

    /// Returns the value of `NOW()`, if the query contains it.
    pub fn now(&self) -> Option<i64> {
        self.now
    }

    pub fn is_sorted(&self) -> bool {
        !self.order.is_empty()
    }

    /// Returns whether a run can move in the order without closing.
    pub fn may_reorder(&self) -> bool {
        let changes = |field: &Field| matches!(field, Field::Attribute { .. } | Field::System(System::ExecutionStatus));
        self.order.iter().any(|it| changes(&it.field))
    }

    /// Appends bytes by which records sort as the ORDER BY says.
    pub fn write_sort_key(&self, record: &Record<'_>, key: &mut Vec<u8>) {
        self.order.iter().chain([&order::SortField::NEWEST_FIRST]).for_each(|field| field.write(record, key));
    }

    /// Returns a text that differs between queries with different orders.
    pub fn order_id(&self) -> String {
        self.order
            .iter()
            .map(|it| format!("{:?}{}", it.field, if it.is_descending { '-' } else { '+' }))
            .collect::<Vec<_>>()
            .concat()
            + "."
    }

    pub fn is_grouped_by_status(&self) -> bool {
        self.group == Some(Field::System(System::ExecutionStatus))
    }

    /// Returns the attribute of a GROUP BY, unless it is the status.
    pub fn grouped_attribute(&self) -> Option<&Field> {
        self.group.as_ref().filter(|_| !self.is_grouped_by_status())
    }

    pub fn filter(&self) -> &Filter {
        &self.filter
    }

    pub fn matches(&self, record: &Record<'_>) -> bool {
        self.filter.matches(record)
    }

    /// Returns the part of the list that can hold matches.
    pub fn span(&self) -> Span {
        Span::of(&self.filter)
    }
}

/// Excludes runs of namespace divisions. Temporal keeps system workflows (schedules, batches, …) there and hides them unless a
/// query names the division.
fn undivided() -> Filter {
    Filter::IsNull(Field::Attribute { name: DIVISION.to_owned(), kind: IndexedValueType::Keyword })
}

/// Narrows a query to the executions that a signal, a cancellation or a termination affects: running and paused ones.
pub fn only_running(query: &str) -> String {
    format!("({query}) AND ExecutionStatus IN ('Running', 'Paused')")
}
