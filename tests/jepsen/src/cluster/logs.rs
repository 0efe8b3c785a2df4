//! Reads the nodes' log files.

use std::path::Path;

/// Returns the first few errors and the first few panics in a node's log.
pub fn bad_lines(node: u64, log: &Path) -> Vec<String> {
    const SHOWN: usize = 8;
    let text = fs_err::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let first = |mark: &'static str| text.lines().filter(move |line| line.contains(mark)).take(SHOWN);
    let errors = first(" ERROR ").filter(|line| !line.contains("panicked at"));
    errors.chain(first("panicked at")).map(|line| format!("node {node}: {line}")).collect()
}

/// Returns the lines of a log file from offset `from` on.
pub fn since(log: &Path, from: u64) -> Vec<String> {
    let text = fs_err::read(log).unwrap_or_default();
    let text = text.get(usize::try_from(from).unwrap_or(usize::MAX)..).unwrap_or_default();
    String::from_utf8_lossy(text).lines().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_errors_do_not_hide_a_panic() {
        let log = tempfile::NamedTempFile::new().unwrap();
        fs_err::write(log.path(), "12:00 ERROR no backup\n".repeat(20) + "thread panicked at a.rs\n").unwrap();
        assert_eq!(bad_lines(1, log.path()).last().unwrap(), "node 1: thread panicked at a.rs");
    }
}
