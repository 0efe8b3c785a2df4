//! Turns the fields of an ORDER BY into bytes that sort in the same order.

use statemachine::rfc3339::saturate;

use super::filter::{Field, System};
use super::literal::status_name;
use super::record::Record;
use crate::search_attributes::Value;

/// Maximum number of fields in an ORDER BY.
pub(super) const FIELDS_MAX: usize = 5;

#[derive(Debug, Clone, PartialEq)]
pub(super) struct SortField {
    pub field: Field,
    pub is_descending: bool,
}

impl SortField {
    /// Breaks ties. A run keeps its start time when it closes.
    pub(super) const NEWEST_FIRST: Self = Self { field: Field::System(System::StartTime), is_descending: true };

    /// Appends the record's value. A missing one comes last in both directions.
    pub(super) fn write(&self, record: &Record<'_>, key: &mut Vec<u8>) {
        let value = match self.field {
            Field::System(System::ExecutionStatus) => Some(Value::Text(status_name(record.0.status()).into())),
            _ => record.value(&self.field),
        };
        key.push(value.is_none().into());
        let start = key.len();
        match value {
            Some(Value::Integer(number)) => key.extend((number ^ i64::MIN).to_be_bytes()),
            Some(Value::Time(time)) => {
                let short = saturate(time);
                key.extend((short ^ i64::MIN).to_be_bytes());
                if matches!(short, i64::MIN | i64::MAX) {
                    key.extend((time ^ i128::MIN).to_be_bytes());
                }
            }
            Some(Value::Float(number)) => {
                // Adding zero turns -0 into 0.
                let bits = (number + 0.0).to_bits().cast_signed();
                key.extend((bits ^ (bits >> 63 | i64::MIN)).to_be_bytes());
            }
            // UTF-8 has no byte 0xFF, so adding one frees 0 to end the text.
            Some(Value::Text(text)) => key.extend(text.bytes().map(|byte| byte + 1).chain([0])),
            Some(Value::Bool(truth)) => key.push(truth.into()),
            Some(Value::List(_)) | None => {}
        }
        if self.is_descending {
            key[start..].iter_mut().for_each(|byte| *byte = !*byte);
        }
    }
}
