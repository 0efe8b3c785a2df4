//! Schedules. Key layouts:
//!
//! | table      | key after [slot][table]           | value                   |
//! |------------|-----------------------------------|-------------------------|
//! | Schedule   | schedule's UUID 16                | schedule::v1::Schedule  |
//! | ScheduleId | namespace id 16, schedule id      | UUID 16                 |
//!
//! The slot is computed from the schedule id, as if it were a workflow id.

use proto::Message;
use proto::everstep::schedule::v1::Schedule;

use super::rows::read;
use super::{KeyWriter, RunKey, Table, id_bytes};
use crate::{Fault, Kv, Txn, slot_of};

fn schedule_key(key: RunKey) -> Vec<u8> {
    key.in_table(Table::Schedule).done()
}

fn schedule_id_key(namespace_id: &str, schedule_id: &str) -> Vec<u8> {
    KeyWriter::new(slot_of(namespace_id, schedule_id), Table::ScheduleId)
        .raw(&id_bytes(namespace_id).unwrap_or_default())
        .raw(schedule_id.as_bytes())
        .done()
}

pub fn schedule(kv: &dyn Kv, key: RunKey) -> Result<Option<Schedule>, Fault> {
    read(kv, "schedule row", &schedule_key(key))
}

/// Returns the key of the schedule with this id.
pub fn schedule_by_id(kv: &dyn Kv, namespace_id: &str, schedule_id: &str) -> Result<Option<RunKey>, Fault> {
    let Some(bytes) = kv.get(&schedule_id_key(namespace_id, schedule_id))? else { return Ok(None) };
    let run = bytes.as_slice().try_into().map_err(|_| Fault::corrupt("schedule id row", "wrong length"))?;
    Ok(Some(RunKey { slot: slot_of(namespace_id, schedule_id), run }))
}

/// Writes a schedule's row, and maps its schedule id to that row.
pub fn put_schedule(txn: &mut Txn<'_>, namespace_id: &str, key: RunKey, row: &Schedule) {
    txn.put(schedule_id_key(namespace_id, &row.schedule_id), key.run.to_vec());
    txn.put(schedule_key(key), row.encode_to_vec());
}

/// Deletes a schedule together with its id.
pub fn delete_schedule(txn: &mut Txn<'_>, namespace_id: &str, key: RunKey, schedule_id: &str) {
    txn.delete(schedule_id_key(namespace_id, schedule_id));
    txn.delete(schedule_key(key));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryKv;

    const NAMESPACE: &str = "11111111-1111-1111-1111-111111111111";

    #[test]
    fn the_bytes_of_the_rows_never_change() {
        let key = RunKey { slot: slot_of(NAMESPACE, "s"), run: [7; 16] };
        let row = Schedule { schedule_id: "s".into(), conflict_token: 1, wake_time: 2, ..Default::default() };
        let mut kv = MemoryKv::default();
        let mut txn = Txn::new(&kv);
        put_schedule(&mut txn, NAMESPACE, key, &row);
        let writes = txn.into_writes();
        kv.write(writes);
        assert_eq!(schedule_by_id(&kv, NAMESPACE, "s").expect("no fault"), Some(key));
        assert_eq!(schedule(&kv, key).expect("no fault"), Some(row));
        let slot = key.slot.to_be_bytes();
        let expected = [
            ([&slot[..], &[60], &[7; 16]].concat(), vec![18, 1, b's', 56, 1, 104, 2]),
            ([&slot[..], &[61], &[0x11; 16], b"s"].concat(), vec![7; 16]),
        ];
        assert!(kv.rows.into_iter().eq(expected));
    }
}
