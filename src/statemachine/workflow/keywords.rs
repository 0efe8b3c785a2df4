//! Reads and writes the Keyword and KeywordList search attributes that the server itself keeps for a run.

use bytes::Bytes;
use proto::temporal::api::common::v1::Payload;

use super::Run;

pub fn keyword_list(run: &Run, name: &str) -> Vec<String> {
    let payload = run.row.search_attributes.as_ref().and_then(|attributes| attributes.indexed_fields.get(name));
    payload.map(parse_list).unwrap_or_default()
}

/// Sets an attribute, or removes it if the list is empty.
pub fn set_keyword_list(run: &mut Run, name: &str, list: &[String]) {
    set(run, name, (!list.is_empty()).then(|| keyword_list_payload(list)));
}

/// Sets an attribute, or removes it if the value is empty.
pub fn set_keyword(run: &mut Run, name: &str, value: &str) {
    set(run, name, (!value.is_empty()).then(|| keyword_payload(value)));
}

pub fn keyword_payload(value: &str) -> Payload {
    payload("Keyword", serde_json::Value::from(value).to_string())
}

fn set(run: &mut Run, name: &str, value: Option<Payload>) {
    let fields = &mut run.row.search_attributes.get_or_insert_default().indexed_fields;
    if fields.get(name) != value.as_ref() {
        match value {
            Some(value) => fields.insert(name.into(), value),
            None => fields.remove(name),
        };
        run.visible_changed = true;
    }
}

/// Reads a payload that this module wrote: a JSON list of strings whose only escapes are \" and \\.
fn parse_list(payload: &Payload) -> Vec<String> {
    let text = String::from_utf8_lossy(&payload.data);
    let mut list = Vec::new();
    let mut item: Option<String> = None;
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        match (letter, item.as_mut()) {
            ('"', None) => item = Some(String::new()),
            ('"', Some(_)) => list.extend(item.take()),
            ('\\', Some(text)) => text.extend(letters.next()),
            (letter, Some(text)) => text.push(letter),
            (_, None) => {}
        }
    }
    list
}

pub(super) fn keyword_list_payload(list: &[String]) -> Payload {
    let quoted: Vec<String> =
        list.iter().map(|item| format!("\"{}\"", item.replace('\\', "\\\\").replace('"', "\\\""))).collect();
    payload("KeywordList", format!("[{}]", quoted.join(",")))
}

pub(crate) fn payload(kind: &'static str, json: String) -> Payload {
    let text = |text: &'static str| Bytes::from_static(text.as_bytes());
    Payload {
        metadata: [("encoding".to_owned(), text("json/plain")), ("type".to_owned(), text(kind))].into(),
        data: json.into(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyword_list_survives_a_round_trip() {
        let list = vec!["unversioned".to_owned(), "a \"quoted\" \\ one".to_owned()];
        assert_eq!(parse_list(&keyword_list_payload(&list)), list);
    }
}
