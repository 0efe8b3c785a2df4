//! Imports the runs of test scripts into an empty shard, and compares what the two shards would do next.

use std::collections::BTreeSet;

use proto::Message;
use proto::everstep::migration::v1::op::Kind;
use proto::everstep::migration::v1::standalone::Kind as Rows;
use proto::everstep::migration::v1::{Op, PutRun, RunState, Standalone, StandaloneRef, Wake};
use proto::temporal::api::enums::v1::PendingActivityState;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::workflow::v1::PendingActivityInfo;

use super::standalone;
use crate::limits::Limits;
use crate::op::{self, DropNamespace, answer};
use crate::tables::{self, DeadlineKey, DeadlineKind, List, ReadyKey, RunKey, Table, VisibleKey};
use crate::testing::harness::{START, apply_to};
use crate::testing::{Harness, fold, script};
use crate::time::{timestamp, timestamp_if_set};
use crate::{Format, MemoryKv, state};

fn rows_of(kv: &MemoryKv, table: Table) -> impl Iterator<Item = (&Vec<u8>, &Vec<u8>)> {
    kv.rows.iter().filter(move |(key, _)| key[2] == table as u8)
}

fn runs(kv: &MemoryKv) -> Vec<state::Run> {
    rows_of(kv, Table::Run).map(|(_, row)| state::Run::decode(row.as_slice()).expect("a run")).collect()
}

/// Returns the op that copies a run, with what a server would describe of it.
fn put(kv: &MemoryKv, row: &state::Run) -> PutRun {
    let key = RunKey::new(&row.namespace_id, &row.workflow_id, &row.run_id).expect("ids");
    let batches = tables::read_batches(kv, key, 1, i64::MAX, usize::MAX).expect("no fault");
    let activities = tables::activities(kv, key).expect("no fault").into_iter().map(|activity| PendingActivityInfo {
        activity_id: activity.activity_id,
        state: if activity.started_time == 0 { PendingActivityState::Scheduled } else { PendingActivityState::Started }
            as i32,
        last_started_time: timestamp_if_set(activity.started_time),
        attempt: activity.attempt,
        scheduled_time: Some(timestamp(activity.attempt_scheduled_time)),
        paused: activity.pause.is_some(),
        ..Default::default()
    });
    let reset_run_id = row.reset_run_id.clone();
    PutRun {
        workflow_id: row.workflow_id.clone(),
        run_id: row.run_id.clone(),
        events: batches.iter().flat_map(|batch| batch.events().expect("events")).collect(),
        history_length: row.next_event_id - 1,
        activities: activities.collect(),
        state: Some(RunState {
            digest: 1,
            has_workflow_task: row.task.is_some(),
            reset_run_id,
            for_reading: true,
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// The shard that runs are imported into.
struct Target {
    harness: Harness,
    epoch: i64,
}

impl Target {
    fn new(source: &Harness) -> Self {
        let mut harness = Harness::default();
        (harness.now, harness.namespace) = (source.now, source.namespace.clone());
        harness.kv.rows.extend(rows_of(&source.kv, Table::TimeZones).map(|(key, row)| (key.clone(), row.clone())));
        Self { harness, epoch: 1 }
    }

    fn apply(&mut self, kind: op::op::Kind) -> Result<answer::Kind, String> {
        let proposal = self.harness.proposal(kind);
        match apply_to(&mut self.harness.kv, &proposal).expect("no fault").answer.kind.expect("an answer") {
            answer::Kind::Reject(reject) => Err(reject.message),
            answer => Ok(answer),
        }
    }

    fn propose(&mut self, kind: Kind) -> Result<answer::Kind, String> {
        self.apply(op::op::Kind::Migration(Op {
            namespace: Some(self.harness.namespace.clone()),
            epoch: self.epoch,
            kind: Some(kind),
        }))
    }

    /// Returns the number of entries that waking takes.
    fn wake(&mut self) -> usize {
        let mut page = Wake { max: 100, ..Default::default() };
        for entries in 1..1000 {
            let Ok(answer::Kind::Sweep(swept)) = self.propose(Kind::Wake(page.clone())) else { panic!("a page") };
            if swept.next.is_empty() {
                return entries;
            }
            page.from = swept.next;
        }
        panic!("waking does not end");
    }
}

/// Returns the ready tasks and the deadlines that a migration must keep.
fn work(kv: &MemoryKv) -> BTreeSet<String> {
    let is_ready = |key: &[u8]| matches!(tables::queue_of_key(key), Some(Table::Ready | Table::Lane));
    let ready = kv.rows.keys().filter(|key| is_ready(key)).map(|key| ReadyKey::decode(key).expect("a key"));
    let ready = ready.map(|key| format!("{:?} task of {:?}", key.queue.task_type, key.run));
    let is_kept = |kind| matches!(kind, DeadlineKind::Timer | DeadlineKind::RunTimeout | DeadlineKind::NexusOperation);
    let deadlines = DeadlineKey::due(kv, i64::MAX, usize::MAX).expect("no fault").into_iter().map(|(key, _)| key);
    let deadlines = deadlines.filter(|key| is_kept(key.kind)).map(|key| format!("{:?} of {:?}", key.kind, key.run));
    ready.chain(deadlines).collect()
}

/// Returns whether the importer would take the shard's state as it is, and the state depends on nothing but runs.
fn is_at_rest(source: &Harness) -> bool {
    let others = [
        Table::Quarantine,
        Table::Standalone,
        Table::NexusOperation,
        Table::ResetDraft,
        Table::Cleanup,
        Table::Routing,
    ];
    let is_started = |run: &state::Run| run.task.as_ref().is_some_and(|task| task.started_event_id != 0);
    let is_due = DeadlineKey::first(&source.kv).expect("no fault").is_some_and(|first| first.due <= source.now);
    source.format == Format::NEWEST
        && !is_due
        && others.iter().all(|table| rows_of(&source.kv, *table).next().is_none())
        && runs(&source.kv).iter().all(|run| !is_started(run) && run.namespace_id == source.namespace.id)
}

#[test]
fn every_state_of_every_script_goes_on_after_an_import() {
    let mut compared = 0;
    for (path, text) in crate::testing::scripts_test::scripts() {
        // Older formats have histories that this one cannot write.
        let is_plain = !text.contains("\nformat ") && !text.contains("\nlimit");
        script::run_in(Harness::default(), if is_plain { &text } else { "" }, |source| {
            if !is_at_rest(source) {
                return;
            }
            let mut target = Target::new(source);
            for run in runs(&source.kv) {
                let put = put(&source.kv, &run);
                let first_half = PutRun {
                    events: put.events[..put.events.len().div_ceil(2)].to_vec(),
                    history_length: 0,
                    ..put.clone()
                };
                for part in [first_half, put.clone(), put] {
                    assert_eq!(target.propose(Kind::PutRun(part)).err(), None, "{}", path.display());
                }
            }
            assert_eq!(work(&target.harness.kv), BTreeSet::new(), "{}: a copy is dormant", path.display());
            target.wake();
            assert_eq!(fold::check(&target.harness.kv), Ok(()), "{}", path.display());
            assert_eq!(work(&target.harness.kv), work(&source.kv), "{} after {} ops", path.display(), source.log.len());
            compared += 1;
        });
    }
    assert!(compared > 500, "{compared}");
}

/// Runs a script, and returns an empty target with the op that copies the workflow `w`.
fn after(lines: &str) -> (Target, PutRun) {
    let mut last = None;
    script::run_in(Harness::default(), lines, |source| {
        last = source.run("w").map(|run| (Target::new(source), put(&source.kv, &run.row)))
    });
    last.expect("the script starts the workflow")
}

const WITH_TIMER: &str = "start\npoll-workflow\ncomplete start-timer=t:10s";

#[test]
fn bad_histories_are_refused_by_name_and_leave_nothing() {
    type Damage = fn(&mut Vec<HistoryEvent>);
    let cases: [(Damage, &str); 7] = [
        (|events| drop(events.remove(2)), "event 4 (WorkflowTaskCompleted): the history has a gap: event 3 is missing"),
        (|events| events.truncate(4), "the history has a gap: event 5 is missing"),
        (|events| events.clear(), "the history is empty"),
        (
            |events| (events[4].event_type, events[4].attributes) = (999, None),
            "event 5 (999): Everstep does not support this event",
        ),
        (|events| events[4].event_time = Some(timestamp(i64::MAX)), "event 5 (TimerStarted): a time is missing"),
        (
            |events| events[4] = HistoryEvent { event_id: 5, ..events[3].clone() },
            "event 5 (WorkflowTaskCompleted): it does not fit",
        ),
        (
            |events| events[4] = HistoryEvent { event_id: 5, ..events[0].clone() },
            "event 5 (WorkflowExecutionStarted): a history begins",
        ),
    ];
    for (damage, reason) in cases {
        let (mut target, mut put) = after(WITH_TIMER);
        damage(&mut put.events);
        let refusal = target.propose(Kind::PutRun(put)).expect_err(reason);
        assert!(refusal.starts_with(reason), "{refusal}");
        assert!(target.harness.kv.rows.is_empty(), "{reason}");
    }
    let (mut target, put) = after(WITH_TIMER);
    target.harness.limits = Some(Limits { history_events: 4, ..Default::default() });
    assert!(target.propose(Kind::PutRun(put)).is_err_and(|refusal| refusal.contains("limits.history_events")));
}

#[test]
fn a_copy_cannot_be_changed_until_it_is_woken_and_not_replaced_afterwards() {
    let (mut target, put) = after(WITH_TIMER);
    target.propose(Kind::PutRun(put.clone())).expect("a copy");
    let execution =
        proto::temporal::api::common::v1::WorkflowExecution { workflow_id: "w".into(), run_id: String::new() };
    let request = proto::temporal::api::workflowservice::v1::SignalWorkflowExecutionRequest {
        workflow_execution: Some(execution),
        ..Default::default()
    };
    let signal = op::op::Kind::SignalWorkflow(op::SignalWorkflow {
        namespace: Some(target.harness.namespace.clone()),
        request: Some(request),
    });
    assert_eq!(target.apply(signal.clone()).err().as_deref(), Some("the workflow is being imported"));
    target.wake();
    assert_eq!(target.apply(signal).err(), None);
    assert!(target.propose(Kind::PutRun(put)).is_err_and(|refusal| refusal.starts_with("no import")));
}

#[test]
fn an_import_that_was_undone_leaves_nothing_and_cannot_disturb_the_next() {
    let (mut target, put) = after(WITH_CHILD);
    target.propose(Kind::PutRun(put.clone())).expect("a copy");
    let undo = op::op::Kind::DropNamespace(DropNamespace {
        namespace_id: target.harness.namespace.id.clone(),
        max: 9,
        import_epoch: 1,
    });
    target.apply(undo.clone()).expect("a page");
    let tables: BTreeSet<_> = target.harness.kv.rows.keys().filter_map(|key| Table::from_number(key[2])).collect();
    assert!(tables.is_subset(&[Table::NamespaceHere, Table::ShardTime, Table::PostingsMade].into()), "{tables:?}");
    target.propose(Kind::PutRun(put.clone())).expect_err("the import is over");
    target.epoch = 2;
    target.propose(Kind::PutRun(put)).expect("a new import");
    target.apply(undo).expect("a late page");
    assert_eq!(runs(&target.harness.kv).len(), 1);
}

/// Returns a shard that has missed the deletion of what a script has made before its first tick, and the copy of the workflow `w`.
fn with_older_runs(lines: &str) -> (Target, PutRun) {
    let mut last = None;
    script::run_in(Harness::default(), lines, |source| {
        last = source.run("w").map(|run| {
            let mut target = Target::new(source);
            (target.harness.kv, target.epoch) = (source.kv.clone(), START + 1);
            (target, put(&source.kv, &run.row))
        })
    });
    last.expect("the script starts the workflow")
}

const WITH_CHILD: &str = "start\npoll-workflow\ncomplete start-child=c\ndeliver";

#[test]
fn copies_wait_for_the_deletion_of_older_runs_which_sends_them_no_message() {
    let (mut target, put) = with_older_runs(WITH_CHILD);
    assert!(target.propose(Kind::PutRun(put.clone())).is_err_and(|refusal| refusal.contains("missed the deletion")));
    let (namespace_id, messages) =
        (target.harness.namespace.id.clone(), rows_of(&target.harness.kv, Table::Outbox).count());
    target.apply(op::op::Kind::DropNamespace(DropNamespace { namespace_id, max: 9, import_epoch: 0 })).expect("a page");
    assert_eq!(rows_of(&target.harness.kv, Table::Outbox).count(), messages);
    target.propose(Kind::PutRun(put)).expect("a copy");
}

#[test]
fn a_shard_that_has_missed_an_import_deletes_only_what_began_before_it() {
    let fillers: String = (0..70).map(|number| format!("\nstart wf=old{number}")).collect();
    let later = "tick 1s\nterminate wf=old0\nstart wf=open\nstart wf=closed\nterminate wf=closed";
    let (mut target, _) = with_older_runs(&format!("{WITH_CHILD}\nschedule create s{fillers}\n{later}"));
    assert!(target.wake() > 1);
    let left: BTreeSet<_> = runs(&target.harness.kv).into_iter().map(|run| run.workflow_id).collect();
    assert_eq!(left, ["closed".into(), "open".into()].into());
    assert_eq!(rows_of(&target.harness.kv, Table::Schedule).count(), 0);
    let here = tables::namespace_here(&target.harness.kv, &target.harness.namespace.id).expect("no fault");
    assert!(here.import_finished && here.import_epoch == target.epoch);
}

#[test]
fn a_run_with_many_timers_is_woken_in_several_entries() {
    let timers: String = (0..200).map(|number| format!(" start-timer=t{number}:10s")).collect();
    let (mut target, put) = after(&format!("start\npoll-workflow\ncomplete{timers}"));
    target.propose(Kind::PutRun(put)).expect("a copy");
    target.harness.limits = Some(Limits { entry_steps: 5000, ..Default::default() });
    assert!(target.wake() > 3);
    assert_eq!(DeadlineKey::due(&target.harness.kv, i64::MAX, usize::MAX).expect("no fault").len(), 200);
}

/// Returns the copies of a shard's standalone activities and batch operations. No script has a standalone Nexus operation.
fn standalone_copies(harness: &Harness) -> Vec<Standalone> {
    use proto::everstep::migration::v1::standalone_ref::Kind::{Activity, Batch};
    let mut all = Vec::new();
    for (list, kind) in [(List::Activities, Activity), (List::Batches, Batch)] {
        VisibleKey::scan(&harness.kv, &list.id(&harness.namespace.id), None, &mut |_, row| {
            let run = state::Visible::decode(row).ok().and_then(|row| row.info?.execution).expect("ids");
            let named = StandaloneRef { kind: kind as i32, id: run.workflow_id, run_id: run.run_id };
            all.push(standalone::rows(&harness.kv, &harness.namespace.id, &named).expect("no fault").expect("rows"));
            true
        })
        .expect("no fault");
    }
    all
}

/// Leaves out what a shard chooses for itself, and the times that waking sets anew.
fn comparable(mut copy: Standalone) -> Standalone {
    match copy.kind.as_mut().expect("a kind") {
        Rows::Activity(rows) => {
            let (row, attempt) = rows.execution.as_mut().zip(rows.activity.as_mut()).expect("rows");
            (row.writes, row.next_stamp, row.removal_due, row.retention) = (0, 0, 0, 0);
            (attempt.stamp, attempt.deadline, attempt.current_retry_interval) = (0, 0, 0);
            (attempt.attempt_scheduled_time, attempt.last_heartbeat_time, attempt.retry_due) = (0, 0, 0);
            (attempt.counted_in, attempt.place, attempt.enqueues, attempt.queued_for) = Default::default();
            rows.callbacks.retain(|callback| row.close_time == 0 || callback.ready_time == 0);
            row.callbacks = 0;
        }
        Rows::Operation(_) => {}
        Rows::Batch(rows) => rows.job.iter_mut().for_each(|job| (job.run_id, job.retention) = Default::default()),
    }
    copy
}

#[test]
fn what_has_no_history_goes_on_after_an_import_from_every_state_of_every_script() {
    let mut compared = [0; 2];
    for (path, text) in crate::testing::scripts_test::scripts() {
        let is_plain = !text.contains("\nformat ") && !text.contains("\nlimit");
        script::run_in(Harness::default(), if is_plain { &text } else { "" }, |source| {
            let is_due = DeadlineKey::first(&source.kv).expect("no fault").is_some_and(|first| first.due <= source.now);
            if is_due || rows_of(&source.kv, Table::Quarantine).next().is_some() {
                return;
            }
            let (mut target, mut moved) = (Target::new(source), Vec::new());
            for copy in standalone_copies(source) {
                let is_activity = matches!(copy.kind, Some(Rows::Activity(_)));
                let can_move = is_activity || standalone::identify(&copy).expect("ids").1 != 0;
                for _ in 0..2 {
                    let refusal = target.propose(Kind::PutStandalone(copy.clone())).err();
                    assert_eq!(refusal.as_deref(), (!can_move).then_some("it is running"), "{}", path.display());
                }
                compared[usize::from(is_activity)] += usize::from(can_move);
                moved.extend(can_move.then(|| comparable(copy)));
            }
            assert_eq!(work(&target.harness.kv), BTreeSet::new(), "{}: a copy is dormant", path.display());
            target.wake();
            let woken: Vec<_> = standalone_copies(&target.harness).into_iter().map(comparable).collect();
            let is_equal = woken.len() == moved.len() && moved.iter().all(|copy| woken.contains(copy));
            assert!(is_equal, "{} after {} ops:\n{moved:?}\n{woken:?}", path.display(), source.log.len());
        });
    }
    assert!(compared.iter().all(|count| *count > 10), "{compared:?}");
}

#[test]
fn a_closed_parent_ends_its_child_after_an_import_unless_that_was_reset_since() {
    let closed =
        "start\npoll-workflow\ncomplete start-child=c:TERMINATE\ndeliver\npoll-workflow queue=c\ncomplete\nterminate";
    let reset = format!("{closed}\ndeliver\ntick 1s\nreset 4 wf=c");
    let continued = format!("{reset}\ntick 1s\npoll-workflow queue=c\ncomplete continue-as-new");
    for (lines, stays_open) in [(closed, false), (&reset, true), (&continued, true)] {
        let mut last = None;
        script::run_in(Harness::default(), lines, |source| {
            last = Some((
                Target::new(source),
                runs(&source.kv).iter().map(|run| put(&source.kv, run)).collect::<Vec<_>>(),
            ));
        });
        let (mut target, copies) = last.expect("a line");
        for copy in copies {
            target.propose(Kind::PutRun(copy)).expect("a copy");
        }
        assert!(target.harness.run("c").expect("a child").is_open(), "{lines}");
        target.wake();
        for row in tables::outbox_after(&target.harness.kv, 0, usize::MAX).expect("no fault") {
            let message = op::Deliver { from_shard: 1, id: row.id, op: row.op, ..Default::default() };
            target.apply(op::op::Kind::Deliver(message)).expect("a delivery");
        }
        assert_eq!(target.harness.run("c").expect("a child").is_open(), stays_open, "{lines}");
    }
}

#[test]
fn a_delivered_callback_does_not_stand_for_others_with_its_address() {
    use proto::temporal::api::enums::v1::CallbackState::{Standby, Succeeded};
    use proto::temporal::api::workflow::v1::CallbackInfo;
    use proto::temporal::api::workflow::v1::callback_info::trigger::Variant;
    use proto::temporal::api::workflow::v1::callback_info::{Trigger, UpdateWorkflowExecutionCompleted};

    let (mut target, mut put) = after("start callbacks=http://a,http://a");
    target.propose(Kind::PutRun(put.clone())).expect("a copy");
    let key = target.harness.run("w").expect("a run").key;
    let rows = |target: &Target| tables::callbacks(&target.harness.kv, key).expect("no fault");
    let delivered =
        CallbackInfo { callback: rows(&target).remove(0).callback, state: Succeeded as i32, ..Default::default() };
    let update = Variant::UpdateWorkflowExecutionCompleted(UpdateWorkflowExecutionCompleted { update_id: "u".into() });
    let of_update = CallbackInfo { trigger: Some(Trigger { variant: Some(update) }), ..delivered.clone() };
    put.state.get_or_insert_default().callbacks = vec![of_update, delivered];
    target.propose(Kind::PutRun(put)).expect("a copy");
    assert_eq!(rows(&target).iter().map(state::Callback::state).collect::<Vec<_>>(), [Succeeded, Standby]);
}
