//! Stops the process when continuing could lose or corrupt data.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

/// Exit code of a node that stops itself after a storage failure.
pub const EXIT_CODE: i32 = 70;

static STOPPING: AtomicBool = AtomicBool::new(false);

/// Stops the process at once, with one ERROR line. Nothing is cleaned up, because that could make an incomplete write look complete.
pub fn stop(what: &str, why: impl std::fmt::Display) -> ! {
    if let Some(simulator) = everstep_base::simulation::current() {
        simulator.exit(format!("{what}: {why}"));
    }
    if STOPPING.swap(true, Ordering::SeqCst) {
        // A failing disk hits several threads. Only the first logs it, and the others must not continue.
        loop {
            std::thread::park();
        }
    }
    tracing::error!(what, %why, "storage failed; this node stops without acknowledging");
    // Commands such as `inspect` have no log.
    if !tracing::enabled!(tracing::Level::ERROR) {
        writeln!(std::io::stderr(), "everstep: {what}: {why}").ok();
    }
    exit(EXIT_CODE)
}

/// Ends the process without its exit handlers, which would destroy RocksDB's globals under the threads that use them.
pub fn exit(code: i32) -> ! {
    signal_hook::low_level::exit(code)
}
