//! Checks the counts of running tasks, where a missed decrement would block a limited queue for good.

use crate::activity::transitions::is_started;
use crate::state::Activity;
use crate::tables::{self, KeyReader, RunKey, Table};
use crate::MemoryKv;

/// Panics unless the counts add up to the counted activities, and each of those is running.
pub fn check(kv: &MemoryKv) {
    let rows = |table: Table| kv.rows.iter().filter(move |(key, _)| key.get(2) == Some(&(table as u8)));
    let is_cleaning_up = rows(Table::Cleanup).next().is_some();
    let mut counted = 0;
    for (key, value) in rows(Table::Activity) {
        let activity: Activity = tables::decode("activity row", value).expect("no fault");
        if activity.counted_in.is_empty() {
            continue;
        }
        counted += 1;
        let run = KeyReader::new(key).and_then(|mut reader| reader.id()).expect("no fault");
        let owner = RunKey { slot: u16::from_be_bytes(*key.first_chunk().expect("a slot")), run };
        let close_time = match tables::run(kv, owner).expect("no fault") {
            Some(run) => Some(run.close_time),
            None => tables::standalone(kv, owner).expect("no fault").map(|execution| execution.close_time),
        };
        assert!(is_started(&activity) && (close_time == Some(0) || is_cleaning_up), "{activity:?} is not running");
    }
    let counts = rows(Table::RunningTasks).map(|(_, value)| u64::from_be_bytes(*value.first_chunk().expect("a count")));
    assert_eq!(counts.sum::<u64>(), counted, "the counts of running tasks");
}
