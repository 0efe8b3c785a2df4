//! Search attributes: their names and types, and the validation of their values. The API validates attributes in start
//! requests and the state machine validates attributes in commands, with the same error messages.

use bytes::Bytes;
use proto::Message;
use proto::temporal::api::common::v1::{Payload, SearchAttributes};
use proto::temporal::api::enums::v1::IndexedValueType as Type;
use serde_json::Value;

use crate::limits::Limits;
use crate::op::NamespaceMetadata;
use crate::workflow::evolve::is_null;
use crate::{Format, Rule, rfc3339};

/// Attributes that every run has and that callers cannot set.
pub const SYSTEM: &[(&str, Type)] = &[
    ("CloseTime", Type::Datetime),
    ("ExecutionDuration", Type::Int),
    ("ExecutionStatus", Type::Keyword),
    ("ExecutionTime", Type::Datetime),
    ("HistoryLength", Type::Int),
    ("HistorySizeBytes", Type::Int),
    ("ParentRunId", Type::Keyword),
    ("ParentWorkflowId", Type::Keyword),
    ("RootRunId", Type::Keyword),
    ("RootWorkflowId", Type::Keyword),
    ("RunId", Type::Keyword),
    ("StartTime", Type::Datetime),
    ("StateTransitionCount", Type::Int),
    ("TaskQueue", Type::Keyword),
    ("WorkflowId", Type::Keyword),
    ("WorkflowType", Type::Keyword),
];

/// Attributes that exist in every namespace. The third field is `true` if callers can set them.
pub const PREDEFINED: &[(&str, Type, bool)] = &[
    ("BatcherNamespace", Type::Keyword, true),
    ("BatcherUser", Type::Keyword, true),
    ("BinaryChecksums", Type::KeywordList, true),
    ("BuildIds", Type::KeywordList, true),
    ("TemporalChangeVersion", Type::KeywordList, true),
    ("TemporalExternalPayloadCount", Type::Int, false),
    ("TemporalExternalPayloadSizeBytes", Type::Int, false),
    ("TemporalNamespaceDivision", Type::Keyword, true),
    ("TemporalPauseInfo", Type::KeywordList, true),
    ("TemporalReportedProblems", Type::KeywordList, true),
    ("TemporalScheduledById", Type::Keyword, true),
    ("TemporalScheduledStartTime", Type::Datetime, true),
    ("TemporalSchedulePaused", Type::Bool, true),
    ("TemporalUsedWorkerDeploymentVersions", Type::KeywordList, false),
    ("TemporalWorkerDeployment", Type::Keyword, false),
    ("TemporalWorkerDeploymentVersion", Type::Keyword, false),
    ("TemporalWorkflowVersioningBehavior", Type::Keyword, false),
];

pub const FAIRNESS_KEY: &str = "TemporalFairnessKey";
pub const PRIORITY_KEY: &str = "TemporalPriorityKey";
/// Attributes that only list queries know. Temporal 1.31 lacks them, so they are not reported with its own.
pub const OF_PRIORITY: [(&str, Type); 2] = [(FAIRNESS_KEY, Type::Keyword), (PRIORITY_KEY, Type::Int)];

/// An attribute that only the description of a run has, while the run waits for a place under a concurrency limit.
pub const WAITS_FOR: &str = "EverstepWaitsFor";

/// Returns whether the server adds this attribute to lists or descriptions, without storing it among the run's own.
pub fn is_derived(name: &str) -> bool {
    name == WAITS_FOR || OF_PRIORITY.iter().chain(&crate::trouble::ATTRIBUTES).any(|(derived, _)| *derived == name)
}

/// Validates attributes that a caller sets, and returns them as they are stored, with their types. [`check_size`]
/// checks their size.
pub fn check(
    namespace: &NamespaceMetadata,
    sent: &SearchAttributes,
    format: Format,
    limits: &Limits,
) -> Result<SearchAttributes, String> {
    let keys_max = limits.search_attributes;
    if sent.indexed_fields.len() > keys_max {
        return Err(format!("number of search attributes {} exceeds limit {keys_max}", sent.indexed_fields.len()));
    }
    let mut typed = SearchAttributes::default();
    for (name, payload) in &sent.indexed_fields {
        let kind = settable_type(namespace, name)?;
        if !is_null(payload) {
            check_value(name, kind, payload, format)?;
        }
        // Keep the type that a caller gave, such as Keyword for a Text: callers get back what they sent.
        let is_typed = format.has(Rule::SentAttributeTypeKept) && payload.metadata.contains_key("type");
        let stored = if is_typed { payload.clone() } else { with_type(payload, kind) };
        typed.indexed_fields.insert(name.clone(), stored);
    }
    Ok(typed)
}

/// Refuses attributes that are too large, individually or in total (Temporal: searchattribute/validator.go,
/// ValidateSize).
pub fn check_size(attributes: &SearchAttributes, limits: &Limits) -> Result<(), String> {
    let (value_max, total_max) = (limits.search_attribute_value_bytes, limits.search_attributes_total_bytes);
    for (name, payload) in &attributes.indexed_fields {
        let size = payload.data.len();
        if size > value_max {
            return Err(format!("search attribute {name} value size {size} exceeds size limit {value_max}"));
        }
    }
    let total = attributes.encoded_len();
    if total > total_max {
        return Err(format!("total size of search attributes {total} exceeds size limit {total_max}"));
    }
    Ok(())
}

fn settable_type(namespace: &NamespaceMetadata, name: &str) -> Result<Type, String> {
    if let Some((_, kind, settable)) = PREDEFINED.iter().find(|(known, ..)| *known == name) {
        if *settable {
            return Ok(*kind);
        }
        return Err(format!("{name} attribute can't be set in SearchAttributes"));
    }
    if SYSTEM.iter().any(|(known, _)| *known == name) {
        return Err(format!("{name} attribute can't be set in SearchAttributes"));
    }
    let custom = namespace.search_attributes.get(name).and_then(|number| Type::try_from(*number).ok());
    custom.ok_or_else(|| format!("Namespace {} has no mapping defined for search attribute {name}", namespace.name))
}

fn with_type(payload: &Payload, kind: Type) -> Payload {
    let mut payload = payload.clone();
    payload.metadata.insert("type".into(), Bytes::from_static(type_name(kind).as_bytes()));
    payload
}

/// Returns the name of a type in a payload's metadata.
pub fn type_name(kind: Type) -> &'static str {
    match kind {
        Type::Text => "Text",
        Type::Keyword => "Keyword",
        Type::Int => "Int",
        Type::Double => "Double",
        Type::Bool => "Bool",
        Type::Datetime => "Datetime",
        Type::KeywordList => "KeywordList",
        Type::Unspecified => "Unspecified",
    }
}

fn check_value(name: &str, kind: Type, payload: &Payload, format: Format) -> Result<(), String> {
    let value = serde_json::from_slice::<Value>(&payload.data).ok();
    let fits = value.as_ref().is_some_and(|value| match value {
        Value::Array(items) if kind == Type::KeywordList => items.iter().all(Value::is_string),
        _ if kind == Type::KeywordList && format.has(Rule::KeywordListMustBeList) => false,
        // A list with one item counts as a scalar (Temporal: system.visibilityAllowList).
        Value::Array(items) => items.len() <= 1 && items.iter().all(|item| is_of_type(kind, item)),
        scalar => is_of_type(kind, scalar),
    });
    let time = value.as_ref().filter(|_| kind == Type::Datetime).and_then(|it| it.get(0).unwrap_or(it).as_str());
    let compares = !format.has(Rule::TimesMustCompare) || time.is_none_or(|time| rfc3339::nanos(time).is_some());
    if fits && compares {
        return Ok(());
    }
    let shown = value.map_or_else(|| String::from_utf8_lossy(&payload.data).into_owned(), |value| shown(&value));
    Err(format!("invalid value for search attribute {name} of type {}: {shown}", type_name(kind)))
}

/// Formats a value as Temporal's messages do, which is Go's format: bare text, [1 2], map[a:1], 4.0 as 4.
fn shown(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(" ")),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(name, value)| format!("{name}:{}", shown(value)));
            format!("map[{}]", fields.collect::<Vec<_>>().join(" "))
        }
        Value::Number(number) => number.to_string().trim_end_matches(".0").to_owned(),
        Value::Null => "<nil>".to_owned(),
        other => other.to_string(),
    }
}

fn is_of_type(kind: Type, value: &Value) -> bool {
    match kind {
        Type::Text | Type::Keyword | Type::KeywordList => value.is_string(),
        Type::Int => value.is_i64(),
        Type::Double => value.is_number(),
        Type::Bool => value.is_boolean(),
        Type::Datetime => value.as_str().is_some_and(looks_like_a_time),
        Type::Unspecified => false,
    }
}

/// Returns whether a text looks like an RFC 3339 time: 2026-11-22T10:00:00Z, optionally with a fraction or an offset.
fn looks_like_a_time(text: &str) -> bool {
    let bytes = text.as_bytes();
    let digits =
        |range: std::ops::Range<usize>| bytes.get(range).is_some_and(|part| part.iter().all(u8::is_ascii_digit));
    let at = |index: usize, wanted: &[u8]| bytes.get(index).is_some_and(|byte| wanted.contains(byte));
    let zone = text.get(19..).is_some_and(|rest| rest.ends_with(['Z', 'z']) || rest.contains(['+', '-']));
    digits(0..4)
        && at(4, b"-")
        && digits(5..7)
        && at(7, b"-")
        && digits(8..10)
        && at(10, b"Tt ")
        && digits(11..13)
        && at(13, b":")
        && digits(14..16)
        && at(16, b":")
        && digits(17..19)
        && zone
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(
        format: Format,
        kind: Type,
        sent_type: Option<&'static str>,
        value: &'static str,
    ) -> Result<String, String> {
        let namespace =
            NamespaceMetadata { search_attributes: [("A".to_owned(), kind as i32)].into(), ..Default::default() };
        let text = |text: &'static str| Bytes::from_static(text.as_bytes());
        let mut metadata: std::collections::BTreeMap<_, _> = [("encoding".to_owned(), text("json/plain"))].into();
        metadata.extend(sent_type.map(|sent_type| ("type".to_owned(), text(sent_type))));
        let payload = Payload { metadata, data: text(value), ..Default::default() };
        let sent = SearchAttributes { indexed_fields: [("A".to_owned(), payload)].into() };
        let checked = check(&namespace, &sent, format, &Limits::default())?;
        Ok(String::from_utf8_lossy(&checked.indexed_fields["A"].metadata["type"]).into_owned())
    }

    #[test]
    fn the_type_that_a_caller_sent_is_kept() {
        assert_eq!(checked(Format::V2, Type::Text, Some("Keyword"), "\"x\""), Ok("Keyword".into()));
        assert_eq!(checked(Format::V2, Type::Text, None, "\"x\""), Ok("Text".into()));
        assert_eq!(checked(Format::V1, Type::Text, Some("Keyword"), "\"x\""), Ok("Text".into()));
    }

    #[test]
    fn a_date_in_words_is_refused() {
        for format in [Format::V1, Format::V2] {
            let refused = "invalid value for search attribute A of type Datetime: 26 décembre 2026 à 15:00";
            assert_eq!(checked(format, Type::Datetime, None, "\"26 décembre 2026 à 15:00\""), Err(refused.into()));
            assert!(checked(format, Type::Datetime, None, "\"2026-12-26T15:00:00+01:00\"").is_ok());
        }
    }

    #[test]
    fn a_keyword_list_must_be_a_list() {
        let refused = "invalid value for search attribute A of type KeywordList: x";
        assert_eq!(checked(Format::V2, Type::KeywordList, None, "\"x\""), Err(refused.into()));
        assert_eq!(checked(Format::V2, Type::KeywordList, None, "[\"x\",\"y\"]"), Ok("KeywordList".into()));
        assert!(checked(Format::V1, Type::KeywordList, None, "\"x\"").is_ok());
    }
}
