//! Generates the tables of `weight.rs`: for each message, the fields that count and their weights.

use std::collections::BTreeMap;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

/// The messages that can be weighed, with the names of their constants.
const SHAPES: &[(&str, &str)] = &[
    ("OP", ".everstep.op.v1.Op"),
    ("HISTORY", ".temporal.api.history.v1.History"),
    ("EVENT", ".temporal.api.history.v1.HistoryEvent"),
    ("EXTERNAL_PAYLOAD", ".temporal.api.common.v1.Payload.ExternalPayloadDetails"),
    ("RUN", ".everstep.state.v1.Run"),
    ("ACTIVITY", ".everstep.state.v1.Activity"),
    ("BUFFERED_EVENT", ".everstep.state.v1.BufferedEvent"),
    ("UPDATE", ".everstep.state.v1.Update"),
    ("CALLBACK", ".everstep.state.v1.Callback"),
    ("NEXUS_OPERATION", ".everstep.nexus.v1.Operation"),
    ("OPERATION_EXECUTION", ".everstep.nexus.v1.Execution"),
    ("OPERATION_REQUEST", ".temporal.api.workflowservice.v1.StartNexusOperationExecutionRequest"),
    ("VISIBLE", ".everstep.state.v1.Visible"),
    ("RESET_DRAFT", ".everstep.state.v1.ResetDraft"),
    ("NAMESPACE", ".everstep.state.v1.Namespace"),
    ("SCHEDULE", ".everstep.schedule.v1.Schedule"),
    ("STANDALONE", ".everstep.standalone.v1.Execution"),
    ("STANDALONE_DEFINITION", ".everstep.standalone.v1.Definition"),
    ("UPDATE_ACCEPTANCE", ".temporal.api.update.v1.Acceptance"),
    ("UPDATE_REJECTION", ".temporal.api.update.v1.Rejection"),
    ("UPDATE_RESPONSE", ".temporal.api.update.v1.Response"),
];

/// Messages that take several times the usual memory when decoded, even if they are empty.
const LARGE: &[&str] = &[".temporal.api.command.v1.Command", ".temporal.api.history.v1.HistoryEvent"];

type Messages<'d> = BTreeMap<String, &'d DescriptorProto>;

pub fn generate(files: &FileDescriptorSet) -> String {
    let mut messages = Messages::new();
    for file in &files.file {
        collect(&format!(".{}", file.package()), &file.message_type, &mut messages);
    }
    let index = |name: &str| messages.keys().position(|known| known == name).expect("a message of the .proto files");
    let mut code = String::from("static FIELDS: &[&[Field]] = &[\n");
    for message in messages.values() {
        let mut fields: Vec<_> = message.field.iter().filter(|field| weight(field, &messages) > 0).collect();
        fields.sort_by_key(|field| field.number());
        let fields = fields.into_iter().map(|field| {
            let shape = (field.r#type() == Type::Message).then(|| index(field.type_name()));
            format!("Field {{ number: {}, weight: {}, message: {shape:?} }},", field.number(), weight(field, &messages))
        });
        code += &format!("&[{}],\n", fields.collect::<String>());
    }
    code += "];\nstatic REQUESTS: &[(&str, usize)] = &[\n";
    for service in
        files.file.iter().filter(|file| file.package().starts_with("temporal.api.")).flat_map(|file| &file.service)
    {
        code.extend(service.method.iter().map(|rpc| format!("({:?}, {}),\n", rpc.name(), index(rpc.input_type()))));
    }
    code += "];\nimpl Shape {\n";
    for (constant, name) in SHAPES {
        code += &format!("pub const {constant}: Self = Self({});\n", index(name));
    }
    code + "}\n"
}

fn collect<'d>(scope: &str, nested: &'d [DescriptorProto], messages: &mut Messages<'d>) {
    for message in nested {
        let name = format!("{scope}.{}", message.name());
        collect(&name, &message.nested_type, messages);
        messages.insert(name, message);
    }
}

/// Returns the weight of one occurrence of a field. Released formats depend on these numbers.
fn weight(field: &FieldDescriptorProto, messages: &Messages<'_>) -> u8 {
    let is_map = || messages[field.type_name()].options.as_ref().is_some_and(|options| options.map_entry());
    match (field.r#type(), field.label()) {
        (Type::Message, Label::Repeated) if LARGE.contains(&field.type_name()) => 6,
        (Type::Message, Label::Repeated) if is_map() => 4,
        (Type::Message, Label::Repeated) => 2,
        (Type::Message, _) | (Type::String | Type::Bytes, Label::Repeated) => 1,
        _ => 0,
    }
}
