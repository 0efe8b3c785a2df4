//! Worker deployments: what needs the leaders' work, or other parts of the server.

use std::time::Duration;

use everstep::config::Config;
use proto::temporal::api::batch::v1::BatchOperationUpdateWorkflowExecutionOptions;
use proto::temporal::api::deployment::v1::{WorkerDeploymentOptions, WorkerDeploymentVersion};
use proto::temporal::api::enums::v1::{
    DescribeTaskQueueMode, TaskQueueType, VersioningBehavior, WorkerDeploymentVersionStatus as Status,
    WorkerVersioningMode,
};
use proto::temporal::api::schedule::v1::{Schedule, ScheduleAction, schedule_action};
use proto::temporal::api::taskqueue::v1::TaskQueueVersionSelection;
use proto::temporal::api::workflow::v1::versioning_override::{Override, PinnedOverride, PinnedOverrideBehavior};
use proto::temporal::api::workflow::v1::{NewWorkflowExecutionInfo, VersioningOverride, WorkflowExecutionOptions};
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use proto::temporal::api::workflowservice::v1::*;
use tonic::Code;

use crate::support::{Client, node, queue, start, terminate, until};

fn impatient(config: &mut Config) {
    config.frontend.poll_timeout = Duration::from_secs(2);
    config.batches.operations_per_second = 50_000;
    config.deployments.drainage_grace_period = Duration::ZERO;
    config.deployments.drainage_interval = Duration::from_millis(100);
    config.deployments.poller_ttl = Duration::ZERO;
}

fn version(build_id: &str) -> Option<WorkerDeploymentVersion> {
    Some(WorkerDeploymentVersion { deployment_name: "shop".into(), build_id: build_id.into() })
}

fn worker(build_id: &str) -> Option<WorkerDeploymentOptions> {
    let worker_versioning_mode = WorkerVersioningMode::Versioned as i32;
    Some(WorkerDeploymentOptions { deployment_name: "shop".into(), build_id: build_id.into(), worker_versioning_mode })
}

async fn poll(client: Client, build_id: &str) -> Result<PollWorkflowTaskQueueResponse, tonic::Status> {
    poll_on(client, build_id, "orders").await
}

async fn poll_on(
    mut client: Client,
    build_id: &str,
    name: &str,
) -> Result<PollWorkflowTaskQueueResponse, tonic::Status> {
    let request = PollWorkflowTaskQueueRequest {
        namespace: "default".into(),
        task_queue: queue(name),
        identity: build_id.into(),
        deployment_options: worker(build_id),
        ..Default::default()
    };
    Ok(client.poll_workflow_task_queue(request).await?.into_inner())
}

/// Registers versions by polls that get no task.
async fn register(client: &Client, build_ids: &[&str]) {
    for task in futures::future::join_all(build_ids.iter().map(|build_id| poll(client.clone(), build_id))).await {
        assert!(task.expect("a poll").task_token.is_empty(), "a version gets no task until it is current");
    }
}

/// Waits for a task of this version, and pins its workflow.
async fn pin_next(client: &mut Client, build_id: &str) {
    let token = std::sync::OnceLock::new();
    until(|| async {
        let task = poll(client.clone(), build_id).await.expect("a poll");
        !task.task_token.is_empty() && token.set(task.task_token).is_ok()
    })
    .await;
    let request = RespondWorkflowTaskCompletedRequest {
        namespace: "default".into(),
        task_token: token.into_inner().expect("a task"),
        deployment_options: worker(build_id),
        versioning_behavior: VersioningBehavior::Pinned as i32,
        ..Default::default()
    };
    client.respond_workflow_task_completed(request).await.expect("it completes");
}

fn promotion(build_id: &str) -> SetWorkerDeploymentCurrentVersionRequest {
    SetWorkerDeploymentCurrentVersionRequest {
        namespace: "default".into(),
        deployment_name: "shop".into(),
        build_id: build_id.into(),
        identity: "operator".into(),
        ..Default::default()
    }
}

async fn make_current(client: &mut Client, build_id: &str) {
    client.set_worker_deployment_current_version(promotion(build_id)).await.expect("it becomes current");
}

async fn status(mut client: Client, build_id: &str) -> Result<Status, Code> {
    let (namespace, deployment_version) = ("default".into(), version(build_id));
    let request = DescribeWorkerDeploymentVersionRequest { namespace, deployment_version, ..Default::default() };
    let answer = client.describe_worker_deployment_version(request).await.map_err(|status| status.code())?;
    Ok(answer.into_inner().worker_deployment_version_info.expect("a description").status())
}

async fn await_status(client: &Client, build_id: &str, wanted: Status) {
    until(|| async { status(client.clone(), build_id).await == Ok(wanted) }).await;
}

async fn delete(client: &mut Client, build_id: &str) -> Result<(), Code> {
    let (namespace, deployment_version) = ("default".into(), version(build_id));
    let request = DeleteWorkerDeploymentVersionRequest { namespace, deployment_version, ..Default::default() };
    client.delete_worker_deployment_version(request).await.map(drop).map_err(|status| status.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_moves_to_the_current_version_and_a_batch_drains_the_old_one() {
    const WORKFLOWS: usize = 12;
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), impatient).await;
    let mut client = Client::new(channel);
    for number in 0..WORKFLOWS {
        start(&mut client, "default", &format!("order-{number}")).await;
    }
    register(&client, &["1", "2"]).await;
    make_current(&mut client, "1").await;
    for _ in 0..WORKFLOWS {
        pin_next(&mut client, "1").await;
    }
    make_current(&mut client, "2").await;
    assert_eq!(delete(&mut client, "1").await, Err(Code::FailedPrecondition));

    let pinned = PinnedOverride { behavior: PinnedOverrideBehavior::Pinned as i32, version: version("2") };
    let versioning_override =
        Some(VersioningOverride { r#override: Some(Override::Pinned(pinned)), ..Default::default() });
    let operation = BatchOperationUpdateWorkflowExecutionOptions {
        workflow_execution_options: Some(WorkflowExecutionOptions { versioning_override, ..Default::default() }),
        update_mask: Some(prost_types::FieldMask { paths: vec!["versioning_override".into()] }),
        ..Default::default()
    };
    let request = StartBatchOperationRequest {
        namespace: "default".into(),
        job_id: "move".into(),
        reason: "a bug in version 1".into(),
        visibility_query: "TemporalWorkerDeploymentVersion = 'shop:1'".into(),
        operation: Some(Operation::UpdateWorkflowOptionsOperation(operation)),
        ..Default::default()
    };
    client.start_batch_operation(request).await.expect("it starts");
    await_status(&client, "1", Status::Drained).await;
    let query = "TemporalWorkerDeploymentVersion = 'shop:2'".into();
    let moved = client.count_workflow_executions(CountWorkflowExecutionsRequest { namespace: "default".into(), query });
    assert_eq!(moved.await.expect("a count").into_inner().count, WORKFLOWS as i64);
    assert_eq!(delete(&mut client, "1").await, Ok(()));
    assert_eq!(status(client, "1").await, Err(Code::NotFound));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_makes_a_drained_version_draining_again() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), impatient).await;
    let mut client = Client::new(channel);
    register(&client, &["1", "2"]).await;
    make_current(&mut client, "1").await;
    start(&mut client, "default", "order").await;
    pin_next(&mut client, "1").await;
    make_current(&mut client, "2").await;
    let workflow_execution = Some(proto::temporal::api::common::v1::WorkflowExecution {
        workflow_id: "order".into(),
        run_id: String::new(),
    });
    let signal = SignalWorkflowExecutionRequest {
        namespace: "default".into(),
        workflow_execution: workflow_execution.clone(),
        signal_name: "go".into(),
        ..Default::default()
    };
    client.signal_workflow_execution(signal).await.expect("a signal");
    pin_next(&mut client, "1").await;
    terminate(&mut client, "default", "order").await;
    await_status(&client, "1", Status::Drained).await;
    let reset = ResetWorkflowExecutionRequest {
        namespace: "default".into(),
        workflow_execution,
        workflow_task_finish_event_id: 8,
        request_id: "reset".into(),
        ..Default::default()
    };
    client.reset_workflow_execution(reset).await.expect("a reset");
    assert_eq!(delete(&mut client, "1").await, Err(Code::FailedPrecondition), "even before the next check");
    await_status(&client, "1", Status::Draining).await;
    pin_next(&mut client, "1").await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_version_replaces_an_unused_one_when_the_deployment_is_full() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| {
        impatient(config);
        config.deployments.versions = 2;
    })
    .await;
    let mut client = Client::new(channel);
    register(&client, &["1", "2"]).await;
    make_current(&mut client, "1").await;
    register(&client, &["3"]).await;
    assert_eq!(status(client.clone(), "2").await, Err(Code::NotFound));
    start(&mut client, "default", "order").await;
    pin_next(&mut client, "1").await;
    make_current(&mut client, "3").await;
    let refused = poll(client, "4").await.expect_err("both versions are in use");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workflow_can_be_pinned_to_a_version_as_soon_as_that_is_described() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), impatient).await;
    let mut client = Client::new(channel);
    for build_id in ["1", "2", "3", "4", "5", "6", "7", "8"] {
        let polling = tokio::spawn(poll(client.clone(), build_id));
        while status(client.clone(), build_id).await.is_err() {
            assert!(!polling.is_finished(), "the poll registers the version");
        }
        let pinned = PinnedOverride { behavior: PinnedOverrideBehavior::Pinned as i32, version: version(build_id) };
        let request = StartWorkflowExecutionRequest {
            namespace: "default".into(),
            workflow_id: format!("order-{build_id}"),
            workflow_type: Some(proto::temporal::api::common::v1::WorkflowType { name: "Order".into() }),
            task_queue: queue("orders"),
            versioning_override: Some(VersioningOverride {
                r#override: Some(Override::Pinned(pinned)),
                ..Default::default()
            }),
            ..Default::default()
        };
        client.start_workflow_execution(request).await.expect("it starts");
        polling.abort();
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_stays_while_a_schedule_is_pinned_to_it() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| {
        impatient(config);
        config.deployments.versions = 2;
    })
    .await;
    let mut client = Client::new(channel);
    register(&client, &["1"]).await;
    let pinned = PinnedOverride { behavior: PinnedOverrideBehavior::Pinned as i32, version: version("1") };
    let workflow = NewWorkflowExecutionInfo {
        workflow_id: "report".into(),
        workflow_type: Some(proto::temporal::api::common::v1::WorkflowType { name: "Report".into() }),
        task_queue: queue("orders"),
        versioning_override: Some(VersioningOverride {
            r#override: Some(Override::Pinned(pinned)),
            ..Default::default()
        }),
        ..Default::default()
    };
    let action = Some(ScheduleAction { action: Some(schedule_action::Action::StartWorkflow(workflow)) });
    let request = CreateScheduleRequest {
        namespace: "default".into(),
        schedule_id: "reports".into(),
        schedule: Some(Schedule { spec: Some(Default::default()), action, ..Default::default() }),
        request_id: "reports".into(),
        ..Default::default()
    };
    client.create_schedule(request).await.expect("it is created");
    register(&client, &["2"]).await;
    register(&client, &["3"]).await;
    assert_eq!(status(client.clone(), "2").await, Err(Code::NotFound), "although 1 is older");
    assert_eq!(delete(&mut client, "1").await, Err(Code::FailedPrecondition));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_task_queues_of_an_unused_version_make_room_for_new_ones() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| {
        impatient(config);
        config.frontend.poll_timeout = Duration::from_secs(1);
    })
    .await;
    let client = Client::new(channel);
    // Each release has queues of its own, whose long names soon fill the deployment.
    for release in 1..=11 {
        let build_id = release.to_string();
        let names = Vec::from_iter((0..100).map(|pod| format!("{release}-{pod:0900}")));
        let polls = names.iter().map(|name| poll_on(client.clone(), &build_id, name));
        futures::future::try_join_all(polls).await.expect("all queues are registered");
        if status(client.clone(), "1").await.is_err() {
            break;
        }
    }
    assert_eq!(status(client, "1").await, Err(Code::NotFound));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_with_a_refused_task_queue_is_promoted_only_by_force() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| {
        impatient(config);
        config.deployments.queues_per_version = 1;
    })
    .await;
    let mut client = Client::new(channel);
    register(&client, &["1"]).await;
    let refused = poll_on(client.clone(), "1", "refunds").await.expect_err("one queue too many");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    let refused = client.set_worker_deployment_current_version(promotion("1")).await.expect_err("a queue is missing");
    assert!(refused.code() == Code::FailedPrecondition && refused.message().contains("'refunds'"), "{refused}");
    let forced = SetWorkerDeploymentCurrentVersionRequest { ignore_missing_task_queues: true, ..promotion("1") };
    client.set_worker_deployment_current_version(forced).await.expect("it becomes current");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[expect(deprecated, reason = "clients still ask in the older way")]
async fn a_task_queue_is_described_for_each_selected_version() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), impatient).await;
    let mut client = Client::new(channel);
    register(&client, &["1", "2"]).await;
    make_current(&mut client, "1").await;
    start(&mut client, "default", "order").await;
    let ids = ["shop:1", "shop:2", "unknown"];
    let request = DescribeTaskQueueRequest {
        namespace: "default".into(),
        task_queue: queue("orders"),
        api_mode: DescribeTaskQueueMode::Enhanced as i32,
        versions: Some(TaskQueueVersionSelection { build_ids: ids.map(String::from).into(), ..Default::default() }),
        report_stats: true,
        report_pollers: true,
        ..Default::default()
    };
    let versions = client.describe_task_queue(request).await.expect("a description").into_inner().versions_info;
    let shown = ids.map(|id| {
        let info = &versions[id].types_info[&(TaskQueueType::Workflow as i32)];
        (info.stats.expect("asked for").approximate_backlog_count, info.pollers.len())
    });
    assert_eq!((shown, versions.len()), ([(1, 1), (0, 1), (0, 0)], 3));
    node.shutdown().await;
}
