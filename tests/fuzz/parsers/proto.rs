//! Fuzz target for the hand-written protobuf code: the `History` and `Failure` messages, and the code that weighs
//! encoded messages.

use prost::Message;
use prost_reflect::DynamicMessage;
use proto::failure::{CAUSES_KEPT, Failure};
use proto::history::History;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::weight::Shape;
use statemachine::tables::HistoryBatch;

use crate::input::Choices;
use crate::messages::{Generator, Known, descriptor, put};

/// Input: an encoded message, also used as choices to generate a message. The encoding must agree with prost-reflect's,
/// and a failure with any number of nested causes must decode again.
pub fn history_and_failure(input: &[u8]) {
    // The weight check skips short requests, which is safe only because of this bound.
    assert!([Shape::OP, Shape::HISTORY].iter().all(|shape| shape.weigh(input) <= 3 * input.len() as u64));
    let (mut choices, known) = (Choices(input), Known::default());
    let levels = choices.of(&[0, 1, CAUSES_KEPT, 150]);
    let mut generator = Generator::new(&mut choices, &known);
    let (failure, event): (Failure, HistoryEvent) = (generator.message(), generator.message());
    for mut encoded in [input.to_vec(), failure.encode_to_vec()] {
        for _ in 0..levels {
            // Nests the failure as the `cause` field of another failure.
            put(4, &std::mem::take(&mut encoded), &mut encoded);
        }
        if let Some(failure) = check::<Failure>("temporal.api.failure.v1.Failure", &encoded) {
            assert!(std::iter::successors(failure.cause.as_ref(), |cause| cause.cause.as_ref()).count() <= CAUSES_KEPT);
        }
    }
    for encoded in [input.to_vec(), History::from(vec![event]).encode_to_vec()] {
        HistoryBatch { first_event_id: 1, bytes: encoded.clone() }.end_event_id().ok();
        let Some(history) = check::<History>("temporal.api.history.v1.History", &encoded) else { continue };
        let batch = HistoryBatch { first_event_id: 1, bytes: history.encode_to_vec() };
        assert_eq!(batch.end_event_id().ok(), Some(1 + history.events.len() as i64));
        let passed_on = History { encoded: vec![batch.bytes.clone()], events: history.events };
        assert_eq!(
            History::from(passed_on.into_events().expect("it was just encoded")).encode_to_vec(),
            batch.bytes.repeat(2)
        );
    }
}

fn check<M: Message + Default>(name: &str, encoded: &[u8]) -> Option<M> {
    let message = M::decode(encoded).ok()?;
    let written = message.encode_to_vec();
    assert_eq!(written.len(), message.encoded_len());
    assert_eq!(M::decode(written.as_slice()).expect("it can be read again").encode_to_vec(), written);
    let dynamic = DynamicMessage::decode(descriptor(name), written.as_slice()).expect("other decoders read it");
    assert_eq!(dynamic.unknown_fields().count(), 0);
    assert_eq!(
        M::decode(dynamic.encode_to_vec().as_slice()).expect("it reads other encoders").encode_to_vec(),
        written
    );
    Some(message)
}

pub fn history_file(input: &[u8]) {
    for events in everstep::migration::files::histories(input.to_vec()).into_iter().flatten().flatten() {
        let encoded = History::from(events).encode_to_vec();
        assert!(History::decode(encoded.as_slice()).is_ok(), "a history that was read cannot be sent");
    }
}
