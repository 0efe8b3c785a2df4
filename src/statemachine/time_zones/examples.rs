//! Small time zone databases for tests.

use proto::everstep::time_zones::v1::{Edition, Op};

use super::database;

/// Returns a TZif file that has only a rule in POSIX form, such as `CET-1CEST,M3.5.0,M10.5.0/3`.
pub fn tzif(rule: &str) -> Vec<u8> {
    let counts = [0, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    let block = [b"TZif2".as_slice(), &[0; 15], &counts, b"\0\0\0\0\0\0UTC\0"].concat();
    [block.as_slice(), &block, b"\n", rule.as_bytes(), b"\n"].concat()
}

/// Returns the op for a database whose zones are given by name and POSIX rule.
pub fn op(generation: u64, version: &str, rules: &[(&str, &str)]) -> Op {
    let zones = database::zones(rules.iter().map(|(name, rule)| ((*name).to_owned(), tzif(rule).into())));
    Op { edition: Some(Edition { generation, version: version.into() }), zones }
}
