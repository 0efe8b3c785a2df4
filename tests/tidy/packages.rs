//! Checks the manifests. The compiler then ensures that code uses nothing else.

use std::collections::BTreeSet;
use std::process::Command;

use crate::{assert_none, root};

/// Libraries that only one package of `src` may use.
const OWNED: &[(&str, &str)] = &[("openraft", "raft"), ("rocksdb", "storage"), ("librocksdb-sys", "storage")];

/// Packages whose tests need no `workspace-hack`: they have no tests, or depend on next to nothing.
const WITHOUT_HACK: &[&str] = &["bindgen", "boxed", "testkit", "tidy", "workspace-hack"];

fn read(path: &str) -> String {
    fs_err::read_to_string(root().join(path)).expect("our own files can be read")
}

/// Returns the names of the subfolders that are packages.
fn packages_in(folder: &str) -> Vec<String> {
    let entries = fs_err::read_dir(root().join(folder)).expect("the folder exists").flatten();
    let packages = entries.filter(|entry| entry.path().join("Cargo.toml").exists());
    packages.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// Returns the paths of all manifests.
pub fn manifests() -> Vec<String> {
    let mut all = vec!["Cargo.toml".to_owned(), "proto/Cargo.toml".to_owned()];
    for folder in ["crates", "src", "tests"] {
        all.extend(packages_in(folder).iter().map(|name| format!("{folder}/{name}/Cargo.toml")));
    }
    all
}

/// Returns the lines of `cargo tree`.
fn tree(arguments: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(root()).args(["tree", "--locked", "--color=never", "--prefix=none"]).args(arguments);
    // Without a target, the tree hides a build dependency behind a normal one that looks the same.
    cargo.arg("--target=x86_64-unknown-linux-gnu");
    let output = cargo.output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// Returns the names in the section `[dependencies]` of a package of `src`.
fn dependencies(package: &str) -> Vec<String> {
    let manifest = read(&format!("src/{package}/Cargo.toml"));
    let section = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    let lines = section.take_while(|line| !line.starts_with('['));
    lines.filter_map(|line| line.split(['.', ' ']).next()).map(str::to_owned).collect()
}

#[test]
fn packages_depend_on_each_other_as_the_architecture_shows() {
    let architecture = read("ARCHITECTURE.md");
    let table =
        architecture.lines().skip_while(|line| *line != "| package | uses |").take_while(|line| !line.is_empty());
    let quoted = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<BTreeSet<_>>();
    let rows: Vec<_> = table.filter_map(|line| line.split_once(" | ")).map(|(a, b)| (quoted(a), quoted(b))).collect();
    let mut wrong = Vec::new();
    for package in packages_in("src") {
        let all = dependencies(&package);
        let used: BTreeSet<_> =
            all.iter().filter_map(|name| Some(name.strip_prefix("everstep-")?.to_owned())).collect();
        let shown = rows.iter().find(|(packages, _)| packages.contains(&package)).map(|(_, shown)| shown);
        if shown != Some(&used) {
            wrong.push(format!("{package} uses {used:?}, but ARCHITECTURE.md shows {shown:?}"));
        }
        let foreign =
            OWNED.iter().filter(|(library, owner)| package != *owner && all.iter().any(|name| name == library));
        wrong.extend(foreign.map(|(library, owner)| format!("{package} uses {library}, which belongs to {owner}")));
    }
    assert_none(&wrong);
}

#[test]
fn the_tests_of_all_packages_get_the_same_features() {
    let features = |selection: &str| tree(&["--format={p} {f}", selection]);
    let (common, mut wrong) = (features("--workspace"), Vec::new());
    for manifest in manifests().iter().map(|path| read(path)) {
        let name = manifest.lines().find_map(|line| line.strip_prefix("name = ")).expect("a name").trim_matches('"');
        if WITHOUT_HACK.contains(&name) {
            continue;
        }
        let own = features(&format!("--package={name}"));
        for line in own.difference(&common).filter(|line| !line.starts_with(&format!("{name} "))) {
            let wanted = common.iter().filter(|other| other.split(' ').take(2).eq(line.split(' ').take(2)));
            let wanted: Vec<_> = wanted.collect();
            wrong.push(format!(
                "{name} gets {line}; add {wanted:?} to crates/workspace-hack or to its dev-dependencies"
            ));
        }
    }
    assert_none(&wrong);
}

#[test]
fn a_release_has_no_features_of_tests() {
    let all = tree(&["--format={p} {f}", "--package=everstep", "--edges=normal"]);
    assert!(all.iter().any(|line| line.starts_with("tokio ")), "{all:?}");
    let is_for_tests =
        |word: &str| ["testing", "test-util", "workspace-hack"].contains(&word) || word.starts_with("bug-");
    assert_none(&all.into_iter().filter(|line| line.split([' ', ',']).any(is_for_tests)).collect::<Vec<_>>());
}
