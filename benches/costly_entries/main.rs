//! Measures the time and the memory of the costliest log entries that we can construct, on a real store. Fails if one takes more than
//! 100 ms, or 64 MB beyond its own size. The prices in `statemachine::budget` rest on these figures.
//!
//! ```text
//! cargo bench --bench costly_entries [part of a name]
//! ```
//!
//! Each case runs three times, each time in a new process on a copy of its rows. An entry's time is that of decoding, applying and
//! writing it. Work that continues in later entries is followed to its end, and the slowest entry counts.

mod cases;
mod shard;

use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Instant;

use everstep::storage::{LogId, Resources, StateStore, StorageConfig};
use mimalloc as _;
use proto::Message;
use statemachine::op::op::Kind;
use statemachine::op::{Op, Proposal, Tick, answer};
use statemachine::tables::DeadlineKey;
use statemachine::{MemoryKv, Txn};

const MILLIS_MAX: f64 = 100.0;
const MEGABYTES_MAX: f64 = 64.0;
const RUNS: usize = 3;
/// Maximum entries measured for work that keeps continuing in later entries.
const ENTRIES_MAX: u64 = 200;
/// Environment variable that passes a case's directory to the child process that measures it.
const CASE: &str = "COSTLY_ENTRY";

fn main() -> ExitCode {
    if let Some(directory) = std::env::var_os(CASE) {
        measure(Path::new(&directory));
        return ExitCode::SUCCESS;
    }
    let filter = std::env::args().skip(1).find(|argument| !argument.starts_with('-')).unwrap_or_default();
    println!("{:<52} {:>7} {:>6} {:>8} {:>7} {:>7}  answer", "case", "ms", "MB", "steps", "counted", "entries");
    let mut is_within = true;
    for (name, build) in cases::ALL.iter().filter(|(name, _)| name.contains(&filter)) {
        let (rows, proposal) = build();
        let runs: Vec<String> = (0..RUNS).map(|_| run(&rows, &proposal)).collect();
        let median = |column: usize| {
            let number = |line: &String| line.split_whitespace().nth(column)?.parse().ok();
            let mut numbers: Vec<f64> = runs.iter().map(|line| number(line).expect("a number")).collect();
            numbers.sort_by(f64::total_cmp);
            numbers[RUNS / 2]
        };
        let (millis, megabytes) = (median(0), median(1));
        is_within &= millis <= MILLIS_MAX && megabytes <= MEGABYTES_MAX;
        let answer = runs[0].splitn(6, ' ').last().unwrap_or_default().trim_end();
        println!(
            "{name:<52} {millis:>7.1} {megabytes:>6.1} {:>8} {:>7.1} {:>7}  {answer}",
            median(2),
            median(3),
            median(4)
        );
    }
    ExitCode::from(u8::from(!is_within))
}

fn open(directory: &Path) -> StateStore {
    StateStore::open(&directory.join("rows"), &Resources::new(StorageConfig::default())).expect("the store opens")
}

fn id(index: u64) -> LogId {
    LogId { term: 1, leader: 1, index }
}

/// Writes a case to disk, measures it in a child process, and returns the child's output.
fn run(rows: &MemoryKv, proposal: &Proposal) -> String {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    store
        .write(rows.rows.iter().map(|(key, value)| (key, Some(value))), id(1), Default::default(), 0)
        .expect("the rows are written");
    store.flush().expect("the rows are flushed");
    drop(store);
    fs_err::write(directory.path().join("entry"), proposal.encode_to_vec()).expect("the entry is written");
    let binary = std::env::current_exe().expect("this program has a path");
    let output = Command::new(binary).env(CASE, directory.path()).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Prints milliseconds, megabytes, counted steps, counted megabytes, entries, and the answer.
fn measure(directory: &Path) {
    let store = open(directory);
    let mut entry = bytes::Bytes::from(fs_err::read(directory.join("entry")).expect("the entry is there"));
    let (mut millis, mut megabytes, mut steps, mut bytes, mut said) = (0.0_f64, 0.0_f64, 0, 0, None);
    let mut entries = 0;
    while entries < ENTRIES_MAX {
        entries += 1;
        // Resets the peak of the resident memory.
        fs_err::write("/proc/self/clear_refs", "5").expect("this is Linux");
        let (resident, began) = (peak_megabytes(), Instant::now());
        let mut proposal = Proposal::decode(entry.clone()).expect("an entry");
        let rows = store.read_view();
        let mut txn = Txn::new(&rows);
        let outcome = statemachine::apply(&mut txn, &proposal).expect("no fault");
        store.write(txn.into_writes(), id(entries + 1), Default::default(), 0).expect("the rows are written");
        millis = millis.max(began.elapsed().as_secs_f64() * 1000.0);
        megabytes = megabytes.max(peak_megabytes() - resident);
        (steps, bytes) = (steps.max(outcome.spent.steps), bytes.max(outcome.spent.bytes));
        if outcome.answer.repeat {
            continue;
        }
        said.get_or_insert(match outcome.answer.kind {
            Some(answer::Kind::Reject(reject)) => reject.message,
            _ => "ok".into(),
        });
        let now = proposal.time_and_seed.as_ref().map_or(0, |given| given.now);
        if DeadlineKey::due(&store.read_view(), now, 1).expect("no fault").is_empty() {
            break;
        }
        proposal.op = Some(Op { kind: Some(Kind::Tick(Tick { max: u32::MAX })) });
        entry = proposal.encode_to_vec().into();
    }
    println!("{millis} {megabytes} {steps} {} {entries} {}", bytes as f64 / 1e6, said.unwrap_or_default());
}

fn peak_megabytes() -> f64 {
    let status = fs_err::read_to_string("/proc/self/status").expect("this is Linux");
    let kibibytes =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<f64>().ok());
    kibibytes.expect("the peak is there") * 1024.0 / 1e6
}
