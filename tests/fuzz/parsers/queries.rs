//! The query language, and the values of search attributes.

use std::sync::LazyLock;

use everstep::reads::query::{Query, WorkerQuery};
use everstep::reads::search_attributes::decode;
use everstep::reads::visibility::{Page, PageRequest, count, list};
use everstep::reads::{Decided, Stop};
use proto::temporal::api::common::v1::{Payload, SearchAttributes, WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{IndexedValueType as Type, WorkflowExecutionStatus as Status};
use proto::temporal::api::worker::v1::WorkerHeartbeat;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use statemachine::op::op::Kind;
use statemachine::op::{MakePostings, NamespaceMetadata};
use statemachine::tables::{List, RunKey, VisibleKey, id_text, postings_made};
use statemachine::testing::harness::{Harness, START, apply_to};
use statemachine::time::{SECOND, timestamp, timestamp_if_set};
use statemachine::visibility::attributes::{check, type_name};
use statemachine::{Format, MemoryKv, Txn, state};

use crate::input::{parts, text};

/// Values of the attribute of each type, which is named after the type.
const VALUES: [(Type, [&str; 3]); 7] = [
    (Type::Text, ["\"red green\"", "\"É\"", "\"\""]),
    (Type::Keyword, ["\"red\"", "\"İé\"", "[\"a\"]"]),
    (Type::Int, ["5", "-9223372036854775808", "9223372036854775807"]),
    (Type::Double, ["5", "-0.0", "-2.5"]),
    (Type::Bool, ["true", "false", "null"]),
    (Type::Datetime, ["\"2026-01-01T00:00:05Z\"", "\"0000-01-01T00:00:00Z\"", "\"9999-01-01T00:00:00+01:00\""]),
    (Type::KeywordList, ["[\"red\",\"a\"]", "[\"red\"]", "[]"]),
];

static NAMESPACE: LazyLock<state::Namespace> = LazyLock::new(|| state::Namespace {
    id: id_text(&[7; 16]),
    search_attributes: VALUES.map(|(kind, _)| (type_name(kind).to_owned(), kind as i32)).into(),
    ..Default::default()
});

/// Two shards with the same runs: one without the visibility index, and one with it.
static SHARDS: LazyLock<[MemoryKv; 2]> = LazyLock::new(|| {
    let mut plain = MemoryKv::default();
    let empty = MemoryKv::default();
    let mut txn = Txn::new(&empty);
    (0..12).for_each(|number| put_run(&mut txn, number));
    plain.write(txn.into_writes());
    let mut indexed = plain.clone();
    apply_to(&mut indexed, &Harness::default().proposal(Kind::MakePostings(MakePostings { max: 99 })))
        .expect("no fault");
    assert!(postings_made(&indexed).expect("no fault").all);
    [plain, indexed]
});

fn put_run(txn: &mut Txn<'_>, number: u8) {
    let status = [Status::Running, Status::Completed, Status::Failed][usize::from(number % 3)];
    let start = START + i64::from(number) * SECOND;
    let close = if status == Status::Running { 0 } else { start + 5 * SECOND };
    let attribute = |(kind, values): &(Type, [&'static str; 3])| {
        let data = (*values.get((usize::from(number) + *kind as usize) % 4)?).into();
        Some((type_name(*kind).to_owned(), Payload { data, ..Default::default() }))
    };
    let info = WorkflowExecutionInfo {
        execution: Some(WorkflowExecution { workflow_id: format!("w{}", number / 2), run_id: id_text(&[number; 16]) }),
        r#type: Some(WorkflowType { name: ["a", "é"][usize::from(number % 2)].into() }),
        start_time: Some(timestamp(start)),
        close_time: timestamp_if_set(close),
        status: status as i32,
        task_queue: "q".into(),
        history_length: number.into(),
        search_attributes: Some(SearchAttributes { indexed_fields: VALUES.iter().filter_map(attribute).collect() }),
        ..Default::default()
    };
    let run = RunKey { slot: number.into(), run: [number; 16] };
    VisibleKey { list: [7; 16], closed: close != 0, time: start.max(close), run }
        .put(txn, &state::Visible { info: Some(info) });
}

/// Returns `None` if the list is refused.
fn page(kv: &MemoryKv, query: &str, size: i32, after: &[u8]) -> Option<Page> {
    accepted(list(&[kv], (&NAMESPACE, List::Workflows), query, &PageRequest::new(size, after, &|| true)))
}

fn accepted<T>(read: Decided<T>) -> Option<T> {
    match read {
        Ok(answer) => Some(answer),
        Err(Stop::Reject(_)) => None,
        Err(Stop::Fault(fault)) => panic!("a Fault: {fault}"),
    }
}

/// Input: a query, and a page token's position. The list must be the same with and without the index, and in one page
/// or several. The count must agree with the list.
pub fn list_query(input: &[u8]) {
    let (query, position) = input.split_at(parts(input).next().unwrap_or_default().len());
    let (query, [plain, indexed]) = (text(query), &*SHARDS);
    for list in [List::Schedules, List::Batches, List::Activities] {
        Query::for_count(&query, &NAMESPACE.search_attributes, list).ok();
    }
    let counted = accepted(count(&[indexed], (&NAMESPACE, List::Workflows), &query, &|| true));
    let Some(whole) = page(plain, &query, 0, &[]) else { return };
    assert_eq!(counted.map(|counted| counted.count), Some(whole.keys.len() as i64));
    let (mut keys, mut after) = (Vec::new(), Vec::new());
    loop {
        let page = page(indexed, &query, 5, &after).expect("the same query");
        keys.extend(page.keys);
        after = page.next;
        if after.is_empty() {
            break;
        }
    }
    assert_eq!(keys, whole.keys, "with the index, and without");
    if let Some(rest) = position.get(1..).and_then(|position| page(indexed, &query, 0, position)) {
        assert!(whole.keys.ends_with(&rest.keys), "any position continues the same list");
    }
}

/// Checks that worker queries have the grammar of list queries, and that `q AND q` finds the same workers as `q`.
pub fn worker_query(input: &[u8]) {
    let text = text(input);
    let is_valid = Query::for_list(&text, &NAMESPACE.search_attributes, List::Workflows).is_ok();
    let Ok(query) = WorkerQuery::parse(&text) else { return assert!(!is_valid, "only lists accept it") };
    let worker =
        WorkerHeartbeat {
            task_queue: "é".into(), start_time: Some(timestamp(START)), status: 1, ..Default::default()
        };
    // A comment, a quote or a trailing clause in the text could swallow the closing parenthesis.
    let twice = WorkerQuery::parse(&format!("({text}\n) AND ({text}\n)")).ok();
    let is_plain = !text.contains(['\0', ';', '#']) && !text.contains("/*");
    for worker in [worker, WorkerHeartbeat::default()] {
        let matches = query.matches(&worker);
        assert!(!is_plain || twice.as_ref().is_none_or(|twice| twice.matches(&worker) == matches));
    }
}

/// Input: a search attribute value as JSON. A stored value must be accepted again unchanged, and lists must be able to
/// read it.
pub fn search_attribute(input: &[u8]) {
    let metadata = NamespaceMetadata { search_attributes: NAMESPACE.search_attributes.clone(), ..Default::default() };
    let payload = Payload { data: input.to_vec().into(), ..Default::default() };
    for (kind, _) in VALUES {
        let sent = SearchAttributes { indexed_fields: [(type_name(kind).to_owned(), payload.clone())].into() };
        let decoded = decode(&payload, kind);
        for format in Format::ALL {
            let stored = check(&metadata, &sent, format, &Default::default());
            if kind == Type::Datetime {
                // The state machine checks only the shape of a timestamp, so it also stores some timestamps that lists
                // ignore.
                assert!(stored.is_ok() || !matches!(decoded, Ok(Some(_))), "a valid time is refused");
            } else {
                assert!(stored.is_err() || decoded.is_ok(), "{kind:?} is stored and cannot be read");
            }
            if let Ok(stored) = stored {
                assert_eq!(check(&metadata, &stored, format, &Default::default()), Ok(stored));
            }
        }
    }
}
