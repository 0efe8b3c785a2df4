//! Generates single values, and the messages whose fields depend on each other.

use bytes::Bytes;
use prost::Message;
use prost_reflect::MessageDescriptor;
use prost_reflect::prost_types::{Any, Duration, Timestamp};
use proto::temporal::api::common::v1::{Payload, SearchAttributes};

use super::{Generator, descriptor, fields};
use crate::input::text;

/// A TZif file without transitions, whose rule is that of Berlin.
pub const ZONE_DATA: &[u8] = b"TZif2\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\x04\0\0\x0e\x10\0\0CET\0\
    TZif2\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\x04\0\0\x0e\x10\0\0CET\0\nCET-1CEST,M3.5.0,M10.5.0/3\n";

/// Names of search attributes, each with a value of its type. The custom ones are named after their types.
const ATTRIBUTES: [(&str, &str); 12] = [
    ("Keyword", "\"a\""),
    ("Datetime", "\"2026-12-26T15:00:00+01:00\""),
    ("Int", "-9223372036854775808"),
    ("Double", "-0.0"),
    ("Bool", "true"),
    ("Text", "\"é b\""),
    ("KeywordList", "[\"a\",\"é\",\"a\"]"),
    ("TemporalNamespaceDivision", "\"a\""),
    ("TemporalPauseInfo", "[\"a\"]"),
    ("TemporalScheduledStartTime", "\"0000-01-01t00:00:00z\""),
    ("BuildIds", "[]"),
    ("TemporalReportedProblems", "null"),
];

/// Extreme numbers of seconds: the limits of timeouts, of 64-bit nanoseconds, of protobuf's range, and of the field's
/// type.
const EXTREME_SECONDS: [i64; 9] =
    [0, -1, 3_153_599_999, 7_500_000_000, 9_223_372_036, -9_223_372_037, 315_576_000_000, i64::MAX, i64::MIN];
const EXTREME_NANOS: [i32; 6] = [0, 1, 999_999_999, -1, i32::MAX, i32::MIN];
const EXTREME_NUMBERS: [i64; 9] = [0, -1, 31, 59, 2026, i32::MAX as i64, i32::MIN as i64, i64::MAX, i64::MIN];

impl Generator<'_, '_> {
    pub(super) fn text(&mut self, name: &str) -> String {
        if self.choices.one_in(if self.is_wild { 6 } else { 24 }) {
            return self.odd_text();
        }
        match self.known.texts.get(name).and_then(|known| self.choices.any(known)) {
            Some(known) => known.clone(),
            None => self.choices.of(fields::meaningful(name)).to_owned(),
        }
    }

    fn odd_text(&mut self) -> String {
        match self.choices.below(6) {
            0 => String::new(),
            1 => {
                self.choices.of(&["\0", "😀", "/_sys/a/1", "a.b:c", "00000000-0000-0000-0000-000000000000"]).to_owned()
            }
            // Two-byte characters that fill an id exactly, or that straddle every even length limit.
            2 => "é".repeat(500),
            3 => format!("a{}", "é".repeat(self.choices.of(&[100, 488, 1100]))),
            // Longer than an id may be, or than a length prefix in a key can express.
            4 => "a".repeat(self.choices.of(&[1001, 65_536, 70_000])),
            _ => text(self.choices.bytes()).into_owned(),
        }
    }

    pub(super) fn bytes(&mut self, name: &str) -> Vec<u8> {
        match (name, self.choices.below(4)) {
            ("timezone_data", _) => ZONE_DATA.to_vec(),
            ("conflict_token", number) => (number as u64 + 1).to_be_bytes().to_vec(),
            (_, 3) => self.choices.bytes().to_vec(),
            _ => self.text(name).into_bytes(),
        }
    }

    pub(super) fn number(&mut self, name: &str) -> i64 {
        if self.choices.one_in(if self.is_wild { 3 } else { 8 }) {
            return self.choices.of(&EXTREME_NUMBERS);
        }
        let known = self.known.numbers.get(name).and_then(|known| self.choices.any(known));
        known.copied().unwrap_or_else(|| self.choices.below(6) as i64 + 1)
    }

    pub(super) fn float(&mut self) -> f64 {
        self.choices.of(&[2.0, 1.0, 1.5, 0.5, 0.0, -1.0, 1e30, f64::MAX, f64::INFINITY, f64::NAN])
    }

    /// Returns `None` for the messages that are generated field by field.
    pub(super) fn special(&mut self, message: &MessageDescriptor) -> Option<Vec<u8>> {
        Some(match message.full_name() {
            "google.protobuf.Duration" => {
                let (seconds, nanos) = self.time(0, &[10, 1, 3, 60, 3600, 86_400]);
                Duration { seconds, nanos }.encode_to_vec()
            }
            "google.protobuf.Timestamp" => {
                let (seconds, nanos) = self.time(self.known.now, &[0, -60, 60, -3600, 86_400, -86_400 * 400]);
                Timestamp { seconds, nanos }.encode_to_vec()
            }
            "google.protobuf.Any" => {
                let name =
                    format!("temporal.api.update.v1.{}", self.choices.of(&["Acceptance", "Response", "Rejection"]));
                let value = self.encoded(&descriptor(&name));
                Any { type_url: format!("type.googleapis.com/{name}"), value }.encode_to_vec()
            }
            "temporal.api.common.v1.Payload" => self.payload("1").encode_to_vec(),
            "temporal.api.common.v1.SearchAttributes" => self.search_attributes().encode_to_vec(),
            _ => return None,
        })
    }

    fn time(&mut self, base: i64, offsets: &[i64]) -> (i64, i32) {
        match self.choices.one_in(if self.is_wild { 2 } else { 4 }) {
            true => (self.choices.of(&EXTREME_SECONDS), self.choices.of(&EXTREME_NANOS)),
            false => (base + self.choices.of(offsets), 0),
        }
    }

    fn payload(&mut self, fitting: &str) -> Payload {
        let (encoding, data) = match self.choices.below(16) {
            11 => ("binary/null", String::new()),
            12 => ("binary/plain", self.odd_text()),
            13 => ("json/plain", self.choices.of(&ATTRIBUTES).1.to_owned()),
            14 => ("json/plain", serde_json::Value::from(self.odd_text()).to_string()),
            // A valid value with one character replaced.
            15 => {
                let mut letters: Vec<char> = fitting.chars().collect();
                let at = self.choices.below(letters.len());
                letters[at] = self.choices.of(&['é', '9', '😀', '-']);
                ("json/plain", letters.into_iter().collect())
            }
            _ => ("json/plain", fitting.to_owned()),
        };
        let metadata = [("encoding".to_owned(), Bytes::from_static(encoding.as_bytes()))].into();
        Payload { metadata, data: data.into(), ..Default::default() }
    }

    fn search_attributes(&mut self) -> SearchAttributes {
        let mut attributes = SearchAttributes::default();
        for _ in 0..self.choices.of(&[1, 2, 3, 0]) {
            let (name, fitting) = self.choices.of(&ATTRIBUTES);
            attributes.indexed_fields.insert(name.to_owned(), self.payload(fitting));
        }
        attributes
    }
}
