//! The table of URLs and their RPCs, read from the option `google.api.http` of the methods in Temporal's protos.

use std::sync::LazyLock;

use http::{Method, Uri};
use percent_encoding::percent_decode_str;
use prost_reflect::{DynamicMessage, MethodDescriptor, Value};
use tonic::Status;

use super::{DESCRIPTORS, json, parameters};

/// The fields of `google.api.HttpRule` that can hold a path template.
const VERBS: [(&str, Method); 5] = [
    ("get", Method::GET),
    ("post", Method::POST),
    ("put", Method::PUT),
    ("patch", Method::PATCH),
    ("delete", Method::DELETE),
];

pub static BINDINGS: LazyLock<Vec<Binding>> = LazyLock::new(|| {
    let option = DESCRIPTORS.get_extension_by_name("google.api.http").expect("Temporal's services import it");
    let mut bindings = Vec::new();
    for service in DESCRIPTORS.services() {
        for rpc in service.methods() {
            if let Value::Message(rule) = &*rpc.options().get_extension(&option) {
                add(&rpc, rule, &mut bindings);
            }
        }
    }
    bindings
});

pub struct Binding {
    pub verb: Method,
    /// A path in which `{field.path}` stands for one segment: `/namespaces/{namespace}/workflows`.
    pub template: String,
    pub rpc: MethodDescriptor,
    /// True if the body holds the request's fields. Otherwise the query string holds them.
    pub has_body: bool,
}

fn add(rpc: &MethodDescriptor, rule: &DynamicMessage, bindings: &mut Vec<Binding>) {
    let text = |name| rule.get_field_by_name(name).and_then(|value| value.as_str().map(str::to_owned));
    for (name, verb) in VERBS {
        let Some(template) = text(name).filter(|template| !template.is_empty()) else { continue };
        let body = text("body").unwrap_or_default();
        let is_plain = matches!(body.as_str(), "" | "*") && !template.contains(['=', '*', ':']);
        assert!(is_plain && !rule.has_field_by_name("response_body"), "{template} needs more of google.api.HttpRule");
        bindings.push(Binding { verb, template, rpc: rpc.clone(), has_body: !body.is_empty() });
    }
    if let Some(Value::List(further)) = rule.get_field_by_name("additional_bindings").as_deref() {
        further.iter().filter_map(Value::as_message).for_each(|rule| add(rpc, rule, bindings));
    }
}

/// Returns the binding of a request. The errors are Temporal's.
pub fn find(verb: &Method, path: &str) -> Result<&'static Binding, Status> {
    let mut fitting = BINDINGS.iter().filter(|binding| binding.fits(path)).peekable();
    if fitting.peek().is_none() {
        return Err(Status::not_found("Not Found"));
    }
    fitting.find(|binding| binding.verb == verb).ok_or_else(|| Status::unimplemented("Method Not Allowed"))
}

impl Binding {
    fn fits(&self, path: &str) -> bool {
        let mut segments = path.split('/');
        let fits = |wanted: &str| segments.next().is_some_and(|given| given == wanted || wanted.starts_with('{'));
        self.template.split('/').all(fits) && segments.next().is_none()
    }

    /// Returns the RPC's path on the gRPC port.
    pub(super) fn grpc_path(&self) -> Uri {
        let path = format!("/{}/{}", self.rpc.parent_service().full_name(), self.rpc.name());
        path.parse().expect("protobuf names are valid in a path")
    }

    /// Encodes the RPC's request from a URL that fits this binding, and from the body.
    pub fn encode(&self, uri: &Uri, body: &[u8], options: json::Options) -> Result<Vec<u8>, Status> {
        let input = self.rpc.input();
        let mut encoded = match self.has_body {
            true => json::read(&input, body, options)?,
            false => parameters::of_query(&input, uri.query().unwrap_or_default())?,
        };
        // In protobuf the last value of a field counts, so the path overrides the body and the query string.
        for (wanted, given) in self.template.split('/').zip(uri.path().split('/')) {
            let Some(name) = wanted.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) else { continue };
            let text = percent_decode_str(given).decode_utf8();
            let text = text.map_err(|_| Status::invalid_argument(format!("{name} in the path is not UTF-8")))?;
            encoded.extend(parameters::of_path(&input, name, &text)?);
        }
        Ok(encoded)
    }
}
