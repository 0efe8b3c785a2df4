//! The inverted index for list queries. A posting is an empty row whose key says that a run has a certain value of an
//! attribute. The key ends with the run's place (its position in the list), so a value's postings are in list order.
//!
//! The key is [0xFFFF][table][list 16][length u16 and name of the attribute][value][place 27]. Values:
//!
//! | value   | bytes                                                             |
//! |---------|-------------------------------------------------------------------|
//! | text    | 1, the text, 0                                                    |
//! | its beginning, if it is longer than 96 bytes | 1, 96 bytes of it, 1         |
//! | number  | 2, the bits of its f64, transformed to sort numerically           |
//! | boolean | 3, 0 or 1                                                         |
//! | time    | 4, ns i64, transformed likewise                                   |
//!
//! The table `PostingsMade` stores how far the index covers rows that are older than the index.

use proto::Message;

use super::rows::read;
use super::{KeyWriter, ListId, Place, Table, prefix_end};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn, state};

/// Maximum bytes of a text in the index. Longer texts are truncated, so a value also finds runs whose text only begins
/// with it.
pub const POSTED_TEXT_MAX: usize = 96;

/// An attribute's value as the index stores it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Posted<'v> {
    Text(&'v str),
    Number(f64),
    Bool(bool),
    /// Nanoseconds since the epoch.
    Time(i64),
}

impl Posted<'_> {
    fn tag(self) -> u8 {
        match self {
            Self::Text(_) => 1,
            Self::Number(_) => 2,
            Self::Bool(_) => 3,
            Self::Time(_) => 4,
        }
    }
}

/// A value counts as common once this many runs have it.
const COMMON_RUNS: usize = 64;
/// Limits of a text search: the common values that it collects, and the postings that it scans.
const COMMON_VALUES_MAX: usize = 100;
const LOOKED_AT_MAX: usize = 4_000_000;

/// The runs that a condition on an attribute's text values has found.
#[derive(Debug, Default)]
pub struct Texts {
    /// Places of the runs with rare values, in the order of values.
    pub places: Vec<Place>,
    /// Values that many runs have.
    pub common: Vec<Term>,
    /// True if some texts are truncated in the index, so their runs may not meet the condition.
    pub are_cut: bool,
}

/// Bounds of a range of values of one type.
#[derive(Debug, Clone, Copy)]
pub enum Range<'v> {
    From(Posted<'v>),
    To(Posted<'v>),
    Between(Posted<'v>, Posted<'v>),
}

/// An attribute value in a list, encoded as the key prefix that all its postings share.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term(Vec<u8>);

impl Term {
    pub fn new(list: &ListId, attribute: &str, value: Posted<'_>) -> Self {
        let mut key = Self::beginning(list, attribute, value).0;
        if let Posted::Text(text) = value {
            key.push(u8::from(text.len() > POSTED_TEXT_MAX));
        }
        Self(key)
    }

    /// Returns a value's key prefix. For a text, the prefix also covers all texts that begin with it.
    pub fn beginning(list: &ListId, attribute: &str, value: Posted<'_>) -> Self {
        let key = Self::attribute(list, attribute).u8(value.tag());
        let key = match value {
            Posted::Text(text) => key.raw(text.as_bytes().get(..POSTED_TEXT_MAX).unwrap_or(text.as_bytes())),
            // Adding 0 turns -0 into 0.
            Posted::Number(number) => key.u64(in_order((number + 0.0).to_bits())),
            Posted::Bool(truth) => key.u8(u8::from(truth)),
            Posted::Time(time) => key.u64(time as u64 ^ (1 << 63)),
        };
        Self(key.done())
    }

    /// Returns the prefix for all values of an attribute.
    pub fn any(list: &ListId, attribute: &str) -> Self {
        Self(Self::attribute(list, attribute).done())
    }

    fn attribute(list: &ListId, name: &str) -> KeyWriter {
        // Reserve capacity for the value and the place that follow.
        KeyWriter::with_capacity(SHARD_WIDE, Table::Posting, 128).raw(list).text(name)
    }

    /// Returns the key of this value's posting for the run at `place`.
    pub fn at(&self, place: &Place) -> Vec<u8> {
        self.clone().into_key(place)
    }

    /// Like [`Self::at`], without copying the term.
    pub fn into_key(mut self, place: &Place) -> Vec<u8> {
        self.0.extend_from_slice(place);
        self.0
    }

    /// Returns the places of the runs that have the value, in list order from `from` on, at most `max`.
    pub fn places(&self, kv: &dyn Kv, from: &Place, max: usize) -> Result<Vec<Place>, Fault> {
        let mut places = Vec::new();
        kv.scan(&self.at(from), &prefix_end(&self.0), &mut |key, _| {
            // Skip longer keys: they belong to another text, which continues after a zero byte.
            places.extend(key.strip_prefix(self.0.as_slice()).and_then(|place| Place::try_from(place).ok()));
            places.len() < max
        })?;
        Ok(places)
    }

    /// Returns the places of all runs whose value has this prefix, ordered by value, or `None` if there are more than
    /// `max`.
    pub fn places_of_all(&self, kv: &dyn Kv, max: usize) -> Result<Option<Vec<Place>>, Fault> {
        places_between(kv, &self.0, &prefix_end(&self.0), max)
    }

    /// Returns the places of all runs with a value in a range, in the order of values, or `None` if there are more than
    /// `max`. Texts that begin with the upper bound are included.
    pub fn places_in(
        kv: &dyn Kv,
        (list, attribute): (&ListId, &str),
        range: Range<'_>,
        max: usize,
    ) -> Result<Option<Vec<Place>>, Fault> {
        let start = |value| Self::beginning(list, attribute, value).0;
        let of_type = |value: Posted<'_>| Self::attribute(list, attribute).u8(value.tag()).done();
        let (from, to) = match range {
            Range::From(from) => (start(from), prefix_end(&of_type(from))),
            Range::To(to) => (of_type(to), prefix_end(&start(to))),
            Range::Between(from, to) => (start(from), prefix_end(&start(to))),
        };
        places_between(kv, &from, &to, max)
    }

    /// Finds the runs whose text value satisfies `is_wanted`, or returns `None` if more than `max` runs have rare
    /// values. Tests each distinct value once, and skips most postings of common values.
    pub fn texts(
        kv: &dyn Kv,
        (list, attribute): (&ListId, &str),
        is_wanted: &dyn Fn(&str) -> bool,
        max: usize,
    ) -> Result<Option<Texts>, Fault> {
        let start = Self::attribute(list, attribute).u8(Posted::Text("").tag()).done();
        let (end, mut from) = (prefix_end(&start), start.clone());
        let (mut found, mut looked_at) = (Texts::default(), 0);
        loop {
            let (mut term, mut runs, mut wanted) = (Vec::new(), 0, false);
            kv.scan(&from, &end, &mut |key, _| {
                let Some((value, place)) = key.split_last_chunk::<27>() else { return true };
                looked_at += 1;
                if value != term {
                    term.clear();
                    term.extend_from_slice(value);
                    let is_cut = value.last() == Some(&1);
                    let text = value.get(start.len()..value.len() - 1).and_then(|text| std::str::from_utf8(text).ok());
                    wanted = is_cut || text.is_some_and(is_wanted);
                    found.are_cut |= is_cut;
                    runs = 0;
                }
                runs += 1;
                if wanted {
                    found.places.push(*place);
                }
                runs < COMMON_RUNS && found.places.len() <= max + COMMON_RUNS && looked_at < LOOKED_AT_MAX
            })?;
            let is_common = runs == COMMON_RUNS;
            if is_common && wanted {
                found.places.truncate(found.places.len() - runs);
                found.common.push(Self(term.clone()));
            }
            if found.places.len() > max || found.common.len() > COMMON_VALUES_MAX || looked_at >= LOOKED_AT_MAX {
                return Ok(None);
            }
            if !is_common {
                return Ok(Some(found));
            }
            from = prefix_end(&term);
        }
    }
}

fn places_between(kv: &dyn Kv, from: &[u8], to: &[u8], max: usize) -> Result<Option<Vec<Place>>, Fault> {
    let mut places = Vec::new();
    if from < to {
        kv.scan(from, to, &mut |key, _| {
            places.extend(key.last_chunk::<27>());
            places.len() <= max
        })?;
    }
    Ok((places.len() <= max).then_some(places))
}

/// Maps the bits of a float to a number that sorts like the float.
fn in_order(bits: u64) -> u64 {
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}

fn made_key() -> Vec<u8> {
    KeyWriter::new(SHARD_WIDE, Table::PostingsMade).done()
}

pub fn postings_made(kv: &dyn Kv) -> Result<state::PostingsMade, Fault> {
    Ok(read(kv, "postings-made row", &made_key())?.unwrap_or_default())
}

pub fn put_postings_made(txn: &mut Txn<'_>, row: &state::PostingsMade) {
    txn.put(made_key(), row.encode_to_vec());
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMESPACE: [u8; 16] = [7; 16];

    #[test]
    fn the_bytes_of_the_keys_never_change() {
        let head = [&[0xff, 0xff, 54][..], &NAMESPACE, &[0, 5], b"Color"].concat();
        let long = "x".repeat(POSTED_TEXT_MAX + 1);
        let cut = [&[1][..], &long.as_bytes()[1..], &[1]].concat();
        for (value, bytes) in [
            (Posted::Text("red"), b"\x01red\0".to_vec()),
            (Posted::Text(&long), cut),
            (Posted::Number(1.0), vec![2, 0xbf, 0xf0, 0, 0, 0, 0, 0, 0]),
            (Posted::Number(-0.0), vec![2, 0x80, 0, 0, 0, 0, 0, 0, 0]),
            (Posted::Bool(true), vec![3, 1]),
            (Posted::Time(1), vec![4, 0x80, 0, 0, 0, 0, 0, 0, 1]),
        ] {
            let place = [9; 27];
            let expected = [head.as_slice(), &bytes, &place].concat();
            assert_eq!(Term::new(&NAMESPACE, "Color", value).at(&place), expected, "{value:?}");
        }
    }

    #[test]
    fn numbers_and_times_are_in_order() {
        let numbers = [f64::MIN, -2.5, -1.0, 0.0, 1e-9, 1.0, 2.5, f64::MAX].map(Posted::Number);
        let times = [i64::MIN, -1, 0, 1, i64::MAX].map(Posted::Time);
        for values in [&numbers[..], &times] {
            let terms: Vec<_> = values.iter().map(|value| Term::new(&NAMESPACE, "N", *value)).collect();
            assert!(terms.is_sorted_by(|a, b| a < b), "{values:?}");
        }
    }

    #[test]
    fn a_value_finds_only_its_own_runs() {
        let mut kv = crate::MemoryKv::default();
        let empty = crate::MemoryKv::default();
        let mut txn = Txn::new(&empty);
        for (number, text) in ["a", "a\0", "a\0b", "ab", ""].into_iter().enumerate() {
            txn.put(Term::new(&NAMESPACE, "T", Posted::Text(text)).at(&[number as u8; 27]), Vec::new());
        }
        kv.write(txn.into_writes());
        let places = |text| Term::new(&NAMESPACE, "T", Posted::Text(text)).places(&kv, &[0; 27], 9).expect("readable");
        assert_eq!(places("a"), [[0; 27]]);
        assert_eq!(places(""), [[4; 27]]);
        let beginning = Term::beginning(&NAMESPACE, "T", Posted::Text("a"));
        assert_eq!(beginning.places_of_all(&kv, 4).expect("readable").expect("few").len(), 4);
        assert_eq!(beginning.places_of_all(&kv, 3).expect("readable"), None);
    }

    #[test]
    fn a_text_search_tests_each_distinct_value_once() {
        let empty = crate::MemoryKv::default();
        let mut txn = Txn::new(&empty);
        let long = "order-".repeat(20);
        for (text, runs) in [("Order", 200), ("Parcel", 200), ("order-1", 1), ("parcel-1", 1), (long.as_str(), 1)] {
            for number in 0..runs {
                txn.put(Term::new(&NAMESPACE, "T", Posted::Text(text)).at(&[number; 27]), Vec::new());
            }
        }
        txn.put(Term::new(&NAMESPACE, "T", Posted::Number(1.0)).at(&[0; 27]), Vec::new());
        let mut kv = crate::MemoryKv::default();
        kv.write(txn.into_writes());
        let calls = std::cell::Cell::new(0);
        let is_wanted = |text: &str| {
            calls.set(calls.get() + 1);
            text.contains("rder")
        };
        let found = Term::texts(&kv, (&NAMESPACE, "T"), &is_wanted, 9).expect("readable").expect("few");
        assert_eq!(found.common, [Term::new(&NAMESPACE, "T", Posted::Text("Order"))]);
        assert_eq!((found.places.len(), found.are_cut, calls.get()), (2, true, 4));
        assert!(Term::texts(&kv, (&NAMESPACE, "T"), &is_wanted, 1).expect("readable").is_none());
    }

    #[test]
    fn a_range_finds_the_values_between_its_bounds() {
        use Posted::{Number, Text, Time};
        let empty = crate::MemoryKv::default();
        let mut txn = Txn::new(&empty);
        let values = [Number(-2.0), Number(1.0), Number(7.5), Text("a"), Text("b"), Text("c"), Time(-5), Time(9)];
        for (number, value) in values.into_iter().enumerate() {
            txn.put(Term::new(&NAMESPACE, "A", value).at(&[number as u8; 27]), Vec::new());
        }
        let mut kv = crate::MemoryKv::default();
        kv.write(txn.into_writes());
        for (range, expected) in [
            (Range::From(Number(1.0)), &[1, 2][..]),
            (Range::To(Number(1.0)), &[0, 1]),
            (Range::Between(Number(-1.0), Number(7.0)), &[1]),
            (Range::Between(Number(7.0), Number(-1.0)), &[]),
            (Range::From(Text("aa")), &[4, 5]),
            (Range::To(Text("b")), &[3, 4]),
            (Range::From(Time(0)), &[7]),
            (Range::To(Time(0)), &[6]),
        ] {
            let places = Term::places_in(&kv, (&NAMESPACE, "A"), range, 9).expect("readable").expect("few");
            assert_eq!(places.iter().map(|place| place[0]).collect::<Vec<_>>(), expected, "{range:?}");
        }
        assert_eq!(Term::places_in(&kv, (&NAMESPACE, "A"), Range::To(Number(9.0)), 2).expect("readable"), None);
    }
}
