//! Tests schedules through the API. The `schedule` family of golden scenarios records Temporal's own responses.

use proto::temporal::api::common::v1::{Memo, Payload, WorkflowType};
use proto::temporal::api::schedule::v1::schedule_action::Action;
use proto::temporal::api::schedule::v1::{
    IntervalSpec, Schedule, ScheduleAction, ScheduleListEntry, SchedulePatch, ScheduleSpec, TriggerImmediatelyRequest,
};
use proto::temporal::api::workflow::v1::NewWorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{
    CreateScheduleRequest, DeleteScheduleRequest, DescribeScheduleRequest, ListSchedulesRequest, PatchScheduleRequest,
    UpdateScheduleRequest,
};
use tonic::Code;

use crate::support::{node, queue, terminate, until, Client};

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

async fn create(client: &mut Client, schedule_id: &str) {
    let request = CreateScheduleRequest {
        namespace: "default".into(),
        schedule_id: schedule_id.into(),
        schedule: every(3600),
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
    let directory = tempfile::tempdir().expect("a temporary directory");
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
    let directory = tempfile::tempdir().expect("a temporary directory");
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
    let directory = tempfile::tempdir().expect("a temporary directory");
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
    let directory = tempfile::tempdir().expect("a temporary directory");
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
