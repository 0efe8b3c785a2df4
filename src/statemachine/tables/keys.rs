//! Encodes and decodes keys.

use super::{Role, Table};
use crate::Fault;
use crate::slot::SHARD_WIDE;

/// Key of a run: its slot and its run id as 16 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RunKey {
    pub slot: u16,
    pub run: [u8; 16],
}

impl RunKey {
    /// Placeholder run key for deadlines that belong to the whole shard.
    pub const NONE: Self = Self { slot: SHARD_WIDE, run: [0; 16] };

    /// Extracts the run key from a run's position in a visibility list.
    pub fn of_place(place: &super::Place) -> Self {
        let mut run = [0; 16];
        run.copy_from_slice(&place[11..]);
        Self { slot: u16::from_be_bytes([place[9], place[10]]), run }
    }

    /// Returns `None` if the run id is not a UUID.
    pub fn new(namespace_id: &str, workflow_id: &str, run_id: &str) -> Option<Self> {
        Some(Self { slot: crate::slot_of(namespace_id, workflow_id), run: id_bytes(run_id)? })
    }

    /// Returns the prefix of this run's keys in a table.
    pub fn in_table(&self, table: Table) -> KeyWriter {
        KeyWriter::new(self.slot, table).raw(&self.run)
    }
}

/// Builds a key part by part.
#[derive(Debug, Clone)]
pub struct KeyWriter(Vec<u8>);

impl KeyWriter {
    pub fn new(slot: u16, table: Table) -> Self {
        Self::with_capacity(slot, table, 48)
    }

    pub fn with_capacity(slot: u16, table: Table, capacity: usize) -> Self {
        let mut bytes = Vec::with_capacity(capacity);
        bytes.extend_from_slice(&slot.to_be_bytes());
        bytes.push(table as u8);
        Self(bytes)
    }

    /// Continues a key that begins with these bytes.
    pub fn resume(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    pub fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub fn u8(self, value: u8) -> Self {
        self.raw(&[value])
    }

    pub fn u16(self, value: u16) -> Self {
        self.raw(&value.to_be_bytes())
    }

    pub fn u64(self, value: u64) -> Self {
        self.raw(&value.to_be_bytes())
    }

    /// Writes a non-negative number, such as a time or an event id.
    pub fn i64(self, value: i64) -> Self {
        self.u64(value.max(0) as u64)
    }

    /// Writes a text with its length before it, so that other parts can follow.
    pub fn text(self, text: &str) -> Self {
        self.u16(text.len() as u16).raw(text.as_bytes())
    }

    pub fn done(self) -> Vec<u8> {
        self.0
    }
}

/// Reads a key part by part. Every method fails if the key is too short.
pub struct KeyReader<'k>(&'k [u8]);

impl<'k> KeyReader<'k> {
    /// Creates a reader that starts after slot and table.
    pub fn new(key: &'k [u8]) -> Result<Self, Fault> {
        let mut reader = Self(key);
        reader.raw(3)?;
        Ok(reader)
    }

    pub fn raw(&mut self, n: usize) -> Result<&'k [u8], Fault> {
        if self.0.len() < n {
            return Err(Fault::corrupt("key", "too short"));
        }
        let (head, tail) = self.0.split_at(n);
        self.0 = tail;
        Ok(head)
    }

    pub fn u8(&mut self) -> Result<u8, Fault> {
        Ok(u8::from_be_bytes(self.array()?))
    }

    pub fn u16(&mut self) -> Result<u16, Fault> {
        Ok(u16::from_be_bytes(self.array()?))
    }

    pub fn u64(&mut self) -> Result<u64, Fault> {
        Ok(self.raw(8)?.iter().fold(0, |value, byte| (value << 8) | u64::from(*byte)))
    }

    pub fn i64(&mut self) -> Result<i64, Fault> {
        Ok(self.u64()? as i64)
    }

    pub fn id(&mut self) -> Result<[u8; 16], Fault> {
        self.array()
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        let mut array = [0; N];
        array.copy_from_slice(self.raw(N)?);
        Ok(array)
    }

    pub fn text(&mut self) -> Result<String, Fault> {
        let n = usize::from(self.u16()?);
        Ok(String::from_utf8_lossy(self.raw(n)?).into_owned())
    }
}

/// Returns the smallest key that is greater than all keys with this prefix.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    vec![u8::MAX; prefix.len() + 1]
}

/// Returns a key's table if that table is used as a queue, whose first rows are constantly read and deleted.
pub fn queue_of_key(key: &[u8]) -> Option<Table> {
    let table = *key.strip_prefix(&SHARD_WIDE.to_be_bytes())?.first()?;
    Table::from_number(table).filter(|table| table.role() == Role::Queue)
}

/// Returns the queue table that contains the whole key range `[from, to)`, if any.
pub fn queue_of_range(from: &[u8], to: &[u8]) -> Option<Table> {
    let [high, low] = SHARD_WIDE.to_be_bytes();
    queue_of_key(from).filter(|queue| to <= [high, low, *queue as u8 + 1].as_slice())
}

/// Parses a UUID in its usual text form.
pub fn id_bytes(text: &str) -> Option<[u8; 16]> {
    let text = text.as_bytes();
    if text.len() != 36 || [8, 13, 18, 23].iter().any(|&at| text.get(at) != Some(&b'-')) {
        return None;
    }
    let mut id = [0u8; 16];
    let mut digits = text.iter().filter(|&&byte| byte != b'-');
    for byte in &mut id {
        let high = char::from(*digits.next()?).to_digit(16)?;
        let low = char::from(*digits.next()?).to_digit(16)?;
        *byte = (high * 16 + low) as u8;
    }
    digits.next().is_none().then_some(id)
}

/// Returns the time at which `Context::new_id` created an id, rounded down to milliseconds; 0 if the text is not a
/// UUID of version 7. Imported runs may have other ids.
pub fn id_time(text: &str) -> i64 {
    let id = id_bytes(text).filter(|id| id[6] >> 4 == 7).unwrap_or_default();
    id.iter().take(6).fold(0, |time, byte| (time << 8) | i64::from(*byte)).saturating_mul(crate::time::MILLISECOND)
}

/// Returns the usual text form of a UUID, in lower case.
pub fn id_text(id: &[u8; 16]) -> String {
    let mut text = String::with_capacity(36);
    for (at, byte) in id.iter().enumerate() {
        if matches!(at, 4 | 6 | 8 | 10) {
            text.push('-');
        }
        text.extend([byte >> 4, byte & 15].into_iter().filter_map(|digit| char::from_digit(digit.into(), 16)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_survive_a_round_trip() {
        let text = "32049b68-7872-4094-8e63-d0dd59896a83";
        assert_eq!(id_text(&id_bytes(text).expect("a UUID")), text);
        assert_eq!(id_bytes("32049b68-7872-4094-8e63-d0dd59896a8"), None);
        assert_eq!(id_bytes("32049b68+7872-4094-8e63-d0dd59896a83"), None);
        assert_eq!(id_bytes("-2049b68-7872-4094-8e63-d0dd59896a83"), None);
    }

    #[test]
    fn the_end_of_a_prefix_is_above_all_its_keys() {
        assert_eq!(prefix_end(&[1, 2]), vec![1, 3]);
        assert_eq!(prefix_end(&[1, 255]), vec![2]);
        assert!(prefix_end(&[255, 255]) > vec![255, 255]);
    }
}
