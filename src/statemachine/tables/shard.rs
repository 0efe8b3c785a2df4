//! The rows that describe a shard itself. Key layouts after [0xFFFF][table]:
//!
//! | table     | key    | value            |
//! |-----------|--------|------------------|
//! | ShardTime | (none) | [`ShardRow`]     |
//! | Standby   | (none) | standby::Standby |
//! | Lineage   | (none) | state::Lineage   |

use proto::Message;
use proto::everstep::standby::v1::Standby;

use super::rows::read;
use super::{KeyWriter, Table};
use crate::slot::SHARD_WIDE;
use crate::state::{Lineage, Split};
use crate::{Fault, Format, Kv, Rule, Txn};

fn key(table: Table) -> Vec<u8> {
    KeyWriter::new(SHARD_WIDE, table).done()
}

/// What every log entry needs to know about its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShardRow {
    /// Time of the last op.
    pub time: i64,
    /// Format of the last op.
    pub format: Format,
    pub access: Access,
    /// When the shard last went on without some of its entries, or 0.
    pub lost_at: i64,
}

/// Which ops a shard accepts. The default accepts all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Access {
    /// The first and the last slot that the shard owns.
    pub slots: Option<(u16, u16)>,
    /// Grows by one whenever the cluster is sealed or unsealed.
    pub seal_number: u32,
    pub is_standby: bool,
    /// The shard was split, and its rows never change again.
    pub is_retired: bool,
}

impl Access {
    pub fn is_sealed(self) -> bool {
        self.seal_number % 2 == 1
    }

    pub fn is_read_only(self) -> bool {
        self.is_standby || self.is_sealed()
    }

    /// Returns whether the shard answers for a slot, or without a slot, for anything.
    pub fn serves(self, slot: Option<u32>) -> bool {
        !self.is_retired && slot.is_none_or(|slot| self.owns(slot))
    }

    pub fn owns(self, slot: u32) -> bool {
        self.slots.is_none_or(|(first, last)| (u32::from(first)..=u32::from(last)).contains(&slot))
    }
}

const HAS_SLOTS: u8 = 1;
const IS_STANDBY: u8 = 2;
const IS_RETIRED: u8 = 4;

impl ShardRow {
    /// The time takes eight bytes. From format 2 on, four bytes with the format follow, so that a binary that knows only
    /// format 1 does not open the shard. A restricted access adds nine: flags, the slots and the seal number. The
    /// time of a loss adds those and eight more.
    pub fn encode(self) -> Vec<u8> {
        let mut value = Vec::with_capacity(32);
        value.extend(self.time.to_be_bytes());
        if self.format.has(Rule::FormatIsStored) {
            value.extend(self.format.number().to_be_bytes());
        }
        if self.access != Access::default() || self.lost_at != 0 {
            let Access { slots, seal_number, is_standby, is_retired } = self.access;
            let flag = |flag, is_set| if is_set { flag } else { 0 };
            value.push(flag(HAS_SLOTS, slots.is_some()) | flag(IS_STANDBY, is_standby) | flag(IS_RETIRED, is_retired));
            let (first, last) = slots.unwrap_or_default();
            value.extend(first.to_be_bytes().into_iter().chain(last.to_be_bytes()).chain(seal_number.to_be_bytes()));
        }
        if self.lost_at != 0 {
            value.extend(self.lost_at.to_be_bytes());
        }
        value
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, Fault> {
        let damaged = || Fault::corrupt("shard time row", "wrong length");
        let (time, rest) = bytes.split_first_chunk::<8>().ok_or_else(damaged)?;
        let mut row = Self { time: i64::from_be_bytes(*time), ..Self::default() };
        if rest.is_empty() {
            return Ok(row);
        }
        let (format, rest) = rest.split_first_chunk::<4>().ok_or_else(damaged)?;
        row.format = Format::from_number(u32::from_be_bytes(*format))?;
        let (access, lost_at) = rest.split_at_checked(9).unwrap_or((rest, &[]));
        if !lost_at.is_empty() {
            row.lost_at = i64::from_be_bytes(lost_at.try_into().map_err(|_| damaged())?);
        }
        row.access = match *access {
            [] => Access::default(),
            [flags, f0, f1, l0, l1, s0, s1, s2, s3] => Access {
                slots: (flags & HAS_SLOTS != 0).then_some((u16::from_be_bytes([f0, f1]), u16::from_be_bytes([l0, l1]))),
                seal_number: u32::from_be_bytes([s0, s1, s2, s3]),
                is_standby: flags & IS_STANDBY != 0,
                is_retired: flags & IS_RETIRED != 0,
            },
            _ => return Err(damaged()),
        };
        Ok(row)
    }
}

pub fn shard_row_key() -> Vec<u8> {
    key(Table::ShardTime)
}

pub fn shard_row(kv: &dyn Kv) -> Result<ShardRow, Fault> {
    kv.get(&shard_row_key())?.map_or(Ok(ShardRow::default()), |bytes| ShardRow::decode(&bytes))
}

pub fn put_shard_row(txn: &mut Txn<'_>, row: ShardRow) {
    txn.put(shard_row_key(), row.encode());
}

/// Returns the time of the last op applied on this shard.
pub fn shard_time(kv: &dyn Kv) -> Result<i64, Fault> {
    shard_row(kv).map(|row| row.time)
}

pub fn standby(kv: &dyn Kv) -> Result<Option<Standby>, Fault> {
    read(kv, "standby row", &key(Table::Standby))
}

pub fn put_standby(txn: &mut Txn<'_>, row: &Standby) {
    txn.put(key(Table::Standby), row.encode_to_vec());
}

pub fn delete_standby(txn: &mut Txn<'_>) {
    txn.delete(key(Table::Standby));
}

/// Returns the splits that have led to this shard, oldest first. In a retired shard, its own is the last.
pub fn lineage(kv: &dyn Kv) -> Result<Vec<Split>, Fault> {
    Ok(read::<Lineage>(kv, "lineage row", &key(Table::Lineage))?.unwrap_or_default().splits)
}

pub fn put_lineage(txn: &mut Txn<'_>, splits: Vec<Split>) {
    txn.put(key(Table::Lineage), Lineage { splits }.encode_to_vec());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_the_shard_row_never_change() {
        let access = Access { slots: Some((1, 258)), seal_number: 3, is_standby: true, is_retired: false };
        let row = ShardRow { time: 7, format: Format::V3, access, lost_at: 0 };
        let bytes = [0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 3, 3, 0, 1, 1, 2, 0, 0, 0, 3];
        assert_eq!((row.encode(), ShardRow::decode(&bytes).ok()), (bytes.to_vec(), Some(row)));
        assert_eq!(ShardRow { access: Access::default(), ..row }.encode(), bytes[..12]);
        assert!(ShardRow::decode(&bytes[..20]).is_err());
        let (row, bytes) = (ShardRow { lost_at: 5, ..row }, [&bytes[..], &[0, 0, 0, 0, 0, 0, 0, 5]].concat());
        assert_eq!((row.encode(), ShardRow::decode(&bytes).ok()), (bytes.clone(), Some(row)));
        assert!(ShardRow::decode(&bytes[..28]).is_err());
    }
}
