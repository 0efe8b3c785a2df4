//! Measures lists and counts in a namespace with many closed runs. The rows are the same as the state machine writes.
//!
//! ```text
//! TMPDIR=/on/a/disk cargo bench --bench lists          RUNS sets the number of runs, by default 1000000
//! ```

use criterion::{Criterion, criterion_group, criterion_main};
use everstep::reads::visibility::{PageRequest, count, list};
use everstep::storage::{LogId, ReadView, Resources, StateStore, StorageConfig};
use proto::temporal::api::common::v1::{Payload, SearchAttributes, WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{IndexedValueType, WorkflowExecutionStatus as Status};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use statemachine::state::{CountsMade, Namespace, PostingsMade, Visible};
use statemachine::tables::{self, List, RunKey, VisibleKey, id_text};
use statemachine::time::{MINUTE, SECOND, duration, timestamp};
use statemachine::visibility::{counts, postings};
use statemachine::{Kv, Txn};

const SHARDS: usize = 3;
const RUNS: usize = 1_000_000;
/// Runs written in one batch.
const BATCH: usize = 1000;
const NAMESPACE: [u8; 16] = [7; 16];
const BEGIN: i64 = 1_700_000_000 * SECOND;

const LISTS: [(&str, &str); 10] = [
    ("newest", ""),
    ("one id", "WorkflowId = 'order-77'"),
    ("ids that begin alike", "WorkflowId STARTS_WITH 'order-77'"),
    ("a part of an id", "WorkflowId CONTAINS 'r-99999'"),
    ("one run", "RunId = '4d000000-0000-0000-0000-000000000000'"),
    ("a rare type", "WorkflowType = 'Rare'"),
    ("failed of a type", "WorkflowType = 'Order' AND ExecutionStatus = 'Failed'"),
    ("a customer", "Customer = 'customer-77'"),
    ("the oldest minute", "CloseTime < '2023-11-14T22:14:20Z'"),
    ("an amount nobody paid", "Amount > 1000"),
];

const COUNTS: [(&str, &str); 3] =
    [("by status", "GROUP BY ExecutionStatus"), ("failed", "ExecutionStatus = 'Failed'"), ("all", "")];

criterion_group!(benches, lists);
criterion_main!(benches);

/// Creates a run. Of every thousand runs, ten have failed and one has a rare type. Each customer has a hundred runs.
fn run(number: usize, runs: usize) -> (VisibleKey, Visible) {
    let time = BEGIN + number as i64 * SECOND;
    let mut id = [0; 16];
    id[..8].copy_from_slice(&(number as u64).to_le_bytes());
    let attribute =
        |name: &str, json: String| (name.to_owned(), Payload { data: json.into_bytes().into(), ..Default::default() });
    let customer = attribute("Customer", format!("\"customer-{}\"", number % (runs / 100).max(1)));
    let fields = [customer, attribute("Amount", format!("{}", number % 1000))].into();
    let status = if number % 100 == 50 { Status::Failed } else { Status::Completed };
    let info = WorkflowExecutionInfo {
        execution: Some(WorkflowExecution { workflow_id: format!("order-{number}"), run_id: id_text(&id) }),
        r#type: Some(WorkflowType { name: if number % 1000 == 7 { "Rare" } else { "Order" }.into() }),
        start_time: Some(timestamp(time - MINUTE)),
        execution_time: Some(timestamp(time - MINUTE)),
        close_time: Some(timestamp(time)),
        execution_duration: Some(duration(MINUTE)),
        status: status as i32,
        history_length: 11,
        task_queue: "orders".into(),
        search_attributes: Some(SearchAttributes { indexed_fields: fields }),
        ..Default::default()
    };
    let run = RunKey { slot: (number % 4096) as u16, run: id };
    (VisibleKey { list: NAMESPACE, closed: true, time, run }, Visible { info: Some(info) })
}

/// Creates a shard with its part of the runs.
fn shard(store: &StateStore, shard: usize, runs: usize) -> ReadView {
    let numbers: Vec<usize> = (0..runs).filter(|number| number % SHARDS == shard).collect();
    for (at, batch) in numbers.chunks(BATCH).enumerate() {
        let before = store.read_view();
        let mut txn = Txn::new(&before);
        for (key, row) in batch.iter().map(|number| run(*number, runs)) {
            key.put(&mut txn, &row);
            postings::keys(&key, &row).into_iter().for_each(|posting| txn.put(posting, Vec::new()));
            tables::add_to_count(&mut txn, &key.list, counts::group_of(&row), 1).expect("readable");
        }
        tables::put_counts_made(&mut txn, &CountsMade { is_cleared: true, all: true, ..Default::default() });
        tables::put_postings_made(&mut txn, &PostingsMade { all: true, ..Default::default() });
        let applied = LogId { term: 1, leader: 1, index: at as u64 + 1 };
        store.write(txn.into_writes(), applied, Default::default(), 0).expect("rows are taken");
    }
    store.flush().expect("the disk has room");
    store.read_view()
}

fn lists(criterion: &mut Criterion) {
    let runs = std::env::var("RUNS").ok().and_then(|runs| runs.parse().ok()).unwrap_or(RUNS);
    let directory = tempfile::tempdir().expect("a directory");
    let resources = Resources::new(StorageConfig::default());
    let open =
        |number: usize| StateStore::open(&directory.path().join(number.to_string()), &resources).expect("it opens");
    let stores: Vec<StateStore> = (0..SHARDS).map(open).collect();
    let rows: Vec<ReadView> = stores.iter().enumerate().map(|(at, store)| shard(store, at, runs)).collect();
    let shards: Vec<&dyn Kv> = rows.iter().map(|rows| rows as &dyn Kv).collect();
    let kinds = [("Customer", IndexedValueType::Keyword), ("Amount", IndexedValueType::Int)];
    let search_attributes = kinds.map(|(name, kind)| (name.to_owned(), kind as i32)).into();
    let namespace = Namespace { id: id_text(&NAMESPACE), search_attributes, ..Default::default() };

    let mut group = criterion.benchmark_group(format!("{runs} closed runs"));
    group.sample_size(10);
    let page = PageRequest { size: 50, after: &[], in_time: &|| true, ahead_bytes: 0, as_of: None };
    for (name, query) in LISTS {
        let found = list(&shards, (&namespace, List::Workflows), query, &page).expect("a page").executions.len();
        group.bench_function(format!("first page, {name} ({found})"), |bencher| {
            bencher.iter(|| list(&shards, (&namespace, List::Workflows), query, &page).expect("a page"));
        });
    }
    for (name, query) in COUNTS {
        group.bench_function(format!("count, {name}"), |bencher| {
            bencher.iter(|| count(&shards, (&namespace, List::Workflows), query, &|| true).expect("a count"));
        });
    }
    group.finish();
}
