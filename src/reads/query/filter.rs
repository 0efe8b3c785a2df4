//! Checked query, with resolved names and typed literals, and its evaluation on a record.
//!
//! As in SQL, a condition is true, false or unknown. A comparison is unknown if the record has no value for the attribute, and
//! only records for which the whole condition is true match. Keyword lists and texts differ: a record without a value does not
//! contain the word, so `!=` matches it.

use std::cmp::Ordering;

use proto::temporal::api::enums::v1::IndexedValueType as Kind;

use super::record::Record;
use crate::search_attributes::Value;

/// Attribute that a condition tests.
#[derive(Debug, Clone, PartialEq)]
pub enum Field {
    System(System),
    /// A predefined or custom attribute.
    Attribute {
        name: String,
        kind: Kind,
    },
}

/// Attributes that are fields of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    CloseTime,
    ExecutionDuration,
    ExecutionStatus,
    ExecutionTime,
    HistoryLength,
    HistorySizeBytes,
    ParentRunId,
    ParentWorkflowId,
    RootRunId,
    RootWorkflowId,
    RunId,
    StartTime,
    StateTransitionCount,
    TaskQueue,
    WorkflowId,
    WorkflowType,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessEqual,
    Greater,
    GreaterEqual,
}

impl Comparison {
    fn holds(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal => ordering.is_eq(),
            Self::NotEqual => ordering.is_ne(),
            Self::Less => ordering.is_lt(),
            Self::LessEqual => ordering.is_le(),
            Self::Greater => ordering.is_gt(),
            Self::GreaterEqual => ordering.is_ge(),
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum Filter {
    And(Vec<Filter>),
    Or(Vec<Filter>),
    Not(Box<Filter>),
    IsNull(Field),
    Compare(Field, Comparison, Value<'static>),
    In(Field, Vec<Value<'static>>),
    Between(Field, Value<'static>, Value<'static>),
    StartsWith(Field, String),
    /// The value contains this text, ignoring case.
    HasPart(Field, String),
    Like(Field, super::like::Pattern),
    /// The keyword list contains at least one of these keywords.
    Contains(Field, Vec<String>),
    /// The text contains at least one of these phrases, ignoring case. A phrase is a sequence of words.
    HasPhrase(Field, Vec<Vec<String>>),
}

impl Filter {
    /// Returns true if the record matches.
    pub fn matches(&self, record: &Record<'_>) -> bool {
        self.outcome(record) == Some(true)
    }

    /// Returns whether `test` holds for each condition on a field.
    pub fn every_condition(&self, test: &mut dyn FnMut(&Self, &Field) -> bool) -> bool {
        match self {
            Self::And(parts) | Self::Or(parts) => parts.iter().all(|part| part.every_condition(test)),
            Self::Not(inner) => inner.every_condition(test),
            Self::IsNull(field)
            | Self::Compare(field, ..)
            | Self::In(field, _)
            | Self::Between(field, ..)
            | Self::StartsWith(field, _)
            | Self::HasPart(field, _)
            | Self::Like(field, _)
            | Self::Contains(field, _)
            | Self::HasPhrase(field, _) => test(self, field),
        }
    }

    /// Evaluates the condition. `None` means unknown, because a value is missing.
    fn outcome(&self, record: &Record<'_>) -> Option<bool> {
        match self {
            Self::And(parts) => all(parts, record, false),
            Self::Or(parts) => all(parts, record, true),
            Self::Not(inner) => inner.outcome(record).map(|truth| !truth),
            Self::IsNull(field) => Some(record.value(field).is_none()),
            Self::Compare(field, comparison, literal) => Some(comparison.holds(order(&record.value(field)?, literal)?)),
            Self::In(field, literals) => is_one_of(&record.value(field)?, literals),
            Self::Between(field, from, to) => {
                let value = record.value(field)?;
                Some(order(&value, from)?.is_ge() && order(&value, to)?.is_le())
            }
            Self::StartsWith(field, prefix) => match record.value(field)? {
                Value::Text(text) => Some(text.starts_with(prefix.as_str())),
                _ => None,
            },
            Self::HasPart(field, part) => match record.value(field)? {
                Value::Text(text) => Some(has_part(&text, part)),
                _ => None,
            },
            Self::Like(field, pattern) => match record.value(field)? {
                Value::Text(text) => Some(pattern.matches(&text)),
                _ => None,
            },
            Self::Contains(field, keywords) => Some(match record.value(field) {
                Some(Value::List(items)) => items.iter().any(|item| keywords.contains(item)),
                _ => false,
            }),
            Self::HasPhrase(field, phrases) => Some(match record.value(field) {
                Some(Value::Text(text)) => has_phrase(&text, phrases),
                _ => false,
            }),
        }
    }
}

/// Evaluates AND (`decisive` is false) or OR (`decisive` is true). A decisive part determines the result; otherwise an unknown
/// part makes it unknown.
fn all(parts: &[Filter], record: &Record<'_>, decisive: bool) -> Option<bool> {
    let mut outcome = Some(!decisive);
    for part in parts {
        match part.outcome(record) {
            Some(truth) if truth == decisive => return Some(decisive),
            Some(_) => {}
            None => outcome = None,
        }
    }
    outcome
}

/// Evaluates `IN`. The result is unknown (`None`) if no literal equals the value and some literal has an incomparable
/// type.
fn is_one_of(value: &Value<'_>, literals: &[Value<'static>]) -> Option<bool> {
    let mut comparable = true;
    for literal in literals {
        match order(value, literal) {
            Some(Ordering::Equal) => return Some(true),
            Some(_) => {}
            None => comparable = false,
        }
    }
    comparable.then_some(false)
}

/// Compares a value with a literal. Returns `None` if their types cannot be compared.
fn order(value: &Value<'_>, literal: &Value<'_>) -> Option<Ordering> {
    match (value, literal) {
        (Value::Text(a), Value::Text(b)) => Some(a.as_ref().cmp(b.as_ref())),
        (Value::Integer(a), Value::Integer(b)) => Some(a.cmp(b)),
        (Value::Integer(a), Value::Float(b)) => order_numbers(*a, *b),
        // The literal is rounded as the value was when it was stored.
        (Value::Float(a), Value::Integer(b)) => a.partial_cmp(&(*b as f64)),
        (Value::Float(a), Value::Float(b)) => a.partial_cmp(b),
        (Value::Bool(a), Value::Bool(b)) => Some(a.cmp(b)),
        (Value::Time(a), Value::Time(b)) => Some(a.cmp(b)),
        _ => None,
    }
}

/// Compares without rounding: above 2^53, several integers have the same nearest float.
fn order_numbers(integer: i64, float: f64) -> Option<Ordering> {
    Some((integer as f64).partial_cmp(&float)?.then_with(|| i128::from(integer).cmp(&(float as i128))))
}

/// Returns true if the text contains `part`, which is in lower case.
pub fn has_part(text: &str, part: &str) -> bool {
    if part.is_empty() || !text.is_ascii() {
        return text.to_lowercase().contains(part);
    }
    let part = part.as_bytes();
    let mut windows = text.as_bytes().windows(part.len());
    windows.any(|window| window[0].eq_ignore_ascii_case(&part[0]) && window.eq_ignore_ascii_case(part))
}

/// Splits a text into words (letters and digits), in lower case.
pub(super) fn words(text: &str) -> impl Iterator<Item = String> + '_ {
    text.split(|character: char| !character.is_alphanumeric()).filter(|word| !word.is_empty()).map(str::to_lowercase)
}

/// Returns whether the words of one of the phrases follow each other in the text.
fn has_phrase(text: &str, phrases: &[Vec<String>]) -> bool {
    let text: Vec<String> = words(text).collect();
    phrases.iter().any(|phrase| !phrase.is_empty() && text.windows(phrase.len()).any(|window| window == phrase))
}
