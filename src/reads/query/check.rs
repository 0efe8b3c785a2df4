//! Checks a parsed condition and converts it to a filter: attribute names, operators, types of literals. The messages are those
//! of Temporal's converter (common/persistence/visibility/store/sql/query_converter_legacy.go).

use std::borrow::Cow;
use std::collections::BTreeMap;

use proto::temporal::api::enums::v1::IndexedValueType as Kind;
use statemachine::nexus::standalone;
use statemachine::rfc3339;
use statemachine::tables::List;

use super::ast::{Expr, Is, Operator};
use super::filter::{Comparison, Field, Filter, System, words};
use super::literal::{duration_nanos, status};
use super::{Invalid, now};
use crate::search_attributes::{RESERVED_PREFIX, Value, custom_kind, predefined_kind, type_name};

type Checked<T> = Result<T, Invalid>;

/// A resolved name: as written in the query, and the field it refers to.
struct Named<'e> {
    written: &'e str,
    field: Field,
}

impl Named<'_> {
    fn kind(&self) -> Kind {
        match &self.field {
            Field::Attribute { kind, .. } => *kind,
            Field::System(system) => system.kind(),
        }
    }

    fn is(&self, system: System) -> bool {
        self.field == Field::System(system)
    }
}

impl System {
    fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "CloseTime" => Self::CloseTime,
            "ExecutionDuration" => Self::ExecutionDuration,
            "ExecutionStatus" => Self::ExecutionStatus,
            "ExecutionTime" => Self::ExecutionTime,
            "HistoryLength" => Self::HistoryLength,
            "HistorySizeBytes" => Self::HistorySizeBytes,
            "ParentRunId" => Self::ParentRunId,
            "ParentWorkflowId" => Self::ParentWorkflowId,
            "RootRunId" => Self::RootRunId,
            "RootWorkflowId" => Self::RootWorkflowId,
            "RunId" => Self::RunId,
            "StartTime" => Self::StartTime,
            "StateTransitionCount" => Self::StateTransitionCount,
            "TaskQueue" => Self::TaskQueue,
            "WorkflowId" => Self::WorkflowId,
            "WorkflowType" => Self::WorkflowType,
            _ => return None,
        })
    }

    fn kind(self) -> Kind {
        match self {
            Self::CloseTime | Self::ExecutionTime | Self::StartTime => Kind::Datetime,
            Self::ExecutionDuration | Self::HistoryLength | Self::HistorySizeBytes | Self::StateTransitionCount => {
                Kind::Int
            }
            Self::ExecutionStatus
            | Self::ParentRunId
            | Self::ParentWorkflowId
            | Self::RootRunId
            | Self::RootWorkflowId
            | Self::RunId
            | Self::TaskQueue
            | Self::WorkflowId
            | Self::WorkflowType => Kind::Keyword,
        }
    }
}

/// Checks one query against a namespace's attributes.
pub(super) struct Checker<'n> {
    custom: &'n BTreeMap<String, i32>,
    list: List,
    /// True if the query has a condition on the namespace division.
    pub(super) names_division: bool,
    /// The value of `NOW()`.
    now: i64,
    /// True if the query contains `NOW()`.
    pub(super) names_now: bool,
}

/// Search attribute that hides a run from all queries except those that name this attribute.
pub const DIVISION: &str = "TemporalNamespaceDivision";

impl<'n> Checker<'n> {
    pub(super) fn new(custom: &'n BTreeMap<String, i32>, list: List, now: i64) -> Self {
        Self { custom, list, names_division: false, now, names_now: false }
    }

    pub(super) fn condition(&mut self, expr: &Expr) -> Checked<Filter> {
        match expr {
            Expr::And(parts) => Ok(Filter::And(self.conditions(parts)?)),
            Expr::Or(parts) => Ok(Filter::Or(self.conditions(parts)?)),
            Expr::Not(inner) => Ok(Filter::Not(Box::new(self.condition(inner)?))),
            Expr::Paren(inner) => self.condition(inner),
            Expr::Compare { operator, left, right } => self.compare(expr, *operator, left, right),
            Expr::Range { negated, left, from, to } => {
                let filter = self.range(left, from, to)?;
                Ok(negated_if(*negated, filter))
            }
            Expr::Is { left, what } => {
                let named = self.column(left)?;
                match what {
                    Is::Null => Ok(Filter::IsNull(named.field)),
                    Is::NotNull => Ok(Filter::Not(Box::new(Filter::IsNull(named.field)))),
                    Is::Truth => Err(Invalid::expression("'IS' operator can only be used with 'NULL' or 'NOT NULL'")),
                }
            }
            Expr::Function { .. } => Err(Invalid::unsupported("function expression")),
            Expr::Column(_) => Err(Invalid::expression("incomplete expression")),
            _ => Err(Invalid::unsupported(format!("expression of type {}", expr.type_name()))),
        }
    }

    fn conditions(&mut self, parts: &[Expr]) -> Checked<Vec<Filter>> {
        parts.iter().map(|part| self.condition(part)).collect()
    }

    /// Resolves a field of an ORDER BY.
    pub(super) fn sortable(&mut self, expr: &Expr) -> Checked<Field> {
        let named = self.column(expr)?;
        if matches!(named.kind(), Kind::Text | Kind::KeywordList) {
            return Err(Invalid::unsupported(format!(
                "unable to sort by '{}' of type {}",
                named.written,
                type_name(named.kind())
            )));
        }
        Ok(named.field)
    }

    /// Resolves the field of a GROUP BY.
    pub(super) fn group(&mut self, expr: &Expr) -> Checked<Field> {
        let named = self.column(expr)?;
        match named.kind() {
            Kind::Keyword | Kind::KeywordList => Ok(named.field),
            _ => {
                Err(Invalid::unsupported("'GROUP BY' clause is only supported for Keyword and KeywordList attributes"))
            }
        }
    }

    fn column<'e>(&mut self, expr: &'e Expr) -> Checked<Named<'e>> {
        let Expr::Column(written) = expr else {
            return Err(Invalid::expression(format!("must be a column name but was {}", expr.type_name())));
        };
        let field = resolve(self.custom, self.list, written)
            .ok_or_else(|| Invalid::expression(format!("column name '{written}' is not a valid search attribute")))?;
        self.names_division |= matches!(&field, Field::Attribute { name, .. } if name == DIVISION);
        Ok(Named { written, field })
    }

    fn compare(&mut self, expr: &Expr, operator: Operator, left: &Expr, right: &Expr) -> Checked<Filter> {
        let operation = Operation::of(operator)
            .ok_or_else(|| Invalid::expression(format!("invalid operator '{}' in `{expr}`", operator.text())))?;
        let named = self.column(left)?;
        let values = self.literals(right, &named)?;
        let allowed = match (named.kind(), &operation) {
            (kind, Operation::Contains | Operation::Like { .. }) => kind == Kind::Keyword,
            (Kind::Text, Operation::Compare(Comparison::Equal | Comparison::NotEqual)) => true,
            (Kind::Text, _) => false,
            (Kind::KeywordList, Operation::Compare(Comparison::Equal | Comparison::NotEqual)) => true,
            (Kind::KeywordList, Operation::In { .. }) => true,
            (Kind::KeywordList, _) => false,
            // Temporal would match the prefix against its stored text form of the time, whose format clients cannot
            // know.
            (Kind::Datetime, Operation::StartsWith { .. }) => false,
            _ => true,
        };
        if !allowed {
            let kind = type_name(named.kind());
            let operator = operator.text();
            return Err(Invalid::expression(format!(
                "operator '{operator}' not supported for {kind} type search attribute in `{expr}`"
            )));
        }
        match named.kind() {
            Kind::KeywordList => contains(named, &operation, right),
            Kind::Text => has_phrase(named, &operation, right),
            _ => plain(named, operation, operator, right, values),
        }
    }

    fn range(&mut self, left: &Expr, from: &Expr, to: &Expr) -> Checked<Filter> {
        let named = self.column(left)?;
        if !matches!(named.kind(), Kind::Datetime | Kind::Double | Kind::Int | Kind::Keyword) {
            return Err(Invalid::expression(format!(
                "cannot do range condition on search attribute '{}' of type {}",
                named.written,
                type_name(named.kind())
            )));
        }
        let (from, to) = (self.literal(from, &named)?, self.literal(to, &named)?);
        require_type(&named, &from).and_then(|()| require_type(&named, &to))?;
        Ok(Filter::Between(named.field, from, to))
    }

    /// Returns the values on the right side of a comparison: one, or all of a list.
    fn literals(&mut self, expr: &Expr, named: &Named<'_>) -> Checked<Vec<Value<'static>>> {
        match expr {
            Expr::Tuple(items) => items.iter().map(|item| self.literal(item, named)).collect(),
            single => Ok(vec![self.literal(single, named)?]),
        }
    }

    fn literal(&mut self, expr: &Expr, named: &Named<'_>) -> Checked<Value<'static>> {
        if named.kind() == Kind::Datetime && matches!(expr, Expr::Function { .. } | Expr::Binary { .. }) {
            self.names_now = true;
            return now::evaluate(expr, self.now).map(|time| Value::Time(time.into()));
        }
        constant(expr, named)
    }
}

/// Comparison operator, with negation as a flag.
#[derive(PartialEq)]
enum Operation {
    Compare(Comparison),
    In { negated: bool },
    StartsWith { negated: bool },
    Like { negated: bool },
    Contains,
}

impl Operation {
    fn of(operator: Operator) -> Option<Self> {
        Some(match operator {
            Operator::Equal => Self::Compare(Comparison::Equal),
            Operator::NotEqual => Self::Compare(Comparison::NotEqual),
            Operator::Less => Self::Compare(Comparison::Less),
            Operator::LessEqual => Self::Compare(Comparison::LessEqual),
            Operator::Greater => Self::Compare(Comparison::Greater),
            Operator::GreaterEqual => Self::Compare(Comparison::GreaterEqual),
            Operator::In => Self::In { negated: false },
            Operator::NotIn => Self::In { negated: true },
            Operator::StartsWith => Self::StartsWith { negated: false },
            Operator::NotStartsWith => Self::StartsWith { negated: true },
            Operator::Contains => Self::Contains,
            Operator::Like => Self::Like { negated: false },
            Operator::NotLike => Self::Like { negated: true },
            Operator::NullSafeEqual | Operator::Regexp | Operator::NotRegexp => return None,
        })
    }

    fn is_negated(&self) -> bool {
        match self {
            Self::Compare(comparison) => *comparison == Comparison::NotEqual,
            Self::In { negated } | Self::StartsWith { negated } | Self::Like { negated } => *negated,
            Self::Contains => false,
        }
    }
}

fn negated_if(negated: bool, filter: Filter) -> Filter {
    if negated { Filter::Not(Box::new(filter)) } else { filter }
}

/// Resolves an attribute name: first a custom attribute, then the name as written, with and without Temporal's prefix.
fn resolve(custom: &BTreeMap<String, i32>, list: List, written: &str) -> Option<Field> {
    let own = (!written.starts_with(RESERVED_PREFIX)).then(|| custom_kind(custom, written)).flatten();
    if let Some(kind) = own {
        return Some(Field::Attribute { name: written.to_owned(), kind });
    }
    let alias = match (written, list) {
        ("ScheduleId", _) | ("ActivityId", List::Activities) | ("OperationId", List::Operations) => {
            Some(System::WorkflowId)
        }
        ("ActivityType", List::Activities) | ("Operation", List::Operations) => Some(System::WorkflowType),
        ("Endpoint", List::Operations) => Some(System::TaskQueue),
        ("Service" | "RequestId", List::Operations) => {
            let name = if written == "Service" { standalone::SERVICE } else { standalone::REQUEST_ID };
            return Some(Field::Attribute { name: name.into(), kind: Kind::Keyword });
        }
        _ => None,
    };
    if let Some(system) = alias {
        return Some(Field::System(system));
    }
    let prefixed = format!("{RESERVED_PREFIX}{written}");
    let stripped = written.strip_prefix(RESERVED_PREFIX).unwrap_or(written);
    let names = [written, prefixed.as_str(), stripped];
    names.iter().find_map(|name| {
        let predefined = predefined_kind(name).map(|kind| Field::Attribute { name: (*name).to_owned(), kind });
        predefined.or_else(|| System::from_name(name).map(Field::System))
    })
}

fn constant(expr: &Expr, named: &Named<'_>) -> Checked<Value<'static>> {
    match expr {
        Expr::Text(text) => text_value(text, named),
        Expr::Number(digits) => number_value(digits, named),
        Expr::Bool(truth) => Ok(Value::Bool(*truth)),
        Expr::Coded(digits) => Err(Invalid::expression(format!("unable to parse {digits}"))),
        Expr::Function { .. } => Err(Invalid::unsupported("nested func")),
        Expr::Column(_) => Err(Invalid::unsupported(format!(
            "column name on the right side of comparison expression (did you forget to quote '{expr}'?)"
        ))),
        _ => Err(Invalid::expression(format!("unexpected value type {}", expr.type_name()))),
    }
}

fn text_value(text: &str, named: &Named<'_>) -> Checked<Value<'static>> {
    if named.kind() == Kind::Datetime {
        return rfc3339::exact_nanos(text)
            .map(Value::Time)
            .ok_or_else(|| Invalid::expression(format!("unable to parse datetime '{text}'")));
    }
    if named.is(System::ExecutionStatus) {
        return status(text)
            .map(|status| Value::Integer(status as i64))
            .ok_or_else(|| Invalid::expression(format!("invalid ExecutionStatus value '{text}'")));
    }
    if named.is(System::ExecutionDuration) {
        return duration_nanos(text)
            .map(Value::Integer)
            .map_err(|why| Invalid(format!("invalid value for search attribute {}: {text} ({why})", named.written)));
    }
    Ok(Value::Text(Cow::Owned(text.to_owned())))
}

fn number_value(digits: &str, named: &Named<'_>) -> Checked<Value<'static>> {
    if let Ok(integer) = digits.parse::<i64>() {
        let is_time = named.kind() == Kind::Datetime;
        return Ok(if is_time { Value::Time(integer.into()) } else { Value::Integer(integer) });
    }
    let Ok(float) = digits.parse::<f64>() else {
        return Err(Invalid::expression(format!("unable to parse {digits}")));
    };
    if named.kind() == Kind::Datetime || named.is(System::ExecutionStatus) {
        return Err(Invalid::expression(format!(
            "unexpected value type float64 for search attribute {}",
            named.written
        )));
    }
    Ok(Value::Float(float))
}

/// Refuses a literal that cannot be compared with the attribute's values (Temporal 1.32:
/// common/persistence/visibility/store/query/converter.go, validateValueType).
fn require_type(named: &Named<'_>, value: &Value<'_>) -> Checked<()> {
    let (shown, kind) = match (named.kind(), value) {
        (Kind::Int | Kind::Double | Kind::Bool, Value::Text(text)) => (format!("{text:?}"), "string"),
        (Kind::Bool | Kind::Keyword, Value::Integer(number)) if !named.is(System::ExecutionStatus) => {
            (number.to_string(), "int64")
        }
        (Kind::Bool | Kind::Keyword, Value::Float(number)) => (number.to_string(), "float64"),
        _ => return Ok(()),
    };
    let (name, wanted) = (named.written, type_name(named.kind()));
    Err(Invalid::expression(format!(
        "invalid value type for search attribute {name} of type {wanted}: {shown} (type: {kind})"
    )))
}

/// Converts a comparison on an attribute with a single value.
fn plain(
    named: Named<'_>,
    operation: Operation,
    operator: Operator,
    right: &Expr,
    mut values: Vec<Value<'static>>,
) -> Checked<Filter> {
    if !matches!(operation, Operation::StartsWith { .. } | Operation::Contains | Operation::Like { .. }) {
        values.iter().try_for_each(|value| require_type(&named, value))?;
    }
    match operation {
        Operation::In { negated } => Ok(negated_if(negated, Filter::In(named.field, values))),
        _ if matches!(right, Expr::Tuple(_)) => {
            Err(Invalid::expression(format!("unexpected value type {}", right.type_name())))
        }
        Operation::Compare(comparison) => Ok(Filter::Compare(named.field, comparison, values.swap_remove(0))),
        Operation::StartsWith { .. } | Operation::Contains | Operation::Like { .. } => match values.swap_remove(0) {
            Value::Text(part) if operation == Operation::Contains => {
                Ok(Filter::HasPart(named.field, part.to_lowercase()))
            }
            Value::Text(pattern) if matches!(operation, Operation::Like { .. }) => {
                Ok(negated_if(operation.is_negated(), Filter::Like(named.field, super::like::Pattern::new(&pattern)?)))
            }
            Value::Text(prefix) => {
                Ok(negated_if(operation.is_negated(), Filter::StartsWith(named.field, prefix.into_owned())))
            }
            _ => Err(Invalid::expression(format!(
                "right-hand side of '{}' must be a literal string (got: {right})",
                operator.text()
            ))),
        },
    }
}

fn contains(named: Named<'_>, operation: &Operation, right: &Expr) -> Checked<Filter> {
    let wanted = match (operation, right) {
        (Operation::In { .. }, _) => "unexpected value type in tuple (expected string, got ",
        _ => "unexpected value type (expected string, got ",
    };
    let items = match right {
        Expr::Tuple(items) if matches!(operation, Operation::In { .. }) => items.as_slice(),
        single => std::slice::from_ref(single),
    };
    let mut keywords = Vec::with_capacity(items.len());
    for item in items {
        let Expr::Text(keyword) = item else { return Err(Invalid::expression(format!("{wanted}{item})"))) };
        keywords.push(keyword.clone());
    }
    Ok(negated_if(operation.is_negated(), Filter::Contains(named.field, keywords)))
}

/// Converts a comparison on a Text attribute. Spaces separate alternatives, and each alternative is a phrase, so that
/// `orders_prod` does not find `users_prod` (Temporal: sqlplugin/sqlite/query_converter.go, buildFtsQueryString).
fn has_phrase(named: Named<'_>, operation: &Operation, right: &Expr) -> Checked<Filter> {
    let Expr::Text(text) = right else {
        return Err(Invalid::expression(format!("unexpected value type (expected string, got {right})")));
    };
    if text.split(' ').all(str::is_empty) {
        return Err(Invalid::expression(format!(
            "unexpected value for Text type search attribute (no tokens found in {right})"
        )));
    }
    let phrases = text.split(' ').map(|phrase| words(phrase).collect()).collect();
    Ok(negated_if(operation.is_negated(), Filter::HasPhrase(named.field, phrases)))
}
