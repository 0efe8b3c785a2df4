//! Runs the simulation of the state machine with a few fixed seeds as a part of `cargo test`. `scripts/sim` runs more.

use sim::coverage::Coverage;
use sim::{Trial, Verdict};

const SEEDS: std::ops::Range<u64> = 1..37;
/// Upper bound of the extra seeds that run while a rare op is still uncovered. Any change to the state machine or to a
/// step changes what a seed reaches.
const SEED_MAX: u64 = 150;
const STEPS: usize = 2000;

fn run(seed: u64) -> Verdict {
    Trial::of_seed(seed, STEPS).run()
}

fn assert_sound(seed: u64, verdict: &Verdict) {
    if let Err(violation) = &verdict.result {
        panic!("{violation}\nrepeat it with: scripts/sim {seed} --steps {STEPS}");
    }
}

#[test]
fn a_seed_gives_the_same_bytes_twice() {
    let first = run(SEEDS.start).result;
    assert_eq!(run(SEEDS.start).result, first);
    assert_ne!(run(SEEDS.start + 1).result, first, "and another one others");
}

/// The two checks share their runs, because each test has a process of its own.
#[test]
fn no_invariant_is_violated_and_every_op_is_accepted_in_every_format_that_has_it() {
    let (mut coverage, mut ops) = (Coverage::default(), 0);
    for seed in SEEDS {
        let verdict = run(seed);
        assert_sound(seed, &verdict);
        coverage.add(&verdict.coverage);
        ops += verdict.ops;
    }
    assert!(ops > 10_000, "{ops} ops are too few to mean anything");
    for seed in SEEDS.end..SEED_MAX {
        if coverage.gaps().is_empty() {
            break;
        }
        let verdict = run(seed);
        assert_sound(seed, &verdict);
        coverage.add(&verdict.coverage);
    }
    let gaps = coverage.gaps();
    assert!(gaps.is_empty(), "{}", gaps.join("\n"));
}
