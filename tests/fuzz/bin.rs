//! Fuzz targets: functions that take any bytes and panic if a property does not hold (README.md).
//!
//! ```text
//!   libFuzzer (scripts/fuzz) ─► session ─┐              ┌─► parsers/*
//!                                        ├─► targets ───┤
//!   cargo test ───────────────► seeded ──┘              └─► apply
//! ```
//! No target opens a file or a socket.
#![cfg_attr(feature = "libfuzzer", no_main)]

mod apply;
mod input;
mod messages;
mod parsers;
#[cfg(test)]
mod seeded;
mod seeds;
mod session;
mod targets;

#[cfg(feature = "libfuzzer")]
libfuzzer_sys::fuzz_target!(init: session::begin(), |input: &[u8]| session::run(input));
#[cfg(feature = "libfuzzer")]
libfuzzer_sys::fuzz_mutator!(|buffer: &mut [u8], length: usize, most: usize, seed: u32| {
    let own = seeds::continue_steps(&session::TARGET, &mut buffer[..most], length, seed);
    own.unwrap_or_else(|| libfuzzer_sys::fuzzer_mutate(buffer, length, most))
});

/// Without libFuzzer, runs the target on the files that the arguments name.
#[cfg(not(feature = "libfuzzer"))]
fn main() -> std::io::Result<()> {
    session::begin();
    std::env::args().skip(1).try_for_each(|path| fs_err::read(path).map(|input| session::run(&input)))
}
