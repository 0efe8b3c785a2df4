//! Tests the storing of databases. The scripts `time_zones_*.txt` show what new rules do to schedules and workflows.

use proto::everstep::time_zones::v1::Zone as File;

use super::examples::{op, tzif};
use super::*;
use crate::Format;
use crate::op::op::Kind;
use crate::testing::Harness;

/// Proposes a database, and returns "ok" or the reason for the refusal.
fn propose(harness: &mut Harness, op: Op) -> String {
    match harness.propose(Kind::TimeZones(op)).answer.kind {
        Some(answer::Kind::Reject(reject)) => reject.message,
        _ => "ok".into(),
    }
}

fn hours(harness: &Harness, name: &str) -> Option<i64> {
    let zone = Rules::of_shard(&harness.kv).and_then(|rules| rules.zone(name)).expect("no fault");
    zone.map(|zone| zone.offset(0) / 3600)
}

#[test]
fn the_built_in_database_never_changes() {
    assert_eq!(BUILT_IN_VERSION, "2025b", "released formats compute their times with this version");
}

#[test]
fn only_a_later_edition_replaces_the_stored_one() {
    let mut harness = Harness::default();
    for (generation, version, rule, expected) in [
        (0, "2026b", "AAA-1", 1),
        (0, "2026a", "AAA-2", 1),
        (0, "2026b", "AAA-3", 1),
        (0, "2026za", "AAA-4", 4),
        (1, "2026a", "AAA-5", 5),
        (0, "2027a", "AAA-6", 5),
    ] {
        assert_eq!(propose(&mut harness, op(generation, version, &[("Asia/Tokyo", rule)])), "ok");
        assert_eq!(hours(&harness, "Asia/Tokyo"), Some(expected), "after {version} of generation {generation}");
    }
}

#[test]
fn a_name_stays_valid_when_a_database_lacks_it() {
    let mut harness = Harness::default();
    assert_eq!(hours(&harness, "New/Town"), None);
    propose(&mut harness, op(0, "2026a", &[("New/Town", "AAA-1")]));
    propose(&mut harness, op(0, "2026b", &[("Other/Town", "AAA-2")]));
    assert_eq!(["New/Town", "Other/Town", "Asia/Tokyo"].map(|name| hours(&harness, name)), [1, 2, 9].map(Some));
    let message = Rules::new(&harness.kv, Format::NEWEST).unknown("New/Twn").expect("no fault");
    assert_eq!(message, "unknown time zone New/Twn (similar: New/Town)");
    assert!(Rules::new(&harness.kv, Format::V2).zone("New/Town").expect("no fault").is_none());
}

#[test]
fn an_invalid_database_is_refused_as_a_whole() {
    let with_file = |name: &str, tzif: Vec<u8>| {
        let mut op = op(0, "2026a", &[("Good/Town", "AAA-1")]);
        op.zones.push(File { names: vec![name.into()], tzif: tzif.into() });
        op
    };
    let counts = [0, 0, 1, 0, 1, 4].map(u32::to_be_bytes).concat();
    let leap_second = [b"TZif".as_slice(), &[0; 16], &counts, b"\0\0\0\0\0\0UTC\0", &[4, 178, 88, 0, 0, 0, 0, 1]];
    for (op, expected) in [
        (Op::default(), "is not a version"),
        (op(0, "26a", &[("A", "AAA-1")]), "is not a version"),
        (op(0, "2026", &[("A", "AAA-1")]), "is not a version"),
        (op(0, "2026a", &[]), "not 0 names"),
        (with_file("../A", tzif("AAA-1")), "is not the name"),
        (with_file("Good/Town", tzif("AAA-2")), "defined twice"),
        (with_file("A", b"TZif2".into()), "the file of the time zone A is invalid"),
        (with_file("A", vec![0; 20_000]), "more than 16384 bytes"),
        (with_file("A", leap_second.concat()), "counts leap seconds"),
    ] {
        let mut harness = Harness::default();
        let answer = propose(&mut harness, op);
        assert!(answer.contains(expected), "{answer:?} instead of {expected:?}");
        assert!(harness.kv.rows.is_empty());
    }
}

#[test]
fn the_names_of_all_databases_count_towards_the_limit() {
    let many = |version: &str| {
        let names = (0..=database::NAMES_MAX / 2).map(|number| format!("{version}/{number}")).collect();
        Op { zones: vec![File { names, tzif: tzif("AAA-1").into() }], ..op(0, version, &[]) }
    };
    let mut harness = Harness::default();
    assert_eq!(propose(&mut harness, many("2026a")), "ok");
    assert!(propose(&mut harness, many("2026b")).contains("not 2002 names"));
    assert_eq!(hours(&harness, "2026b/0"), None);
}

#[test]
fn the_bytes_of_the_rows_never_change() {
    let mut harness = Harness::default();
    propose(&mut harness, op(1, "2026a", &[("A", "AAA-1")]));
    let rows = harness.kv.rows.into_iter().filter(|(key, _)| key.starts_with(&[255, 255, 84]));
    let expected = [
        (vec![255, 255, 84, 0], b"\x08\x01\x12\x052026a".to_vec()),
        (vec![255, 255, 84, 1, b'A'], tzif("AAA-1")),
        (vec![255, 255, 84, 2], Vec::new()),
    ];
    assert_eq!(rows.collect::<Vec<_>>(), expected);
}
