//! The record of an archived run: the rows that histories and descriptions are read from, each as a key and a value with their
//! lengths before them, compressed together with Snappy. Stored rows stay readable for ever, and so do records.

use statemachine::state::{Current, Run};
use statemachine::tables::{self, RunKey, Table, prefix_end};
use statemachine::{Fault, Kv, MemoryKv, Txn};

/// Appends the uncompressed record of a run to `plain`. Returns the run's row.
pub(crate) fn encode(kv: &dyn Kv, run: RunKey, plain: &mut Vec<u8>) -> Result<Box<Run>, Fault> {
    let mut add = |key: &[u8], value: &[u8]| {
        for part in [key, value] {
            prost::encoding::encode_varint(part.len() as u64, plain);
            plain.extend_from_slice(part);
        }
        true
    };
    let key = run.in_table(Table::Run).done();
    let value = kv.get(&key)?.ok_or_else(|| Fault::corrupt("waiting row", "its run is missing"))?;
    add(&key, &value);
    let row: Box<Run> = tables::decode("run row", &value)?;
    // Most runs have only a history, and a scan costs as much if it finds nothing.
    let tables = [
        (Table::History, true),
        (Table::Activity, row.pending_activities > 0),
        (Table::Child, row.pending_children > 0),
        (Table::SignalId, row.signals > 0),
        (Table::Callback, row.callbacks > 0),
        (Table::NexusOperation, row.pending_nexus_operations > 0),
    ];
    for (table, _) in tables.into_iter().filter(|(_, has_rows)| *has_rows) {
        let prefix = run.in_table(table).done();
        kv.scan(&prefix, &prefix_end(&prefix), &mut add)?;
    }
    Ok(row)
}

/// Returns the rows of a compressed record, or `None` if it is none.
pub(crate) fn rows(record: &[u8]) -> Option<MemoryKv> {
    let plain = snap::raw::Decoder::new().decompress_vec(record).ok()?;
    let (mut rest, mut kv) = (plain.as_slice(), MemoryKv::default());
    let part = |rest: &mut &[u8]| {
        let length = prost::decode_length_delimiter(&mut *rest).ok()?;
        rest.split_off(..length).map(<[u8]>::to_vec)
    };
    while !rest.is_empty() {
        kv.rows.insert(part(&mut rest)?, part(&mut rest)?);
    }
    Some(kv)
}

/// Like `rows`, with the run as the latest of its workflow.
pub(crate) fn decode(record: &[u8], (namespace_id, workflow_id, run_id): (&str, &str, &str)) -> Option<MemoryKv> {
    let mut kv = rows(record)?;
    let mut txn = Txn::new(&kv);
    tables::put_current(&mut txn, namespace_id, workflow_id, &Current { run_id: run_id.into(), ..Default::default() });
    let writes = txn.into_writes();
    kv.write(writes);
    Some(kv)
}

#[cfg(test)]
mod tests {
    use everstep_reads::requests::{GetUpdate, Read};
    use everstep_reads::{archived, describe, history};
    use statemachine::testing::{Harness, script};

    use super::*;

    /// Returns the shard after a script, its workflow `w`, and the record of that.
    fn archived(lines: &str) -> (MemoryKv, statemachine::workflow::Run, Vec<u8>) {
        let (mut shard, mut plain) = (None, Vec::new());
        script::run_in(Harness::default(), lines, |it| {
            shard = Some((it.kv.clone(), it.run("w").expect("it has begun")))
        });
        let (kv, run) = shard.expect("the script has lines");
        encode(&kv, run.key, &mut plain).expect("no fault");
        (kv, run, snap::raw::Encoder::new().compress_vec(&plain).expect("it is small"))
    }

    #[test]
    fn the_updates_of_a_record_have_the_outcomes_that_they_had_in_the_shard() {
        let lines = "start\nupdate done\nupdate open\npoll-workflow\ncomplete accept=done respond=done accept=open\nterminate\n";
        let (kv, run, record) = archived(lines);
        let (namespace_id, run_id) = (&run.row.namespace_id, &run.row.run_id);
        let archived = decode(&record, (namespace_id, "w", run_id)).expect("it is a record");
        for (update_id, is_found) in [("done", true), ("open", true), ("other", false)] {
            let (namespace_id, workflow_id, update_id) = (namespace_id.clone(), "w".into(), update_id.into());
            let read = GetUpdate { namespace_id, workflow_id, update_id, ..Default::default() };
            let expected = read.run(&kv, &|| true).ok();
            assert_eq!((expected.is_some(), archived::update(&archived, &read).ok()), (is_found, expected));
        }
    }

    #[test]
    fn a_record_is_read_like_the_run_in_its_shard() {
        let lines = "start callbacks=http://a\nsignal request=r\npoll-workflow\n\
                     complete schedule=a start-timer=t:10s\ndeliver\nterminate\n";
        let (kv, run, record) = archived(lines);
        let namespace_id = &run.row.namespace_id;
        let archived = decode(&record, (namespace_id, "w", &run.row.run_id)).expect("it is a record");

        let read = |kv: &dyn Kv| {
            let mut described = describe::describe(kv, namespace_id, "w", "", 0).expect("it is found");
            describe::add_signals(kv, namespace_id, &mut described).expect("no fault");
            let request = history::Request { workflow_id: "w".into(), ..Default::default() };
            (described, history::read(kv, namespace_id, &request).expect("it is found"))
        };
        let (described, _) = read(&kv);
        assert!(described.pending_activities.len() == 1 && described.callbacks.len() == 1, "{described:?}");
        assert_eq!(read(&archived), read(&kv));
        assert_eq!(decode(&record[..record.len() - 1], (namespace_id, "w", &run.row.run_id)), None);
    }
}
