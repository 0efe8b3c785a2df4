//! One simulated shard: its log, the rows of its leader, and followers that apply the same entries later, in larger batches, and restart
//! from dumps.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use statemachine::op::Proposal;
use statemachine::{Format, MemoryKv, Outcome, Rule, Txn, apply, tables};

use crate::{Checked, Random, Violation, is_same, require};

/// Rows changed by a batch; `None` for deleted ones.
pub type Writes = std::collections::BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Maximum entries that a follower may lag behind.
const LAG_MAX: usize = 400;
/// Maximum entries that a follower applies in one batch.
const BATCH_MAX: u64 = 64;
/// Number of entries between two dumps of a follower.
const DUMP_EVERY: u64 = 1500;

#[derive(Debug, Clone)]
struct Entry {
    proposal: Rc<Proposal>,
    outcome: Rc<Outcome>,
}

#[derive(Debug, Clone, Default)]
struct Follower {
    kv: MemoryKv,
    /// Index of the next entry to apply.
    next: u64,
    /// The dump from which this follower restarts. `dumped` is the index of the next entry to apply after it.
    dump: Vec<u8>,
    dumped: u64,
}

#[derive(Debug, Clone, Default)]
pub struct Shard {
    pub kv: MemoryKv,
    /// Error of the leader's clock, in ns.
    pub skew: i64,
    /// The cluster's format as the leader's node knows it.
    pub leader_format: Format,
    first_format: Format,
    /// The keys of the run rows that were written in a format without worker deployments.
    pub early_runs: BTreeSet<Vec<u8>>,
    log: VecDeque<Entry>,
    /// Index of the first entry in `log`.
    first: u64,
    followers: Vec<Follower>,
    /// The rows of a standby's shard, and the entries that it has not replayed.
    pub standby: Option<(MemoryKv, Vec<Rc<Proposal>>)>,
}

impl Shard {
    pub fn new(followers: usize, format: Format) -> Self {
        let followers = vec![Follower::default(); followers];
        Self { followers, leader_format: format, first_format: format, ..Self::default() }
    }

    /// Returns the format that the shard has reached. No later entry is applied in an older format.
    pub fn format(&self) -> Format {
        tables::shard_row(&self.kv).expect("the shard's row decodes").format.max(self.first_format)
    }

    /// Applies a proposal at the leader. Returns its outcome and the changed rows, which `write` stores.
    pub fn apply(&self, proposal: &Proposal) -> Checked<(Outcome, Writes)> {
        let mut txn = Txn::new(&self.kv);
        let outcome = apply(&mut txn, proposal)
            .map_err(|fault| Violation { invariant: "no_fault", what: format!("{fault}: {proposal:?}") })?;
        Ok((outcome, txn.into_writes()))
    }

    pub fn write(&mut self, proposal: Rc<Proposal>, outcome: Rc<Outcome>, writes: Writes) {
        let runs = Vec::from_iter(writes.keys().filter(|key| key[2] == tables::Table::Run as u8).cloned());
        self.kv.write(writes);
        if !self.format().has(Rule::WorkerDeployments) {
            self.early_runs.extend(runs);
        }
        if let Some((_, entries)) = &mut self.standby {
            entries.push(proposal.clone());
        }
        self.log.push_back(Entry { proposal, outcome });
    }

    fn end(&self) -> u64 {
        self.first + self.log.len() as u64
    }

    /// Advances the followers that lag too far behind.
    pub fn keep_up(&mut self, random: &mut Random) -> Checked {
        for at in 0..self.followers.len() {
            if self.end() - self.followers[at].next > LAG_MAX as u64 {
                let count = random.between(1, LAG_MAX as i64) as u64;
                self.advance(at, self.followers[at].next + count, random)?;
            }
        }
        self.forget();
        Ok(())
    }

    /// Makes all followers apply the whole log.
    pub fn catch_up(&mut self, random: &mut Random) -> Checked {
        for at in 0..self.followers.len() {
            self.advance(at, self.end(), random)?;
        }
        self.forget();
        Ok(())
    }

    /// Makes a follower apply the entries up to `to`, several per transaction, and compares their outcomes with the leader's.
    fn advance(&mut self, at: usize, to: u64, random: &mut Random) -> Checked {
        let end = to.min(self.end());
        while self.followers[at].next < end {
            let follower = &mut self.followers[at];
            let upto = end.min(follower.next + 1 + random.below(BATCH_MAX));
            let mut txn = Txn::new(&follower.kv);
            for index in follower.next..upto {
                let entry = &self.log[(index - self.first) as usize];
                let outcome = apply(&mut txn, &entry.proposal)
                    .map_err(|fault| Violation { invariant: "no_fault", what: fault.to_string() })?;
                require(is_same(&outcome, &entry.outcome), "replicas_equal", || {
                    format!("entry {index}: the leader's outcome is {:?}, a follower's {outcome:?}", entry.outcome)
                })?;
            }
            let writes = txn.into_writes();
            follower.kv.write(writes);
            follower.next = upto;
            if follower.next - follower.dumped >= DUMP_EVERY {
                follower.dump = follower.kv.dump();
                follower.dumped = follower.next;
            }
        }
        Ok(())
    }

    /// Restarts a follower from its last dump.
    pub fn restart_follower(&mut self, random: &mut Random) {
        if self.followers.is_empty() {
            return;
        }
        let at = random.index(self.followers.len());
        let follower = &mut self.followers[at];
        if random.percent(50) {
            follower.dump = follower.kv.dump();
            follower.dumped = follower.next;
        }
        follower.kv = MemoryKv::from_dump(&follower.dump);
        follower.next = follower.dumped;
    }

    /// Makes a follower the leader, after it has applied the whole log. The old leader becomes a follower.
    pub fn elect(&mut self, random: &mut Random) -> Checked {
        if self.followers.is_empty() {
            return Ok(());
        }
        let at = random.index(self.followers.len());
        self.advance(at, self.end(), random)?;
        std::mem::swap(&mut self.kv, &mut self.followers[at].kv);
        Ok(())
    }

    /// Restarts the leader: its rows are encoded and decoded again.
    pub fn reopen(&mut self) {
        self.kv = MemoryKv::from_dump(&self.kv.dump());
    }

    /// Returns the followers' rows. All followers must have caught up.
    pub fn replicas(&self) -> impl Iterator<Item = &MemoryKv> {
        self.followers.iter().map(|follower| &follower.kv)
    }

    /// Drops log entries that no follower needs any more, not even after a restart.
    fn forget(&mut self) {
        let keep = self.followers.iter().map(|follower| follower.dumped.min(follower.next)).min();
        let keep = keep.unwrap_or_else(|| self.end());
        while self.first < keep {
            self.log.pop_front();
            self.first += 1;
        }
    }
}
