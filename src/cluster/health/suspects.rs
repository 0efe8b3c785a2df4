//! Keeps track of the unchecked starts in an `Uptime`, and of each node's suspect: another node with such a start since leaders last
//! confirmed its logs. `only_copy` clears suspects, and warns of the nodes that have one.

use proto::everstep::admin::v1::{UncheckedStart, Uptime};

const UNCHECKED_STARTS_MAX: usize = 64;

/// Returns true for a node that has nothing to do with the starts and rollbacks that it learns of.
pub(super) fn has_just_joined(this_node: u64, own: &Uptime) -> bool {
    own.downtimes.len() <= 1 && own.seen.is_empty() && own.unchecked_starts.iter().all(|it| it.node_id != this_node)
}

/// Returns whether any of the starts is new, and that of another node.
pub(super) fn add_starts(this_node: u64, own: &mut Uptime, starts: &[UncheckedStart]) -> bool {
    let (is_new_here, before) = (has_just_joined(this_node, own), own.unchecked_starts.clone());
    let all = &mut own.unchecked_starts;
    all.extend(starts);
    all.sort_by_key(|start| std::cmp::Reverse((start.until, start.from, start.node_id)));
    all.dedup();
    all.truncate(UNCHECKED_STARTS_MAX);
    own.seen_suspects.iter_mut().for_each(|(node, suspect)| note_suspect(suspect, unknown_start(*node, all, &before)));
    let suspect = unknown_start(this_node, all, &before).filter(|_| !is_new_here);
    note_suspect(&mut own.suspect, suspect);
    suspect.is_some()
}

/// Returns the starts of `node` that follow a `known` start of which its disk has no record, as after a run of version 0.3.0. What
/// the node has checked its log against is older than that run.
pub(super) fn starts_after_unknown_runs(node: u64, its: &Uptime, known: &[UncheckedStart]) -> Vec<UncheckedStart> {
    let runs = || known.iter().chain(&its.unchecked_starts).filter(|start| start.node_id == node);
    let with_a_run =
        its.downtimes.iter().filter(|down| runs().any(|run| down.from < run.until && run.until < down.until));
    with_a_run.map(|down| UncheckedStart { node_id: node, from: down.from, until: down.until }).collect()
}

/// Keeps the latest timestamp of a node, with the suspect that it had then, or would have by now.
pub(super) fn note_seen(own: &mut Uptime, node: u64, written: i64, suspect: u64) {
    let (seen, known) = (own.seen.entry(node).or_default(), own.seen_suspects.entry(node).or_default());
    if written > *seen || (written == *seen && *known == 0) {
        (*seen, *known) = (written, suspect);
    }
}

/// Takes over what `witness` says of itself and of the other nodes, so that this outlasts the witness.
pub(super) fn learn_from(own: &mut Uptime, witness: u64, its: &Uptime) {
    let others = its.seen.iter().map(|(node, seen)| (*node, *seen, its.seen_suspects.get(node).copied().unwrap_or(0)));
    for (node, written, mut suspect) in others.chain([(witness, its.written, its.suspect)]) {
        note_suspect(&mut suspect, unknown_start(node, &own.unchecked_starts, &its.unchecked_starts));
        note_seen(own, node, written, suspect);
    }
}

pub(super) fn note_suspect(suspect: &mut u64, new: Option<u64>) {
    if *suspect == 0 {
        *suspect = new.unwrap_or_default();
    }
}

/// Returns a node other than `node` that has one of the `starts` which are not `known`.
pub(super) fn unknown_start(node: u64, starts: &[UncheckedStart], known: &[UncheckedStart]) -> Option<u64> {
    starts.iter().find(|start| start.node_id != node && !known.contains(start)).map(|start| start.node_id)
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::Downtime;

    use super::*;

    #[test]
    fn a_start_is_unchecked_if_the_node_has_run_during_its_downtime() {
        let its = Uptime { downtimes: vec![Downtime { from: 10, until: 50 }], ..Default::default() };
        let found =
            |(node_id, until)| starts_after_unknown_runs(2, &its, &[UncheckedStart { node_id, from: 0, until }]);
        assert_eq!(found((2, 30)), [UncheckedStart { node_id: 2, from: 10, until: 50 }]);
        assert!([(2, 5), (2, 50), (3, 30)].map(found).iter().all(Vec::is_empty));
    }

    #[test]
    fn a_new_member_learns_the_suspect_of_a_node_that_it_has_never_seen() {
        let witness = |seen, suspect| Uptime {
            written: 50,
            seen: [(3, seen)].into(),
            seen_suspects: [(3, suspect)].into(),
            ..Default::default()
        };
        let mut own = Uptime::default();
        for (seen, suspect, expected) in [(10, 2, 2), (9, 0, 2), (10, 0, 2), (11, 0, 0), (10, 2, 0), (11, 1, 1)] {
            learn_from(&mut own, 1, &witness(seen, suspect));
            assert_eq!(own.seen_suspects[&3], expected, "after {seen}, {suspect}");
        }
    }

    #[test]
    fn a_new_start_makes_its_node_the_suspect_of_all_others_whatever_its_clock() {
        let (seen, seen_suspects) = ([(2, 100), (3, 100)].into(), [(2, 0), (3, 0)].into());
        let mut own = Uptime { written: 100, seen, seen_suspects, ..Default::default() };
        let start = [UncheckedStart { node_id: 2, from: 40, until: 50 }];
        assert!(add_starts(1, &mut own, &start));
        assert_eq!((own.suspect, own.seen_suspects[&2], own.seen_suspects[&3]), (2, 0, 2));
        own.suspect = 0;
        assert!(!add_starts(1, &mut own, &start) && own.suspect == 0);
    }
}
