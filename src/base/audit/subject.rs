//! Extracts the ids and names that an audit entry records from a request. Only an explicit list of fields is read,
//! which keeps payloads and secrets out of the log.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost::Name;
use prost_reflect::{DescriptorPool, DynamicMessage, MapKey, MessageDescriptor, MethodDescriptor, Value};
use proto::Message;
use proto::everstep::admin::v1::SettingChange;
use proto::temporal::api::workflowservice::v1::update_task_queue_config_request::ConcurrencyLimitUpdate;
use statemachine::concurrency::limits;
use statemachine::settings::VALUES_MAX;
use statemachine::text::truncate;

static DESCRIPTORS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(proto::ALL_DESCRIPTORS).expect("made by our own build"));

/// Names of the request fields that are copied into an audit entry.
const FIELDS: &[&str] = &[
    "activity_id",
    "any_caller",
    "before_day",
    "build_id",
    "deployment_name",
    "dry_run",
    "endpoint",
    "give_up",
    "history_archival_state",
    "history_archival_uri",
    "id",
    "identity",
    "job_id",
    "name",
    "namespace",
    "namespace_id",
    "namespaces",
    "node_id",
    "nodes",
    "open_workflows",
    "operation_id",
    "per_key",
    "permissions",
    "pollers",
    "remove",
    "repair",
    "replaced_by",
    "replicas",
    "request_bytes",
    "requests_per_second",
    "run_id",
    "schedule_id",
    "search_attributes",
    "shard",
    "shards",
    "signal_name",
    "step",
    "stored_bytes",
    "task_queue",
    "total",
    "undo",
    "unset_all",
    "visibility_query",
    "workflow_id",
    "workflow_type",
];
/// Longer values are truncated in the audit log. Any id that the API accepts fits.
pub(super) const VALUE_BYTES_MAX: usize = 1000;
/// Names of the nested message fields that are also searched for `FIELDS`.
const MESSAGES: &[&str] = &[
    "callers",
    "config",
    "spec",
    "deployment_version",
    "execution",
    "key",
    "limits",
    "operations",
    "put",
    "set",
    "start_workflow",
    "workflow_execution",
];

pub(super) fn of<T: Message + Name>(request: &T) -> BTreeMap<String, String> {
    of_encoded(DESCRIPTORS.get_message_by_name(&T::full_name()), &Message::encode_to_vec(request))
}

/// Finds a method by its path, `/package.Service/Method`.
pub(super) fn method(path: &str) -> Option<MethodDescriptor> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    DESCRIPTORS.get_service_by_name(service).and_then(|service| service.methods().find(|method| method.name() == name))
}

pub(super) fn of_encoded(descriptor: Option<MessageDescriptor>, request: &[u8]) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let message = descriptor.and_then(|descriptor| DynamicMessage::decode(descriptor, request).ok());
    message.iter().for_each(|message| collect(message, &mut found));
    found
}

fn collect(message: &DynamicMessage, found: &mut BTreeMap<String, String>) {
    for (field, value) in message.fields() {
        if MESSAGES.contains(&field.name()) {
            let items = value.as_list().unwrap_or(std::slice::from_ref(value));
            items.iter().filter_map(Value::as_message).for_each(|inner| collect(inner, found));
        } else if field.name() == "changes" {
            found.extend(value.as_list().unwrap_or_default().iter().take(VALUES_MAX).filter_map(setting));
        } else if field.full_name() == "everstep.concurrency.v1.Limit.keys" {
            found.extend(value.as_map().into_iter().flatten().take(VALUES_MAX).filter_map(exception));
        } else if field.name() == "update_queue_concurrency_limit" {
            found.extend(queue_total(value));
        } else if field.name() == "workflow_ids" {
            let ids = value.as_list().unwrap_or_default().iter().take(VALUES_MAX).filter_map(Value::as_str);
            found.extend(
                (1..).zip(ids).map(|(at, id)| (format!("workflow_id {at}"), truncate(id, VALUE_BYTES_MAX).into())),
            );
        } else if field.name() == "unset_keys" {
            let keys = value.as_list().unwrap_or_default().iter().take(VALUES_MAX).filter_map(Value::as_str);
            found.extend(keys.map(|key| (key_name(key), "unset".into())));
        } else if let Some(kind) = field.name().strip_suffix("_operation") {
            found.insert("operation".into(), kind.into());
        } else if let Some(text) = text(value).filter(|_| FIELDS.contains(&field.name())) {
            found.entry(field.name().to_owned()).or_insert_with(|| truncate(&text, VALUE_BYTES_MAX).into());
        }
    }
}

/// Returns the key of a changed setting, with its namespace, and its new value.
fn setting(change: &Value) -> Option<(String, String)> {
    let SettingChange { namespace, key, value } = change.as_message()?.transcode_to().ok()?;
    let name = if namespace.is_empty() { format!("setting {key}") } else { format!("setting {key} of {namespace}") };
    Some((
        truncate(&name, VALUE_BYTES_MAX).into(),
        truncate(value.as_deref().unwrap_or("unset"), VALUE_BYTES_MAX).into(),
    ))
}

/// Returns a fairness key that gets a concurrency limit of its own, and that limit.
fn exception((key, value): (&MapKey, &Value)) -> Option<(String, String)> {
    Some((key_name(key.as_str()?), limits::text(value.as_u32())))
}

/// Returns the total that Temporal's API sets for a queue's activities.
fn queue_total(update: &Value) -> Option<(String, String)> {
    let ConcurrencyLimitUpdate { concurrency_limit, .. } = update.as_message()?.transcode_to().ok()?;
    Some(("total".into(), concurrency_limit.map_or("unset".into(), |limit| limit.concurrent_tasks.to_string())))
}

fn key_name(key: &str) -> String {
    format!("key {}", truncate(key, limits::KEY_BYTES_MAX))
}

/// Formats a field's value for the audit log. Returns `None` for messages and bytes, which may be payloads, and for
/// floats and enums.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(value) => Some(value.to_string()),
        Value::I32(value) => Some(value.to_string()),
        Value::I64(value) => Some(value.to_string()),
        Value::U32(value) => Some(value.to_string()),
        Value::U64(value) => Some(value.to_string()),
        Value::List(items) => items.iter().map(text).collect::<Option<Vec<_>>>().map(|all| all.join(" ")),
        Value::Map(entries) => {
            let keys = entries.keys().filter_map(MapKey::as_str);
            Some(keys.collect::<std::collections::BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(" "))
        }
        Value::F32(_) | Value::F64(_) | Value::Bytes(_) | Value::EnumNumber(_) | Value::Message(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::CreateKeyRequest;
    use proto::everstep::key::v1::Key;
    use proto::temporal::api::common::v1::{Payload, Payloads};
    use proto::temporal::api::operatorservice::v1::AddSearchAttributesRequest;
    use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;

    use super::*;

    fn pairs(found: &BTreeMap<String, String>) -> Vec<(&str, &str)> {
        found.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
    }

    #[test]
    fn a_concurrency_limit_is_recorded_with_its_values() {
        use statemachine::concurrency::{Limit, UpdateConcurrencyRequest};
        let set = Some(Limit { total: Some(0), per_key: None, keys: [("acme".into(), 2)].into() });
        let request = UpdateConcurrencyRequest { workflow_type: "Sync".into(), set, ..Default::default() };
        assert_eq!(pairs(&of(&request)), [("key acme", "2"), ("total", "0"), ("workflow_type", "Sync")]);
    }

    #[test]
    fn payloads_and_secrets_are_left_out() {
        let secret = Payload { data: "secret".into(), ..Default::default() };
        let start = StartWorkflowExecutionRequest {
            namespace: "orders".into(),
            workflow_id: "a".into(),
            input: Some(Payloads { payloads: vec![secret.clone()] }),
            memo: Some(proto::temporal::api::common::v1::Memo { fields: [("m".into(), secret)].into() }),
            ..Default::default()
        };
        assert_eq!(pairs(&of(&start)), [("namespace", "orders"), ("workflow_id", "a")]);
        let key = Key {
            id: "1f".into(),
            name: "ci".into(),
            hash: "secret".into(),
            permissions: vec!["a:read".into(), "b:write".into()],
            ..Default::default()
        };
        let create = CreateKeyRequest { key: Some(key) };
        assert_eq!(pairs(&of(&create)), [("id", "1f"), ("name", "ci"), ("permissions", "a:read b:write")]);
    }

    #[test]
    fn a_batch_names_its_operation() {
        use proto::temporal::api::workflowservice::v1::{StartBatchOperationRequest, start_batch_operation_request};
        let operation = Some(start_batch_operation_request::Operation::DeletionOperation(Default::default()));
        assert_eq!(
            pairs(&of(&StartBatchOperationRequest { operation, ..Default::default() })),
            [("operation", "deletion")]
        );
    }

    #[test]
    fn search_attributes_are_named() {
        let add = AddSearchAttributesRequest {
            namespace: "orders".into(),
            search_attributes: [("City".into(), 2), ("Age".into(), 3)].into(),
        };
        assert_eq!(pairs(&of(&add)), [("namespace", "orders"), ("search_attributes", "Age City")]);
    }
}
