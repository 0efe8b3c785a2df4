//! Histories whose events are partly encoded.

use prost::Message;
use proto::history::History;
use proto::temporal::api::history::v1::HistoryEvent;

fn events(ids: &[i64]) -> Vec<HistoryEvent> {
    ids.iter().map(|&event_id| HistoryEvent { event_id, ..Default::default() }).collect()
}

#[test]
fn encoded_and_decoded_events_give_the_same_history() {
    let whole = History::from(events(&[1, 2, 3, 4]));
    let mut passed_on = History::default();
    passed_on.append(History::from(events(&[1, 2])).encode_to_vec());
    passed_on.append(History::from(events(&[3])).encode_to_vec());
    passed_on.events = events(&[4]);
    assert_eq!(passed_on, whole);
    assert_eq!(passed_on.encoded_len(), whole.encoded_len());
    let read = History::decode(passed_on.encode_to_vec().as_slice()).expect("just encoded");
    assert_eq!(read.events, whole.events);
    assert_eq!(passed_on.into_events(), Ok(whole.events));
}
