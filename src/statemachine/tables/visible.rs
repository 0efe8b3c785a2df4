//! Visibility rows: one per execution, for list and count queries. They are stored in list order: open executions by
//! start time, then closed executions by close time, each newest first.
//!
//! The key is [0xFFFF][table][list 16][closed u8][!time ns u64][slot u16][run 16]; the value is `state::Visible`. The
//! list id derives from the namespace id, see [`List::id`].

use proto::Message;

use super::rows::{decode, read};
use super::{KeyReader, KeyWriter, RunKey, Table, id_bytes, prefix_end};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn, state};

/// A list of a namespace. Schedules, batch operations and activities are stored like workflows, with their id as the
/// workflow id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum List {
    Workflows,
    Schedules,
    Batches,
    Activities,
    /// Standalone Nexus operations.
    Operations,
}

pub type ListId = [u8; 16];

impl List {
    /// Returns a list's id. The workflow list uses the namespace's UUID. The other lists replace the UUID's version
    /// with 9 to 12, which cannot collide because namespace ids have version 4 or 7.
    pub fn id(self, namespace_id: &str) -> ListId {
        let mut id = id_bytes(namespace_id).unwrap_or_default();
        let version = match self {
            Self::Workflows => return id,
            Self::Schedules => 9,
            Self::Batches => 10,
            Self::Activities => 11,
            Self::Operations => 12,
        };
        id[6] = id[6] & 0x0f | version << 4;
        id
    }

    /// Returns what the list with this id contains.
    pub fn of(id: &ListId) -> Self {
        match id[6] >> 4 {
            9 => Self::Schedules,
            10 => Self::Batches,
            11 => Self::Activities,
            12 => Self::Operations,
            _ => Self::Workflows,
        }
    }
}

/// A run's position in its list: the suffix of its visibility key, starting with `closed`.
pub type Place = [u8; 27];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VisibleKey {
    pub list: ListId,
    pub closed: bool,
    /// Start time of an open run, close time of a closed one.
    pub time: i64,
    pub run: RunKey,
}

impl VisibleKey {
    pub fn encode(&self) -> Vec<u8> {
        Self::at(&self.list, &self.place())
    }

    /// Returns the encoded key for a place.
    pub fn at(list: &ListId, place: &Place) -> Vec<u8> {
        KeyWriter::new(SHARD_WIDE, Table::Visible).raw(list).raw(place).done()
    }

    pub fn place(&self) -> Place {
        let mut place = [0; 27];
        place[0] = u8::from(self.closed);
        place[1..9].copy_from_slice(&(!(self.time.max(0) as u64)).to_be_bytes());
        place[9..11].copy_from_slice(&self.run.slot.to_be_bytes());
        place[11..].copy_from_slice(&self.run.run);
        place
    }

    /// Returns the place in an encoded key.
    pub fn place_of(key: &[u8]) -> Result<Place, Fault> {
        key.last_chunk().copied().ok_or_else(|| Fault::corrupt("visibility key", "too short"))
    }

    pub fn decode(key: &[u8]) -> Result<Self, Fault> {
        let mut reader = KeyReader::new(key)?;
        let list = reader.id()?;
        let closed = reader.u8()? != 0;
        let time = !reader.u64()? as i64;
        Ok(Self { list, closed, time, run: RunKey { slot: reader.u16()?, run: reader.id()? } })
    }

    pub fn get(&self, kv: &dyn Kv) -> Result<Option<state::Visible>, Fault> {
        read(kv, "visibility row", &self.encode())
    }

    pub fn put(&self, txn: &mut Txn<'_>, row: &state::Visible) {
        txn.put(self.encode(), row.encode_to_vec());
    }

    pub fn delete(&self, txn: &mut Txn<'_>) {
        txn.delete(self.encode());
    }

    /// Visits the rows of a list in order, after the encoded key `after` if there is one. The values are
    /// encoded `state::Visible` messages.
    pub fn scan(
        kv: &dyn Kv,
        list: &ListId,
        after: Option<&[u8]>,
        visit: &mut crate::kv::Visit<'_>,
    ) -> Result<(), Fault> {
        let prefix = KeyWriter::new(SHARD_WIDE, Table::Visible).raw(list).done();
        let from = after.map_or_else(
            || prefix.clone(),
            |after| {
                let mut from = after.to_vec();
                from.push(0);
                from
            },
        );
        kv.scan(&from, &prefix_end(&prefix), visit)
    }

    /// Visits the rows of a list between two places, both included, like [`Self::scan`].
    pub fn scan_places(
        kv: &dyn Kv,
        list: &ListId,
        (first, last): (&Place, &Place),
        visit: &mut crate::kv::Visit<'_>,
    ) -> Result<(), Fault> {
        let end = [Self::at(list, last).as_slice(), &[0]].concat();
        kv.scan(&Self::at(list, first), &end, visit)
    }

    /// Returns the key of the first row of any list at or after the encoded key `from`.
    pub fn first_from(kv: &dyn Kv, from: &[u8]) -> Result<Option<Self>, Fault> {
        let prefix = KeyWriter::new(SHARD_WIDE, Table::Visible).done();
        let first = super::first_row(kv, from.max(&prefix), &prefix_end(&prefix))?;
        first.map(|(key, _)| Self::decode(&key)).transpose()
    }

    /// Returns a key that sorts after all rows of this row's list.
    pub fn after_list(&self) -> Vec<u8> {
        prefix_end(&KeyWriter::new(SHARD_WIDE, Table::Visible).raw(&self.list).done())
    }

    /// Returns rows of all lists after the encoded key `after` (empty: from the start), at most `max`.
    pub fn page(kv: &dyn Kv, after: &[u8], max: usize) -> Result<Vec<(Self, state::Visible)>, Fault> {
        let prefix = KeyWriter::new(SHARD_WIDE, Table::Visible).done();
        let from = if after.is_empty() { prefix.clone() } else { [after, &[0]].concat() };
        let mut rows = Vec::new();
        let mut bad = None;
        kv.scan(&from, &prefix_end(&prefix), &mut |key, value| {
            match Self::decode(key).and_then(|key| Ok((key, decode("visibility row", value)?))) {
                Ok(row) => rows.push(row),
                Err(fault) => bad = Some(fault),
            }
            bad.is_none() && rows.len() < max
        })?;
        bad.map_or(Ok(rows), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_list_of_a_namespace_has_its_own_id() {
        let namespace = "aaaaaaaa-0000-7000-8000-000000000001";
        let lists = [List::Workflows, List::Schedules, List::Batches, List::Activities, List::Operations];
        assert_eq!(Some(List::Workflows.id(namespace)), id_bytes(namespace));
        assert_eq!(lists.map(|list| List::of(&list.id(namespace))), lists);
    }
}
