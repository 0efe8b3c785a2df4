//! Runs every target on its seeds and on a fixed series of generated inputs.

use std::collections::BTreeSet;
use std::panic;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::seeds;
use crate::targets::{TARGETS, Target};

pub fn run(name: &str) {
    let target: &Target = TARGETS.iter().find(|target| target.name == name).expect("the table names it");
    // An async runtime catches the panics of its tasks, so only the hook sees all of them.
    let (panicked, report) = (Arc::new(AtomicBool::new(false)), panic::take_hook());
    let noted = panicked.clone();
    panic::set_hook(Box::new(move |panic| {
        noted.store(true, Ordering::Relaxed);
        report(panic);
    }));
    for input in seeds::of(target).into_iter().chain(seeds::generated(target, 1).take(target.rounds)) {
        let is_passed = panic::catch_unwind(|| (target.check)(&input)).is_ok() && !panicked.load(Ordering::Relaxed);
        assert!(is_passed, "{name} fails on this line of seeds:\n{}", seeds::line(&input));
    }
}

/// scripts/fuzz discovers the targets by listing the seed files.
#[test]
fn every_target_has_exactly_one_seed_file() {
    let files = fs_err::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/seeds")).expect("the folder exists");
    let files: BTreeSet<_> = files.map(|file| file.expect("it can be read").file_name()).collect();
    assert_eq!(files, TARGETS.iter().map(|target| format!("{}.txt", target.name).into()).collect());
}

#[test]
fn a_printed_line_is_read_as_the_same_input() {
    let input: Vec<u8> = b"#%41".iter().copied().chain(0..=u8::MAX).collect();
    let target = Target { seeds: seeds::line(&input).leak(), ..TARGETS[0] };
    assert_eq!(seeds::of(&target), [input]);
}

#[test]
fn the_mutator_keeps_a_prefix_of_complete_steps() {
    let old = [b"ab\xff".repeat(10), vec![0; 70]].concat();
    let changed = (0..20).filter_map(|seed| {
        let mut buffer = old.clone();
        let length = seeds::continue_steps(&TARGETS[0], &mut buffer, 30, seed)?;
        Some(buffer[..length].to_vec())
    });
    let kept: BTreeSet<_> = changed.map(|new| new.chunks(3).take_while(|step| *step == b"ab\xff").count()).collect();
    assert!(kept.len() > 3, "{kept:?}");
}
