//! Decoding that shares bytes.

use bytes::Bytes;
use proto::Message;
use proto::temporal::api::common::v1::{Payload, Payloads};

fn payloads() -> Payloads {
    let metadata = [("encoding".to_owned(), "json/plain".into()), ("empty".to_owned(), Bytes::new())].into();
    Payloads { payloads: vec![Payload { metadata, data: vec![7; 200].into(), ..Default::default() }] }
}

#[test]
fn cut_and_damaged_messages_decode_as_with_prost() {
    let whole = payloads().encode_to_vec();
    assert_eq!(whole, prost::Message::encode_to_vec(&payloads()));
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x85;
        for encoded in [&whole[..=at], &damaged] {
            let expected = <Payloads as prost::Message>::decode(encoded);
            assert_eq!(Payloads::decode(encoded), expected);
            assert_eq!(Payloads::decode(Bytes::copy_from_slice(encoded)), expected);
        }
    }
}

#[test]
fn a_payload_shares_the_bytes_that_carried_it() {
    let encoded = Bytes::from(payloads().encode_to_vec());
    let decoded = Payloads::decode(encoded.clone()).expect("just encoded");
    assert!(encoded.as_ptr_range().contains(&decoded.payloads[0].data.as_ptr()));
}
