//! Chooses the postings (index entries) that cover a query on one shard. They may include runs that do not match, but never miss
//! one that does; every record is checked against the query before it is returned.

use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use statemachine::tables::{ListId, POSTED_TEXT_MAX, Place, Posted, Range, Term, Texts, postings_made};
use statemachine::{Fault, Kv};

use super::postings::Postings;
use super::query::literal::STATUSES;
use super::query::{Comparison, DIVISION, Field, Filter, Query, System, has_part};
use super::search_attributes::Value;

/// Maximum number of runs sorted in memory for a range, prefix or substring condition, whose postings are ordered by
/// value rather than in list order. If more runs match, the index is not used for that condition.
const SORTED_MAX: usize = 10_000;

/// Runs that may match a condition.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    /// Candidate runs; `None` means any run.
    pub(super) postings: Option<Postings>,
    /// True if every candidate matches the condition.
    pub(super) is_exact: bool,
}

impl Plan {
    const UNKNOWN: Self = Self { postings: None, is_exact: false };

    pub(super) fn of(rows: &dyn Kv, list: &ListId, query: &Query) -> Result<Self, Fault> {
        if !postings_made(rows)?.all {
            return Ok(Self::UNKNOWN);
        }
        Index { rows, list: *list }.plan(query.filter())
    }

    /// Returns the candidate runs for each execution status. If the caller does not group by status (`is_wanted` is
    /// false) and the plan has postings, returns them as a single group under status 0.
    pub(super) fn by_status(&self, list: &ListId, is_wanted: bool) -> Vec<(i32, Postings)> {
        if let Some(postings) = self.postings.as_ref().filter(|_| !is_wanted) {
            return vec![(0, postings.clone())];
        }
        let of = |status: Status| {
            let term = Term::new(list, "ExecutionStatus", Posted::Number(f64::from(status as i32)));
            let parts = self.postings.clone().into_iter().chain([Postings::of(term)]);
            (status as i32, Postings::All(parts.collect()))
        };
        STATUSES.into_iter().map(of).collect()
    }

    /// Returns a plan for these runs, after sorting them into list order. `None` stands for too many runs to sort, and
    /// gives a plan that reads every record.
    fn of_places(places: Option<Vec<Place>>) -> Self {
        places.map_or(Self::UNKNOWN, |mut places| {
            places.sort_unstable();
            places.dedup();
            Self { postings: Some(Postings::Fixed(places)), is_exact: false }
        })
    }

    fn all(parts: Vec<Self>) -> Self {
        let is_exact = parts.iter().all(|part| part.is_exact);
        let mut postings: Vec<_> = parts.into_iter().filter_map(|part| part.postings).collect();
        let postings = if postings.len() > 1 { Some(Postings::All(postings)) } else { postings.pop() };
        Self { postings, is_exact }
    }

    fn any(parts: Vec<Self>) -> Self {
        let is_exact = parts.iter().all(|part| part.is_exact);
        let postings: Option<Vec<_>> = parts.into_iter().map(|part| part.postings).collect();
        postings.map_or(Self::UNKNOWN, |postings| Self { postings: Some(Postings::Any(postings)), is_exact })
    }
}

/// One shard's index for one list, such as a namespace's workflows.
struct Index<'a> {
    rows: &'a dyn Kv,
    list: ListId,
}

impl Index<'_> {
    fn plan(&self, filter: &Filter) -> Result<Plan, Fault> {
        Ok(match filter {
            Filter::And(parts) => Plan::all(parts.iter().map(|part| self.plan(part)).collect::<Result<_, _>>()?),
            Filter::Or(parts) => Plan::any(parts.iter().map(|part| self.plan(part)).collect::<Result<_, _>>()?),
            Filter::Compare(field, Comparison::Equal, value) => self.having(field, value),
            Filter::In(field, values) => Plan::any(values.iter().map(|value| self.having(field, value)).collect()),
            Filter::Contains(field, keywords) => {
                let having = |keyword: &String| self.having(field, &Value::Text(keyword.as_str().into()));
                Plan::any(keywords.iter().map(having).collect())
            }
            Filter::StartsWith(field, beginning) => self.beginning(field, beginning)?,
            Filter::IsNull(Field::Attribute { name, .. }) if name == DIVISION => self.undivided()?,
            Filter::Compare(field, comparison, value) => match (comparison, posted(value)) {
                (Comparison::Greater | Comparison::GreaterEqual, Some(from)) => {
                    self.within(field, Range::From(from))?
                }
                (Comparison::Less | Comparison::LessEqual, Some(to)) => self.within(field, Range::To(to))?,
                _ => Plan::UNKNOWN,
            },
            Filter::Between(field, from, to) => match (posted(from), posted(to)) {
                (Some(from), Some(to)) => self.within(field, Range::Between(from, to))?,
                _ => Plan::UNKNOWN,
            },
            Filter::HasPart(field, part) => self.with_part(field, part)?,
            Filter::Like(field, pattern) => match pattern.longest_text() {
                text if text.is_empty() => Plan::UNKNOWN,
                text => Plan { is_exact: false, ..self.with_part(field, &text)? },
            },
            Filter::IsNull(_) | Filter::Not(_) | Filter::HasPhrase(..) => Plan::UNKNOWN,
        })
    }

    /// Finds the runs whose attribute has this value. Except for a system attribute, the value may be stored with another type,
    /// so the match is not exact.
    fn having(&self, field: &Field, value: &Value<'_>) -> Plan {
        let Some(name) = indexed(field) else { return Plan::UNKNOWN };
        let Some(posted) = posted(value) else { return Plan::UNKNOWN };
        let is_exact = match value {
            Value::Text(text) => text.len() <= POSTED_TEXT_MAX,
            _ => *field == Field::System(System::ExecutionStatus),
        };
        let with = |name| Postings::of(Term::new(&self.list, name, posted));
        match field {
            // A run whose root has the same workflow id has no posting for the root.
            Field::System(System::RootWorkflowId) => {
                let postings = Postings::Any(vec![with(name), with("WorkflowId")]);
                Plan { postings: Some(postings), is_exact: false }
            }
            Field::System(_) => Plan { postings: Some(with(name)), is_exact },
            Field::Attribute { .. } => Plan { postings: Some(with(name)), is_exact: false },
        }
    }

    fn beginning(&self, field: &Field, beginning: &str) -> Result<Plan, Fault> {
        let Some(name) = sorted(field) else { return Ok(Plan::UNKNOWN) };
        let term = Term::beginning(&self.list, name, Posted::Text(beginning));
        Ok(Plan::of_places(term.places_of_all(self.rows, SORTED_MAX)?))
    }

    /// Finds the runs with a text that contains `part`.
    fn with_part(&self, field: &Field, part: &str) -> Result<Plan, Fault> {
        let Some(name) = sorted(field) else { return Ok(Plan::UNKNOWN) };
        let found = Term::texts(self.rows, (&self.list, name), &|text| has_part(text, part), SORTED_MAX)?;
        let Some(Texts { places, common, are_cut }) = found else { return Ok(Plan::UNKNOWN) };
        let rare = Plan::of_places(Some(places)).postings;
        let postings = Postings::Any(rare.into_iter().chain(common.into_iter().map(Postings::of)).collect());
        Ok(Plan { postings: Some(postings), is_exact: matches!(field, Field::System(_)) && !are_cut })
    }

    /// Finds the runs with a value in a range.
    fn within(&self, field: &Field, range: Range<'_>) -> Result<Plan, Fault> {
        let Some(name) = sorted(field) else { return Ok(Plan::UNKNOWN) };
        Ok(Plan::of_places(Term::places_in(self.rows, (&self.list, name), range, SORTED_MAX)?))
    }

    /// Plans the implicit `TemporalNamespaceDivision IS NULL` condition, which hides system workflows. The plan is
    /// exact if no run has that attribute, which is the usual case.
    fn undivided(&self) -> Result<Plan, Fault> {
        Ok(Plan { postings: None, is_exact: is_undivided(self.rows, &self.list)? })
    }
}

/// Returns whether no run of an indexed list has a namespace division.
pub(super) fn is_undivided(rows: &dyn Kv, list: &ListId) -> Result<bool, Fault> {
    Ok(Term::any(list, DIVISION).places_of_all(rows, 0)?.is_some())
}

/// Returns a value in the form of the index.
fn posted<'v>(value: &'v Value<'_>) -> Option<Posted<'v>> {
    Some(match value {
        Value::Text(text) => Posted::Text(text),
        Value::Integer(number) => Posted::Number(*number as f64),
        Value::Float(number) => Posted::Number(*number),
        Value::Bool(truth) => Posted::Bool(*truth),
        Value::Time(time) => Posted::Time(statemachine::rfc3339::saturate(*time)),
        Value::List(_) => return None,
    })
}

/// Returns the name of a field in the index if every run with a value has a posting for it.
fn sorted(field: &Field) -> Option<&str> {
    indexed(field).filter(|_| *field != Field::System(System::RootWorkflowId))
}

/// Returns the name of a field in the index, if it is indexed.
fn indexed(field: &Field) -> Option<&str> {
    match field {
        Field::Attribute { name, .. } => Some(name),
        Field::System(system) => match system {
            System::ExecutionStatus => Some("ExecutionStatus"),
            System::ParentWorkflowId => Some("ParentWorkflowId"),
            System::RootWorkflowId => Some("RootWorkflowId"),
            System::RunId => Some("RunId"),
            System::TaskQueue => Some("TaskQueue"),
            System::WorkflowId => Some("WorkflowId"),
            System::WorkflowType => Some("WorkflowType"),
            System::CloseTime
            | System::ExecutionDuration
            | System::ExecutionTime
            | System::HistoryLength
            | System::HistorySizeBytes
            | System::ParentRunId
            | System::RootRunId
            | System::StartTime
            | System::StateTransitionCount => None,
        },
    }
}
