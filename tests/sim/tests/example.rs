//! Runs one of the simulations that need a process for each seed.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the path of the simulation binary. Cargo builds it together with the tests, but not with `--test`.
fn program(name: &str) -> PathBuf {
    let program = Path::new(env!("CARGO_BIN_EXE_sim")).with_file_name("examples").join(name);
    assert!(program.exists(), "{} is missing; run `cargo test -p sim` without --test", program.display());
    program
}

pub fn run(name: &str, arguments: &[&str]) -> String {
    let output = Command::new(program(name)).args(arguments).output().expect("the program runs");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));
    said
}
