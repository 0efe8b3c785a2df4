//! Messages with which workers accept, complete and reject updates.

use prost::Name;
use prost_types::Any;
use proto::temporal::api::command::v1::{Command, ProtocolMessageCommandAttributes, command::Attributes};
use proto::temporal::api::enums::v1::CommandType;
use proto::temporal::api::protocol::v1::Message;
use proto::temporal::api::update::v1::{Acceptance, Meta, Outcome, Rejection, Response, outcome};
use statemachine::state::{Update, update::Stage};

use super::commands::command;
use crate::values::Draw;

/// Accepts, completes, rejects or ignores the updates that the worker has received. Returns the messages, and the commands that refer to
/// most of them.
pub fn answers(draw: &mut Draw<'_>, updates: &[Update]) -> (Vec<Command>, Vec<Message>) {
    let (mut commands, mut messages) = (Vec::new(), Vec::new());
    for update in updates {
        let has_commands = draw.percent(90);
        for (what, body) in bodies(draw, update) {
            let id = format!("{}/{what}", update.update_id);
            if has_commands && what != REJECT {
                let attributes = ProtocolMessageCommandAttributes { message_id: id.clone() };
                let attributes = Attributes::ProtocolMessageCommandAttributes(attributes);
                commands.push(command(CommandType::ProtocolMessage, attributes));
            }
            let protocol_instance_id = draw.unchecked(update.update_id.clone());
            messages.push(Message { id, protocol_instance_id, body: damaged(draw, body), ..Default::default() });
        }
    }
    (commands, messages)
}

const REJECT: &str = "reject";

fn bodies(draw: &mut Draw<'_>, update: &Update) -> Vec<(&'static str, Any)> {
    let is_known = update.sent_with != 0 || update.admitted_event_id != 0 || draw.is_odd();
    match (update.stage(), draw.random.below(10)) {
        (Stage::Admitted, 0..=2) if is_known => vec![rejection(draw)],
        (Stage::Admitted, 3..=5) if is_known => vec![acceptance(draw, update), response(draw, update)],
        (Stage::Admitted, 6..=7) if is_known => vec![acceptance(draw, update)],
        (Stage::Accepted, 0..=5) => vec![response(draw, update)],
        // The remaining cases are mistakes that a correct worker never makes.
        (Stage::Completed, 0) => vec![response(draw, update)],
        (_, 0..=4) if draw.is_wrong() => vec![acceptance(draw, update)],
        _ if draw.is_wrong() => vec![response(draw, update), rejection(draw)],
        _ => Vec::new(),
    }
}

/// Returns the message body, or occasionally an invalid body.
fn damaged(draw: &mut Draw<'_>, body: Any) -> Option<Any> {
    if !draw.is_wrong() {
        return Some(body);
    }
    match draw.random.below(4) {
        0 => Some(Any { type_url: draw.text("語/"), ..body }),
        1 => Some(Any { value: vec![0xff], ..body }),
        2 => Some(Any { value: Vec::new(), ..body }),
        _ => None,
    }
}

fn any_of<M: proto::Message + Name>(message: &M) -> Any {
    Any { type_url: format!("type.googleapis.com/{}", M::full_name()), value: proto::Message::encode_to_vec(message) }
}

fn acceptance(draw: &mut Draw<'_>, update: &Update) -> (&'static str, Any) {
    let acceptance = Acceptance {
        accepted_request_message_id: format!("{}/request", update.update_id),
        accepted_request_sequencing_event_id: draw.rarely(|draw| draw.count(9)).unwrap_or(1),
        accepted_request: update.request.clone().filter(|_| draw.percent(50)),
    };
    ("accept", any_of(&acceptance))
}

fn rejection(draw: &mut Draw<'_>) -> (&'static str, Any) {
    (REJECT, any_of(&Rejection { failure: draw.required(Draw::failure), ..Default::default() }))
}

fn response(draw: &mut Draw<'_>, update: &Update) -> (&'static str, Any) {
    let value = match draw.percent(80) {
        true => outcome::Value::Success(draw.payloads().unwrap_or_default()),
        false => outcome::Value::Failure(draw.failure()),
    };
    let response = Response {
        meta: draw.required(|draw| Meta { update_id: draw.unchecked(update.update_id.clone()), ..Default::default() }),
        outcome: draw.required(|draw| Outcome { value: draw.required(|_| value) }),
    };
    ("respond", any_of(&response))
}
