//! Reads the waiting runs that go into one file.

use everstep_reads::requests::InTime;
use statemachine::archive::{Settled, Stub, day_of};
use statemachine::tables::{self, WaitingKey};
use statemachine::{Fault, Kv};

use crate::new_file::NewFile;
use crate::record;

/// Maximum number of runs in a file. A list reads the entries of a whole file at once.
const RUNS_MAX: usize = 20_000;

#[derive(Default)]
pub(crate) struct Gathered {
    pub(crate) file: NewFile,
    /// The runs that were deleted.
    pub(crate) released: Vec<Settled>,
    /// Why some run could not be read. It goes on waiting.
    pub(crate) fault: Option<String>,
    /// The namespace's next waiting run.
    pub(crate) next: Option<WaitingKey>,
}

/// Reads the runs of one namespace and day, from `first` on, until the file has about `bytes_max`.
pub(crate) fn gather(kv: &dyn Kv, first: WaitingKey, bytes_max: usize, in_time: InTime<'_>) -> Result<Gathered, Fault> {
    let (mut gathered, mut plain, mut encoder) = (Gathered::default(), Vec::new(), snap::raw::Encoder::new());
    let mut entry_bytes = 0;
    for (count, (key, waiting)) in first.page(kv, RUNS_MAX + 1)?.into_iter().enumerate() {
        let is_full = count == RUNS_MAX || gathered.file.records.len() >= bytes_max || entry_bytes >= bytes_max / 4;
        if is_full || day_of(key.close_time) != day_of(first.close_time) || count > 0 && !in_time() {
            gathered.next = Some(key);
            break;
        }
        if waiting.is_deleted {
            gathered.released.push(key.settled(Stub::default()));
            continue;
        }
        plain.clear();
        let read = record::encode(kv, key.run, &mut plain)
            .and_then(|run| Ok((run, encoder.compress_vec(&plain).map_err(|error| Fault::corrupt("history", error))?)));
        let (run, record) = match read {
            Ok(read) => read,
            Err(fault) => {
                gathered.fault = Some(format!("cannot read the run {}: {fault}", tables::id_text(&key.run.run)));
                continue;
            }
        };
        entry_bytes += gathered.file.add(key, &run, &record);
    }
    Ok(gathered)
}
