//! The benchmark's cases. Each case builds an entry that is as costly as the default limits allow.

use std::ops::Range;

use proto::Message;
use proto::everstep::schedule::v1 as schedule;
use proto::temporal::api::command::v1::{command::Attributes, *};
use proto::temporal::api::common::v1::{ActivityType, Header, Memo, Payload, Payloads, WorkflowType};
use proto::temporal::api::enums::v1::CommandType;
use proto::temporal::api::history::v1::SignalExternalWorkflowExecutionInitiatedEventAttributes;
use proto::temporal::api::schedule::v1::{self as api, schedule_action::Action};
use proto::temporal::api::workflow::v1::NewWorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{CreateScheduleRequest, StartWorkflowExecutionRequest};
use statemachine::op::{self, op::Kind};
use statemachine::time::{DAY, MINUTE, SECOND, duration, timestamp};

use crate::shard::{Case, Shard, command, execution, input, largest, payload, queue};

const LARGE: usize = 2_000_000;

type Named = (&'static str, fn() -> Case);

pub const ALL: &[Named] = &[
    ("task: 2,000 activities", || task(activities(0..2000, 0))),
    ("task: 2,000 activities of 2 kB", || task(activities(0..2000, 1900))),
    ("task: 2,000 children", || task(children(0..2000, 0))),
    ("task: 2,000 children of 2 kB", || task(children(0..2000, 1900))),
    ("task: 2 children of 2 MB", || task(children(0..2, LARGE))),
    ("task: 4,000 timers", || task(timers(0..4000))),
    ("task: most timers", || largest_task(|count| timers(0..count))),
    ("task: most markers", || largest_task(|count| vec![marker(0); count])),
    ("task: most payloads", || largest_task(|count| vec![continue_as_new(empty_payloads(count))])),
    ("task: most changes of a memo of 2 MB", changes_of_a_memo),
    ("task: continue-as-new with 4 MB", continued_with_large_memo),
    ("start: most headers", start_with_headers),
    ("terminate: 2,000 children, 2,000 activities, timers", || with(crowded(), Shard::terminate)),
    ("reset: 2,000 children, 2,000 activities, timers", || with(crowded(), |shard| shard.reset(false))),
    ("reset: 2,000 children, 2,000 activities", || with(with_pending(0), |shard| shard.reset(false))),
    ("reset: 50,000 events", || with(long(), |shard| shard.reset(false))),
    ("reset: 48 MB of history", || with(heavy(), |shard| shard.reset(false))),
    ("reset: 48 MB of signals to reapply", || with(heavy(), |shard| shard.reset(true))),
    ("delivery: 32 signals to a workflow with 20,000 timers", || signals_in_a_batch(crowded())),
    ("delivery: 32 signals to a workflow with a memo of 2 MB", || signals_in_a_batch(Shard::started(with_memo(LARGE)))),
    ("resync: 2,000 children", || crowded().case(Kind::Resync(op::Resync::default()))),
    ("retention: 50,000 events", || expired(long())),
    ("retention: 48 MB of history", || expired(heavy())),
    ("tick: timers of 2,000 workflows", || timers_of_workflows(2000, 0)),
    ("tick: timers of 40 workflows with memos of 2 MB", || timers_of_workflows(40, LARGE)),
    ("tick: 20,000 timers of one workflow", || after(crowded(), 2 * MINUTE)),
    ("schedule: every second is excluded", || excluded(1, 0)),
    ("schedule: every second is excluded, 100 backfills", || excluded(1, 100)),
    ("schedule: every second is excluded, most calendars", || most(|calendars| never(calendars, 1))),
];

fn activities(ids: Range<usize>, bytes: usize) -> Vec<Command> {
    let attributes = |id: usize| ScheduleActivityTaskCommandAttributes {
        activity_id: id.to_string(),
        activity_type: Some(ActivityType { name: "A".into() }),
        task_queue: queue("q"),
        input: input(bytes),
        schedule_to_close_timeout: Some(duration(DAY)),
        ..Default::default()
    };
    ids.map(|id| {
        command(CommandType::ScheduleActivityTask, Attributes::ScheduleActivityTaskCommandAttributes(attributes(id)))
    })
    .collect()
}

fn children(ids: Range<usize>, bytes: usize) -> Vec<Command> {
    let attributes = |id: usize| {
        Attributes::StartChildWorkflowExecutionCommandAttributes(StartChildWorkflowExecutionCommandAttributes {
            workflow_id: format!("child-{id}"),
            workflow_type: Some(WorkflowType { name: "C".into() }),
            task_queue: queue("children"),
            input: input(bytes),
            ..Default::default()
        })
    };
    ids.map(|id| command(CommandType::StartChildWorkflowExecution, attributes(id))).collect()
}

fn timers(ids: Range<usize>) -> Vec<Command> {
    let attributes = |id: usize| StartTimerCommandAttributes {
        timer_id: id.to_string(),
        start_to_fire_timeout: Some(duration(MINUTE)),
    };
    ids.map(|id| command(CommandType::StartTimer, Attributes::StartTimerCommandAttributes(attributes(id)))).collect()
}

fn marker(bytes: usize) -> Command {
    let details = input(bytes).filter(|_| bytes > 0).map(|input| ("d".into(), input)).into_iter().collect();
    let attributes = RecordMarkerCommandAttributes { marker_name: "m".into(), details, ..Default::default() };
    command(CommandType::RecordMarker, Attributes::RecordMarkerCommandAttributes(attributes))
}

fn empty_payloads(count: usize) -> ContinueAsNewWorkflowExecutionCommandAttributes {
    let input = Some(Payloads { payloads: vec![Payload::default(); count] });
    ContinueAsNewWorkflowExecutionCommandAttributes { input, ..Default::default() }
}

fn continue_as_new(attributes: ContinueAsNewWorkflowExecutionCommandAttributes) -> Command {
    command(
        CommandType::ContinueAsNewWorkflowExecution,
        Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(attributes),
    )
}

fn memo(key: &str, bytes: usize) -> Option<Memo> {
    Some(Memo { fields: [(key.into(), payload(bytes))].into() })
}

fn with_memo(bytes: usize) -> StartWorkflowExecutionRequest {
    StartWorkflowExecutionRequest { memo: memo("large", bytes), ..Default::default() }
}

fn with(shard: Shard, op: fn(&Shard) -> Kind) -> Case {
    let kind = op(&shard);
    shard.case(kind)
}

fn task(commands: Vec<Command>) -> Case {
    let mut shard = Shard::started(Default::default());
    let complete = shard.take_task();
    shard.case(complete(commands))
}

fn largest_task(commands: fn(usize) -> Vec<Command>) -> Case {
    let mut shard = Shard::started(Default::default());
    let complete = shard.take_task();
    shard.case(largest(|count| complete(commands(count))))
}

fn changes_of_a_memo() -> Case {
    let mut shard = Shard::started(with_memo(LARGE));
    let complete = shard.take_task();
    let attributes = ModifyWorkflowPropertiesCommandAttributes { upserted_memo: memo("small", 1) };
    let change = command(
        CommandType::ModifyWorkflowProperties,
        Attributes::ModifyWorkflowPropertiesCommandAttributes(attributes),
    );
    shard.case(largest(|count| complete(vec![change.clone(); count])))
}

fn signals_in_a_batch(shard: Shard) -> Case {
    let message = |id: u64| {
        let initiated = SignalExternalWorkflowExecutionInitiatedEventAttributes {
            workflow_execution: execution(),
            signal_name: "s".into(),
            input: input(1900),
            ..Default::default()
        };
        let signal = op::SignalExternal {
            sender: Some(op::Sender { workflow_id: format!("sender-{id}"), ..Default::default() }),
            namespace: shard.namespace(),
            initiated: Some(initiated),
            request_id: format!("signal-{id}"),
        };
        op::deliver::Later { id, op: op::Op { kind: Some(Kind::SignalExternal(signal)) }.encode_to_vec().into() }
    };
    let op::deliver::Later { id, op } = message(1);
    let deliver = op::Deliver { from_shard: 2, id, floor: id, op, sent: 0, later: (2..=32).map(message).collect() };
    shard.case(Kind::Deliver(deliver))
}

fn continued_with_large_memo() -> Case {
    let mut shard = Shard::started(StartWorkflowExecutionRequest { input: input(LARGE), ..with_memo(LARGE) });
    let complete = shard.take_task();
    let attributes = ContinueAsNewWorkflowExecutionCommandAttributes {
        input: input(LARGE),
        memo: memo("large", LARGE),
        ..Default::default()
    };
    shard.case(complete(vec![continue_as_new(attributes)]))
}

fn start_with_headers() -> Case {
    with(Shard::default(), |shard| {
        largest(|count| {
            let fields = (0..count).map(|key| (key.to_string(), Payload::default())).collect();
            shard.start("w", StartWorkflowExecutionRequest { header: Some(Header { fields }), ..Default::default() })
        })
    })
}

/// A workflow with 2,000 started children, 2,000 activities and 20,000 timers.
fn crowded() -> Shard {
    with_pending(10)
}

fn with_pending(tasks_with_timers: usize) -> Shard {
    let mut shard = Shard::started(Default::default());
    shard.work(children(0..2000, 0));
    shard.deliver();
    shard.work(activities(0..2000, 0));
    (0..tasks_with_timers).for_each(|part| shard.work(timers(part * 2000..(part + 1) * 2000)));
    shard.work(Vec::new());
    shard
}

fn long() -> Shard {
    let mut shard = Shard::started(Default::default());
    (0..9_900).for_each(|_| shard.work(vec![marker(0)]));
    shard
}

fn heavy() -> Shard {
    let mut shard = Shard::started(Default::default());
    shard.work(Vec::new());
    (0..24).for_each(|_| shard.signal(input(LARGE)));
    shard.work(Vec::new());
    shard
}

/// Returns a case whose entry is a Tick, proposed after `time` has passed.
fn after(mut shard: Shard, time: i64) -> Case {
    shard.harness.now += time;
    shard.case(Kind::Tick(op::Tick { max: u32::MAX }))
}

fn expired(mut shard: Shard) -> Case {
    shard.commit(shard.terminate());
    after(shard, 2 * DAY)
}

fn timers_of_workflows(count: usize, memo_bytes: usize) -> Case {
    let mut shard = Shard::default();
    for id in 0..count {
        shard.commit(shard.start(&id.to_string(), with_memo(memo_bytes)));
        let complete = shard.take_task();
        shard.commit(complete(timers(0..1)));
    }
    after(shard, 2 * MINUTE)
}

fn excluded(calendars: usize, backfills: usize) -> Case {
    Shard::default().case(never(calendars, backfills))
}

fn most(create: fn(usize) -> Kind) -> Case {
    Shard::default().case(largest(create))
}

/// Creates a schedule that never fires: its calendars match every second, but every second is also excluded. Its time
/// zone has daylight saving time.
fn never(calendars: usize, backfills: usize) -> Kind {
    let range = |start, end| vec![api::Range { start, end, step: 1 }];
    let always = api::StructuredCalendarSpec {
        second: range(0, 59),
        minute: range(0, 59),
        hour: range(0, 23),
        day_of_month: range(1, 31),
        month: range(1, 12),
        day_of_week: range(0, 6),
        ..Default::default()
    };
    let spec = api::ScheduleSpec {
        structured_calendar: vec![always.clone(); calendars],
        interval: vec![api::IntervalSpec { interval: Some(duration(SECOND)), phase: None }],
        exclude_structured_calendar: vec![always],
        timezone_name: "Europe/Berlin".into(),
        ..Default::default()
    };
    let workflow_type = Some(WorkflowType { name: "T".into() });
    let workflow = NewWorkflowExecutionInfo {
        workflow_id: "w".into(),
        workflow_type,
        task_queue: queue("q"),
        ..Default::default()
    };
    let action = Some(api::ScheduleAction { action: Some(Action::StartWorkflow(workflow)) });
    let backfill = api::BackfillRequest {
        start_time: Some(timestamp(20_000 * DAY)),
        end_time: Some(timestamp(20_365 * DAY)),
        ..Default::default()
    };
    let request = CreateScheduleRequest {
        schedule_id: "s".into(),
        schedule: Some(api::Schedule { spec: Some(spec), action, ..Default::default() }),
        initial_patch: Some(api::SchedulePatch { backfill_request: vec![backfill; backfills], ..Default::default() }),
        request_id: "create".into(),
        ..Default::default()
    };
    let create = schedule::Create { namespace: Shard::default().namespace(), request: Some(request) };
    Kind::Schedule(schedule::Op { kind: Some(schedule::op::Kind::Create(create)) })
}
