//! Tests schedules through the API. The `schedule` family of golden scenarios records Temporal's own responses.

use std::time::Duration;

use everstep::cluster::Target;
use proto::temporal::api::common::v1::{Memo, Payload, TimeSkippingConfig, WorkflowType};
use proto::temporal::api::schedule::v1::schedule_action::Action;
use proto::temporal::api::schedule::v1::{
    IntervalSpec, Schedule, ScheduleAction, ScheduleListEntry, SchedulePatch, ScheduleSpec, TriggerImmediatelyRequest,
};
use proto::temporal::api::workflow::v1::NewWorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{
    CountSchedulesRequest, CreateScheduleRequest, DeleteScheduleRequest, DescribeScheduleRequest, ListSchedulesRequest,
    PatchScheduleRequest, UpdateScheduleRequest,
};
use statemachine::op::{Op, op::Kind};
use statemachine::time_zones::examples;
use tonic::Code;

use crate::support::{Client, node, queue, terminate, until};

fn every(seconds: i64) -> Option<Schedule> {
    let workflow = NewWorkflowExecutionInfo {
        workflow_id: "report".into(),
        workflow_type: Some(WorkflowType { name: "report".into() }),
        task_queue: queue("reports"),
        ..Default::default()
    };
    let interval = IntervalSpec { interval: Some(prost_types::Duration { seconds, nanos: 0 }), phase: None };
    Some(Schedule {
        spec: Some(ScheduleSpec { interval: vec![interval], ..Default::default() }),
        action: Some(ScheduleAction { action: Some(Action::StartWorkflow(workflow)) }),
        ..Default::default()
    })
}

/// Creates a schedule whose own next time is in the year 2069, so that only triggers start workflows.
async fn create(client: &mut Client, schedule_id: &str) {
    let request = CreateScheduleRequest {
        namespace: "default".into(),
        schedule_id: schedule_id.into(),
        schedule: every(100 * 365 * 24 * 3600),
        request_id: schedule_id.into(),
        ..Default::default()
    };
    client.create_schedule(request).await.expect("it is created");
}

async fn trigger(client: &mut Client, schedule_id: &str) {
    let patch = SchedulePatch { trigger_immediately: Some(TriggerImmediatelyRequest::default()), ..Default::default() };
    let request = PatchScheduleRequest {
        namespace: "default".into(),
        schedule_id: schedule_id.into(),
        patch: Some(patch),
        ..Default::default()
    };
    client.patch_schedule(request).await.expect("it is triggered");
}

async fn listed(client: &mut Client, query: &str) -> Vec<ScheduleListEntry> {
    let request = ListSchedulesRequest { namespace: "default".into(), query: query.into(), ..Default::default() };
    client.list_schedules(request).await.expect("a page").into_inner().schedules
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_of_schedules_show_every_change_at_once() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    create(&mut client, "a").await;
    create(&mut client, "b").await;
    assert_eq!(listed(&mut client, "").await.len(), 2);

    let patch = SchedulePatch {
        trigger_immediately: Some(TriggerImmediatelyRequest::default()),
        pause: "enough".into(),
        ..Default::default()
    };
    let request = PatchScheduleRequest {
        namespace: "default".into(),
        schedule_id: "b".into(),
        patch: Some(patch),
        ..Default::default()
    };
    client.patch_schedule(request).await.expect("it is triggered and paused");
    let paused = listed(&mut client, "TemporalSchedulePaused = true").await;
    let shown: Vec<_> = paused.iter().map(|entry| entry.schedule_id.as_str()).collect();
    assert_eq!(shown, ["b"]);
    assert_eq!(paused[0].info.as_ref().map(|info| info.notes.as_str()), Some("enough"));
    until(|| {
        let mut client = client.clone();
        async move {
            let entry = listed(&mut client, "ScheduleId = 'b'").await.remove(0);
            !entry.info.unwrap_or_default().recent_actions.is_empty()
        }
    })
    .await;

    let request = DeleteScheduleRequest { namespace: "default".into(), schedule_id: "b".into(), ..Default::default() };
    client.delete_schedule(request).await.expect("it is deleted");
    assert_eq!(listed(&mut client, "").await.len(), 1);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_with_an_old_conflict_token_is_refused() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    create(&mut client, "s").await;
    let request = DescribeScheduleRequest { namespace: "default".into(), schedule_id: "s".into() };
    let described = client.describe_schedule(request).await.expect("it exists").into_inner();
    let update = |seconds| UpdateScheduleRequest {
        namespace: "default".into(),
        schedule_id: "s".into(),
        schedule: every(seconds),
        conflict_token: described.conflict_token.clone(),
        ..Default::default()
    };
    client.update_schedule(update(60)).await.expect("the token is current");
    let refused = client.update_schedule(update(30)).await.expect_err("the token is old");
    assert_eq!((refused.code(), refused.message()), (Code::FailedPrecondition, "mismatched conflict token"));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trigger_right_after_a_termination_is_not_skipped_as_an_overlap() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    create(&mut client, "s").await;
    for count in 1..=10 {
        trigger(&mut client, "s").await;
        let request = DescribeScheduleRequest { namespace: "default".into(), schedule_id: "s".into() };
        let info = client.describe_schedule(request).await.expect("it exists").into_inner().info.expect("an info");
        assert_eq!((info.action_count, info.recent_actions.len(), info.overlap_skipped), (count, count as usize, 0));
        let started = info.recent_actions.last().and_then(|action| action.start_workflow_result.clone());
        terminate(&mut client, "default", &started.expect("a workflow").workflow_id).await;
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_schedules_with_large_memos_ends_early_and_leaves_none_out() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let ids = ["a", "b", "c", "d", "e", "f", "g"];
    for id in ids {
        let payload = Payload { data: vec![b'x'; 1 << 20].into(), ..Default::default() };
        let request = CreateScheduleRequest {
            namespace: "default".into(),
            schedule_id: id.into(),
            schedule: every(3600),
            memo: Some(Memo { fields: [("large".into(), payload)].into() }),
            request_id: id.into(),
            ..Default::default()
        };
        client.create_schedule(request).await.expect("it is created");
    }
    let mut request = ListSchedulesRequest { namespace: "default".into(), ..Default::default() };
    let mut found = Vec::new();
    loop {
        let page = client.list_schedules(request.clone()).await.expect("it fits a client's 4 MB").into_inner();
        found.extend(page.schedules.into_iter().map(|entry| entry.schedule_id));
        if page.next_page_token.is_empty() {
            break;
        }
        request.next_page_token = page.next_page_token;
    }
    found.sort();
    assert_eq!(found, ids);
    node.shutdown().await;
}

async fn update(client: &mut Client, schedule: Schedule, memo: Option<Memo>) -> Result<(), tonic::Status> {
    let (namespace, schedule_id, schedule) = ("default".into(), "a".into(), Some(schedule));
    let request = UpdateScheduleRequest { namespace, schedule_id, schedule, memo, ..Default::default() };
    client.update_schedule(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_name_the_attributes_of_schedules_but_not_those_of_workflows() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    for id in ["a", "b", "c"] {
        create(&mut client, id).await;
    }
    update(&mut client, Schedule { spec: None, ..every(1).expect("a schedule") }, None).await.expect("it never acts");
    trigger(&mut client, "a").await;
    let request = DescribeScheduleRequest { namespace: "default".into(), schedule_id: "a".into() };
    client.describe_schedule(request).await.expect("it waits for the workflow's start");

    for (query, expected) in [
        ("ScheduleRunningWorkflowCount = 1 AND ScheduleNextActionTime IS NULL", &["a"][..]),
        ("ScheduleNextActionTime > '2020-01-01T00:00:00Z' AND TemporalSchedulePaused = false", &["b", "c"]),
        ("ScheduleNextActionTime < '2020-01-01T00:00:00Z' OR ScheduleId = 'b'", &["b"]),
        ("ScheduleRunningWorkflowCount > 1", &[]),
    ] {
        let (namespace, query) = ("default".to_owned(), query.to_owned());
        let count = CountSchedulesRequest { namespace: namespace.clone(), query: query.clone() };
        let count = client.count_schedules(count).await.expect("a count").into_inner().count;
        let mut request = ListSchedulesRequest { namespace, query, maximum_page_size: 1, ..Default::default() };
        let mut found = Vec::new();
        loop {
            let page = client.list_schedules(request.clone()).await.expect("a page").into_inner();
            assert!(page.schedules.len() <= 1);
            found.extend(page.schedules.into_iter().map(|entry| entry.schedule_id));
            request.next_page_token = page.next_page_token;
            if request.next_page_token.is_empty() {
                break;
            }
        }
        found.sort();
        assert_eq!(found, expected, "{}", request.query);
        assert_eq!(count, expected.len() as i64, "{}", request.query);
    }

    for name in ["WorkflowType", "WorkflowId", "ExecutionDuration", "TemporalScheduledById"] {
        let query = format!("ScheduleId = 'a' OR NOT ({name} IS NULL)");
        let request = ListSchedulesRequest { namespace: "default".into(), query, ..Default::default() };
        let refused = client.list_schedules(request).await.expect_err("it is a system attribute");
        let message = format!("invalid query filter for schedules: cannot filter on {name:?}");
        assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, message.as_str()));
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_memo_and_time_skipping_are_refused() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| config.limits.blob_bytes = 1000).await;
    let (mut client, schedule) = (Client::new(channel), every(3600).expect("a schedule"));
    create(&mut client, "a").await;

    let memo = Memo { fields: [("large".into(), Payload { data: vec![0; 1000].into(), ..Default::default() })].into() };
    let refused = update(&mut client, schedule.clone(), Some(memo)).await.expect_err("it is larger than a blob");
    assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, "Blob data size exceeds limit."));

    let skipping = |enabled| {
        let time_skipping_config = Some(TimeSkippingConfig { enabled, ..Default::default() });
        Some(SchedulePatch { time_skipping_config, ..Default::default() })
    };
    let patch = |patch| PatchScheduleRequest {
        namespace: "default".into(),
        schedule_id: "a".into(),
        patch,
        ..Default::default()
    };
    client.patch_schedule(patch(skipping(false))).await.expect("it asks for nothing");
    let refused = client.patch_schedule(patch(skipping(true))).await.expect_err("it is refused");
    assert_eq!(refused.code(), Code::Unimplemented);
    let request = CreateScheduleRequest {
        namespace: "default".into(),
        schedule_id: "b".into(),
        schedule: Some(schedule),
        initial_patch: skipping(true),
        request_id: "b".into(),
        ..Default::default()
    };
    assert_eq!(client.create_schedule(request).await.expect_err("it is refused").code(), Code::Unimplemented);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_can_name_a_zone_once_the_cluster_has_it() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    create(&mut client, "a").await;
    let spec = ScheduleSpec { cron_string: vec!["TZ=New/Town 0 9 * * *".into()], ..Default::default() };
    let schedule = Schedule { spec: Some(spec), ..every(1).expect("a schedule") };
    let refused = update(&mut client, schedule.clone(), None).await.expect_err("the zone is unknown");
    assert!(refused.message().starts_with("Invalid schedule spec: unknown time zone New/Town"), "{refused}");

    for shard in node.router().directory.data_shards() {
        let op = Op { kind: Some(Kind::TimeZones(examples::op(0, "2090a", &[("New/Town", "AAA-2")]))) };
        let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
        node.router().propose(Target::Shard(shard), op, deadline).await.expect("it is committed");
    }
    update(&mut client, schedule, None).await.expect("the zone is known");
    let next = listed(&mut client, "").await.remove(0).info.expect("it has one").future_action_times[0];
    assert_eq!(next.seconds % 86_400, 7 * 3600);
    node.shutdown().await;
}
