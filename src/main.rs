//! Entry point of the binary. All code is in the library.

use std::process::ExitCode;

// Linking mimalloc replaces `malloc` for the whole process (docs/internals/adr/0005-cheaper-calls.md). It is not set as
// Rust's global allocator, because every allocation would then take mimalloc's slower path for aligned blocks.
use mimalloc as _;

fn main() -> ExitCode {
    everstep::version::set_commit(env!("EVERSTEP_BUILT_FROM"));
    everstep::cli::main()
}
