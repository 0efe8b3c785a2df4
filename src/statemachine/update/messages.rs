//! Handles the update protocol messages (acceptance, rejection, response) that a worker sends with a completed workflow
//! task. Messages that commands refer to are handled in command order, and the remaining messages afterwards.

use prost::Name;
use proto::Message as _;
use proto::temporal::api::enums::v1::WorkflowTaskFailedCause as Cause;
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    WorkflowExecutionUpdateAcceptedEventAttributes, WorkflowExecutionUpdateCompletedEventAttributes,
};
use proto::temporal::api::protocol::v1::Message;
use proto::temporal::api::update::v1::{Acceptance, Rejection, Request, Response};
use proto::weight::Shape;

use super::{admit, in_flight, outcome, refuse};
use crate::reject::Decided;
use crate::state::Update;
use crate::state::update::Stage;
use crate::workflow::Run;
use crate::workflow::commands::{Refused, properties::check_blob};
use crate::workflow::run::Extras;
use crate::{Context, Rule, tables};

/// A workflow task's protocol messages that have not been handled yet.
#[derive(Debug, Default)]
pub struct Messages {
    left: Vec<Message>,
}

/// The decoded body of an update protocol message.
enum Body {
    Acceptance(Acceptance),
    Rejection(Box<Rejection>),
    Response(Response),
}

impl Body {
    fn decode(ctx: &Context<'_, '_>, message: &Message) -> Result<Self, Refused> {
        let any = message.body.as_ref();
        let (url, value) = any.map(|any| (any.type_url.as_str(), any.value.as_slice())).unwrap_or_default();
        let spend = |shape| ctx.txn.budget.spend_on_decoding(shape, value).map(|()| value);
        let decoded = match url.rsplit('/').next().unwrap_or_default() {
            name if name == Acceptance::full_name() => {
                Acceptance::decode(spend(Shape::UPDATE_ACCEPTANCE)?).map(Self::Acceptance)
            }
            name if name == Rejection::full_name() => {
                Rejection::decode(spend(Shape::UPDATE_REJECTION)?).map(Box::new).map(Self::Rejection)
            }
            name if name == Response::full_name() => {
                Response::decode(spend(Shape::UPDATE_RESPONSE)?).map(Self::Response)
            }
            _ => return Err(bad(format!("message body of type {url} is not supported"))),
        };
        decoded.map_err(|error| bad(format!("unable to unmarshal message {}: {error}", message.id)))
    }

    /// Returns the message type's Go name, which Temporal uses in its error messages.
    fn name(&self) -> &'static str {
        match self {
            Self::Acceptance(_) => "*update.Acceptance",
            Self::Rejection(_) => "*update.Rejection",
            Self::Response(_) => "*update.Response",
        }
    }

    /// Returns the update request that a worker includes in case the server has lost it.
    fn request(&self) -> Option<&Request> {
        match self {
            Self::Acceptance(acceptance) => acceptance.accepted_request.as_ref(),
            Self::Rejection(rejection) => rejection.rejected_request.as_ref(),
            Self::Response(_) => None,
        }
    }
}

fn bad(message: impl Into<String>) -> Refused {
    Refused::task(Cause::BadUpdateWorkflowExecutionMessage, message)
}

/// Returns whether all messages are rejections.
pub fn only_rejections(messages: &[Message]) -> bool {
    let is_rejection = |any: &prost_types::Any| any.type_url.rsplit('/').next() == Some(&Rejection::full_name());
    messages.iter().all(|message| message.body.as_ref().is_some_and(is_rejection))
}

impl Messages {
    pub fn new(sent: &[Message]) -> Self {
        Self { left: sent.to_vec() }
    }

    /// Handles the message that a command refers to.
    pub fn handle(&mut self, ctx: &mut Context<'_, '_>, run: &mut Run, id: &str) -> Result<(), Refused> {
        ctx.txn.budget.spend_steps(self.left.len() / 8)?;
        let Some(at) = self.left.iter().position(|message| message.id == id) else {
            return Err(bad(format!("ProtocolMessageCommand referenced absent message ID {id}")));
        };
        let message = self.left.remove(at);
        apply(ctx, run, &message)
    }

    /// Handles the messages that no command referred to.
    pub fn handle_rest(&mut self, ctx: &mut Context<'_, '_>, run: &mut Run) -> Result<(), Refused> {
        std::mem::take(&mut self.left).iter().try_for_each(|message| apply(ctx, run, message))
    }
}

fn apply(ctx: &mut Context<'_, '_>, run: &mut Run, message: &Message) -> Result<(), Refused> {
    let body = Body::decode(ctx, message)?;
    check_size(ctx, message)?;
    let id = message.protocol_instance_id.as_str();
    let known = tables::update(ctx.txn, run.key, id)?.filter(|row| !admit::is_refused(row));
    let row = match known.or_else(|| recreated(ctx, id, &body)) {
        Some(row) => row,
        None => {
            return Err(bad(format!(
                "update {id} wasn't found on the server. This is most likely a transient error which will be resolved \
                 automatically by retries"
            )));
        }
    };
    if !run.is_open() && !matches!(body, Body::Rejection(_)) {
        // A command in this task has closed the run. Only a rejection can still be handled, because it needs no event.
        return Ok(());
    }
    let state = state_of(&row);
    if !is_expected(ctx, &body, &state) {
        return Err(bad(format!(
            "invalid state transition attempted for Update {id}: received {} message while in state {state:?}",
            body.name()
        )));
    }
    check(ctx, id, &body)?;
    match body {
        Body::Acceptance(acceptance) => accept(ctx, run, row, acceptance),
        Body::Rejection(rejection) => Ok(reject(ctx, run, row, rejection.failure.unwrap_or_default())?),
        Body::Response(response) => complete(ctx, run, &row, response),
    }
}

/// Returns whether a protocol message is valid for an update in this state.
fn is_expected(ctx: &Context<'_, '_>, body: &Body, state: &State) -> bool {
    match (body, state) {
        (Body::Acceptance(_) | Body::Rejection(_), State::Sent) | (Body::Response(_), State::Accepted) => true,
        // The worker received the update with a workflow task that was then lost, and no new task has resent it.
        (Body::Acceptance(_) | Body::Rejection(_), State::Admitted) => ctx.has(Rule::UnsentUpdateAnswerable),
        (Body::Acceptance(_) | Body::Rejection(_), State::Accepted | State::Completed)
        | (Body::Response(_), State::Admitted | State::Sent | State::Completed) => false,
    }
}

fn check_size(ctx: &Context<'_, '_>, message: &Message) -> Result<(), Refused> {
    let Some(any) = message.body.as_ref().filter(|_| ctx.has(Rule::UpdateMessagesValidated)) else { return Ok(()) };
    let what = format!("Message type {}", any.type_url.rsplit('/').next().unwrap_or_default());
    check_blob(ctx, any.encoded_len(), &what, Cause::BadUpdateWorkflowExecutionMessage)
}

/// Validates the fields of a message (Temporal: update/validation.go).
fn check(ctx: &Context<'_, '_>, id: &str, body: &Body) -> Result<(), Refused> {
    if !ctx.has(Rule::UpdateMessagesValidated) {
        return Ok(());
    }
    let unset = |field: &str| format!("{field} is not set");
    let wrong = match body {
        Body::Acceptance(a) if a.accepted_request_sequencing_event_id == 0 => {
            unset("accepted_request_sequencing_event_id")
        }
        Body::Acceptance(a) if a.accepted_request_message_id.is_empty() => unset("accepted_request_message_id"),
        Body::Acceptance(_) | Body::Rejection(_) => return Ok(()),
        Body::Response(response) => match &response.meta {
            None => unset("meta"),
            Some(meta) if meta.update_id.is_empty() => unset("meta.update_id"),
            Some(meta) if meta.update_id != id => format!("meta.update_id != {id}"),
            Some(_) => return Ok(()),
        },
    };
    Err(bad(format!("invalid {}: {wrong}", body.name())))
}

/// An update's state. The variants have the names that Temporal uses in its error messages.
#[derive(Debug)]
enum State {
    Admitted,
    Sent,
    Accepted,
    Completed,
}

fn state_of(row: &Update) -> State {
    match row.stage() {
        Stage::Admitted if row.sent_with == 0 && row.admitted_event_id == 0 => State::Admitted,
        Stage::Admitted => State::Sent,
        Stage::Accepted => State::Accepted,
        Stage::Completed | Stage::Rejected | Stage::Aborted => State::Completed,
    }
}

/// Rebuilds an update that the server does not know from the request in the worker's message.
fn recreated(ctx: &Context<'_, '_>, id: &str, body: &Body) -> Option<Update> {
    let mut request = admit::stored(ctx, body.request()?);
    if ctx.has(Rule::Nexus) {
        // Nobody has checked callbacks that come from a worker.
        request.completion_callbacks.clear();
    }
    Some(Update { update_id: id.to_owned(), request: Some(request), sent_with: u64::MAX, ..Default::default() })
}

fn accept(ctx: &mut Context<'_, '_>, run: &mut Run, row: Update, acceptance: Acceptance) -> Result<(), Refused> {
    let links =
        row.request.as_ref().filter(|_| ctx.has(Rule::Nexus)).map(|sent| sent.links.clone()).unwrap_or_default();
    let accepted = WorkflowExecutionUpdateAcceptedEventAttributes {
        protocol_instance_id: row.update_id,
        accepted_request_message_id: acceptance.accepted_request_message_id,
        accepted_request_sequencing_event_id: acceptance.accepted_request_sequencing_event_id,
        // The Admitted event already contains the request.
        accepted_request: row.request.filter(|_| row.admitted_event_id == 0),
    };
    run.add_with(
        ctx,
        Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(accepted),
        Extras { links, ..Default::default() },
    )?;
    Ok(())
}

fn complete(ctx: &mut Context<'_, '_>, run: &mut Run, row: &Update, response: Response) -> Result<(), Refused> {
    let mut meta = response.meta.unwrap_or_default();
    if meta.update_id.is_empty() {
        meta.update_id.clone_from(&row.update_id);
    }
    if meta.update_id != row.update_id {
        let (sent, id) = (&meta.update_id, &row.update_id);
        return Err(bad(format!("invalid *update.Response: meta.update_id {sent} is not of Update {id}")));
    }
    if response.outcome.as_ref().is_none_or(|outcome| outcome.value.is_none()) {
        return Err(bad("invalid *update.Response: outcome is not set"));
    }
    let completed = WorkflowExecutionUpdateCompletedEventAttributes {
        meta: Some(meta),
        accepted_event_id: row.accepted_event_id,
        outcome: response.outcome,
    };
    run.add(ctx, Attributes::WorkflowExecutionUpdateCompletedEventAttributes(completed))?;
    Ok(crate::callback::of_update::schedule_completed(ctx, run, row)?)
}

fn reject(ctx: &mut Context<'_, '_>, run: &mut Run, row: Update, failure: Failure) -> Decided<()> {
    refuse(ctx, run, Update { stage: Stage::Rejected as i32, rejection: Some(failure), ..row })
}

/// Rejects the updates that the worker received but neither accepted nor rejected. Such a worker doesn't support
/// updates, so resending them would loop forever.
pub fn reject_unprocessed(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    for row in in_flight(ctx.txn, run)? {
        if row.stage() == Stage::Admitted && row.sent_with != 0 {
            reject(ctx, run, row, outcome::unprocessed())?;
        }
    }
    Ok(())
}
