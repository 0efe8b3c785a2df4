//! Identifies this build: its version, its commit and the data formats that it reads.

use statemachine::Format;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Abbreviated hash of the commit, or `unknown`.
pub const COMMIT: &str = env!("EVERSTEP_BUILT_FROM");

/// Returns the data formats of a build whose newest one is `newest`, such as `1-3`. No format retires.
pub fn formats(newest: u32) -> String {
    match Format::OLDEST.number() {
        oldest if newest <= oldest => oldest.to_string(),
        oldest => format!("{oldest}-{newest}"),
    }
}

/// Returns the data formats of this build.
pub fn own_formats() -> String {
    formats(Format::NEWEST.number())
}

/// Returns the release of a node that reports this version and newest format. Release 0.2.0 calls itself 0.1.0.
pub fn release(reported: &str, newest_format: u32) -> &str {
    match (reported, newest_format) {
        ("0.1.0", 2) => "0.2.0",
        _ => reported,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_two_releases_differ_by_their_formats() {
        assert_eq!((release("0.1.0", 0), formats(0).as_str()), ("0.1.0", "1"));
        assert_eq!((release("0.1.0", 2), formats(2).as_str()), ("0.2.0", "1-2"));
        assert_eq!((release("0.3.0", 3), formats(3).as_str()), ("0.3.0", "1-3"));
    }
}
