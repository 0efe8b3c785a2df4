//! Simulates Raft groups with a few fixed seeds. `scripts/sim raft` runs more.

mod example;

const SEEDS: u64 = 8;

#[test]
fn no_invariant_is_violated() {
    let said = example::run("raft", &["1", "--seeds", &SEEDS.to_string()]);
    assert_eq!(said.matches(" digest ").count() as u64, SEEDS, "{said}");
    assert!(said.contains("crashes") && said.contains("signals acknowledged"), "too little happens:\n{said}");
}

#[test]
fn a_seed_gives_the_same_run_twice() {
    let said = example::run("raft", &["3", "--twice"]);
    assert!(said.contains("seed 3 digest ") && said.contains("\n0 violations"), "{said}");
}
