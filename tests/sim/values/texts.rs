//! Ids, names and free texts.

use proto::temporal::api::common::v1::{ActivityType, WorkflowType};
use proto::temporal::api::enums::v1::TaskQueueKind;
use proto::temporal::api::taskqueue::v1::TaskQueue;

use super::Draw;
use crate::Random;
use crate::api::ID_BYTES_MAX;
use crate::known_faults::KnownFault;

/// A string length that overflows a 16-bit length prefix.
pub const HUGE_BYTES: usize = 70_000;

/// Letters of one to four bytes.
const LETTERS: [char; 4] = ['x', 'é', '語', '🦀'];

/// Returns a string of exactly `bytes` bytes that begins with `head`. It has multi-byte characters, so that truncating
/// it usually splits a character.
pub fn filled(random: &mut Random, head: &str, bytes: usize) -> String {
    let (letter, room) = (random.one_of(LETTERS), bytes.saturating_sub(head.len()));
    let (count, rest) = (room / letter.len_utf8(), room % letter.len_utf8());
    [head, &"x".repeat(rest), &letter.to_string().repeat(count)].concat()
}

/// Returns an odd id that begins with `plain` and has at most `bytes_max` bytes.
pub fn odd_id(random: &mut Random, plain: &str, bytes_max: usize) -> String {
    match random.below(3) {
        0 => filled(random, plain, bytes_max),
        _ => plain.to_owned() + random.one_of(["-décembre à 語🦀", "\0", "\u{10ffff}", " \"'\\/%{}\n", "\u{202e}İß"]),
    }
}

/// Returns `count` distinct ids, of which `odd` percent are odd. Some odd ids have another id of the list as a prefix.
pub fn pool(random: &mut Random, head: &str, count: usize, odd: u64) -> Vec<String> {
    let mut ids: Vec<String> = Vec::new();
    for number in 0..count {
        let plain = format!("{head}{number}");
        let stem = format!("{head}{}", random.index(number + 1));
        let id = random.percent(odd).then(|| odd_id(random, &stem, ID_BYTES_MAX));
        ids.push(id.filter(|id| !ids.contains(id)).unwrap_or(plain));
    }
    ids
}

impl Draw<'_> {
    /// Returns a name that the API accepts where one is required.
    pub fn name(&mut self, plain: &str) -> String {
        match self.is_odd() {
            true => odd_id(self.random, plain, ID_BYTES_MAX),
            false => plain.to_owned(),
        }
    }

    /// Returns a name that no other request has.
    pub fn fresh(&mut self, what: &str) -> String {
        let plain = self.world.fresh(what);
        self.name(&plain)
    }

    /// Returns a text that may be empty, and is no longer than an id.
    pub fn short_text(&mut self, plain: &str) -> String {
        match self.is_odd() {
            true => String::new(),
            false => self.name(plain),
        }
    }

    /// Returns a text for a field whose length nothing checks.
    pub fn text(&mut self, plain: &str) -> String {
        match self.is_odd() && self.percent(10) {
            true => filled(self.random, plain, HUGE_BYTES),
            false => self.short_text(plain),
        }
    }

    pub fn identity(&mut self) -> String {
        let plain = self.random.one_of(["A", "B"]);
        self.short_text(plain)
    }

    /// Returns `id`, or occasionally an invalid id, for use in a command. The API does not validate commands.
    pub fn unchecked(&mut self, id: String) -> String {
        if !self.is_wrong() {
            return id;
        }
        match self.random.one_of([0, ID_BYTES_MAX + 1, HUGE_BYTES]) {
            0 => String::new(),
            bytes => filled(self.random, &id, bytes),
        }
    }

    fn one_from(&mut self, pool: &[String]) -> String {
        self.random.pick(pool).cloned().unwrap_or_default()
    }

    pub fn workflow_id(&mut self) -> String {
        self.world.workflow_id(self.random)
    }

    /// Returns the id of an activity or a timer within a workflow.
    pub fn inner_id(&mut self) -> String {
        self.one_from(&self.world.settings.inner_ids)
    }

    pub fn workflow_type(&mut self) -> Option<WorkflowType> {
        Some(WorkflowType { name: self.name("T") })
    }

    pub fn activity_type(&mut self) -> Option<ActivityType> {
        Some(ActivityType { name: self.name("Act") })
    }

    /// Returns a queue with a name that the API accepts.
    pub fn queue(&mut self) -> TaskQueue {
        TaskQueue {
            name: self.world.queue(self.random),
            kind: self.rarely(Self::variant::<TaskQueueKind>).unwrap_or_default(),
            normal_name: self.rarely(|draw| draw.name("normal")).unwrap_or_default(),
        }
    }

    /// Returns a queue that only the state machine checks.
    pub fn unchecked_queue(&mut self) -> Option<TaskQueue> {
        let mut queue = self.required(Self::queue)?;
        queue.name = match self.is_wrong() {
            true => self.random.one_of(["temporal-sys-per-ns-tq", "/_sys/q0/1"]).to_owned(),
            false => self.unchecked(queue.name),
        };
        Some(queue)
    }

    /// Returns the queue of a child, or of the run that continues this one.
    pub fn queue_of_new_run(&mut self) -> Option<TaskQueue> {
        let is_too_long = |queue: &TaskQueue| queue.name.len() > usize::from(u16::MAX);
        self.unchecked_queue().filter(|queue| !(is_too_long(queue) && self.avoids(KnownFault::LongQueueName)))
    }

    /// Returns a UUID that no run has.
    pub fn unknown_run_id(&mut self) -> String {
        self.random.one_of(["00000000-0000-0000-0000-000000000000", "FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF"]).into()
    }
}
