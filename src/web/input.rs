//! Parses submitted forms.
//!
//! Edit forms must not alter values that the user did not touch, although a form field cannot represent every value
//! exactly. So a prefilled field `NAME` comes with a hidden field `NAME_was`, which holds a fingerprint of the text
//! that was shown. A handler replaces the stored value only if the submitted text has another fingerprint.

use std::collections::BTreeMap;

use everstep_base::config::duration;
use everstep_base::proto_json;
use percent_encoding::percent_decode_str;
use prost_types::{Duration, Timestamp};
use proto::temporal::api::common::v1::{Payload, Payloads};
use serde::de::IgnoredAny;
use sha2::{Digest, Sha256};
use statemachine::rfc3339;
use tonic::{Code, Status};

use super::decode::json_text;
use super::frame::visible;

/// Fields of a submitted form.
pub struct Fields(Vec<(String, String)>);

impl Fields {
    pub fn parse(body: &str) -> Self {
        // Browsers submit line breaks as CRLF.
        let fields = form_urlencoded::parse(body.as_bytes());
        Self(fields.map(|(name, value)| (name.into_owned(), value.replace("\r\n", "\n"))).collect())
    }

    /// Returns a field's trimmed text, or an empty string if the field is missing.
    pub fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(found, _)| found == name).map_or("", |(_, value)| value.trim())
    }

    /// Returns the decoded values of the hidden fields or check boxes with this name. Pages percent-encode such values
    /// so that browsers send them back unchanged.
    pub(super) fn values<'f>(&'f self, name: &'f str) -> impl Iterator<Item = String> + 'f {
        let found = self.0.iter().filter(move |(found, _)| found == name);
        found.map(|(_, value)| percent_decode_str(value).decode_utf8_lossy().into_owned())
    }

    pub(super) fn value(&self, name: &str) -> String {
        self.values(name).next().unwrap_or_default()
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        !self.get(name).is_empty()
    }

    /// Returns a field's text, or an error that names `label` if the field is empty.
    pub(super) fn require(&self, name: &str, label: &str) -> Result<&str, Status> {
        required(self.get(name), label)
    }

    /// Returns a field's text if the user has edited it, that is, if its [`fingerprint`] differs from the hidden field
    /// `NAME_was`.
    pub(super) fn edited(&self, name: &str) -> Option<&str> {
        let text = self.get(name);
        (fingerprint(text) != self.get(&format!("{name}_was"))).then_some(text)
    }

    /// If the user has edited a field, parses its text with `read` and stores the result in `value`.
    pub(super) fn update<T>(
        &self,
        name: &str,
        value: &mut T,
        read: impl FnOnce(&str) -> Result<T, Status>,
    ) -> Result<(), Status> {
        if let Some(text) = self.edited(name) {
            *value = read(text)?;
        }
        Ok(())
    }

    /// Parses a field of consecutive JSON values into argument payloads. If the field is empty, uses the field
    /// `NAME_encoded` instead, in which the browser sends payloads that a codec server has encoded. Returns `None` if
    /// there are no arguments.
    pub fn payloads(&self, name: &str) -> Result<Option<Payloads>, Status> {
        match (self.get(name), self.get(&format!("{name}_encoded"))) {
            ("", "") => Ok(None),
            ("", encoded) => proto_json::from_json(encoded).map(Some).map_err(|error| {
                Status::invalid_argument(format!("The codec server's answer cannot be read: {error}"))
            }),
            (text, _) => payloads(text),
        }
    }

    /// Replaces the `earlier` arguments if the user has edited their field. An argument whose JSON text is unchanged
    /// keeps its original payload, including its metadata.
    pub(super) fn update_payloads(&self, name: &str, earlier: &mut Option<Payloads>) -> Result<(), Status> {
        if self.edited(name).is_none() && !self.is_set(&format!("{name}_encoded")) {
            return Ok(());
        }
        let mut entered = self.payloads(name)?;
        let pairs =
            entered.iter_mut().flat_map(|all| &mut all.payloads).zip(earlier.iter().flat_map(|all| &all.payloads));
        for (new, old) in pairs {
            if json_text(old).is_some_and(|old| json_text(new).is_some_and(|new| old.trim() == new)) {
                new.clone_from(old);
            }
        }
        *earlier = entered;
        Ok(())
    }

    /// Returns the form's request id, by which the server deduplicates retries, or a new id if the form has none.
    pub(super) fn request_id(&self) -> String {
        match self.get("request_id") {
            "" => Self::new_request_id(),
            id => id.to_owned(),
        }
    }

    /// Returns a fresh request id. Pause and resume requests always use a fresh id: they are safe to repeat, and must
    /// not be deduplicated against an earlier request.
    pub(super) fn new_request_id() -> String {
        uuid::Uuid::new_v4().to_string()
    }

    /// Returns true if this submission retries an earlier one that got no response.
    pub(super) fn is_repeated(&self) -> bool {
        self.is_set("repeated")
    }

    /// Treats the error `code` as success if the form is a retry, because the earlier attempt has then made the change.
    /// This makes RPCs without a request id idempotent: a retried deletion, for example, ignores NotFound.
    pub(super) fn unless_done_before<T>(&self, code: Code, result: Result<T, Status>) -> Result<(), Status> {
        match result {
            Err(status) if status.code() != code || !self.is_repeated() => Err(status),
            _ => Ok(()),
        }
    }
}

pub(super) fn required<'t>(text: &'t str, label: &str) -> Result<&'t str, Status> {
    Some(text).filter(|text| !text.is_empty()).ok_or_else(|| Status::invalid_argument(format!("{label}: missing")))
}

/// Hashes a field's text in the form in which a browser will send it back. An empty text has an empty fingerprint.
pub(super) fn fingerprint(text: &str) -> String {
    match visible(text).trim() {
        "" => String::new(),
        text => hex::encode(&Sha256::digest(text)[..12]),
    }
}

/// Splits consecutive JSON values into one payload each. The values are validated but not reformatted.
fn payloads(text: &str) -> Result<Option<Payloads>, Status> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let (mut payloads, mut start) = (Vec::new(), 0);
    while let Some(value) = values.next() {
        value.map_err(|error| {
            Status::invalid_argument(format!("The input is not JSON ({error}). Put a text in quotes: \"hello\"."))
        })?;
        payloads.push(payload(text[start..values.byte_offset()].trim()));
        start = values.byte_offset();
    }
    Ok((!payloads.is_empty()).then_some(Payloads { payloads }))
}

pub(super) fn payload(json: &str) -> Payload {
    let (encoding, data) = if json == "null" { ("binary/null", "") } else { ("json/plain", json) };
    let metadata = BTreeMap::from([("encoding".to_owned(), encoding.to_owned().into())]);
    Payload { metadata, data: data.to_owned().into(), ..Payload::default() }
}

/// Reads a duration such as `30s`.
pub fn duration(name: &str, text: &str) -> Result<Option<Duration>, Status> {
    if text.trim().is_empty() {
        return Ok(None);
    }
    let read = duration::parse(text).map_err(|error| Status::invalid_argument(format!("{name}: {error}")))?;
    Ok(Duration::try_from(read).ok())
}

/// Formats a duration without rounding, in a syntax that [`duration`] can parse.
pub fn duration_text(duration: Option<&Duration>) -> String {
    match duration {
        None => String::new(),
        Some(Duration { seconds, nanos: 0 }) if *seconds > 0 && seconds % 86_400 == 0 => {
            format!("{}d", seconds / 86_400)
        }
        Some(Duration { seconds, nanos: 0 }) if *seconds > 0 && seconds % 3600 == 0 => format!("{}h", seconds / 3600),
        Some(Duration { seconds, nanos: 0 }) if *seconds > 0 && seconds % 60 == 0 => format!("{}m", seconds / 60),
        Some(Duration { seconds, nanos: 0 }) => format!("{seconds}s"),
        Some(Duration { seconds, nanos }) => format!("{seconds}s{nanos}ns"),
    }
}

/// Reads a time such as `2026-03-01 09:30`, in UTC if it has no zone.
pub fn time(name: &str, text: &str) -> Result<Option<Timestamp>, Status> {
    let text = shown_time(text.trim()).unwrap_or_else(|| text.trim().replacen(' ', "T", 1));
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

/// Converts a time as the pages show it, such as `2026-03-01 09:30:00 UTC+5:30`, to RFC 3339.
pub(super) fn shown_time(text: &str) -> Option<String> {
    let (local, offset) = text.split_once(" UTC")?;
    let offset = if offset.is_empty() { "+0" } else { offset };
    let (sign, amount) = offset.split_at_checked(1)?;
    let (hours, minutes) = amount.split_once(':').unwrap_or((amount, "00"));
    Some(format!("{}{sign}{hours:0>2}:{minutes}", local.replacen(' ', "T", 1)))
        .filter(|time| rfc3339::nanos(time).is_some())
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
    fn arguments_keep_their_bytes() {
        let values =
            ["{\"z\": 19.90,\n \"a\":25000000000000000001}", "1e999", "\"\\u00e9 é\"", "0.1234567890123456789"];
        let read = payloads(&values.join("\n")).expect("JSON").expect("four").payloads;
        assert_eq!(read.iter().map(|payload| &payload.data).collect::<Vec<_>>(), values);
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
    fn durations_round_trip_through_their_text() {
        for text in ["", "2d", "5h", "90m", "90s", "1s500ns"] {
            assert_eq!(duration_text(duration("Jitter", text).expect("a duration").as_ref()), text);
        }
    }

    #[test]
    fn times_need_no_zone() {
        let seconds = |text: &str| time("From", text).expect("a time").expect("not empty").seconds;
        for text in [
            "1970-01-02",
            "1970-01-02 00:00",
            "1970-01-02T00:00:00Z",
            " 1970-01-02 01:00:00+01:00 ",
            "1970-01-02 00:00:00 UTC",
            "1970-01-01 20:30:00 UTC-3:30",
        ] {
            assert_eq!(seconds(text), 86_400, "{text}");
        }
        assert!(time("From", "tomorrow").is_err() && time("From", "").expect("none").is_none());
    }
}
