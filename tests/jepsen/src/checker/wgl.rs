//! A linearizability checker: Wing and Gong's search with Lowe's cache.
//!
//! A history is linearizable if each operation can be given an instant between its invocation and its completion, such
//! that a sequential model allows the resulting order. An operation with an unknown outcome may take effect at any time
//! after its invocation, or never.
//!
//! Each key is checked separately, which is sound because linearizability is a local property. The search is
//! exponential in the worst case, so it gives up after a fixed number of steps.

use std::collections::HashSet;
use std::hash::Hash;

use crate::history::{Nanos, Op, Outcome};

/// The sequential specification that a history is checked against.
pub trait Model {
    type State: Clone + Eq + Hash;

    fn initial(&self) -> Self::State;

    /// The state after the operation, or `None` if it cannot have had this outcome in this state. For an unknown
    /// operation: the state if it took effect now.
    fn step(&self, state: &Self::State, op: &Op) -> Option<Self::State>;
}

#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    Linearizable,
    /// No valid order exists. The example has the last operations of the shortest prefix that is not linearizable.
    Not {
        example: Vec<String>,
    },
    /// Too many orders to try. A violation needs the longest search, so this must never count as a pass.
    GaveUp,
}

/// Bounds the time and the memory of one search.
pub const STEPS_MAX: u64 = 3_000_000;
const EXAMPLE_LINES: usize = 14;

/// Checks the operations of one key, which must be in invocation order.
pub fn check<M: Model>(model: &M, ops: &[&Op], steps_max: u64) -> Answer {
    match search(model, ops, Nanos::MAX, steps_max) {
        Some(true) => return Answer::Linearizable,
        None => return Answer::GaveUp,
        Some(false) => {}
    }
    // Finds the shortest prefix that is not linearizable. Every prefix of a linearizable history is linearizable, so
    // binary search works.
    let mut ends: Vec<Nanos> = ops.iter().filter(|op| op.outcome != Outcome::Info).map(|op| op.complete).collect();
    ends.sort_unstable();
    let first = ends.partition_point(|&end| search(model, ops, end, steps_max) != Some(false));
    let end = ends.get(first).copied().unwrap_or(Nanos::MAX);
    let mut shown: Vec<&&Op> = ops.iter().filter(|op| op.invoke <= end).collect();
    shown.sort_by_key(|op| if op.outcome == Outcome::Info { op.invoke } else { op.complete });
    let skipped = shown.len().saturating_sub(EXAMPLE_LINES);
    let mut example: Vec<String> = shown[skipped..].iter().map(|op| op.line()).collect();
    if skipped > 0 {
        example.insert(0, format!("({skipped} earlier operations are not shown; they have an order)"));
    }
    example.push("no order of these operations is possible with the last one".into());
    Answer::Not { example }
}

/// Returns whether the history up to `end` is linearizable. Operations that complete later count as unknown.
fn search<M: Model>(model: &M, ops: &[&Op], end: Nanos, steps_max: u64) -> Option<bool> {
    let ops: Vec<(&Op, Nanos)> = ops
        .iter()
        .filter(|op| op.invoke <= end)
        .map(|op| (*op, if op.outcome == Outcome::Info || op.complete > end { Nanos::MAX } else { op.complete }))
        .collect();
    let definite = ops.iter().filter(|(_, complete)| *complete != Nanos::MAX).count();
    let mut seen: HashSet<(Vec<u64>, M::State)> = HashSet::new();
    let mut stack = vec![(vec![0_u64; ops.len().div_ceil(64)], model.initial(), definite)];
    let mut steps = 0;
    while let Some((done, state, left)) = stack.pop() {
        if left == 0 {
            return Some(true);
        }
        steps += 1;
        if steps > steps_max {
            return None;
        }
        for at in candidates(&ops, &done) {
            let (op, complete) = ops[at];
            let Some(next) = stepped(model, &state, op, complete) else { continue };
            let mut with = done.clone();
            with[at / 64] |= 1 << (at % 64);
            let left = left - usize::from(complete != Nanos::MAX);
            if seen.insert((with.clone(), next.clone())) {
                stack.push((with, next, left));
            }
        }
    }
    Some(false)
}

/// Applies an operation to the model. If the operation completes after the prefix ends, its outcome is treated as
/// unknown.
fn stepped<M: Model>(model: &M, state: &M::State, op: &Op, complete: Nanos) -> Option<M::State> {
    if complete == Nanos::MAX && op.outcome == Outcome::Fail {
        return None; // The operation changed nothing, so it needs no place in the order.
    }
    model.step(state, op)
}

/// Returns the operations that may be linearized next: those invoked before any remaining operation completes. They are
/// in reverse invocation order, so that the stack pops the earliest first.
fn candidates(ops: &[(&Op, Nanos)], done: &[u64]) -> Vec<usize> {
    let mut open: Vec<usize> = Vec::new();
    let mut earliest = Nanos::MAX;
    for (at, (op, complete)) in ops.iter().enumerate() {
        if op.invoke > earliest {
            break;
        }
        if done[at / 64] & (1 << (at % 64)) == 0 {
            earliest = earliest.min(*complete);
            open.push(at);
        }
    }
    open.retain(|&at| ops[at].0.invoke <= earliest);
    // Unknown operations are tried last: most took effect soon after they were sent, or never.
    open.sort_by_key(|&at| std::cmp::Reverse((ops[at].1 == Nanos::MAX, at)));
    open
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::checker::testing::op;

    /// A register of one number.
    struct Register;

    impl Model for Register {
        type State = i64;

        fn initial(&self) -> i64 {
            0
        }

        fn step(&self, state: &i64, op: &Op) -> Option<i64> {
            match op.f.as_str() {
                "write" => Some(op.number("v")),
                _ => (op.number("v") == *state).then_some(*state),
            }
        }
    }

    /// Name, value, invocation, completion, outcome.
    type Row<'a> = (&'a str, i64, Nanos, Nanos, Outcome);

    fn history(rows: &[Row]) -> Vec<Op> {
        let row = |&(f, v, invoke, complete, outcome): &Row| Op {
            f: f.into(),
            input: json!({ "v": v }),
            ..op(invoke, complete, outcome)
        };
        rows.iter().map(row).collect()
    }

    fn answer(rows: &[Row]) -> Answer {
        let ops = history(rows);
        check(&Register, &ops.iter().collect::<Vec<_>>(), STEPS_MAX)
    }

    use Outcome::{Info, Ok};

    #[test]
    fn linearizable_histories_are_accepted() {
        assert_eq!(answer(&[]), Answer::Linearizable);
        assert_eq!(answer(&[("write", 1, 0, 10, Ok), ("read", 1, 11, 12, Ok)]), Answer::Linearizable);
        // A read that is concurrent with a write may return either value.
        assert_eq!(
            answer(&[("write", 1, 0, 10, Ok), ("read", 0, 5, 6, Ok), ("read", 1, 7, 8, Ok)]),
            Answer::Linearizable
        );
        // An unknown write may take effect late, or never.
        assert_eq!(
            answer(&[("write", 1, 0, 3, Info), ("read", 0, 5, 6, Ok), ("read", 1, 7, 8, Ok)]),
            Answer::Linearizable
        );
        assert_eq!(answer(&[("write", 1, 0, 3, Info), ("read", 0, 5, 6, Ok)]), Answer::Linearizable);
        // Two concurrent writes may take effect in the opposite order of their invocations.
        assert_eq!(
            answer(&[("write", 1, 0, 10, Ok), ("write", 2, 1, 9, Ok), ("read", 2, 2, 4, Ok), ("read", 1, 11, 12, Ok)]),
            Answer::Linearizable
        );
    }

    #[test]
    fn non_linearizable_histories_are_rejected() {
        let bad: &[&[Row]] = &[
            // A stale read.
            &[("write", 1, 0, 10, Ok), ("read", 0, 11, 12, Ok)],
            // A read of a value that nobody wrote.
            &[("write", 1, 0, 10, Ok), ("read", 2, 11, 12, Ok)],
            // A read of the new value, followed by a read of the old value.
            &[("write", 1, 0, 20, Ok), ("read", 1, 2, 4, Ok), ("read", 0, 5, 6, Ok)],
            // Once an unknown write has been seen, it cannot be undone.
            &[("write", 1, 0, 3, Info), ("read", 1, 5, 6, Ok), ("read", 0, 7, 8, Ok)],
            // An unknown write cannot take effect before its invocation.
            &[("read", 1, 0, 1, Ok), ("write", 1, 2, 3, Info)],
        ];
        for rows in bad {
            let Answer::Not { example } = answer(rows) else { panic!("{rows:?}") };
            assert!(example.len() >= 2, "{example:?}");
        }
    }

    #[test]
    fn the_counterexample_ends_with_the_offending_operation() {
        let mut rows = vec![("write", 1, 0, 1, Ok), ("read", 0, 2, 3, Ok)];
        rows.extend((0..30).map(|n| ("write", n, 10 + 2 * n as Nanos, 11 + 2 * n as Nanos, Ok)));
        let Answer::Not { example } = answer(&rows) else { panic!() };
        assert_eq!(example.len(), 3, "{example:?}");
        assert!(example[1].contains("read"), "{example:?}");
    }

    #[test]
    fn many_concurrent_operations_are_decided() {
        // Ten processes that overlap all the time: 400 operations.
        let mut rows = Vec::new();
        for round in 0..40 {
            for process in 0..10 {
                rows.push((
                    "write",
                    round * 10 + process,
                    (round * 100 + process) as Nanos,
                    (round * 100 + 90) as Nanos,
                    Ok,
                ));
            }
        }
        rows.push(("read", 399, 5000, 5001, Ok));
        assert_eq!(answer(&rows), Answer::Linearizable);
        rows.push(("read", 7, 5002, 5003, Ok));
        assert!(matches!(answer(&rows[10..]), Answer::Not { .. }));
    }

    /// Compares the search with brute force over all orders, on small histories.
    #[test]
    fn the_search_agrees_with_brute_force() {
        use rand::{RngExt, SeedableRng, rngs::StdRng};
        let (mut good, mut bad) = (0, 0);
        for seed in 0..600 {
            let mut random = StdRng::seed_from_u64(seed);
            let rows: Vec<_> = (0..5)
                .map(|_| {
                    let invoke = random.random_range(0..12);
                    let f = if random.random_bool(0.5) { "write" } else { "read" };
                    let outcome = if f == "write" && random.random_bool(0.2) { Info } else { Ok };
                    (f, random.random_range(0..3), invoke, invoke + random.random_range(1..6), outcome)
                })
                .collect();
            let mut ops = history(&rows);
            ops.sort_by_key(|op| op.invoke);
            let refs: Vec<&Op> = ops.iter().collect();
            let expected = any_order(&refs, &mut Vec::new(), 0);
            assert_eq!(check(&Register, &refs, STEPS_MAX) == Answer::Linearizable, expected, "{rows:?}");
            if expected { good += 1 } else { bad += 1 }
        }
        assert!(good > 50 && bad > 50, "{good} good, {bad} bad");
    }

    fn any_order(ops: &[&Op], placed: &mut Vec<usize>, state: i64) -> bool {
        if (0..ops.len()).all(|at| placed.contains(&at) || ops[at].outcome == Info) {
            return true;
        }
        (0..ops.len()).any(|at| {
            let free = !placed.contains(&at);
            let before = |other: usize| ops[other].outcome == Ok && ops[other].complete < ops[at].invoke;
            if !free || (0..ops.len()).any(|other| before(other) && !placed.contains(&other)) {
                return false;
            }
            let Some(next) = Register.step(&state, ops[at]) else { return false };
            placed.push(at);
            let found = any_order(ops, placed, next);
            placed.pop();
            found
        })
    }
}
