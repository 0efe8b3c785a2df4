//! Converts between Temporal's links, Nexus links and the `Nexus-Link` header (Temporal:
//! common/nexus/link_converter.go).

use std::borrow::Cow;
use std::collections::BTreeMap;

use http::HeaderMap;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use prost::Name;
use proto::Message;
use proto::temporal::api::common::v1::Link;
use proto::temporal::api::common::v1::link::workflow_event::{EventReference, Reference, RequestIdReference};
use proto::temporal::api::common::v1::link::{Activity, NexusOperation, Variant, Workflow, WorkflowEvent};
use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::nexus::v1::Link as NexusLink;
use statemachine::state;
use statemachine::text::pascal_case;

use super::headers;
use crate::config::Limits;

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const PREFIX: &str = "temporal:///namespaces/";

/// Percent-encodes a part of a path or a query.
pub fn escaped(part: &str) -> String {
    utf8_percent_encode(part, RESERVED).to_string()
}

/// Returns a link to an event of a workflow.
pub fn to_event(namespace: &str, workflow_id: &str, run_id: &str, reference: Reference) -> Link {
    let (namespace, workflow_id, run_id) = (namespace.into(), workflow_id.into(), run_id.into());
    let event = WorkflowEvent { namespace, workflow_id, run_id, reference: Some(reference) };
    Link { variant: Some(Variant::WorkflowEvent(event)) }
}

/// Returns a link to a signal's event, which may still be buffered and have no id.
pub fn to_signal(namespace: &str, workflow_id: &str, run_id: &str, request_id: String) -> Link {
    let request = RequestIdReference { request_id, event_type: EventType::WorkflowExecutionSignaled as i32 };
    to_event(namespace, workflow_id, run_id, Reference::RequestIdRef(request))
}

/// Returns a link to the event that accepted an update, or to the run's start if there is none. The link names
/// the request that brought the update, if the run knows its id.
pub fn to_update(run: &state::Run, update: &state::Update) -> Link {
    let event_type = EventType::WorkflowExecutionUpdateAccepted as i32;
    let is_its =
        |info: &state::RequestIdInfo| (info.event_type, info.event_id) == (event_type, update.accepted_event_id);
    if let Some((request_id, _)) = run.request_ids.iter().find(|(_, info)| is_its(info)) {
        return to_update_request(run, request_id.clone());
    }
    let (event_id, event_type) = match update.accepted_event_id {
        0 => (1, EventType::WorkflowExecutionStarted),
        id => (id, EventType::WorkflowExecutionUpdateAccepted),
    };
    let event = EventReference { event_id, event_type: event_type as i32 };
    to_event(&run.namespace, &run.workflow_id, &run.run_id, Reference::EventRef(event))
}

pub fn to_update_request(run: &state::Run, request_id: String) -> Link {
    let request = RequestIdReference { request_id, event_type: EventType::WorkflowExecutionUpdateAccepted as i32 };
    to_event(&run.namespace, &run.workflow_id, &run.run_id, Reference::RequestIdRef(request))
}

/// Returns a link to the workflow itself, for what has no event, such as a query or a rejected update.
pub fn to_run(run: &state::Run, reason: &str) -> Link {
    let (namespace, workflow_id, run_id) = (run.namespace.clone(), run.workflow_id.clone(), run.run_id.clone());
    Link { variant: Some(Variant::Workflow(Workflow { namespace, workflow_id, run_id, reason: reason.into() })) }
}

/// Returns `None` for the kinds of links that have no URL.
pub fn to_nexus(link: &Link) -> Option<NexusLink> {
    let url = |namespace, kind: &str, id, run_id, page: &str| {
        format!("{PREFIX}{}/{kind}/{}/{}/{page}", escaped(namespace), escaped(id), escaped(run_id))
    };
    let (url, r#type) = match link.variant.as_ref()? {
        Variant::WorkflowEvent(to) => {
            let page = format!("history?{}", query(to.reference.as_ref()?));
            (url(&to.namespace, "workflows", &to.workflow_id, &to.run_id, &page), WorkflowEvent::full_name())
        }
        Variant::Activity(to) => {
            (url(&to.namespace, "activities", &to.activity_id, &to.run_id, "details"), Activity::full_name())
        }
        Variant::NexusOperation(to) => {
            let url = url(&to.namespace, "nexus-operations", &to.operation_id, &to.run_id, "details");
            (url, NexusOperation::full_name())
        }
        Variant::BatchJob(_) | Variant::Workflow(_) | Variant::Callback(_) => return None,
    };
    Some(NexusLink { url, r#type })
}

fn query(reference: &Reference) -> String {
    match reference {
        Reference::EventRef(to) => {
            format!("eventID={}&eventType={}&referenceType=EventReference", to.event_id, name_of(to.event_type()))
        }
        Reference::RequestIdRef(to) => {
            let (kind, request_id) = (name_of(to.event_type()), escaped(&to.request_id));
            format!("eventType={kind}&referenceType=RequestIdReference&requestID={request_id}")
        }
    }
}

fn name_of(kind: EventType) -> String {
    pascal_case(kind.as_str_name(), "EVENT_TYPE_")
}

/// Converts the links that an event can hold. As in Temporal, a link that is unknown or invalid does not fail the
/// operation, but is left out.
pub fn for_event(links: &[NexusLink], limits: &Limits) -> Vec<Link> {
    let fits = |link: &Link| link.encoded_len() <= limits.link_bytes;
    links.iter().filter_map(from_nexus).filter(fits).take(limits.links_per_request).collect()
}

fn from_nexus(link: &NexusLink) -> Option<Link> {
    let rest = link.url.strip_prefix(PREFIX)?;
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let parts = path.splitn(6, '/').map(|part| percent_decode_str(part).decode_utf8().ok().map(Cow::into_owned));
    // A link to a workflow itself names no page.
    let parts = parts.chain((link.r#type == Workflow::full_name()).then_some(Some(String::new())));
    let [namespace, kind, id, run_id, page] = parts.collect::<Option<Vec<_>>>()?.try_into().ok()?;
    let variant = match (kind.as_str(), page.as_str()) {
        ("workflows", "") if link.r#type == Workflow::full_name() => {
            let reason =
                form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "reason").unwrap_or_default().1;
            Variant::Workflow(Workflow { namespace, workflow_id: id, run_id, reason: reason.into() })
        }
        ("workflows", "history") if link.r#type == WorkflowEvent::full_name() => {
            return Some(to_event(&namespace, &id, &run_id, reference(query)?));
        }
        ("activities", "details") if link.r#type == Activity::full_name() => {
            Variant::Activity(Activity { namespace, activity_id: id, run_id })
        }
        ("nexus-operations", "details") if link.r#type == NexusOperation::full_name() => {
            Variant::NexusOperation(NexusOperation { namespace, operation_id: id, run_id })
        }
        _ => return None,
    };
    Some(Link { variant: Some(variant) })
}

fn reference(query: &str) -> Option<Reference> {
    let values: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
    let name = values.get("eventType")?;
    let mut kinds = (0..).map_while(|number: i32| EventType::try_from(number).ok());
    let event_type = kinds.find(|kind| kind.as_str_name() == name || name_of(*kind) == *name)? as i32;
    match values.get("referenceType")?.as_ref() {
        "EventReference" => {
            let event_id = values.get("eventID").map_or(Some(0), |id| id.parse().ok())?;
            Some(Reference::EventRef(EventReference { event_id, event_type }))
        }
        "RequestIdReference" => {
            let request_id = values.get("requestID")?.to_string();
            Some(Reference::RequestIdRef(RequestIdReference { request_id, event_type }))
        }
        _ => None,
    }
}

pub fn to_header(links: &[NexusLink]) -> String {
    links.iter().map(|link| format!("<{}>; type=\"{}\"", link.url, link.r#type)).collect::<Vec<_>>().join(", ")
}

/// Returns the links of a message, or `None` if one is malformed.
pub fn from_headers(headers: &HeaderMap) -> Option<Vec<NexusLink>> {
    let mut links = Vec::new();
    for value in headers.get_all(headers::LINK) {
        for link in value.to_str().ok()?.trim().strip_prefix('<')?.split('<') {
            let (url, parameters) = link.split_once('>')?;
            let r#type = parameters
                .split([';', ','])
                .find_map(|parameter| parameter.trim().strip_prefix("type")?.trim().strip_prefix('='))?
                .trim();
            links.push(NexusLink { url: url.into(), r#type: r#type.trim_matches('"').into() });
        }
    }
    Some(links)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_pass_through_a_header_unchanged() {
        let event_type = EventType::WorkflowExecutionStarted as i32;
        let activity = Activity { namespace: "n".into(), activity_id: "<ä>".into(), run_id: "r".into() };
        let links = [
            to_event("default", "a/b c", "r", Reference::EventRef(EventReference { event_id: 1, event_type })),
            to_event(
                "n",
                "w",
                "r",
                Reference::RequestIdRef(RequestIdReference { request_id: "a&b".into(), event_type }),
            ),
            Link { variant: Some(Variant::Activity(activity)) },
        ];
        let header = to_header(&links.iter().filter_map(to_nexus).collect::<Vec<_>>());
        let first = "<temporal:///namespaces/default/workflows/a%2Fb%20c/r/history\
                     ?eventID=1&eventType=WorkflowExecutionStarted&referenceType=EventReference>\
                     ; type=\"temporal.api.common.v1.Link.WorkflowEvent\", <";
        assert!(header.starts_with(first), "{header}");
        let sent = headers::to_http(&[(headers::LINK.to_owned(), header)].into()).expect("valid");
        assert_eq!(for_event(&from_headers(&sent).expect("valid"), &Limits::default()), links);
    }

    #[test]
    fn a_handler_links_to_a_workflow_with_a_reason() {
        let url = "temporal:///namespaces/n/workflows/w/r?reason=Query+processed".into();
        let run =
            state::Run { namespace: "n".into(), workflow_id: "w".into(), run_id: "r".into(), ..Default::default() };
        assert_eq!(
            from_nexus(&NexusLink { url, r#type: Workflow::full_name() }),
            Some(to_run(&run, "Query processed"))
        );
    }
}
