//! Search attributes of every type.

use bytes::Bytes;
use proto::temporal::api::common::v1::{Payload, SearchAttributes};
use proto::temporal::api::enums::v1::IndexedValueType as Type;
use statemachine::visibility::attributes::PREDEFINED;

use super::payloads::{encoded, json};
use super::{Draw, texts};

/// The attributes that every namespace of a world begins with.
pub const CUSTOM_ATTRIBUTES: [(&str, Type); 7] = [
    ("Word", Type::Keyword),
    ("Number", Type::Int),
    ("Größe", Type::Double),
    ("Flag", Type::Bool),
    ("When", Type::Datetime),
    ("Words", Type::KeywordList),
    ("本文", Type::Text),
];

/// Maximum size of a value.
const VALUE_BYTES_MAX: usize = 2048;

/// Values that fit no type, or few.
const WRONG: [&str; 9] = [
    "",
    "{\"a\":[null,1.0]}",
    "[1,\"x\"]",
    "[[\"x\"]]",
    "\"\\ud800\"",
    "1e999",
    "9223372036854775808",
    "\"26 décembre 2026 à 15:00\"",
    "\"2026-01-01T00:00:0é\"",
];

fn plain(kind: Type) -> &'static [&'static str] {
    match kind {
        Type::Keyword | Type::Text | Type::Unspecified => &["\"x\"", "\"y\"", "null"],
        Type::Int => &["1", "-7"],
        Type::Double => &["0.5", "1"],
        Type::Bool => &["true", "false"],
        Type::Datetime => &["\"2026-01-01T00:00:00Z\"", "\"2026-06-01T12:00:00.5+02:00\""],
        Type::KeywordList => &["[\"x\"]", "[\"x\",\"y\"]", "[]"],
    }
}

fn odd(kind: Type) -> &'static [&'static str] {
    match kind {
        Type::Keyword | Type::Text | Type::Unspecified => {
            &["\"\"", "\"\\u0000\"", "\"語🦀\"", "[\"x\"]", "[]", " \"x\" ", "\"2026-01-01T00:00:00Z\""]
        }
        Type::Int => &["9223372036854775807", "-9223372036854775808", "[0]", "9007199254740993"],
        Type::Double => &["-0.0", "1.7976931348623157e308", "5e-324", "18446744073709551616", "[1e-999]"],
        Type::Bool => &["[true]", " false", "null"],
        Type::Datetime => &[
            "\"0000-00-00T00:00:00Z\"",
            "\"9999-12-31T23:59:60.999999999999-23:59\"",
            "\"9999-99-99 99:99:99+99:99\"",
            "\"2026-01-01t00:00:00à-é\"",
            "\"2026-01-01T00:00:00.語Z\"",
            "\"2026-01-01T00:00:00+é:é\"",
            "\"1677-09-21T00:12:43.145224191Z\"",
            "\"2262-04-11T23:47:16.854775808z\"",
        ],
        Type::KeywordList => &["[\"\"]", "[\"x\",\"x\"]", "\"x\"", "[\"語\",\"\\u0000\"]", "[ ]"],
    }
}

impl Draw<'_> {
    pub fn search_attributes(&mut self) -> SearchAttributes {
        let count = if self.is_odd() { self.random.one_of([0, 8]) } else { 1 };
        SearchAttributes { indexed_fields: self.several(count, Self::attribute) }
    }

    fn attribute(&mut self) -> (String, Payload) {
        let (name, kind) = if self.is_wrong() {
            self.random.one_of([("Unknown", Type::Keyword), ("", Type::Int), ("WorkflowId", Type::Keyword)])
        } else if self.is_odd() {
            self.random.pick(PREDEFINED).map(|(name, kind, _)| (*name, *kind)).unwrap_or_default()
        } else {
            self.random.one_of(CUSTOM_ATTRIBUTES)
        };
        let mut value = self.attribute_value(kind);
        if self.is_odd() {
            value.metadata.insert("type".into(), self.random.one_of(["Keyword", "Datetime", "", "語"]).into());
        }
        (name.to_owned(), value)
    }

    fn attribute_value(&mut self, kind: Type) -> Payload {
        if self.is_wrong() {
            return match self.random.below(4) {
                0 => self.long_text(VALUE_BYTES_MAX + 1),
                1 => json(Bytes::from_static(b"\"\xff\"")),
                _ => json(self.random.one_of(WRONG)),
            };
        }
        // Search attributes are odd more often than other values, because few requests have any.
        if !(0..4).any(|_| self.is_odd()) {
            return json(self.random.pick(plain(kind)).copied().unwrap_or_default());
        }
        match (self.random.below(5), kind) {
            (0, _) => encoded("binary/null", Bytes::new()),
            (1, Type::Keyword | Type::Text) => self.long_text(VALUE_BYTES_MAX),
            (1, Type::KeywordList) => {
                let words: Vec<_> = (0..300).map(|number| format!("\"{number}\"")).collect();
                json(format!("[{}]", words.join(",")))
            }
            _ => json(self.random.pick(odd(kind)).copied().unwrap_or_default()),
        }
    }

    fn long_text(&mut self, bytes: usize) -> Payload {
        json(texts::filled(self.random, "\"", bytes - 1) + "\"")
    }
}
