//! Fuzz target for the values that a node receives from its peers.

use everstep::cluster::sessions::Session;
use everstep::raft::{Origin, codec};
use proto::Message;
use proto::everstep::peer::v1::Entry;
use tonic::metadata::MetadataMap;

use crate::input::text;

/// Input: a cluster origin, a session, a log entry or a membership. Whatever decodes must survive a round trip.
pub fn peer_values(input: &[u8]) {
    let origin = Origin::parse(&text(input));
    assert_eq!(Origin::parse(&origin.to_string()), origin);
    let mut metadata = MetadataMap::new();
    if let Ok(value) = text(input).parse() {
        metadata.insert("everstep-session", value);
    }
    if let Some(session) = Session::of(&metadata) {
        session.put(&mut metadata);
        assert_eq!(Session::of(&metadata), Some(session));
    }
    let of_each_kind = (0..5).map(|kind| Entry { kind, payload: input.to_vec().into(), ..Default::default() });
    for entry in of_each_kind.chain(Entry::decode(input)).filter_map(|entry| codec::entry_from_peer(entry).ok()) {
        let sent = codec::entry_to_peer(&entry);
        let stored = codec::entry_to_store(codec::entry_from_peer(sent.clone()).expect("it was just encoded"));
        assert_eq!(codec::entry_to_peer(&codec::entry_from_store(stored).expect("it was just encoded")), sent);
    }
    if let Ok(membership) = codec::stored_membership_from_bytes(input) {
        let again = codec::stored_membership_from_bytes(&codec::stored_membership_to_bytes(&membership));
        assert_eq!(again.ok(), Some(membership));
    }
}
