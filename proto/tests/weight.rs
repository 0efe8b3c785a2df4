//! The weight of encoded messages.

use prost::Message;
use proto::everstep::state::v1::Activity;
use proto::temporal::api::common::v1::{Payload, Payloads};
use proto::weight::Shape;

fn weight_of(payloads: Vec<Payload>) -> u64 {
    let activity = Activity { heartbeat_details: Some(Payloads { payloads }), ..Default::default() };
    Shape::ACTIVITY.weigh(&activity.encode_to_vec())
}

#[test]
fn weight_counts_nested_fields_and_ignores_payload_bytes() {
    assert_eq!(weight_of(vec![Payload::default(); 1000]), 1 + 2 * 1000);
    let data = Payloads { payloads: vec![Payload::default(); 1000] }.encode_to_vec().into();
    let metadata = [("encoding".to_owned(), "binary/protobuf".into())].into();
    assert_eq!(weight_of(vec![Payload { metadata, data, ..Default::default() }]), 1 + 2 + 4);
}

#[test]
fn a_malformed_message_is_weighed_up_to_its_first_bad_field() {
    assert_eq!(Shape::HISTORY.weigh(&[0x0a, 0x00, 0x0a, 0x7f, 0x00]), 6);
}
