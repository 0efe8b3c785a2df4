//! Finds the part of a list that can hold matches of a query. Lists have open runs by start time, then closed ones by close time.
//! No run closes before it starts, so a condition on either time excludes a part of both.

use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;

use statemachine::rfc3339::saturate;

use super::filter::{Comparison, Field, Filter, System};
use crate::search_attributes::Value;

/// Range of times, including both ends. It is empty if `from` is later than `to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Times {
    pub from: i64,
    pub to: i64,
}

impl Times {
    const ALL: Self = Self { from: i64::MIN, to: i64::MAX };
    const NONE: Self = Self { from: i64::MAX, to: i64::MIN };

    fn that(comparison: Comparison, time: i64) -> Self {
        match comparison {
            Comparison::Equal => Self { from: time, to: time },
            Comparison::NotEqual => Self::ALL,
            Comparison::Less | Comparison::LessEqual => Self { to: time, ..Self::ALL },
            Comparison::Greater | Comparison::GreaterEqual => Self { from: time, ..Self::ALL },
        }
    }

    fn and(self, other: Self) -> Self {
        Self { from: self.from.max(other.from), to: self.to.min(other.to) }
    }

    fn or(self, other: Self) -> Self {
        Self { from: self.from.min(other.from), to: self.to.max(other.to) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// Start times of open runs.
    pub open: Times,
    /// Close times of closed runs.
    pub closed: Times,
}

impl Span {
    pub(super) const ALL: Self = Self { open: Times::ALL, closed: Times::ALL };
    pub(super) const NONE: Self = Self { open: Times::NONE, closed: Times::NONE };
    pub(super) const OPEN: Self = Self { open: Times::ALL, closed: Times::NONE };
    pub(super) const CLOSED: Self = Self { open: Times::NONE, closed: Times::ALL };

    pub fn may_have_open_runs(self) -> bool {
        self.open.from <= self.open.to
    }

    pub(super) fn of(filter: &Filter) -> Self {
        match filter {
            Filter::And(parts) => parts.iter().map(Self::of).fold(Self::ALL, Self::and),
            Filter::Or(parts) => parts.iter().map(Self::of).fold(Self::NONE, Self::or),
            Filter::Compare(Field::System(system), comparison, value) => Self::compared(*system, *comparison, value),
            Filter::Between(Field::System(system), from, to) => {
                let from = Self::compared(*system, Comparison::GreaterEqual, from);
                from.and(Self::compared(*system, Comparison::LessEqual, to))
            }
            Filter::In(Field::System(system), values) => {
                let of = |value| Self::compared(*system, Comparison::Equal, value);
                values.iter().map(of).fold(Self::NONE, Self::or)
            }
            Filter::IsNull(Field::System(System::CloseTime)) => Self::OPEN,
            Filter::Not(inner) if **inner == Filter::IsNull(Field::System(System::CloseTime)) => Self::CLOSED,
            _ => Self::ALL,
        }
    }

    fn compared(system: System, comparison: Comparison, value: &Value<'_>) -> Self {
        match (system, value) {
            (System::StartTime, Value::Time(time)) => {
                let open = Times::that(comparison, saturate(*time));
                Self { open, closed: Times { to: i64::MAX, ..open } }
            }
            (System::CloseTime, Value::Time(time)) => {
                Self { closed: Times::that(comparison, saturate(*time)), ..Self::CLOSED }
            }
            (System::ExecutionStatus, value) if comparison == Comparison::Equal => Self::of_status(value),
            // Open runs have no value for these attributes.
            (
                System::ExecutionDuration
                | System::HistoryLength
                | System::HistorySizeBytes
                | System::StateTransitionCount,
                _,
            ) => Self::CLOSED,
            _ => Self::ALL,
        }
    }

    fn of_status(value: &Value<'_>) -> Self {
        let Value::Integer(number) = value else { return Self::NONE };
        match i32::try_from(*number).ok().and_then(|number| Status::try_from(number).ok()) {
            Some(Status::Running | Status::Paused) => Self::OPEN,
            Some(Status::Unspecified) => Self::ALL,
            Some(
                Status::Completed
                | Status::Failed
                | Status::Canceled
                | Status::Terminated
                | Status::ContinuedAsNew
                | Status::TimedOut,
            ) => Self::CLOSED,
            None => Self::NONE,
        }
    }

    fn and(self, other: Self) -> Self {
        Self { open: self.open.and(other.open), closed: self.closed.and(other.closed) }
    }

    fn or(self, other: Self) -> Self {
        Self { open: self.open.or(other.open), closed: self.closed.or(other.closed) }
    }
}
