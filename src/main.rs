//! Entry point of the program. All code is in the library.

use std::process::ExitCode;

// Replaces `malloc` for the whole process (docs/internals/adr/0005-cheaper-calls.md). As Rust's global allocator, it would take its slower path for
// aligned blocks every time.
use mimalloc as _;

fn main() -> ExitCode {
    everstep::cli::main()
}
