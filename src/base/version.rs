//! Identifies this build: its version, its commit and the data formats that it reads.

use std::sync::OnceLock;

use statemachine::Format;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets the commit of this build. Only the binary's own package knows it, so that a commit recompiles nothing else.
pub fn set_commit(commit: &'static str) {
    COMMIT.set(commit).expect("the commit is set once");
}

/// Returns the abbreviated hash of the commit, or `unknown`.
pub fn commit() -> &'static str {
    COMMIT.get().unwrap_or(&"unknown")
}

/// Returns the range of data formats that a build supports, such as `1-3`, given its newest format. The range always
/// starts at the oldest format, because support for a format is never dropped.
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

/// Returns a node's actual release from the version and newest format that it reports. Release 0.2.0 reports its
/// version as 0.1.0, and can be recognized only by format 2.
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
