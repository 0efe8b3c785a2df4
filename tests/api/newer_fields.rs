//! Tests the fields that Temporal 1.31 lacks, so that no golden scenario has them: each is honoured, or refused by name.

use proto::Message;
use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::command::v1::{Command, ScheduleActivityTaskCommandAttributes};
use proto::temporal::api::common::v1::payload::ExternalPayloadDetails;
use proto::temporal::api::common::v1::{Payload, Payloads, WorkflowExecution};
use proto::temporal::api::enums::v1::{CommandType, EventType, TaskQueueType, WorkflowTaskFailedCause};
use proto::temporal::api::errordetails::v1::WorkflowExecutionAlreadyStartedFailure;
use proto::temporal::api::history::v1::history_event::Attributes as Event;
use proto::temporal::api::nexus::v1::PropagatedSerializationContext;
use proto::temporal::api::session::v1::ActivitySessionOptions;
use proto::temporal::api::session::v1::activity_session_options::Placement;
use proto::temporal::api::taskqueue::v1::ConcurrencyLimit;
use proto::temporal::api::workflowservice::v1::{self as service, update_task_queue_config_request as update};
use tonic::Code;

use crate::support::{Client, node, queue, start, start_request, terminate};

pub(crate) fn execution() -> Option<WorkflowExecution> {
    Some(WorkflowExecution { workflow_id: "order".into(), run_id: String::new() })
}

pub(crate) fn poll_request() -> service::PollWorkflowTaskQueueRequest {
    service::PollWorkflowTaskQueueRequest {
        namespace: "default".into(),
        task_queue: queue("orders"),
        ..Default::default()
    }
}

/// Takes the next workflow task, and returns a completion without commands for it.
pub(crate) async fn take_task(client: &mut Client) -> service::RespondWorkflowTaskCompletedRequest {
    let task = client.poll_workflow_task_queue(poll_request()).await.expect("a task").into_inner();
    service::RespondWorkflowTaskCompletedRequest { task_token: task.task_token, ..Default::default() }
}

pub(crate) async fn history(client: &mut Client) -> Vec<Event> {
    let request = service::GetWorkflowExecutionHistoryRequest {
        namespace: "default".into(),
        execution: execution(),
        ..Default::default()
    };
    let history = client.get_workflow_execution_history(request).await.expect("it exists").into_inner().history;
    history.expect("always sent").events.into_iter().filter_map(|event| event.attributes).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_to_starts_name_the_first_run_of_the_chain() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let request = start_request("default", "order");
    let first = client.start_workflow_execution(request.clone()).await.expect("it starts").into_inner();
    assert_eq!(first.first_execution_run_id, first.run_id);
    let continues = Command {
        command_type: CommandType::ContinueAsNewWorkflowExecution as i32,
        attributes: Some(Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(Default::default())),
        ..Default::default()
    };
    let done =
        service::RespondWorkflowTaskCompletedRequest { commands: vec![continues], ..take_task(&mut client).await };
    client.respond_workflow_task_completed(done).await.expect("it continues as new");

    let again = service::StartWorkflowExecutionRequest { request_id: "again".into(), ..request.clone() };
    let refused = client.start_workflow_execution(again).await.expect_err("it runs");
    let status = proto::google::rpc::Status::decode(refused.details()).expect("a status");
    let detail = WorkflowExecutionAlreadyStartedFailure::decode(&status.details[0].value[..]).expect("its detail");
    assert_eq!(detail.first_execution_run_id, first.run_id);
    assert_ne!(detail.run_id, first.run_id);
    let signal = service::SignalWithStartWorkflowExecutionRequest {
        namespace: request.namespace,
        workflow_id: request.workflow_id,
        workflow_type: request.workflow_type,
        task_queue: request.task_queue,
        signal_name: "paid".into(),
        ..Default::default()
    };
    let signaled = client.signal_with_start_workflow_execution(signal).await.expect("it is signaled").into_inner();
    assert_eq!((signaled.first_execution_run_id, signaled.run_id), (first.run_id, detail.run_id));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_description_leads_from_a_signals_request_id_to_its_event() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| config.features.signal_request_ids = true).await;
    let mut client = Client::new(channel);
    let signal = |request_id: &str| service::SignalWorkflowExecutionRequest {
        namespace: "default".into(),
        workflow_execution: execution(),
        signal_name: "paid".into(),
        request_id: request_id.into(),
        ..Default::default()
    };
    let events = |mut client: Client| async move {
        let request = service::DescribeWorkflowExecutionRequest { namespace: "default".into(), execution: execution() };
        let described = client.describe_workflow_execution(request).await.expect("it exists").into_inner();
        let infos = described.workflow_extended_info.expect("always sent").request_id_infos;
        assert_eq!(infos["late"].event_type(), EventType::WorkflowExecutionSignaled);
        ["early", "late"].map(|request_id| (infos[request_id].event_id, infos[request_id].buffered))
    };
    start(&mut client, "default", "order").await;
    client.signal_workflow_execution(signal("early")).await.expect("it is signaled");
    let done = take_task(&mut client).await;
    client.signal_workflow_execution(signal("late")).await.expect("it is signaled");
    assert_eq!(events(client.clone()).await, [(3, false), (0, true)]);
    client.respond_workflow_task_completed(done).await.expect("it completes");
    assert_eq!(events(client.clone()).await, [(3, false), (6, false)]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_and_empty_pages_are_refused() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let poll = service::PollWorkflowTaskQueueRequest { session_options: Some(Default::default()), ..poll_request() };
    let refused = client.poll_workflow_task_queue(poll).await.expect_err("it is refused");
    assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, "session_options are not supported"));
    let poll = service::PollActivityTaskQueueRequest {
        namespace: "default".into(),
        task_queue: queue("orders"),
        session_options: Some(Default::default()),
        ..Default::default()
    };
    assert_eq!(client.poll_activity_task_queue(poll).await.expect_err("it is refused").message(), refused.message());

    start(&mut client, "default", "order").await;
    let done = take_task(&mut client).await;
    let page = service::RespondWorkflowTaskCompletedRequest { intermediate_page: true, ..done.clone() };
    let paged = client.respond_workflow_task_completed(page).await.expect_err("it is refused");
    assert_eq!(paged.message(), "intermediate workflow task page must carry at least one command");
    let session_options = Some(ActivitySessionOptions { placement: Some(Placement::WorkflowSession(())) });
    let activity = ScheduleActivityTaskCommandAttributes { session_options, ..Default::default() };
    let command = Command {
        command_type: CommandType::ScheduleActivityTask as i32,
        attributes: Some(Attributes::ScheduleActivityTaskCommandAttributes(activity)),
        ..Default::default()
    };
    let done = service::RespondWorkflowTaskCompletedRequest { commands: vec![command], ..done };
    assert_eq!(client.respond_workflow_task_completed(done).await.expect_err("refused").message(), refused.message());
    let Event::WorkflowTaskFailedEventAttributes(failed) = &history(&mut client).await[3] else { panic!("it goes on") };
    assert_eq!(failed.cause(), WorkflowTaskFailedCause::BadScheduleActivityAttributes);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_gets_the_serialization_context_of_a_start() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let context = Some(PropagatedSerializationContext { endpoint: "shop".into(), ..Default::default() });
    let request = service::StartWorkflowExecutionRequest {
        propagated_nexus_serialization_context: context.clone(),
        ..start_request("default", "order")
    };
    client.start_workflow_execution(request).await.expect("it starts");
    let Event::WorkflowExecutionStartedEventAttributes(started) = &history(&mut client).await[0] else { panic!() };
    assert_eq!(started.propagated_nexus_serialization_context, context);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_concurrency_limit_is_validated_and_reported() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let set = |task_type: TaskQueueType, limit: Option<i32>| service::UpdateTaskQueueConfigRequest {
        namespace: "default".into(),
        task_queue: "orders".into(),
        task_queue_type: task_type as i32,
        update_queue_concurrency_limit: Some(update::ConcurrencyLimitUpdate {
            concurrency_limit: limit.map(|concurrent_tasks| ConcurrencyLimit { concurrent_tasks }),
            reason: "the database is small".into(),
        }),
        ..Default::default()
    };
    for wrong in [set(TaskQueueType::Workflow, Some(5)), set(TaskQueueType::Activity, Some(-1))] {
        assert_eq!(client.update_task_queue_config(wrong).await.expect_err("refused").code(), Code::InvalidArgument);
    }
    for limit in [Some(5), None] {
        client.update_task_queue_config(set(TaskQueueType::Activity, limit)).await.expect("it is set");
        let request = service::DescribeTaskQueueRequest {
            namespace: "default".into(),
            task_queue: queue("orders"),
            task_queue_type: TaskQueueType::Activity as i32,
            report_config: true,
            ..Default::default()
        };
        let config = client.describe_task_queue(request).await.expect("a description").into_inner().config;
        let shown = config.expect("asked for").queue_concurrency_limit.expect("it was set");
        assert_eq!(shown.concurrency_limit.map(|limit| limit.concurrent_tasks), limit);
        assert_eq!(shown.metadata.expect("always sent").reason, "the database is small");
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn external_payloads_are_counted() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let external = |size_bytes| {
        let external_payloads = vec![ExternalPayloadDetails { size_bytes }];
        Some(Payloads { payloads: vec![Payload { external_payloads, ..Default::default() }, Payload::default()] })
    };
    let request = service::StartWorkflowExecutionRequest { input: external(1000), ..start_request("default", "order") };
    client.start_workflow_execution(request).await.expect("it starts");
    let done = take_task(&mut client).await;
    let signal = service::SignalWorkflowExecutionRequest {
        namespace: "default".into(),
        workflow_execution: execution(),
        signal_name: "paid".into(),
        input: external(20),
        ..Default::default()
    };
    client.signal_workflow_execution(signal).await.expect("it is buffered");
    client.respond_workflow_task_completed(done).await.expect("it completes");
    let request = service::DescribeWorkflowExecutionRequest { namespace: "default".into(), execution: execution() };
    let described = client.describe_workflow_execution(request).await.expect("it exists").into_inner();
    let info = described.workflow_execution_info.expect("always sent");
    assert_eq!((info.external_payload_count, info.external_payload_size_bytes), (2, 1020));

    terminate(&mut client, "default", "order").await;
    let query = "TemporalExternalPayloadCount = 2 AND TemporalExternalPayloadSizeBytes = 1020".into();
    let count = service::CountWorkflowExecutionsRequest { namespace: "default".into(), query };
    assert_eq!(client.count_workflow_executions(count).await.expect("a count").into_inner().count, 1);
    node.shutdown().await;
}
