//! Script commands for updates.

use prost::Name;
use proto::Message as _;
use proto::temporal::api::protocol::v1::Message;
use proto::temporal::api::update::v1::{Acceptance, Input, Meta, Outcome, Rejection, Request, Response, outcome};
use proto::temporal::api::workflowservice::v1::UpdateWorkflowExecutionRequest;

use super::script::{Script, Words};
use crate::op::{self, op::Kind};
use crate::reject::Stop;
use crate::update::outcome::{Progress, of_admitted};
use crate::workflow::run;

fn id<'l>(words: &Words<'l>) -> &'l str {
    words.pairs.first().map(|pair| pair.0).unwrap_or("u")
}

fn request(words: &Words<'_>) -> UpdateWorkflowExecutionRequest {
    let meta = Meta { update_id: id(words).into(), identity: "caller".into() };
    let input = Input { name: "change".into(), ..Default::default() };
    UpdateWorkflowExecutionRequest {
        workflow_execution: Script::execution(words),
        request: Some(Request {
            meta: Some(meta),
            input: Some(input),
            completion_callbacks: super::callbacks::sent(words),
            ..Default::default()
        }),
        ..Default::default()
    }
}

pub(super) fn admit(script: &mut Script, words: &Words<'_>) {
    let namespace = Some(script.harness.namespace.clone());
    script.propose(Kind::AdmitUpdate(op::AdmitUpdate { namespace, request: Some(request(words)) }));
}

pub(super) fn with_start(script: &mut Script, words: &Words<'_>) {
    let namespace = Some(script.harness.namespace.clone());
    let start = Some(script.start_request(words));
    let update = Some(request(words));
    script.propose(Kind::UpdateWithStart(op::UpdateWithStart { namespace, start, update }));
}

/// Prints the state of an update as its caller sees it: `outcome u run=2`.
pub(super) fn outcome(script: &mut Script, words: &Words<'_>) {
    let workflow_id = words.get("wf", "w");
    let run_id = match words.get("run", "") {
        "" => String::new(),
        number => script.harness.nth_run(workflow_id, number.parse().expect("a number")),
    };
    let (kv, namespace) = (&script.harness.kv, &script.harness.namespace);
    let run = run::find(kv, &namespace.id, workflow_id, &run_id).expect("no fault").expect("a run");
    let said = match of_admitted(&script.harness.kv, run.key, &run.row, id(words)) {
        Ok(Progress::Done(Outcome { value: Some(outcome::Value::Failure(failure)) })) => {
            format!("failed: {}", failure.message)
        }
        Ok(progress @ (Progress::Admitted | Progress::Accepted)) => format!("{progress:?}"),
        Ok(Progress::Done(_)) => "succeeded".to_owned(),
        Err(Stop::Reject(reject)) => format!("reject {}: {}", reject.code(), reject.message()),
        Err(Stop::Fault(fault)) => panic!("{fault}"),
    };
    script.say(&said);
}

/// Converts `accept=u` and similar words to the worker's message.
pub(super) fn message(key: &str, id: &str) -> Option<Message> {
    let (name, value) = match key {
        "accept" | "mute-accept" | "bad-accept" => {
            let accepted_request_message_id = format!("{id}/request");
            let acceptance = Acceptance {
                accepted_request_message_id,
                accepted_request_sequencing_event_id: i64::from(key != "bad-accept"),
                ..Default::default()
            };
            (Acceptance::full_name(), acceptance.encode_to_vec())
        }
        "respond" | "mute-respond" | "bad-respond" => {
            let outcome = Outcome { value: Some(outcome::Value::Success(Default::default())) };
            let meta = Meta { update_id: id.into(), identity: "A".into() };
            let response = Response { meta: (key != "bad-respond").then_some(meta), outcome: Some(outcome) };
            (Response::full_name(), response.encode_to_vec())
        }
        "reject" => {
            let failure = proto::temporal::api::failure::v1::Failure { message: "no".into(), ..Default::default() };
            let rejection = Rejection { failure: Some(failure), ..Default::default() };
            (Rejection::full_name(), rejection.encode_to_vec())
        }
        _ => return None,
    };
    let body = prost_types::Any { type_url: format!("type.googleapis.com/{name}"), value };
    let protocol_instance_id = id.to_owned();
    Some(Message { id: format!("{id}/{key}"), protocol_instance_id, body: Some(body), ..Default::default() })
}
