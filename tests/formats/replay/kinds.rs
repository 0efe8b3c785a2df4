//! Names op kinds as the `.proto` files do, and checks that a release's recorded logs contain every kind it has.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use formats::Entry;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, ReflectMessage};

/// The op kinds that each version after the first has added. A kind includes its nested kinds. The last version is the
/// one in development, which has no recording yet.
const ADDED: &[(&str, &[&str])] = &[
    (
        "0.2.0",
        &[
            "ask_child",
            "batch",
            "key",
            "make_postings",
            "recover_cluster",
            "schedule",
            "set_namespace_limits",
            "standalone",
            "switch_format",
        ],
    ),
    (
        "0.3.0",
        &[
            "assign_slots",
            "deployment",
            "migration",
            "nexus",
            "release",
            "resync",
            "schedule.ask",
            "seal_shard",
            "set_survival",
            "standby",
            "time_zones",
        ],
    ),
    (
        "0.4.0",
        &[
            "archive",
            "change_shards",
            "concurrency",
            "copy_limits",
            "put_settings",
            "retire_shard",
            "schedule.resume",
            "schedule.suspend",
            "set_replicas",
        ],
    ),
    ("0.5.0", &["policy", "concurrency.adopt", "hooks", "judge_worker", "note_wait"]),
];

/// Kinds that no release writes to a log.
const NEVER_LOGGED: &[&str] = &[
    // `backup restore` applies this op directly to the rows, so no other version ever replays it.
    "restore_cluster",
    // `standby create` does the same.
    "standby.begin",
];

/// Kinds that a release writes only to repair rows, and that no known requests lead to.
const ONLY_REPAIRS: &[&str] = &["nexus.drop_request"];

static DESCRIPTORS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(proto::ALL_DESCRIPTORS).expect("generated descriptors decode"));

pub fn descriptor(name: &str) -> MessageDescriptor {
    DESCRIPTORS.get_message_by_name(name).unwrap_or_else(|| panic!("there is no message {name}"))
}

/// Requires that the kinds in the logs of a release are exactly those that the release has.
pub fn assert_complete(release: &str, found: &BTreeSet<String>) {
    let later = ADDED.iter().rev().take_while(|(version, _)| *version != release);
    let newer: Vec<&str> = later.flat_map(|(_, kinds)| kinds.iter().copied()).collect();
    let mut expected = all_in(&descriptor("everstep.op.v1.Op"));
    for name in [NEVER_LOGGED, ONLY_REPAIRS, &newer].concat() {
        let count = expected.len();
        expected.retain(|kind| kind != name && !kind.starts_with(&format!("{name}.")));
        assert!(expected.len() < count, "{name} is listed here, but is no kind of op");
    }
    let missing: Vec<_> = expected.difference(found).collect();
    assert!(missing.is_empty(), "no log of {release} has an accepted op of {missing:?}; list new kinds in ADDED");
    let early: Vec<_> = found.difference(&expected).collect();
    assert!(early.is_empty(), "{release} wrote {early:?}, which is listed as newer or as never logged");
}

/// Tells the kinds of an `Op` message from the fields that all its kinds share, such as a namespace.
fn is_kind(field: &FieldDescriptor) -> bool {
    field.containing_oneof().is_some_and(|oneof| oneof.name() == "kind")
}

fn has_kinds(message: &MessageDescriptor) -> bool {
    message.name() == "Op" && message.fields().any(|field| is_kind(&field))
}

/// Returns all kinds of an `Op` message. Nested kinds have their parent as a prefix: `schedule.create`.
fn all_in(op: &MessageDescriptor) -> BTreeSet<String> {
    let mut kinds = BTreeSet::new();
    for field in op.fields().filter(is_kind) {
        match field.kind().as_message().filter(|message| has_kinds(message)) {
            Some(nested) => kinds.extend(all_in(nested).iter().map(|kind| format!("{}.{kind}", field.name()))),
            None => kinds.extend([field.name().to_owned()]),
        }
    }
    kinds
}

/// Returns the kind of an entry's op and, if the op is a delivery, also the kind of the delivered message.
pub fn of(entry: &Entry) -> Vec<String> {
    let proposal = DynamicMessage::decode(descriptor("everstep.op.v1.Proposal"), entry.proposal.as_slice()).ok();
    let op = proposal.as_ref().and_then(|proposal| proposal.get_field_by_name("op"));
    op.as_ref().and_then(|op| op.as_message()).and_then(of_op).unwrap_or_default()
}

fn of_op(op: &DynamicMessage) -> Option<Vec<String>> {
    let (field, body) = op.fields().find(|(field, _)| is_kind(field))?;
    let (name, body) = (field.name().to_owned(), body.as_message()?);
    match body.descriptor().name() {
        _ if has_kinds(&body.descriptor()) => Some(of_op(body)?.iter().map(|kind| format!("{name}.{kind}")).collect()),
        "Deliver" => {
            let message = DynamicMessage::decode(op.descriptor(), body.get_field_by_name("op")?.as_bytes()?.clone());
            Some([vec![name], of_op(&message.ok()?)?].concat())
        }
        _ => Some(vec![name]),
    }
}
