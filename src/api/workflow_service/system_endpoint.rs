//! Temporal's system Nexus endpoint, through which a workflow signals another and starts it if it is not running.

use everstep_base::nexus::{self, links};
use everstep_base::{http_json as json, proto_json};
use everstep_effects::nexus::{SYSTEM_ENDPOINT, SystemHandler};
use futures::future::BoxFuture;
use prost::Name;
use proto::Message;
use proto::everstep::nexus::v1::{Reply, Success, outcome, reply};
use proto::temporal::api::command::v1::{Command, ScheduleNexusOperationCommandAttributes, command};
use proto::temporal::api::common::v1::Payload;
use proto::temporal::api::nexus::v1::StartOperationRequest;
use proto::temporal::api::workflowservice::v1::workflow_service_server::SERVICE_NAME;
use proto::temporal::api::workflowservice::v1::{
    SignalWithStartWorkflowExecutionRequest as Request, SignalWithStartWorkflowExecutionResponse as Response,
};
use proto::weight::Shape;
use statemachine::time::SECOND;
use statemachine::{Reject, budget, failure, state};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::start;
use crate::Frontend;
use crate::errors::ApiError;
use crate::frontend::{name_of, namespace_error};

const OPERATION: &str = "SignalWithStartWorkflowExecution";
/// By this much the time of the target's shard may be behind the caller's.
const CLOCK_MARGIN: i64 = 10 * SECOND;
/// Metadata of a result, which keeps SDKs from passing it to the application's codec.
const SYSTEM_PAYLOAD: &str = "__temporal_system_payload";
/// Metadata of an input whose result must not have [`SYSTEM_PAYLOAD`].
const PLAIN_RESULT: &str = "everstep-plain-result";

pub(super) fn ask_for_plain_results(commands: &mut [Command]) {
    for command in commands {
        let Some(command::Attributes::ScheduleNexusOperationCommandAttributes(sent)) = &mut command.attributes else {
            continue;
        };
        if let Some(input) = sent.input.as_mut().filter(|_| sent.endpoint == SYSTEM_ENDPOINT) {
            input.metadata.insert(PLAIN_RESULT.into(), "true".into());
        }
    }
}

/// Refuses a command whose operation could never succeed.
pub(super) fn check(
    frontend: &Frontend,
    namespace: &state::Namespace,
    command: &ScheduleNexusOperationCommandAttributes,
) -> Result<(), Reject> {
    if !command.nexus_header.is_empty() {
        let text =
            "ScheduleNexusOperationCommandAttributes.NexusHeader must be empty when using __temporal_system endpoint";
        return Err(Reject::invalid_argument(text));
    }
    let mut request = read(frontend, namespace, [&command.service, &command.operation], command.input.as_ref())?;
    start::check_signal_with_start(frontend, namespace, &mut request).map_err(|reject| {
        let id = statemachine::text::truncate(&request.workflow_id, 200);
        Reject::invalid_argument(format!("signal-with-start of {id:?}: {}", reject.message()))
    })
}

fn read(
    frontend: &Frontend,
    namespace: &state::Namespace,
    [service, operation]: [&str; 2],
    input: Option<&Payload>,
) -> Result<Request, Reject> {
    let (own, refuse) = (name_of(namespace), |why: String| Err(Reject::invalid_argument(why)));
    let input = match input {
        _ if service != SERVICE_NAME => return refuse(format!("service {service:?} not found")),
        _ if operation != OPERATION => return refuse(format!("operation {operation:?} not found")),
        None => return refuse("Request is empty".into()),
        Some(input) => input,
    };
    let encoded = match input.metadata.get("encoding").is_some_and(|encoding| encoding == "json/protobuf") {
        true => from_json(&input.data)?.into(),
        false => input.data.clone(),
    };
    budget::limit_weight(
        Shape::of_request(OPERATION).map_or(0, |shape| shape.weigh(&encoded)),
        frontend.live.entry_steps() / 30,
    )?;
    match Request::decode(encoded).map_err(undecodable)? {
        Request { namespace, .. } if !namespace.is_empty() && namespace != own => {
            refuse(format!("Namespace in request {namespace:?} does not match namespace in context {own:?}"))
        }
        request if !request.request_id.is_empty() => refuse("RequestID should not be set on the request".into()),
        request if !request.links.is_empty() => refuse("Links should not be set on the request".into()),
        request => Ok(Request { namespace: own.into(), ..request }),
    }
}

fn from_json(text: &[u8]) -> Result<Vec<u8>, Reject> {
    let options = json::Options { shorthand: false, bytes_max: text.len(), skips_unknown: true };
    let message = proto_json::descriptor(&Request::full_name()).expect("it is a message of Temporal's API");
    json::read(&message, text, options).map_err(|status| undecodable(status.message()))
}

fn undecodable(why: impl std::fmt::Display) -> Reject {
    Reject::invalid_argument(format!("failed to decode input payload: {why}"))
}

impl SystemHandler for Frontend {
    fn start<'a>(
        &'a self,
        namespace_id: &'a str,
        sent: StartOperationRequest,
        scheduled: i64,
        deadline: Instant,
    ) -> BoxFuture<'a, Reply> {
        let is_plain = sent.payload.as_ref().is_some_and(|input| input.metadata.contains_key(PLAIN_RESULT));
        let signaled = async move {
            let namespace =
                self.namespaces.by_id(namespace_id).await.map_err(|error| namespace_error(error, namespace_id))?;
            if namespace.migration.is_some() {
                return Err(ApiError::Unavailable("the namespace is being moved".into()));
            }
            self.quotas.admit(&namespace, Instant::now())?;
            let request = read(self, &namespace, [&sent.service, &sent.operation], sent.payload.as_ref())?;
            let request = Request {
                request_id: sent.request_id,
                links: links::for_event(&sent.links, &self.settings(&namespace).limits),
                ..request
            };
            start::signal_with_start_in(self, &namespace, request, scheduled - CLOCK_MARGIN, deadline).await
        };
        Box::pin(async move {
            signaled.await.map_or_else(|error| failed(&error.into()), |response| succeeded(&response, is_plain))
        })
    }
}

fn succeeded(response: &Response, is_plain: bool) -> Reply {
    let metadata = [("encoding", "binary/protobuf".into()), ("messageType", Response::full_name())];
    let metadata = metadata.into_iter().chain((!is_plain).then(|| (SYSTEM_PAYLOAD, "true".into())));
    let metadata = metadata.map(|(name, value)| (name.into(), value.into())).collect();
    let result = Some(Payload { metadata, data: response.encode_to_vec().into(), ..Default::default() });
    let links = response.signal_link.iter().filter_map(links::to_nexus).collect();
    Reply { links, ..ended(outcome::Kind::Succeeded(Success { result })) }
}

fn failed(status: &Status) -> Reply {
    let kind = match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted | Code::Aborted | Code::Internal => {
            return nexus::error(nexus::failure::handler_error("INTERNAL", status.message()));
        }
        Code::AlreadyExists => "WorkflowExecutionAlreadyStarted".into(),
        code => format!("{code:?}"),
    };
    ended(outcome::Kind::Failed(failure::server(&format!("{kind}: {}", status.message()), true)))
}

fn ended(kind: outcome::Kind) -> Reply {
    nexus::reply(reply::Kind::Outcome(nexus::outcome(kind)))
}
