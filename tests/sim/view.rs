//! A shard's rows, decoded and grouped by execution, for checking invariants.

use std::collections::{BTreeMap, BTreeSet};

use proto::Message;
use proto::everstep::batch::v1::{Job, Target};
use proto::everstep::nexus::v1::{Execution as OperationExecution, Operation};
use proto::everstep::quarantine::v1::{Quarantine, Totals};
use proto::everstep::schedule::v1::Schedule;
use proto::everstep::standalone::v1::{Execution, Latest};
use proto::temporal::api::enums::v1::ActivityExecutionStatus;
use proto::temporal::api::history::v1::{History, HistoryEvent};
use statemachine::archive::Waiting;
use statemachine::slot::SHARD_WIDE;
use statemachine::state::{
    Activity, BufferedEvent, Callback, Child, Cleanup, Current, External, Outbox, ReadyTask, ResetDraft, Run, Timer,
    Update, Visible,
};
use statemachine::tables::{
    self, CallbackKey, DeadlineKind, KeyReader, NexusKey, ReadyKey, RunKey, RunningBatch, Shelf, Table, VisibleKey,
    WaitingKey,
};
use statemachine::{Fault, MemoryKv};

use crate::{Checked, Violation};

/// All rows of one run.
#[derive(Debug, Default)]
pub struct RunRows<'k> {
    pub key: Option<RunKey>,
    /// Number of rows.
    pub count: usize,
    pub row: Option<Run>,
    /// The run's row as it is stored.
    pub bytes: &'k [u8],
    pub batches: Vec<(i64, &'k [u8])>,
    pub activities: Vec<Activity>,
    pub activity_ids: Vec<(String, i64)>,
    pub timers: Vec<Timer>,
    pub children: Vec<Child>,
    pub externals: Vec<External>,
    pub updates: Vec<Update>,
    pub buffered: Vec<BufferedEvent>,
    pub callbacks: Vec<Callback>,
    pub operations: Vec<Operation>,
    pub signal_ids: usize,
    /// Work on these rows that later entries will do.
    pub cleanup: Option<Cleanup>,
}

impl RunRows<'_> {
    pub fn events(&self) -> Checked<Vec<HistoryEvent>> {
        let mut events = Vec::new();
        for (_, bytes) in &self.batches {
            events.extend(decode::<History>(bytes)?.events);
        }
        Ok(events)
    }

    pub fn is_open(&self) -> bool {
        self.row.as_ref().is_some_and(|row| row.close_time == 0)
    }
}

/// All rows of one standalone activity.
#[derive(Debug, Default)]
pub struct StandaloneRows {
    pub row: Execution,
    pub has_definition: bool,
    pub activities: Vec<Activity>,
}

impl StandaloneRows {
    pub fn is_open(&self) -> bool {
        matches!(self.row.status(), ActivityExecutionStatus::Running | ActivityExecutionStatus::Paused)
    }
}

/// All rows of one batch operation.
#[derive(Debug, Default)]
pub struct BatchRows {
    pub job: Option<Job>,
    pub has_start: bool,
    pub targets: Vec<Target>,
}

/// The key of a deadline, with the number of its kind.
pub type Deadline = (i64, u8, RunKey, i64, u64);

/// The key of a row that finds an execution by its name: namespace id and name.
pub type Name = ([u8; 16], String);

#[derive(Debug, Default)]
pub struct ShardView<'k> {
    pub by_run: BTreeMap<RunKey, RunRows<'k>>,
    /// All run rows.
    pub runs: Vec<Run>,
    /// The current runs: namespace id, workflow id and row.
    pub currents: Vec<([u8; 16], String, Current)>,
    pub schedules: BTreeMap<RunKey, Schedule>,
    pub schedule_ids: BTreeMap<Name, RunKey>,
    pub batches: BTreeMap<RunKey, BatchRows>,
    pub batch_ids: BTreeMap<Name, RunKey>,
    pub running_batches: Vec<RunningBatch>,
    pub standalones: BTreeMap<RunKey, StandaloneRows>,
    pub standalone_ids: BTreeMap<Name, Latest>,
    /// Drafts of resets, by their base runs.
    pub drafts: BTreeMap<RunKey, ResetDraft>,
    pub is_resyncing: bool,
    pub quarantines: Vec<Quarantine>,
    pub quarantine_totals: Totals,
    /// Numbers of the quarantines that have parked rows. Those rows are also listed as if they were in their places.
    pub parked: BTreeSet<u64>,
    pub ready_callbacks: Vec<CallbackKey>,
    pub due_requests: Vec<NexusKey>,
    /// The standalone Nexus operations.
    pub operations: BTreeMap<RunKey, OperationExecution>,
    pub deadlines: Vec<Deadline>,
    pub ready: Vec<(ReadyKey, ReadyTask)>,
    /// The runs that the Pinned table lists.
    pub pinned: Vec<RunKey>,
    pub visible: Vec<(VisibleKey, Visible)>,
    pub outbox: Vec<Outbox>,
    /// The last outbox id that was assigned.
    pub sent: u64,
    pub time: i64,
    /// By source shard: the floor below which every message is applied, and the messages applied above it.
    pub inbox: BTreeMap<u32, (u64, Vec<u64>)>,
}

pub fn decode<M: Message + Default>(bytes: &[u8]) -> Checked<M> {
    M::decode(bytes).map_err(|error| Violation { invariant: "rows_decode", what: error.to_string() })
}

/// Returns the history of a run.
pub fn events(kv: &MemoryKv, key: RunKey) -> Checked<Vec<HistoryEvent>> {
    let mut events = Vec::new();
    for batch in tables::read_batches(kv, key, 1, i64::MAX, usize::MAX).map_err(fault)? {
        events.extend(batch.events().map_err(fault)?);
    }
    Ok(events)
}

pub fn name(namespace_id: &str, id: &str) -> Name {
    (tables::id_bytes(namespace_id).unwrap_or_default(), id.to_owned())
}

/// Returns a store with only this key. The state machine decodes some tables' keys only in scans, which need a store.
fn only(key: &[u8]) -> MemoryKv {
    let mut kv = MemoryKv::default();
    kv.rows.insert(key.to_vec(), Vec::new());
    kv
}

fn fault(fault: Fault) -> Violation {
    Violation { invariant: "rows_decode", what: fault.to_string() }
}

/// Decodes a deadline's key by hand, because the state machine's scans never reach deadlines at the maximum time.
pub fn deadline(key: &[u8]) -> Result<Deadline, Fault> {
    let mut key = KeyReader::new(key)?;
    Ok((key.i64()?, key.u8()?, RunKey { slot: key.u16()?, run: key.id()? }, key.i64()?, key.u64()?))
}

/// Splits the key of a parked row into the number of its quarantine, its shelf, and the key that it had.
pub fn parked(key: &[u8]) -> Option<(u64, u8, &[u8])> {
    (key[2] == Table::Parked as u8).then(|| (number(&key[3..11]), key[11], &key[12..]))
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

impl<'k> ShardView<'k> {
    pub fn read(kv: &'k MemoryKv) -> Checked<Self> {
        let mut view = Self::default();
        for (key, value) in &kv.rows {
            let slot = number(&key[..2]) as u16;
            if slot == SHARD_WIDE {
                view.shard_row(key[2], key, value)?;
            } else {
                view.slot_row(slot, key[2], &key[3..], value)?;
            }
        }
        for (key, rows) in &mut view.standalones {
            let Some(of_run) = view.by_run.get_mut(key) else { continue };
            rows.activities = std::mem::take(&mut of_run.activities);
            // If the run key has any other row, the rows stay in the view and are reported as orphans.
            if of_run.count == rows.activities.len() {
                view.by_run.remove(key);
            }
        }
        view.running_batches.sort();
        view.time = tables::shard_time(kv).map_err(fault)?;
        Ok(view)
    }

    /// Returns true for a closed or deleted run whose deadlines and ready rows are still being removed.
    pub fn is_being_cleaned(&self, key: RunKey) -> bool {
        self.by_run.get(&key).is_some_and(|rows| rows.cleanup.is_some())
    }

    fn shard_row(&mut self, table: u8, key: &'k [u8], value: &'k [u8]) -> Checked {
        let rest = &key[3..];
        if let Some((number, shelf, key)) = parked(key) {
            self.parked.insert(number);
            if shelf != Shelf::Messages as u8 {
                self.shard_row(key[2], key, value)?;
            }
        } else if table == Table::Quarantine as u8 && rest.is_empty() {
            self.quarantine_totals = decode(value)?;
        } else if table == Table::Quarantine as u8 {
            self.quarantines.push(decode(value)?);
        } else if table == Table::Resync as u8 {
            self.is_resyncing = true;
        } else if table == Table::BatchReady as u8 {
            self.running_batches.extend(RunningBatch::first(&only(key), 1).map_err(fault)?);
        } else if table == Table::CallbackReady as u8 {
            self.ready_callbacks.extend(CallbackKey::page(&only(key), None, 1, 1).map_err(fault)?.ready);
        } else if table == Table::NexusReady as u8 {
            self.due_requests.push(NexusKey::decode(key).map_err(fault)?);
        } else if table == Table::Ready as u8 || table == Table::Lane as u8 {
            self.ready.push((ReadyKey::decode(key).map_err(fault)?, decode(value)?));
        } else if table == Table::Pinned as u8 {
            let (slot, run) = key[key.len() - 18..].split_at(2);
            self.pinned.push(RunKey { slot: number(slot) as u16, run: run.try_into().unwrap_or_default() });
        } else if table == Table::Deadline as u8 {
            self.deadlines.push(deadline(key).map_err(fault)?);
        } else if table == Table::ArchiveWaiting as u8 {
            let (run, due) =
                (WaitingKey::decode(key).map_err(fault)?.run, decode::<Waiting>(value)?.retention_deadline);
            self.deadlines.extend((due != 0).then_some((due, DeadlineKind::Retention as u8, run, 0, 0)));
        } else if table == Table::Visible as u8 {
            self.visible.push((VisibleKey::decode(key).map_err(fault)?, decode(value)?));
        } else if table == Table::Outbox as u8 && rest.is_empty() {
            self.sent = number(value);
        } else if table == Table::Outbox as u8 {
            self.outbox.push(decode(value)?);
        } else if table == Table::Inbox as u8 {
            let (from, id) = rest.split_at(4);
            let inbox = self.inbox.entry(number(from) as u32).or_default();
            if id.is_empty() {
                inbox.0 = number(value);
            } else {
                inbox.1.push(number(id));
            }
        }
        Ok(())
    }

    fn slot_row(&mut self, slot: u16, table: u8, rest: &'k [u8], value: &'k [u8]) -> Checked {
        let (id, entity) = rest.split_at(16);
        let mut run = [0; 16];
        run.copy_from_slice(id);
        let text = || String::from_utf8_lossy(entity).into_owned();
        let (key, part) = (RunKey { slot, run }, entity.first().copied());
        let named = || RunKey { slot, run: value.try_into().unwrap_or_default() };
        match table {
            t if t == Table::Current as u8 => self.currents.push((run, text(), decode(value)?)),
            t if t == Table::ResetDraft as u8 => drop(self.drafts.insert(key, decode(value)?)),
            t if t == Table::Schedule as u8 => drop(self.schedules.insert(key, decode(value)?)),
            t if t == Table::ScheduleId as u8 => drop(self.schedule_ids.insert((run, text()), named())),
            t if t == Table::BatchId as u8 => drop(self.batch_ids.insert((run, text()), named())),
            t if t == Table::StandaloneId as u8 => drop(self.standalone_ids.insert((run, text()), decode(value)?)),
            t if t == Table::OperationExecution as u8 => drop(self.operations.insert(key, decode(value)?)),
            t if t == Table::OperationRequest as u8 || t == Table::OperationId as u8 => {}
            t if t == Table::Batch as u8 => {
                let rows = self.batches.entry(key).or_default();
                match part {
                    Some(0) => rows.job = Some(decode(value)?),
                    Some(1) => rows.has_start = true,
                    _ => rows.targets.push(decode(value)?),
                }
            }
            t if t == Table::Standalone as u8 => {
                let rows = self.standalones.entry(key).or_default();
                match part {
                    Some(0) => rows.row = decode(value)?,
                    _ => rows.has_definition = true,
                }
            }
            _ => self.run_row(key, table, rest, value)?,
        }
        Ok(())
    }

    fn run_row(&mut self, key: RunKey, table: u8, rest: &'k [u8], value: &'k [u8]) -> Checked {
        let rows = self.by_run.entry(key).or_default();
        rows.key = Some(key);
        rows.count += 1;
        let text = || String::from_utf8_lossy(&rest[16..]).into_owned();
        match table {
            t if t == Table::Run as u8 => {
                rows.row = Some(decode(value)?);
                rows.bytes = value;
                self.runs.extend(rows.row.clone());
            }
            t if t == Table::History as u8 => {
                let first = KeyReader::new(&rest[13..]).and_then(|mut reader| reader.i64()).map_err(fault)?;
                rows.batches.push((first, value));
            }
            t if t == Table::Activity as u8 => rows.activities.push(decode(value)?),
            t if t == Table::ActivityId as u8 => rows.activity_ids.push((text(), number(value) as i64)),
            t if t == Table::Timer as u8 => rows.timers.push(decode(value)?),
            t if t == Table::Child as u8 => rows.children.push(decode(value)?),
            t if t == Table::External as u8 => rows.externals.push(decode(value)?),
            t if t == Table::Update as u8 => rows.updates.push(decode(value)?),
            t if t == Table::Buffered as u8 => rows.buffered.push(decode(value)?),
            t if t == Table::Callback as u8 => rows.callbacks.push(decode(value)?),
            t if t == Table::NexusOperation as u8 => rows.operations.push(decode(value)?),
            t if t == Table::NexusCompletion as u8 => {}
            t if t == Table::Cleanup as u8 => rows.cleanup = Some(decode(value)?),
            t if t == Table::SignalId as u8 => rows.signal_ids += 1,
            _ => {
                return Err(Violation {
                    invariant: "rows_decode",
                    what: format!("a row of the unknown table {table}"),
                });
            }
        }
        Ok(())
    }
}
