//! Queries of archived lists. They also take the filters of Temporal's archives, which its other lists refuse: `WorkflowTypeName`,
//! a status in any case, and `SearchPrecision`, which widens `StartTime = …` or `CloseTime = …` to a second, minute, hour or day.

use std::collections::BTreeMap;

use statemachine::tables::List;
use statemachine::time::{DAY, HOUR, MINUTE, SECOND};

use super::ast::{Expr, Operator};
use super::literal::{STATUSES, status_name};
use super::{Comparison, Field, Filter, Invalid, Query, System, parser};
use crate::search_attributes::Value;

const PRECISIONS: [(&str, i64); 4] = [("Day", DAY), ("Hour", HOUR), ("Minute", MINUTE), ("Second", SECOND)];

impl Query {
    pub fn for_archive(text: &str, custom: &BTreeMap<String, i32>, now: i64) -> Result<Self, Invalid> {
        let (mut statement, mut precisions) = (parser::parse(text)?, Vec::new());
        if let Some(condition) = &mut statement.condition {
            translate(condition, custom, &mut precisions);
        }
        let mut query = Self::check(&statement, custom, List::Workflows, now)?;
        if query.group.is_some() {
            return Err(Invalid::unsupported("'GROUP BY' clause"));
        }
        if let Some(first) = precisions.first() {
            let is_named = |name: &str| precisions.iter().all(|precision| precision == name);
            let Some((_, unit)) = PRECISIONS.into_iter().find(|(name, _)| is_named(name)) else {
                let allowed = "one of 'Day', 'Hour', 'Minute' and 'Second'";
                return Err(Invalid::expression(format!(
                    "SearchPrecision '{first}' must be {allowed}, and the only one"
                )));
            };
            if widen(&mut query.filter, unit) == 0 {
                return Err(Invalid::expression(
                    "SearchPrecision needs a condition `StartTime = …` or `CloseTime = …`",
                ));
            }
        }
        Ok(query)
    }

    /// Returns the field by which the ORDER BY sorts first, if it is descending.
    pub fn descends_by(&self) -> Option<&Field> {
        self.order.first().filter(|first| first.is_descending).map(|first| &first.field)
    }
}

/// Translates the comparisons that must all hold, which is all that Temporal's archives know. A namespace's own attributes go first.
fn translate(condition: &mut Expr, custom: &BTreeMap<String, i32>, precisions: &mut Vec<String>) {
    match condition {
        Expr::And(parts) => parts.iter_mut().for_each(|part| translate(part, custom, precisions)),
        Expr::Paren(inner) => translate(inner, custom, precisions),
        Expr::Compare { operator, left, right } => match (&mut **left, &mut **right) {
            (Expr::Column(name), _) if custom.contains_key(name) => {}
            (Expr::Column(name), _) if name == "WorkflowTypeName" => *name = "WorkflowType".into(),
            (Expr::Column(name), Expr::Text(text)) if name == "ExecutionStatus" => {
                let wanted = text.trim().replace('_', "");
                let mut statuses =
                    STATUSES.into_iter().map(|status| (status_name(status), (status as i32).to_string()));
                let found = statuses.find(|(name, number)| name.eq_ignore_ascii_case(&wanted) || *number == wanted);
                found.into_iter().for_each(|(name, _)| *text = name.into());
            }
            (Expr::Column(name), Expr::Text(text)) if name == "SearchPrecision" && *operator == Operator::Equal => {
                precisions.push(std::mem::take(text));
                *condition = Expr::And(Vec::new());
            }
            _ => {}
        },
        _ => {}
    }
}

/// Replaces each time that a run must have by the period of UTC around it. Returns their number.
fn widen(filter: &mut Filter, unit: i64) -> usize {
    let period = i128::from(unit);
    match filter {
        Filter::And(parts) => parts.iter_mut().map(|part| widen(part, unit)).sum(),
        Filter::Compare(
            field @ Field::System(System::StartTime | System::CloseTime),
            Comparison::Equal,
            Value::Time(time),
        ) => {
            let from = *time - time.rem_euclid(period);
            *filter = Filter::Between(field.clone(), Value::Time(from), Value::Time(from + period - 1));
            1
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::WorkflowType;
    use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
    use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
    use statemachine::time::timestamp;

    use super::*;
    use crate::query::Record;

    #[test]
    fn the_filters_of_temporals_archives_are_understood() {
        let run = WorkflowExecutionInfo {
            r#type: Some(WorkflowType { name: "Order".into() }),
            status: Status::TimedOut.into(),
            start_time: Some(timestamp(DAY - 1)),
            close_time: Some(timestamp(DAY + HOUR + MINUTE + SECOND)),
            ..Default::default()
        };
        let matches = |text: &str| {
            let query = Query::for_archive(text, &BTreeMap::new(), 0).map_err(|invalid| invalid.to_string());
            query.map(|query| query.matches(&Record(&run)))
        };
        for (text, expected) in [
            ("WorkflowTypeName = 'Order' AND (ExecutionStatus = 'timed_out')", true),
            ("WorkflowTypeName = 'Other'", false),
            ("ExecutionStatus = 'TIMEDOUT' AND ExecutionStatus = '7' AND ExecutionStatus = 7", true),
            ("ExecutionStatus = 'failed'", false),
            ("StartTime = '1970-01-01T05:00:00Z' AND SearchPrecision = 'Day'", true),
            ("SearchPrecision = 'Day' AND StartTime = '1970-01-02T00:00:00Z'", false),
            ("CloseTime = '1970-01-02T01:59:00Z' AND SearchPrecision = 'Hour'", true),
            ("CloseTime = '1970-01-02T01:01:00Z' AND SearchPrecision = 'Minute'", true),
            ("CloseTime = '1970-01-02T01:01:00Z' AND SearchPrecision = 'Second'", false),
        ] {
            assert_eq!(matches(text), Ok(expected), "{text}");
        }
        for (text, why) in [
            ("SearchPrecision = 'Day'", "needs a condition"),
            ("CloseTime = 1 AND SearchPrecision = 'Week'", "one of 'Day', 'Hour'"),
            ("CloseTime = 1 AND SearchPrecision = 'Day' AND SearchPrecision = 'Hour'", "the only one"),
            ("CloseTime = 1 OR SearchPrecision = 'Day'", "not a valid search attribute"),
            ("ExecutionStatus = 'ended'", "invalid ExecutionStatus value 'ended'"),
        ] {
            assert!(matches(text).is_err_and(|error| error.contains(why)), "{text}");
        }
    }
}
