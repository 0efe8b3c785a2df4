//! Checks the rules of CONTRIBUTING.md that neither the compiler nor clippy can check. Each test prints all violations at once.

mod manual;
mod packages;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Paths that code may name only in the given files or folders.
const FENCES: &[(&str, &[&str])] = &[
    ("client::legacy", &["src/base/http_client.rs"]),
    ("statemachine::apply(", &["src/raft/machine", "src/raft/binary.rs", "src/raft/scripts_test.rs"]),
];

/// Crates and modules that the state machine must not use, because they bring I/O, clocks or randomness.
const CORE_BANS: &[&str] =
    &["tokio", "tonic", "openraft", "rocksdb", "rand", "futures", "uuid", "std::time", "std::fs"];

/// The one exception to those bans: a planted bug, which only builds that are meant to fail contain.
const PLANTED_IN_CORE: (&str, &str) = ("src/statemachine/apply.rs", "std::time::SystemTime::now()");

const LINES_MAX: usize = 600;

/// Files that may be longer, with the reason.
const LONG_FILES: &[(&str, &str)] = &[];

struct Source {
    path: String,
    text: String,
}

impl Source {
    /// Returns the numbered lines without their comments. Cutting at `//` is enough, because the sources have no block
    /// comments and no check looks for URLs.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().enumerate().map(|(at, line)| (at + 1, line.split("//").next().unwrap_or(line)))
    }

    /// `storage` for src/storage/disk.rs, `main` for src/main.rs.
    fn module(&self) -> Option<&str> {
        let inner = self.path.strip_prefix("src/")?;
        inner.split_once('/').map(|(folder, _)| folder).or_else(|| inner.strip_suffix(".rs"))
    }

    fn in_core(&self) -> bool {
        self.path.starts_with("src/statemachine/")
    }
}

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

fn files_under(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs_err::read_dir(folder).expect("our own sources can be read") {
        let path = entry.expect("our own sources can be read").path();
        if path.is_dir() {
            files_under(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

fn sources(folders: &[&str]) -> Vec<Source> {
    let mut paths = Vec::new();
    for folder in folders {
        files_under(&root().join(folder), &mut paths);
    }
    paths.sort();
    let read = |path: &PathBuf| Source {
        path: path.strip_prefix(root()).expect("found under the root").to_string_lossy().into_owned(),
        text: fs_err::read_to_string(path).expect("our own sources can be read"),
    };
    paths.iter().map(read).collect()
}

fn assert_none(wrong: &[String]) {
    assert!(wrong.is_empty(), "{} places:\n{}", wrong.len(), wrong.join("\n"));
}

/// True if what follows continues a path or a word: `my_` before `rand::`.
fn inside_a_path(before: &str) -> bool {
    before.ends_with(|last: char| last == ':' || last == '_' || last.is_alphanumeric())
}

#[test]
fn libraries_are_used_only_by_their_own_module() {
    let mut wrong = Vec::new();
    for source in sources(&["src"]).iter().filter(|source| !source.in_core()) {
        for (word, places) in FENCES {
            if places.iter().any(|place| source.path.starts_with(place)) {
                continue;
            }
            let hits = source.code().filter(|(_, line)| line.contains(word));
            wrong.extend(hits.map(|(number, _)| format!("{}:{number}: {word} belongs to {places:?}", source.path)));
        }
    }
    assert_none(&wrong);
}

#[test]
fn the_state_machine_uses_no_io_clock_or_randomness() {
    let manifest = fs_err::read_to_string(root().join("src/statemachine/Cargo.toml")).expect("the core has a manifest");
    let mut wrong = Vec::new();
    for ban in CORE_BANS {
        if manifest.lines().any(|line| line.split(['.', ' ', '=']).next() == Some(*ban)) {
            wrong.push(format!("src/statemachine/Cargo.toml: {ban}"));
        }
    }
    for source in sources(&["src/statemachine"]) {
        for (number, line) in source.code() {
            for ban in CORE_BANS {
                let path = format!("{ban}::");
                let named = line.match_indices(&path).any(|(at, _)| !inside_a_path(&line[..at]));
                let planted = source.path == PLANTED_IN_CORE.0 && line.contains(PLANTED_IN_CORE.1);
                if named && !planted {
                    wrong.push(format!("{}:{number}: {ban}", source.path));
                }
            }
        }
    }
    assert_none(&wrong);
}

#[test]
fn code_asks_for_rules_by_name() {
    let compares =
        |line: &str| ["<", "<=", ">", ">=", "==", "!="].iter().any(|sign| line.contains(&format!(" {sign} Format::V")));
    let mut wrong = Vec::new();
    for source in sources(&["src"]) {
        let lines = source.code().filter(|(_, line)| compares(line));
        wrong.extend(lines.map(|(number, _)| format!("{}:{number}: name a `Rule` in format.rs instead", source.path)));
    }
    assert_none(&wrong);
}

#[test]
fn modules_that_serve_requests_use_typed_errors() {
    let folders =
        ["statemachine", "storage", "raft", "matching", "effects", "reads", "batches", "validate", "api", "web"];
    let mut wrong = Vec::new();
    for source in sources(&["src"]).iter().filter(|source| source.module().is_some_and(|name| folders.contains(&name)))
    {
        // Errors at startup and in tests are only printed.
        if source.path == "src/api/server.rs" || source.path.ends_with("_test.rs") {
            continue;
        }
        let lines = source.code().filter(|(_, line)| line.contains("anyhow"));
        wrong.extend(lines.map(|(number, _)| format!("{}:{number}: define an error type instead", source.path)));
    }
    assert_none(&wrong);
}

#[test]
fn ignored_tests_give_a_reason() {
    let mut wrong = Vec::new();
    for source in sources(&["crates", "src", "tests"]) {
        let lines = source.code().filter(|(_, line)| line.trim() == "#[ignore]" || line.ends_with(", ignore)]"));
        wrong.extend(lines.map(|(number, _)| format!("{}:{number}", source.path)));
    }
    assert_none(&wrong);
}

#[test]
fn files_are_short() {
    let mut wrong = Vec::new();
    let mut long = BTreeSet::new();
    for source in sources(&["crates", "src", "proto", "tests"]) {
        let lines = source.text.lines().count();
        if lines <= LINES_MAX {
            continue;
        }
        long.insert(source.path.clone());
        if !LONG_FILES.iter().any(|(path, _)| *path == source.path) {
            wrong.push(format!("{}: {lines} lines; split it at {LINES_MAX}", source.path));
        }
    }
    let stale = LONG_FILES.iter().filter(|(path, _)| !long.contains(*path));
    wrong.extend(stale.map(|(path, _)| format!("{path}: short again, take it off LONG_FILES")));
    assert_none(&wrong);
}

#[test]
fn every_folder_says_what_it_is() {
    let all = sources(&["src", "proto"]);
    let folders: BTreeSet<&str> = all.iter().filter_map(|source| Some(source.path.rsplit_once('/')?.0)).collect();
    let mut wrong = Vec::new();
    for folder in folders {
        let heads = [format!("{folder}/mod.rs"), format!("{folder}/lib.rs"), format!("{folder}.rs")];
        match all.iter().find(|source| heads.contains(&source.path)) {
            None => wrong.push(format!("{folder}: none of {heads:?}")),
            Some(source) if !source.text.starts_with("//!") => {
                wrong.push(format!("{}: does not begin with //!", source.path))
            }
            Some(_) => {}
        }
    }
    assert_none(&wrong);
}

#[test]
fn todos_have_an_issue() {
    let mut wrong = Vec::new();
    for source in sources(&["crates", "src", "proto", "tests"]) {
        if source.path == "tests/tidy/tidy.rs" {
            continue;
        }
        for (at, line) in source.text.lines().enumerate() {
            let owned = line.find("TODO").is_none_or(|from| line[from..].starts_with("TODO(#"));
            if !owned || line.contains("FIXME") || line.contains("XXX") {
                wrong.push(format!("{}:{}: {}", source.path, at + 1, line.trim()));
            }
        }
    }
    assert_none(&wrong);
}

/// The features of a manifest: name and what it turns on.
fn features(manifest: &str) -> Vec<(String, String)> {
    let text = fs_err::read_to_string(root().join(manifest)).expect("the manifest can be read");
    let section =
        text.split("[features]").nth(1).unwrap_or_default().split("\n[").next().unwrap_or_default().to_owned();
    let entries = section.lines().filter_map(|line| line.split_once(" = "));
    entries.map(|(name, on)| (name.to_owned(), on.to_owned())).collect()
}

#[test]
fn planted_bugs_are_off_by_default_and_in_one_place_each() {
    let mut wrong = Vec::new();
    for manifest in packages::manifests() {
        let default = features(&manifest).into_iter().find(|(name, _)| name == "default");
        if default.is_some_and(|(_, on)| on != "[]") {
            wrong.push(format!("{manifest}: features are on by default"));
        }
    }
    let sources = sources(&["src"]);
    let bugs = features("Cargo.toml").into_iter().filter(|(name, _)| name.starts_with("bug-"));
    let mut count = 0;
    for (bug, _) in bugs {
        count += 1;
        let mark = format!("feature = \"{bug}\"");
        let places: Vec<&str> =
            sources.iter().filter(|source| source.text.contains(&mark)).map(|source| source.path.as_str()).collect();
        if places.len() != 1 {
            wrong.push(format!("{bug}: planted in {places:?}"));
        }
    }
    assert!(count >= 9, "only {count} planted bugs");
    assert_none(&wrong);
}
