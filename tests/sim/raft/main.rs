//! Simulates replication with turmoil: the server's own Raft groups (`src/raft`), state machine and network code run
//! on simulated connections, disks and clocks, in one process and one thread per seed. See ../README.md.
//!
//! ```text
//!   client ─► front ─► raft::Group ─► openraft ─► storage (simulated: in memory, crash-aware) ─► statemachine::apply
//!                                     └──► raft::network ─► HTTP/2 ─► turmoil's TCP ─► raft::server of the others
//!   faults: links, crashes, disks, clocks        record: everything observed        invariants/*: checks of the record
//! ```
//!
//! Each seed needs a process of its own, because a run also depends on state of the process: random seeds of hash maps, `select!` and
//! openraft's election timeouts, and the clocks. All of these come from the operating system, which mad-turmoil replaces for the whole
//! process.

mod client;
mod faults;
mod front;
mod history;
mod invariants;
mod net;
mod node;
mod periodic;
#[allow(dead_code, unused_imports, reason = "the server uses more of it than the simulation does")]
#[path = "../../../src/raft/lib.rs"]
mod raft;
mod record;
mod run;
mod settings;
#[allow(dead_code, unused_imports, reason = "it offers src/raft what src/storage does")]
mod storage;
mod workload;

use std::process::ExitCode;

use clap::Parser;
use rand::SeedableRng;
use rand::rngs::StdRng;

/// Deterministic simulation of Raft groups, with power cuts that tear unsynced writes.
#[derive(Parser)]
struct Options {
    #[command(flatten)]
    seeds: sim::seeds::Options,
}

fn main() -> ExitCode {
    let Options { seeds } = Options::parse();
    sim::seeds::run(&seeds, &[], || one(seeds.seed, seeds.trace))
}

/// Runs a seed in this process.
fn one(seed: u64, trace: bool) -> ExitCode {
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(seed));
    let _clocks = mad_turmoil::time::SimClocksGuard::init();
    if !trace {
        std::panic::set_hook(Box::new(|_| {}));
    }
    let told = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        run::PANICS.lock().push(panic.to_string());
        told(panic);
    }));
    // A new thread, so that its random seeds for hash maps and the like are derived from this seed.
    let verdict = std::thread::spawn(move || run::run(seed, trace)).join();
    let (told, code) = match verdict {
        Ok(run::Verdict { digest, summary, violation: None }) => {
            (format!("seed {seed} digest {digest:016x} ({summary})"), 0)
        }
        Ok(run::Verdict { violation: Some(violation), summary, .. }) => {
            (format!("seed {seed}: VIOLATION: {violation} ({summary})\nrepeat it with: scripts/sim raft {seed}"), 1)
        }
        Err(_) => {
            let panics = std::mem::take(&mut *run::PANICS.lock());
            (format!("seed {seed}: VIOLATION: no_fault: {panics:?}\nrepeat it with: scripts/sim raft {seed}"), 1)
        }
    };
    println!("{told}");
    ExitCode::from(code)
}
