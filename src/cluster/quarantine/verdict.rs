//! Decides the fate of a log entry that a replica cannot apply, from the entry's state on each member of the shard
//! (docs/internals/adr/0011-quarantine.md). The decision is a pure function; `failed_entries` sends the RPCs and acts
//! on the verdict.
//!
//! An entry is refused automatically only if no member can have applied it, because that member may have acknowledged
//! it to a client. So a majority of the voters must have failed, and so must every member that may hold the entry.
//! Those members first promise never to apply it. Each promise names a failure, and all replicas refuse with the
//! failure that most voters have promised, so that they write identical rows.

use std::collections::{BTreeMap, BTreeSet};

use everstep_base::quorum::is_majority;
use proto::everstep::peer::v1::entry_state::{Failed, State};
use statemachine::quarantine::Refusal;

/// The state of a failed entry on each member of its shard.
#[derive(Debug, Clone, Default)]
pub(crate) struct Answers {
    pub(crate) voters: BTreeSet<u64>,
    /// Voters and learners.
    pub(crate) members: BTreeSet<u64>,
    /// The entry's state by node id. Members that did not respond are missing.
    pub(crate) states: BTreeMap<u64, State>,
}

/// Which members must have failed on an entry before it can be refused. A majority of the voters is always required.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    /// Every member that responds or may hold the entry must have failed.
    Answering,
    /// Every member that may hold the entry must have failed.
    Holders,
    /// A failed majority of the voters suffices. Only an operator may ask for this, because another member may have
    /// applied the entry.
    Majority,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Verdict {
    /// The node with this id has applied the entry.
    Applied(u64),
    /// The node with this id has applied the entry as refused.
    Refused(u64, Refusal),
    /// The failed replicas should promise to refuse the entry with this `Refusal`.
    Promise(Refusal),
    /// Enough replicas have promised this `Refusal`, so no replica will apply the entry.
    Refuse(Refusal),
    /// Nothing can be decided yet, for this reason.
    Open(String),
}

impl Answers {
    pub(crate) fn verdict(&self, needs: Needs) -> Verdict {
        // Check for a refusal first: after an operator's decision, a replica that has applied the entry is at fault.
        for (node, state) in &self.states {
            if let State::Refused(refusal) = state {
                return Verdict::Refused(*node, refusal.clone());
            }
        }
        if let Some((node, _)) = self.states.iter().find(|(_, state)| matches!(state, State::Applied(_))) {
            return Verdict::Applied(*node);
        }
        let failed = self.states.iter().filter_map(|(node, state)| match state {
            State::Failed(failed) => Some((*node, failed)),
            State::Behind(_) | State::Applied(_) | State::Refused(_) => None,
        });
        let failed: BTreeMap<u64, &Failed> = failed.collect();
        if let Err(why) = self.suffice(&failed, needs) {
            return Verdict::Open(why);
        }
        let promised: BTreeMap<u64, &Failed> =
            failed.iter().filter(|(_, failed)| failed.promised).map(|(node, failed)| (*node, *failed)).collect();
        let Some((refusal, promises)) = self.most_promised(&promised) else {
            let first = failed.values().find_map(|failed| failed.failure.clone());
            return Verdict::Promise(first.unwrap_or_default());
        };
        // Promises never change. So every replica that sees a majority for one promise, or sees all voters' promises,
        // picks the same refusal.
        let is_settled = self.is_majority(promises) || self.voters.iter().all(|voter| promised.contains_key(voter));
        match is_settled && self.suffice(&promised, needs).is_ok() {
            true => Verdict::Refuse(refusal.clone()),
            false => Verdict::Promise(refusal.clone()),
        }
    }

    /// Returns the members that have applied the entry.
    pub(crate) fn applied(&self) -> BTreeSet<u64> {
        self.states.iter().filter(|(_, state)| matches!(state, State::Applied(_))).map(|(node, _)| *node).collect()
    }

    /// Checks that the failure of these members is enough for a refusal. The error says what is missing.
    fn suffice(&self, failed: &BTreeMap<u64, &Failed>, needs: Needs) -> Result<(), String> {
        let others: BTreeSet<u64> = self.members.iter().filter(|node| !failed.contains_key(node)).copied().collect();
        if !self.is_majority(self.voters.iter().filter(|voter| failed.contains_key(voter)).count()) {
            return Err(self.describe(&others));
        }
        if needs == Needs::Majority {
            return Ok(());
        }
        if let Some((node, _)) = failed.iter().find(|(_, failed)| failed.may_have_applied) {
            return Err(format!("an earlier version may have applied it on node {node}"));
        }
        let is_closed = |failed_one: &&Failed| {
            failed_one.holders.as_ref().is_some_and(|holders| holders.ids.iter().all(|node| failed.contains_key(node)))
        };
        let nobody_else_has_it = failed.values().all(is_closed);
        let is_awaited =
            |node: &u64| !nobody_else_has_it || (needs == Needs::Answering && self.states.contains_key(node));
        let awaited: BTreeSet<u64> = others.into_iter().filter(is_awaited).collect();
        match awaited.is_empty() {
            true => Ok(()),
            false => Err(self.describe(&awaited)),
        }
    }

    /// Returns the promise that most voters have made, and how many made it. In a tie, the lowest node id's promise
    /// wins.
    fn most_promised<'a>(&self, promised: &BTreeMap<u64, &'a Failed>) -> Option<(&'a Refusal, usize)> {
        let of_voters = promised.iter().filter(|(node, _)| self.voters.contains(node));
        let promises: Vec<&Refusal> = of_voters.filter_map(|(_, failed)| failed.failure.as_ref()).collect();
        let counted =
            promises.iter().map(|promise| (*promise, promises.iter().filter(|other| *other == promise).count()));
        counted.rev().max_by_key(|(_, count)| *count)
    }

    fn is_majority(&self, voters: usize) -> bool {
        is_majority(voters, self.voters.len())
    }

    fn describe(&self, awaited: &BTreeSet<u64>) -> String {
        let describe = |node: &u64| match self.states.contains_key(node) {
            true => format!("node {node} has not come to it yet"),
            false => format!("node {node} does not answer"),
        };
        awaited.iter().map(describe).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use proto::everstep::peer::v1::entry_state::{Empty, Nodes};

    use super::*;

    fn refusal(reason: &str) -> Refusal {
        Refusal { index: 9, reason: reason.into(), ..Default::default() }
    }

    /// Builds the state of a replica that has failed, and knows that the nodes in `holders` may have the entry.
    fn failure(reason: &str, promised: bool, holders: Option<&[u64]>) -> Failed {
        let holders = holders.map(|ids| Nodes { ids: ids.to_vec() });
        Failed { failure: Some(refusal(reason)), promised, may_have_applied: false, holders }
    }

    fn failed(reason: &str) -> Option<State> {
        Some(State::Failed(failure(reason, false, None)))
    }

    fn promised(reason: &str) -> Option<State> {
        Some(State::Failed(failure(reason, true, None)))
    }

    const BEHIND: Option<State> = Some(State::Behind(Empty {}));
    const APPLIED: Option<State> = Some(State::Applied(Empty {}));

    /// Returns the verdict for the entry states of nodes 1, 2 and so on. The first three nodes are voters.
    fn verdict<const N: usize>(states: [Option<State>; N], needs: Needs) -> Verdict {
        let states = (1..).zip(states).filter_map(|(node, state)| Some((node, state?))).collect();
        Answers { voters: BTreeSet::from([1, 2, 3]), members: (1..=N as u64).collect(), states }.verdict(needs)
    }

    fn open(why: &str) -> Verdict {
        Verdict::Open(why.into())
    }

    #[test]
    fn an_entry_is_refused_once_all_have_promised() {
        assert_eq!(verdict([failed("a"), failed("b"), failed("b")], Needs::Holders), Verdict::Promise(refusal("a")));
        assert_eq!(
            verdict([failed("a"), promised("b"), promised("b")], Needs::Holders),
            Verdict::Promise(refusal("b"))
        );
        assert_eq!(
            verdict([promised("a"), promised("b"), promised("b")], Needs::Holders),
            Verdict::Refuse(refusal("b"))
        );
        assert_eq!(
            verdict([promised("a"), promised("b"), promised("c")], Needs::Holders),
            Verdict::Refuse(refusal("a"))
        );
    }

    #[test]
    fn nothing_is_refused_that_a_member_has_applied_or_still_may() {
        for needs in [Needs::Answering, Needs::Holders, Needs::Majority] {
            assert_eq!(verdict([promised("a"), promised("a"), APPLIED], needs), Verdict::Applied(3));
            assert_eq!(
                verdict([failed("a"), None, BEHIND], needs),
                open("node 2 does not answer, node 3 has not come to it yet")
            );
        }
        assert_eq!(verdict([promised("a"), promised("a"), None], Needs::Holders), open("node 3 does not answer"));
        assert_eq!(
            verdict([failed("a"), failed("a"), failed("a"), None], Needs::Holders),
            open("node 4 does not answer")
        );
        let upgraded = Some(State::Failed(Failed { may_have_applied: true, ..failure("a", false, None) }));
        let why = "an earlier version may have applied it on node 2";
        assert_eq!(verdict([failed("a"), upgraded, failed("a")], Needs::Holders), open(why));
    }

    #[test]
    fn a_member_that_was_never_sent_the_entry_is_not_needed() {
        let knows = |holders: &[u64]| Some(State::Failed(failure("a", true, Some(holders))));
        assert_eq!(verdict([knows(&[1, 2]), knows(&[1]), None], Needs::Answering), Verdict::Refuse(refusal("a")));
        assert_eq!(verdict([knows(&[1, 2]), knows(&[1]), BEHIND], Needs::Holders), Verdict::Refuse(refusal("a")));
        assert_eq!(
            verdict([knows(&[1, 2]), knows(&[1]), BEHIND], Needs::Answering),
            open("node 3 has not come to it yet")
        );
        for second in [knows(&[1, 3]), promised("a")] {
            assert_eq!(verdict([knows(&[1, 2]), second, None], Needs::Holders), open("node 3 does not answer"));
        }
    }

    #[test]
    fn an_operator_needs_one_promise_of_a_majority() {
        assert_eq!(verdict([failed("a"), failed("a"), None], Needs::Majority), Verdict::Promise(refusal("a")));
        assert_eq!(verdict([promised("a"), promised("a"), None], Needs::Majority), Verdict::Refuse(refusal("a")));
        assert_eq!(verdict([promised("a"), promised("b"), None], Needs::Majority), Verdict::Promise(refusal("a")));
        let refused = Some(State::Refused(refusal("a")));
        assert_eq!(verdict([APPLIED, refused, None], Needs::Holders), Verdict::Refused(2, refusal("a")));
    }
}
