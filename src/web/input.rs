//! Reads what users enter in forms.

use std::collections::BTreeMap;

use prost_types::{Duration, Timestamp};
use proto::temporal::api::common::v1::{Payload, Payloads};
use serde_json::Value;
use statemachine::rfc3339;
use tonic::Status;

use crate::config::duration;
use crate::effects::json;

/// Fields of a submitted form.
pub struct Fields(Vec<(String, String)>);

impl Fields {
    pub fn parse(body: &str) -> Self {
        Self(form_urlencoded::parse(body.as_bytes()).into_owned().collect())
    }

    /// Returns the text of a field without spaces around it; empty if it is missing.
    pub fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(found, _)| found == name).map_or("", |(_, value)| value.trim())
    }

    pub(super) fn all<'f>(&'f self, name: &'f str) -> impl Iterator<Item = &'f str> {
        self.0.iter().filter(move |(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        !self.get(name).is_empty()
    }

    /// Returns the field, or an error that names it.
    pub(super) fn require(&self, name: &str, label: &str) -> Result<&str, Status> {
        Some(self.get(name))
            .filter(|text| !text.is_empty())
            .ok_or_else(|| Status::invalid_argument(format!("{label}: missing")))
    }

    /// Returns the arguments in a field: JSON values, one after the other. If it is empty, those in the field `NAME_encoded`, which are
    /// already payloads: the page's script makes them with the codec server, or they were there before. `None` means no arguments.
    pub fn payloads(&self, name: &str) -> Result<Option<Payloads>, Status> {
        match (self.get(name), self.get(&format!("{name}_encoded"))) {
            ("", "") => Ok(None),
            ("", encoded) => json::from_json(encoded).map(Some).map_err(|error| {
                Status::invalid_argument(format!("The codec server's answer cannot be read: {error}"))
            }),
            (text, _) => payloads(text),
        }
    }

    /// Returns the id by which a repeated request is recognised. The script of the pages makes one for each dialog.
    pub(super) fn request_id(&self) -> String {
        match self.get("request_id") {
            "" => uuid::Uuid::new_v4().to_string(),
            id => id.to_owned(),
        }
    }
}

fn payloads(text: &str) -> Result<Option<Payloads>, Status> {
    let values: Result<Vec<Value>, _> = serde_json::Deserializer::from_str(text).into_iter().collect();
    let values = values.map_err(|error| {
        Status::invalid_argument(format!("The input is not JSON ({error}). Put a text in quotes: \"hello\"."))
    })?;
    let payloads: Vec<Payload> = values.iter().map(payload).collect();
    Ok((!payloads.is_empty()).then_some(Payloads { payloads }))
}

pub(super) fn payload(value: &Value) -> Payload {
    let (encoding, data) = match value {
        Value::Null => ("binary/null", String::new()),
        value => ("json/plain", value.to_string()),
    };
    let metadata = BTreeMap::from([("encoding".to_owned(), encoding.to_owned().into())]);
    Payload { metadata, data: data.into(), ..Payload::default() }
}

/// Reads a duration such as `30s`; a number alone means seconds.
pub fn duration(name: &str, text: &str) -> Result<Option<Duration>, Status> {
    if text.trim().is_empty() {
        return Ok(None);
    }
    let read = duration::parse_argument(text).map_err(|error| Status::invalid_argument(format!("{name}: {error}")))?;
    Ok(Duration::try_from(read).ok())
}

/// Formats a duration exactly, as [`duration`] reads it.
pub fn duration_text(duration: Option<&Duration>) -> String {
    match duration {
        None => String::new(),
        Some(Duration { seconds, nanos: 0 }) if *seconds > 0 && seconds % 86_400 == 0 => {
            format!("{}d", seconds / 86_400)
        }
        Some(Duration { seconds, nanos: 0 }) if *seconds > 0 && seconds % 3600 == 0 => format!("{}h", seconds / 3600),
        Some(Duration { seconds, nanos: 0 }) => format!("{seconds}s"),
        Some(Duration { seconds, nanos }) => format!("{seconds}s{nanos}ns"),
    }
}

/// Reads a time such as `2026-03-01 09:30`, in UTC if it has no zone.
pub fn time(name: &str, text: &str) -> Result<Option<Timestamp>, Status> {
    let text = text.trim().replacen(' ', "T", 1);
    if text.is_empty() {
        return Ok(None);
    }
    let tried = [text.clone(), format!("{text}Z"), format!("{text}:00Z"), format!("{text}T00:00:00Z")];
    let nanos = tried.iter().find_map(|text| rfc3339::nanos(text));
    let nanos = nanos
        .ok_or_else(|| Status::invalid_argument(format!("{name}: `{text}` is not a time like 2026-03-01 09:30")))?;
    let second = 1_000_000_000;
    Ok(Some(Timestamp { seconds: nanos.div_euclid(second), nanos: nanos.rem_euclid(second) as i32 }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_json_values() {
        let read = |text: &str| payloads(text).map(|all| all.map_or(0, |all| all.payloads.len()));
        assert_eq!(read(" ").expect("none"), 0);
        assert_eq!(read("{\"a\": 1}\n\"b\" null").expect("three"), 3);
        assert!(read("hello").expect_err("no quotes").message().contains("Put a text in quotes"));
    }

    #[test]
    fn encoded_arguments_stay_as_they_are_unless_others_are_entered() {
        let encoded = r#"{"payloads":[{"metadata":{"encoding":"YmluYXJ5L2VuY3J5cHRlZA=="},"data":"eHl6"}]}"#;
        let read = |text: &str, encoded: &str| {
            let body = form_urlencoded::Serializer::new(String::new())
                .extend_pairs([("input", text), ("input_encoded", encoded)])
                .finish();
            let read = Fields::parse(&body).payloads("input").map(|all| all.map(|all| all.payloads[0].data.clone()));
            read.map_err(|error| error.message().to_owned())
        };
        assert_eq!(read("", ""), Ok(None));
        assert_eq!(read("", encoded), Ok(Some("xyz".into())));
        assert_eq!(read("7", encoded), Ok(Some("7".into())));
        assert!(read("", "<html>").expect_err("not JSON").contains("codec server"));
    }

    #[test]
    fn durations_are_kept() {
        for text in ["", "2d", "5h", "5400s", "1s500ns"] {
            assert_eq!(duration_text(duration("Jitter", text).expect("a duration").as_ref()), text);
        }
    }

    #[test]
    fn times_need_no_zone() {
        let seconds = |text: &str| time("From", text).expect("a time").expect("not empty").seconds;
        for text in ["1970-01-02", "1970-01-02 00:00", "1970-01-02T00:00:00Z", " 1970-01-02 01:00:00+01:00 "] {
            assert_eq!(seconds(text), 86_400, "{text}");
        }
        assert!(time("From", "tomorrow").is_err() && time("From", "").expect("none").is_none());
    }
}
