//! The inputs for deciding an op: the transaction, the time, a source of ids and the limits.

use crate::limits::Limits;
use crate::tables::ShardRow;
use crate::time::MILLISECOND;
use crate::{Fault, Format, QueueKey, Reject, Rule, Txn, op, txn};

/// The state of a proposal while it is being applied.
pub struct Context<'a, 'b> {
    pub txn: &'a mut Txn<'b>,
    /// The entry's time in nanoseconds since the epoch. Never earlier than the time of the shard's previous entries.
    pub now: i64,
    /// The format under which the op is applied. Never older than the format of the shard's previous entries.
    pub format: Format,
    pub limits: Limits,
    pub(crate) namespace_limits: Option<crate::settings::NamespaceLimits>,
    /// The shard's row before this entry. An op that succeeds may change its access.
    pub(crate) shard: ShardRow,
    /// Identifies the client's request. All retries of a request have the same op id.
    pub op_id: Vec<u8>,
    /// Parked pollers that can receive tasks created by this op.
    pub reservations: Vec<op::Reservation>,
    pub reserved: Vec<op::ReservationAnswer>,
    /// Whether the op is a client's request that must be rejected if it pushes a run's history over a limit.
    pub refuses_over_limit: bool,
    /// The Reject to return because this request has pushed a run's history over a limit.
    pub over_limit: Option<Reject>,
    /// Set if the op is unfinished, and must be proposed again.
    pub repeat: bool,
    /// Caches whether anything in the shard is quarantined; `None` until the first lookup.
    pub(crate) any_quarantined: Option<bool>,
    /// A namespace that this entry has found to have no worker deployments.
    pub(crate) unversioned_namespace: std::cell::OnceCell<String>,
    /// The namespace whose runs this entry is deleting, and to which it sends no messages.
    pub(crate) dropped_namespace: Option<String>,
    /// See [`Context::defer`].
    pub(crate) deferred_fault: Option<Fault>,
    ids: Ids,
}

/// A point within an entry to roll back to.
#[derive(Debug, Clone, Copy)]
pub struct Mark {
    txn: txn::Mark,
    reserved: usize,
}

impl<'a, 'b> Context<'a, 'b> {
    pub fn new(txn: &'a mut Txn<'b>, now: i64, format: Format, proposal: &op::Proposal) -> Self {
        let seed = proposal.time_and_seed.as_ref().map(|given| given.seed.as_ref()).unwrap_or_default();
        Self {
            txn,
            now,
            format,
            limits: match format.has(Rule::LiveSettings) {
                true => Limits::from_proposal(proposal.limits.as_ref()),
                false => Limits::from_fields(proposal.limits.as_ref()),
            },
            namespace_limits: None,
            shard: ShardRow::default(),
            op_id: proposal.op_id.to_vec(),
            reservations: proposal.reservations.clone(),
            reserved: Vec::new(),
            refuses_over_limit: false,
            over_limit: None,
            repeat: false,
            any_quarantined: None,
            unversioned_namespace: Default::default(),
            dropped_namespace: None,
            deferred_fault: None,
            ids: Ids::new(seed),
        }
    }

    /// Returns whether a rule holds in the format of this op.
    pub fn has(&self, rule: Rule) -> bool {
        self.format.has(rule)
    }

    /// Returns an optional field of a request, or `None` if the nodes that lack the rule would drop it when they decode
    /// the entry.
    pub fn kept<T: Clone>(&self, rule: Rule, field: &Option<T>) -> Option<T> {
        field.clone().filter(|_| self.has(rule))
    }

    /// Caps the number of items that an op lists, so that listing them takes only a small part of the entry's budget.
    pub fn items_max(&self, wanted: usize) -> usize {
        const STEPS_PER_ITEM: u64 = 256;
        wanted.min((self.txn.budget.size().steps / STEPS_PER_ITEM).max(1).try_into().unwrap_or(usize::MAX))
    }

    /// Unwraps the result of a read in code that cannot fail. After a Fault, the op goes on with a default value, and
    /// fails with that Fault when it ends. An exceeded budget is not kept, because the next check finds it again.
    pub fn defer<T: Default>(&mut self, read: Result<T, Fault>) -> T {
        read.unwrap_or_else(|fault| {
            if !matches!(fault, Fault::OverBudget) {
                self.deferred_fault.get_or_insert(fault);
            }
            T::default()
        })
    }

    pub fn mark(&self) -> Mark {
        Mark { txn: self.txn.mark(), reserved: self.reserved.len() }
    }

    /// Undoes the writes and effects since the mark, and the starts of tasks for parked pollers.
    pub fn roll_back_to(&mut self, mark: Mark) {
        self.txn.roll_back_to(mark.txn);
        self.reserved.truncate(mark.reserved);
    }

    /// Removes and returns a parked poller of this queue, if the proposal has one.
    pub fn take_reservation(&mut self, queue: &QueueKey) -> Option<op::Reservation> {
        let at = self.reservations.iter().position(|held| {
            held.task.is_none()
                && held.task_type == queue.task_type as i32
                && held.queue == queue.name
                && held.namespace_id == queue.namespace_id
        })?;
        Some(self.reservations.remove(at))
    }

    /// Returns a new id in the form of a UUID version 7, which begins with the time. It is the same on every replica.
    pub fn new_id(&mut self) -> String {
        let mut bytes = self.ids.next();
        let milliseconds = (self.now / MILLISECOND).max(0) as u64;
        bytes[..6].copy_from_slice(&milliseconds.to_be_bytes()[2..]);
        bytes[6] = (bytes[6] & 0x0f) | 0x70;
        crate::tables::id_text(&bytes)
    }

    /// Returns a UUID derived from the op id, so that all retries of a client's request get the same UUID.
    pub fn call_id(&self) -> String {
        crate::tables::id_text(&Ids::new(&self.op_id).next())
    }

    /// Returns a number in [0, bound) derived from the proposal's seed, for jitter.
    pub fn jitter(&mut self, bound: u64) -> u64 {
        if bound == 0 {
            return 0;
        }
        self.ids.number() % bound
    }
}

/// A deterministic id generator: splitmix64 over the two halves of a 16-byte seed.
struct Ids {
    a: u64,
    b: u64,
}

impl Ids {
    fn new(seed: &[u8]) -> Self {
        let mut bytes = [0u8; 16];
        bytes.iter_mut().zip(seed).for_each(|(byte, given)| *byte = *given);
        let (a, b) = bytes.split_at(8);
        let word = |half: &[u8]| half.iter().fold(0u64, |word, byte| (word << 8) | u64::from(*byte));
        Self { a: word(a), b: word(b) }
    }

    fn number(&mut self) -> u64 {
        self.a = self.a.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.a ^ self.b.rotate_left(17))
    }

    /// Returns the bytes of a random UUID (version 4).
    fn next(&mut self) -> [u8; 16] {
        let high = self.number();
        let low = mix(self.b ^ high);
        self.b = self.b.wrapping_add(0xd1b5_4a32_d192_ed03);
        let mut bytes = [0u8; 16];
        bytes[..8].copy_from_slice(&high.to_be_bytes());
        bytes[8..].copy_from_slice(&low.to_be_bytes());
        bytes[6] = (bytes[6] & 0x0f) | 0x40;
        bytes[8] = (bytes[8] & 0x3f) | 0x80;
        bytes
    }
}

fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
