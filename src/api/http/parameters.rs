//! Encodes the variables of a path and the parameters of a query string as fields of a request. A name such as
//! `execution.run_id` or `execution.runId` selects a nested field. The errors follow grpc-gateway, which Temporal uses.

use std::collections::BTreeSet;

use prost::encoding::bytes;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use tonic::Status;

use super::json;

/// Encodes a query string. Parameters that name no field are ignored, as in Temporal.
pub(super) fn of_query(message: &MessageDescriptor, query: &str) -> Result<Vec<u8>, Status> {
    let (mut encoded, mut seen) = (Vec::new(), BTreeSet::new());
    for (name, text) in form_urlencoded::parse(query.as_bytes()) {
        let Some((parents, field)) = resolve(message, &name)? else { continue };
        if !field.is_list() && !seen.insert((parents.clone(), field.number())) {
            return Err(Status::invalid_argument(format!("too many values for field {:?}", field.name())));
        }
        encoded.extend(encode(&parents, &field, &text)?);
    }
    Ok(encoded)
}

pub(super) fn of_path(message: &MessageDescriptor, name: &str, text: &str) -> Result<Vec<u8>, Status> {
    let (parents, field) = resolve(message, name)?.expect("a path template names fields of its request");
    encode(&parents, &field, text)
}

/// Returns the field that a dotted name selects, with the numbers of the fields around it, outermost first.
fn resolve(message: &MessageDescriptor, name: &str) -> Result<Option<(Vec<u32>, FieldDescriptor)>, Status> {
    let (mut message, mut parents, mut parts) = (message.clone(), Vec::new(), name.split('.').peekable());
    while let Some(part) = parts.next() {
        let Some(field) = json::field_named(&message, part) else { break };
        message = match field.kind() {
            _ if parts.peek().is_none() => return Ok(Some((parents, field))),
            Kind::Message(inner) if !field.is_list() && !field.is_map() => inner,
            _ => return Err(Status::invalid_argument(format!("invalid path: {part:?} is not a message"))),
        };
        parents.push(field.number());
    }
    Ok(None)
}

fn encode(parents: &[u32], field: &FieldDescriptor, text: &str) -> Result<Vec<u8>, Status> {
    let mut encoded = Vec::new();
    if as_json(field, text).and_then(|value| json::read_leaf(field, &value, &mut encoded)).is_none() {
        let (name, text) = (field.name(), json::excerpt(text));
        return Err(Status::invalid_argument(format!("parsing field {name:?}: {text:?} is not a valid value")));
    }
    Ok(parents.iter().rev().fold(encoded, |inner, number| {
        let mut outer = Vec::new();
        bytes::encode(*number, &inner, &mut outer);
        outer
    }))
}

/// Returns a parameter as the JSON value that it would be in a body. Protobuf's JSON accepts numbers as strings.
fn as_json(field: &FieldDescriptor, text: &str) -> Option<String> {
    match (field.kind(), text.parse::<i32>()) {
        (Kind::Bool, _) if ["1", "t", "T", "true", "True", "TRUE"].contains(&text) => Some("true".into()),
        (Kind::Bool, _) if ["0", "f", "F", "false", "False", "FALSE"].contains(&text) => Some("false".into()),
        // A token that is pasted into a URL arrives with a space for each `+`.
        (Kind::Bytes, _) => serde_json::to_string(&text.replace(' ', "+")).ok(),
        (Kind::Enum(values), Ok(number)) => values.get_value(number).map(|_| number.to_string()),
        _ => serde_json::to_string(text).ok(),
    }
}
