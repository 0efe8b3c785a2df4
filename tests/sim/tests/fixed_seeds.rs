//! Runs the simulation of the state machine with a few fixed seeds as a part of `cargo test`. `scripts/sim` runs more.

use std::sync::LazyLock;

use sim::coverage::Coverage;
use sim::{Trial, Verdict};

const SEEDS: std::ops::Range<u64> = 1..37;
/// Upper bound of the extra seeds that run while a rare op is still uncovered. Any change to the state machine or to a
/// step changes what a seed reaches.
const SEED_MAX: u64 = 150;
const STEPS: usize = 2000;

/// The verdict of each seed, for all tests.
static VERDICTS: LazyLock<Vec<Verdict>> = LazyLock::new(|| SEEDS.map(run).collect());

fn run(seed: u64) -> Verdict {
    Trial::of_seed(seed, STEPS).run()
}

fn assert_sound(seed: u64, verdict: &Verdict) {
    if let Err(violation) = &verdict.result {
        panic!("{violation}\nrepeat it with: scripts/sim {seed} --steps {STEPS}");
    }
}

#[test]
fn no_invariant_is_violated() {
    for (seed, verdict) in SEEDS.zip(VERDICTS.iter()) {
        assert_sound(seed, verdict);
    }
    let ops: u64 = VERDICTS.iter().map(|verdict| verdict.ops).sum();
    assert!(ops > 10_000, "{ops} ops are too few to mean anything");
}

#[test]
fn a_seed_gives_the_same_bytes_twice() {
    assert_eq!(run(SEEDS.start).result, VERDICTS[0].result);
    assert_ne!(VERDICTS[0].result, VERDICTS[1].result, "and another one others");
}

#[test]
fn every_op_is_accepted_in_every_format_that_has_it() {
    let mut coverage = Coverage::default();
    for verdict in VERDICTS.iter() {
        coverage.add(&verdict.coverage);
    }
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
