//! A standby's shard ends with its primary's rows, and sealed shards change nothing.

use proto::Message;
use proto::temporal::api::common::v1::WorkflowType;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::{RegisterNamespaceRequest, StartWorkflowExecutionRequest};

use super::*;
use crate::op::op::Kind as OpKind;
use crate::op::{self, Answer, Proposal};
use crate::tables::Table;
use crate::testing::Harness;
use crate::testing::harness::apply_to;
use crate::time::{SECOND, duration};
use crate::{Format, MemoryKv, state};

/// A primary's shard with its log, and a standby's shard whose clock is an hour ahead.
struct Pair {
    primary: Harness,
    log: Vec<Proposal>,
    standby: MemoryKv,
}

impl Pair {
    fn new(format: Format, primary: Option<Primary>) -> Self {
        let mut harness = Harness::default();
        harness.format = format;
        let mut pair = Self { standby: harness.kv.clone(), primary: harness, log: Vec::new() };
        assert!(is_done(&pair.at_standby(Kind::Begin(Begin { next: 0, primary, moment: 0 }))));
        pair
    }

    fn at_primary(&mut self, kind: OpKind) -> Answer {
        self.primary.now += SECOND;
        self.log.push(self.primary.proposal(kind));
        apply_to(&mut self.primary.kv, &self.log[self.log.len() - 1]).expect("no fault").answer
    }

    fn own_op(&mut self, kind: OpKind) -> Answer {
        let mut proposal =
            Proposal { format: self.primary.format.max(Format::V3).number(), ..self.primary.proposal(kind) };
        proposal.time_and_seed.get_or_insert_default().now += 3600 * SECOND;
        apply_to(&mut self.standby, &proposal).expect("no fault").answer
    }

    fn at_standby(&mut self, kind: Kind) -> Answer {
        self.own_op(OpKind::Standby(Op { kind: Some(kind) }))
    }

    fn replay(&mut self, first: usize) -> Answer {
        let entries = self.log[first..].iter().map(|proposal| proposal.encode_to_vec().into()).collect();
        self.at_standby(Kind::Replay(Replay { first: first as u64, entries }))
    }

    fn start(&self, workflow_id: &str) -> OpKind {
        let request = StartWorkflowExecutionRequest {
            workflow_id: workflow_id.into(),
            request_id: workflow_id.into(),
            workflow_type: Some(WorkflowType { name: "order".into() }),
            task_queue: Some(TaskQueue { name: "q".into(), ..Default::default() }),
            workflow_run_timeout: Some(duration(2 * SECOND)),
            ..Default::default()
        };
        OpKind::StartWorkflow(op::StartWorkflow {
            namespace: Some(self.primary.namespace.clone()),
            request: Some(request),
        })
    }

    fn row(&self) -> Standby {
        tables::standby(&self.standby).expect("readable").expect("it is a standby")
    }
}

fn is_done(answer: &Answer) -> bool {
    matches!(answer.kind, Some(answer::Kind::Done(_)))
}

/// Returns the rows, except those about the shard itself and its nodes.
fn data(kv: &MemoryKv) -> Vec<(Vec<u8>, Vec<u8>)> {
    let own = [Table::ShardTime, Table::Standby, Table::Node, Table::Member].map(|table| [0xff, 0xff, table as u8]);
    let rows = kv.rows.iter().filter(|(key, _)| !own.iter().any(|prefix| key.starts_with(prefix)));
    rows.map(|(key, value)| (key.clone(), value.clone())).collect()
}

const TICK: OpKind = OpKind::Tick(op::Tick { max: 10 });

#[test]
fn replayed_entries_give_the_same_rows_in_every_format_and_only_once() {
    for format in Format::ALL {
        let mut pair = Pair::new(format, None);
        pair.at_primary(pair.start("a"));
        assert!(is_done(&pair.replay(0)));
        pair.at_primary(pair.start("b"));
        pair.at_primary(TICK);
        pair.at_primary(TICK);
        assert!(!is_done(&pair.replay(2)), "entry 1 is missing");
        assert!(is_done(&pair.replay(0)) && is_done(&pair.replay(0)));
        assert_eq!((pair.row().next, data(&pair.standby)), (4, data(&pair.primary.kv)));
    }
}

#[test]
fn a_standby_takes_namespaces_but_not_members_from_its_primary() {
    let mut pair = Pair::new(Format::V3, Some(Primary::default()));
    let node = |node_id| Some(state::Node { node_id, ..Default::default() });
    pair.at_primary(OpKind::PutNode(op::PutNode { node: node(1), ..Default::default() }));
    assert!(is_done(&pair.own_op(OpKind::PutNode(op::PutNode { node: node(7), ..Default::default() }))));
    let request = RegisterNamespaceRequest {
        namespace: "orders".into(),
        workflow_execution_retention_period: Some(duration(100_000 * SECOND)),
        ..Default::default()
    };
    pair.at_primary(OpKind::RegisterNamespace(op::RegisterNamespace { request: Some(request), archive_root: None }));
    pair.replay(0);
    assert!(tables::namespace_by_name(&pair.standby, "orders").expect("readable").is_some());
    assert_eq!(data(&pair.standby), data(&pair.primary.kv));
    assert_eq!(tables::nodes(&pair.standby).expect("readable"), node(7).into_iter().collect::<Vec<_>>());
}

#[test]
fn an_entry_of_a_newer_format_is_refused_without_a_fault() {
    let mut pair = Pair::new(Format::V3, None);
    pair.at_primary(pair.start("a"));
    pair.log.push(Proposal { format: 99, ..pair.primary.proposal(TICK) });
    assert!(is_done(&pair.replay(0)) && !is_done(&pair.replay(0)));
    assert_eq!((pair.row().next, data(&pair.standby)), (1, data(&pair.primary.kv)));
}

#[test]
fn a_standby_accepts_writes_only_after_its_end_and_then_no_replay() {
    let mut pair = Pair::new(Format::V3, None);
    assert!(pair.own_op(pair.start("early")).read_only && pair.own_op(TICK).read_only);
    pair.at_primary(OpKind::SealShard(op::SealShard { number: 1, ..Default::default() }));
    pair.replay(0);
    pair.at_standby(Kind::End(End::default()));
    assert!(matches!(pair.own_op(pair.start("late")).kind, Some(answer::Kind::StartWorkflow(_))));
    pair.at_primary(TICK);
    assert!(!is_done(&pair.replay(0)));
}

#[test]
fn an_idle_shard_ends_at_the_moment_of_the_others() {
    for (format, is_moved) in [(Format::V3, false), (Format::V4, true)] {
        let mut pair = Pair::new(format, None);
        let moment = pair.primary.now + 7200 * SECOND;
        pair.at_standby(Kind::End(End { moment, ..End::default() }));
        assert_eq!(tables::shard_row(&pair.standby).expect("readable").time == moment, is_moved);
    }
}

#[test]
fn only_an_end_that_may_lack_entries_counts_as_a_loss() {
    for may_lack_entries in [false, true] {
        let mut pair = Pair::new(Format::V3, None);
        pair.at_standby(Kind::End(End { may_lack_entries, ..End::default() }));
        let shard = tables::shard_row(&pair.standby).expect("readable");
        assert_eq!(shard.lost_at, if may_lack_entries { shard.time } else { 0 });
    }
}

#[test]
fn a_cut_needs_all_shards_at_one_moment_and_ends_the_following() {
    let mut pair = Pair::new(Format::V3, Some(Primary::default()));
    pair.at_standby(Kind::Advance(Advance { aim: 5, reached: 0 }));
    assert!(!is_done(&pair.at_standby(Kind::Cut(Cut::default()))));
    assert!(!is_done(&pair.at_standby(Kind::End(End::default()))));
    pair.at_standby(Kind::Advance(Advance { aim: 0, reached: 5 }));
    assert!(is_done(&pair.at_standby(Kind::Cut(Cut::default()))));
    assert!(!is_done(&pair.at_standby(Kind::Advance(Advance { aim: 6, reached: 0 }))));
    pair.at_standby(Kind::End(End::default()));
    assert_eq!((pair.row().stage(), pair.row().reached), (Stage::Promoted, 5));
}

#[test]
fn a_sealed_shard_changes_nothing_until_it_is_unsealed() {
    let mut pair = Pair::new(Format::V3, None);
    let seal = |number| OpKind::SealShard(op::SealShard { number, ..Default::default() });
    pair.at_primary(pair.start("a"));
    pair.at_primary(seal(1));
    let before = data(&pair.primary.kv);
    assert!(pair.at_primary(pair.start("b")).read_only);
    assert_eq!(pair.at_primary(TICK).kind, Some(answer::Kind::Tick(op::TickAnswer::default())));
    assert_eq!(data(&pair.primary.kv), before);
    pair.at_primary(seal(2));
    pair.at_primary(seal(1));
    assert!(matches!(pair.at_primary(TICK).kind, Some(answer::Kind::Tick(tick)) if tick.fired > 0));
    pair.replay(0);
    assert_eq!(data(&pair.standby), data(&pair.primary.kv));
}

#[test]
fn a_shard_refuses_the_ops_of_other_slots() {
    let mut pair = Pair::new(Format::V3, None);
    pair.at_primary(OpKind::AssignSlots(op::AssignSlots { first_slot: 10, last_slot: 20 }));
    let mut is_moved = |slot| {
        let start = pair.start("a");
        let proposal = Proposal { slot, ..pair.primary.proposal(start) };
        apply_to(&mut pair.primary.kv, &proposal).expect("no fault").answer.moved
    };
    assert_eq!([Some(9), Some(10), Some(20), Some(21), None].map(&mut is_moved), [true, false, false, true, false]);
}
