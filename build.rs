//! Tells the program which commit it is built from (`src/main.rs`). Outside a Git checkout, such as in a source archive,
//! set `EVERSTEP_COMMIT`.

use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

/// Returns the commit of this checkout. An archive that was unpacked inside another repository has none.
fn commit() -> Option<String> {
    git(&["rev-parse", "--show-prefix"]).filter(String::is_empty)?;
    // Every commit and checkout appends to this file.
    let moves = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|path| std::path::Path::new(path).exists());
    println!("cargo:rerun-if-changed={}", moves.or_else(|| git(&["rev-parse", "--git-path", "HEAD"]))?);
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn main() {
    println!("cargo:rerun-if-env-changed=EVERSTEP_COMMIT");
    let commit = std::env::var("EVERSTEP_COMMIT").ok().or_else(commit).unwrap_or_else(|| "unknown".into());
    println!("cargo:rustc-env=EVERSTEP_BUILT_FROM={commit}");
}
