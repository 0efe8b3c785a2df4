//! Runs the target that `EVERSTEP_FUZZ_TARGET` names. libFuzzer owns the arguments and calls plain functions, so the
//! settings come from the environment and the state is global.
//!
//! With `EVERSTEP_FUZZ_FOLDER`, a failure does not end the run. The shortest input for each place that panicked is kept
//! in its folder `failures`, so that one fault does not hide the next.

use std::collections::BTreeMap;
use std::panic::{self, PanicHookInfo};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use parking_lot::Mutex;
use statemachine::text::truncate;

use crate::seeds;
use crate::targets::{TARGETS, Target};

/// Number of generated inputs that the corpus begins with, besides the seeds.
const GENERATED: usize = 100;
const MESSAGE_BYTES_MAX: usize = 4000;

pub static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("EVERSTEP_FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).unwrap_or_else(|| {
        let names: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
        eprintln!("set EVERSTEP_FUZZ_TARGET to one of: {}", names.join(" "));
        std::process::exit(2)
    })
});
static FOLDER: LazyLock<Option<PathBuf>> = LazyLock::new(|| std::env::var_os("EVERSTEP_FUZZ_FOLDER").map(Into::into));
/// Source location and message of the current input's first panic, even if an async runtime caught the panic.
static PANIC: Mutex<Option<(String, String)>> = Mutex::new(None);
/// Length of the shortest failing input so far, by the panic's source location.
static KEPT: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

/// Finds the target, and writes its seeds and a dictionary to the folder.
pub fn begin() {
    let target = *TARGET;
    let Some(folder) = &*FOLDER else { return };
    let generated = seeds::generated(target, 0).take(GENERATED);
    for (number, input) in seeds::of(target).into_iter().chain(generated).enumerate() {
        write(&folder.join(format!("corpus/seed-{number}")), &input);
    }
    write(&folder.join("dictionary"), seeds::dictionary().as_bytes());
    panic::set_hook(Box::new(note));
}

pub fn run(input: &[u8]) {
    let Some(folder) = &*FOLDER else { return (TARGET.check)(input) };
    // The panic hook has already recorded the failure.
    panic::catch_unwind(|| (TARGET.check)(input)).ok();
    let Some((place, message)) = PANIC.lock().take() else { return };
    let mut kept = KEPT.lock();
    if kept.get(&place).is_some_and(|length| *length <= input.len()) {
        return;
    }
    let report = format!("{}\n\nAs a line of seeds:\n{}\n", truncate(&message, MESSAGE_BYTES_MAX), seeds::line(input));
    write(&folder.join(format!("failures/{place}")), input);
    write(&folder.join(format!("failures/{place}.txt")), report.as_bytes());
    kept.insert(place, input.len());
}

fn note(panic: &PanicHookInfo<'_>) {
    let place = panic.location().map(|place| format!("{}-{}", place.file(), place.line())).unwrap_or_default();
    let name = place.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-").trim_start_matches('-').to_owned();
    PANIC.lock().get_or_insert((name, panic.to_string()));
}

fn write(path: &Path, content: &[u8]) {
    let written = path.parent().map_or(Ok(()), fs_err::create_dir_all).and_then(|()| fs_err::write(path, content));
    written.expect("the folder can be written");
}
