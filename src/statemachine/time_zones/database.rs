//! Builds, orders and validates time zone databases.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::everstep::time_zones::v1::{Edition, Zone};

use super::zone;
use crate::text::truncate;

/// Limits of a database: its number of names, and its size with one file for each name. IANA's database has about 600
/// names and at most 0.8 MB.
pub const NAMES_MAX: usize = 2000;
pub const BYTES_MAX: usize = 2 << 20;
/// Maximum size of a zone's TZif file. Those of IANA's database have at most 4 kB.
pub const FILE_BYTES_MAX: usize = 16 << 10;
const NAME_BYTES_MAX: usize = 64;

/// Groups names by their TZif files, so that a log entry holds each file once.
pub fn zones(files: impl IntoIterator<Item = (String, Bytes)>) -> Vec<Zone> {
    let mut names_of = BTreeMap::<Bytes, Vec<String>>::new();
    for (name, tzif) in files {
        names_of.entry(tzif).or_default().push(name);
    }
    names_of.into_iter().map(|(tzif, names)| Zone { names, tzif }).collect()
}

/// Returns the key by which editions are ordered. IANA's versions sort as text: 2026z, 2026za, 2027a.
pub fn rank(edition: &Edition) -> (u64, &str) {
    (edition.generation, &edition.version)
}

/// Validates a database. The error is a message for the operator.
pub fn check(version: &str, zones: &[Zone]) -> Result<(), String> {
    if !is_version(version) {
        return Err(format!("{:?} is not a version of the time zone database, such as 2026a", truncate(version, 20)));
    }
    check_size(zones)?;
    let mut seen = BTreeSet::new();
    for Zone { names, tzif } in zones {
        let first = names.first().ok_or("a time zone has no name")?;
        for name in names {
            check_name(name)?;
            if !seen.insert(name) {
                return Err(format!("the time zone {name} is defined twice"));
            }
        }
        let parsed = zone::parse(tzif).map_err(|why| format!("the file of the time zone {first} is invalid: {why}"))?;
        if !(*parsed).as_ref().leap_seconds().is_empty() {
            return Err(format!("the file of the time zone {first} counts leap seconds, which Unix time does not"));
        }
    }
    Ok(())
}

pub(super) fn check_size(zones: &[Zone]) -> Result<(), String> {
    let names: usize = zones.iter().map(|zone| zone.names.len()).sum();
    let bytes: usize = zones.iter().map(|zone| zone.names.len().saturating_mul(zone.tzif.len())).sum();
    if names == 0 || names > NAMES_MAX || bytes > BYTES_MAX {
        return Err(format!(
            "a time zone database must have 1 to {NAMES_MAX} names and at most {BYTES_MAX} bytes, not {names} names \
             and {bytes} bytes"
        ));
    }
    Ok(())
}

/// Validates a zone's name. A valid name is also a relative path that stays within its folder.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_+-".contains(&byte);
    let is_part = |part: &str| !part.is_empty() && part.bytes().all(is_allowed);
    match name.len() <= NAME_BYTES_MAX && name.split('/').all(is_part) {
        true => Ok(()),
        false => Err(format!("{:?} is not the name of a time zone", truncate(name, NAME_BYTES_MAX))),
    }
}

/// Returns whether a text is a year followed by one or two small letters.
fn is_version(text: &str) -> bool {
    text.as_bytes().split_at_checked(4).is_some_and(|(year, letters)| {
        year.iter().all(u8::is_ascii_digit)
            && (1..=2).contains(&letters.len())
            && letters.iter().all(u8::is_ascii_lowercase)
    })
}
