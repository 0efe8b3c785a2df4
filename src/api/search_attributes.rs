//! Validates the search attributes in a request by the same rules that the state machine applies to workflow commands,
//! and drops attributes without a value.

use everstep_base::config::Config;
use proto::temporal::api::common::v1::{Payload, SearchAttributes};
use statemachine::op::NamespaceMetadata;
use statemachine::visibility::attributes;
use statemachine::{Format, Reject};

/// Refuses attributes that the namespace does not know or whose value has the wrong type. Adds the type to each attribute's
/// metadata unless the caller did.
pub fn prepare(
    sent: &mut Option<SearchAttributes>,
    namespace: &NamespaceMetadata,
    config: &Config,
) -> Result<(), Reject> {
    let Some(attributes) = sent.as_mut() else { return Ok(()) };
    // Callers copy the attributes of listed runs, including those that the server derives.
    attributes
        .indexed_fields
        .retain(|name, _| !attributes::is_derived(name) || namespace.search_attributes.contains_key(name));
    let limits = config.core_limits();
    let mut checked =
        attributes::check(namespace, attributes, Format::NEWEST, &limits).map_err(Reject::invalid_argument)?;
    attributes::check_size(attributes, &limits).map_err(Reject::invalid_argument)?;
    checked.indexed_fields.retain(|_, payload| !is_absent(payload));
    *sent = (!checked.indexed_fields.is_empty()).then_some(checked);
    Ok(())
}

/// Returns true for an attribute without a value. A JSON null counts as a value.
fn is_absent(payload: &Payload) -> bool {
    payload.metadata.get("encoding").is_some_and(|encoding| encoding.as_ref() == b"binary/null")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proto::temporal::api::enums::v1::IndexedValueType;

    use super::*;

    fn prepared(name: &str, encoding: &'static str, data: &'static str) -> Result<Option<SearchAttributes>, String> {
        let metadata = [("encoding".to_owned(), Bytes::from_static(encoding.as_bytes()))].into();
        let payload = Payload { metadata, data: Bytes::from_static(data.as_bytes()), ..Default::default() };
        let namespace = NamespaceMetadata {
            name: "ns".into(),
            search_attributes: [("Number".to_owned(), IndexedValueType::Int as i32)].into(),
            ..Default::default()
        };
        let mut sent = Some(SearchAttributes { indexed_fields: [(name.to_owned(), payload)].into() });
        prepare(&mut sent, &namespace, &Config::default()).map_err(|reject| reject.message().to_owned())?;
        Ok(sent)
    }

    #[test]
    fn the_type_is_added_and_null_values_are_dropped() {
        let kept = prepared("Number", "json/plain", "7").expect("valid").expect("kept");
        assert_eq!(kept.indexed_fields["Number"].metadata["type"], "Int");
        assert_eq!(prepared("Number", "binary/null", ""), Ok(None));
        assert_eq!(prepared(attributes::PRIORITY_KEY, "json/plain", "1"), Ok(None));
    }

    #[test]
    fn unknown_and_wrongly_typed_attributes_are_refused() {
        let unknown = "Namespace ns has no mapping defined for search attribute Nonesuch";
        assert_eq!(prepared("Nonesuch", "json/plain", "7"), Err(unknown.into()));
        let wrong = "invalid value for search attribute Number of type Int: seven";
        assert_eq!(prepared("Number", "json/plain", "\"seven\""), Err(wrong.into()));
    }
}
