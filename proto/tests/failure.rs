//! Failures, and the depth of their causes.

use std::collections::BTreeMap;

use prost::{Message, Name};
use prost_types::{DescriptorProto, FileDescriptorSet};
use proto::failure::{CAUSES_KEPT, Failure, failure};
use proto::temporal::api::common::v1::Payload;
use proto::temporal::api::failure::v1::ApplicationFailureInfo;

/// Nesting limit of protobuf decoders.
const LEVELS: usize = 100;

fn deep(causes: usize) -> Failure {
    let level = |number: usize, cause| Failure { message: number.to_string(), cause, ..Default::default() };
    let cause = (1..=causes).rev().fold(None, |cause, number| Some(Box::new(level(number, cause))));
    level(0, cause)
}

fn messages(failure: &Failure) -> Vec<&str> {
    let chain = std::iter::successors(Some(failure), |failure| failure.cause.as_deref());
    chain.map(|failure| failure.message.as_str()).collect()
}

#[test]
fn a_failure_survives_a_round_trip() {
    let info = ApplicationFailureInfo { r#type: "T".into(), non_retryable: true, ..Default::default() };
    let failure = Failure {
        message: "m".into(),
        source: "s".into(),
        stack_trace: "t".into(),
        encoded_attributes: Some(Payload { data: "x".into(), ..Default::default() }),
        failure_info: Some(failure::FailureInfo::ApplicationFailureInfo(info)),
        cause: Some(Box::new(deep(3))),
    };
    let bytes = failure.encode_to_vec();
    assert_eq!(bytes.len(), failure.encoded_len());
    assert_eq!(Failure::decode(bytes.as_slice()), Ok(failure));
    let bytes = Failure { message: "m".into(), cause: Some(Box::default()), ..Default::default() }.encode_to_vec();
    assert_eq!(bytes, [0x0a, 1, b'm', 0x22, 0], "as generated code writes it");
}

#[test]
fn the_first_causes_of_a_long_chain_are_kept() {
    for causes in [CAUSES_KEPT, CAUSES_KEPT + 1, 150, 2000] {
        let read = Failure::decode(deep(causes).encode_to_vec().as_slice()).expect("it can be read");
        assert_eq!(read, deep(CAUSES_KEPT), "{causes}");
        assert_eq!(messages(&read).last(), Some(&"64"));
    }
}

#[test]
fn a_cause_that_ends_early_is_refused() {
    assert!(Failure::decode([0x22, 5, 0x0a].as_slice()).is_err());
    assert!(Failure::decode([0x22, 2, 0x22, 9].as_slice()).is_err());
    assert!(Failure::decode([0x20, 2].as_slice()).is_err());
}

/// Returns the maximum nesting depth of a message type. A failure's chain of causes counts as `CAUSES_KEPT` levels.
fn depth(all: &BTreeMap<String, DescriptorProto>, name: &str, above: &mut Vec<String>) -> usize {
    assert!(!above.iter().any(|upper| upper == name), "a message within itself: {above:?}, {name}");
    above.push(name.to_owned());
    let fields = all[name].field.iter().filter(|field| !field.type_name().is_empty());
    let fields = fields.filter_map(|field| {
        let of = field.type_name().trim_start_matches('.');
        let is_chain = of == Failure::full_name() && name == of;
        (all.contains_key(of) && !is_chain).then_some(of)
    });
    let below = fields.map(|of| depth(all, of, above)).max().unwrap_or_default();
    above.pop();
    let chain = if name == Failure::full_name() { CAUSES_KEPT } else { 0 };
    1 + below + chain
}

fn collect(prefix: &str, message: &DescriptorProto, all: &mut BTreeMap<String, DescriptorProto>) {
    let name = format!("{prefix}.{}", message.name());
    message.nested_type.iter().for_each(|nested| collect(&name, nested, all));
    all.insert(name, message.clone());
}

#[test]
fn stored_messages_stay_within_the_nesting_limit() {
    let files = FileDescriptorSet::decode(proto::ALL_DESCRIPTORS).expect("descriptors");
    let mut all = BTreeMap::new();
    for file in &files.file {
        file.message_type.iter().for_each(|message| collect(file.package(), message, &mut all));
    }
    let ours = ["everstep.", "temporal.api.history.", "temporal.api.update."];
    let stored: Vec<_> = all.keys().filter(|name| ours.iter().any(|ours| name.starts_with(ours))).collect();
    assert!(stored.iter().any(|name| *name == "everstep.op.v1.Proposal"));
    for name in stored {
        let levels = depth(&all, name, &mut Vec::new());
        assert!(levels < LEVELS, "{name} has {levels} levels");
    }
}
