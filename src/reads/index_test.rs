//! Checks that lists and counts give the same results with and without the index.

use proto::temporal::api::common::v1::{Payload, SearchAttributes, WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{IndexedValueType as Kind, WorkflowExecutionStatus as Status};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use statemachine::op::{MakePostings, answer, op};
use statemachine::tables::{List, RunKey, VisibleKey, id_bytes, id_text};
use statemachine::testing::{Harness, harness::apply_to};
use statemachine::time::{SECOND, timestamp, timestamp_if_set};
use statemachine::{Kv, MemoryKv, Txn, state};

use super::visibility::{Page, PageRequest, count, list};

const ATTRIBUTES: [(&str, Kind); 6] = [
    ("Keyword", Kind::Keyword),
    ("List", Kind::KeywordList),
    ("Int", Kind::Int),
    ("Double", Kind::Double),
    ("Bool", Kind::Bool),
    ("Time", Kind::Datetime),
];

/// Values of attributes. Sometimes one is stored under an attribute of another type.
const VALUES: [&str; 14] = [
    "\"red\"",
    "\"green\"",
    "[\"red\",\"green\"]",
    "[\"red\"]",
    "[]",
    "null",
    "5",
    "5.0",
    "-2.5",
    "true",
    "\"2024-02-29T12:00:00Z\"",
    "\"2024-02-29T13:00:00+01:00\"",
    "\"a text that is so long that the index does not keep all of it, and ends where this one does not end: a\"",
    "\"a text that is so long that the index does not keep all of it, and ends where this one does not end: b\"",
];

const CONDITIONS: [&str; 49] = [
    "WorkflowId CONTAINS 'W1'",
    "WorkflowType CONTAINS 'dd'",
    "WorkflowId CONTAINS '7' OR WorkflowType CONTAINS 'eve' OR RunId = '05000000-0000-0000-0000-000000000000'",
    "Keyword CONTAINS 'END'",
    "WorkflowId = 'w7'",
    "WorkflowId IN ('w7', 'w8', 'nobody')",
    "WorkflowId STARTS_WITH 'w1'",
    "WorkflowId != 'w7'",
    "WorkflowId > 'w7'",
    "RunId = '05000000-0000-0000-0000-000000000000'",
    "WorkflowType = 'Even'",
    "WorkflowType = 'Odd'",
    "TaskQueue = 'q1'",
    "ParentWorkflowId = 'w3'",
    "RootWorkflowId = 'w3'",
    "ExecutionStatus = 'Running'",
    "ExecutionStatus = 'Failed'",
    "ExecutionStatus IN ('Failed', 'Completed')",
    "ExecutionStatus != 'Completed'",
    "CloseTime IS NULL",
    "CloseTime IS NOT NULL",
    "CloseTime > '1970-01-01T00:04:00Z'",
    "StartTime BETWEEN '1970-01-01T00:01:00Z' AND '1970-01-01T00:02:00Z'",
    "StartTime < '1970-01-01T00:02:00Z'",
    "Keyword = 'red'",
    "Keyword = '2024-02-29T12:00:00Z'",
    "Keyword STARTS_WITH 'a text'",
    "Keyword STARTS_WITH 're'",
    "Keyword IS NULL",
    "Keyword = 'a text that is so long that the index does not keep all of it, and ends where this one does not end: a'",
    "List = 'red'",
    "List IN ('green', 'blue')",
    "List != 'red'",
    "Int = 5",
    "Int IN (5, 6)",
    "Double = 5",
    "Double = -2.5",
    "Bool = true",
    "Time = '2024-02-29T12:00:00Z'",
    "WorkflowId BETWEEN 'w1' AND 'w3'",
    "Keyword < 'red'",
    "Keyword >= 'green'",
    "Keyword <= 'a text that is so long that the index does not keep all of it, and ends where this one does not end: a'",
    "Int > 5",
    "Int NOT BETWEEN 5 AND 6",
    "Double BETWEEN -2.5 AND 5",
    "Time < '2024-02-29T12:00:01Z'",
    "Bool > false",
    "TemporalNamespaceDivision = 'red'",
];

struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % bound as u64) as usize
    }

    fn of<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    fn query(&mut self) -> String {
        let mut text = String::new();
        for at in 0..=self.below(4) {
            text += if at == 0 { "" } else { self.of(&[" AND ", " AND ", " OR "]) };
            text += self.of(&["", "", "", "NOT "]);
            text += self.of(&CONDITIONS);
        }
        text
    }
}

fn namespace() -> state::Namespace {
    let search_attributes = ATTRIBUTES.map(|(name, kind)| (name.to_owned(), kind as i32)).into();
    state::Namespace { id: id_text(&[7; 16]), search_attributes, ..Default::default() }
}

fn run(random: &mut Random, number: usize, divided: bool) -> WorkflowExecutionInfo {
    let execution = |number: usize| WorkflowExecution {
        workflow_id: format!("w{}", number / 2),
        run_id: id_text(&[number as u8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
    };
    let start = 60 + random.below(100) as i64;
    let status = random.of(&[Status::Running, Status::Running, Status::Paused, Status::Failed, Status::Completed]);
    let close = if matches!(status, Status::Running | Status::Paused) { 0 } else { start + random.below(200) as i64 };
    let mut fields = std::collections::BTreeMap::new();
    for (name, _) in ATTRIBUTES.into_iter().chain(divided.then_some(("TemporalNamespaceDivision", Kind::Keyword))) {
        if random.below(3) == 0 {
            let data = random.of(&VALUES).as_bytes().to_vec().into();
            fields.insert(name.to_owned(), Payload { data, ..Default::default() });
        }
    }
    let is_child = random.below(4) == 0;
    WorkflowExecutionInfo {
        execution: Some(execution(number)),
        r#type: Some(WorkflowType { name: random.of(&["Even", "Odd", "Odd"]).into() }),
        start_time: Some(timestamp(start * SECOND)),
        close_time: timestamp_if_set(close * SECOND),
        status: status as i32,
        task_queue: random.of(&["q1", "q2"]).into(),
        parent_execution: is_child.then(|| execution(6)),
        root_execution: Some(execution(if is_child { 6 } else { number })),
        search_attributes: Some(SearchAttributes { indexed_fields: fields }),
        ..Default::default()
    }
}

/// Builds three shards with rows but without the index.
fn shards(random: &mut Random, runs: usize, divided: bool) -> Vec<MemoryKv> {
    let mut shards = vec![MemoryKv::default(); 3];
    for number in 0..runs {
        let info = run(random, number, divided);
        let time = info.close_time.as_ref().or(info.start_time.as_ref()).expect("every run starts");
        let run = info.execution.as_ref().and_then(|run| id_bytes(&run.run_id)).expect("an id");
        let run = RunKey { slot: number as u16, run };
        let key = VisibleKey { list: [7; 16], closed: info.close_time.is_some(), time: time.seconds * SECOND, run };
        let empty = MemoryKv::default();
        let mut txn = Txn::new(&empty);
        key.put(&mut txn, &state::Visible { info: Some(info) });
        shards[number % 3].write(txn.into_writes());
    }
    shards
}

/// Returns copies of the shards with all postings, built a few at a time.
fn indexed(shards: &[MemoryKv]) -> Vec<MemoryKv> {
    let mut harness = Harness::default();
    let mut indexed = shards.to_vec();
    for kv in &mut indexed {
        loop {
            let proposal = harness.proposal(op::Kind::MakePostings(MakePostings { max: 7 }));
            match apply_to(kv, &proposal).expect("no fault").answer.kind {
                Some(answer::Kind::Sweep(page)) if page.next.is_empty() => break,
                Some(answer::Kind::Sweep(_)) => {}
                other => panic!("{other:?}"),
            }
        }
    }
    indexed
}

fn snapshots(shards: &[MemoryKv]) -> Vec<&dyn Kv> {
    shards.iter().map(|shard| shard as &dyn Kv).collect()
}

#[test]
fn the_index_finds_the_same_records_as_a_full_scan() {
    let mut random = Random(0x9e37_79b9_7f4a_7c15);
    let namespace = namespace();
    for round in 0..20 {
        let plain = shards(&mut random, 20 * (round % 5) + 1, round % 4 == 0);
        let indexed = indexed(&plain);
        let (plain, indexed) = (snapshots(&plain), snapshots(&indexed));
        for _ in 0..200 {
            let query = random.query();
            let page = |shards: &[&dyn Kv], size, after: &[u8]| -> Page {
                list(shards, (&namespace, List::Workflows), &query, &PageRequest::new(size, after, &|| true))
                    .expect("a page")
            };
            let whole = page(&plain, 0, &[]).executions;
            let size = 1 + random.below(30) as i32;
            let (mut paged, mut token) = (Vec::new(), Vec::new());
            loop {
                // Indexed and unindexed shards must accept each other's page tokens.
                let shards = random.of(&[&plain, &indexed, &indexed]);
                let next = page(shards, size, &token);
                paged.extend(next.executions);
                token = next.next;
                if token.is_empty() {
                    break;
                }
            }
            assert_eq!(paged, whole, "{query}");
            for query in [query.clone(), format!("{query} GROUP BY ExecutionStatus")] {
                let counted = |shards| count(shards, (&namespace, List::Workflows), &query, &|| true).expect("a count");
                assert_eq!(counted(&indexed), counted(&plain), "{query}");
            }
        }
        for query in ["", "GROUP BY ExecutionStatus"] {
            let counted = |shards| count(shards, (&namespace, List::Workflows), query, &|| true).expect("a count");
            assert_eq!(counted(&indexed), counted(&plain), "{query}");
        }
    }
}

/// A store that counts what is read.
struct Counting<'k> {
    kv: &'k MemoryKv,
    rows: std::cell::Cell<usize>,
}

impl Kv for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, statemachine::Fault> {
        self.rows.set(self.rows.get() + 1);
        self.kv.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut statemachine::kv::Visit<'_>) -> Result<(), statemachine::Fault> {
        self.kv.scan(from, to, &mut |key, value| {
            self.rows.set(self.rows.get() + 1);
            visit(key, value)
        })
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut statemachine::kv::Visit<'_>,
    ) -> Result<(), statemachine::Fault> {
        self.kv.scan_back(from, to, visit)
    }
}

#[test]
fn the_cost_of_a_lookup_depends_on_its_matches() {
    let namespace = namespace();
    let indexed = indexed(&shards(&mut Random(7), 250, false)[..1]);
    for query in [
        "WorkflowId = 'w7'",
        "RunId = '0f000000-0000-0000-0000-000000000000'",
        "Keyword STARTS_WITH 'nobody'",
        "WorkflowId = 'w7' AND ExecutionStatus = 'Completed' AND WorkflowType = 'Odd'",
        "WorkflowId = 'w7' OR WorkflowId = 'w9'",
        "WorkflowId = 'w9' AND StartTime > '1970-01-01T00:01:00Z'",
        "StartTime > '1970-01-01T01:00:00Z'",
    ] {
        let kv = Counting { kv: &indexed[0], rows: 0.into() };
        let page = PageRequest::new(50, &[], &|| true);
        let found = list(&[&kv], (&namespace, List::Workflows), query, &page).expect("a page").executions.len();
        assert!(kv.rows.get() <= 40, "{query}: {} rows read for {found}", kv.rows.get());
    }
}

#[test]
fn a_count_by_type_and_status_reads_no_execution() {
    let namespace = namespace();
    let plain = shards(&mut Random(7), 250, false);
    let indexed = indexed(&plain[..1]);
    for query in [
        "",
        "GROUP BY ExecutionStatus",
        "ExecutionStatus != 'Completed' GROUP BY WorkflowType",
        "WorkflowType STARTS_WITH 'O' AND ExecutionStatus IN ('Failed', 'Running')",
    ] {
        let kv = Counting { kv: &indexed[0], rows: 0.into() };
        let counted = |kv| count(&[kv], (&namespace, List::Workflows), query, &|| true).expect("a count");
        assert_eq!(counted(&kv as &dyn Kv), counted(&plain[0]), "{query}");
        assert!(kv.rows.get() <= 5, "{query}: {} rows read", kv.rows.get());
    }
}
