//! The running hash of what a replica has applied, by which replicas find out that they have diverged.
//!
//! The hash covers the rows that each entry writes. It begins anew with each leader, so that a replica that comes from an
//! earlier version can join in at the next election.
//!
//! Busy replicas are never at the same entry. So each keeps the hash at its latest entry, at its latest multiple of 8, of
//! 64 and so on, and at the ends of its terms. Two replicas have some of these in common. Each also keeps the first proposal of
//! every term, which differs if a node with an old disk image has won the same term twice.

use bytes::Bytes;
use proto::Message;
use proto::everstep::admin::v1::{AppliedHash, AppliedHashes};
use statemachine::op::Proposal;

use crate::storage::{LogEntry, LogId, Meta};

const STRIDES: [u64; 6] = [1, 8, 64, 512, 4096, 32_768];
/// Number of first and last entries of terms that are stored, and that a status has.
const TERM_ENDS_KEPT: usize = 1536;
const TERM_ENDS_REPORTED: usize = 16;
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Returns whether two entries cannot be in the same log, in which the leaders follow each other in order.
pub fn exclude_each_other(a: LogId, b: LogId) -> bool {
    let leaders = (a.term, a.leader).cmp(&(b.term, b.leader));
    leaders.is_ne() && leaders != a.index.cmp(&b.index)
}

/// Returns an index up to which two replicas have applied different entries, or with different results.
pub fn difference(ours: &[AppliedHash], theirs: &[AppliedHash]) -> Option<u64> {
    first_where(ours, theirs, |a, b| {
        exclude_each_other(id(a), id(b))
            || (a.index == b.index && a.hash.zip(b.hash).is_some_and(|(a, b)| a != b))
            || is_won_twice(a, b)
    })
}

/// Returns an index up to which two replicas have different proposals from the same leader and term. Unlike other differences, this
/// proves a rollback even if the entries were never committed.
pub fn term_won_twice(ours: &[AppliedHash], theirs: &[AppliedHash]) -> Option<u64> {
    first_where(ours, theirs, is_won_twice)
}

fn first_where(
    ours: &[AppliedHash],
    theirs: &[AppliedHash],
    differ: impl Fn(&AppliedHash, &AppliedHash) -> bool,
) -> Option<u64> {
    let differ = &differ;
    ours.iter().flat_map(|a| theirs.iter().filter(move |b| differ(a, b)).map(|b| a.index.max(b.index))).min()
}

fn is_won_twice(a: &AppliedHash, b: &AppliedHash) -> bool {
    let is_contradicted = |early: &AppliedHash, late: &AppliedHash| {
        let proposals = early.first_proposal.zip(late.first_proposal);
        early.index <= late.index && proposals.is_some_and(|(early, late)| early != 0 && early != late)
    };
    (a.term, a.leader) == (b.term, b.leader) && (is_contradicted(a, b) || is_contradicted(b, a))
}

/// Returns whether `history` has passed an entry, but has nothing of the entry's term to show that it contains the entry.
pub fn lacks_term_of(history: &[AppliedHash], entry: LogId) -> bool {
    let mut later = history.iter().filter(|other| other.index >= entry.index).peekable();
    // No leader has written the entries of term 0.
    entry.term > 0
        && later.peek().is_some()
        && later.all(|other| (other.term, other.leader) != (entry.term, entry.leader))
}

/// Returns whether a replica may have dropped terms from its `history`. Otherwise it begins with the upgrade to version 0.4.0, or earlier.
pub(super) fn is_full(history: &[AppliedHash]) -> bool {
    history.len() >= TERM_ENDS_KEPT
}

pub fn id(entry: &AppliedHash) -> LogId {
    LogId { term: entry.term, leader: entry.leader, index: entry.index }
}

pub fn without_hash(LogId { term, leader, index }: LogId) -> AppliedHash {
    AppliedHash { term, leader, index, ..Default::default() }
}

pub fn decode(stored: Option<&Bytes>) -> Vec<AppliedHash> {
    stored.and_then(|bytes| AppliedHashes::decode(bytes.clone()).ok()).unwrap_or_default().entries
}

fn encode(entries: Vec<AppliedHash>) -> Option<Bytes> {
    Some(AppliedHashes { entries }.encode_to_vec().into())
}

/// Returns the hashes for a replica's status.
pub(super) fn reported(stored: &Meta) -> Vec<AppliedHash> {
    let terms = decode(stored.terms.as_ref()).into_iter().rev().take(TERM_ENDS_REPORTED);
    decode(stored.hashes.as_ref()).into_iter().chain(terms).collect()
}

/// Returns all hashes that are stored.
pub(super) fn all(stored: &Meta) -> Vec<AppliedHash> {
    [decode(stored.hashes.as_ref()), decode(stored.terms.as_ref())].concat()
}

/// Returns a replica's history with the entries of its log that follow the `applied` one, for [`term_won_twice`].
pub fn with_log(applied: Option<LogId>, mut stored: Meta, log: impl IntoIterator<Item = LogEntry>) -> Vec<AppliedHash> {
    let following = log.into_iter().zip(applied.map_or(0, |id| id.index + 1)..);
    let entries = following.take_while(|(entry, index)| entry.id.index == *index);
    let entries = entries.map(|(entry, _)| (entry.id, 0, entry.is_proposal().then_some(entry.payload)));
    stored.update(advance(applied, &stored, entries));
    all(&stored).into_iter().map(|entry| AppliedHash { hash: None, ..entry }).collect()
}

/// Identifies a proposal by its time and seed, which stay the same if a replica attaches a refusal. Never 0.
fn stamp(proposal: Bytes) -> u64 {
    let given = Proposal::decode(proposal).ok().and_then(|proposal| proposal.time_and_seed).unwrap_or_default();
    given.seed.iter().fold(given.now as u64, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(MULTIPLIER)).max(1)
}

/// Continues the hash after the entry `last` with further entries, each with the hash of its writes, and its proposal. Returns what
/// has to be stored with their rows.
pub(super) fn advance(
    last: Option<LogId>,
    stored: &Meta,
    entries: impl IntoIterator<Item = (LogId, u64, Option<Bytes>)>,
) -> Meta {
    let (mut recent, mut ends) = (decode(stored.hashes.as_ref()), Vec::new());
    // An earlier version applies entries without updating the hashes.
    if recent.first().map(id) != last {
        recent = Vec::from_iter(last.map(without_hash));
    }
    for (id, writes, proposal) in entries {
        let before = recent.first().copied();
        let in_term = before.filter(|before| (before.term, before.leader) == (id.term, id.leader));
        let (hash, first) = in_term.map_or((Some(0), Some(0)), |before| (before.hash, before.first_proposal));
        let hash = hash.map(|hash| (hash.rotate_left(29) ^ writes).wrapping_mul(MULTIPLIER));
        let first_proposal = proposal.filter(|_| first == Some(0)).map(stamp).or(first);
        let now = AppliedHash { hash, first_proposal, ..without_hash(id) };
        if in_term.is_none() {
            ends.extend(before.into_iter().chain([now]));
        } else if first_proposal != first {
            ends.push(now);
        }
        recent.resize(STRIDES.len(), now);
        for (kept, _) in recent.iter_mut().zip(STRIDES).take_while(|(_, stride)| id.index.is_multiple_of(*stride)) {
            *kept = now;
        }
    }
    let mut written = Meta { hashes: encode(recent), ..Meta::default() };
    if !ends.is_empty() {
        let mut terms = [decode(stored.terms.as_ref()), ends].concat();
        written.terms = encode(terms.split_off(terms.len().saturating_sub(TERM_ENDS_KEPT)));
    }
    written
}

#[cfg(test)]
mod tests {
    use proto::everstep::peer::v1::EntryKind;
    use statemachine::op::TimeAndSeed;

    use super::*;

    /// Returns a log with a new term every 100 entries.
    fn log(length: u64) -> Vec<(LogId, u64)> {
        (0..length).map(|index| (LogId { term: index / 100, leader: 1, index }, index)).collect()
    }

    /// Gives an entry that writes a proposal, whose time is the hash of the writes.
    fn proposed((id, writes): (LogId, u64)) -> (LogId, u64, Option<Bytes>) {
        let time_and_seed = Some(TimeAndSeed { now: writes as i64, ..Default::default() });
        (id, writes, (writes != 0).then(|| Proposal { time_and_seed, ..Default::default() }.encode_to_vec().into()))
    }

    fn applied(mut last: Option<LogId>, log: &[(LogId, u64)], batch: usize) -> Vec<AppliedHash> {
        let mut meta = Meta::default();
        for entries in log.chunks(batch) {
            meta.update(advance(last, &meta, entries.iter().copied().map(proposed)));
            last = entries.last().map(|(id, _)| *id);
        }
        reported(&meta)
    }

    #[test]
    fn replicas_of_one_log_agree_whatever_their_batches_lag_and_first_entry() {
        let log = log(350);
        for at in 1..log.len() {
            assert_eq!(difference(&applied(None, &log, 7), &applied(None, &log[..at], 3)), None);
            assert_eq!(difference(&applied(None, &log, 7), &applied(Some(log[at - 1].0), &log[at..], 50)), None);
        }
    }

    #[test]
    fn one_other_write_shows_at_a_lagging_replica_and_after_elections() {
        let (right, mut wrong) = (log(450), log(450));
        wrong[110].1 = 0;
        assert_eq!(difference(&applied(None, &right[..190], 9), &applied(None, &wrong[..140], 4)), Some(128));
        assert_eq!(difference(&applied(None, &right, 9), &applied(None, &wrong, 4)), Some(199));
    }

    #[test]
    fn a_history_shows_an_entry_that_it_lacks_or_has_forgotten_its_term() {
        let (mut meta, mut last) = (Meta::default(), None);
        for term in 0..600 {
            let entries = [0, 1, 2].map(|at| (LogId { term, leader: 1, index: 3 * term + at }, at));
            meta.update(advance(last, &meta, entries.map(proposed)));
            last = Some(entries[2].0);
        }
        let history = all(&meta);
        assert!(is_full(&history));
        for term in 1..599 {
            let (kept, lost) =
                (LogId { term, leader: 1, index: 3 * term + 2 }, LogId { term, leader: 1, index: 3 * term + 3 });
            let excludes = |entry| history.iter().any(|other| exclude_each_other(id(other), entry));
            assert!(!excludes(kept) && (excludes(lost) || lacks_term_of(&history, lost)), "term {term}");
            assert_eq!(lacks_term_of(&history, kept), term < 600 - 512 - 1, "term {term}");
        }
    }

    #[test]
    fn a_term_that_was_won_twice_shows_without_its_log() {
        let with_writes =
            |writes| Vec::from_iter(log(190).into_iter().map(|(id, _)| (id, if id.index > 100 { writes } else { 0 })));
        assert_eq!(
            difference(&applied(None, &with_writes(1)[..103], 9), &applied(None, &with_writes(2), 9)),
            Some(101)
        );
    }

    #[test]
    fn a_term_that_was_won_twice_shows_in_entries_that_are_not_applied() {
        // Term 1 has entries without writes up to the index `first`.
        let from = |first: u64, writes: u64| {
            Vec::from_iter(log(190).into_iter().map(|(id, _)| (id, if id.index >= first { writes } else { 0 })))
        };
        let logged = |entries: &[(LogId, u64)]| {
            let stored = advance(None, &Meta::default(), entries[..50].iter().copied().map(proposed));
            let log = entries[50..].iter().copied().map(proposed).map(|(id, _, proposal)| {
                let kind = if proposal.is_some() { EntryKind::Proposal } else { EntryKind::Blank };
                LogEntry { id, kind: kind as u8, payload: proposal.unwrap_or_default() }
            });
            with_log(Some(entries[49].0), stored, log)
        };
        let ours = logged(&from(103, 1)[..105]);
        for (first, writes) in [(103, 2), (101, 2), (150, 2), (190, 0)] {
            assert!(term_won_twice(&ours, &applied(None, &from(first, writes), 9)).is_some(), "from {first} on");
        }
        for length in 1..190 {
            assert_eq!(term_won_twice(&ours, &applied(None, &from(103, 1)[..length], 9)), None);
        }
    }

    #[test]
    fn a_term_that_went_on_elsewhere_shows_without_a_common_entry() {
        let longer: Vec<_> = log(105).into_iter().map(|(id, writes)| (LogId { term: 0, ..id }, writes)).collect();
        assert_eq!(difference(&applied(None, &longer, 9), &applied(None, &log(450), 9)), Some(104));
    }
}
